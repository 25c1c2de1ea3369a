//! The supervisor as a pure (sans-I/O) state machine that turns child events into actions.
//!
//! Like OTP's `supervisor`, it executes one plan at a time: to restart a group of children, it
//! stops them sequentially in reverse start order, then starts them in order. Events are queued
//! meanwhile. Restart backoff is not part of a plan, so other children are handled during the
//! delay.
//!
//! Source: *OTP Design Principles*, "Supervisor Behaviour", and `supervisor(3)`. Backoff is an
//! extension.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tiebeam_core::Random;
use tiebeam_wire::Term;

use super::spec::{Restart, Shutdown, Strategy};
use crate::resilience::Backoff;

/// Delays between the starts of a child that has lost its name, which may fail for a whole outage.
const CONFLICT_BACKOFF: Backoff =
    Backoff::exponential(Duration::from_millis(250), Duration::from_secs(10));

/// Identifies a child. Keys increase in initial start order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Key(pub(super) u64);

/// Identifies a pending request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct CallId(pub(super) u64);

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) strategy: Strategy,
    /// Maximum number of restarts within `period`.
    pub(super) intensity: u32,
    pub(super) period: Duration,
    pub(super) backoff: Backoff,
}

/// The parts of a child specification that the state machine needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) restart: Restart,
    pub(super) shutdown: Shutdown,
    /// Whether the child stays down if its name is taken at a restart. Retrying would exceed the
    /// restart intensity, and stop its siblings.
    pub(super) is_replaceable: bool,
}

/// Input to the state machine.
#[derive(Debug)]
pub(super) enum Event {
    /// The child that was being started is ready.
    Started(Key),
    /// A child exited with this reason, during or after startup.
    Exited(Key, Term),
    Request(CallId, ChildRequest),
    /// The supervisor was asked to stop.
    Stop,
    Woke,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ChildRequest {
    /// Appends a child. Its key must be greater than all earlier keys.
    Add(Key, Rules),
    Terminate(Key),
    Restart(Key),
    Delete(Key),
}

/// An action for the driver. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Spawns a child's process; [`Event::Started`] or [`Event::Exited`] follows.
    Start(Key),
    /// Sends the exit signal `shutdown` to a child; [`Event::Exited`] follows.
    Shutdown(Key),
    /// Sends the exit signal `kill` to a child; [`Event::Exited`] follows.
    Kill(Key),
    /// Drops a child that the state machine has removed.
    Forget(Key),
    Reply(CallId, Reply),
    /// All initial children have started.
    Ready,
    /// Exits the supervisor. All children have exited.
    Exit(ExitCause),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Reply {
    Done,
    Started(Key),
    /// The child exited during startup, with this reason.
    Failed(Term),
    Running,
    Restarting,
    NotFound,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ExitCause {
    /// The supervisor was asked to stop.
    Stopped,
    /// The restart intensity was exceeded.
    Intensity,
    /// An initial child failed to start, with this reason.
    Failed(Key, Term),
}

/// The state of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Not running, with no start planned.
    Down,
    /// Not running, with a restart pending.
    Restarting,
    Starting,
    Up,
    /// Exited, with the exit event still queued.
    Exited,
}

#[derive(Debug)]
struct Child {
    rules: Rules,
    state: State,
    /// Start count, which identifies the current instance.
    generation: u64,
    /// When the child last became ready.
    since: Duration,
    /// Number of consecutive backoff delays.
    backoff_count: u32,
    delay: Duration,
    /// Deadline of the latest backoff delay.
    due: Duration,
    /// When the child is started again after the loss of its name.
    retry_at: Option<Duration>,
    /// Whether the child stays down only because another process had its name.
    is_displaced: bool,
}

#[derive(Debug)]
enum Step {
    Start(Key, StartCause),
    Stop(Key),
    /// Removes an exited child.
    Forget(Key),
    /// Schedules this child's restart group to start after the backoff delay.
    Arm(Key),
    Reply(CallId, Reply),
    Ready,
    Exit(ExitCause),
}

/// Why a child is being started, which determines how a failure is handled.
#[derive(Clone, Copy, Debug)]
enum StartCause {
    First,
    Restart,
    Added(CallId),
    Requested(CallId),
    /// The child lost a name conflict, and restarts in case the name is free again. It stays down
    /// if another process has the name, and is retried after any other failure. Counts the
    /// failures.
    Conflict(u32),
}

/// The plan step in progress.
#[derive(Debug)]
enum Current {
    Starting(Key, StartCause),
    Stopping {
        key: Key,
        /// When to kill the child.
        deadline: Option<Duration>,
    },
}

/// An event queued until the current plan completes.
#[derive(Debug)]
enum Waiting {
    /// The child instance with this start count exited.
    Exited(Key, u64, Term),
    /// A restart has failed.
    Retry(Key),
    Request(CallId, ChildRequest),
}

/// The supervisor state machine. Times are monotonic offsets from an arbitrary origin.
#[derive(Debug)]
pub(super) struct Machine {
    settings: Settings,
    random: Random,
    children: BTreeMap<Key, Child>,
    plan: VecDeque<Step>,
    current: Option<Current>,
    waiting: VecDeque<Waiting>,
    /// Restarts in backoff, by deadline.
    armed: BTreeSet<(Duration, Key)>,
    /// Retries of children that have lost their names, by deadline, with their failure counts.
    retries: BTreeMap<(Duration, Key), u32>,
    /// The times of restarts within the last period.
    restarts: VecDeque<Duration>,
    stopping: bool,
}

impl Machine {
    /// Creates the state machine with its initial children. The first step starts them.
    pub(super) fn new(
        settings: Settings,
        children: impl IntoIterator<Item = (Key, Rules)>,
        random: Random,
    ) -> Self {
        let mut machine = Self {
            settings,
            random,
            children: BTreeMap::new(),
            plan: VecDeque::new(),
            current: None,
            waiting: VecDeque::new(),
            armed: BTreeSet::new(),
            retries: BTreeMap::new(),
            restarts: VecDeque::new(),
            stopping: false,
        };
        for (key, rules) in children {
            machine.add(key, rules);
            machine.plan.push_back(Step::Start(key, StartCause::First));
        }
        machine.plan.push_back(Step::Ready);
        machine
    }

