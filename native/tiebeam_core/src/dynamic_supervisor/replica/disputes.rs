//! Tracks the children that were abandoned here during a netsplit, or whose copy has exited here,
//! but that the other side still lists.
//!
//! Such a child's node restores it once the tombstone arrives there. The links of a netsplit heal
//! one at a time, so until then the child is reserved: it is neither denied nor started again.

use alloc::collections::BTreeMap;

use super::late_peers::{HEAL_TIMEOUT, MAX_GRACE};
use super::table::Key;
use crate::dynamic_supervisor::partition::ChildId;
use crate::identity::NodeName;
use crate::time::Instant;

#[derive(Debug)]
struct Dispute {
    /// The last writer of the other side's entry. The child probably runs there.
    host: NodeName,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Disputes {
    open: BTreeMap<Key, Dispute>,
}

impl Disputes {
    pub(super) fn open(&mut self, now: Instant, key: Key, host: NodeName, is_reachable: bool) {
        let until = now
            + if is_reachable {
                MAX_GRACE
            } else {
                HEAL_TIMEOUT
            };
        self.open.insert(key, Dispute { host, until });
    }

    pub(super) fn on_peer_up(&mut self, now: Instant, node: &NodeName) {
        for dispute in self.open.values_mut().filter(|it| it.host == *node) {
            dispute.until = dispute.until.min(now + MAX_GRACE);
        }
    }

    pub(super) fn ids(&self, now: Instant, partition: u32) -> impl Iterator<Item = &ChildId> {
        self.open
            .range((partition, ChildId::from([]))..)
            .take_while(move |(key, _)| key.0 == partition)
            .filter(move |(_, dispute)| now < dispute.until)
            .map(|(key, _)| &key.1)
    }

    pub(super) fn prune(&mut self, now: Instant) {
        self.open.retain(|_, dispute| now < dispute.until);
    }
}
