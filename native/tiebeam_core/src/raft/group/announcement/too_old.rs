//! Refuses the nodes of builds before release 0.3.0. Their announcements have a lower release
//! number, or end early.
//!
//! Such a node may hold the data. While it is connected, this node ignores its messages, bootstraps
//! no Raft group, and does not start to accept traffic without one. A rollout then stops no more
//! old nodes.

use alloc::format;
use alloc::string::String;

use crate::identity::NodeName;
use crate::raft::group::Group;
use crate::raft::group::state::context::Context;

/// The number that release 0.3.0 announces.
pub(crate) const MIN_RELEASE: u8 = 2;

const ADVICE: &str = "runs a build of Tiebeam before 0.3.0; upgrade its cluster to 0.3.0 \
    first, or stop all its nodes before you start this release on their data directories";

impl Context {
    /// A connected node that is too old, if there is one.
    pub(crate) fn too_old_peer(&self) -> Option<&NodeName> {
        let mut too_old = self.peers.present().filter(|(_, peer)| peer.is_too_old);
        too_old.next().map(|(node, _)| node)
    }

    pub(crate) fn too_old_reason(&self) -> Option<String> {
        self.too_old_peer().map(|node| format!("{node} {ADVICE}"))
    }
}

impl Group {
    pub(crate) fn on_old_announce(&mut self, from: &NodeName) {
        let Some(peer) = self.cx.peers.get_mut(from).filter(|it| !it.has_announced) else {
            return;
        };
        if !core::mem::replace(&mut peer.is_too_old, true) {
            self.cx.ignore(from, format!("it {ADVICE}"));
        }
    }
}