    fn add(&mut self, key: Key, rules: Rules) {
        let child = Child {
            rules,
            state: State::Down,
            generation: 0,
            since: Duration::ZERO,
            backoff_count: 0,
            delay: Duration::ZERO,
            due: Duration::ZERO,
            retry_at: None,
            is_displaced: false,
        };
        self.children.insert(key, child);
    }

    /// The state of a child; `None` if there is no such child.
    pub(super) fn state(&self, key: Key) -> Option<State> {
        self.children.get(&key).map(|child| child.state)
    }

    /// Removes a replaceable child if a name conflict has ended it, and returns whether it did.
    pub(super) fn remove_displaced(&mut self, key: Key) -> bool {
        let is_displaced = |child: &Child| {
            child.rules.is_replaceable && child.is_displaced && child.state == State::Down
        };
        self.children.get(&key).is_some_and(is_displaced) && self.children.remove(&key).is_some()
    }

    /// The child that is stopping.
    pub(super) fn stopping_child(&self) -> Option<Key> {
        match self.current {
            Some(Current::Stopping { key, .. }) => Some(key),
            _ => None,
        }
    }

    /// Whether a caller has requested the stop of that child, and waits for it.
    pub(super) fn is_terminating(&self) -> bool {
        matches!(self.plan.back(), Some(Step::Reply(..)))
    }

    /// Number of queued requests and exits.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// When to step with [`Event::Woke`] if no other event arrives first. Waking early or late is
    /// safe.
    pub(super) fn deadline(&self) -> Option<Duration> {
        match &self.current {
            Some(Current::Stopping { deadline, .. }) => *deadline,
            Some(Current::Starting(..)) => None,
            None => {
                let timers = self.armed.first().into_iter();
                let first = timers.chain(self.retries.keys().next()).min();
                first.map(|(at, _)| *at)
            }
        }
    }

