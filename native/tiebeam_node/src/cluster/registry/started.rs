//! The rings, pools and singletons that this node has ever seen started.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};

use tiebeam_core::Status;

use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::Readiness;
use crate::term::name::Name;
use crate::util::sync::Mutex;

/// Short hashes of Tiebeam's own names and groups, which bounds their number. After a collision, a
/// mistake only looks like an outage.
#[derive(Debug, Default)]
pub(super) struct Started {
    hashes: Mutex<HashSet<u16>>,
    has_resumed: AtomicBool,
}

impl Started {
    pub(super) fn insert(&self, name: &[u8]) {
        self.hashes.lock().insert(hash(name));
    }
}

fn hash(name: &[u8]) -> u16 {
    foldhash::quality::FixedState::default().hash_one(name) as u16
}

impl ClusterHandle {
    /// Records that this node has resumed from its disk, so it has forgotten what it had seen.
    pub(in crate::cluster) fn set_resumed(&self) {
        let started = &self.registry.table.started;
        started.has_resumed.store(true, Ordering::Relaxed);
    }

    /// Whether no node has ever used one of Tiebeam's own names or groups. False if that may have
    /// been a node that is away. A lone node without a Raft group cannot tell whether it has peers.
    pub(crate) fn is_unheard_of(&self, name: &Name) -> bool {
        let members = self.members();
        let has_joined = (self.readiness()).map_or(members.len() > 1, |it| it == Readiness::Ready);
        let started = &self.registry.table.started;
        let is_seen = started.has_resumed.load(Ordering::Relaxed)
            || started.hashes.lock().contains(&hash(name.bytes()));
        !is_seen
            && has_joined
            && !self.is_stopped()
            && members.iter().all(|member| member.status == Status::Alive)
    }
}
