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
}

/// Input to the state machine.
#[derive(Debug)]
pub(super) enum Event {
    /// The child that was being started is ready.
    Started(Key),
    /// A child exited with this reason, during or after startup.
    Ended(Key, Term),
    Asked(CallId, ChildRequest),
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
    /// Spawns a child's process; [`Event::Started`] or [`Event::Ended`] follows.
    Start(Key),
    /// Sends the exit signal `shutdown` to a child; [`Event::Ended`] follows.
    Shut(Key),
    /// Sends the exit signal `kill` to a child; [`Event::Ended`] follows.
    Kill(Key),
    /// Drops a child that the state machine has removed.
    Forget(Key),
    Answer(CallId, Answer),
    /// All initial children have started.
    Ready,
    /// Exits the supervisor. All children have exited.
    End(End),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Answer {
    Done,
    Started(Key),
    /// The child exited during startup, with this reason.
    Failed(Term),
    Running,
    Restarting,
    NotFound,
}

/// Why a supervisor exits.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum End {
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
    Ended,
}

#[derive(Debug)]
struct Child {
    rules: Rules,
    state: State,
    /// Start count, which identifies the current instance.
    lives: u64,
    /// When the child last became ready.
    since: Duration,
    /// Number of consecutive backoff delays.
    pauses: u32,
    pause: Duration,
    /// Deadline of the latest backoff delay.
    due: Duration,
}

#[derive(Debug)]
enum Step {
    Start(Key, Why),
    Stop(Key),
    /// Removes an exited child.
    Forget(Key),
    /// Schedules this child's restart group to start after the backoff delay.
    Arm(Key),
    Answer(CallId, Answer),
    Ready,
    End(End),
}

/// Why a child is being started, which determines how a failure is handled.
#[derive(Clone, Copy, Debug)]
enum Why {
    First,
    Restart,
    Added(CallId),
    Asked(CallId),
    /// The child lost a name conflict, and restarts in case the name is free again. On failure it
    /// stays down.
    Conflict,
}