    /// Handles an event and appends the resulting actions, in execution order.
    pub(super) fn step(&mut self, now: Duration, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Started(key) => self.started(key, now, actions),
            Event::Exited(key, reason) => self.on_exit(key, reason, now, actions),
            Event::Request(call, request) => {
                self.waiting.push_back(Waiting::Request(call, request));
            }
            Event::Stop => self.shut_down(ExitCause::Stopped, actions),
            Event::Woke => {}
        }
        self.advance(now, actions);
    }

    fn started(&mut self, key: Key, now: Duration, actions: &mut Vec<Action>) {
        let Some(Current::Starting(_, cause)) = self.current.take_if(
            |current| matches!(current, Current::Starting(starting, _) if *starting == key),
        ) else {
            return;
        };
        if let Some(child) = self.children.get_mut(&key) {
            child.state = State::Up;
            child.since = now;
        }
        if let StartCause::Added(call) | StartCause::Requested(call) = cause {
            actions.push(Action::Reply(call, Reply::Started(key)));
        }
    }

    fn on_exit(&mut self, key: Key, reason: Term, now: Duration, actions: &mut Vec<Action>) {
        match &self.current {
            Some(Current::Starting(starting, cause)) if *starting == key => {
                let cause = *cause;
                self.current = None;
                self.not_started(key, cause, reason, now, actions);
            }
            Some(Current::Stopping { key: stopping, .. }) if *stopping == key => {
                self.current = None;
                self.set(key, State::Down);
            }
            _ => {
                let max_delay = self.settings.backoff.max_delay();
                let Some(child) = self.children.get_mut(&key) else {
                    return;
                };
                if child.state != State::Up {
                    return;
                }
                child.state = State::Exited;
                // Reset the backoff once the child has run for the maximum delay.
                if now.saturating_sub(child.since) >= max_delay {
                    child.backoff_count = 0;
                    child.delay = Duration::ZERO;
                }
                let exited = Waiting::Exited(key, child.generation, reason);
                self.waiting.push_back(exited);
            }
        }
    }

    fn not_started(
        &mut self,
        key: Key,
        cause: StartCause,
        reason: Term,
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        let mut is_replaced = false;
        if let Some(child) = self.children.get_mut(&key) {
            child.is_displaced = is_taken(&reason);
            is_replaced = child.is_displaced && child.rules.is_replaceable;
        }
        match cause {
            StartCause::First => {
                self.set(key, State::Down);
                self.shut_down(ExitCause::Failed(key, reason), actions);
            }
            StartCause::Restart if is_replaced => self.set(key, State::Down),
            StartCause::Restart => {
                // The remaining starts of the plan must wait as well.
                self.plan.clear();
                self.set(key, State::Restarting);
                self.waiting.push_back(Waiting::Retry(key));
            }
            StartCause::Added(call) => {
                self.children.remove(&key);
                actions.push(Action::Forget(key));
                actions.push(Action::Reply(call, Reply::Failed(reason)));
            }
            StartCause::Requested(call) => {
                self.set(key, State::Down);
                actions.push(Action::Reply(call, Reply::Failed(reason)));
            }
            StartCause::Conflict(failures) => {
                self.set(key, State::Down);
                if let Some(child) = self.children.get_mut(&key).filter(|_| !is_taken(&reason)) {
                    let at = now.saturating_add(CONFLICT_BACKOFF.plain(failures));
                    child.retry_at = Some(at);
                    self.retries.insert((at, key), failures.saturating_add(1));
                }
            }
        }
    }

