//! Queries about single peers, for the rules that combine membership with the registry and Raft.

use super::member::{Kind, Member, Status};
use super::message::Body;
use super::{Membership, Peer};
use crate::identity::NodeName;
use crate::ready::Ready;
use crate::time::{Duration, Instant};

/// The state of contact with a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// A seed or a member without a connection.
    Unconnected,
    /// Connected, but it has not replied to the hello.
    Silent,
    /// A connected hidden node that has sent nothing, and may be a tool.
    Client,
    /// Connected, and it has introduced itself.
    Introduced,
    /// It has also acknowledged a ping, so all its replies to this node's hello have arrived.
    Acked,
    /// Connected, but it has left the cluster.
    Left,
    /// It is dead, runs no Tiebeam, or belongs to another cluster.
    Absent,
}

impl Peer {
    fn reach(&self) -> Reach {
        let Some(link) = &self.link else {
            let is_absent =
                self.member.is_some() && (self.live_member().is_none() || self.is_plain());
            return if is_absent {
                Reach::Absent
            } else {
                Reach::Unconnected
            };
        };
        if link.refused {
            Reach::Absent
        } else if self.is(Status::Left) {
            Reach::Left
        } else if link.introduced && link.acked {
            Reach::Acked
        } else if link.introduced {
            Reach::Introduced
        } else if self.is_visitor() {
            Reach::Client
        } else {
            Reach::Silent
        }
    }
}

impl Membership {
    /// All seeds, connected nodes and other members.
    pub(crate) fn reach(&self) -> impl Iterator<Item = (&NodeName, Reach)> {
        self.peers.iter().map(|(node, peer)| (node, peer.reach()))
    }

    pub(crate) fn is_seed(&self, node: &NodeName) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.seed)
    }

    pub(crate) fn seeds(&self) -> impl Iterator<Item = &NodeName> {
        let seeds = self.peers.iter().filter(|(_, peer)| peer.seed);
        seeds.map(|(node, _)| node)
    }

    /// Whether a node is connected, a seed, or an alive member. A suspect may be long gone, if its
    /// host has vanished.
    pub(crate) fn is_expected(&self, node: &NodeName) -> bool {
        let peer = self.peers.get(node);
        peer.is_some_and(|peer| peer.link.is_some() || peer.seed || peer.is(Status::Alive))
    }

    pub(crate) fn is_connected(&self, node: &NodeName) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.link.is_some())
    }

    /// Number of other members that are alive.
    pub(crate) fn alive_peers(&self) -> usize {
        self.peers.alive()
    }

    /// Another member that runs Tiebeam.
    pub(crate) fn peer_member(&self, node: &NodeName) -> Option<&Member> {
        let member = self.peers.member(node);
        member.filter(|member| member.kind != Kind::Plain)
    }

    /// Another member, with or without Tiebeam.
    pub(crate) fn any_member(&self, node: &NodeName) -> Option<&Member> {
        self.peers.member(node)
    }

    /// Sends a ping that carries no updates, and whose loss causes no suspicion.
    pub(crate) fn send_ping(&mut self, node: &NodeName, number: u64, ready: &mut Ready) {
        let ping = self.me.message(Body::Ping { number });
        self.transmit(node, &ping, ready);
    }

    /// Probes a member out of turn.
    pub(crate) fn ping(&mut self, now: Instant, node: &NodeName, ready: &mut Ready) {
        self.probe(now, node.clone(), ready);
    }

    /// Pops the next suspect whose suspicion timed out without traffic, but that was not evicted.
    pub(crate) fn pop_timed_out(&mut self) -> Option<NodeName> {
        self.timed_out.pop()
    }

    /// Whether this node stalled within the last `span`.
    pub(crate) fn stalled_within(&self, now: Instant, span: Duration) -> bool {
        self.stalls.stalled_within(now, span)
    }
}
