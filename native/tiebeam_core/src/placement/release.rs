//! The protocol that releases a *unit* of work: a child, a ring's partition, a singleton or a
//! pool's worker.
//!
//! The unit's host holds new requests, lets the open ones finish, takes the state, stores it, and
//! stops the unit. **A timer may postpone or decline a move. Only a stop gives up.**
//!
//! | [`Mode`] | if a step is slow | if it fails |
//! |---|---|---|
//! | `Optional` | the unit resumes | the unit resumes |
//! | `Drain` | it is awaited | the unit serves again, and the release is retried |
//! | `Stop` | it is awaited within the [plan](crate::shutdown) | the release gives up |
//!
//! A held request must not time out because of a slow neighbour, such as a long poll. So a unit
//! that could serve does, until the requests that were open have ended or count as stalled. If they
//! have ended, those that it has admitted meanwhile may be just as slow. It then waits for these
//! too, and admits only casts and [urgent](MAX_URGENT) calls. Last, it is held once more, and only
//! deferred replies that outlast that hold are abandoned. A callback is never cut short, unless a
//! stop gives up.
//!
//! # The host's contract
//!
//! Perform the actions in order, and send [`Event::Woke`] at each [`Release::deadline`]. An event
//! that belongs to an earlier hold must not be reported in a later one.

#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use super::retry_delay;
use crate::shutdown::{Progress, STALL_TIMEOUT, Step, StopPlan};
use crate::time::{Duration, Instant};

/// Maximum time for which requests are held, if the unit then serves them itself. A caller's default
/// timeout is 5 s.
pub const MAX_HOLD: Duration = Duration::from_millis(3500);

/// The same if the unit still has to move, and its next owner serves them.
pub const MAX_FINISH: Duration = Duration::from_secs(2);

/// A call is *urgent* once at most this much of its timeout is left, which is a caller's default.
pub const MAX_URGENT: Duration = Duration::from_secs(5);

/// A call that has been open for this long is taken for a long poll: see [`Event::Stale`].
pub const STALE_AGE: Duration = Duration::from_secs(12);

/// How long a unit serves at least, so that it starts the requests that were held.
const MIN_SERVING: Duration = Duration::from_millis(200);

/// How often a host samples progress that it cannot observe as an event, such as a mailbox's length.
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// How urgently a unit must move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// For balance.
    Optional,
    /// It must move, however long that takes.
    Drain,
    /// Its node or its supervisor stops.
    Stop(StopPlan),
}

/// The properties of a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Whether it has a state to hand off.
    pub has_state: bool,
    /// The release timeout, if the user has set one.
    pub timeout: Option<Duration>,
    /// How long its cleanup code may run.
    pub exit_timeout: Duration,
}

/// What a host reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// [`Release::deadline`] was reached.
    Woke,
    /// The current step has advanced: the backlog has shrunk, a request that the release waits for
    /// has ended, or a part is stored.
    Progress,
    /// The unit could serve new requests, but earlier ones are still open.
    Waiting,
    /// After [`Action::Hold`], no request is queued or open. After either kind of admission, those
    /// that were open then have ended.
    Finished,
    /// Optional, right after [`Action::Admit`]: each open call has reached [`STALE_AGE`]. The units
    /// of a stop share their wait for such calls, so that long polls do not add up.
    Stale,
    /// The reply to [`Action::TakeState`].
    Taken,
    /// The reply to [`Action::Store`].
    Stored,
    /// The state could not be taken or stored.
    Failed,
    /// The release has become more urgent. A less urgent mode is ignored.
    Escalated(Mode),
}