    /// Abandons the plan and stops all children in reverse start order.
    fn shut_down(&mut self, cause: ExitCause, actions: &mut Vec<Action>) {
        if self.stopping {
            return;
        }
        self.stopping = true;
        self.plan.clear();
        self.waiting.clear();
        self.armed.clear();
        self.retries.clear();
        if let Some(Current::Starting(key, cause)) = self
            .current
            .take_if(|current| matches!(current, Current::Starting(..)))
        {
            // The child has a process, ready or not.
            self.set(key, State::Up);
            if let StartCause::Added(call) | StartCause::Requested(call) = cause {
                let reason = Term::atom("shutdown");
                actions.push(Action::Reply(call, Reply::Failed(reason)));
            }
        }
        let last_first = self.children.keys().rev();
        self.plan.extend(last_first.map(|key| Step::Stop(*key)));
        self.plan.push_back(Step::Exit(cause));
    }

    /// Executes the plan until a step has to wait.
    fn advance(&mut self, now: Duration, actions: &mut Vec<Action>) {
        loop {
            if let Some(current) = &mut self.current {
                if let Current::Stopping { key, deadline } = current
                    && deadline.is_some_and(|at| at <= now)
                {
                    *deadline = None;
                    actions.push(Action::Kill(*key));
                }
                return;
            }
            if let Some(step) = self.plan.pop_front() {
                self.work(step, now, actions);
            } else if self.stopping {
                return;
            } else if let Some(key) = self.due(now) {
                self.plan_starts(key);
            } else if let Some(waiting) = self.waiting.pop_front() {
                self.resume(waiting, now, actions);
            } else if let Some(retry) = self.retries.first_entry()
                && retry.key().0 <= now
            {
                let ((_, key), failures) = retry.remove_entry();
                let cause = StartCause::Conflict(failures);
                self.plan.push_back(Step::Start(key, cause));
            } else {
                return;
            }
        }
    }

    /// Pops a child whose backoff delay has elapsed.
    fn due(&mut self, now: Duration) -> Option<Key> {
        let (at, key) = *self.armed.first()?;
        if at > now {
            return None;
        }
        self.armed.pop_first();
        Some(key)
    }

    fn work(&mut self, step: Step, now: Duration, actions: &mut Vec<Action>) {
        // Whatever else happens to a child supersedes its name conflict.
        if let Step::Start(key, _) | Step::Stop(key) | Step::Forget(key) = step
            && let Some(child) = self.children.get_mut(&key)
        {
            child.is_displaced = false;
            if let Some(at) = child.retry_at.take() {
                self.retries.remove(&(at, key));
            }
        }
        match step {
            Step::Start(key, cause) => {
                if let Some(child) = self.children.get_mut(&key) {
                    child.state = State::Starting;
                    child.generation += 1;
                    self.current = Some(Current::Starting(key, cause));
                    actions.push(Action::Start(key));
                }
            }
            Step::Stop(key) => {
                let Some(child) = self.children.get_mut(&key) else {
                    return;
                };
                if child.state != State::Up {
                    child.state = State::Down;
                    if self.settings.strategy == Strategy::OneForOne {
                        self.disarm(key);
                    }
                    return;
                }
                let deadline = match child.rules.shutdown {
                    Shutdown::Brutal => {
                        actions.push(Action::Kill(key));
                        None
                    }
                    Shutdown::Timeout(timeout) => {
                        actions.push(Action::Shutdown(key));
                        Some(now.saturating_add(timeout))
                    }
                    Shutdown::Infinity => {
                        actions.push(Action::Shutdown(key));
                        None
                    }
                };
                self.current = Some(Current::Stopping { key, deadline });
            }
            Step::Forget(key) => {
                self.children.remove(&key);
                actions.push(Action::Forget(key));
            }
            Step::Arm(key) => {
                let delay = self
                    .children
                    .get(&key)
                    .map_or(Duration::ZERO, |child| child.delay);
                for key in self.group(key) {
                    self.set(key, State::Restarting);
                }
                // This delay supersedes any others in the restart group.
                match self.settings.strategy {
                    Strategy::OneForOne => self.disarm(key),
                    Strategy::OneForAll => self.armed.clear(),
                    Strategy::RestForOne => self.armed.retain(|(_, armed)| *armed < key),
                }
                if delay.is_zero() {
                    self.plan_starts(key);
                } else if !self.is_awaited(key) {
                    let due = now.saturating_add(delay);
                    self.armed.insert((due, key));
                    if let Some(child) = self.children.get_mut(&key) {
                        child.due = due;
                    }
                }
            }
            Step::Reply(call, reply) => actions.push(Action::Reply(call, reply)),
            Step::Ready => actions.push(Action::Ready),
            Step::Exit(cause) => actions.push(Action::Exit(cause)),
        }
    }

