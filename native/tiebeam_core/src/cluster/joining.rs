//! When a node without voters has joined its cluster, and accepts traffic.
//!
//! The node has no Raft group, but waits for the same peers as a [bootstrap](super::bootstrap)
//! does: a release that cannot reach those peers must not replace them. A peer has replied once its
//! names have arrived. The node does not wait for a peer that is down, which has no data to lose.
//!
//! A seed or a discovered node that has joined ends the wait early, so that one unreachable node
//! holds up no deploy. Only the alive members are then awaited. To find such a node, this one sends
//! pings with the number [`JOIN_PROBE`], which a node acknowledges only if it accepts traffic.

use alloc::format;
use alloc::vec::Vec;

use super::Cluster;
use super::bootstrap::Missing;
use crate::diagnostic::Diagnostic;
use crate::discovery::STARTUP_GRACE;
use crate::identity::NodeName;
use crate::membership::{Membership, Reach, Status};
use crate::raft::group::{Evidence, Patience};
use crate::registry::Registry;
use crate::time::{Duration, Instant};

/// The number of a ping that asks whether its receiver has joined.
pub(super) const JOIN_PROBE: u64 = u64::MAX - 1;

/// Interval between those pings. Each goes to the next peer.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of a node without voters that has not joined yet.
#[derive(Debug, Default)]
pub(super) struct Joining {
    since: Option<Instant>,
    /// Whether a seed or a discovered node has confirmed that it has joined.
    has_found_cluster: bool,
    /// When the last [`JOIN_PROBE`] was sent, and to whom.
    last_probe: Option<(Instant, NodeName)>,
    /// Whether the wait has outlasted the start of any peer.
    pub(super) is_stalled: bool,
}

impl Joining {
    pub(super) fn patience(&self, bootstrap_timeout: Option<Duration>) -> Patience {
        let timeout = bootstrap_timeout.unwrap_or(Duration::MAX);
        match self.has_found_cluster {
            true => Patience::default(),
            false => Patience {
                listed: timeout,
                configured: timeout,
                evidence: Evidence::CurrentNode,
                ..Patience::default()
            },
        }
    }

    pub(super) const fn has_found_cluster(&self) -> bool {
        self.has_found_cluster
    }

    /// What this node still needs from another that may be running.
    pub(super) fn missing(
        &self,
        membership: &Membership,
        registry: &Registry,
        node: &NodeName,
        reach: Reach,
    ) -> Option<Missing> {
        let is_connected = membership.is_connected(node);
        let is_needed_member = membership.peer_member(node).is_some_and(|member| {
            member.status == Status::Alive && (is_connected || member.kind == membership.me().kind)
        });
        let is_awaited = match reach {
            _ if self.has_found_cluster && !is_needed_member => false,
            Reach::Unconnected | Reach::Silent | Reach::Introduced => true,
            Reach::Acked => !registry.has_synced_with(node),
            // A seed in another cluster means that this node has a wrong cluster ID.
            Reach::Absent => is_connected && membership.is_seed(node),
            Reach::Client | Reach::Left => false,
        };
        is_awaited.then_some(Missing::Reply)
    }
}

/// Rewords a message about the bootstrap for a node without voters.
pub(super) fn reword(diagnostic: Diagnostic) -> Diagnostic {
    match diagnostic {
        Diagnostic::BootstrapDelayed {
            nodes, discovery, ..
        } => Diagnostic::JoinDelayed { nodes, discovery },
        Diagnostic::BootstrapUnlisted => Diagnostic::JoinDelayed {
            nodes: Vec::new(),
            discovery: true,
        },
        Diagnostic::BootstrapTimedOut { nodes, discovery } => {
            Diagnostic::JoinTimedOut { nodes, discovery }
        }
        other => other,
    }
}

impl Cluster {
    /// Asks the next peer whether it has joined, and warns once if the wait has become long.
    pub(super) fn continue_joining(&mut self, now: Instant) {
        let (Some(joining), Some(bootstrap)) = (&mut self.joining, &mut self.bootstrap) else {
            return;
        };
        // Any other peer, such as a tool or a service of this node, knows no more than it does.
        let is_informed = |node| bootstrap.is_configured(node, &self.listing, &self.membership);
        let peers = || {
            let all = self.membership.reach();
            all.filter(|&(node, reach)| reach == Reach::Acked && is_informed(node))
        };
        let last = joining.last_probe.as_ref();
        let next = peers().find(|(node, _)| last.is_none_or(|(_, last)| *node > last));
        let next = next
            .or_else(|| peers().next())
            .map(|(node, _)| node.clone());
        if let Some(node) = next.filter(|_| !joining.has_found_cluster) {
            if last.is_none_or(|(at, _)| now.since(*at) >= PROBE_INTERVAL) {
                (self.membership).send_ping(&node, JOIN_PROBE, &mut self.ready);
                joining.last_probe = Some((now, node));
            }
            bootstrap.check_by(now + PROBE_INTERVAL);
        }

        let has_lasted = now.since(*joining.since.get_or_insert(now)) >= STARTUP_GRACE;
        if has_lasted
            && !joining.is_stalled
            && let Some(delay) = bootstrap.delay()
        {
            joining.is_stalled = true;
            self.log(Diagnostic::JoinStalled(format!("{:#}", reword(delay))));
        }
    }

    /// Handles the acknowledgement of a [`JOIN_PROBE`].
    pub(super) fn on_peer_joined(&mut self) {
        if let Some(joining) = &mut self.joining {
            joining.has_found_cluster = true;
        }
    }
}
