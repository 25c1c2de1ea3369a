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
//! child states are ordered by revision, and a [`Plan`] preserves that order.
//!
//! While a state machine's keys are being written, they hold only a part of its history. Its key
//! `reset` then has the value `restoring`, and its replicas refuse all requests.
//!
//! # Writes in flight
//!
//! What a replica has sent before it saw that value can be stored at any later time:
//!
//! - A deletion expects the key's revision, so a restore rewrites all keys of the machine.
//! - A snapshot's commit expects the revision of the `snapshot` key, which the restore changes. That
//!   leaves the first snapshot, if the backup has none. Its writer has stored all chunks before the
//!   suspension, so the plan sees them, and first writes a value that stands for no snapshot.
//! - A batch of commands could land between the restored ones, and change their results. It is
//!   deleted at the end: see [`Plan::sweep`].

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use super::engine::entry::Index;
use super::fsm::{MAX_KEY_BYTES, MAX_VALUE_BYTES, Operation, Store};
use crate::bytes::{DecodeError, Reader, Writer};
use crate::hash::siphash;

const MAGIC: &[u8] = b"tiebeam-kv";
const FORMAT: u8 = 1;

/// Key prefix under which state machines store their commands and latest snapshot.
const MACHINES: &[u8] = b"tiebeam/machine/";

/// Key prefix of the chunks of their snapshots.
const CHUNKS: &[u8] = b"tiebeam/snapshot/";

/// The keys of a state machine beside its commands. Writing `reset` makes its replicas reload.
const SNAPSHOT: &[u8] = b"snapshot";
const RESET: &[u8] = b"reset";

/// The values of [`RESET`] during and after a restore, in the external term format: the atom
/// `restoring`, and an empty list.
const RESTORING: &[u8] = b"\x83\x77\x09restoring";
const RESTORED: &[u8] = &[131, 106];

/// The value of [`SNAPSHOT`] that only fences its writers: `{2}` in the external term format.
pub(crate) const NO_SNAPSHOT: &[u8] = &[131, 104, 1, 97, 2];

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
    !key.starts_with(b"tiebeam/") || key.starts_with(MACHINES) || key.starts_with(CHUNKS)
}

/// Whether an operation commits a state machine's snapshot, or deletes what that covers.
pub(super) fn is_compaction(operation: &Operation) -> bool {
    match operation {
        Operation::Put { key, .. } => key.starts_with(MACHINES) && key.ends_with(b"/snapshot"),
        Operation::Delete { key, .. } => key.starts_with(MACHINES) || key.starts_with(CHUNKS),
        _ => false,
    }
}

/// The key that makes a state machine's replicas reload, if `prefix` is that of a state machine.
pub(super) fn reset_key(prefix: &[u8]) -> Option<Vec<u8>> {
    let name = prefix.strip_prefix(MACHINES)?.strip_suffix(b"/")?;
    (!name.contains(&b'/')).then(|| [prefix, RESET].concat())
}

/// Whether a key holds the specification of a supervised child.
pub(super) fn is_child_key(key: &[u8]) -> bool {
    key.starts_with(b"tiebeam/child/")
}

/// A key and its encoded value.
pub type Put = (Vec<u8>, Vec<u8>);

/// The changes that restore a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// How many of the backup's keys are written.
    pub written: usize,
    /// The existing keys that lose their values, in order. A state machine is listed by its prefix.
    pub replaced: Vec<Vec<u8>>,
    /// The writes that suspend and fence state machines, before any other change. They replace any value.
    pub suspend: Vec<Put>,
    /// The keys to delete next.
    pub deleted: Vec<Vec<u8>>,
    /// The writes that follow, in any order.
    pub unordered: Vec<Put>,
    /// The writes that follow, each after the previous one has completed.
    pub ordered: Vec<Put>,
    /// The key prefixes to list next. Each key there that is not among the ordered writes is deleted.
    pub sweep: Vec<Vec<u8>>,
    /// The writes that resume the state machines, once all others have succeeded. They replace any
    /// value.
    pub resume: Vec<Put>,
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
        "the existing key {:?} conflicts with the backup; restore with overwriting, or import \
         into a new cluster",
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
/// Keys that already have their value are left out, so an interrupted import can be repeated. Each
/// write must expect its key to be absent.
///
/// # Errors
///
/// The backup is invalid, or the import would overwrite a key or mix two histories of a state
/// machine.
pub fn plan(backup: &[u8], current: &[u8]) -> Result<Plan, ImportError> {
    plan_with(backup, current, |keys, current, _suspended| {
        let has_machines = keys.keys().any(|key| key.starts_with(MACHINES));
        for (key, (_, existing)) in current {
            let conflicts = match keys.remove(key) {
                Some((_, value)) => value != *existing,
                None => has_machines && key.starts_with(MACHINES),
            };
            if conflicts {
                return Err(ImportError::Conflict(key.to_vec()));
            }
        }
        Ok(Plan::default())
    })
}

