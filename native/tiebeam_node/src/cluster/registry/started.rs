//! The rings, pools and singletons that this node has seen started, or has logged as unknown.

use std::collections::HashSet;
use std::hash::BuildHasher;

use tiebeam_core::Status;

use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::Readiness;
use crate::term::name::Name;
use crate::util::sync::Mutex;

/// Short hashes of Tiebeam's own names and groups, which bounds their number. A collision only
/// suppresses a hint.
#[derive(Debug, Default)]
pub(super) struct Started {
    hashes: Mutex<HashSet<u16>>,
}

impl Started {
    /// Returns whether the name is new.
    pub(super) fn insert(&self, name: &[u8]) -> bool {
        self.hashes.lock().insert(hash(name))
    }
}

fn hash(name: &[u8]) -> u16 {
    foldhash::quality::FixedState::default().hash_one(name) as u16
}

impl ClusterHandle {
    /// Whether no node has used one of Tiebeam's own names or groups. True at most once for each,
    /// and not while a node is away. A lone node without a Raft group cannot tell if it has peers.
    pub(crate) fn take_unknown(&self, name: &Name) -> bool {
        let members = self.members();
        let has_joined = (self.readiness()).map_or(members.len() > 1, |it| it == Readiness::Ready);
        has_joined
            && !self.is_stopped()
            && members.iter().all(|member| member.status == Status::Alive)
            && self.registry.table.started.insert(name.bytes())
    }
}
