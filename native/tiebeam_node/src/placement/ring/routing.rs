//! Finds a key's owner by the partition count of the owners, which a caller's may differ from.

use std::sync::Arc;

use tiebeam_core::Status;
use tiebeam_core::placement::casts::{self, Owner, Route};
use tiebeam_core::placement::partition;
use tiebeam_wire::Term;

use super::{PARTITIONS, Ring};
use crate::cluster::registry::RingParticipants;
use crate::placement::holder::SlotHolder;
use crate::placement::outgoing::{Hop, Receivers};
use crate::placement::spec::Spec;
use crate::term::name::Name;
use crate::util::log::warn;
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

/// Limits a node's warnings about another count, by ring.
#[derive(Default)]
struct CountWarnings(Mutex<LogThrottle>);

impl Ring {
    /// Returns a key's partition and its last known owner.
    pub(super) fn route(&self, key: &Name) -> (u32, Option<SlotHolder>) {
        self.route_among(key, self.participants().as_deref())
    }

    /// Like [`Self::route`], but finds no owner unless the ring has `count` partitions.
    pub(super) fn route_by(&self, key: &Name, count: u32) -> (u32, Option<SlotHolder>) {
        let partition = partition(key.bytes(), count);
        let owner = self.owner(partition).filter(|_| self.count() == count);
        (partition, owner)
    }

    /// The partition count by which requests are routed.
    pub(super) fn count(&self) -> u32 {
        self.routing_count().unwrap_or(self.spec.slots)
    }

    fn route_among(
        &self,
        key: &Name,
        participants: Option<&RingParticipants>,
    ) -> (u32, Option<SlotHolder>) {
        let count = self.count_among(participants).unwrap_or(self.spec.slots);
        let partition = partition(key.bytes(), count);
        let owner = self.owner(partition);
        if count != self.spec.slots && owner.is_some() {
            self.warn_of_count(count);
        }
        (partition, owner)
    }

    /// Returns a key's partition, and where its casts go.
    pub(super) fn route_cast(&self, key: &Name) -> (u32, Hop) {
        let participants = self.participants();
        let (partition, owner) = self.route_among(key, participants.as_deref());
        (partition, self.hop_to(owner, participants.as_deref()))
    }

    fn hop_to(&self, holder: Option<SlotHolder>, participants: Option<&RingParticipants>) -> Hop {
        let pid = holder.map(|holder| holder.pid);
        let owner = pid.as_ref().map_or(Owner::Pending, |pid| {
            let is_connected = self.spec.is_connected(&pid.node);
            let is_draining = participants.and_then(|it| it.is_draining(pid));
            match is_draining.filter(|_| is_connected) {
                Some(false) => Owner::Serving,
                Some(true) => Owner::Draining,
                None => match self
                    .spec
                    .cluster
                    .member(pid.node.as_str())
                    .map(|it| it.status)
                {
                    Some(Status::Alive) => Owner::Pending,
                    status if is_connected && status != Some(Status::Dead) => Owner::Pending,
                    _ => Owner::Down,
                },
            }
        });
        let has_successor = owner != Owner::Serving && self.spec.has_candidate(|_| true);
        match (casts::route(owner, has_successor), pid) {
            (Route::Send, Some(pid)) => Hop::Send(pid),
            (Route::Refuse, _) => Hop::Refuse,
            _ => Hop::Wait,
        }
    }

    fn participants(&self) -> Option<Arc<RingParticipants>> {
        self.spec.cluster.ring_participants(&self.group, published)
    }

    /// The count of the owners, if the ring has participants.
    pub(super) fn routing_count(&self) -> Option<u32> {
        self.count_among(self.participants().as_deref())
    }

    fn count_among(&self, participants: Option<&RingParticipants>) -> Option<u32> {
        let counts = participants?.counts.as_ref()?;
        Some(counts.routing_count(|partition| Some(self.owner(partition)?.pid)))
    }

    fn warn_of_count(&self, count: u32) {
        let name = &self.spec.name;
        let own = self.spec.slots;
        let warnings = self.spec.node().extension::<CountWarnings>();
        if warnings.0.lock().is_due(&name.to_string()) {
            warn!(
                "the ring {name} has {count} partitions on its owners, but {own} here; routing by \
                 their count; use the same `partitions` on all nodes"
            );
        }
    }
}

impl Receivers for Ring {
    type Lane = u32;

    fn spec(&self) -> &Spec {
        &self.spec
    }

    fn hop(&self, partition: &u32) -> Hop {
        self.hop_to(self.owner(*partition), self.participants().as_deref())
    }
}

/// Reads a participant's partition count, and whether it is draining.
fn published(meta: &Term) -> (Option<u32>, bool) {
    let field = |key| meta.as_map()?.get_atom(key);
    let count = field(PARTITIONS).and_then(|count| u32::try_from(count.as_integer()?).ok());
    (
        count,
        field("draining").is_some_and(|it| it.is_atom("true")),
    )
}
