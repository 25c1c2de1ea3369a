//! Wire format of registry messages.
//!
//! ```text
//! message  = version:8 (1)  16:8  kind:8  body
//! body     kind 1  Operations  instance  from  head  has_more:8  operation*  to the end
//!          kind 2  Truncated   instance  head
//!          kind 3  Ack         (0:8 | 1:8 instance)  seq  digest:64  wants_more:8
//!          kind 4  Compare     instance  request  range*                     to the end
//!          kind 5  Compared    instance  request  at  part*                  to the end
//!          kind 6  Query       instance  request  key  stamp
//!          kind 7  Reply       request  held:8
//!
//! instance  = creation:32  epoch:64
//! operation = 0:8 key item | 1:8 key reason:8
//! item      = flags:8  pid  meta  stamp  [count:8 claimant*]    membership: pid is empty (see key)
//! flags     = 1 resolve | 2 tombstone | 4 there are claimants
//! claimant  = bytes (node name)  creation:32  stamp         first "-@-" 0 0: the item replaces
//! range     = low:64  high:64  digest:64  empty:8
//! part      = 0:8 (same) | 1:8 (split) | 2:8 up_to:64 count (key item seq)*
//! reason    = 0 unregistered | 1 exited | 2 lost
//! key, pid, meta = bytes = length  that many bytes
//! from, head, seq, request, at, stamp, length, count = LEB128, at most 2^62, in its shortest form
//! ```
//!
//! Tags are append-only, as in `membership/message/codec.rs`, where these messages have tag 16.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{MAX_BYTES, MAX_NUMBER, MAX_RANGES, Message, Operation, PREFIX, Range, RangeReply};
use crate::bytes::{DecodeError, Reader, Writer};
use crate::identity::NodeName;
use crate::registry::change::Gone;
use crate::registry::entry::{Claimant, InstanceId, Item, MAX_LOSERS, Verdict};
use crate::registry::key::{Key, MAX_META_BYTES, MAX_PID_BYTES, What};

const OPERATIONS: u8 = 1;
const TRUNCATED: u8 = 2;
const ACK: u8 = 3;
const COMPARE: u8 = 4;
const COMPARED: u8 = 5;
const QUERY: u8 = 6;
const REPLY: u8 = 7;

const RESOLVE: u8 = 1;
const TOMBSTONE: u8 = 2;
const CLAIMANTS: u8 = 4;

/// The first claimant of a replacing item. It matches no registration, so a node that does not know
/// it still obeys the verdict. An unknown flag would stop that node's replication.
const REPLACES: &[u8] = b"\x03-@-\0\0\0\0\0";

fn begin(kind: u8) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.put(&PREFIX);
    out.put_u8(kind);
    out
}

pub(crate) fn encode(message: &Message) -> Vec<u8> {
    match message {
        Message::Operations {
            instance_id,
            from,
            head,
            has_more,
            operations,
        } => {
            let mut out = begin_operations(*instance_id, *from, *head, *has_more);
            for operation in operations {
                put_operation(&mut out, operation);
            }
            out
        }
        Message::Truncated { instance_id, head } => {
            let mut out = begin(TRUNCATED);
            put_instance_id(&mut out, *instance_id);
            put_number(&mut out, *head);
            out
        }
        Message::Ack {
            instance_id,
            seq,
            digest,
            wants_more,
        } => {
            let mut out = begin(ACK);
            out.put_option(*instance_id, put_instance_id);
            put_number(&mut out, *seq);
            out.put_u64(*digest);
            out.put_flag(*wants_more);
            out
        }
        Message::Compare {
            instance_id,
            request_id,
            ranges,
        } => {
            let mut out = begin(COMPARE);
            put_instance_id(&mut out, *instance_id);
            put_number(&mut out, *request_id);
            for range in ranges {
                out.put_u64(range.span.0);
                out.put_u64(range.span.1);
                out.put_u64(range.digest);
                out.put_flag(range.empty);
            }
            out
        }
        Message::Compared {
            instance_id,
            request_id,
            at,
            parts,
        } => {
            let mut out = begin(COMPARED);
            put_instance_id(&mut out, *instance_id);
            put_number(&mut out, *request_id);
            put_number(&mut out, *at);
            for part in parts {
                match part {
                    RangeReply::Same => out.put_u8(0),
                    RangeReply::Split => out.put_u8(1),
                    RangeReply::Fill { up_to, items } => {
                        out.put_u8(2);
                        out.put_u64(*up_to);
                        put_number(&mut out, items.len() as u64);
                        for (key, item) in items {
                            put_key_and_item(&mut out, key, item);
                            put_number(&mut out, item.seq);
                        }
                    }
                }
            }
            out
        }
        Message::Query {
            instance_id,
            request_id,
            key,
            stamp,
        } => {
            let mut out = begin(QUERY);
            put_instance_id(&mut out, *instance_id);
            put_number(&mut out, *request_id);
            put_bytes(&mut out, key.bytes());
            put_number(&mut out, *stamp);
            out
        }
        Message::Reply { request_id, held } => {
            let mut out = begin(REPLY);
            put_number(&mut out, *request_id);
            out.put_flag(*held);
            out
        }
    }
}

