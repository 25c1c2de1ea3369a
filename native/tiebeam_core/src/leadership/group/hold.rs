//! Lets the cluster delay the bootstrap while other nodes may already be in a Raft group.

use super::founding::Stage;
use super::message::WAITS;
use super::{Group, Voters};
use crate::identity::NodeName;
use crate::time::Instant;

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

impl Group {
    /// Whether this node is running and not yet in a Raft group.
    pub(crate) fn may_bootstrap(&self) -> bool {
        let stored = self.stored.founding.as_ref();
        self.stopped.is_none()
            && stored.is_none_or(|founding| !founding.agreed)
            && matches!(self.stage, Stage::Seeking | Stage::Promised { .. })
    }

    /// Whether this node can be one of the initial voters.
    pub(crate) fn may_be_initial_voter(&self) -> bool {
        match &self.voters {
            Voters::Named(names) => names.contains(&self.node),
            Voters::Expect(_) => true,
        }
    }

    pub(crate) fn announced(&self, node: &NodeName) -> Announced {
        let peer = self.peers.get(node).filter(|peer| peer.heard);
        match peer.and_then(|peer| peer.said.as_ref()) {
            None => Announced::No,
            Some(said) if said.expects == WAITS => Announced::Waiting,
            Some(said) => match &said.founding {
                Some(founding) if self.is_under_way_elsewhere(founding) => Announced::Waiting,
                _ => Announced::Yes,
            },
        }
    }

    pub(crate) fn hold_bootstrap(&mut self, now: Instant, hold: Hold) {
        let before = core::mem::replace(&mut self.hold, hold);
        if before == hold || self.fresh || !self.begin(now) {
            return;
        }
        self.seek();
        // The announcement also makes a founder repeat a request that was ignored meanwhile.
        if hold != Hold::Local || before == Hold::All {
            self.announce_to_all();
        }
        self.settle();
    }

    /// The hold that applies now: none once this node is in a group.
    pub(super) fn hold(&self) -> Hold {
        if self.may_bootstrap() {
            self.hold
        } else {
            Hold::None
        }
    }
}
