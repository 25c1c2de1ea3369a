//! Tracks the members that may run children, but are not among this replica's peers: it has not
//! discovered them yet, or they have gone silent, and the registry hides their names.
//!
//! Any peer passes on a child's entry, but only the child's node sends its name and its partition's
//! claim. Until those arrive, a child that runs there looks like one that needs a restart. It may
//! be any child, because a failover, or a move without a state, does not change the entry.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::time::{Duration, Instant};

/// Maximum wait for a member, whose link may stay broken. Above OTP's default `net_setuptime`, so
/// that a failed handshake can be retried.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Maximum wait for a connected member, which may no longer run the supervisor.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum wait for the other links of a netsplit, once one has healed.
pub(super) const HEAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum wait for a member's names once it is discovered, or for its states once it is down.
pub(super) const MAX_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Not known as a live member, and so not awaited.
    Absent,
    Disconnected,
    Connected,
    /// A former peer that is still connected, and may only be paused.
    Silent,
    /// It was active beyond a netsplit that is healing, although it may still count as dead.
    Returning,
    Grace,
}

#[derive(Debug)]
struct Wait {
    phase: Phase,
    since: Instant,
    until: Instant,
}

impl Wait {
    /// The grace period grows with the delay so far, so that a normal join has almost none.
    fn start_grace(&mut self, now: Instant) {
        self.phase = Phase::Grace;
        self.until = self.until.min(now + now.since(self.since).min(MAX_GRACE));
    }
}

#[derive(Debug, Default)]
pub(super) struct LatePeers {
    waits: BTreeMap<NodeName, Wait>,
}

impl LatePeers {
    /// A child has arrived whose writer is not a peer.
    pub(super) fn on_child(&mut self, now: Instant, writer: &NodeName) {
        self.waits.entry(writer.clone()).or_insert(Wait {
            phase: Phase::Absent,
            since: now,
            until: now + DISCOVERY_TIMEOUT,
        });
    }

    /// Like `on_child`, for a child that a returning peer has passed on.
    pub(super) fn on_child_after_netsplit(&mut self, now: Instant, writer: &NodeName) {
        let is_awaited = |wait: &Wait| matches!(wait.phase, Phase::Returning | Phase::Disconnected);
        let previous = self.waits.get(writer);
        if !previous.is_some_and(is_awaited) {
            let wait = Wait {
                phase: Phase::Returning,
                since: now,
                until: previous
                    .map_or(now, |wait| wait.until)
                    .max(now + HEAL_TIMEOUT),
            };
            self.waits.insert(writer.clone(), wait);
        }
    }

    /// Returns whether a member went down without a connection. Only the peers then have the states
    /// that it handed off.
    pub(super) fn on_members(&mut self, now: Instant, members: Vec<(NodeName, bool)>) -> bool {
        let is_connected = BTreeMap::from_iter(members);
        let mut needs_sync = false;
        for (node, wait) in &mut self.waits {
            match (wait.phase, is_connected.get(node)) {
                (Phase::Grace | Phase::Returning, _) | (Phase::Silent, Some(true)) => {}
                (Phase::Silent, _) => wait.until = wait.until.min(now),
                (_, Some(true)) => wait.phase = Phase::Connected,
                (_, Some(false)) => {
                    wait.phase = Phase::Disconnected;
                    wait.until = (now + DISCOVERY_TIMEOUT).min(wait.since + MAX_WAIT);
                }
                (Phase::Disconnected, None) => {
                    wait.start_grace(now);
                    needs_sync = true;
                }
                (_, None) => wait.phase = Phase::Absent,
            }
        }
        needs_sync
    }

    pub(super) fn on_peer_up(&mut self, now: Instant, node: &NodeName) {
        match self.waits.get_mut(node) {
            Some(wait) if wait.phase != Phase::Absent => wait.start_grace(now),
            _ => drop(self.waits.remove(node)),
        }
    }

    pub(super) fn on_peer_silent(&mut self, now: Instant, node: &NodeName, timeout: Duration) {
        let wait = Wait {
            phase: Phase::Silent,
            since: now,
            until: now + timeout,
        };
        self.waits.insert(node.clone(), wait);
    }

    pub(super) fn on_peer_down(&mut self, node: &NodeName) {
        if self
            .waits
            .get(node)
            .is_some_and(|wait| wait.phase == Phase::Silent)
        {
            self.waits.remove(node);
        }
    }

    /// Keeps the wait for a disconnected member, so that its further writes do not renew it.
    pub(super) fn prune(&mut self, now: Instant) {
        self.waits.retain(|_, wait| {
            now < wait.until.max(wait.since + MAX_WAIT) || wait.phase == Phase::Disconnected
        });
    }

    pub(super) fn is_waiting(&self, now: Instant) -> bool {
        let mut waits = self.waits.values();
        waits.any(|wait| wait.phase != Phase::Absent && now < wait.until)
    }
}
