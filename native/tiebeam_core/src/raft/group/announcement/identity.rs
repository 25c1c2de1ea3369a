//! Member identity. A member is its ID, which its data directory holds, and a node name is only its
//! current address.
//!
//! Two connected nodes can announce one ID: either the member has moved and its old connection has
//! not timed out yet, or a data directory was copied. Their peers keep using the node that they
//! knew first, for as long as it replies. Of the two nodes themselves, the younger one stops.

use alloc::collections::BTreeSet;
use alloc::format;

use crate::identity::NodeName;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::Group;
use crate::raft::group::api::config::Voters;
use crate::raft::group::api::report::{COPIED, Stopped};
use crate::raft::group::protocol::message::{Announce, Reply};
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;

impl Group {
    /// Returns whether `from` is the member that it claims to be.
    pub(crate) fn verify_identity(&mut self, from: &NodeName, announce: &Announce) -> bool {
        if self.cx.mutations.contains(Mutation::CopyAccepted) {
            return announce.member != self.cx.member;
        }
        if announce.member == self.cx.member {
            self.on_duplicate(from, announce);
            return false;
        }
        let Some(rival) = self.cx.peers.rival(announce.member, from).cloned() else {
            return true;
        };
        let now = self.cx.now;
        let challenged = self.cx.peers.get_mut(&rival);
        let since = challenged.map_or(now, |peer| *peer.challenged_at.get_or_insert(now));
        let has_moved = now.since(since) >= self.cx.timing.election.times(2);
        if !has_moved {
            self.state.announce(&mut self.cx, &rival, Reply::Always);
        }
        has_moved
    }

    /// Handles a node that has this node's member ID.
    fn on_duplicate(&mut self, from: &NodeName, announce: &Announce) {
        let cx = &mut self.cx;
        let is_copy = (cx.started_at, &cx.node) > (announce.details.started_at, from);
        if is_copy {
            self.stop(Stopped::Disk(format!(
                "{COPIED} {from} is running on, and each node needs its own; point this node at an \
                 empty directory to join as a new member"
            )));
        } else {
            let reason = "duplicate member ID: it runs on a copy of this node's data directory";
            cx.ignore(from, reason.into());
        }
    }
}

impl Member {
    /// The current name of a member's node, or the last known one.
    pub(crate) fn node_of(&self, cx: &Context, member: MemberId) -> Option<NodeName> {
        if member == cx.member {
            return Some(cx.node.clone());
        }
        let announced = cx.peers.node_of(member);
        let configured = || self.configuration().node(member);
        match cx.mutations.contains(Mutation::NameIsMember) {
            true => configured().or(announced).cloned(),
            false => announced.or_else(configured).cloned(),
        }
    }

    /// The member that has taken the name of `member`, unless that one is known under another.
    pub(crate) fn displaced_by(&self, cx: &Context, member: MemberId) -> Option<MemberId> {
        let node = self.node_of(cx, member)?;
        let current = match node == cx.node {
            true => cx.member,
            false => cx.peers.member_of(&node)?,
        };
        (current != member).then_some(current)
    }

    /// Tells the engine which members are lost for good, and what the others have announced.
    ///
    /// Half of the voters may continue without the other half once those are lost, so two halves
    /// must never both conclude that. A member whose name was taken may just have moved, and then
    /// sees this one under a name that was taken too. A node therefore relies only on what it has
    /// observed while its log was current, unless the voters have fixed names.
    pub(crate) fn report_peers(&mut self, cx: &mut Context) {
        let configuration = self.configuration();
        let observed = cx.peers.displaced(|member| configuration.contains(member));
        let lost = if self.may_be_deposed(cx) {
            BTreeSet::new()
        } else if matches!(cx.voters, Voters::Named(_)) && !self.has_moved {
            let members = configuration.members();
            members
                .filter(|&member| self.displaced_by(cx, member).is_some())
                .collect()
        } else if self.is_log_current {
            observed
        } else {
            BTreeSet::new()
        };
        self.engine.lost_for_good(cx.now, lost);
        self.engine
            .set_election_timeouts(cx.peers.election_timeouts());
    }
}
