//! Refuses the nodes of releases before `e005deb`, whose announcements lack details.
//!
//! Such a node may hold the data. While it is connected, this node ignores its messages, bootstraps
//! no Raft group, and does not start to accept traffic without one. A rollout then stops no more
//! old nodes.
//!
//! Release `e005deb` repeats each announcement without details until it has received some. One
//! short announcement may therefore only mean that the complete one was lost.

use alloc::format;
use alloc::string::String;

use crate::identity::NodeName;
use crate::raft::group::Group;
use crate::raft::group::protocol::message::Reply;
use crate::raft::group::protocol::peers::Peer;
use crate::raft::group::state::context::Context;

const ADVICE: &str = "runs a release of Tiebeam before e005deb; upgrade its cluster to e005deb \
    first, or stop all its nodes before you start this release on their data directories";

impl Peer {
    /// Whether the node has sent only short announcements on its latest connection.
    pub(crate) const fn is_too_old(&self) -> bool {
        self.short_announcements > 0
    }
}

impl Context {
    /// A connected node that is too old, if there is one.
    pub(crate) fn too_old_peer(&self) -> Option<&NodeName> {
        let mut too_old = self.peers.present().filter(|(_, peer)| peer.is_too_old());
        too_old.next().map(|(node, _)| node)
    }

    pub(crate) fn too_old_reason(&self) -> Option<String> {
        self.too_old_peer().map(|node| format!("{node} {ADVICE}"))
    }
}

impl Group {
    pub(crate) fn on_short_announce(&mut self, from: &NodeName) {
        let Some(peer) = self.cx.peers.get_mut(from).filter(|it| !it.has_announced) else {
            return;
        };
        peer.short_announcements = peer.short_announcements.saturating_add(1);
        match peer.short_announcements {
            1 => self.state.announce(&mut self.cx, from, Reply::Always),
            _ => self.cx.ignore(from, format!("it {ADVICE}")),
        }
    }
}
