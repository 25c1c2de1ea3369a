//! Detects a disk that completes no writes.
//!
//! The node gives up its work only if the Raft group commits without it. If the disks of a quorum
//! stall together, no other node could take the work over, so it is merely suspended.

use crate::diagnostic::Diagnostic;
use crate::raft::engine::entry::Index;
use crate::raft::engine::replication::MAX_STALLED_TIMEOUTS;
use crate::raft::group::api::config::Timing;
use crate::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Healthy,
    Stalled,
    /// Stalled, while other members commit.
    Bypassed,
}

#[derive(Debug)]
pub(crate) struct DiskMonitor {
    state: State,
    base_timeout: Duration,
    /// The longest time between two steps of a running node.
    max_gap: Duration,
    /// How long a write has been pending since the last one completed, in microseconds.
    waited: u64,
    /// The leader's commit index once the writes that preceded the stall had time to complete.
    commit: Index,
}

impl DiskMonitor {
    pub(crate) fn new(timing: Timing) -> Self {
        Self {
            state: State::Healthy,
            base_timeout: timing.base_timeout(),
            max_gap: timing.election.times(2),
            waited: 0,
            commit: 0,
        }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.state != State::Healthy
    }

    pub(crate) fn is_bypassed(&self) -> bool {
        self.state == State::Bypassed
    }

    /// Whether the time for handing off work has run out.
    pub(crate) fn is_overdue(&self) -> bool {
        self.waited >= 2 * self.timeout()
    }

    fn timeout(&self) -> u64 {
        self.base_timeout.times(MAX_STALLED_TIMEOUTS).as_micros()
    }

    /// Counts the time between two steps, during which a write was pending.
    pub(crate) fn wait(&mut self, elapsed: Duration, commit: Index) -> Option<Diagnostic> {
        // The engine's timers leave no longer gap, unless the whole node stalled.
        self.waited += elapsed.min(self.max_gap).as_micros();
        if self.waited < self.timeout() / 2 {
            self.commit = commit;
        }
        if self.waited < self.timeout() || self.is_bypassed() {
            return None;
        }
        let was_healthy = !self.is_stalled();
        self.state = if commit > self.commit {
            State::Bypassed
        } else {
            State::Stalled
        };
        was_healthy.then(|| Diagnostic::DiskStalled(self.base_timeout.times(MAX_STALLED_TIMEOUTS)))
    }

    /// Records a completed write. The disk has recovered if that was timely, or the last one.
    pub(crate) fn written(&mut self, pending: bool) -> Option<Diagnostic> {
        let is_timely = core::mem::take(&mut self.waited) < self.timeout();
        if !self.is_stalled() || pending && !is_timely {
            return None;
        }
        self.state = State::Healthy;
        Some(Diagnostic::DiskRecovered)
    }
}
