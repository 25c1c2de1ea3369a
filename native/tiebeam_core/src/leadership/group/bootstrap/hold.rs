//! Lets the cluster delay the bootstrap while other nodes may already be in a Raft group.

use super::Bootstrap;
use super::agreement::Stage;
use crate::identity::NodeName;
use crate::leadership::group::Context;
use crate::leadership::group::message::WAITING;

/// Which nodes must not bootstrap a Raft group yet. Joining an existing one is always allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hold {
    None,
    /// This node.
    Local,
    /// This node and, through its announcements, its peers.
    All,
}

/// Whether a node has announced its Raft state over its current connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Announced {
    No,
    /// It is bootstrapping a group, or may still find one, so this node must not bootstrap yet.
    Waiting,
    Yes,
}

impl Bootstrap {
    /// Whether this node is running and not yet in a Raft group.
    pub(crate) fn may_bootstrap(&self, cx: &Context) -> bool {
        let stored = self.stored.founding.as_ref();
        cx.stopped.is_none()
            && stored.is_none_or(|record| !record.agreed)
            && matches!(self.stage, Stage::Searching | Stage::Promised { .. })
    }

    pub(crate) fn announced(&self, cx: &Context, node: &NodeName) -> Announced {
        let peer = cx.peers.get(node).filter(|peer| peer.has_announced);
        match peer.and_then(|peer| peer.announcement.as_ref()) {
            None => Announced::No,
            Some(announcement) if announcement.expects == WAITING => Announced::Waiting,
            Some(announcement) => match &announcement.record {
                Some(record) if self.is_in_progress_elsewhere(cx, record) => Announced::Waiting,
                _ => Announced::Yes,
            },
        }
    }

    /// The hold that applies now: none once this node is in a group.
    pub(crate) fn hold(&self, cx: &Context) -> Hold {
        if self.may_bootstrap(cx) {
            self.hold
        } else {
            Hold::None
        }
    }

    pub(crate) fn replace_hold(&mut self, hold: Hold) -> Hold {
        core::mem::replace(&mut self.hold, hold)
    }
}
