//! The witness lease: until when no other Raft group can replace the record.
//!
//! A node derives it from its own acknowledged swap, or from a peer's offer. Both count from a time at
//! which this node *sent* something, so a delay only shortens the lease. A leader accepts commands
//! and reads only while the lease outlasts every session that they could renew.

use super::calls::POLL_INTERVAL;
use super::{Seen, Witness, minus};
use crate::identity::NodeName;
use crate::raft::engine::mutation::Mutation;
use crate::raft::engine::replica::Replica;
use crate::raft::group::bootstrap::succeeds;
use crate::raft::group::protocol::message::{Announce, Binding, LeaseOffer, Stamp};
use crate::raft::group::protocol::peers::Peer;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::{Duration, Instant};

/// By how much the timeout is divided for a group of one member. Its crash ends the group, so the
/// wait for the record matters more.
const ALONE_DIVISOR: u64 = 6;

#[derive(Debug, Default)]
pub(super) struct Lease {
    group: u64,
    binding: Binding,
    until: Instant,
}

impl Lease {
    /// Makes this the lease of `group`. A forced group continues that of its predecessor.
    fn enter(&mut self, group: u64) {
        if group != self.group && !succeeds(group, self.group) {
            *self = Self::default();
        }
        self.group = group;
    }

    /// The binding and the end of the lease, for a node that acts for `group`.
    fn of(&self, group: Option<u64>) -> (Binding, Instant) {
        match group == Some(self.group) {
            true => (self.binding, self.until),
            false => (Binding::Unknown, Instant::ZERO),
        }
    }
}

impl Peer {
    /// `None` unless the node has announced that it has a witness.
    pub(super) fn lease_offer(&self) -> Option<LeaseOffer> {
        self.details()?.offer
    }
}

impl Seen {
    /// The end of the lease that the record grants to its writer.
    fn lease_end(&self) -> Instant {
        self.sent_at + minus_drift(self.remaining(self.received_at))
    }
}

impl Witness {
    /// The TTL with which a group serves for the timeout, from just before a renewal.
    pub(super) fn ttl(&self, is_alone: bool) -> Duration {
        let timeout = self.timeout.as_micros() / if is_alone { ALONE_DIVISOR } else { 1 };
        with_drift(
            Duration::from_micros(timeout)
                .plus(POLL_INTERVAL)
                .plus(self.session_ttl),
        )
    }

    /// Handles a record of this node's group, and takes the lease if it grants one. Returns whether
    /// it binds the group.
    pub(super) fn bind(&mut self, group: u64, seen: &Seen) -> bool {
        self.lease.enter(group);
        if seen.is_acknowledged {
            self.lease.until = self.lease.until.max(seen.lease_end());
        }
        core::mem::replace(&mut self.lease.binding, Binding::Bound) != Binding::Bound
    }

    /// What is left of the record that this node's lease rests on, by the witness's clock.
    pub(super) fn leased_ttl(&self, now: Instant) -> Duration {
        with_drift(self.lease.until.since(now))
    }

    /// Whether a record can have been written after this node's lease had ended.
    pub(super) fn follows_lease(&self, seen: &Seen) -> bool {
        self.lease.until > Instant::ZERO
            && self.lease.until + minus_drift(seen.age) <= seen.received_at
    }

    /// Ends the lease, because another group has the record.
    pub(super) fn revoke_lease(&mut self) {
        self.lease.until = Instant::ZERO;
    }

    /// Whether no other group can have replaced the record of `group` yet.
    pub(super) fn has_lease(&self, group: u64, now: Instant) -> bool {
        self.lease.group == group && now < self.lease.until
    }

    /// Whether the record belongs to an unrelated group, and has not expired.
    pub(super) fn is_taken_from(&self, group: u64, now: Instant) -> bool {
        self.seen.as_ref().is_some_and(|seen| {
            let is_other = |other: u64| other != group && !succeeds(group, other);
            seen.record().is_some_and(|record| is_other(record.group))
                && seen.remaining(now) > Duration::ZERO
        })
    }
}

impl Context {
    /// Records that this node's engine starts in `group`.
    pub(crate) fn enter_witnessed_group(&mut self, group: u64, engine: &mut Replica) {
        if let Some(witness) = &mut self.witness {
            engine.enable_takeover();
            witness.lease.enter(group);
        }
    }

    /// Whether this node has a witness, and its Raft group may depend on it.
    pub(super) fn needs_witness(&self, group: Option<u64>) -> bool {
        (self.witness.as_ref()).is_some_and(|witness| witness.lease.of(group).0 != Binding::Exempt)
    }

