//! A supervisor as a pure machine: events of the children go in, and actions come out.
//!
//! The machine works through one plan at a time, as OTP's `supervisor` does: to restart a group, it stops children in the
//! reverse order of their start, one after the other, and starts them in order. Events wait meanwhile. Only the pause before
//! a restart is no part of a plan: the machine handles other children during it.
//!
//! Source: *OTP Design Principles*, "Supervisor Behaviour", and `supervisor(3)`; the pauses are not OTP's.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tiebeam_core::Random;
use tiebeam_wire::Term;

use super::spec::{Restart, Shutdown, Strategy};
use crate::resilience::Backoff;

/// The key of a child. Keys follow the order of the first starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Key(pub(super) u64);

/// The id of a request that waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct CallId(pub(super) u64);

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) strategy: Strategy,
    /// The number of restarts that may be made within `period`.
    pub(super) intensity: u32,
    pub(super) period: Duration,
    pub(super) backoff: Backoff,
}

/// The rules of a child that the machine must know.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) restart: Restart,
    pub(super) shutdown: Shutdown,
}

/// An event for the machine.
#[derive(Debug)]
pub(super) enum Event {
    /// The child that was being started is ready.
    Started(Key),
    /// The process of a child has ended, for this reason, before it was ready or after.
    Ended(Key, Term),
    Asked(CallId, ChildRequest),
    /// The supervisor was told to end.
    Stop,
    Woke,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ChildRequest {
    /// Adds a new child, last in order. Its key must be higher than all before.
    Add(Key, Rules),
    Terminate(Key),
    Restart(Key),
    Delete(Key),
}

/// An action for the driver. Actions must be carried out in order.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Starts the process of a child; [`Event::Started`] or [`Event::Ended`] follows.
    Start(Key),
    /// Sends the exit signal `shutdown` to a child; [`Event::Ended`] follows.
    Shut(Key),
    /// Sends the exit signal `kill` to a child; [`Event::Ended`] follows.
    Kill(Key),
    /// Forgets a child that the machine has removed.
    Forget(Key),
    Answer(CallId, Answer),
    /// The supervisor is ready: all first children are started.
    Ready,
    /// Ends the supervisor: all its children have ended.
    End(End),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Answer {
    Done,
    Started(Key),
    /// The child ended before it was ready, for this reason.
    Failed(Term),
    Running,
    Restarting,
    NotFound,
}

/// The reason why a supervisor ends.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum End {
    /// The supervisor was told to end.
    Stopped,
    /// The children needed more restarts than the intensity allows.
    Intensity,
    /// A first child was not started, for this reason.
    Failed(Key, Term),
}

/// The state of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The child does not run, and no start is planned.
    Down,
    /// The child does not run, and will be started.
    Restarting,
    Starting,
    Up,
    /// The child has ended, and its end waits for its turn.
    Ended,
}

#[derive(Debug)]
struct Child {
    rules: Rules,
    state: State,
    /// The number of times that the child was started.
    lives: u64,
    /// The time when the child was last ready.
    since: Duration,
    /// The number of pauses in a row.
    pauses: u32,
    pause: Duration,
    /// The time when the last pause ends or ended.
    due: Duration,
}

#[derive(Debug)]
enum Step {
    Start(Key, Why),
    Stop(Key),
    /// Removes a child that has ended.
    Forget(Key),
    /// Starts the group of this child after the pause.
    Arm(Key),
    Answer(CallId, Answer),
    Ready,
    End(End),
}

/// The reason for starting a child, which decides what a failure leads to.
#[derive(Clone, Copy, Debug)]
enum Why {
    First,
    Restart,
    Added(CallId),
    Asked(CallId),
    /// The child lost its name, and starts again to see whether the name is free. A failure leads to nothing.
    Conflict,
}

/// The step of the plan that the machine waits for.
#[derive(Debug)]
enum Current {
    Starting(Key, Why),
    Stopping {
        key: Key,
        /// The time when the child is killed.
        deadline: Option<Duration>,
    },
}

