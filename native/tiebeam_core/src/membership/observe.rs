//! Failure detection for plain nodes, which do not run Tiebeam.
//!
//! A connected node becomes a [`Kind::Plain`] member if it ignores hellos but its `net_kernel`
//! replies. It cannot gossip, refute or report its creation, so its creation is 0 and peers
//! maintain its incarnation. Up to three Tiebeam members, its *guardians*, probe it once per
//! period. They are chosen by rendezvous hashing (Thaler and Ravishankar, "Using name-based
//! mappings to increase hit rates", 1998). A guardian without a connection probes indirectly.
//!
//! If the direct and indirect probes fail, the node is suspected as usual. Every connected member
//! then probes it immediately, and gossips any reply as a new incarnation: one reply outweighs any
//! number of misses.

use alloc::vec::Vec;

use super::member::{Kind, Status};
use super::sync::Hash;
use super::{Membership, Peer, Timer};
use crate::identity::NodeName;
use crate::membership::message::{Claim, Update};
use crate::membership::mutation::Mutation;
use crate::ready::{Ready, Task};
use crate::time::{Duration, Instant};

/// Number of guardians per plain node. Tolerates one partitioned and one slow guardian.
pub(super) const GUARDIANS: usize = 3;

/// Number of unanswered hellos after which a node is assumed to be plain. A starting Tiebeam node
/// replies sooner.
const MAX_HELLO_ATTEMPTS: u32 = 3;

impl Membership {
    /// The guardians of `node` in rendezvous order. Empty for a member that runs Tiebeam.
    pub(crate) fn guardians(&self, node: &NodeName) -> Vec<NodeName> {
        self.guardians_among(node, |_| true)
    }

    /// The guardians of `node`, chosen among this node and the peers that satisfy `is_reachable`.
    pub(super) fn guardians_among(
        &self,
        node: &NodeName,
        is_reachable: impl Fn(&Peer) -> bool,
    ) -> Vec<NodeName> {
        if self
            .member(node)
            .is_none_or(|member| member.kind != Kind::Plain)
        {
            return Vec::new();
        }
        let weight = |name: &NodeName| {
            let mut hash = Hash::new();
            hash.bytes(node.as_str().as_bytes());
            hash.bytes(name.as_str().as_bytes());
            hash.finish()
        };
        let others = self.peers.iter().filter_map(|(name, peer)| {
            let member = peer.member.as_ref()?;
            let runs_core = member.kind != Kind::Plain && member.status == Status::Alive;
            (runs_core && is_reachable(peer)).then_some(name)
        });
        let mut ranked: Vec<(u64, &NodeName)> = others
            .chain(core::iter::once(&self.me.member.node))
            .map(|name| (weight(name), name))
            .collect();
        ranked.sort_unstable();
        ranked
            .into_iter()
            .rev()
            .take(GUARDIANS)
            .map(|(_, name)| name.clone())
            .collect()
    }

    /// Starts observing a new plain member.
    pub(super) fn watch(&mut self, now: Instant, node: NodeName) {
        let stagger = self.random.below(self.timing.probe_interval.as_micros());
        self.timers
            .set_if_earlier(Timer::Observe(node), now + Duration::from_micros(stagger));
    }

    /// Starts a protocol period for a plain node, and probes it if this node is a guardian.
    pub(super) fn observe(&mut self, now: Instant, node: NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get(&node) else {
            return;
        };
        if peer
            .live_member()
            .is_none_or(|member| member.kind != Kind::Plain)
        {
            return;
        }
        self.timers
            .set(Timer::Observe(node.clone()), now + self.period());
        // A guardian without a connection probes indirectly, so that the node is monitored even if
        // no guardian is connected.
        if self.guardians(&node).contains(&self.me.member.node) {
            self.probe(now, node, ready);
        }
    }

    /// Probes the `net_kernel` of a connected but silent node, which may be plain.
    pub(super) fn probe_silent_node(&mut self, node: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        let plain = peer
            .member
            .as_ref()
            .is_none_or(|member| member.kind == Kind::Plain);
        let visible = peer
            .link
            .as_ref()
            .is_some_and(|link| link.visible && !link.refused);
        let known = peer.member.is_some();
        if plain && visible && (known || peer.hello_attempts >= MAX_HELLO_ATTEMPTS) {
            let probe = self.probes.next_number();
            ready.tasks.push(Task::Observe {
                node: node.clone(),
                probe,
            });
        }
    }

    /// Handles a reply from a node's `net_kernel`.
    pub(crate) fn observed(
        &mut self,
        now: Instant,
        node: &NodeName,
        probe: u64,
        ready: &mut Ready,
    ) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.last_seen = now;
        let visible = peer
            .link
            .as_ref()
            .is_some_and(|link| link.visible && !link.refused);
        let ignores = self.mutation == Some(Mutation::PositiveEvidenceLoses);
        let incarnation = match &peer.member {
            None if visible => 1,
            Some(member) if member.kind == Kind::Plain => match member.status {
                Status::Alive => member.incarnation,
                // A reply proves that the node is alive, however many earlier probes failed.
                Status::Suspect if ignores => member.incarnation,
                Status::Suspect | Status::Dead | Status::Left => {
                    member.incarnation.saturating_add(1)
                }
            },
            // For a Tiebeam node, a `net_kernel` reply does not prove that its cluster process is
            // alive.
            None | Some(_) => return,
        };
        let update = Update {
            node: node.clone(),
            creation: 0,
            incarnation,
            kind: Kind::Plain,
            claim: Claim::Alive,
            metadata: None,
        };
        self.handle_update(now, update, ready);
        self.acked(now, node, probe, 0, incarnation, ready);
        // Hellos continue, because only a reply to one can show that the node runs Tiebeam after
        // all.
    }
}

impl Peer {
    /// Whether the member is a plain node, which does not run Tiebeam.
    pub(super) fn is_plain(&self) -> bool {
        self.member
            .as_ref()
            .is_some_and(|member| member.kind == Kind::Plain)
    }
}
