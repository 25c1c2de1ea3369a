//! The one plan by which a node stops.
//!
//! **A step goes on while it makes progress, until a deadline that the whole node shares.** Each
//! kind of [`Step`] ends early enough to leave time for those that follow.
//!
//! A host may run its steps one after another, so they also share the time that they waste. A step
//! that gives up for lack of progress shortens the wait of all later ones, but that of work with a
//! state [only so far](StopPlan::for_state).
//!
//! ```
//! use tiebeam_core::shutdown::{Step, StopPlan};
//! use tiebeam_core::Instant;
//!
//! let mut progress = StopPlan::default().watch(Instant::ZERO, Step::State, None);
//! assert_eq!(progress.deadline(), Instant::from_millis(18_000));
//! progress.record(Instant::from_millis(10_000));
//! assert_eq!(progress.deadline(), Instant::from_millis(28_000));
//! ```

use crate::time::{Duration, Instant};

/// Default maximum time of a node's stop. The deployment recipes allow 120 s.
pub const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(100);

/// How long a step may make no progress, if no other has wasted any time.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(18);

/// The time that all steps together may waste. It leaves a stop without progress enough room to end
/// within 25 s, before a platform's default of 30 s.
const MAX_STALLED: Duration = Duration::from_secs(22);

/// A step waits at least this long for progress, so that a healthy one can still complete.
const MIN_STALL_TIMEOUT: Duration = Duration::from_millis(250);

/// The wasted time that counts against work with a state, which thus waits at least 7.5 s: longer
/// than a caller does by default.
const MAX_STALLED_FOR_STATE: Duration = Duration::from_millis(10_500);

/// A kind of step, in the order in which they give way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Handling or delivering queued messages.
    Backlog,
    /// Finishing the requests that cannot be skipped.
    Requests,
    /// Taking and storing a state.
    State,
    /// Running cleanup code.
    Exit,
    /// Giving up the vote, and leaving the cluster.
    Leave,
}

impl Step {
    /// The percentage of the grace period that is left for later steps.
    fn reserve(self) -> u64 {
        match self {
            Self::Backlog => 30,
            Self::Requests => 22,
            Self::State => 8,
            Self::Exit => 4,
            Self::Leave => 0,
        }
    }

    /// The sixteenths of the remaining time that it gets at least. They keep the steps in order.
    fn late_share(self) -> u64 {
        match self {
            Self::Backlog => 1,
            Self::Requests => 4,
            Self::State => 8,
            Self::Exit => 10,
            Self::Leave => 16,
        }
    }
}

/// A snapshot of a node's stop. It holds no instants, so it can pass between clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopPlan {
    /// Maximum time of the whole stop.
    pub grace_period: Duration,
    /// Time since the stop began.
    pub elapsed: Duration,
    /// The highest result of [`Progress::stalled`] so far.
    pub stalled: Duration,
}

impl Default for StopPlan {
    fn default() -> Self {
        Self::new(DEFAULT_GRACE_PERIOD)
    }
}

impl StopPlan {
    /// Creates the plan of a stop that begins now.
    pub const fn new(grace_period: Duration) -> Self {
        Self {
            grace_period,
            elapsed: Duration::ZERO,
            stalled: Duration::ZERO,
        }
    }

    /// The plan for a ring or a supervisor, which must not lose its states to the time that other
    /// work has wasted. Without a quorum they cannot be stored, so this does not apply.
    pub fn for_state(mut self) -> Self {
        self.stalled = self.stalled.min(MAX_STALLED_FOR_STATE);
        self
    }

    /// Begins a step. A `timeout` that the user has set replaces the shared limit on the time
    /// without progress.
    pub fn watch(self, now: Instant, step: Step, timeout: Option<Duration>) -> Progress {
        let mut progress = Progress {
            grace_period: self.grace_period,
            end: now + self.grace_period.minus(self.elapsed),
            stalled: self.stalled,
            timeout,
            at: now,
            limit: now,
        };
        progress.begin(now, step);
        progress
    }
}

/// Watches one step, or a sequence of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    grace_period: Duration,
    end: Instant,
    stalled: Duration,
    timeout: Option<Duration>,
    /// When the step last made progress.
    at: Instant,
    limit: Instant,
}

impl Progress {
    /// Begins the next step, which counts as progress.
    pub fn begin(&mut self, now: Instant, step: Step) {
        self.at = now;
        self.limit = self.limit_of(now, step);
    }

    /// Records that the step has made progress.
    pub fn record(&mut self, now: Instant) {
        self.at = now;
    }

    /// When the step gives up, unless it makes progress before then.
    pub fn deadline(&self) -> Instant {
        (self.at + self.stall_timeout()).min(self.limit)
    }

    /// When the step gives up in any case.
    pub fn limit(&self) -> Instant {
        self.limit
    }

