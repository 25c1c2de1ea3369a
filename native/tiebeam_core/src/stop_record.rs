//! The record of a node's stop, from which each step takes its [`StopPlan`].

use crate::shutdown::StopPlan;
use crate::time::{Duration, Instant};

/// How long a stall shortens later stops on a node that is not known to stop. The children of a
/// supervision tree stop within this time of each other.
const STALL_MEMORY: Duration = Duration::from_secs(5);

/// No stop without progress wastes this much. A node that does is running on, and starts over.
const MAX_REMEMBERED: Duration = Duration::from_secs(25);

/// The time that a node's stop has taken, and how much of it went by without progress.
///
/// Until [`begin`](Self::begin), no platform is about to kill the node, so each stop has a whole
/// grace period. Stops that follow each other closely still share their stalls.
#[derive(Debug, Clone, Copy, Default)]
pub struct StopRecord {
    /// The time up to which `elapsed` is counted. `None` until the stop begins.
    counted_at: Option<Instant>,
    elapsed: Duration,
    /// The number of steps under way.
    steps: usize,
    stalled: Duration,
    stalled_until: Instant,
}

impl StopRecord {
    /// Records that the whole node is stopping. Idempotent.
    pub fn begin(&mut self, now: Instant) {
        if self.counted_at.is_none() {
            self.stalled = Duration::ZERO;
            self.counted_at = Some(now);
        }
    }

    /// Returns whether the whole node is stopping.
    pub fn has_begun(&self) -> bool {
        self.counted_at.is_some()
    }

    /// Records the start of one of Tiebeam's steps, as opposed to the application's own.
    pub fn enter(&mut self, now: Instant, grace_period: Duration) {
        self.count(now, grace_period);
        self.steps += 1;
    }

    /// Records the end of a step.
    pub fn exit(&mut self, now: Instant, grace_period: Duration) {
        self.count(now, grace_period);
        self.steps = self.steps.saturating_sub(1);
    }

    /// Returns whether a step of the node's stop is under way.
    pub fn is_saving(&self) -> bool {
        self.has_begun() && self.steps > 0
    }

    /// Records a result of [`Progress::stalled`](crate::shutdown::Progress::stalled).
    pub fn stall(&mut self, now: Instant, total: Duration) {
        self.stalled = self.stalled_at(now).max(total);
        self.stalled_until = now;
    }

    /// Returns the plan for a step that starts now.
    pub fn plan(&mut self, now: Instant, grace_period: Duration) -> StopPlan {
        self.count(now, grace_period);
        StopPlan {
            grace_period,
            elapsed: self.elapsed,
            stalled: self.stalled_at(now),
        }
    }

    fn stalled_at(&self, now: Instant) -> Duration {
        let is_recent = now.since(self.stalled_until) < STALL_MEMORY;
        match self.has_begun() || is_recent && self.stalled < MAX_REMEMBERED {
            true => self.stalled,
            false => Duration::ZERO,
        }
    }

    /// The application's own steps use up half of the grace period at most. A platform that allows
    /// them more has time for the states too.
    fn count(&mut self, now: Instant, grace_period: Duration) {
        let Some(counted_at) = self.counted_at else {
            return;
        };
        let elapsed = self.elapsed.plus(now.since(counted_at));
        let half = Duration::from_micros(grace_period.as_micros() / 2);
        self.elapsed = match self.steps {
            0 => elapsed.min(half).max(self.elapsed),
            _ => elapsed,
        };
        self.counted_at = Some(counted_at.max(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE_PERIOD: Duration = Duration::from_secs(100);

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    /// Returns the elapsed and the stalled seconds.
    fn read(record: &mut StopRecord, seconds: u64) -> [u64; 2] {
        let plan = record.plan(at(seconds), GRACE_PERIOD);
        [plan.elapsed, plan.stalled].map(|time| time.as_micros() / 1_000_000)
    }

    #[test]
    fn steps_share_the_time_and_count_overlapping_stalls_once() {
        let mut record = StopRecord::default();
        record.begin(at(100));
        record.enter(at(110), GRACE_PERIOD);
        for total in [18, 21, 18] {
            record.stall(at(131), Duration::from_secs(total));
        }
        assert_eq!(read(&mut record, 190), [90, 21]);
    }

    #[test]
    fn slow_application_leaves_half_of_the_grace_period() {
        let mut record = StopRecord::default();
        record.begin(at(0));
        record.enter(at(300), GRACE_PERIOD);
        assert_eq!(read(&mut record, 300), [50, 0]);
        record.exit(at(310), GRACE_PERIOD);
        assert_eq!(read(&mut record, 600), [60, 0]);
    }

    #[test]
    fn running_node_shares_only_recent_stalls() {
        let mut record = StopRecord::default();
        record.enter(at(100), GRACE_PERIOD);
        record.stall(at(118), Duration::from_secs(18));
        record.stall(at(125), Duration::from_secs(24));
        assert_eq!(read(&mut record, 126), [0, 24]);
        assert_eq!(read(&mut record, 130), [0, 0]);
        record.stall(at(200), Duration::from_secs(18));
        assert_eq!(read(&mut record, 200), [0, 18]);
        record.stall(at(201), MAX_REMEMBERED);
        assert_eq!(read(&mut record, 201), [0, 0]);
    }
}
