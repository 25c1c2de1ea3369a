//! A replica's command log: the rules of [`StateMachine`](super::StateMachine), without I/O.
//! `lib/tiebeam/state_machine/log.ex` is the Elixir counterpart, and explains the design.
//! `tests/vectors/machine_log.txt` has the shared test vectors.
//!
//! | key | value |
//! |---|---|
//! | `tiebeam/machine/NAME/c/CLIENT/NUMBER` | a batch: a binary with a command list in the external term format |
//! | `tiebeam/machine/NAME/snapshot` | `{1, Revision, Count, Id, Parts, Bytes, Digest}` |
//! | `tiebeam/snapshot/NAME/ID/PART` | one binary chunk of the snapshot's state |

use tiebeam_wire::{Binary, Term};

/// Command bytes that also trigger a checkpoint, where a snapshot may be written. This bounds the
/// replay at startup.
const POINT_BYTES: usize = 4 * 1024 * 1024;

/// Maximum storage overhead per batch, in bytes.
const OVERHEAD: usize = 512;

/// Maximum size of commands not covered by a snapshot, at which new ones are rejected: a quarter of
/// the store's capacity.
const MAX_BYTES: usize = 16 * 1024 * 1024;

/// An MD5 digest. It detects accidental differences, not tampering.
pub(super) type Digest = [u8; 16];

/// Returns the key prefixes for a machine and for its snapshot parts.
pub(super) fn prefixes(name: &str) -> (String, String) {
    let machine = format!("tiebeam/machine/{name}/");
    (machine, format!("tiebeam/snapshot/{name}/"))
}

/// Commands that were written together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Batch<C> {
    pub(super) key: Vec<u8>,
    /// The batch's position in the total order.
    pub(super) revision: u64,
    pub(super) commands: Vec<C>,
    /// The encoded size of the commands.
    pub(super) bytes: usize,
}

/// Snapshot metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Snapshot {
    /// The revision of the key `snapshot`.
    pub(super) at: u64,
    /// The revision of the last batch in the state.
    pub(super) revision: u64,
    /// Number of commands covered.
    pub(super) count: u64,
    pub(super) id: String,
    pub(super) parts: u64,
    pub(super) bytes: u64,
    pub(super) digest: Digest,
}

impl Snapshot {
    pub(super) fn to_term(&self) -> Term {
        Term::tuple([
            Term::from(1),
            Term::from(self.revision),
            Term::from(self.count),
            Term::binary(&self.id),
            Term::from(self.parts),
            Term::from(self.bytes),
            Term::binary(self.digest),
        ])
    }

    fn decode(at: u64, value: &Term) -> Option<Self> {
        let [version, revision, count, id, parts, bytes, digest] = value.as_tuple()? else {
            return None;
        };
        let number = |term: &Term| u64::try_from(term.as_integer()?).ok();
        (number(version)? == 1).then_some(())?;
        Some(Self {
            at,
            revision: number(revision)?,
            count: number(count)?,
            id: String::from_utf8(id.as_binary()?.as_slice().to_vec()).ok()?,
            parts: number(parts)?,
            bytes: number(bytes)?,
            digest: digest.as_binary()?.as_slice().try_into().ok()?,
        })
    }
}

/// The parsed value of a machine's key.
#[derive(Debug, Clone)]
pub(super) enum Record {
    /// Commands, not yet decoded.
    Batch {
        key: Vec<u8>,
        bytes: Binary,
        revision: u64,
    },
    Snapshot(Snapshot),
    /// A restored backup or a forced recovery has replaced the earlier commands.
    Reset,
}

impl Record {
    /// Reads the value of a key; `None` if it does not belong to a machine.
    ///
    /// # Errors
    /// The snapshot was written by another version.
    pub(super) fn decode(
        prefix: &str,
        key: &[u8],
        value: &Term,
        revision: u64,
    ) -> Result<Option<Self>, String> {
        let rest = key.strip_prefix(prefix.as_bytes()).unwrap_or_default();
        if rest == b"snapshot" {
            let snapshot = Snapshot::decode(revision, value);
            let snapshot = snapshot
                .ok_or_else(|| format!("unsupported state machine snapshot version: {value}"));
            return snapshot.map(|snapshot| Some(Self::Snapshot(snapshot)));
        }
        Ok(match value {
            Term::Binary(bytes) if rest.starts_with(b"c/") => Some(Self::Batch {
                key: key.to_vec(),
                bytes: bytes.clone(),
                revision,
            }),
            _ => Self::deleted(prefix, key),
        })
    }

    /// Whether this key says that a restore has written only a part of the history.
    pub(super) fn is_restoring(prefix: &str, key: &[u8], value: &Term) -> bool {
        Self::deleted(prefix, key).is_some() && value.is_atom("restoring")
    }

    /// Reads the deletion of a key. Only `reset` matters, for which any change is the signal.
    pub(super) fn deleted(prefix: &str, key: &[u8]) -> Option<Self> {
        (key.strip_prefix(prefix.as_bytes())? == b"reset").then_some(Self::Reset)
    }
}

