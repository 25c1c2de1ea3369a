//! Reserves the children of a member that this replica has not discovered yet.
//!
//! Any peer passes on a child's entry, but only the child's node sends its name and its partition's
//! claim. Until those arrive, a child that runs there looks like one that needs a restart. The
//! entry's writer is where the child was created, or last started with a state.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::Entry;
use crate::identity::NodeName;
use crate::time::{Duration, Instant};

/// Maximum wait for a member, which may be unreachable or no longer run the supervisor. Above OTP's
/// default `net_setuptime`, so that a failed handshake can be retried.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Maximum wait for a peer's names once it is discovered.
const MAX_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Wait {
    since: Instant,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct LatePeers {
    waits: BTreeMap<NodeName, Wait>,
    members: BTreeSet<NodeName>,
}

impl LatePeers {
    pub(super) fn set_members(&mut self, members: Vec<NodeName>) {
        self.members = members.into_iter().collect();
    }

    /// An entry has arrived from a writer that is not a peer.
    pub(super) fn on_entry(&mut self, now: Instant, writer: &NodeName) {
        self.waits.entry(writer.clone()).or_insert(Wait {
            since: now,
            until: now + MAX_WAIT,
        });
    }

    /// The grace period grows with the peer's delay, so that a normal join has almost none.
    pub(super) fn on_peer_up(&mut self, now: Instant, node: &NodeName) {
        if let Some(wait) = self.waits.get_mut(node) {
            wait.until = wait.until.min(now + now.since(wait.since).min(MAX_GRACE));
        }
    }

    pub(super) fn on_peer_down(&mut self, node: &NodeName) {
        self.waits.remove(node);
    }

    /// Keeps the expired waits of members, so that further entries do not renew them.
    pub(super) fn prune(&mut self, now: Instant) {
        self.waits
            .retain(|node, wait| now < wait.until || self.members.contains(node));
    }

    /// Whether a child may be running on a late peer. One with a stored state has stopped.
    pub(super) fn may_run(&self, now: Instant, entry: &Entry) -> bool {
        let writer = &entry.version.node;
        entry.state.is_none()
            && self.waits.get(writer).is_some_and(|wait| now < wait.until)
            && self.members.contains(writer)
    }
}
