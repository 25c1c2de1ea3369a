//! The local read replica of the Raft state. The driver is its only writer, and updates it before
//! replying.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use dashmap::DashMap;
use tiebeam_core::raft::fsm::{Claim, Kind, Stored};
use tiebeam_core::raft::group::{Led, Row, SessionLease, Stopped};
use tiebeam_core::{Cluster, Instant, NodeName};
use tiebeam_wire::{Pid, Term, decode};
use tokio::sync::{Notify, watch};

use crate::cluster::raft::name_guards::NameGuards;
use crate::term::name::Name;
use crate::util::keyed_notify::KeyedNotify;
use crate::util::publisher::Publisher;
use crate::util::sync::RwLock;

/// The last known leader, with a change sequence number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cluster) struct LeaderUpdate {
    pub(in crate::cluster) number: u64,
    pub(in crate::cluster) leadership: Led,
}

/// This node's leader lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cluster) struct Lease {
    pub(in crate::cluster) term: u64,
    /// Lease expiry, on the driver's clock.
    pub(in crate::cluster) until: Option<Instant>,
}

/// Maximum number of claim changes buffered for a slow subscriber: enough for several driver steps
/// after losing a node with many claims. A subscriber that lags further is notified and rereads the
/// table.
const MAX_CLAIM_CHANGES: usize = 1024;

/// A claim was granted, released, lost or updated. The table already reflects the change.
#[derive(Debug, Clone)]
pub(in crate::cluster) struct ClaimChange {
    pub(super) kind: Kind,
    pub(super) name: Vec<u8>,
    pub(super) claim: Claim,
    pub(super) change: Changed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cluster) enum Changed {
    Claimed,
    Updated,
    Freed,
}

/// The voters and learners of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Composition {
    pub(in crate::cluster) voters: Vec<NodeName>,
    pub(in crate::cluster) learners: Vec<NodeName>,
}

/// The tokens of the locks and slots that this node holds, each with the end of its TTL.
pub(in crate::cluster) type HeldClaims = DashMap<u64, Option<Instant>>;

/// The local copy of the Raft state. Readers block for at most one row write, and listings
/// for one update.
#[derive(Debug)]
pub(in crate::cluster) struct Replica {
    keys: RwLock<BTreeMap<Vec<u8>, Stored>>,
    /// See [`Replica::begin_update`].
    update: RwLock<()>,
    claims: RwLock<BTreeMap<(Kind, Vec<u8>), Claim>>,
    pub(in crate::cluster) changes: Publisher<ClaimChange>,
    /// Notified when a claim changes, by its name.
    pub(in crate::cluster) claimed: KeyedNotify,
    /// Notified when a slot's claim changes, by the name of its ring, pool or singleton. All are
    /// notified of the Raft group's condition.
    pub(in crate::cluster) placement: KeyedNotify,
    pub(in crate::cluster) leader_updates: watch::Sender<LeaderUpdate>,
    pub(in crate::cluster) lease: watch::Sender<Lease>,
    /// `None` once the replica has ended.
    pub(in crate::cluster) session: watch::Sender<Option<SessionLease>>,
    pub(in crate::cluster) lagging: watch::Sender<bool>,
    pub(in crate::cluster) composition: watch::Sender<Composition>,
    pub(in crate::cluster) zones: RwLock<Vec<(NodeName, String)>>,
    pub(in crate::cluster) stopped: watch::Sender<Option<Stopped>>,
    /// Whether this node has been a ready member of the Raft group, which ends its boot.
    pub(in crate::cluster) has_booted: AtomicBool,
    pub(in crate::cluster) name_guards: NameGuards,
    pub(in crate::cluster) held_claims: Arc<HeldClaims>,
    /// Notifies the driver that a key watch was dropped. Unlike a request, this cannot fail.
    pub(in crate::cluster) watch_dropped: Notify,
}

impl Default for Replica {
    fn default() -> Self {
        let leadership = Led {
            term: 0,
            leader: None,
        };
        let lease = Lease {
            term: 0,
            until: None,
        };
        Self {
            keys: RwLock::default(),
            update: RwLock::default(),
            claims: RwLock::default(),
            changes: Publisher::new(MAX_CLAIM_CHANGES),
            claimed: KeyedNotify::default(),
            placement: KeyedNotify::default(),
            leader_updates: watch::Sender::new(LeaderUpdate {
                number: 0,
                leadership,
            }),
            lease: watch::Sender::new(lease),
            session: watch::Sender::new(Some(SessionLease::default())),
            lagging: watch::Sender::default(),
            composition: watch::Sender::default(),
            zones: RwLock::default(),
            stopped: watch::Sender::new(None),
            has_booted: AtomicBool::new(false),
            name_guards: NameGuards::default(),
            held_claims: Arc::default(),
            watch_dropped: Notify::new(),
        }
    }
}

