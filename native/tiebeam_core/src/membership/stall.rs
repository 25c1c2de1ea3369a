//! The stall guard: a late timer is evidence that this node stalled.
//!
//! A node can stall under load, during a VM migration, or on SIGSTOP. A missing message then proves
//! nothing, because it may be buffered. After a stall, probes in flight are discarded, suspicions
//! are extended by its duration, and verdicts wait one period so that this node can read its
//! backlog.

use alloc::vec::Vec;

use super::{Membership, Timer};
use crate::membership::mutation::Mutation;
use crate::notice::Notice;
use crate::ready::Ready;
use crate::time::{Duration, Instant};

/// Timer delay tolerated beyond two gossip intervals before the node counts as stalled. Scheduler
/// load and garbage collection cause shorter delays, and late acks are subject to the probe timeout
/// anyway.
const SLACK: Duration = Duration::from_millis(100);

/// Local health penalty for a stall. An extension to Lifeguard.
const HEALTH_PENALTY: i32 = 2;

/// This node's stall history.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    count: u64,
    last: Option<Instant>,
    /// When this node was last stepped.
    stepped: Instant,
}

impl Stalls {
    pub(super) const fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn stalled_within(&self, now: Instant, span: Duration) -> bool {
        self.last.is_some_and(|last| now.since(last) < span)
    }
}

impl Membership {
    /// Detects a stall. Called at the start of each step, before any backlog is handled.
    pub(crate) fn guard(&mut self, now: Instant, ready: &mut Ready) {
        // A timer that was already due in the last step was deferred on purpose.
        let before = core::mem::replace(&mut self.stalls.stepped, now);
        let due = self.timers.next().unwrap_or(now).max(before);
        let late = now.since(due);
        let tolerated = self.timing.gossip_interval.times(2).as_micros() + SLACK.as_micros();
        if late.as_micros() <= tolerated || self.has_mutation(Mutation::NoStallGuard) {
            return;
        }
        self.stalls.count += 1;
        self.stalls.last = Some(now);
        ready.notices.push(Notice::Stalled { late });
        self.adjust_health(HEALTH_PENALTY, ready);
        for number in self.probes.discard_all() {
            self.timers.cancel(&Timer::Indirect(number));
            self.timers.cancel(&Timer::ProbeEnd(number));
        }
        let grace = self.timing.probe_interval;
        let suspects: Vec<_> = self
            .peers
            .iter_mut()
            .filter_map(|(name, peer)| {
                peer.suspicion.as_mut()?.postpone(now, late, grace);
                Some(name.clone())
            })
            .collect();
        for name in suspects {
            self.schedule_verdict(now, &name);
        }
    }
}
