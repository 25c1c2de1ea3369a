//! Remembers the last reported Raft state, so that only changes are reported.

use super::report::{Condition, Led, Report};
use crate::leadership::entry::RaftTerm;
use crate::time::{Duration, Instant};

/// How long bootstrap may take before missing nodes are reported. Nodes that start together need
/// less.
const PATIENCE: Duration = Duration::from_secs(5);

/// How often the missing nodes are reported again.
const REPEAT: Duration = Duration::from_secs(60);

/// The latest reports.
#[derive(Debug)]
pub(super) struct LastReported {
    led: Led,
    /// Whether this node instance has ever known a leader of its current Raft group.
    was_led: bool,
    lease: Option<(RaftTerm, Instant)>,
    /// The condition, and when it was reported.
    condition: (Condition, Instant),
}

impl Default for LastReported {
    fn default() -> Self {
        Self {
            led: Led {
                term: 0,
                leader: None,
            },
            was_led: false,
            lease: None,
            condition: (Condition::Leaderless, Instant::ZERO),
        }
    }
}

impl LastReported {
    /// Whether a leader is known.
    pub(super) fn is_led(&self) -> bool {
        self.led.leader.is_some()
    }

    /// Whether this node instance has ever known a leader of its current Raft group.
    pub(super) fn was_led(&self) -> bool {
        self.was_led
    }

    /// Records that this node joined another Raft group.
    pub(super) fn enters_group(&mut self) {
        self.was_led = false;
    }

    pub(super) fn leader(&mut self, led: Led) -> Option<Report> {
        if led == self.led || led.term < self.led.term {
            return None;
        }
        self.was_led |= led.leader.is_some();
        self.led = led.clone();
        Some(Report::Led(led))
    }

    /// Reports the lease once it has been extended by half a heartbeat interval. More than two
    /// intervals of the previously reported lease remain at that point.
    pub(super) fn lease(
        &mut self,
        lease: Option<(RaftTerm, Instant)>,
        heartbeat: Duration,
    ) -> Option<Report> {
        let step = Duration::from_micros(heartbeat.as_micros() / 2);
        let worth = match (self.lease, lease) {
            (Some((told, until)), Some((term, longer))) => told != term || longer >= until + step,
            (before, after) => before.is_some() || after.is_some(),
        };
        if !worth {
            return None;
        }
        let (term, _) = lease.or(self.lease)?;
        self.lease = lease;
        let until = lease.map(|(_, until)| until);
        Some(Report::Lease { term, until })
    }

    /// Reports the condition when a problem starts or clears. Nodes missing for bootstrap are
    /// reported after a delay, and then periodically. `since` is when this node started waiting for
    /// a Raft group.
    pub(super) fn condition(
        &mut self,
        now: Instant,
        since: Instant,
        condition: Condition,
    ) -> Option<Report> {
        let (told, at) = &self.condition;
        let waits = matches!(condition, Condition::Unfounded(_));
        if waits && now.since(since) < PATIENCE {
            return None;
        }
        let changed = condition != *told && (condition.is_trouble() || told.is_trouble());
        let again = waits && now.since(*at) >= REPEAT;
        if !changed && !again {
            return None;
        }
        self.condition = (condition.clone(), now);
        Some(Report::Condition(condition))
    }
}