    /// The limit of a step that begins at `now`. One that begins late still gets a share of the
    /// remaining time, so that an earlier backlog costs no later state.
    pub fn limit_of(&self, now: Instant, step: Step) -> Instant {
        let left = self.end.since(now);
        let reserve = self.grace_period.divided(100).times(step.reserve());
        now + left
            .minus(reserve)
            .max(left.divided(16).times(step.late_share()))
    }

    /// How long the step may make no progress.
    pub fn stall_timeout(&self) -> Duration {
        let shared = STALL_TIMEOUT.minus(self.stalled);
        let shared = shared.max(MAX_STALLED.minus(self.stalled).divided(2));
        self.timeout.unwrap_or(shared.max(MIN_STALL_TIMEOUT))
    }

    /// Gives up the current wait, and returns the time that the stop has wasted. The host keeps the
    /// highest result in its [`StopPlan`], so steps that wait side by side count once.
    pub fn stalled(&mut self, now: Instant) -> Duration {
        self.stalled = self.stalled.plus(now.since(self.at));
        self.at = now;
        self.stalled
    }

    /// The time since the step last made progress.
    pub(crate) fn idle(&self, now: Instant) -> Duration {
        now.since(self.at)
    }

    /// Returns this watch as it would be had the stop wasted further time.
    pub(crate) fn after_stall(mut self, wasted: Duration) -> Self {
        self.stalled = self.stalled.plus(wasted);
        self
    }

    /// Like [`Self::after_stall`], within the limit of [`StopPlan::for_state`].
    pub(crate) fn after_stall_with_state(self, wasted: Duration) -> Self {
        self.after_stall(wasted.min(MAX_STALLED_FOR_STATE.minus(self.stalled)))
    }

    /// The plan at `now`, for a step that is watched elsewhere.
    pub fn plan(&self, now: Instant) -> StopPlan {
        StopPlan {
            grace_period: self.grace_period,
            elapsed: self.grace_period.minus(self.end.since(now)),
            stalled: self.stalled,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    #[test]
    fn hung_steps_in_a_row_end_within_25_seconds() {
        let mut progress = StopPlan::default().watch(at(0), Step::State, None);
        for _ in 0..10 {
            let now = progress.deadline();
            progress.stalled(now);
            progress = progress.plan(now).watch(now, Step::State, None);
        }
        assert!(progress.deadline() < at(25));
    }

    #[test]
    fn work_with_a_state_waits_whatever_was_wasted() {
        for (stalled, millis) in [(0, 18_000), (8, 10_000), (18, 7_500), (60, 7_500)] {
            let plan = StopPlan {
                stalled: Duration::from_secs(stalled),
                ..StopPlan::default()
            };
            let progress = plan.for_state().watch(at(0), Step::State, None);
            assert_eq!(progress.deadline(), Instant::from_millis(millis));
            let later = progress.after_stall_with_state(Duration::from_secs(12));
            assert_eq!(later.deadline(), Instant::from_millis(7_500));
        }
    }

    #[test]
    fn steps_that_make_progress_give_way_in_order() {
        use Step::{Backlog, Exit, Leave, Requests, State};
        let limits = [Backlog, Requests, State, Exit, Leave].map(|step| {
            let mut progress = StopPlan::default().watch(at(0), step, None);
            let is_over = |second: &u64| {
                progress.record(at(*second));
                progress.deadline() <= at(*second)
            };
            (0..200).find(is_over)
        });
        assert_eq!(limits, [70, 78, 92, 96, 100].map(Some));
    }

    #[test]
    fn a_late_step_gets_some_time_within_the_grace_period() {
        for (elapsed, limit) in [(84, 4), (100, 0), (200, 0)] {
            let plan = StopPlan {
                elapsed: Duration::from_secs(elapsed),
                ..StopPlan::default()
            };
            assert_eq!(plan.watch(at(0), Step::Requests, None).limit(), at(limit));
        }
    }

    #[test]
    fn late_steps_give_way_in_order() {
        use Step::{Backlog, Exit, Leave, Requests, State};
        for elapsed in 0..100 {
            let plan = StopPlan {
                elapsed: Duration::from_secs(elapsed),
                ..StopPlan::default()
            };
            let limit = |step| plan.watch(at(0), step, None).limit();
            let limits = [Backlog, Requests, State, Exit, Leave].map(limit);
            assert!(limits.is_sorted_by(|a, b| a < b), "{elapsed}: {limits:?}");
        }
    }

    #[test]
    fn a_timeout_holds_within_the_grace_period() {
        let plan = StopPlan {
            stalled: Duration::from_secs(20),
            ..StopPlan::default()
        };
        let deadline = |timeout| plan.watch(at(0), Step::Exit, Some(timeout)).deadline();
        assert_eq!(deadline(Duration::from_secs(30)), at(30));
        assert_eq!(deadline(Duration::MAX), at(96));
    }
}