    /// Cancels this child's backoff timer.
    fn disarm(&mut self, key: Key) {
        if let Some(child) = self.children.get(&key) {
            self.armed.remove(&(child.due, key));
        }
    }

    /// Whether another delayed or queued restart will also start this child.
    fn is_awaited(&self, key: Key) -> bool {
        match self.settings.strategy {
            Strategy::OneForOne => false,
            Strategy::OneForAll => !self.armed.is_empty(),
            Strategy::RestForOne => {
                let mut before = self.children.range(..key);
                before.any(|(_, child)| child.state == State::Restarting)
            }
        }
    }

    /// Plans the pending starts in this child's restart group, in order.
    fn plan_starts(&mut self, key: Key) {
        if self.is_awaited(key) {
            return;
        }
        for key in self.group(key) {
            if self.state(key) == Some(State::Restarting) {
                self.plan.push_back(Step::Start(key, StartCause::Restart));
            }
        }
    }

    fn resume(&mut self, waiting: Waiting, now: Duration, actions: &mut Vec<Action>) {
        match waiting {
            Waiting::Exited(key, generation, reason) => {
                let Some(child) = self.children.get_mut(&key) else {
                    return;
                };
                // The child may have restarted with its group since, and even exited again.
                if child.state != State::Exited || child.generation != generation {
                    return;
                }
                child.state = State::Down;
                match child.rules.restart {
                    // Many children can lose their names together when a netsplit heals. That must
                    // not count toward the restart intensity.
                    restart if restarts_after_conflict(restart, &reason) => {
                        self.plan
                            .push_back(Step::Start(key, StartCause::Conflict(0)));
                    }
                    Restart::Permanent => self.restart(key, now, actions),
                    Restart::Transient if !is_expected(&reason) => self.restart(key, now, actions),
                    Restart::Transient => child.is_displaced = is_conflict(&reason),
                    Restart::Temporary => self.plan.push_back(Step::Forget(key)),
                }
            }
            Waiting::Retry(key) => {
                if self.state(key) == Some(State::Restarting) {
                    self.restart(key, now, actions);
                } else {
                    // The child was terminated meanwhile. Start the siblings that were waiting for
                    // it.
                    self.plan_starts(key);
                }
            }
            Waiting::Request(call, request) => self.request(call, request, actions),
        }
    }

    fn request(&mut self, call: CallId, request: ChildRequest, actions: &mut Vec<Action>) {
        let (ChildRequest::Add(key, _)
        | ChildRequest::Terminate(key)
        | ChildRequest::Restart(key)
        | ChildRequest::Delete(key)) = request;
        // Add a new child only when its request is dequeued; otherwise a group restart would start
        // it too.
        if let ChildRequest::Add(key, rules) = request {
            self.add(key, rules);
        }
        let Some(child) = self.children.get(&key) else {
            return actions.push(Action::Reply(call, Reply::NotFound));
        };
        match (request, child.state) {
            (ChildRequest::Add(..), _) => self
                .plan
                .push_back(Step::Start(key, StartCause::Added(call))),
            (ChildRequest::Terminate(_), _) => {
                self.plan.push_back(Step::Stop(key));
                if child.rules.restart == Restart::Temporary {
                    self.plan.push_back(Step::Forget(key));
                }
                self.plan.push_back(Step::Reply(call, Reply::Done));
            }
            (ChildRequest::Restart(_), State::Down) => {
                self.plan
                    .push_back(Step::Start(key, StartCause::Requested(call)));
            }
            (ChildRequest::Delete(_), State::Down) => {
                self.plan.push_back(Step::Forget(key));
                self.plan.push_back(Step::Reply(call, Reply::Done));
            }
            (_, State::Restarting) => actions.push(Action::Reply(call, Reply::Restarting)),
            (_, State::Starting | State::Up | State::Exited) => {
                actions.push(Action::Reply(call, Reply::Running));
            }
        }
    }