impl Replica {
    /// Publishes the session lease, whether the log is behind, and the zones.
    pub(in crate::cluster) fn publish(&self, core: &Cluster) {
        let (lease, lagging) = (core.view().session_lease(), core.view().is_lagging());
        self.session
            .send_if_modified(|old| old.is_some() && old.replace(lease) != Some(lease));
        self.lagging
            .send_if_modified(|old| std::mem::replace(old, lagging) != lagging);
        let is_known = (self.zones.read().iter())
            .map(|(node, zone)| (node, zone.as_str()))
            .eq(core.view().zones());
        if !is_known {
            let owned = |(node, zone): (&NodeName, &str)| (node.clone(), zone.to_owned());
            *self.zones.write() = core.view().zones().map(owned).collect();
        }
    }

    /// The session lease, which covers nothing once the replica has ended.
    pub(in crate::cluster) fn session_lease(&self) -> SessionLease {
        self.session.borrow().unwrap_or_default()
    }

    pub(super) fn zone(&self, node: &NodeName) -> Option<String> {
        let zones = self.zones.read();
        let found = zones.iter().find(|(other, _)| other == node);
        found.map(|(_, zone)| zone.clone())
    }

    /// Makes listings wait until the guard is dropped. A snapshot arrives as many rows, and only
    /// all of them together are a revision.
    pub(in crate::cluster) fn begin_update(&self) -> impl Sized {
        self.update.write()
    }

    /// Applies a change to the copy.
    pub(in crate::cluster) fn apply(&self, row: Row) {
        match row {
            Row::Put { key, stored } => drop(self.keys.write().insert(key, stored)),
            Row::Deleted { key } => drop(self.keys.write().remove(&key)),
            Row::Claimed { kind, name, claim } => {
                let key = (kind, name.clone());
                let before = self.claims.write().insert(key, claim.clone());
                let same = before.is_some_and(|before| before.token == claim.token);
                let change = if same {
                    Changed::Updated
                } else {
                    Changed::Claimed
                };
                self.wake(kind, &name);
                self.notify(kind, name, claim, change);
            }
            Row::Freed { kind, name, claim } => {
                // The name may have been claimed again in the same step.
                self.forget_claim(kind, &name, claim.token);
                self.notify(kind, name, claim, Changed::Freed);
            }
        }
    }

    /// Removes a claim that this node lost, so that local lookups do not return it while another
    /// node may hold it. Subscribers are notified once the Raft group releases it.
    pub(crate) fn forget_claim(&self, kind: Kind, name: &[u8], token: u64) {
        let key = (kind, name.to_vec());
        let mut claims = self.claims.write();
        if claims.get(&key).is_some_and(|held| held.token == token) {
            claims.remove(&key);
        }
        drop(claims);
        self.wake(kind, name);
    }

    fn wake(&self, kind: Kind, name: &[u8]) {
        self.claimed.notify(name);
        if kind == Kind::Singleton {
            // The name is a singleton's own, or `{Kind, Name, Slot}`.
            self.placement.notify(name);
            if let Some(task) = Name::element(name, 1) {
                self.placement.notify(task.bytes());
            }
        }
    }

    fn notify(&self, kind: Kind, name: Vec<u8>, claim: Claim, change: Changed) {
        let change = ClaimChange {
            kind,
            name,
            claim,
            change,
        };
        self.changes.publish(change);
    }

    /// Returns the last known leader and term without blocking.
    pub(in crate::cluster) fn leadership(&self) -> Led {
        self.leader_updates.borrow().leadership.clone()
    }

    /// Clears the replica when the node leaves or its driver exits: it is no longer the leader, and
    /// its data would go stale.
    pub(in crate::cluster) fn clear(&self) {
        self.session.send_replace(None);
        self.lease.send_modify(|lease| lease.until = None);
        self.leader_updates
            .send_modify(|update| update.leadership.leader = None);
        self.keys.write().clear();
        self.claims.write().clear();
        self.claimed.notify_all();
        self.placement.notify_all();
    }

    pub(in crate::cluster) fn key(&self, key: &[u8]) -> Option<Stored> {
        self.keys.read().get(key).cloned()
    }

    /// Returns the keys that begin with `prefix`, in order.
    pub(in crate::cluster) fn keys(&self, prefix: &[u8]) -> Vec<(Vec<u8>, Stored)> {
        let _no_update = self.update.read();
        self.first_keys(prefix, usize::MAX)
    }

