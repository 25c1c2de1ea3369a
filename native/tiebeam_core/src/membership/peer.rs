//! The state of another node, member or not.

use alloc::sync::Arc;

use super::conflict::Rival;
use super::member::{Kind, Member, Status};
use super::suspicion::Suspicion;
use crate::membership::message::{Held, Metadata, Update};
use crate::time::{Duration, Instant};

/// Local state for a remote node.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// Whether the node is listed in `join`. Seeds are never dropped, and are redialled whenever
    /// disconnected.
    pub(super) seed: bool,
    /// The connection, if any.
    pub(super) link: Option<Link>,
    /// Number of unanswered hellos: the backoff exponent. Starts above 0 after several consecutive
    /// short-lived connections.
    pub(super) hello_attempts: u32,
    /// Number of consecutive short-lived connections.
    pub(super) short_connections: u32,
    /// End of the dial backoff caused by short-lived connections.
    pub(super) backoff_until: Instant,
    /// The host check started when the last connection closed.
    pub(super) host_check: Option<HostCheck>,
    /// The member; `None` before the first update about it.
    pub(super) member: Option<Member>,
    /// Incarnation at which the member set its metadata, or `None` if the metadata is unknown.
    pub(super) metadata_version: Option<u64>,
    /// The suspicion; `None` unless the member is suspect.
    pub(super) suspicion: Option<Suspicion>,
    /// When the member's status last changed.
    pub(super) changed: Instant,
    /// When the last message or `net_kernel` reply arrived.
    pub(super) last_seen: Instant,
    /// When this node last sent the member an unsolicited update about itself.
    pub(super) corrected_at: Option<Instant>,
    /// An update with another creation, deferred while the known instance is challenged.
    pub(super) challenge: Option<Update>,
    pub(super) previous_creation: Option<u32>,
    /// Another instance with this name, which is ignored while the known one is connected.
    pub(super) rival: Option<Rival>,
}

/// A check whether a node instance is still running on its host.
#[derive(Debug, Clone, Copy)]
pub(super) struct HostCheck {
    pub(super) creation: u32,
    /// Time of the first attempt.
    pub(super) since: Instant,
}

/// A connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) since: Instant,
    /// Whether the node is part of the mesh.
    pub(super) visible: bool,
    /// Whether this node is the hidden side, and must send the first hello.
    pub(super) sends_first_hello: bool,
    /// Whether the node has introduced itself on this connection, so hellos can stop.
    pub(super) introduced: bool,
    /// Whether the node has acknowledged a ping since it introduced itself.
    pub(super) acked: bool,
    /// The creation that the node uses on this connection.
    pub(super) creation: Option<u32>,
    /// Whether the node was refused because it belongs to another cluster.
    pub(super) refused: bool,
}

impl Peer {
    /// Whether the node may be a tool: a connected hidden node that has sent nothing and is neither
    /// a member nor a seed. Such clients would mistake any message for the reply to their request.
    pub(super) fn is_visitor(&self) -> bool {
        let silent =
            |link: &Link| !link.visible && !link.sends_first_hello && link.creation.is_none();
        let runs_core = |member: &Member| member.kind != Kind::Plain;
        self.link.as_ref().is_some_and(silent)
            && !self.seed
            && !self.member.as_ref().is_some_and(runs_core)
    }

    /// Whether the node is a member with this status.
    pub(super) fn is(&self, status: Status) -> bool {
        self.member
            .as_ref()
            .is_some_and(|member| member.status == status)
    }

    /// The member, if it is alive or suspect.
    pub(super) fn live_member(&self) -> Option<&Member> {
        self.member
            .as_ref()
            .filter(|member| matches!(member.status, Status::Alive | Status::Suspect))
    }

    /// The member, if it can take part in the protocol: it is alive and connected, and it runs
    /// Tiebeam.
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

    /// The member's metadata, if known.
    pub(super) fn metadata(&self) -> Option<Metadata> {
        let member = self.member.as_ref()?;
        Some(Metadata {
            version: self.metadata_version?,
            bytes: Arc::clone(&member.metadata),
        })
    }

    /// Updates the smoothed round-trip time, weighting the new sample by 1/8 (RFC 6298, section 2).
    pub(super) fn record_round_trip(&mut self, sample: Duration) {
        if let Some(member) = &mut self.member {
            let smoothed = member.round_trip.map_or(sample.as_micros(), |before| {
                (before.as_micros().saturating_mul(7)).saturating_add(sample.as_micros()) / 8
            });
            member.round_trip = Some(Duration::from_micros(smoothed));
        }
    }
}
