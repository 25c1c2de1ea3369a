//! When a node starts to accept traffic, which it then does until it stops.
//!
//! A platform stops an old node once a new one accepts traffic, so a node normally waits until it
//! is ready. That protects the old nodes and their data from a release that cannot join them.
//!
//! Without a quorum or the witness no node becomes ready, however sound its release. A node that
//! has reached its peers then waits only if it is new, and its rollout could stop one that serves.
//! In any other case, the wait would only keep it from the requests that need no cluster.
//!
//! That wait is unlimited only for a peer that may be running, and may have the data. Otherwise the
//! rollback of a release that keeps crashing would never end. The node then accepts traffic even if
//! it may not bootstrap a Raft group yet.
//!
//! A node whose own group has no leader also waits while another group works beside it. The other
//! group's nodes can serve all requests, and this node cannot.

use crate::identity::NodeName;
use crate::raft::group::Group;
use crate::raft::group::bootstrap::Hold;
use crate::raft::group::protocol::message::{Activity, Details};
use crate::raft::group::protocol::peers::Peer;
use crate::raft::group::state::State;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;

impl Group {
    /// See [`View::accepts_traffic`](crate::View::accepts_traffic).
    pub(crate) const fn accepts_traffic(&self) -> bool {
        self.cx.accepts_traffic
    }

    pub(crate) const fn accept_traffic(&mut self) {
        self.cx.accepts_traffic = true;
    }

    /// The voters that the settings name.
    pub(crate) fn named_voters(&self) -> &[NodeName] {
        self.cx.named_voters()
    }

    /// Whether this node is connected to a Raft node.
    pub(crate) fn has_announced_peers(&self) -> bool {
        self.cx.peers.announcements().next().is_some()
    }

    /// Whether this node is connected to no Raft node, and knows that others should exist.
    pub(crate) fn is_isolated(&self) -> bool {
        let lacks_voters = |me: &Member| !me.absent_voters(&self.cx).is_empty();
        !self.has_announced_peers()
            && (self.missing().is_some() || self.state.member().is_some_and(lacks_voters))
    }

    /// Whether a connected member of this node's Raft group has announced that it leads.
    pub(crate) fn is_led_elsewhere(&self) -> bool {
        let leads = |peer: &Peer| peer.activity() == Some(Activity::Leading);
        let mut peers = self.cx.peers.announcements().map(|(_, peer)| peer);
        peers.any(|peer| leads(peer) && peer.group() == self.state.group())
    }

    /// Whether this node has a log from its own disk, and has not caught up since. It may have been
    /// removed from the Raft group before it stopped.
    pub(crate) fn has_resumed(&self) -> bool {
        (self.state.member()).is_some_and(|me| !me.is_log_current && me.holds_log(&self.cx))
    }

    /// Whether a connected node has announced that it has no Raft log, nor the keys of a group that
    /// has yielded.
    pub(crate) fn is_empty_peer(&self, node: &NodeName) -> bool {
        let details = self.cx.peers.get_announced(node).and_then(Peer::details);
        details.is_some_and(|it| !it.has_log && !it.rank.has_keys)
    }

    /// Whether such a node has also announced that it accepts traffic.
    pub(crate) fn serves_without_data(&self, node: &NodeName) -> bool {
        let serves = |it: &Details| !it.awaits_traffic;
        self.is_empty_peer(node) && self.cx.peers.details(node).is_some_and(serves)
    }

    /// Whether a node had a Raft log on its disk when it last announced itself.
    pub(crate) fn had_data(&self, node: &NodeName) -> bool {
        let peer = self.cx.peers.get(node).filter(|peer| peer.carries_group());
        peer.and_then(Peer::details).is_some_and(|it| it.durable)
    }

    /// Whether a node that cannot get ready protects nobody by waiting. It must have reached the
    /// `listed` nodes that run. Only the peers for which `is_protected` holds count. With
    /// `ignores_hold`, the node may still be waiting to bootstrap.
    pub(crate) fn waits_in_vain<'a>(
        &'a self,
        listed: impl Iterator<Item = &'a NodeName>,
        is_protected: impl Fn(&NodeName) -> bool,
        ignores_hold: bool,
    ) -> bool {
        let cx = &self.cx;
        match &self.state {
            State::Outside(outside) if ignores_hold || outside.stage.hold(cx) == Hold::None => {}
            State::Member(_) => {}
            _ => return false,
        }
        let lacks_witness = (self.witness_status()).is_some_and(|status| status.error.is_some());
        if self.awaits_running_group()
            || self.is_led_elsewhere() && !lacks_witness
            || cx.too_old_peer().is_some()
        {
            return false;
        }
        // Nodes that wait together do not count as serving for one another, or the first to accept
        // traffic would hold up the rest. A node that announces nothing may well serve.
        let may_serve = |node| !cx.peers.get(node).is_some_and(|peer| peer.awaited_traffic);
        let mut peers = cx.peers.announcements().map(|(node, _)| node).chain(listed);
        self.has_resumed()
            || cx.peers.announcements().any(|(_, peer)| peer.knew_name)
            || !peers.any(|node| may_serve(node) && is_protected(node))
    }
}

impl Member {
    /// Whether the configuration has a member on `node` other than the one that runs there now.
    pub(crate) fn has_predecessor_of(&self, cx: &Context, node: &NodeName) -> bool {
        let configured = self.configuration().member_on(node);
        (configured.zip(cx.peers.member_of(node)))
            .is_some_and(|(earlier, current)| earlier != current)
    }
}