    pub(super) fn first_keys(&self, prefix: &[u8], limit: usize) -> Vec<(Vec<u8>, Stored)> {
        let keys = self.keys.read();
        let from = keys.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        let rows = from.take_while(|(key, _)| key.starts_with(prefix));
        rows.take(limit)
            .map(|(key, stored)| (key.clone(), stored.clone()))
            .collect()
    }

    pub(in crate::cluster) fn claim(&self, kind: Kind, name: &[u8]) -> Option<Claim> {
        self.claims.read().get(&(kind, name.to_vec())).cloned()
    }

    /// Returns the claims of one kind, sorted by name.
    pub(in crate::cluster) fn claims_of(&self, kind: Kind) -> Vec<(Name, Claim)> {
        let claims = self.claims.read();
        let from = claims.range((kind, Vec::new())..);
        let rows = from.take_while(|((other, _), _)| *other == kind);
        rows.map(|((_, name), claim)| (Name::from_bytes_unchecked(name), claim.clone()))
            .collect()
    }

    /// Returns all claims, sorted by kind and name.
    pub(in crate::cluster) fn claims(&self) -> Vec<((Kind, Vec<u8>), Claim)> {
        let claims = self.claims.read();
        let rows = claims.iter();
        rows.map(|(key, claim)| (key.clone(), claim.clone()))
            .collect()
    }
}

/// Decodes a claim's value, `{Pid, Meta}`. Returns `None` if another node wrote something else.
pub(in crate::cluster) fn holder(value: &[u8]) -> Option<(Pid, Term)> {
    match decode::decode(&Bytes::copy_from_slice(value)).ok()? {
        Term::Tuple(elements) => match <[Term; 2]>::try_from(elements).ok()? {
            [Term::Pid(pid), meta] => Some((pid, meta)),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_core::raft::fsm::SessionId;

    use super::*;

    fn put(replica: &Replica, key: &str, revision: u64) {
        let stored = Stored {
            revision,
            value: Arc::from(*b"v"),
        };
        replica.apply(Row::Put {
            key: key.as_bytes().to_vec(),
            stored,
        });
    }

    fn claim(token: u64) -> Claim {
        Claim {
            owner: SessionId(1),
            token,
            until: None,
            value: Arc::from(*b""),
        }
    }

    #[test]
    fn keys_are_listed_by_prefix_in_order() {
        let replica = Replica::default();
        for (key, revision) in [("b", 1), ("a/2", 2), ("a/1", 3), ("a0", 4), ("a/", 5)] {
            put(&replica, key, revision);
        }
        let listed = |prefix: &str| -> Vec<u64> {
            let rows = replica.keys(prefix.as_bytes());
            rows.iter().map(|(_, stored)| stored.revision).collect()
        };
        assert_eq!(listed("a/"), [5, 3, 2]);
        assert_eq!(listed(""), [5, 3, 2, 4, 1]);
        replica.apply(Row::Deleted {
            key: b"a/1".to_vec(),
        });
        assert_eq!(listed("a/"), [5, 2]);
        assert_eq!(replica.key(b"a/1"), None);
    }

    #[test]
    fn claims_are_listed_by_kind_in_order() {
        let replica = Replica::default();
        let rows = [
            (Kind::Name, "a", 1),
            (Kind::Singleton, "b", 2),
            (Kind::Singleton, "a", 3),
            (Kind::Lock, "z", 4),
        ];
        for (kind, name, token) in rows {
            let name = name.as_bytes().to_vec();
            let claim = claim(token);
            replica.apply(Row::Claimed { kind, name, claim });
        }
        let listed = |kind| -> Vec<u64> {
            let rows = replica.claims_of(kind);
            rows.iter().map(|(_, claim)| claim.token).collect()
        };
        assert_eq!(listed(Kind::Lock), [4]);
        assert_eq!(listed(Kind::Singleton), [3, 2]);
        assert_eq!(listed(Kind::Name), [1]);
    }

    #[test]
    fn stale_release_keeps_newer_claim() {
        let replica = Replica::default();
        let name = || b"n".to_vec();
        let claimed = |token| Row::Claimed {
            kind: Kind::Lock,
            name: name(),
            claim: claim(token),
        };
        let freed = |token| Row::Freed {
            kind: Kind::Lock,
            name: name(),
            claim: claim(token),
        };
        replica.apply(claimed(4));
        replica.apply(claimed(7));
        replica.apply(freed(4));
        assert_eq!(replica.claim(Kind::Lock, b"n"), Some(claim(7)));
        replica.apply(freed(7));
        assert_eq!(replica.claim(Kind::Lock, b"n"), None);
        assert_eq!(replica.claim(Kind::Name, b"n"), None);
    }

    #[test]
    fn holder_decodes_pid_and_metadata() {
        for bad in [&b""[..], b"x", &[131, 97, 1]] {
            assert_eq!(holder(bad), None);
        }
    }
}
