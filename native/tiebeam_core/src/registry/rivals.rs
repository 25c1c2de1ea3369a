//! Confirms that the other process in a name conflict is alive, before the local one loses to it.
//!
//! The registration of a short-lived process can arrive after its successor has started elsewhere.
//! The two never ran at the same time, so there is no conflict. The local process therefore keeps
//! its name until the rival's node has answered a liveness query. There is no timeout: the entries
//! of a node that never answers are hidden, which ends the conflict too.

use alloc::collections::{BTreeMap, BTreeSet};

use super::change::Gone;
use super::key::Key;
use super::message::{Message, encode};
use super::replica::{Replica, Slot};
use super::{Registry, Timer};
use crate::ready::Ready;
use crate::time::Duration;

/// Maximum number of unanswered queries per peer. A healed netsplit can reveal any number of
/// conflicts, whose queries must not crowd out probes and Raft messages.
pub(super) const MAX_IN_FLIGHT: usize = 64;

/// How long a peer may answer none of the queries before they are sent again.
const RESEND_DELAY: Duration = Duration::from_millis(500);

/// A remote registration that conflicts with a local one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rival {
    pub(super) slot: Slot,
    pub(super) stamp: u64,
}

/// One replica's unconfirmed rivals. Bounded by its number of items.
#[derive(Debug, Default)]
pub(crate) struct Rivals {
    queued: BTreeSet<Key>,
    in_flight: BTreeMap<u64, Query>,
}

impl Rivals {
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.in_flight.is_empty()
    }
}

#[derive(Debug)]
struct Query {
    key: Key,
    rival_stamp: u64,
    /// The reply proves nothing about a later local registration.
    own_stamp: u64,
}

impl Registry {
    /// Asks a replica's owner whether its holder of a name is alive.
    pub(super) fn query_rival(&mut self, slot: Slot, key: &Key, ready: &mut Ready) {
        if let Some(Replica { rivals, .. }) = self.replicas.get_mut(&slot)
            && rivals.in_flight.values().all(|query| query.key != *key)
        {
            rivals.queued.insert(key.clone());
            self.send_rival_queries(slot, ready);
        }
    }

    fn send_rival_queries(&mut self, slot: Slot, ready: &mut Ready) {
        loop {
            let id = self.next_id();
            let Some(replica) = self.replicas.get_mut(&slot) else {
                return;
            };
            if replica.rivals.in_flight.len() >= MAX_IN_FLIGHT {
                return;
            }
            let Some(key) = replica.rivals.queued.pop_first() else {
                return;
            };
            if let (Some(own), Some(rival)) = (self.items.get(&key), replica.items.get(&key)) {
                let query = Query {
                    key,
                    rival_stamp: rival.stamp,
                    own_stamp: own.stamp,
                };
                send(replica, id, &query, ready);
                replica.rivals.in_flight.insert(id, query);
                self.timers
                    .set(Timer::Rivals(slot), self.now + RESEND_DELAY);
            }
        }
    }

    /// Repeats the unanswered queries. They keep their IDs, so that a slow reply still counts.
    pub(super) fn resend_rival_queries(&mut self, slot: Slot, ready: &mut Ready) {
        let replica = self.replicas.get(&slot);
        if let Some(replica) = replica.filter(|replica| !replica.rivals.is_empty()) {
            for (&id, query) in &replica.rivals.in_flight {
                send(replica, id, query, ready);
            }
            self.timers
                .set(Timer::Rivals(slot), self.now + RESEND_DELAY);
        }
    }

    /// Handles the reply to a query about a rival, and evaluates the conflict again.
    pub(super) fn rival_replied(&mut self, slot: Slot, id: u64, held: bool, ready: &mut Ready) {
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        let Some(query) = replica.rivals.in_flight.remove(&id) else {
            return;
        };
        let (key, stamp) = (&query.key, query.rival_stamp);
        if !held {
            let node = replica.node.clone();
            self.drop_released(&node, key, stamp, ready);
        }
        let own = self.items.get(key);
        let is_current = own.is_some_and(|own| own.stamp == query.own_stamp);
        let confirmed = (held && is_current).then_some(Rival { slot, stamp });
        self.settle_with(key, Gone::Lost, confirmed, ready);
        self.send_rival_queries(slot, ready);
    }
}

fn send(replica: &Replica, request_id: u64, query: &Query, ready: &mut Ready) {
    let query = Message::Query {
        instance_id: replica.instance_id,
        request_id,
        key: query.key.clone(),
        stamp: query.rival_stamp,
    };
    ready.messages.push((replica.node.clone(), encode(&query)));
}
