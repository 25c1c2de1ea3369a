//! Per-node state outside the core: disk, claim table, reconciler and runners.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tiebeam_core::leadership::group::{Disk, Stored};
use tiebeam_core::leadership::{MemberId, PersistToken};
use tiebeam_core::placement::keeper::Keeper;
use tiebeam_core::{CallId, Instant};

/// The process that runs a slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Runner {
    pub(super) number: u64,
    pub(super) token: Option<u64>,
    pub(super) ready: bool,
}

/// A request from a reconciler to its core.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReconcilerRequest {
    Claim { slot: usize },
    Release { slot: usize, token: u64 },
}

#[derive(Debug, Default)]
pub(super) struct Host {
    /// Whether the node is running.
    pub(super) runs: bool,
    /// ID of the last partition that isolated this node.
    pub(super) cuts: u64,
    /// Raft member ID and persisted state. `None` before the first start.
    pub(super) disk: Option<(MemberId, Stored)>,

    /// Generation of the core, incremented when it stops.
    pub(super) core: u64,
    /// Pending writes.
    pub(super) unwritten: VecDeque<Disk>,
    /// Whether the disk has failed. The node cannot hold claims until its core restarts.
    pub(super) stopped: bool,
    /// Holder of each slot, as reported by the Raft group.
    pub(super) holders: BTreeMap<usize, usize>,
    /// Whether the Raft group reports a leader.
    pub(super) has_leader: bool,
    /// Pending requests.
    pub(super) requests: BTreeMap<CallId, ReconcilerRequest>,

    /// Generation of the reconciler, incremented when it exits.
    pub(super) generation: u64,
    pub(super) reconciler: Option<Keeper>,
    /// The reconciler's next wake-up time.
    pub(super) wakes: Option<Instant>,
    /// Number of attempts to register an eventual singleton's name. Serves as its token.
    pub(super) registered: u64,
    pub(super) runners: BTreeMap<usize, Runner>,
    /// Pending drain requests.
    pub(super) drains: BTreeSet<u64>,
    pub(super) drained: bool,
}

impl Host {
    /// Pid of the current reconciler on host `at`.
    pub(super) fn pid(&self, at: usize) -> Arc<[u8]> {
        format!("<{at}.{}>", self.generation).as_bytes().into()
    }

    /// Persists the oldest pending write and returns its token.
    pub(super) fn write(&mut self) -> Option<PersistToken> {
        let (_, stored) = self.disk.as_mut()?;
        Some(crate::disk::persist(stored, self.unwritten.pop_front()?))
    }

    /// Clears the state that is lost when the core stops.
    pub(super) fn stop_core(&mut self) {
        self.core += 1;
        (self.stopped, self.has_leader) = (false, false);
        self.unwritten.clear();
        self.holders.clear();
        self.requests.clear();
    }

    /// Clears the state that is lost when the reconciler exits.
    pub(super) fn stop_reconciler(&mut self) {
        self.generation += 1;
        (self.reconciler, self.wakes, self.drained) = (None, None, false);
        self.requests.clear();
        self.runners.clear();
        self.drains.clear();
    }
}
