//! Wire format of Raft messages.
//!
//! ```text
//! Integers are unsigned and big-endian.
//!
//! packet    = version:8 (1)  tag:8  group:64  from:64  to:64  term:64  body
//! body      tag 1 RequestVote
//!                            pre:8 (0 | 1)  cause:8 (0 silence | 1 transfer | 2 released)
//!                            last:64  last_term:64
//!           tag 2 Vote       pre:8  granted:8  early:8
//!           tag 3 Append     round:64  previous:64  previous_term:64  commit:64
//!                            count:16  count × entry
//!           tag 4 Accepted   round:64  matched:64
//!           tag 5 Rejected   round:64  previous:64  hint:64  hint_term:64
//!           tag 6 TimeoutNow released:8
//!           tag 7 Chunk      round:64  index:64  term:64  total:32  offset:32  length:32  bytes
//!                            then, if offset is 0, members
//!           tag 8 Received   round:64  index:64  bytes:32
//!
//! entry     = term:64  kind:8  body              implicit index: previous + 1, previous + 2, ...
//!             kind 0 noop | 1 command, length:32 bytes | 2 configuration, members
//! members   = voters  outgoing  learners  nodes
//! voters, outgoing, learners = count:8  count × member:64, ascending
//! nodes     = count:8  count × (member:64  length:16  name), ascending, each one of the members
//! ```
//!
//! Tags and enum values are append-only, and never change meaning. Trailing bytes are rejected, so
//! a change that an older member would misread needs a new tag.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::chunks::{CHUNK_BYTES, Chunk, MAX_SNAPSHOT_BYTES};
use super::configuration::{Configuration, MAX_MEMBERS};
use super::entry::{Entry, MAX_COMMAND_BYTES, MemberId, Payload};
use super::log::{MAX_BATCH, MAX_BATCH_BYTES};
use super::message::{Cause, Message, Packet};
pub use crate::bytes::DecodeError;
use crate::bytes::{ErrorKind, Reader, Writer};
use crate::identity::NodeName;

const VERSION: u8 = 1;

const REQUEST_VOTE: u8 = 1;
const VOTE: u8 = 2;
const APPEND: u8 = 3;
const ACCEPTED: u8 = 4;
const REJECTED: u8 = 5;
const TIMEOUT_NOW: u8 = 6;
const CHUNK: u8 = 7;
const RECEIVED: u8 = 8;

/// Causes of a vote request, indexed by wire value.
const CAUSES: [Cause; 3] = [Cause::Silence, Cause::Transfer, Cause::Released];

/// Maximum message size, in bytes: a full batch, one more command, and 64 bytes each for the
/// message header and every entry header.
pub const MAX_MESSAGE_BYTES: usize = MAX_BATCH_BYTES + MAX_COMMAND_BYTES + 64 * (MAX_BATCH + 2);

/// Minimum encoded size of a member ID with its node name (`a@b`).
const MIN_NODE_BYTES: usize = 8 + 2 + 3;

/// Minimum encoded size of an entry.
const MIN_ENTRY_BYTES: usize = 9;

/// Error for a well-formed message addressed to another Raft group, another member, or a former
/// member ID of this node.
pub(super) const MISDIRECTED: DecodeError = DecodeError {
    kind: ErrorKind::Invalid("addressed to another Raft group or member"),
    at: 2,
};

const OUT_OF_ORDER: &str = "members, terms or offsets out of order";