/// What a host does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Hold new requests, and report [`Event::Waiting`] or [`Event::Finished`].
    Hold,
    /// Serve the held requests and the backlog again. Delete first what was stored of the state.
    Admit,
    /// Follows [`Action::Admit`]. Hold each new call that could be abandoned until it is
    /// [urgent](MAX_URGENT).
    AdmitUrgent,
    /// Start no more of the backlog, if a next owner can fetch it.
    PassOn,
    /// Start no more of the backlog, where it can be skipped. What nobody fetches is lost.
    Shed,
    /// Fail the calls whose replies are deferred, and wait for them no longer.
    Abandon,
    /// Take the unit's state. It handles no message afterwards, unless it serves again.
    TakeState,
    /// Store the state.
    Store,
    /// Stop the unit, and let it run its cleanup code. Log the calls that are still open.
    Stop,
    /// Kill the unit, which has not stopped in time. This ends the release.
    Kill,
    /// Like [`Action::Admit`], but the move is declined. This ends the release.
    Resume,
    /// Log and count the unit's state and remaining casts as lost. [`Action::Stop`] follows.
    GiveUp,
    /// Record this time as [`StopPlan::stalled`].
    Stalled(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Holding,
    /// The unit serves until the requests that outlasted the first hold have ended.
    Serving,
    /// It serves only urgent calls, until those that it has admitted meanwhile have ended.
    Finishing,
    HoldingAgain,
    Taking,
    Storing,
    /// A drain has failed, and the unit serves until the next attempt.
    Postponed,
    Stopping,
    Done,
}

/// The release of one unit. See the [module](self).
#[derive(Debug, Clone)]
pub struct Release {
    settings: Settings,
    is_optional: bool,
    /// Watches a stop.
    progress: Option<Progress>,
    /// How long the unit has served in vain during a stop. That counts as a stall until the store
    /// answers, except while the state is taken.
    wasted: Duration,
    phase: Phase,
    /// When the current hold began, or the wait for the calls that were admitted after it.
    held_at: Instant,
    is_waiting: bool,
    /// When the current phase acts next. A stop's plan may end it sooner.
    timer: Option<(Instant, Timer)>,
    shed_at: Option<Instant>,
    failures: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Timer {
    Decline,
    PassOn,
    Admit,
    Hold,
    Abandon { may_serve: bool },
    ServeAgain,
    Kill { has_stalled: bool },
}

impl Release {
    /// Begins a release.
    pub fn new(now: Instant, settings: Settings, mode: Mode, actions: &mut Vec<Action>) -> Self {
        let mut release = Self {
            settings,
            is_optional: true,
            progress: None,
            wasted: Duration::ZERO,
            phase: Phase::Holding,
            held_at: now,
            is_waiting: false,
            timer: None,
            shed_at: None,
            failures: 0,
        };
        release.hold(now, Phase::Holding, actions);
        release.escalate(now, mode, actions);
        release
    }

    /// When [`Event::Woke`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        let timer = self.timer.map(|(at, _)| at);
        let deadlines = [timer, self.shed_at, self.gives_up_at()];
        let first = deadlines.into_iter().flatten().min();
        // A timeout may be infinite.
        first.filter(|at| *at < Instant::from_micros(u64::MAX))
    }