/// Writes the header of [`Message::Operations`]. The caller appends the operations.
pub(crate) fn begin_operations(
    instance_id: InstanceId,
    from: u64,
    head: u64,
    has_more: bool,
) -> Vec<u8> {
    let mut out = begin(OPERATIONS);
    put_instance_id(&mut out, instance_id);
    put_number(&mut out, from);
    put_number(&mut out, head);
    out.put_flag(has_more);
    out
}

pub(crate) fn put_operation(out: &mut Vec<u8>, operation: &Operation) {
    match operation {
        Operation::Put(key, item) => {
            out.put_u8(0);
            put_key_and_item(out, key, item);
        }
        Operation::Drop(key, reason) => {
            out.put_u8(1);
            put_bytes(out, key.bytes());
            out.put_u8(match reason {
                Gone::Unregistered | Gone::Missed => 0,
                Gone::Exited => 1,
                Gone::Lost => 2,
            });
        }
    }
}

/// Upper bound on an item's encoded size, used to fill chunks.
pub(crate) fn size_of(key: &Key, item: &Item) -> usize {
    let claimants = item.verdict.as_ref().map_or(0, |verdict| {
        let names = verdict
            .losers
            .iter()
            .map(|loser| loser.node.as_str().len() + 16);
        names.sum()
    });
    let marker = usize::from(item.replaces) * REPLACES.len();
    key.bytes().len() + item.pid.len() + item.meta.len() + marker + claimants + 32
}

fn put_key_and_item(out: &mut Vec<u8>, key: &Key, item: &Item) {
    put_bytes(out, key.bytes());
    let losers = item
        .verdict
        .as_ref()
        .map_or(&[][..], |verdict| &verdict.losers);
    let claimants = usize::from(item.replaces) + losers.len();
    let mut flags = 0;
    if item.resolve {
        flags |= RESOLVE;
    }
    if item.is_tombstone() {
        flags |= TOMBSTONE;
    }
    if claimants > 0 {
        flags |= CLAIMANTS;
    }
    out.put_u8(flags);
    match key.what() {
        What::Name => put_bytes(out, &item.pid),
        What::Member => put_bytes(out, &[]),
    }
    put_bytes(out, &item.meta);
    put_number(out, item.stamp);
    if claimants > 0 {
        out.put_u8(claimants as u8);
        if item.replaces {
            out.put(REPLACES);
        }
        for claimant in losers {
            put_bytes(out, claimant.node.as_str().as_bytes());
            out.put_u32(claimant.creation);
            put_number(out, claimant.stamp);
        }
    }
}

fn put_instance_id(out: &mut Vec<u8>, instance_id: InstanceId) {
    out.put_u32(instance_id.creation);
    out.put_u64(instance_id.epoch);
}

#[inline]
fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.put(bytes);
}