pub(super) fn encode(packet: &Packet) -> Vec<u8> {
    let mut out = Vec::with_capacity(96);
    out.put(&[VERSION, tag(&packet.message)]);
    for number in [packet.group, packet.from.0, packet.to.0, packet.term] {
        out.put_u64(number);
    }
    match &packet.message {
        Message::RequestVote {
            pre,
            last,
            last_term,
            cause,
        } => {
            out.put_flag(*pre);
            out.put_u8(*cause as u8);
            out.put_u64(*last);
            out.put_u64(*last_term);
        }
        Message::Vote {
            pre,
            granted,
            early,
        } => [*pre, *granted, *early]
            .into_iter()
            .for_each(|flag| out.put_flag(flag)),
        Message::Append {
            round,
            previous,
            previous_term,
            commit,
            entries,
        } => {
            for number in [*round, *previous, *previous_term, *commit] {
                out.put_u64(number);
            }
            out.put_u16(entries.len() as u16);
            for entry in entries {
                put_entry(&mut out, entry);
            }
        }
        Message::Accepted { round, matched } => {
            out.put_u64(*round);
            out.put_u64(*matched);
        }
        Message::Rejected {
            round,
            previous,
            hint,
            hint_term,
        } => {
            for number in [*round, *previous, *hint, *hint_term] {
                out.put_u64(number);
            }
        }
        Message::TimeoutNow { released } => out.put_flag(*released),
        Message::Chunk { round, chunk } => {
            for number in [*round, chunk.index, chunk.term] {
                out.put_u64(number);
            }
            out.put_u32(chunk.total);
            out.put_u32(chunk.offset);
            out.put_long(&chunk.bytes);
            if let Some(configuration) = &chunk.configuration {
                put_configuration(&mut out, configuration);
            }
        }
        Message::Received {
            round,
            index,
            bytes,
        } => {
            out.put_u64(*round);
            out.put_u64(*index);
            out.put_u32(*bytes);
        }
    }
    debug_assert!(
        out.len() <= MAX_MESSAGE_BYTES,
        "encoded message exceeds the decoder's limit"
    );
    out
}

const fn tag(message: &Message) -> u8 {
    match message {
        Message::RequestVote { .. } => REQUEST_VOTE,
        Message::Vote { .. } => VOTE,
        Message::Append { .. } => APPEND,
        Message::Accepted { .. } => ACCEPTED,
        Message::Rejected { .. } => REJECTED,
        Message::TimeoutNow { .. } => TIMEOUT_NOW,
        Message::Chunk { .. } => CHUNK,
        Message::Received { .. } => RECEIVED,
    }
}

fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    out.put_u64(entry.term);
    match &entry.payload {
        Payload::Noop => out.put_u8(0),
        Payload::Command(bytes) => {
            out.put_u8(1);
            out.put_long(bytes);
        }
        Payload::Configuration(configuration) => {
            out.put_u8(2);
            put_configuration(out, configuration);
        }
    }
}

fn put_configuration(out: &mut Vec<u8>, configuration: &Configuration) {
    put_counted(out, configuration.voters(), put_member);
    put_counted(out, configuration.outgoing(), put_member);
    put_counted(out, configuration.learners(), put_member);
    put_counted(out, configuration.nodes(), |out, (member, node)| {
        put_member(out, member);
        out.put_node(node);
    });
}

fn put_member(out: &mut Vec<u8>, member: MemberId) {
    out.put_u64(member.0);
}

/// Writes a count-prefixed sequence.
fn put_counted<T>(
    out: &mut Vec<u8>,
    parts: impl Iterator<Item = T>,
    put: impl Fn(&mut Vec<u8>, T),
) {
    let count = out.len();
    out.put_u8(0);
    for part in parts {
        put(out, part);
        out[count] += 1;
    }
}

/// Decodes one message, which must span all of `bytes`. Allocates at most a small multiple of the
/// input size.
pub(super) fn decode(bytes: &[u8]) -> Result<Packet, DecodeError> {
    let mut input = Reader::new(bytes);
    input.count("bytes", bytes.len(), MAX_MESSAGE_BYTES, 1)?;
    input.version(VERSION)?;
    let tag = input.u8()?;
    let packet = Packet {
        group: input.u64()?,
        from: read_member(&mut input)?,
        to: read_member(&mut input)?,
        term: input.u64()?,
        message: read_message(&mut input, tag)?,
    };
    input.finish()?;
    Ok(packet)
}

fn read_member(input: &mut Reader<'_>) -> Result<MemberId, DecodeError> {
    Ok(MemberId(input.u64()?))
}

