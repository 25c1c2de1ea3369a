//! A suspicion: its reporters and its deadline (Lifeguard, section 3.2).

use alloc::collections::BTreeSet;

use super::member::{Kind, Status};
use super::{Membership, Timer, scale};
use crate::identity::NodeName;
use crate::membership::message::Update;
use crate::membership::mutation::Mutation;
use crate::notice::Contest;
use crate::time::{Duration, Instant};

/// The suspicion of one member. It computes its deadline, and `Membership` sets the timers.
#[derive(Debug)]
pub(super) struct Suspicion {
    since: Instant,
    min: Duration,
    max: Duration,
    /// The number of confirmations that shorten it to `min`.
    needed: u32,
    /// The members whose probes of the suspect failed.
    reporters: BTreeSet<NodeName>,
    /// The connection's receive counter when the suspicion began, or `None` until the driver
    /// replies.
    pub(super) baseline: Option<Option<u64>>,
    /// Whether another member declared the suspect dead.
    pub(super) declared_dead: bool,
    /// Whether the final pings were sent, to the suspect and to the other members.
    pub(super) final_pings_sent: bool,
    /// Whether the suspicion has timed out and the final receive counter was requested.
    pub(super) awaiting_sample: bool,
    /// Why the last verdict was contested.
    pub(super) contested: Option<Contest>,
}

/// Maximum number of tracked reporters. More would change neither the deadline nor the verdict.
const MAX_REPORTERS: usize = 16;

impl Suspicion {
    pub(super) fn new(
        now: Instant,
        reporter: NodeName,
        min: Duration,
        max: Duration,
        needed: u32,
    ) -> Self {
        Self {
            since: now,
            min,
            max,
            needed,
            reporters: BTreeSet::from([reporter]),
            baseline: None,
            declared_dead: false,
            final_pings_sent: false,
            awaiting_sample: false,
            contested: None,
        }
    }

    pub(super) const fn since(&self) -> Instant {
        self.since
    }

    pub(super) fn deadline(&self) -> Instant {
        let confirmed = self.reporters.len() as u32 - 1;
        let confirmed = if self.declared_dead {
            self.needed
        } else {
            confirmed
        };
        self.since + scale::suspicion_timeout(self.min, self.max, confirmed, self.needed)
    }

    /// Records an independent confirmation. Returns whether it is new.
    pub(super) fn confirm(&mut self, reporter: NodeName) -> bool {
        self.reporters.len() < MAX_REPORTERS && self.reporters.insert(reporter)
    }

    /// One of the reporters.
    pub(super) fn reporter(&self) -> Option<&NodeName> {
        self.reporters.first()
    }

    /// The number of reporters.
    pub(super) fn reporters(&self) -> usize {
        self.reporters.len()
    }

    /// Extends the suspicion after this node stalled for `pause`, leaving at least `grace` to read
    /// its backlog.
    pub(super) fn postpone(&mut self, now: Instant, pause: Duration, grace: Duration) {
        self.since = self.since + pause;
        let due = self.deadline();
        if due < now + grace {
            self.since = self.since + (now + grace).since(due);
        }
    }

    /// Restarts the suspicion with the minimum timeout after a contested verdict.
    pub(super) fn restart(&mut self, now: Instant, received: Option<u64>, reason: Contest) {
        self.since = now;
        self.max = self.min;
        self.baseline = Some(received);
        self.awaiting_sample = false;
        self.final_pings_sent = false;
        self.contested = Some(reason);
    }
}

impl Membership {
    /// The minimum suspicion timeout.
    pub(super) fn suspicion_min(&self) -> Duration {
        let timing = &self.timing;
        scale::suspicion_min(
            timing.suspicion_multiplier,
            self.peers.count(),
            timing.probe_interval,
        )
    }