#[inline]
fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// Decodes `bytes` as exactly one message. Allocates at most a small multiple of the input size.
pub(crate) fn decode(bytes: &[u8]) -> Result<Message, DecodeError> {
    let mut input = Reader::new(bytes);
    input.count("bytes", bytes.len(), MAX_BYTES, 1)?;
    if input.array()? != PREFIX {
        return Err(input.invalid("unsupported registry message version or tag"));
    }
    let message = match input.u8()? {
        OPERATIONS => {
            let instance_id = read_instance_id(&mut input)?;
            let from = read_number(&mut input)?;
            let head = read_number(&mut input)?;
            let has_more = input.flag("flag")?;
            let mut operations = Vec::new();
            let mut meta = Arc::default();
            while !input.is_empty() {
                let seq = from + 1 + operations.len() as u64;
                operations.push(read_operation(&mut input, seq, &mut meta)?);
            }
            if from + operations.len() as u64 > head {
                return Err(input.invalid("operations beyond the log head"));
            }
            Message::Operations {
                instance_id,
                from,
                head,
                has_more,
                operations,
            }
        }
        TRUNCATED => Message::Truncated {
            instance_id: read_instance_id(&mut input)?,
            head: read_number(&mut input)?,
        },
        ACK => Message::Ack {
            instance_id: input.option("life", read_instance_id)?,
            seq: read_number(&mut input)?,
            digest: input.u64()?,
            wants_more: input.flag("flag")?,
        },
        COMPARE => {
            let instance_id = read_instance_id(&mut input)?;
            let request_id = read_number(&mut input)?;
            let ranges = read_ranges(&mut input, read_range, "request exceeds 64 ranges")?;
            Message::Compare {
                instance_id,
                request_id,
                ranges,
            }
        }
        COMPARED => {
            let instance_id = read_instance_id(&mut input)?;
            let request_id = read_number(&mut input)?;
            let at = read_number(&mut input)?;
            let parts = read_ranges(&mut input, read_part, "reply exceeds 64 ranges")?;
            Message::Compared {
                instance_id,
                request_id,
                at,
                parts,
            }
        }
        QUERY => Message::Query {
            instance_id: read_instance_id(&mut input)?,
            request_id: read_number(&mut input)?,
            key: read_key(&mut input)?,
            stamp: read_number(&mut input)?,
        },
        REPLY => Message::Reply {
            request_id: read_number(&mut input)?,
            held: input.flag("flag")?,
        },
        _ => return Err(input.invalid("unknown message kind; the sender may be newer")),
    };
    input.finish()?;
    Ok(message)
}

/// Reads one element per range, up to the end of the message.
fn read_ranges<T>(
    input: &mut Reader<'_>,
    read: fn(&mut Reader<'_>) -> Result<T, DecodeError>,
    too_many: &'static str,
) -> Result<Vec<T>, DecodeError> {
    let mut decoded = Vec::new();
    while !input.is_empty() {
        if decoded.len() == MAX_RANGES {
            return Err(input.invalid(too_many));
        }
        decoded.push(read(input)?);
    }
    Ok(decoded)
}

#[inline]
fn read_number(input: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let mut number = 0;
    for shift in (0..63).step_by(7) {
        let byte = input.u8()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            if (byte == 0 && shift > 0) || number > MAX_NUMBER {
                break;
            }
            return Ok(number);
        }
    }
    Err(input.invalid("integer too large or not minimally encoded"))
}

#[inline]
fn read_counted<'a>(input: &mut Reader<'a>, limit: usize) -> Result<&'a [u8], DecodeError> {
    let length = read_number(input)?;
    match usize::try_from(length) {
        Ok(length) if length <= limit => input.take(length),
        _ => Err(input.invalid("field exceeds its length limit")),
    }
}

fn read_instance_id(input: &mut Reader<'_>) -> Result<InstanceId, DecodeError> {
    Ok(InstanceId {
        creation: input.u32()?,
        epoch: input.u64()?,
    })
}

#[inline]
fn read_key(input: &mut Reader<'_>) -> Result<Key, DecodeError> {
    let bytes = read_counted(input, MAX_BYTES)?;
    Key::parse(bytes).ok_or_else(|| input.invalid("invalid key"))
}

/// Reads an item. Its metadata usually equals the previous item's, `last`, and then shares that
/// allocation.
#[inline]
fn read_item(
    input: &mut Reader<'_>,
    key: &Key,
    seq: u64,
    last: &mut Arc<[u8]>,
) -> Result<Item, DecodeError> {
    let flags = input.u8()?;
    if flags & !(RESOLVE | TOMBSTONE | CLAIMANTS) != 0 {
        return Err(input.invalid("unknown item flags"));
    }
    let pid: Arc<[u8]> = match (key.member(), read_counted(input, MAX_PID_BYTES)?) {
        (Some(pid), []) => pid.into(),
        (None, pid @ [_, ..]) => pid.into(),
        _ => return Err(input.invalid("missing or unexpected pid in item")),
    };
    let meta = read_counted(input, MAX_META_BYTES)?;
    if **last != *meta {
        *last = meta.into();
    }
    let meta = last.clone();
    let stamp = read_number(input)?;
    let mut verdict = Verdict {
        tombstone: flags & TOMBSTONE != 0,
        losers: Vec::new(),
    };
    let mut replaces = false;
    if flags & CLAIMANTS != 0 {
        let count = usize::from(input.u8()?);
        if count == 0 || count > MAX_LOSERS {
            return Err(input.invalid("invalid claimant count, expected 1 to 8"));
        }
        for index in 0..count {
            let name = read_counted(input, MAX_BYTES)?;
            let (creation, stamp) = (input.u32()?, read_number(input)?);
            if index == 0 && (name, creation, stamp) == (&b"-@-"[..], 0, 0) {
                replaces = true;
                continue;
            }
            let name = core::str::from_utf8(name).ok();
            let node = name.and_then(|name| NodeName::parse(name).ok());
            verdict.losers.push(Claimant {
                node: node.ok_or_else(|| input.invalid("invalid node name"))?,
                creation,
                stamp,
            });
        }
    }
    let decided = verdict.tombstone || !verdict.losers.is_empty();
    Ok(Item {
        seq,
        resolve: flags & RESOLVE != 0,
        replaces,
        verdict: decided.then(|| Box::new(verdict)),
        ..Item::new(pid, meta, stamp)
    })
}