fn read_message(input: &mut Reader<'_>, tag: u8) -> Result<Message, DecodeError> {
    Ok(match tag {
        REQUEST_VOTE => Message::RequestVote {
            pre: input.flag("pre")?,
            cause: input.one_of("cause", &CAUSES)?,
            last: input.u64()?,
            last_term: input.u64()?,
        },
        VOTE => Message::Vote {
            pre: input.flag("pre")?,
            granted: input.flag("granted")?,
            early: input.flag("early")?,
        },
        APPEND => {
            let (round, previous) = (input.u64()?, input.u64()?);
            let (previous_term, commit) = (input.u64()?, input.u64()?);
            let count = usize::from(input.u16()?);
            let count = input.count("entries", count, MAX_BATCH, MIN_ENTRY_BYTES)?;
            if previous > u64::MAX - MAX_BATCH as u64 - 1 {
                return Err(input.invalid(OUT_OF_ORDER));
            }
            let (mut entries, mut term) = (Vec::with_capacity(count), previous_term);
            for index in previous + 1..=previous + count as u64 {
                let entry = read_entry(input, index)?;
                if entry.term < term {
                    return Err(input.invalid(OUT_OF_ORDER));
                }
                term = entry.term;
                entries.push(entry);
            }
            Message::Append {
                round,
                previous,
                previous_term,
                commit,
                entries,
            }
        }
        ACCEPTED => Message::Accepted {
            round: input.u64()?,
            matched: input.u64()?,
        },
        REJECTED => Message::Rejected {
            round: input.u64()?,
            previous: input.u64()?,
            hint: input.u64()?,
            hint_term: input.u64()?,
        },
        TIMEOUT_NOW => Message::TimeoutNow {
            released: input.flag("released")?,
        },
        CHUNK => Message::Chunk {
            round: input.u64()?,
            chunk: read_chunk(input)?,
        },
        RECEIVED => Message::Received {
            round: input.u64()?,
            index: input.u64()?,
            bytes: input.u32()?,
        },
        value => return Err(DecodeError::unknown_tag(value, 1)),
    })
}

fn read_entry(input: &mut Reader<'_>, index: u64) -> Result<Entry, DecodeError> {
    let term = input.u64()?;
    let payload = match input.one_of("kind of entry", &[0, 1, 2])? {
        0 => Payload::Noop,
        1 => Payload::Command(Arc::from(
            input.long("bytes in a command", MAX_COMMAND_BYTES)?,
        )),
        _ => Payload::Configuration(read_configuration(input)?),
    };
    Ok(Entry {
        index,
        term,
        payload,
    })
}

fn read_configuration(input: &mut Reader<'_>) -> Result<Configuration, DecodeError> {
    let refused = input.invalid("invalid configuration");
    let (voters, outgoing) = (read_members(input)?, read_members(input)?);
    let learners = read_members(input)?;
    let configuration = Configuration::joint(voters, outgoing, learners).map_err(|_| refused)?;
    let count = usize::from(input.u8()?);
    let count = input.count("nodes", count, MAX_MEMBERS, MIN_NODE_BYTES)?;
    let mut nodes: Vec<(MemberId, NodeName)> = Vec::with_capacity(count);
    for _ in 0..count {
        let member = read_member(input)?;
        if nodes.last().is_some_and(|&(before, _)| before >= member) {
            return Err(input.invalid(OUT_OF_ORDER));
        }
        let node = input.node()?;
        if !configuration.contains(member) {
            return Err(refused);
        }
        nodes.push((member, node));
    }
    Ok(configuration.on_nodes(nodes))
}

fn read_chunk(input: &mut Reader<'_>) -> Result<Chunk, DecodeError> {
    let (index, term) = (input.u64()?, input.u64()?);
    let (total, offset) = (input.u32()?, input.u32()?);
    input.count("bytes in a snapshot", total as usize, MAX_SNAPSHOT_BYTES, 0)?;
    let bytes = input.long("bytes in a chunk", CHUNK_BYTES)?;
    let end = offset.checked_add(bytes.len() as u32);
    if end.is_none_or(|end| end > total) || index == u64::MAX {
        return Err(input.invalid(OUT_OF_ORDER));
    }
    let configuration = match offset {
        0 => Some(read_configuration(input)?),
        _ => None,
    };
    Ok(Chunk {
        index,
        term,
        total,
        offset,
        configuration,
        bytes: bytes.to_vec(),
    })
}