    /// Handles an event that occurred at `now`, and appends the resulting actions to `actions`.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        use Phase::{Finishing, Holding, HoldingAgain, Serving, Storing, Taking};
        match (event, self.phase) {
            (Event::Escalated(mode), _) => self.escalate(now, mode, actions),
            (Event::Progress, phase) => {
                self.progress.iter_mut().for_each(|it| it.record(now));
                if phase == Storing {
                    self.wasted = Duration::ZERO;
                }
            }
            (Event::Waiting, Holding) => {
                self.is_waiting = true;
                self.timer.get_or_insert((now, Timer::Admit));
            }
            (Event::Waiting, HoldingAgain) => self.is_waiting = true,
            (Event::Stale, Serving) => {
                if let (Some(progress), None) = (self.progress, self.settings.timeout) {
                    self.limit_serving_after(now, progress.plan(now).elapsed);
                }
            }
            // Serving on would undo a stop's shedding.
            (Event::Finished, Serving) if self.progress.is_none() || self.shed_at.is_some() => {
                self.progress.iter_mut().for_each(|it| it.record(now));
                (self.phase, self.held_at) = (Finishing, now);
                self.limit_serving(now);
                actions.push(Action::AdmitUrgent);
            }
            (Event::Finished, Serving | Finishing) => {
                self.progress.iter_mut().for_each(|it| it.record(now));
                self.hold(now, HoldingAgain, actions);
            }
            (Event::Finished, Holding | HoldingAgain) => {
                if self.settings.has_state {
                    self.save(now, Taking);
                    actions.push(Action::TakeState);
                } else {
                    self.stop(now, false, actions);
                }
            }
            (Event::Taken, Taking) => {
                self.save(now, Storing);
                actions.push(Action::Store);
            }
            (Event::Stored, Storing) => self.stop(now, false, actions),
            (Event::Failed, Taking | Storing) => self.on_failure(now, actions),
            _ => {}
        }
        self.expire(now, actions);
    }

    fn escalate(&mut self, now: Instant, mode: Mode, actions: &mut Vec<Action>) {
        if mode == Mode::Optional || self.progress.is_some() || self.phase == Phase::Done {
            return;
        }
        if let Mode::Stop(plan) = mode {
            let step = match self.phase {
                Phase::Taking | Phase::Storing => Step::State,
                Phase::Stopping => Step::Exit,
                _ => Step::Requests,
            };
            let progress = plan.watch(now, step, self.settings.timeout);
            self.shed_at = (step == Step::Requests).then(|| progress.limit_of(now, Step::Backlog));
            self.progress = Some(progress);
        } else if !self.is_optional {
            return;
        }
        let is_first = core::mem::take(&mut self.is_optional);
        match self.phase {
            Phase::Holding if is_first => {
                self.timer = Some((self.held_at + self.wait(MAX_FINISH), Timer::PassOn));
            }
            Phase::Taking | Phase::Storing => self.timer = None,
            Phase::Serving | Phase::Finishing => self.limit_serving(now),
            Phase::Postponed => self.hold(now, Phase::Holding, actions),
            Phase::Stopping => self.limit_exit(),
            _ => {}
        }
    }

    /// Shortens a wait to half of the time that a step may take.
    fn wait(&self, longest: Duration) -> Duration {
        let shared = self.watch().map(|progress| progress.stall_timeout());
        let timeout = shared.or(self.settings.timeout).unwrap_or(STALL_TIMEOUT);
        longest.min(timeout.divided(2))
    }

    fn hold(&mut self, now: Instant, phase: Phase, actions: &mut Vec<Action>) {
        (self.phase, self.held_at, self.is_waiting) = (phase, now, false);
        actions.push(Action::Hold);
        let (wait, timer) = match phase {
            Phase::HoldingAgain => {
                actions.push(Action::PassOn);
                let timer = Timer::Abandon { may_serve: false };
                (self.settings.timeout.unwrap_or(MAX_FINISH), timer)
            }
            _ if self.is_optional => (MAX_FINISH, Timer::Decline),
            _ => (MAX_FINISH, Timer::PassOn),
        };
        self.timer = Some((now + self.wait(wait), timer));
    }

    /// A reply may be deferred forever, so even a drain goes on to the last hold. A stop leaves that
    /// hold a third of the time that it waits for progress. Each unit gets the rest anew,
    /// because its calls were admitted while earlier units stopped.
    fn limit_serving(&mut self, now: Instant) {
        self.limit_serving_after(now, Duration::ZERO);
    }

    /// Counts at least `waited` as spent.
    fn limit_serving_after(&mut self, now: Instant, waited: Duration) {
        let held = now.since(self.held_at).max(waited);
        let left = match (self.progress, self.settings.timeout) {
            (None, timeout) => timeout.unwrap_or(STALL_TIMEOUT).minus(held),
            (Some(progress), _) => {
                let left = progress.stall_timeout().divided(3).times(2).minus(held);
                left.min(self.shed_at.unwrap_or(now).since(now))
            }
        };
        self.timer = Some((now + left.max(MIN_SERVING), Timer::Hold));
    }

    fn save(&mut self, now: Instant, phase: Phase) {
        (self.phase, self.shed_at) = (phase, None);
        let limit = self.settings.timeout.unwrap_or(MAX_HOLD);
        self.timer = self
            .is_optional
            .then_some((self.held_at + limit, Timer::Decline));
        if let Some(progress) = &mut self.progress {
            progress.begin(now, Step::State);
        }
    }

    fn on_failure(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.is_optional {
            self.end(Action::Resume, actions);
        } else if self.progress.is_some() {
            actions.push(Action::GiveUp);
            self.stop(now, false, actions);
        } else {
            let backoff = retry_delay(self.failures, false);
            self.failures = self.failures.saturating_add(1);
            (self.phase, self.timer) = (Phase::Postponed, Some((now + backoff, Timer::Hold)));
            actions.push(Action::Admit);
        }
    }

    /// A unit that `has_stalled` is unlikely to run its cleanup code, so that is a stall too.
    fn stop(&mut self, now: Instant, has_stalled: bool, actions: &mut Vec<Action>) {
        let mut timeout = self.settings.exit_timeout;
        if let Some(progress) = &mut self.progress {
            progress.begin(now, Step::Exit);
            if has_stalled {
                // Units that stop after it still have to store their states.
                progress.begin(now, Step::Backlog);
                timeout = timeout.min(progress.stall_timeout().divided(4));
            }
        }
        (self.phase, self.shed_at) = (Phase::Stopping, None);
        self.timer = Some((now + timeout, Timer::Kill { has_stalled }));
        self.limit_exit();
        actions.push(Action::Stop);
    }

    fn limit_exit(&mut self) {
        if let (Some((at, _)), Some(progress)) = (&mut self.timer, self.progress) {
            *at = progress.limit().min(*at);
        }
    }

    fn end(&mut self, action: Action, actions: &mut Vec<Action>) {
        (self.phase, self.timer) = (Phase::Done, None);
        actions.push(action);
    }

    fn gives_up_at(&self) -> Option<Instant> {
        let is_over = matches!(self.phase, Phase::Stopping | Phase::Done);
        self.watch().filter(|_| !is_over).map(|it| it.deadline())
    }

    fn watch(&self) -> Option<Progress> {
        match self.phase {
            Phase::Taking => self.progress,
            _ if self.settings.has_state => {
                (self.progress).map(|it| it.after_stall_with_state(self.wasted))
            }
            _ => self.progress.map(|it| it.after_stall(self.wasted)),
        }
    }

    fn record_stall(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let stalled = self.progress.as_mut().map(|progress| progress.stalled(now));
        actions.extend(stalled.map(Action::Stalled));
    }

    fn expire(&mut self, now: Instant, actions: &mut Vec<Action>) {
        while let Some((_, timer)) = self.timer.take_if(|(at, _)| now >= *at) {
            self.on_timer(now, timer, actions);
        }
        if self.shed_at.take_if(|at| now >= *at).is_some() {
            actions.push(Action::Shed);
        }
        if self.gives_up_at().is_some_and(|at| now >= at) {
            self.progress = self.progress.map(|it| it.after_stall(self.wasted));
            self.record_stall(now, actions);
            actions.push(Action::GiveUp);
            self.stop(now, self.phase != Phase::Storing, actions);
        }
    }

    fn on_timer(&mut self, now: Instant, timer: Timer, actions: &mut Vec<Action>) {
        match timer {
            Timer::Decline => self.end(Action::Resume, actions),
            Timer::PassOn => {
                self.timer = Some((self.held_at + self.wait(MAX_HOLD), Timer::Admit));
                actions.push(Action::PassOn);
            }
            Timer::Admit if !self.is_waiting => {}
            // Serving again would undo the shedding.
            Timer::Admit if self.progress.is_some() && self.shed_at.is_none() => {
                actions.push(Action::Abandon);
            }
            Timer::Admit => {
                self.phase = Phase::Serving;
                self.limit_serving(now);
                actions.push(Action::Admit);
            }
            Timer::Hold if self.phase == Phase::Postponed => {
                self.hold(now, Phase::Holding, actions);
            }
            Timer::Hold => {
                if let Some(progress) = &mut self.progress {
                    self.wasted = progress.idle(now);
                    progress.record(now);
                }
                self.hold(now, Phase::HoldingAgain, actions);
                let timer = Timer::Abandon { may_serve: true };
                self.timer = self.timer.map(|(at, _)| (at, timer));
            }
            Timer::Abandon { may_serve } => {
                let at = now + self.wait(MAX_HOLD.minus(MAX_FINISH));
                self.timer = may_serve.then_some((at, Timer::ServeAgain));
                actions.push(Action::Abandon);
            }
            // What is still open is a running handler, which a drain awaits however long it takes.
            Timer::ServeAgain if self.is_waiting && self.progress.is_none() => {
                self.phase = Phase::Serving;
                actions.push(Action::Admit);
            }
            Timer::ServeAgain => {}
            Timer::Kill { has_stalled } => {
                if has_stalled {
                    self.record_stall(now, actions);
                }
                self.end(Action::Kill, actions);
            }
        }
    }
}