/// Like [`plan`], but the backup's keys replace existing ones, and each of its state machines
/// replaces the whole history of that name. All other keys stay.
///
/// A machine changes its keys until it is suspended. So while a plan has [`Plan::suspend`], perform
/// only those writes, and plan again.
///
/// # Errors
///
/// The backup is invalid.
pub fn plan_overwrite(backup: &[u8], current: &[u8]) -> Result<Plan, ImportError> {
    plan_with(backup, current, |keys, current, suspended| {
        let mut plan = Plan::default();
        let is_in = |keys: &Keys<'_>, key: &[u8], value: &[u8]| {
            keys.get(key).is_some_and(|own| own.1 == value)
        };
        let mut current = current.clone();
        let machines: BTreeSet<&[u8]> = keys.keys().filter_map(|key| machine_of(key)).collect();
        for machine in machines {
            let [saved, existing] = [&*keys, &current].map(|keys| keys_of(machine, keys));
            let has_diverged = (existing.iter())
                .any(|(key, (_, value))| key.starts_with(MACHINES) && !is_in(&saved, key, value));
            let is_complete = (saved.iter()).all(|(key, (_, value))| is_in(&existing, key, value));
            if has_diverged {
                plan.replaced.push(machine.to_vec());
            } else if is_complete && !suspended.contains(machine) {
                continue;
            }
            let snapshot = [machine, SNAPSHOT].concat();
            let lacks_snapshot = !saved.contains_key(&snapshot[..]);
            let is_fenced = lacks_snapshot && is_in(&existing, &snapshot, NO_SNAPSHOT);
            let needs_fence = lacks_snapshot && !is_fenced && has_writer(&snapshot, &existing);
            if needs_fence && suspended.contains(machine) {
                plan.suspend.push((snapshot.clone(), NO_SNAPSHOT.to_vec()));
            }
            for key in existing.into_keys() {
                current.remove(key);
                if !is_fenced || key != snapshot {
                    plan.deleted.push(key.to_vec());
                }
            }
            plan.sweep.push([machine, b"c/"].concat());
        }
        for (key, (_, existing)) in current {
            if is_in(keys, key, existing) {
                keys.remove(key);
            } else if keys.contains_key(key) {
                plan.replaced.push(key.to_vec());
            }
        }
        plan.replaced.sort();
        Ok(plan)
    })
}

/// The keys of a state machine, including the chunks of its snapshots.
fn keys_of<'a>(machine: &[u8], keys: &Keys<'a>) -> Keys<'a> {
    let chunks = [CHUNKS, &machine[MACHINES.len()..]].concat();
    let is_chunk = |key: &[u8]| {
        let rest = key.strip_prefix(&chunks[..]);
        rest.is_some_and(|rest| rest.iter().filter(|byte| **byte == b'/').count() == 1)
    };
    let under = |prefix: &[u8]| -> Vec<_> {
        let from = keys.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(|(key, _)| key.starts_with(prefix))
            .collect()
    };
    (under(machine).into_iter().chain(under(&chunks)))
        .filter(|(key, _)| machine_of(key) == Some(machine) || is_chunk(key))
        .map(|(key, stored)| (*key, *stored))
        .collect()
}

