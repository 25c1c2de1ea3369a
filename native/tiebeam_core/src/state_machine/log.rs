//! A replica's position in the log, and its checkpoints since the latest snapshot.

use alloc::vec::Vec;

use super::keys::{Batch, Digest, Snapshot};
use super::settings::{Limits, Settings};

/// Maximum storage overhead per batch, in bytes.
const OVERHEAD: usize = 512;

/// How a replica's state compares with a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    /// The snapshot is not new, although its key may have been rewritten.
    Known,
    Equal,
    Diverged,
    /// The replica has not digested its state at that position.
    Skipped,
}

#[derive(Debug, Clone)]
struct Checkpoint {
    revision: u64,
    count: u64,
    /// `None` if the state was not encoded.
    digest: Option<Digest>,
    /// The size of the commands since the previous checkpoint.
    bytes: usize,
}

#[derive(Debug, Clone)]
pub(super) struct Log {
    snapshot_every: u64,
    limits: Limits,
    pub(super) snapshot: Option<Snapshot>,
    /// The revision of the `snapshot` key while it holds no snapshot, or 0 if it is absent.
    pub(super) fenced_at: u64,
    /// The revision of the last applied batch.
    pub(super) revision: u64,
    /// The number of applied commands.
    pub(super) count: u64,
    /// The number and the size of the commands since the last checkpoint.
    recent_count: u64,
    recent_bytes: usize,
    /// The checkpoints that no snapshot covers, and the sum of their sizes.
    checkpoints: Vec<Checkpoint>,
    checkpoint_bytes: usize,
}

impl Log {
    pub(super) fn new(settings: &Settings, snapshot: Option<Snapshot>) -> Self {
        Self {
            snapshot_every: settings.snapshot_every,
            limits: settings.limits,
            revision: snapshot.as_ref().map_or(0, |snapshot| snapshot.revision),
            count: snapshot.as_ref().map_or(0, |snapshot| snapshot.count),
            snapshot,
            fenced_at: 0,
            recent_count: 0,
            recent_bytes: 0,
            checkpoints: Vec::new(),
            checkpoint_bytes: 0,
        }
    }

    /// Records that the `snapshot` key holds no snapshot.
    pub(super) fn fence(&mut self, revision: u64) {
        self.fenced_at = revision;
    }

    /// Returns the batches to apply next, in order.
    pub(super) fn next(&self, mut batches: Vec<Batch>) -> Vec<Batch> {
        batches.retain(|batch| batch.revision > self.revision);
        batches.sort_by_key(|batch| batch.revision);
        batches.dedup_by_key(|batch| batch.revision);
        batches
    }

    /// Whether each command in the snapshot is applied, or among the `next` batches. Otherwise the
    /// replica must load it.
    pub(super) fn reaches(&self, snapshot: &Snapshot, next: &[Batch]) -> bool {
        if self.knows(snapshot) {
            return true;
        }
        if snapshot.revision <= self.revision {
            return self.checkpoint_at(snapshot).is_some();
        }
        let covered = next.iter().filter(|it| it.revision <= snapshot.revision);
        let count: u64 = covered.map(|batch| batch.commands.count()).sum();
        self.count.saturating_add(count) == snapshot.count
    }

    /// Whether this replica has passed a new snapshot's position without a checkpoint there.
    pub(super) fn lacks_checkpoint(&self, snapshot: &Snapshot) -> bool {
        snapshot.revision <= self.revision && !self.reaches(snapshot, &[])
    }

    /// A writer in a full store rewrites the key of the latest snapshot, which covers no more then.
    fn knows(&self, snapshot: &Snapshot) -> bool {
        let content = |it: &Snapshot| (it.revision, it.count, it.digest);
        (self.snapshot.as_ref())
            .is_some_and(|known| snapshot.at <= known.at || content(known) == content(snapshot))
    }

    fn checkpoint_at(&self, snapshot: &Snapshot) -> Option<&Checkpoint> {
        (self.checkpoints.iter())
            .find(|it| it.revision == snapshot.revision && it.count == snapshot.count)
    }

    /// Records an applied batch, and returns whether a checkpoint must follow it.
    pub(super) fn applied(&mut self, revision: u64, count: u64, bytes: usize) -> bool {
        self.revision = revision;
        self.count = self.count.saturating_add(count);
        self.recent_count += count;
        self.recent_bytes += bytes + OVERHEAD;
        self.recent_count >= self.snapshot_every || self.recent_bytes >= self.limits.checkpoint
    }

    /// The size of the commands since the last checkpoint.
    pub(super) fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Places a checkpoint after the last batch.
    pub(super) fn add_checkpoint(&mut self, digest: Option<Digest>) {
        self.recent_count = 0;
        self.checkpoint_bytes += self.recent_bytes;
        self.checkpoints.push(Checkpoint {
            revision: self.revision,
            count: self.count,
            digest,
            bytes: core::mem::take(&mut self.recent_bytes),
        });
    }

    /// Compares a snapshot with this replica's state at its position, and records it unless they
    /// differ.
    pub(super) fn record(&mut self, snapshot: Snapshot) -> Comparison {
        let comparison = match self.checkpoint_at(&snapshot).and_then(|it| it.digest) {
            _ if self.knows(&snapshot) => Comparison::Known,
            Some(digest) if digest == snapshot.digest => Comparison::Equal,
            Some(_) => return Comparison::Diverged,
            None => Comparison::Skipped,
        };
        if self.snapshot.as_ref().is_none_or(|it| it.at < snapshot.at) {
            self.checkpoints.retain(|it| it.count > snapshot.count);
            self.checkpoint_bytes = self.checkpoints.iter().map(|it| it.bytes).sum();
            self.snapshot = Some(snapshot);
        }
        comparison
    }

    /// The number of commands in the latest snapshot.
    pub(super) fn covered(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.count)
    }

    /// The number of checkpoints that no snapshot covers.
    pub(super) fn checkpoints(&self) -> usize {
        self.checkpoints.len()
    }

    /// The size of the commands that no snapshot covers.
    pub(super) fn bytes(&self) -> usize {
        self.checkpoint_bytes + self.recent_bytes
    }

    /// Whether a snapshot is needed soon, or else commands will be refused.
    pub(super) fn is_half_full(&self) -> bool {
        self.bytes() >= self.limits.log / 2
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes() >= self.limits.log
    }

    /// Whether a full log accepts a command that changes the size of an oversized state. Small
    /// steps may double the log, and there is always room for the step that makes the state fit.
    pub(super) fn accepts(&self, from: usize, to: usize) -> bool {
        let has_room = self.bytes() < 2 * self.limits.log;
        let fits = to <= self.limits.state;
        if from > self.limits.state {
            fits || (to < from && has_room)
        } else {
            // The state fits again, and its snapshot is being written.
            fits && has_room
        }
    }
}
