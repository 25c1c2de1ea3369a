//! Backups of the key-value store.
//!
//! ```text
//! backup = "tiebeam-kv"  format:8  count:32  key*  checksum:64     integers are big-endian
//! key    = revision:64  length:16  bytes  length:32  value         in ascending order of bytes
//! ```
//!
//! The current format is 1. The checksum is SipHash-2-4 of all preceding bytes, with a zero key.
//! Claims and sessions belong to running processes and are not part of a backup.
//!
//! An import rewrites each key, so keys get new revisions. State machine commands and handed-off
//! child states are ordered by revision, and [`plan`] preserves that order.

#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::machine::{MAX_KEY_BYTES, MAX_VALUE_BYTES, Store};
use super::raft::entry::Index;
use crate::bytes::{DecodeError, Reader, Writer};
use crate::hash::siphash;

const MAGIC: &[u8] = b"tiebeam-kv";
const FORMAT: u8 = 1;

/// Key prefix under which state machines store their commands and latest snapshot.
const MACHINES: &[u8] = b"tiebeam/machine/";

/// Key prefix of handed-off states. If a child has two, the later one wins.
const HANDOFFS: &[u8] = b"tiebeam/handoff/";

/// The start of a state machine's snapshot, `{1, Revision, ...}`, in the external term format.
const SNAPSHOT_PREFIX: &[u8] = &[131, 104, 7, 97, 1];
const SMALL_INTEGER: u8 = 97;
const INTEGER: u8 = 98;
const SMALL_BIG: u8 = 110;

/// Whether a key holds data of the application, directly or for a state machine. Tiebeam's other
/// keys describe supervised children.
pub(super) fn is_application_key(key: &[u8]) -> bool {
    !key.starts_with(b"tiebeam/")
        || key.starts_with(MACHINES)
        || key.starts_with(b"tiebeam/snapshot/")
}

/// A key and its encoded value.
pub type Put = (Vec<u8>, Vec<u8>);

/// The writes that restore a backup. Each must expect its key to be absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The writes that come first, in any order.
    pub unordered: Vec<Put>,
    /// The writes that follow, each after the previous one has completed.
    pub ordered: Vec<Put>,
}

/// Error returned when a backup cannot be imported. Nothing has been written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The bytes are not a complete backup.
    #[error("invalid backup: it is truncated or damaged, or was not written by `kv export`")]
    Invalid,
    /// A later release wrote the backup, in this format.
    #[error("unsupported backup format {0}; import it with the release that wrote it")]
    Format(u8),
    /// This existing key conflicts with the backup.
    #[error(
        "the existing key {:?} conflicts with the backup; delete it, or import into a new cluster",
        String::from_utf8_lossy(.0)
    )]
    Conflict(Vec<u8>),
}

impl From<DecodeError> for ImportError {
    fn from(_: DecodeError) -> Self {
        Self::Invalid
    }
}

/// Encodes all keys of a store.
pub(crate) fn encode(store: &Store) -> Vec<u8> {
    let mut out = Vec::with_capacity(store.bytes());
    out.put(MAGIC);
    out.put_u8(FORMAT);
    out.put_u32(store.len() as u32);
    for (key, stored) in store.list(&[]) {
        out.put_u64(stored.revision);
        out.put_short(key);
        out.put_long(&stored.value);
    }
    let checksum = siphash(&out);
    out.put_u64(checksum);
    out
}

