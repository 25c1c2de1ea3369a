//! The keys of a machine and their values, which are in the external term format.
//!
//! | key | value |
//! |---|---|
//! | `tiebeam/machine/NAME/c/CLIENT/NUMBER` | a batch: a binary that encodes a list of commands |
//! | `tiebeam/machine/NAME/snapshot` | `{1, Revision, Count, Id, Parts, Bytes, Digest}`, or `{2}` for no snapshot: a restore has fenced the writers that expect the key to be absent |
//! | `tiebeam/machine/NAME/reset` | `restoring` while a restore writes the other keys, and otherwise anything. Any change makes the replicas reload, except the binary `withdrawn after REVISION`, which names the key's previous revision. The cluster reports its deletion after a forced recovery |
//! | `tiebeam/snapshot/NAME/ID/PART` | a binary with one chunk of a snapshot's state |

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::bytes::{Reader, Writer};
use crate::raft::backup::NO_SNAPSHOT;
use crate::raft::fsm::Stored;

const VERSION: u8 = 131;
const SMALL_INTEGER: u8 = 97;
const INTEGER: u8 = 98;
const ATOM: u8 = 100;
const SMALL_TUPLE: u8 = 104;
const NIL: u8 = 106;
const STRING: u8 = 107;
const LIST: u8 = 108;
const BINARY: u8 = 109;
const SMALL_BIG: u8 = 110;
const SMALL_ATOM: u8 = 115;
const ATOM_UTF8: u8 = 118;
const SMALL_ATOM_UTF8: u8 = 119;

/// The start of a snapshot's value: a tuple of seven, and the format 1.
const SNAPSHOT: &[u8] = &[VERSION, SMALL_TUPLE, 7, SMALL_INTEGER, 1];

/// The start of the value of `reset` after a withdrawal.
const WITHDRAWN: &str = "withdrawn after ";

/// An MD5 digest. It detects accidental differences, not tampering.
pub type Digest = [u8; 16];

/// The commands of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commands {
    /// The stored value.
    value: Arc<[u8]>,
}

impl Commands {
    /// Joins commands, each of which is in the external term format.
    pub(super) fn join<'a>(commands: impl ExactSizeIterator<Item = &'a [u8]>) -> Self {
        let mut list = Vec::from([VERSION, LIST]);
        list.put_u32(commands.len() as u32);
        for command in commands {
            list.put(command.get(1..).unwrap_or_default());
        }
        list.put_u8(NIL);
        Self {
            value: binary(&list),
        }
    }

    /// The list of commands, in the external term format.
    pub fn as_bytes(&self) -> &[u8] {
        as_binary(&self.value).unwrap_or_default()
    }

    /// The length of the list. The host fails on anything but a list.
    pub(super) fn count(&self) -> u64 {
        match *self.as_bytes() {
            [VERSION, LIST, a, b, c, d, ..] => u32::from_be_bytes([a, b, c, d]).into(),
            [VERSION, STRING, a, b, ..] => u16::from_be_bytes([a, b]).into(),
            _ => 0,
        }
    }

    pub(super) fn into_value(self) -> Arc<[u8]> {
        self.value
    }
}

/// Commands that were written together.
#[derive(Debug, Clone)]
pub(super) struct Batch {
    pub(super) key: Vec<u8>,
    /// The batch's position in the total order.
    pub(super) revision: u64,
    pub(super) commands: Commands,
}

/// The value of the key `snapshot`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Snapshot {
    /// The revision of the key.
    pub(super) at: u64,
    /// The revision of the last batch in the state.
    pub(super) revision: u64,
    /// The number of commands in the state.
    pub(super) count: u64,
    pub(super) id: String,
    pub(super) parts: u64,
    pub(super) bytes: u64,
    pub(super) digest: Digest,
}

impl Snapshot {
    pub(super) fn encode(&self) -> Arc<[u8]> {
        let mut out = Vec::from(SNAPSHOT);
        put_integer(&mut out, self.revision);
        put_integer(&mut out, self.count);
        put_binary(&mut out, self.id.as_bytes());
        put_integer(&mut out, self.parts);
        put_integer(&mut out, self.bytes);
        put_binary(&mut out, &self.digest);
        out.into()
    }

    pub(super) fn decode(at: u64, value: &[u8]) -> Option<Self> {
        let input = &mut Reader::new(value.strip_prefix(SNAPSHOT)?);
        Some(Self {
            at,
            revision: read_integer(input)?,
            count: read_integer(input)?,
            id: str::from_utf8(read_binary(input)?).ok()?.into(),
            parts: read_integer(input)?,
            bytes: read_integer(input)?,
            digest: read_binary(input)?.try_into().ok()?,
        })
    }

    /// Joins the chunks of the state. Returns `None` if one is missing.
    pub(super) fn assemble(&self, chunks: &[(Vec<u8>, Stored)]) -> Option<Arc<[u8]>> {
        let parts = chunks.iter().map(|(_, chunk)| as_binary(&chunk.value));
        let parts: Vec<&[u8]> = parts.collect::<Option<_>>()?;
        (parts.len() as u64 == self.parts).then(|| parts.concat().into())
    }
}

/// What a watched key says.
#[derive(Debug, Clone)]
pub(super) enum Record {
    Batch(Batch),
    /// The batch with this key was withdrawn, or a snapshot covers it.
    Deleted(Vec<u8>),
    Snapshot(Snapshot),
    /// There is no snapshot, although the key exists.
    NoSnapshot,
    /// A snapshot in the format of a later release.
    Unsupported,
    /// A restore or a forced recovery has replaced the history, or a restore has begun to.
    Reset {
        is_restoring: bool,
    },
    /// A withdrawal has written the key `reset`, which had this revision before.
    Withdrawal {
        after: u64,
    },
}

