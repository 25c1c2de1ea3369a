//! Leader leases, during which a leader may assume that no other member leads (6.4.1).
//!
//! A lease starts, by the leader's clock, at the send time of a message that a quorum acknowledged.
//! Each acknowledging member received the message later, and votes for no other candidate for one
//! election timeout afterwards. A restart does not shorten this, because the member then counts
//! from its startup. The lease lasts three quarters of that timeout.
//!
//! Two leases can therefore overlap only if clock rates differ by a third, or if a voter received a
//! hint that the leader is down. In the latter case, its vote is marked as early, and the winner
//! waits out one election timeout.
//!
//! Election timeouts differ during an upgrade or a change of the profile. Each acknowledgement then
//! counts for its own member's timeout, and a voter rejects a candidate whose wait would end too
//! soon.

use alloc::collections::BTreeMap;

use super::entry::{MemberId, RaftTerm};
use super::mutation::Mutation;
use super::replica::{Replica, RoleState};
use super::settings::lease;
use crate::time::{Duration, Instant};

impl Replica {
    /// Sets the election timeouts that other members have announced. Any other member is assumed to
    /// have the shortest one possible.
    pub(crate) fn set_election_timeouts(&mut self, timeouts: BTreeMap<MemberId, Duration>) {
        self.election_timeouts = Some(timeouts);
    }

    /// A member's election timeout, or this member's if that is shorter.
    pub(super) fn election_timeout_of(&self, member: MemberId) -> Duration {
        let own = self.settings.election;
        match &self.election_timeouts {
            Some(timeouts) if member != self.me() => {
                let announced = timeouts.get(&member).copied();
                announced.unwrap_or(self.settings.base_timeout()).min(own)
            }
            _ => own,
        }
    }

    /// Send time of the latest message that a quorum acknowledged.
    pub(super) fn contact(&self) -> Option<Instant> {
        self.quorum_acknowledgement(|_| Duration::ZERO)
    }

    /// When the lease that a quorum supports expires.
    fn lease_expiry(&self) -> Option<Instant> {
        self.quorum_acknowledgement(|member| {
            match self.mutations.contains(Mutation::LeaseIgnoresTimeouts) {
                true => self.settings.lease(),
                false => lease(self.election_timeout_of(member)),
            }
        })
    }

    /// The latest time that a quorum's acknowledgements cover, if each lasts for `validity`.
    fn quorum_acknowledgement(&self, validity: impl Fn(MemberId) -> Duration) -> Option<Instant> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        let (me, now) = (self.me(), self.now);
        let arrival = self.mutations.contains(Mutation::LeaseFromArrival);
        let acked_at = |member| {
            if member == me {
                return Some(now);
            }
            let progress = leader.others.get(&member)?;
            if arrival {
                progress.last_reply_at
            } else {
                progress.acked_round_sent_at
            }
        };
        let valid_until = |member| Some(acked_at(member)? + validity(member));
        self.log
            .configuration()
            .quorum_value(self.mutations, &self.lost, valid_until)
            .flatten()
    }

    pub(super) fn lease_token(&self, now: Instant) -> Option<RaftTerm> {
        let (term, until) = self.lease(now)?;
        (until > now).then_some(term)
    }

    /// Returns this leader's term and the current expiry of its lease. If the expiry is in the
    /// past, this member must not claim leadership. `None` if it is not the leader, or if another
    /// member may still hold a lease.
    pub fn lease(&self, now: Instant) -> Option<(RaftTerm, Instant)> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        if self.mutations.contains(Mutation::RoleIsLease) {
            return Some((self.hard_state.term, Instant::from_micros(u64::MAX)));
        }
        let until = self.lease_expiry()?;
        let is_exclusive = now >= leader.exclusive_from && !leader.released;
        (is_exclusive && self.commit >= leader.first).then_some((self.hard_state.term, until))
    }
}