#[inline]
fn read_operation(
    input: &mut Reader<'_>,
    seq: u64,
    meta: &mut Arc<[u8]>,
) -> Result<Operation, DecodeError> {
    match input.u8()? {
        0 => {
            let key = read_key(input)?;
            let item = read_item(input, &key, seq, meta)?;
            Ok(Operation::Put(key, item))
        }
        1 => {
            let key = read_key(input)?;
            let reason = match input.u8()? {
                0 => Gone::Unregistered,
                1 => Gone::Exited,
                2 => Gone::Lost,
                _ => return Err(input.invalid("unknown removal reason")),
            };
            Ok(Operation::Drop(key, reason))
        }
        _ => Err(input.invalid("unknown operation")),
    }
}

fn read_range(input: &mut Reader<'_>) -> Result<Range, DecodeError> {
    let span = (input.u64()?, input.u64()?);
    if span.0 > span.1 {
        return Err(input.invalid("invalid range: start exceeds end"));
    }
    Ok(Range {
        span,
        digest: input.u64()?,
        empty: input.flag("flag")?,
    })
}

fn read_part(input: &mut Reader<'_>) -> Result<RangeReply, DecodeError> {
    match input.u8()? {
        0 => Ok(RangeReply::Same),
        1 => Ok(RangeReply::Split),
        2 => {
            let up_to = input.u64()?;
            let count = read_number(input)?;
            let mut items = Vec::new();
            let mut meta = Arc::default();
            for _ in 0..count {
                let key = read_key(input)?;
                let mut item = read_item(input, &key, 0, &mut meta)?;
                item.seq = read_number(input)?;
                items.push((key, item));
            }
            Ok(RangeReply::Fill { up_to, items })
        }
        _ => Err(input.invalid("unknown range reply")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bytes::tests::{assert_sound, assert_unchanged};
    use crate::registry::message::CHUNK_BYTES;
    use alloc::vec;

    const INSTANCE_ID: InstanceId = InstanceId {
        creation: 0x0102_0304,
        epoch: 5,
    };

    fn item(seq: u64) -> Item {
        Item {
            seq,
            ..Item::new(b"pid"[..].into(), b"m"[..].into(), 300)
        }
    }

    fn samples() -> Vec<Message> {
        let resolved = Item {
            resolve: true,
            verdict: Some(Box::new(Verdict {
                tombstone: true,
                losers: vec![Claimant {
                    node: NodeName::parse("b@h").unwrap(),
                    creation: 7,
                    stamp: 9,
                }],
            })),
            ..item(12)
        };
        vec![
            Message::Operations {
                instance_id: INSTANCE_ID,
                from: 10,
                head: 13,
                has_more: true,
                operations: vec![
                    Operation::Put(Key::name_in("s", b"n"), item(11)),
                    Operation::Put(Key::name_in("s", b"o"), resolved),
                    Operation::Drop(Key::member_of("s", b"g", b"pid"), Gone::Exited),
                ],
            },
            Message::Truncated {
                instance_id: INSTANCE_ID,
                head: 3,
            },
            Message::Ack {
                instance_id: None,
                seq: 0,
                digest: 0,
                wants_more: true,
            },
            Message::Ack {
                instance_id: Some(INSTANCE_ID),
                seq: 1 << 40,
                digest: 77,
                wants_more: false,
            },
            Message::Compare {
                instance_id: INSTANCE_ID,
                request_id: 4,
                ranges: vec![Range {
                    span: (0, u64::MAX),
                    digest: 8,
                    empty: false,
                }],
            },
            Message::Compared {
                instance_id: INSTANCE_ID,
                request_id: 4,
                at: 20,
                parts: vec![
                    RangeReply::Same,
                    RangeReply::Split,
                    RangeReply::Fill {
                        up_to: 9,
                        items: vec![(Key::member_of("s", b"g", b"pid"), item(3))],
                    },
                ],
            },
            Message::Query {
                instance_id: INSTANCE_ID,
                request_id: 1,
                key: Key::name_in("s", b"n"),
                stamp: 2,
            },
            Message::Reply {
                request_id: 1,
                held: true,
            },
        ]
    }

    #[test]
    fn operation_matches_golden_bytes() {
        let message = Message::Operations {
            instance_id: INSTANCE_ID,
            from: 10,
            head: 11,
            has_more: false,
            operations: vec![Operation::Put(Key::name_in("s", b"n"), item(11))],
        };
        let expected = [
            &[1, 16, 1][..],
            &[1, 2, 3, 4, 0, 0, 0, 0, 0, 0, 0, 5],
            &[10, 11, 0],
            &[0, 4, 0, 1, b's', b'n', 0],
            &[3, b'p', b'i', b'd', 1, b'm'],
            &[0xac, 2],
        ]
        .concat();
        assert_eq!(encode(&message), expected);
    }

    #[test]
    fn replacing_item_is_encoded_as_a_verdict() {
        let claimant = |node, creation, stamp| Claimant {
            node: NodeName::parse(node).unwrap(),
            creation,
            stamp,
        };
        let put = |replaces, losers: Vec<Claimant>| {
            let tombstone = false;
            let item = Item {
                replaces,
                verdict: (!losers.is_empty()).then(|| Box::new(Verdict { tombstone, losers })),
                ..item(1)
            };
            Message::Operations {
                instance_id: INSTANCE_ID,
                from: 0,
                head: 1,
                has_more: false,
                operations: vec![Operation::Put(Key::name_in("s", b"n"), item)],
            }
        };
        for count in 0..MAX_LOSERS {
            let losers = vec![claimant("b@h", 7, 9); count];
            let marked = [vec![claimant("-@-", 0, 0)], losers.clone()].concat();
            let replacing = put(true, losers);
            assert_eq!(encode(&replacing), encode(&put(false, marked)));
            assert_eq!(decode(&encode(&replacing)), Ok(replacing));
        }
    }

    #[test]
    fn encoding_is_backward_compatible() {
        let vectors = include_str!("../../../vectors/registry.txt");
        assert_unchanged(vectors, samples().iter().map(encode));
    }

    #[test]
    fn truncated_message_is_rejected() {
        for message in samples() {
            let bytes = encode(&message);
            for cut in 0..bytes.len() {
                // Lists extend to the end of the message, so truncating between elements yields a
                // shorter list.
                match decode(&bytes[..cut]) {
                    Ok(shorter) => assert_eq!(encode(&shorter), &bytes[..cut]),
                    Err(error) => assert!(error.at() <= cut, "{error}"),
                }
            }
        }
    }

    #[test]
    fn largest_item_fits_after_full_chunk() {
        use crate::registry::key::{MAX_NAME_BYTES, MAX_SCOPE_BYTES};
        let node = NodeName::parse(&("ÿ".repeat(250) + "@host")).unwrap();
        let claimant = Claimant {
            node,
            creation: u32::MAX,
            stamp: MAX_NUMBER,
        };
        let scope = "s".repeat(MAX_SCOPE_BYTES);
        let (pid, meta) = (vec![1; MAX_PID_BYTES], vec![2; MAX_META_BYTES]);
        let largest = Item {
            seq: MAX_NUMBER,
            resolve: true,
            verdict: Some(Box::new(Verdict {
                tombstone: true,
                losers: vec![claimant; MAX_LOSERS],
            })),
            ..Item::new(pid.into(), meta.into(), MAX_NUMBER)
        };
        let key = Key::name_in(&scope, &[3; MAX_NAME_BYTES]);
        let mut out = Vec::new();
        put_key_and_item(&mut out, &key, &largest);
        assert!(CHUNK_BYTES + out.len() + 64 < MAX_BYTES);
        let parsed = read_key(&mut Reader::new(&out)).unwrap();
        assert_eq!(parsed, key);
    }

    #[test]
    fn flipped_bytes_never_panic() {
        let mut samples = samples();
        if let Message::Operations { operations, .. } = &mut samples[0] {
            for operation in operations {
                if let Operation::Put(_, item) = operation {
                    item.replaces = true;
                }
            }
        }
        samples.extend(self::samples().drain(..1));
        assert_sound(&samples, encode, decode);
    }
}