    /// Until when a leader may renew a session with this TTL. `None` if there is no limit.
    fn serves_until(&self, group: Option<u64>, session_ttl: Duration) -> Option<Instant> {
        let witness = self.witness.as_ref()?;
        let (binding, until) = witness.lease.of(group);
        let margin = match self.mutations.contains(Mutation::SessionOutlastsWitness) {
            true => Duration::ZERO,
            false => witness.session_ttl.max(session_ttl),
        };
        (binding != Binding::Exempt && !self.mutations.contains(Mutation::ServesWithoutWitness))
            .then(|| Instant::ZERO + minus(until.since(Instant::ZERO), margin))
    }

    /// Until when a leader may serve. `None` if there is no limit.
    pub(crate) fn service_limit(&self, group: Option<u64>) -> Option<Instant> {
        self.serves_until(group, Duration::ZERO)
    }

    pub(crate) fn lease_offer(&self, group: Option<u64>, to: &NodeName) -> Option<LeaseOffer> {
        let (witness, receiver) = (self.witness.as_ref()?, self.peers.get(to));
        let (binding, until) = witness.lease.of(group);
        Some(LeaseOffer {
            binding,
            sent: Stamp {
                instance: witness.instance,
                at: self.now,
            },
            echo: receiver.and_then(Peer::lease_offer).map(|offer| offer.sent),
            remaining: until.since(self.now),
        })
    }

    /// Learns from a member of this node's Raft group, or of the one that it is about to join.
    /// Returns whether that binds the group.
    pub(crate) fn accept_lease_offer(&mut self, own: Option<u64>, announce: &Announce) -> bool {
        let now = self.now;
        let record = announce.record.as_ref().filter(|record| record.agreed);
        let group = record.map(|record| record.group);
        let group = group.filter(|&group| own.is_none_or(|own| own == group));
        let (Some(witness), Some(group)) = (&mut self.witness, group) else {
            return false;
        };
        witness.lease.enter(group);
        let offer = announce.details.offer;
        let binding = match offer {
            Some(offer) => offer.binding,
            None if announce.details.has_log => Binding::Exempt,
            None => Binding::Unknown,
        };
        if let Some(LeaseOffer {
            echo: Some(echo),
            remaining,
            ..
        }) = offer
            && echo.instance == witness.instance
            && !witness.is_taken_from(group, now)
        {
            let since = match self.mutations.contains(Mutation::WitnessLeaseFromArrival) {
                true => now,
                false => echo.at.min(now),
            };
            witness.lease.until = witness.lease.until.max(since + remaining);
        }
        let before = witness.lease.binding;
        witness.lease.binding = before.max(binding);
        binding == Binding::Bound && before != binding
    }
}

impl Member {
    /// Whether this node's Raft group is known to have the record.
    pub(super) fn is_witnessed(&self, cx: &Context) -> bool {
        let group = Some(self.group());
        (cx.witness.as_ref()).is_some_and(|witness| witness.lease.of(group).0 == Binding::Bound)
    }

    /// Whether the witness lets a leader accept commands and reads.
    pub(crate) fn may_serve(&self, cx: &Context) -> bool {
        self.may_open_session(cx, Duration::ZERO)
    }

    pub(crate) fn may_open_session(&self, cx: &Context, ttl: Duration) -> bool {
        cx.serves_until(Some(self.group()), ttl)
            .is_none_or(|until| cx.now < until)
    }

    /// Whether this node's Raft group must yield to another that it has met. `None` unless all
    /// of them depend on the witness.
    pub(crate) fn yields_to_witnessed_group(&self, cx: &Context) -> Option<bool> {
        let (group, mut has_rival) = (self.group(), false);
        let witness = (cx.witness.as_ref()).filter(|_| cx.needs_witness(Some(group)))?;
        for (_, peer) in cx.peers.announcements().filter(|(_, peer)| peer.foreign) {
            let offer = peer
                .lease_offer()
                .filter(|offer| offer.binding != Binding::Exempt)?;
            // A forced group replaces its predecessor's record, whatever lease that still has.
            let is_predecessor = peer.group().is_some_and(|other| succeeds(group, other));
            has_rival |= offer.remaining > Duration::ZERO && !is_predecessor;
        }
        Some(has_rival && !witness.has_lease(group, cx.now))
    }
}

/// The part of a span on the witness's clock that is certain on a node's.
const fn minus_drift(span: Duration) -> Duration {
    Duration::from_micros(span.as_micros() / 8 * 7)
}

/// The inverse of [`minus_drift`].
pub(super) const fn with_drift(span: Duration) -> Duration {
    Duration::from_micros(span.as_micros().div_ceil(7)).times(8)
}