/// The latest snapshot covers commands missing from the batches, so the replica must restore from
/// it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MissingCommands;

/// The local state differed from the snapshot after the same number of commands.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Diverged;

/// This node's position in the command log; see the [module](self).
#[derive(Debug, Clone)]
pub(super) struct Log {
    snapshot_interval: u64,
    pub(super) snapshot: Option<Snapshot>,
    /// The revision of the last batch that was applied.
    pub(super) revision: u64,
    /// The number of commands that were applied.
    pub(super) count: u64,
    /// Number and size of the commands since the last checkpoint.
    since: u64,
    bytes: usize,
    /// Command bytes between the last two checkpoints.
    interval_bytes: usize,
    /// Checkpoints not yet covered by a snapshot.
    checkpoints: Vec<Mark>,
}

/// A checkpoint.
#[derive(Debug, Clone)]
struct Mark {
    revision: u64,
    count: u64,
    digest: Digest,
    /// Command bytes since the previous checkpoint.
    bytes: usize,
}

impl Log {
    pub(super) fn new(snapshot_interval: u64, snapshot: Option<Snapshot>) -> Self {
        Self {
            snapshot_interval,
            revision: snapshot.as_ref().map_or(0, |snapshot| snapshot.revision),
            count: snapshot.as_ref().map_or(0, |snapshot| snapshot.count),
            snapshot,
            since: 0,
            bytes: 0,
            interval_bytes: 0,
            checkpoints: Vec::new(),
        }
    }

    /// Returns the batches that must be applied next, in order.
    pub(super) fn next<C>(
        &self,
        batches: Vec<Batch<C>>,
        snapshot: Option<&Snapshot>,
    ) -> Result<Vec<Batch<C>>, MissingCommands> {
        let mut batches = batches;
        batches.retain(|batch| batch.revision > self.revision);
        batches.sort_by_key(|batch| batch.revision);
        batches.dedup_by_key(|batch| batch.revision);
        let complete = snapshot.is_none_or(|snapshot| self.covers(&batches, snapshot));
        complete.then_some(batches).ok_or(MissingCommands)
    }

    /// Whether this replica has passed a new snapshot's position without a checkpoint there.
    pub(super) fn lacks_checkpoint(&self, snapshot: &Snapshot) -> bool {
        snapshot.revision <= self.revision && !self.covers::<()>(&[], snapshot)
    }

    /// Whether every command in the snapshot is already applied or in `batches`.
    fn covers<C>(&self, batches: &[Batch<C>], snapshot: &Snapshot) -> bool {
        if !self.is_new(snapshot) || self.is_rewritten(snapshot) {
            return true;
        }
        if snapshot.revision > self.revision {
            let received = batches
                .iter()
                .filter(|batch| batch.revision <= snapshot.revision);
            let received: usize = received.map(|batch| batch.commands.len()).sum();
            return self.count + received as u64 == snapshot.count;
        }
        let mut checkpoints = self.checkpoints.iter();
        checkpoints
            .any(|point| (point.revision, point.count) == (snapshot.revision, snapshot.count))
    }

    fn is_new(&self, snapshot: &Snapshot) -> bool {
        let known = self.snapshot.as_ref();
        known.is_none_or(|known| snapshot.at > known.at)
    }

    /// Whether this is the known snapshot, whose key a writer in a full store has rewritten.
    fn is_rewritten(&self, snapshot: &Snapshot) -> bool {
        let content = |snapshot: &Snapshot| (snapshot.revision, snapshot.count, snapshot.digest);
        self.snapshot.as_ref().map(content) == Some(content(snapshot))
    }

    /// Records an applied batch, and returns whether a checkpoint follows it.
    pub(super) fn applied(&mut self, revision: u64, commands: usize, bytes: usize) -> bool {
        self.revision = revision;
        self.count += commands as u64;
        self.since += commands as u64;
        self.bytes += bytes + OVERHEAD;
        let point = self.since >= self.snapshot_interval || self.bytes >= POINT_BYTES;
        if point {
            self.add_checkpoint();
        }
        point
    }

    /// Places a checkpoint after the last batch.
    pub(super) fn add_checkpoint(&mut self) {
        self.since = 0;
        self.interval_bytes = std::mem::take(&mut self.bytes);
    }

    /// Records the state digest at the checkpoint just reached.
    pub(super) fn point(&mut self, digest: Digest) {
        self.checkpoints.push(Mark {
            revision: self.revision,
            count: self.count,
            digest,
            bytes: self.interval_bytes,
        });
    }

    /// Records a new snapshot, and checks its digest against the matching local checkpoint.
    pub(super) fn snapshot_stored(&mut self, snapshot: Snapshot) -> Result<(), Diverged> {
        if !self.is_new(&snapshot) {
            return Ok(());
        }
        let mut checkpoints = self.checkpoints.iter();
        let own = checkpoints.find(|point| point.count == snapshot.count);
        if own.is_some_and(|point| point.digest != snapshot.digest) {
            return Err(Diverged);
        }
        self.checkpoints
            .retain(|point| point.count > snapshot.count);
        self.snapshot = Some(snapshot);
        Ok(())
    }

