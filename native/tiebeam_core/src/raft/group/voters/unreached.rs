//! The members that the leader does not reach, and which therefore cannot acquire claims.
//!
//! Such a member may be alive for all other nodes, which would keep a share of the slots free for
//! it. The leader announces these members, so that all nodes that can claim slots omit the same
//! ones. Only a leader with a lease judges: without a quorum, no member is to blame.

use alloc::vec::Vec;

use super::is_replying;
use crate::identity::NodeName;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::Group;
use crate::raft::group::protocol::message::Activity;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;

impl Member {
    /// Updates a leader's list, and announces it if it has changed.
    pub(super) fn check_unreached(&self, cx: &mut Context) {
        if self.lease(cx).is_none() {
            return;
        }
        let is_unreached = |&member: &MemberId| {
            // An election must not give a share back to a member that no leader reaches.
            let has_replied = (self.engine.progress(member)).is_some_and(|it| it.heard.is_some());
            let is_inherited = !has_replied && cx.last_reported.unreached.contains(&member);
            // A new member takes no slots until it has the log, so a join needs no announcements.
            let details = (cx.peers.node_of(member)).and_then(|node| cx.peers.details(node));
            let is_new = !has_replied && details.is_some_and(|it| !it.has_log);
            is_inherited || !cx.is_connected(member) || !is_new && !is_replying(cx, self, member)
        };
        let others = self.configuration().members().filter(|it| *it != cx.member);
        let unreached: Vec<MemberId> = others.filter(is_unreached).collect();
        if unreached != cx.last_reported.unreached {
            cx.last_reported.unreached = unreached;
            self.announce_to_all(cx);
        }
    }
}

impl Group {
    /// Adopts the list of this node's leader.
    pub(crate) fn adopt_unreached(&mut self) {
        let cx = &mut self.cx;
        if let Some(leader) = cx.last_reported.current_leader()
            && let Some(details) = cx.peers.details(leader)
            && details.activity == Activity::Leading
        {
            (cx.last_reported.unreached).clone_from(&details.unreached_voters);
        }
    }

    /// See [`View::unreached`](crate::View::unreached).
    pub(crate) fn unreached(&self) -> impl Iterator<Item = &NodeName> {
        let cx = &self.cx;
        let applies =
            self.state.member().is_some() && !cx.mutations.contains(Mutation::UnreachedKeepsShare);
        let members = cx.last_reported.unreached.iter().filter(move |_| applies);
        members.filter_map(|member| cx.peers.node_of(*member))
    }
}
