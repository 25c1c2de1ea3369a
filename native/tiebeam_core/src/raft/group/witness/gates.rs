//! What the record allows a bootstrap and a change of voters. Without a witness, it allows all.

use super::Witness;
use super::record::Record;
use crate::identity::NodeName;
use crate::raft::engine::entry::Index;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::Group;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;

impl Context {
    /// The lowest token that the record lets a new Raft group issue.
    pub(crate) fn witnessed_floor(&self) -> Index {
        let record = self.witness.as_ref().and_then(Witness::record);
        let record = record.filter(|_| !self.mutations.contains(Mutation::WitnessForgetsTokens));
        record.map_or(0, Record::next_token)
    }

    /// Whether this node may propose a new Raft group, because no other has the record.
    pub(crate) fn may_propose(&self) -> bool {
        self.witness.as_ref().is_none_or(|witness| {
            witness.is_vacant(self.now)
                || self.mutations.contains(Mutation::BootstrapIgnoresWitness)
        })
    }

    /// Whether a proposed Raft group may still win the record.
    pub(crate) fn may_keep_proposal(&self, group: u64, first_token: Index) -> bool {
        self.witness.as_ref().is_none_or(|witness| {
            witness.seen.is_none()
                || witness.record().is_some_and(|record| record.group == group)
                || self.may_propose() && first_token >= self.witnessed_floor()
        })
    }

    /// Whether a proposed Raft group has won the record.
    pub(crate) fn may_agree(&self, group: u64) -> bool {
        self.witness.as_ref().is_none_or(|witness| {
            witness.has_lease(group, self.now)
                || self.mutations.contains(Mutation::BootstrapIgnoresWitness)
        })
    }

    /// Whether the record shows that the previous Raft group has ended.
    pub(crate) fn has_predecessor_ended(&self) -> bool {
        self.witness.as_ref().and_then(Witness::record).is_some() && self.may_propose()
    }

    /// Returns whether a node may be an initial voter beside this one. They must agree on whether
    /// there is a witness, which decides their first tokens.
    pub(crate) fn accepts_initial_voter(&mut self, node: &NodeName) -> bool {
        let peer = self
            .peers
            .get(node)
            .filter(|peer| peer.announcement.is_some());
        let Some(has_witness) = peer.map(|peer| peer.lease_offer().is_some()) else {
            return self.witness.is_none();
        };
        if has_witness != self.witness.is_some() {
            let reason = "witness mismatch: start all initial voters with the same witness";
            self.ignore(node, reason.into());
        }
        has_witness == self.witness.is_some()
    }
}

impl Member {
    /// Whether one voter of a pair can take over from the other.
    pub(crate) fn allows_takeover(&self, cx: &Context) -> bool {
        self.is_witnessed(cx)
    }

    /// Whether the other voter of a pair may have taken over, which only the witness knows.
    pub(crate) fn may_be_deposed(&self, cx: &Context) -> bool {
        cx.needs_witness(Some(self.group()))
            && self.configuration().has_pair()
            && !cx.mutations.contains(Mutation::LostPeerBypassesWitness)
    }
}

impl Group {
    /// Whether this node has no Raft group, and the one that has the record seems to be lost. That
    /// is no proof, as its members may only have lost the witness.
    pub(crate) fn awaits_lost_group(&self) -> bool {
        let is_abandoned = |witness: &Witness| witness.is_abandoned(self.state.since());
        self.state.stage().is_some() && self.cx.witness.as_ref().is_some_and(is_abandoned)
    }
}