/// An event that waits until the plan is done.
#[derive(Debug)]
enum Waiting {
    /// A child has ended in this one of its lives.
    Ended(Key, u64, Term),
    /// A restart has failed.
    Again(Key),
    Asked(CallId, ChildRequest),
}

/// The machine. Times are measured from some origin, and never go back.
#[derive(Debug)]
pub(super) struct Machine {
    settings: Settings,
    random: Random,
    children: BTreeMap<Key, Child>,
    plan: VecDeque<Step>,
    current: Option<Current>,
    waiting: VecDeque<Waiting>,
    /// The restarts that wait for the end of a pause.
    armed: BTreeSet<(Duration, Key)>,
    /// The times of restarts within the last period.
    restarts: VecDeque<Duration>,
    ending: bool,
}

impl Machine {
    /// Creates the machine with its first children. The first step starts them.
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

    /// The number of requests and ends that wait for their turn.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The time to step with [`Event::Woke`] if no other event comes before. Early or late is safe.
    pub(super) fn deadline(&self) -> Option<Duration> {
        match &self.current {
            Some(Current::Stopping { deadline, .. }) => *deadline,
            Some(Current::Starting(..)) => None,
            None => self.armed.first().map(|(at, _)| *at),
        }
    }

    /// Handles an event, and appends the actions to carry out, in order.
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
                // A child that ran for as long as the longest pause counts as well again.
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
                // The starts that would have followed this one must wait, too.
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

    /// Drops the plan and stops all children, the last one first.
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

    /// Goes through the plan until a step has to be waited for.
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

    /// The child whose pause before a restart is over, if there is one.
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
                // The group waits for this pause alone.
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

    /// Cancels the pause before the restart of this child.
    fn disarm(&mut self, key: Key) {
        if let Some(child) = self.children.get(&key) {
            self.armed.remove(&(child.due, key));
        }
    }

    /// Whether a restart that waits for its pause or its turn starts this child as well.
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

    /// Plans the starts of the children in this child's group that wait for it, in order.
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
                // The child may have been started again as part of a group, and even have ended again.
                if child.state != State::Ended || child.lives != life {
                    return;
                }
                child.state = State::Down;
                match child.rules.restart {
                    // Children may lose many names at once, when a partition heals. That must not use up the restarts.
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
                    // The child was terminated meanwhile. The children that were to start after it are started now.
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
        // A new child is added only when its turn has come, because a restart of its group would start it, too.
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

    /// Restarts a child that does not run, together with its group.
    fn restart(&mut self, key: Key, now: Duration, actions: &mut Vec<Action>) {
        if !self.may_restart(now) {
            return self.end(End::Intensity, actions);
        }
        if let Some(child) = self.children.get_mut(&key) {
            let backoff = self.settings.backoff;
            child.pause = backoff.pause(child.pauses, child.pause, &mut self.random);
            child.pauses = child.pauses.saturating_add(1);
        }
        // Temporary children are not started again: a restart of their group ends them for good.
        for other in self.group(key).into_iter().rev() {
            self.plan.push_back(Step::Stop(other));
            let child = self.children.get(&other);
            if child.is_some_and(|child| child.rules.restart == Restart::Temporary) {
                self.plan.push_back(Step::Forget(other));
            }
        }
        self.plan.push_back(Step::Arm(key));
    }

    /// Counts a restart. Returns false if the intensity does not allow it.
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

    /// The children that are restarted with this one, in order, itself included.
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

/// Whether a transient child that ends for this reason has done its work: `normal`, `shutdown`, `{shutdown, _}`.
pub(crate) fn is_expected(reason: &Term) -> bool {
    match reason {
        Term::Atom(reason) => *reason == "normal" || *reason == "shutdown",
        Term::Tuple(elements) => elements.len() == 2 && elements[0].is_atom("shutdown"),
        _ => false,
    }
}

/// Whether a child was ended because it lost its name: `{shutdown, {name_conflict, _, _}}`.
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