    /// Restarts a stopped child together with its restart group.
    fn restart(&mut self, key: Key, now: Duration, actions: &mut Vec<Action>) {
        if !self.may_restart(now) {
            return self.shut_down(ExitCause::Intensity, actions);
        }
        if let Some(child) = self.children.get_mut(&key) {
            let backoff = self.settings.backoff;
            child.delay = backoff.delay(child.backoff_count, child.delay, &mut self.random);
            child.backoff_count = child.backoff_count.saturating_add(1);
        }
        // Temporary children are never restarted, so a group restart removes them.
        for other in self.group(key).into_iter().rev() {
            self.plan.push_back(Step::Stop(other));
            let child = self.children.get(&other);
            if child.is_some_and(|child| child.rules.restart == Restart::Temporary) {
                self.plan.push_back(Step::Forget(other));
            }
        }
        self.plan.push_back(Step::Arm(key));
    }

    /// Records a restart. Returns false if it would exceed the intensity.
    fn may_restart(&mut self, now: Duration) -> bool {
        let period = self.settings.period;
        while let Some(at) = self.restarts.front()
            && now.saturating_sub(*at) > period
        {
            self.restarts.pop_front();
        }
        if self.restarts.len() >= self.settings.intensity as usize {
            return false;
        }
        self.restarts.push_back(now);
        true
    }

    fn first_of_group(&self, key: Key) -> Key {
        match self.settings.strategy {
            Strategy::OneForOne | Strategy::RestForOne => key,
            Strategy::OneForAll => Key(0),
        }
    }

    /// This child's restart group: itself and the siblings restarted with it, in start order.
    fn group(&self, key: Key) -> Vec<Key> {
        match self.settings.strategy {
            Strategy::OneForOne => vec![key],
            Strategy::RestForOne | Strategy::OneForAll => self
                .children
                .range(self.first_of_group(key)..)
                .map(|(key, _)| *key)
                .collect(),
        }
    }

    fn set(&mut self, key: Key, state: State) {
        if let Some(child) = self.children.get_mut(&key) {
            child.state = state;
        }
    }
}

/// Whether this exit reason is normal for a transient child: `normal`, `shutdown` or
/// `{shutdown, _}`.
pub(crate) fn is_expected(reason: &Term) -> bool {
    match reason {
        Term::Atom(reason) => *reason == "normal" || *reason == "shutdown",
        Term::Tuple(elements) => elements.len() == 2 && elements[0].is_atom("shutdown"),
        _ => false,
    }
}

/// Whether this exit reason indicates a lost name: `{shutdown, {name_conflict, _, _}}`.
pub(crate) fn is_conflict(reason: &Term) -> bool {
    conflict_winner(reason).is_some()
}

/// The pid of the process that won a lost name, or `nil` if none is known.
fn conflict_winner(reason: &Term) -> Option<&Term> {
    match reason.as_tuple().filter(|_| is_expected(reason))?[1].as_tuple()? {
        [tag, _name, winner] if tag.is_atom("name_conflict") => Some(winner),
        _ => None,
    }
}

/// Whether a child has lost its name, and is started again. `tests/vectors/lost_name.txt` has the
/// shared test vectors.
fn restarts_after_conflict(restart: Restart, reason: &Term) -> bool {
    conflict_winner(reason).is_some_and(|winner| match restart {
        Restart::Permanent => true,
        Restart::Transient => winner.is_atom("nil"),
        Restart::Temporary => false,
    })
}

/// Whether a start failed because another process has the name: `{already_started, _}`.
pub(super) fn is_taken(reason: &Term) -> bool {
    matches!(reason.as_tuple(), Some([tag, _]) if tag.is_atom("already_started"))
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