fn read_members(input: &mut Reader<'_>) -> Result<Vec<MemberId>, DecodeError> {
    let count = usize::from(input.u8()?);
    let count = input.count("members", count, MAX_MEMBERS, 8)?;
    let mut members = Vec::with_capacity(count);
    for _ in 0..count {
        let member = read_member(input)?;
        if members.last().is_some_and(|&before| before >= member) {
            return Err(input.invalid(OUT_OF_ORDER));
        }
        members.push(member);
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bytes::tests::{assert_sound, assert_unchanged};
    use alloc::string::ToString;
    use alloc::vec;

    fn packet(message: Message) -> Packet {
        Packet {
            group: 7,
            from: MemberId(1),
            to: MemberId(2),
            term: 3,
            message,
        }
    }

    fn samples() -> Vec<Packet> {
        let node = |name| NodeName::parse(name).unwrap();
        let joint = Configuration::joint([MemberId(1), MemberId(4)], [MemberId(1)], [MemberId(9)])
            .unwrap()
            .on_nodes([(MemberId(1), node("a@b")), (MemberId(9), node("c@d"))]);
        let chunk = |offset: u32, configuration| Chunk {
            index: 9,
            term: 2,
            total: 6,
            offset,
            configuration,
            bytes: vec![1, 2, 3],
        };
        let payloads = [
            Payload::Noop,
            Payload::Command(Arc::from(*b"abc")),
            Payload::Configuration(joint.clone()),
        ];
        let entries = payloads
            .into_iter()
            .zip(6..)
            .map(|(payload, index)| Entry {
                index,
                term: 3,
                payload,
            })
            .collect();
        [
            Message::RequestVote {
                pre: true,
                last: 5,
                last_term: 2,
                cause: Cause::Silence,
            },
            Message::RequestVote {
                pre: false,
                last: 5,
                last_term: 2,
                cause: Cause::Released,
            },
            Message::Vote {
                pre: false,
                granted: true,
                early: true,
            },
            Message::Append {
                round: 1,
                previous: 5,
                previous_term: 2,
                commit: 4,
                entries,
            },
            Message::Accepted {
                round: 1,
                matched: 8,
            },
            Message::Rejected {
                round: 1,
                previous: 5,
                hint: 3,
                hint_term: 1,
            },
            Message::TimeoutNow { released: true },
            Message::Chunk {
                round: 4,
                chunk: chunk(0, Some(joint)),
            },
            Message::Chunk {
                round: 4,
                chunk: chunk(3, None),
            },
            Message::Received {
                round: 4,
                index: 9,
                bytes: 6,
            },
        ]
        .map(packet)
        .into()
    }

    #[test]
    fn encoding_is_backward_compatible() {
        let vectors = include_str!("../../../vectors/raft.txt");
        assert_unchanged(vectors, samples().iter().map(encode));
    }

    #[test]
    fn heartbeat_matches_golden_bytes() {
        let entries = vec![];
        let heartbeat = Message::Append {
            round: 9,
            previous: 5,
            previous_term: 2,
            commit: 4,
            entries,
        };
        let bytes = encode(&packet(heartbeat));
        assert_eq!(bytes[..2], [1, 3]);
        assert_eq!(bytes.len(), 2 + 4 * 8 + 4 * 8 + 2);
    }

    #[test]
    fn truncated_and_padded_messages_are_rejected() {
        for packet in samples() {
            let mut bytes = encode(&packet);
            for end in 0..bytes.len() {
                assert!(decode(&bytes[..end]).is_err(), "{packet:?} cut at {end}");
            }
            bytes.push(0);
            assert_eq!(decode(&bytes).unwrap_err().kind, ErrorKind::Trailing);
        }
    }

    #[test]
    fn flipped_bytes_never_panic() {
        assert_sound(&samples(), encode, decode);
    }

    #[test]
    fn forged_count_allocates_nothing() {
        let entries = vec![];
        let heartbeat = Message::Append {
            round: 9,
            previous: 5,
            previous_term: 2,
            commit: 4,
            entries,
        };
        let mut bytes = encode(&packet(heartbeat));
        let count = bytes.len() - 2;
        bytes[count..].copy_from_slice(&256_u16.to_be_bytes());
        assert_eq!(decode(&bytes).unwrap_err().kind, ErrorKind::Short);
        bytes[count..].copy_from_slice(&257_u16.to_be_bytes());
        assert!(matches!(
            decode(&bytes).unwrap_err().kind,
            ErrorKind::Limit {
                limit: MAX_BATCH,
                ..
            }
        ));
        let long = vec![1; MAX_MESSAGE_BYTES + 1];
        assert_eq!(
            decode(&long).unwrap_err().kind,
            ErrorKind::Limit {
                field: "bytes",
                count: MAX_MESSAGE_BYTES + 1,
                limit: MAX_MESSAGE_BYTES,
            }
        );
    }

    #[test]
    fn largest_message_fits_limit() {
        let members = |from: u64, count: u64| (from..from + count).map(MemberId);
        let long = |member: MemberId| {
            let name = alloc::format!("{}@{}", member.0 + 100, "ÿ".repeat(251));
            (member, NodeName::parse(&name).unwrap())
        };
        let wide = Configuration::joint(members(0, 9), members(9, 9), members(18, 46))
            .unwrap()
            .on_nodes(members(0, 64).map(long));
        let mut entries: Vec<Entry> = Vec::new();
        let mut weight = 0;
        while weight + Payload::Configuration(wide.clone()).weight() <= MAX_BATCH_BYTES {
            let payload = Payload::Configuration(wide.clone());
            weight += payload.weight();
            entries.push(Entry {
                index: entries.len() as u64 + 1,
                term: 1,
                payload,
            });
        }
        let bytes = encode(&packet(Message::Append {
            round: 0,
            previous: 0,
            previous_term: 0,
            commit: 0,
            entries,
        }));
        assert!(!bytes.is_empty() && bytes.len() <= MAX_MESSAGE_BYTES);
        let chunk = Chunk {
            index: 9,
            term: 2,
            total: MAX_SNAPSHOT_BYTES as u32,
            offset: 0,
            configuration: Some(wide),
            bytes: vec![7; CHUNK_BYTES],
        };
        let largest = packet(Message::Chunk { round: 1, chunk });
        let bytes = encode(&largest);
        assert!(bytes.len() <= MAX_MESSAGE_BYTES);
        assert_eq!(decode(&bytes), Ok(largest));
    }

    #[test]
    fn snapshot_chunk_must_fit_announced_size() {
        let chunk = |total, offset| {
            let bytes = vec![7; 3];
            let configuration = None;
            let (index, term) = (9, 2);
            let chunk = Chunk {
                index,
                term,
                total,
                offset,
                configuration,
                bytes,
            };
            decode(&encode(&packet(Message::Chunk { round: 1, chunk })))
        };
        assert!(chunk(6, 3).is_ok());
        assert_eq!(
            chunk(6, 4).unwrap_err().kind,
            ErrorKind::Invalid(OUT_OF_ORDER)
        );
        assert_eq!(chunk(u32::MAX, u32::MAX).unwrap_err().kind, {
            ErrorKind::Limit {
                field: "bytes in a snapshot",
                count: u32::MAX as usize,
                limit: MAX_SNAPSHOT_BYTES,
            }
        });
    }

    #[test]
    fn node_entry_requires_member() {
        let configuration = Configuration::new([MemberId(1)], []).unwrap();
        let mut bytes = Vec::new();
        put_configuration(&mut bytes, &configuration);
        bytes.pop();
        bytes.push(1);
        bytes.put_u64(2);
        bytes.put_short(b"a@b");
        let read = read_configuration(&mut Reader::new(&bytes));
        assert_eq!(
            read.unwrap_err().to_string(),
            "invalid configuration (at byte 0)"
        );
        let at = bytes.len() - 13;
        bytes[at..at + 8].copy_from_slice(&1_u64.to_be_bytes());
        let read = read_configuration(&mut Reader::new(&bytes)).unwrap();
        assert_eq!(read.node(MemberId(1)).unwrap().as_str(), "a@b");
    }
}