/// Revisions and values by key.
type Keys<'a> = BTreeMap<&'a [u8], (Index, &'a [u8])>;

fn decode(backup: &[u8]) -> Result<Keys<'_>, ImportError> {
    let (body, checksum) = backup.split_last_chunk().ok_or(ImportError::Invalid)?;
    let mut input = Reader::new(body.strip_prefix(MAGIC).ok_or(ImportError::Invalid)?);
    match input.u8()? {
        FORMAT if siphash(body) == u64::from_be_bytes(*checksum) => {}
        0..=FORMAT => return Err(ImportError::Invalid),
        unsupported => return Err(ImportError::Format(unsupported)),
    }
    let mut keys = Keys::new();
    for _ in 0..input.u32()? {
        let revision = input.u64()?;
        let length = usize::from(input.u16()?);
        let key = input.take(length)?;
        let length = input.u32()? as usize;
        let value = input.take(length)?;
        let fits = key.len() <= MAX_KEY_BYTES && value.len() <= MAX_VALUE_BYTES;
        if !fits || keys.insert(key, (revision, value)).is_some() {
            return Err(ImportError::Invalid);
        }
    }
    input.finish()?;
    Ok(keys)
}

/// Plans the import of `backup` into a cluster whose own export is `current`.
///
/// Keys that already have their value are left out, so an interrupted import can be repeated.
///
/// # Errors
///
/// The backup is invalid, or the import would overwrite a key or mix two histories of a state
/// machine.
pub fn plan(backup: &[u8], current: &[u8]) -> Result<Plan, ImportError> {
    let (mut keys, current) = (decode(backup)?, decode(current)?);
    let snapshots = rebase_snapshots(&mut keys);
    let snapshots = snapshots.iter().map(|(key, value)| (*key, (0, &value[..])));
    let mut keys: Keys<'_> = keys.into_iter().chain(snapshots).collect();

    let has_machines = keys.keys().any(|key| key.starts_with(MACHINES));
    for (key, (_, existing)) in current {
        let conflicts = match keys.remove(key) {
            Some((_, value)) => value != existing,
            None => has_machines && key.starts_with(MACHINES),
        };
        if conflicts {
            return Err(ImportError::Conflict(key.to_vec()));
        }
    }

    let mut keys: Vec<_> = keys.into_iter().collect();
    keys.sort_by_key(|(_, (revision, _))| *revision);
    let puts = keys.into_iter();
    let puts = puts.map(|(key, (_, value))| (key.to_vec(), value.to_vec()));
    let is_ordered = |(key, _): &Put| key.starts_with(MACHINES) || key.starts_with(HANDOFFS);
    let (ordered, unordered) = puts.partition(is_ordered);
    Ok(Plan { unordered, ordered })
}

/// Removes the commands that state machine snapshots already cover, and returns those snapshots
/// rebased to revision 1. With its old revision, a snapshot would appear to cover commands of the
/// new cluster.
fn rebase_snapshots<'a>(keys: &mut Keys<'a>) -> Vec<(&'a [u8], Vec<u8>)> {
    let machines = keys.iter().filter(|(key, _)| key.starts_with(MACHINES));
    let snapshots: Vec<_> = machines
        .filter_map(|(key, (_, value))| Some((*key, key.strip_suffix(b"snapshot")?, split(value)?)))
        .collect();
    let rebase = |(key, machine, (revision, rest)): (&'a [u8], &[u8], (Index, &[u8]))| {
        let commands = [machine, b"c/"].concat();
        keys.retain(|key, (at, _)| *at > revision || !key.starts_with(&commands));
        (key, [SNAPSHOT_PREFIX, &[SMALL_INTEGER, 1], rest].concat())
    };
    snapshots.into_iter().map(rebase).collect()
}

/// Splits a state machine's snapshot into its revision and the fields that follow.
fn split(snapshot: &[u8]) -> Option<(Index, &[u8])> {
    let mut input = Reader::new(snapshot.strip_prefix(SNAPSHOT_PREFIX)?);
    let revision = match input.u8().ok()? {
        SMALL_INTEGER => Index::from(input.u8().ok()?),
        INTEGER => Index::from(input.u32().ok()?),
        SMALL_BIG => {
            let [length, _sign] = input.array().ok()?;
            let mut digits = [0; 8];
            let read = input.take(usize::from(length)).ok()?;
            digits.get_mut(..read.len())?.copy_from_slice(read);
            Index::from_le_bytes(digits)
        }
        _ => return None,
    };
    Some((revision, input.rest()))
}
