//! A node above its core: its disk, its table of claims, its keeper and its runners.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tiebeam_core::leadership::group::{Disk, Stored};
use tiebeam_core::leadership::{MemberId, PersistToken, Restored};
use tiebeam_core::placement::keeper::Keeper;
use tiebeam_core::{CallId, Instant};

/// What runs for a slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Runner {
    pub(super) number: u64,
    pub(super) token: Option<u64>,
    pub(super) ready: bool,
}

/// A request of a keeper to its core.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeeperRequest {
    Claim { slot: usize },
    GiveBack { slot: usize, token: u64 },
}

#[derive(Debug, Default)]
pub(super) struct Host {
    /// Whether the node's process runs.
    pub(super) runs: bool,
    /// The number of the last cut that isolated this node.
    pub(super) cuts: u64,
    /// The node's identity in the group and its state there; `None` before its first start.
    pub(super) disk: Option<(MemberId, Stored)>,

    /// The number of the present core. It grows when a core ends.
    pub(super) core: u64,
    /// The writes that are not on the disk yet.
    pub(super) unwritten: VecDeque<Disk>,
    /// Whether the disk has failed. The node can have no claims until it has another core.
    pub(super) stopped: bool,
    /// The host that holds each slot, by the reports of the group.
    pub(super) holders: BTreeMap<usize, usize>,
    /// Whether the group has a leader, by its reports.
    pub(super) led: bool,
    /// The requests without an answer.
    pub(super) requests: BTreeMap<CallId, KeeperRequest>,

    /// The number of the present keeper. It grows when a keeper ends.
    pub(super) life: u64,
    pub(super) keeper: Option<Keeper>,
    /// The next time at which the keeper is woken.
    pub(super) wakes: Option<Instant>,
    /// How often the keeper has asked for the name of a singleton without voters. It takes that for a token.
    pub(super) registered: u64,
    pub(super) runners: BTreeMap<usize, Runner>,
    /// The drains that nobody has answered yet.
    pub(super) drains: BTreeSet<u64>,
    pub(super) drained: bool,
}

impl Host {
    /// The process of the present keeper on the host with the number `at`.
    pub(super) fn pid(&self, at: usize) -> Arc<[u8]> {
        format!("<{at}.{}>", self.life).as_bytes().into()
    }

    /// Puts the first of the waiting writes on the disk, and returns its token.
    pub(super) fn write(&mut self) -> Option<PersistToken> {
        let (_, stored) = self.disk.as_mut()?;
        let Disk {
            founding,
            clear,
            write,
        } = self.unwritten.pop_front()?;
        if clear {
            stored.restored = Restored::default();
        }
        stored.founding = founding.or(stored.founding.take());
        let token = write.token;
        crate::disk::write(&mut stored.restored, write);
        Some(token)
    }

    /// Forgets all that ends with a core.
    pub(super) fn end_core(&mut self) {
        self.core += 1;
        (self.stopped, self.led) = (false, false);
        self.unwritten.clear();
        self.holders.clear();
        self.requests.clear();
    }

    /// Forgets all that ends with a keeper.
    pub(super) fn end_keeper(&mut self) {
        self.life += 1;
        (self.keeper, self.wakes, self.drained) = (None, None, false);
        self.requests.clear();
        self.runners.clear();
        self.drains.clear();
    }
}
