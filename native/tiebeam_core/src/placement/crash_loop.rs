//! Decides when a singleton, a pool worker or a ring's partition is reported as failing.
//!
//! This only observes. Each node judges the runs that it has seen, and outlasts the restarts of its
//! participant, because those are part of a crash loop.

use crate::time::{Duration, Instant};

/// Work is failing after this many failures, without a stable run between them.
pub(crate) const FAILURES: u32 = 3;

/// A run of this length is stable, as for a supervised child. A singleton is down for its cooldown
/// after each failure, so it needs up to twice as long.
pub(crate) const STABLE_RUN: Duration = Duration::from_secs(5);

/// How long a report outlasts the time at which the work was due to start here. It may run on
/// another node, which reports its own failures.
pub(crate) const REPORT_PERIOD: Duration = Duration::from_secs(15);

/// How long failures are remembered while the work is elsewhere. It may visit all other nodes, and
/// wait for the longest backoff, before it returns.
const MEMORY: Duration = Duration::from_secs(600);

/// What has happened to a slot's work on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// Its start has begun.
    Starting,
    /// Its start has succeeded.
    Started,
    /// Its start has failed, or it has crashed.
    Failed,
    /// That failure has exceeded the restart limit of its participant.
    Exceeded,
    /// It has exited on purpose: with `normal`, or as in
    /// [`Exit::Shutdown`](crate::dynamic_supervisor::Exit::Shutdown).
    Finished,
    /// It was released or interrupted.
    Stopped,
    /// [`CrashLoop::deadline`] may have been reached.
    Woke,
}

/// Whether the work runs on this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// It does not.
    #[default]
    Down,
    /// It is starting.
    Starting,
    /// It has started.
    Running,
}

/// The recent failures of one slot on this node. A host needs one only from an [`Event::Failed`]
/// until `failures` is 0 again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CrashLoop {
    /// Number of failures since the last stable run.
    pub failures: u32,
    /// Whether to report the work, and to fail this node's health check.
    pub is_failing: bool,
    /// Whether the last failure was one of the start.
    pub has_failed_start: bool,
    /// The current phase.
    pub phase: Phase,
    /// When [`Event::Woke`] is due.
    pub deadline: Option<Instant>,
}

impl CrashLoop {
    /// Handles an event that occurred at `now`. `cooldown` is a singleton's, and otherwise zero.
    pub fn step(&mut self, now: Instant, event: Event, cooldown: Duration) {
        self.expire(now);
        match event {
            Event::Failed => {
                self.failures = self.failures.saturating_add(1);
                self.is_failing |= self.failures >= FAILURES;
                self.has_failed_start = self.phase == Phase::Starting;
                self.wait(now + cooldown);
            }
            _ if self.failures == 0 => {}
            Event::Starting => {
                self.phase = Phase::Starting;
                self.deadline = None;
            }
            Event::Started => {
                self.is_failing &= !self.has_failed_start;
                self.phase = Phase::Running;
                self.deadline = Some(now + STABLE_RUN + cooldown.min(STABLE_RUN));
            }
            Event::Exceeded => {
                self.is_failing = true;
                self.wait(now + cooldown);
            }
            Event::Finished => *self = Self::default(),
            Event::Stopped if self.phase != Phase::Down => self.wait(now),
            Event::Stopped | Event::Woke => {}
        }
    }

    /// Waits for a start that is `due` at this time.
    fn wait(&mut self, due: Instant) {
        let period = match self.is_failing {
            true => REPORT_PERIOD,
            false => MEMORY,
        };
        self.phase = Phase::Down;
        self.deadline = Some(due + period);
    }

    fn expire(&mut self, now: Instant) {
        while let Some(deadline) = self.deadline.filter(|at| now >= *at) {
            if self.phase == Phase::Down && self.is_failing {
                self.is_failing = false;
                self.wait(deadline);
            } else {
                *self = Self::default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Event::*;
    use super::*;

    struct Slot {
        state: CrashLoop,
        now: Instant,
        cooldown: Duration,
    }

    impl Slot {
        fn new(cooldown_secs: u64) -> Self {
            Self {
                state: CrashLoop::default(),
                now: Instant::ZERO,
                cooldown: Duration::from_secs(cooldown_secs),
            }
        }

        /// Returns whether it is failing after the events, which are `millis` apart.
        fn after(&mut self, millis: u64, events: &[Event]) -> bool {
            for event in events {
                self.now = self.now + Duration::from_millis(millis);
                self.state.step(self.now, *event, self.cooldown);
            }
            self.state.is_failing
        }

        fn crash_after(&mut self, millis: u64) -> bool {
            self.after(0, &[Starting, Started]);
            self.after(millis, &[Failed])
        }
    }

    #[test]
    fn short_runs_are_reported_until_one_is_stable() {
        let mut slot = Slot::new(0);
        let reports = [200; 4].map(|millis| slot.crash_after(millis));
        assert_eq!(reports, [false, false, true, true]);
        assert_eq!(slot.state.failures, 4);
        assert!(slot.after(0, &[Starting, Started]));
        assert!(slot.after(4_999, &[Woke]));
        assert!(!slot.after(1, &[Woke]));
        assert_eq!(slot.state, CrashLoop::default());
    }

    #[test]
    fn singleton_needs_a_longer_run() {
        for (cooldown, expected) in [(0, false), (5, true), (3_600, true)] {
            let mut slot = Slot::new(cooldown);
            let reports = [6_000; 3].map(|millis| slot.crash_after(millis));
            assert_eq!(reports[2], expected);
            assert!(!slot.crash_after(10_000));
        }
    }

    #[test]
    fn failed_starts_are_reported_until_one_succeeds() {
        let mut slot = Slot::new(0);
        assert!(slot.after(60_000, &[Starting, Failed].repeat(3)));
        assert!(slot.after(0, &[Starting]));
        assert!(slot.after(3_600_000, &[Woke]));
        assert!(!slot.after(0, &[Started]));
        assert!(slot.after(200, &[Failed]));
    }

    #[test]
    fn report_of_work_that_has_left_ends_but_is_remembered() {
        let mut slot = Slot::new(5);
        assert!(slot.after(0, &[Failed, Exceeded, Stopped]));
        assert!(slot.after(19_999, &[Woke]));
        assert!(!slot.after(1, &[Woke]));
        assert!(!slot.crash_after(200));
        assert!(!slot.after(300_000, &[Woke]));
        assert!(slot.crash_after(200));
        slot.after(3_600_000, &[Woke]);
        assert_eq!(slot.state, CrashLoop::default());
    }

    #[test]
    fn moves_and_normal_exits_are_no_failures() {
        let mut slot = Slot::new(0);
        slot.crash_after(200);
        assert!(!slot.after(200, &[Starting, Started, Stopped].repeat(10)));
        assert!(!slot.after(200, &[Starting, Started, Failed, Finished].repeat(10)));
        assert!(!slot.after(0, &[Exceeded]));
    }
}