    /// Starts a suspicion, or restarts it at a higher incarnation.
    pub(super) fn suspect(
        &mut self,
        now: Instant,
        name: &NodeName,
        incarnation: u64,
        reporter: NodeName,
    ) {
        let plain = self
            .member(name)
            .is_some_and(|member| member.kind == Kind::Plain);
        let min = self.suspicion_min();
        let others = self.peers.count().saturating_sub(2);
        let required = match plain {
            // One guardian is the reporter, and all others can confirm.
            true => self.guardians(name).len().saturating_sub(1) as u32,
            false => self.timing.suspicion_multiplier.saturating_sub(2),
        };
        // A suspicion does not wait for more confirmations than there are other members
        // (memberlist's rule for small clusters).
        let needed = if required > others { 0 } else { required };
        let max = match self.has_mutation(Mutation::NoDynamicSuspicion) {
            true => min,
            false => min.times(u64::from(self.timing.suspicion_max_multiplier)),
        };
        self.change(now, name, Status::Suspect);
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        if let Some(member) = &mut peer.member {
            member.incarnation = incarnation;
            peer.suspicion = Some(Suspicion::new(now, reporter, min, max, needed));
        }
        self.schedule_verdict(now, name);
    }

    /// Counts another member's suspicion of the same node instance as a confirmation.
    pub(super) fn confirmed(&mut self, now: Instant, update: &Update, reporter: &NodeName) {
        let fresh = !self.has_mutation(Mutation::NoConfirmation)
            && self
                .peers
                .suspicion_mut(&update.node)
                .is_some_and(|suspicion| suspicion.confirm(reporter.clone()));
        if fresh {
            self.schedule_verdict(now, &update.node);
            self.spread(now, update.clone());
        }
    }

    pub(super) fn schedule_verdict(&mut self, now: Instant, name: &NodeName) {
        if let Some(due) = self.peers.suspicion(name).map(Suspicion::deadline) {
            self.timers.set(Timer::Verdict(name.clone()), due);
            self.schedule_last_call(now, name.clone());
        }
    }

    /// Schedules the final pings, 1.5 and 0.8 periods before the deadline. This tolerates one lost
    /// ping, and leaves time for each ack.
    pub(super) fn schedule_last_call(&mut self, now: Instant, name: NodeName) {
        let Some(due) = self.peers.suspicion(&name).map(Suspicion::deadline) else {
            return;
        };
        let interval = self.timing.probe_interval.as_micros();
        let remaining = due.since(now).as_micros();
        let call = [interval / 2 * 3, interval / 5 * 4]
            .into_iter()
            .find(|before| remaining > *before);
        if let Some(before) = call {
            let at = now + Duration::from_micros(remaining - before);
            self.timers.set(Timer::LastCall(name), at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::parse(text).unwrap()
    }

    fn suspicion() -> Suspicion {
        let (min, max) = (Duration::from_secs(4), Duration::from_secs(24));
        Suspicion::new(Instant::from_millis(1000), name("a@h"), min, max, 2)
    }

    #[test]
    fn independent_confirmations_shorten_deadline_to_minimum() {
        let mut suspicion = suspicion();
        assert_eq!(suspicion.deadline(), Instant::from_millis(25_000));
        assert!(!suspicion.confirm(name("a@h")), "the first accuser again");
        assert_eq!(suspicion.deadline(), Instant::from_millis(25_000));
        assert!(suspicion.confirm(name("b@h")));
        assert!(suspicion.deadline() < Instant::from_millis(13_000));
        assert!(suspicion.confirm(name("c@h")));
        assert_eq!(suspicion.deadline(), Instant::from_millis(5_000));
        assert!(suspicion.confirm(name("d@h")));
        assert_eq!(
            suspicion.deadline(),
            Instant::from_millis(5_000),
            "never below the minimum"
        );
    }

    #[test]
    fn local_stall_extends_deadline() {
        let mut suspicion = suspicion();
        suspicion.postpone(
            Instant::from_millis(10_000),
            Duration::from_secs(8),
            Duration::from_secs(1),
        );
        assert_eq!(suspicion.deadline(), Instant::from_millis(33_000));

        let mut overdue = self::suspicion();
        overdue.confirm(name("b@h"));
        overdue.confirm(name("c@h"));
        overdue.postpone(
            Instant::from_millis(9_000),
            Duration::from_secs(3),
            Duration::from_secs(1),
        );
        assert_eq!(
            overdue.deadline(),
            Instant::from_millis(10_000),
            "time to catch up"
        );
    }

    #[test]
    fn accusers_are_bounded() {
        let mut suspicion = suspicion();
        for number in 0..100 {
            suspicion.confirm(name(&alloc::format!("n{number}@h")));
        }
        assert_eq!(suspicion.reporters(), MAX_REPORTERS);
    }
}
