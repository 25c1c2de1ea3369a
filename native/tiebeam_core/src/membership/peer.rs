//! The state of another node, member or not.

use alloc::sync::Arc;

use super::member::{Kind, Member, Status};
use super::suspicion::Suspicion;
use crate::message::{Held, Metadata, Update};
use crate::time::{Duration, Instant};

/// Another node, as this one knows it.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// Whether the node is named in `join`: it is never dropped, and dialled whenever it is away.
    pub(super) seed: bool,
    /// The connection; `None` while there is none.
    pub(super) link: Option<Link>,
    /// The number of unanswered greetings, which doubles the pause before the next one. After several short connections
    /// in a row it starts above 0.
    pub(super) greetings: u32,
    /// How many connections in a row ended soon after they came up.
    pub(super) short: u32,
    /// The time until which the node is not dialled, because of its short connections.
    pub(super) rests: Instant,
    /// What the node's host is asked since the last connection ended.
    pub(super) asked: Option<HostCheck>,
    /// The member; `None` before the first update about it.
    pub(super) member: Option<Member>,
    /// The incarnation in which the member set its metadata; `None` while they are not known.
    pub(super) told: Option<u64>,
    /// The suspicion; `None` unless the member is suspect.
    pub(super) suspicion: Option<Suspicion>,
    /// When the member's status last changed.
    pub(super) changed: Instant,
    /// When the node last spoke, or its kernel answered.
    pub(super) heard: Instant,
    /// When this node last told the member, unasked, what it holds of it.
    pub(super) reminded: Option<Instant>,
    /// An update of another creation, which waits until it is clear whether the known node still answers.
    pub(super) challenge: Option<Update>,
    /// The creation of the name's previous life.
    pub(super) past: Option<u32>,
    /// The creation of another running node of this name, which this node does not listen to.
    pub(super) conflict: Option<u32>,
}

/// A question to a host: whether a life of its node still runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct HostCheck {
    pub(super) creation: u32,
    /// When the host was asked first.
    pub(super) since: Instant,
}

/// A connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) since: Instant,
    /// Whether the node is part of the mesh.
    pub(super) visible: bool,
    /// Whether this node is the hidden side, so that it speaks first.
    pub(super) applies: bool,
    /// Whether the node has introduced itself on this connection, so that it needs no more greetings.
    pub(super) introduced: bool,
    /// Whether the node has acknowledged a ping since it introduced itself.
    pub(super) acked: bool,
    /// The creation that the node uses on this connection.
    pub(super) creation: Option<u32>,
    /// Whether the node was refused because it belongs to another cluster.
    pub(super) refused: bool,
}

impl Peer {
    /// Whether the node is connected and may be a tool: a hidden node that has not spoken, is no member, and is no
    /// seed. Such clients would take any message for the answer to their own request.
    pub(super) fn is_visitor(&self) -> bool {
        let silent = |link: &Link| !link.visible && !link.applies && link.creation.is_none();
        let speaks = |member: &Member| member.kind != Kind::Plain;
        self.link.as_ref().is_some_and(silent)
            && !self.seed
            && !self.member.as_ref().is_some_and(speaks)
    }

    /// Whether the node is a member with this status.
    pub(super) fn is(&self, status: Status) -> bool {
        self.member
            .as_ref()
            .is_some_and(|member| member.status == status)
    }

    /// The member, if it is alive or suspect.
    pub(super) fn here(&self) -> Option<&Member> {
        self.member
            .as_ref()
            .filter(|member| matches!(member.status, Status::Alive | Status::Suspect))
    }

    /// The member, if it can take part in the protocol: it is alive and connected, and it runs Tiebeam.
    pub(super) fn partner(&self) -> Option<&Member> {
        self.member.as_ref().filter(|member| {
            self.link.is_some() && member.status == Status::Alive && member.kind != Kind::Plain
        })
    }

    pub(super) fn held(&self) -> Option<Held> {
        self.member.as_ref().map(|member| Held {
            creation: member.creation,
            incarnation: member.incarnation,
            status: member.status,
        })
    }

    /// The member's metadata, if they are known.
    pub(super) fn metadata(&self) -> Option<Metadata> {
        let member = self.member.as_ref()?;
        Some(Metadata {
            told: self.told?,
            bytes: Arc::clone(&member.metadata),
        })
    }

    /// Updates the round trip with a new sample, which weighs an eighth (RFC 6298, section 2).
    pub(super) fn measured(&mut self, sample: Duration) {
        if let Some(member) = &mut self.member {
            let smoothed = member.round_trip.map_or(sample.as_micros(), |before| {
                (before.as_micros().saturating_mul(7)).saturating_add(sample.as_micros()) / 8
            });
            member.round_trip = Some(Duration::from_micros(smoothed));
        }
    }
}