/// The keys of one machine.
#[derive(Debug, Clone)]
pub(super) struct Keys {
    /// The prefix of the watched keys.
    pub(super) machine: Vec<u8>,
    pub(super) batches: Vec<u8>,
    pub(super) snapshot: Vec<u8>,
    pub(super) reset: Vec<u8>,
    /// The prefix of the chunks of all snapshots.
    pub(super) chunks: Vec<u8>,
}

impl Keys {
    pub(super) fn new(name: impl AsRef<[u8]>) -> Self {
        let key =
            |start: &str, end: &str| [start.as_bytes(), name.as_ref(), end.as_bytes()].concat();
        Self {
            machine: key("tiebeam/machine/", "/"),
            batches: key("tiebeam/machine/", "/c/"),
            snapshot: key("tiebeam/machine/", "/snapshot"),
            reset: key("tiebeam/machine/", "/reset"),
            chunks: key("tiebeam/snapshot/", "/"),
        }
    }

    pub(super) fn batch(&self, client: u64, number: u64, label: &str) -> Vec<u8> {
        let suffix = format!("{client:016x}/{number:016x}{label}");
        [&self.batches, suffix.as_bytes()].concat()
    }

    /// The prefix of the chunks of one snapshot.
    pub(super) fn chunks_of(&self, id: &str) -> Vec<u8> {
        [&self.chunks, id.as_bytes(), b"/"].concat()
    }

    pub(super) fn chunk(&self, id: &str, index: usize) -> Vec<u8> {
        [&self.chunks, format!("{id}/{index:04}").as_bytes()].concat()
    }

    /// Reads a key's value, or its deletion. Returns `None` if that means nothing to a replica.
    pub(super) fn read(
        &self,
        key: Vec<u8>,
        value: Option<Arc<[u8]>>,
        revision: u64,
    ) -> Option<Record> {
        match (key.strip_prefix(&self.machine[..])?, value) {
            (b"reset", value) => Some(match value.as_deref().and_then(as_withdrawal) {
                Some(after) => Record::Withdrawal { after },
                None => Record::Reset {
                    is_restoring: value.as_deref().and_then(as_atom) == Some(b"restoring"),
                },
            }),
            (b"snapshot", Some(value)) if *value == *NO_SNAPSHOT => Some(Record::NoSnapshot),
            (b"snapshot", Some(value)) => {
                let snapshot = Snapshot::decode(revision, &value);
                Some(snapshot.map_or(Record::Unsupported, Record::Snapshot))
            }
            ([b'c', b'/', ..], Some(value)) if as_binary(&value).is_some() => {
                Some(Record::Batch(Batch {
                    key,
                    revision,
                    commands: Commands { value },
                }))
            }
            ([b'c', b'/', ..], None) => Some(Record::Deleted(key)),
            _ => None,
        }
    }
}

/// The value of `reset` after a withdrawal, given the key's previous revision.
pub(super) fn withdrawal(after: u64) -> Arc<[u8]> {
    binary(format!("{WITHDRAWN}{after}").as_bytes())
}

fn as_withdrawal(value: &[u8]) -> Option<u64> {
    let text = str::from_utf8(as_binary(value)?).ok()?;
    text.strip_prefix(WITHDRAWN)?.parse().ok()
}

/// Encodes a binary as a value.
pub(super) fn binary(bytes: &[u8]) -> Arc<[u8]> {
    let mut out = Vec::from([VERSION]);
    put_binary(&mut out, bytes);
    out.into()
}

fn as_binary(value: &[u8]) -> Option<&[u8]> {
    read_binary(&mut Reader::new(value.strip_prefix(&[VERSION])?))
}

/// The tag of an atom depends on the OTP release that wrote it.
fn as_atom(value: &[u8]) -> Option<&[u8]> {
    match value {
        [VERSION, ATOM | ATOM_UTF8, _, _, text @ ..]
        | [VERSION, SMALL_ATOM | SMALL_ATOM_UTF8, _, text @ ..] => Some(text),
        _ => None,
    }
}

fn put_binary(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u8(BINARY);
    out.put_long(bytes);
}

fn read_binary<'a>(input: &mut Reader<'a>) -> Option<&'a [u8]> {
    (input.u8().ok()? == BINARY).then_some(())?;
    let length = input.u32().ok()?;
    input.take(length as usize).ok()
}

fn put_integer(out: &mut Vec<u8>, number: u64) {
    if let Ok(small) = u8::try_from(number) {
        out.put(&[SMALL_INTEGER, small]);
    } else if let Ok(integer) = i32::try_from(number) {
        out.put_u8(INTEGER);
        out.put(&integer.to_be_bytes());
    } else {
        let length = 8 - number.leading_zeros() as usize / 8;
        out.put(&[SMALL_BIG, length as u8, 0]);
        out.put(&number.to_le_bytes()[..length]);
    }
}

fn read_integer(input: &mut Reader<'_>) -> Option<u64> {
    match input.u8().ok()? {
        SMALL_INTEGER => input.u8().ok().map(u64::from),
        INTEGER => i32::from_be_bytes(input.array().ok()?).try_into().ok(),
        SMALL_BIG => {
            let [length, 0] = input.array().ok()? else {
                return None;
            };
            let read = input.take(length.into()).ok()?;
            let mut digits = [0; 8];
            digits.get_mut(..read.len())?.copy_from_slice(read);
            Some(u64::from_le_bytes(digits))
        }
        _ => None,
    }
}