/// The plan step in progress.
#[derive(Debug)]
enum Current {
    Starting(Key, Why),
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
    Ended(Key, u64, Term),
    /// A restart has failed.
    Again(Key),
    Asked(CallId, ChildRequest),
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
    /// The times of restarts within the last period.
    restarts: VecDeque<Duration>,
    ending: bool,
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
            restarts: VecDeque::new(),
            ending: false,
        };
        for (key, rules) in children {
            machine.add(key, rules);
            machine.plan.push_back(Step::Start(key, Why::First));
        }
        machine.plan.push_back(Step::Ready);
        machine
    }

    fn add(&mut self, key: Key, rules: Rules) {
        let child = Child {
            rules,
            state: State::Down,
            lives: 0,
            since: Duration::ZERO,
            pauses: 0,
            pause: Duration::ZERO,
            due: Duration::ZERO,
        };
        self.children.insert(key, child);
    }

    /// The state of a child; `None` if there is no such child.
    pub(super) fn state(&self, key: Key) -> Option<State> {
        self.children.get(&key).map(|child| child.state)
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
            None => self.armed.first().map(|(at, _)| *at),
        }
    }

    /// Handles an event and appends the resulting actions, in execution order.
    pub(super) fn step(&mut self, now: Duration, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Started(key) => self.started(key, now, actions),
            Event::Ended(key, reason) => self.ended(key, reason, now, actions),
            Event::Asked(call, request) => {
                self.waiting.push_back(Waiting::Asked(call, request));
            }
            Event::Stop => self.end(End::Stopped, actions),
            Event::Woke => {}
        }
        self.advance(now, actions);
    }

    fn started(&mut self, key: Key, now: Duration, actions: &mut Vec<Action>) {
        let Some(Current::Starting(_, why)) = self.current.take_if(
            |current| matches!(current, Current::Starting(starting, _) if *starting == key),
        ) else {
            return;
        };
        if let Some(child) = self.children.get_mut(&key) {
            child.state = State::Up;
            child.since = now;
        }
        if let Why::Added(call) | Why::Asked(call) = why {
            actions.push(Action::Answer(call, Answer::Started(key)));
        }
    }

    fn ended(&mut self, key: Key, reason: Term, now: Duration, actions: &mut Vec<Action>) {
        match &self.current {
            Some(Current::Starting(starting, why)) if *starting == key => {
                let why = *why;
                self.current = None;
                self.not_started(key, why, reason, actions);
            }
            Some(Current::Stopping { key: stopping, .. }) if *stopping == key => {
                self.current = None;
                self.set(key, State::Down);
            }
            _ => {
                let longest = self.settings.backoff.longest();
                let Some(child) = self.children.get_mut(&key) else {
                    return;
                };
                if child.state != State::Up {
                    return;
                }
                child.state = State::Ended;
                // Reset the backoff once the child has run for the maximum delay.
                if now.saturating_sub(child.since) >= longest {
                    child.pauses = 0;
                    child.pause = Duration::ZERO;
                }
                let ended = Waiting::Ended(key, child.lives, reason);
                self.waiting.push_back(ended);
            }
        }
    }

    fn not_started(&mut self, key: Key, why: Why, reason: Term, actions: &mut Vec<Action>) {
        match why {
            Why::First => {
                self.set(key, State::Down);
                self.end(End::Failed(key, reason), actions);
            }
            Why::Restart => {
                // The remaining starts of the plan must wait as well.
                self.plan.clear();
                self.set(key, State::Restarting);
                self.waiting.push_back(Waiting::Again(key));
            }
            Why::Added(call) => {
                self.children.remove(&key);
                actions.push(Action::Forget(key));
                actions.push(Action::Answer(call, Answer::Failed(reason)));
            }
            Why::Asked(call) => {
                self.set(key, State::Down);
                actions.push(Action::Answer(call, Answer::Failed(reason)));
            }
            Why::Conflict => self.set(key, State::Down),
        }
    }

    /// Abandons the plan and stops all children in reverse start order.
    fn end(&mut self, end: End, actions: &mut Vec<Action>) {
        if self.ending {
            return;
        }
        self.ending = true;
        self.plan.clear();
        self.waiting.clear();
        self.armed.clear();
        if let Some(Current::Starting(key, why)) = self
            .current
            .take_if(|current| matches!(current, Current::Starting(..)))
        {
            // The child has a process, ready or not.
            self.set(key, State::Up);
            if let Why::Added(call) | Why::Asked(call) = why {
                let reason = Term::atom("shutdown");
                actions.push(Action::Answer(call, Answer::Failed(reason)));
            }
        }
        let last_first = self.children.keys().rev();
        self.plan.extend(last_first.map(|key| Step::Stop(*key)));
        self.plan.push_back(Step::End(end));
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
            } else if self.ending {
                return;
            } else if let Some(key) = self.due(now) {
                self.plan_starts(key);
            } else if let Some(waiting) = self.waiting.pop_front() {
                self.resume(waiting, now, actions);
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
        match step {
            Step::Start(key, why) => {
                if let Some(child) = self.children.get_mut(&key) {
                    child.state = State::Starting;
                    child.lives += 1;
                    self.current = Some(Current::Starting(key, why));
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
                        actions.push(Action::Shut(key));
                        Some(now.saturating_add(timeout))
                    }
                    Shutdown::Infinity => {
                        actions.push(Action::Shut(key));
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
                let pause = self
                    .children
                    .get(&key)
                    .map_or(Duration::ZERO, |child| child.pause);
                for key in self.group(key) {
                    self.set(key, State::Restarting);
                }
                // This delay supersedes any others in the restart group.
                match self.settings.strategy {
                    Strategy::OneForOne => self.disarm(key),
                    Strategy::OneForAll => self.armed.clear(),
                    Strategy::RestForOne => self.armed.retain(|(_, armed)| *armed < key),
                }
                if pause.is_zero() {
                    self.plan_starts(key);
                } else if !self.is_awaited(key) {
                    let due = now.saturating_add(pause);
                    self.armed.insert((due, key));
                    if let Some(child) = self.children.get_mut(&key) {
                        child.due = due;
                    }
                }
            }
            Step::Answer(call, answer) => actions.push(Action::Answer(call, answer)),
            Step::Ready => actions.push(Action::Ready),
            Step::End(end) => actions.push(Action::End(end)),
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
                self.plan.push_back(Step::Start(key, Why::Restart));
            }
        }
    }

    fn resume(&mut self, waiting: Waiting, now: Duration, actions: &mut Vec<Action>) {
        match waiting {
            Waiting::Ended(key, life, reason) => {
                let Some(child) = self.children.get_mut(&key) else {
                    return;
                };
                // The child may have restarted with its group since, and even exited again.
                if child.state != State::Ended || child.lives != life {
                    return;
                }
                child.state = State::Down;
                match child.rules.restart {
                    // Many children can lose their names together when a netsplit heals. That must
                    // not count toward the restart intensity.
                    Restart::Permanent if is_conflict(&reason) => {
                        self.plan.push_back(Step::Start(key, Why::Conflict));
                    }
                    Restart::Permanent => self.restart(key, now, actions),
                    Restart::Transient if !is_expected(&reason) => self.restart(key, now, actions),
                    Restart::Transient => {}
                    Restart::Temporary => self.plan.push_back(Step::Forget(key)),
                }
            }
            Waiting::Again(key) => {
                if self.state(key) == Some(State::Restarting) {
                    self.restart(key, now, actions);
                } else {
                    // The child was terminated meanwhile. Start the siblings that were waiting for
                    // it.
                    self.plan_starts(key);
                }
            }
            Waiting::Asked(call, request) => self.request(call, request, actions),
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
            return actions.push(Action::Answer(call, Answer::NotFound));
        };
        match (request, child.state) {
            (ChildRequest::Add(..), _) => self.plan.push_back(Step::Start(key, Why::Added(call))),
            (ChildRequest::Terminate(_), _) => {
                self.plan.push_back(Step::Stop(key));
                if child.rules.restart == Restart::Temporary {
                    self.plan.push_back(Step::Forget(key));
                }
                self.plan.push_back(Step::Answer(call, Answer::Done));
            }
            (ChildRequest::Restart(_), State::Down) => {
                self.plan.push_back(Step::Start(key, Why::Asked(call)));
            }
            (ChildRequest::Delete(_), State::Down) => {
                self.plan.push_back(Step::Forget(key));
                self.plan.push_back(Step::Answer(call, Answer::Done));
            }
            (_, State::Restarting) => actions.push(Action::Answer(call, Answer::Restarting)),
            (_, State::Starting | State::Up | State::Ended) => {
                actions.push(Action::Answer(call, Answer::Running));
            }
        }
    }

    /// Restarts a stopped child together with its restart group.
    fn restart(&mut self, key: Key, now: Duration, actions: &mut Vec<Action>) {
        if !self.may_restart(now) {
            return self.end(End::Intensity, actions);
        }
        if let Some(child) = self.children.get_mut(&key) {
            let backoff = self.settings.backoff;
            child.pause = backoff.pause(child.pauses, child.pause, &mut self.random);
            child.pauses = child.pauses.saturating_add(1);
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
    let why = match reason {
        Term::Tuple(elements) if is_expected(reason) => elements[1].as_tuple(),
        _ => None,
    };
    why.is_some_and(|why| why.len() == 3 && why[0].is_atom("name_conflict"))
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