    /// Whether this replica had the state of a snapshot that it has not recorded yet.
    pub(super) fn matches(&self, snapshot: &Snapshot) -> bool {
        let mut checkpoints = self.checkpoints.iter();
        checkpoints.any(|point| (point.count, point.digest) == (snapshot.count, snapshot.digest))
    }

    /// Whether a snapshot is needed soon, or else commands will be rejected.
    pub(super) fn is_half_full(&self) -> bool {
        self.uncovered() >= MAX_BYTES / 2
    }

    /// Returns the limit on command bytes without a snapshot, if it has been reached.
    pub(super) fn full(&self) -> Option<usize> {
        (self.uncovered() >= MAX_BYTES).then_some(MAX_BYTES)
    }

    /// Whether a full log accepts a command that changes the size of an oversized state. Small
    /// steps may double the log, and there is always room for the step that makes the state fit.
    pub(super) fn accepts(&self, from: usize, to: usize, max: usize) -> bool {
        let has_capacity = self.uncovered() < 2 * MAX_BYTES;
        if from > max {
            to <= max || (to < from && has_capacity)
        } else {
            // The state fits again, and its snapshot is being written.
            to <= max && has_capacity
        }
    }

    /// Whether the snapshot covers all checkpoints.
    pub(super) fn is_compacted(&self) -> bool {
        self.checkpoints.is_empty()
    }

    fn uncovered(&self) -> usize {
        self.bytes
            + self
                .checkpoints
                .iter()
                .map(|point| point.bytes)
                .sum::<usize>()
    }

    /// Returns the number of commands covered by the latest snapshot.
    pub(super) fn covered(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(at: u64, revision: u64, count: u64) -> Snapshot {
        Snapshot {
            at,
            revision,
            count,
            id: "id".into(),
            parts: 1,
            bytes: 1,
            digest: [1; 16],
        }
    }

    /// Runs one operation of the shared vectors.
    fn step(log: &mut Log, words: &[&str]) -> String {
        let (mut numbers, mut batches, mut latest) = (Vec::new(), Vec::new(), None);
        for word in &words[1..] {
            let fields: Vec<u64> = word.split(':').map(|text| text.parse().unwrap()).collect();
            match fields[..] {
                [number] => numbers.push(usize::try_from(number).unwrap()),
                [revision, count] => batches.push(Batch {
                    key: vec![],
                    revision,
                    commands: (0..count).collect(),
                    bytes: 0,
                }),
                [at, revision, count, digest] => {
                    latest = Some(Snapshot {
                        digest: [digest.try_into().unwrap(); 16],
                        ..snapshot(at, revision, count)
                    });
                }
                _ => panic!("invalid argument: {word}"),
            }
        }
        match (words[0], &numbers[..]) {
            ("new", &[snapshot_interval]) => {
                *log = Log::new(snapshot_interval as u64, latest);
                "ok".into()
            }
            ("next", []) => match log.next(batches, latest.as_ref()) {
                Ok(next) => {
                    let revisions: Vec<u64> = next.iter().map(|batch| batch.revision).collect();
                    format!("{revisions:?}")
                }
                Err(MissingCommands) => "behind".into(),
            },
            ("apply", &[bytes, digest]) => {
                if !log.applied(batches[0].revision, batches[0].commands.len(), bytes) {
                    return "ok".into();
                }
                log.point([digest.try_into().unwrap(); 16]);
                "checkpoint".into()
            }
            ("checkpoint", &[digest]) => {
                log.add_checkpoint();
                log.point([digest.try_into().unwrap(); 16]);
                "ok".into()
            }
            ("stored", []) => match log.snapshot_stored(latest.unwrap()) {
                Ok(()) => log.covered().to_string(),
                Err(Diverged) => "diverged".into(),
            },
            ("lacks", []) => log.lacks_checkpoint(&latest.unwrap()).to_string(),
            ("full", []) => log.full().is_some().to_string(),
            ("accepts", &[from, to, max]) => log.accepts(from, to, max).to_string(),
            _ => panic!("invalid operation: {words:?}"),
        }
    }

    #[test]
    fn log_matches_shared_vectors() {
        let mut log = Log::new(1, None);
        let vectors = include_str!("../../../tests/vectors/machine_log.txt");
        crate::vectors::replay(vectors, |words| step(&mut log, words));
    }

    #[test]
    fn stored_values_round_trip() {
        let retained = snapshot(9, 6, 4);
        let (prefix, _) = prefixes("bank");
        let read = |key: &str, value: &Term| {
            Record::decode(&prefix, format!("{prefix}{key}").as_bytes(), value, 9)
        };
        assert!(matches!(
            read("snapshot", &retained.to_term()),
            Ok(Some(Record::Snapshot(read))) if read == retained
        ));
        assert!(read("snapshot", &Term::from(1)).is_err());
        assert!(matches!(
            read("c/a/1", &Term::binary("b")),
            Ok(Some(Record::Batch { .. }))
        ));
        assert!(matches!(read("c/a/1", &Term::from(1)), Ok(None)));
        assert!(matches!(read("d", &Term::binary("b")), Ok(None)));
    }
}
