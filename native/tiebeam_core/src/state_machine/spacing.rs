//! Decides at which checkpoints the state is encoded, so that a command's share of that work does
//! not grow with the state.
//!
//! The checkpoints in between keep their positions, because another replica may write a snapshot at
//! any of them. A replica that has skipped the checkpoint of the latest snapshot is *unverified*:
//! it may have diverged, or may lack a part of that state, so it writes no snapshot. Once it is
//! due, it encodes the state at every checkpoint, until it has compared a snapshot or loaded one.

use super::log::Log;
use super::settings::Limits;

#[derive(Debug, Clone)]
pub(super) struct Spacing {
    limits: Limits,
    /// The size of the state when it was last encoded, or 0 before the first checkpoint.
    size: usize,
    /// The number of checkpoints skipped since then, and the size of their commands.
    skipped: usize,
    skipped_bytes: usize,
    is_verified: bool,
}

impl Spacing {
    /// Starts at a snapshot of this size.
    pub(super) fn new(limits: Limits, size: usize) -> Self {
        Self {
            limits,
            size,
            skipped: 0,
            skipped_bytes: 0,
            is_verified: true,
        }
    }

    /// Returns whether to skip the checkpoint that the log has reached. The store must have room
    /// for the commands that stay longer, and for the snapshot that replaces them.
    pub(super) fn skips(&mut self, log: &Log, store_bytes: usize) -> bool {
        let limits = &self.limits;
        self.skipped += 1;
        self.skipped_bytes += log.recent_bytes();
        self.skipped < self.size / limits.spacing
            && self.skipped_bytes < limits.checkpoint
            && store_bytes + self.size + 2 * limits.checkpoint <= limits.store
    }

    pub(super) fn encoded(&mut self, size: usize) {
        self.size = size;
        if self.is_verified {
            self.skipped = 0;
            self.skipped_bytes = 0;
        }
    }

    /// Records that the log's snapshot is of this replica's state. All replicas count from there.
    pub(super) fn verify(&mut self, log: &Log) {
        if !self.is_verified {
            self.skipped = log.checkpoints();
            self.skipped_bytes = log.bytes() - log.recent_bytes();
        }
        self.is_verified = true;
    }

    /// Records that the log's snapshot could not be compared.
    pub(super) fn doubt(&mut self) {
        self.is_verified = false;
    }

    pub(super) fn is_verified(&self) -> bool {
        self.is_verified
    }
}