/// Whether a machine's keys include the chunks of a snapshot other than the committed one.
fn has_writer(snapshot: &[u8], keys: &Keys<'_>) -> bool {
    let chunks = keys.keys().filter(|key| key.starts_with(CHUNKS));
    let ids = chunks.filter_map(|key| key.rsplit(|byte| *byte == b'/').nth(1));
    ids.collect::<BTreeSet<_>>().len() > usize::from(keys.contains_key(snapshot))
}

/// Plans the writes of the keys that `select` leaves in the backup, after those that it returns. It
/// also gets the current keys, and the machines that are suspended.
fn plan_with(
    backup: &[u8],
    current: &[u8],
    select: impl for<'a> FnOnce(&mut Keys<'a>, &Keys<'a>, &BTreeSet<&[u8]>) -> Result<Plan, ImportError>,
) -> Result<Plan, ImportError> {
    let mut keys = decode(backup)?;
    let mut current = decode(current)?;
    let incomplete = take_resets(&mut keys);
    let suspended = take_resets(&mut current);
    let saved: BTreeSet<&[u8]> = keys.keys().filter_map(|key| machine_of(key)).collect();
    let snapshots = rebase_snapshots(&mut keys);
    let snapshots = snapshots.iter().map(|(key, value)| (*key, (0, &value[..])));
    let mut keys: Keys<'_> = keys.into_iter().chain(snapshots).collect();
    let mut plan = select(&mut keys, &current, &suspended)?;

    let changed: BTreeSet<&[u8]> = keys.keys().filter_map(|key| machine_of(key)).collect();
    let reset = |machine: &[u8], value: &[u8]| ([machine, RESET].concat(), value.to_vec());
    for machine in saved {
        let is_suspended = suspended.contains(machine);
        let is_changed = changed.contains(machine);
        if is_changed && !is_suspended {
            plan.suspend.push(reset(machine, RESTORING));
        }
        // A backup that was taken during a restore has only a part of the history.
        if (is_changed || is_suspended) && !incomplete.contains(machine) {
            plan.resume.push(reset(machine, RESTORED));
        }
    }

    plan.written = keys.len();
    let mut keys: Vec<_> = keys.into_iter().collect();
    keys.sort_by_key(|(_, (revision, _))| *revision);
    for (key, (_, value)) in keys {
        let puts = match key.starts_with(MACHINES) || key.starts_with(HANDOFFS) {
            true => &mut plan.ordered,
            false => &mut plan.unordered,
        };
        puts.push((key.to_vec(), value.to_vec()));
    }
    Ok(plan)
}

/// Removes the keys [`RESET`], which are no data, and returns the machines that they suspend.
fn take_resets<'a>(keys: &mut Keys<'a>) -> BTreeSet<&'a [u8]> {
    let mut suspended = BTreeSet::new();
    keys.retain(|&key, &mut (_, value)| {
        let machine = machine_of(key).filter(|&machine| key.strip_prefix(machine) == Some(RESET));
        suspended.extend(machine.filter(|_| value == RESTORING));
        machine.is_none()
    });
    suspended
}

/// The key prefix of the state machine to which a key belongs. Its name may contain slashes.
fn machine_of(key: &[u8]) -> Option<&[u8]> {
    let is_slash = |byte: &u8| *byte == b'/';
    let rest = key.strip_prefix(MACHINES)?;
    let name = match rest.rsplit(is_slash).next()? {
        SNAPSHOT | RESET => rest.rsplitn(2, is_slash).nth(1)?,
        // A command: `NAME/c/CLIENT/NUMBER`.
        _ => rest.rsplitn(4, is_slash).nth(3)?,
    };
    key.get(..=MACHINES.len() + name.len())
}

/// Removes the commands that state machine snapshots already cover, and returns those snapshots
/// rebased to revision 1. With its old revision, a snapshot would appear to cover commands of the
/// new cluster.
fn rebase_snapshots<'a>(keys: &mut Keys<'a>) -> Vec<(&'a [u8], Vec<u8>)> {
    let machines = keys.iter().filter(|(key, _)| key.starts_with(MACHINES));
    let snapshots: Vec<_> = machines
        .filter_map(|(key, (_, value))| Some((*key, key.strip_suffix(SNAPSHOT)?, split(value)?)))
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
