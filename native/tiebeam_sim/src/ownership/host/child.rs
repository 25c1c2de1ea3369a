//! A child's process, behind its gate.

mod drain;

use std::collections::VecDeque;
use std::mem::take;

use tiebeam_core::dynamic_supervisor::partition::{Event, Handoff};
use tiebeam_core::dynamic_supervisor::{self, CallFailure, Exit, ExitFacts, ExitReason};
use tiebeam_core::placement::release::Mode;
use tiebeam_core::shutdown::StopPlan;
use tiebeam_core::{Answer, Duration, Instant, registry};

use super::caller::{ReplyTo, Request};
use super::codec::child_id;
use super::links::WARNING;
use super::server::CHILDREN;
use super::{Caller, Flow, Message, Operation, Outcome, Pid, Process, Timer};
use crate::ownership::World;
use crate::ownership::plan::{Id, Role, pick};
use drain::Drain;

/// Backoff for a name that is taken, and for a lease that is invalid.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Maximum duration of a slow call. Longer than a caller's default timeout.
const SLOW_CALL: Duration = Duration::from_millis(6_500);

/// Maximum time until a deferred reply. Longer than a hold.
const LONG_POLL: Duration = Duration::from_millis(4_500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    Drained,
    Stopping,
}

/// A message in a child's mailbox.
#[derive(Debug, Clone, Copy)]
enum Job {
    Call(ReplyTo),
    Cast(u64),
    Work(Duration),
}

pub(crate) struct Child {
    pub(crate) pid: Pid,
    pub(crate) id: Id,
    pub(crate) runner: Pid,
    /// The fencing token, or `None` without voters.
    pub(crate) token: Option<u64>,
    pub(crate) is_suspended: bool,
    phase: Phase,
    timer: Timer,
    /// Messages that wait while the process is suspended.
    mailbox: VecDeque<Message>,
    has_state: bool,
    drain: Option<Drain>,
    /// Requests that the gate has not admitted.
    waiting: Vec<(ReplyTo, Job)>,
    /// The first one is being handled.
    admitted: VecDeque<Job>,
    /// Calls whose replies the child has deferred.
    deferred: Vec<ReplyTo>,
    /// Calls whose replies the gate has not passed on.
    handled: Vec<ReplyTo>,
    /// The exit that follows the drain, if the host stops the child on its own.
    interruption: Option<Exit>,
    exit: Option<Exit>,
    /// The exit reason that linked children get.
    reason: ExitReason<'static>,
    /// The process that this one has linked to.
    pub(super) target: Option<Pid>,
    warned_until: Instant,
}

impl Child {
    pub(super) fn spawn(
        world: &mut World,
        runner: Pid,
        id: Id,
        token: Option<u64>,
        state: Option<&[u8]>,
        casts: Vec<u64>,
    ) -> Pid {
        assert!(state.is_none_or(|state| state.len() == world.plan.state_size(id)));
        let pid = world.new_pid(runner.node);
        let child = Self {
            pid,
            id,
            runner,
            token,
            is_suspended: false,
            phase: Phase::Starting,
            timer: Timer::default(),
            mailbox: VecDeque::new(),
            waiting: Vec::new(),
            has_state: state.is_some(),
            drain: None,
            admitted: casts.into_iter().map(Job::Cast).collect(),
            deferred: Vec::new(),
            handled: Vec::new(),
            interruption: None,
            exit: None,
            reason: ExitReason::Atom("killed"),
            target: None,
            warned_until: Instant::ZERO,
        };
        world.processes.insert(pid, Process::Child(Box::new(child)));
        let delay = world.up_to(world.plan.child_delay);
        world.send_after(delay, pid, Message::Initialized);
        pid
    }

    pub(crate) fn has_lease(&self, world: &World) -> bool {
        self.token
            .is_none_or(|token| world.cluster.lease_covers(self.pid.node, token))
    }

    pub(crate) fn is_serving(&self, world: &World) -> bool {
        self.phase == Phase::Running
            && self.drain.is_none()
            && !self.is_suspended
            && self.has_lease(world)
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.admitted.is_empty()
    }

    pub(super) fn is_warned(&self, now: Instant) -> bool {
        now < self.warned_until
    }

    pub(super) fn link(&mut self, target: Pid) {
        if self.phase == Phase::Running && self.drain.is_none() {
            self.target.get_or_insert(target);
        }
    }

    pub(super) fn handle(&mut self, world: &mut World, message: Message) -> Flow {
        match message {
            Message::Timer => drop(self.timer.fires(world.now)),
            Message::Request(from, _, Request::Operation(Operation::Cast(number), _)) => {
                self.waiting.push((from, Job::Cast(number)));
            }
            Message::Request(from, ..) => self.waiting.push((from, Job::Call(from))),
            Message::Register if self.phase == Phase::Starting => {}
            Message::Register => drop(world.register(self.pid, CHILDREN, self.id)),
            Message::ServerReply(_, Answer::Registry(registry::Answer::Done)) => {}
            Message::NameLost(_) if !world.plan.is_strong() => {
                self.mailbox.push_back(Message::Interrupt(Exit::Displaced));
            }
            Message::ServerReply(..) | Message::NameLost(_) => {
                world.send_after(RETRY_DELAY, self.pid, Message::Register);
            }
            Message::LinkWarning => self.warn_links(world),
            Message::LinkExit(from, reason) if self.target == Some(from) => {
                world.counters.count("exits through links");
                let mut facts = ExitFacts::new(reason, dynamic_supervisor::Phase::Run);
                facts.is_link_warned = self.is_warned(world.now);
                (self.exit, self.reason) = (Some(facts.classify()), reason);
            }
            Message::LinkExit(..) => {}
            message => self.mailbox.push_back(message),
        }
        while !self.is_suspended
            && self.exit.is_none()
            && let Some(message) = self.mailbox.pop_front()
        {
            self.run(world, message);
        }
        self.operate_gate(world);
        if self.exit.is_some() {
            return Flow::Exit;
        }
        if !self.is_suspended {
            self.continue_drain(world);
        }
        Flow::Continue
    }

    pub(super) fn on_exit(self, world: &mut World) {
        for (from, _) in &self.waiting {
            world.reply(self.pid, *from, Outcome::Failed(CallFailure::NoReceipt));
        }
        let calls = self.admitted.iter().filter_map(|job| match job {
            Job::Call(from) => Some(from),
            _ => None,
        });
        for from in calls.chain(&self.deferred).chain(&self.handled) {
            world.reply(self.pid, *from, Outcome::Failed(CallFailure::Exited));
        }
        let casts = self.casts(0);
        match self.exit {
            // The partition keeps them until a start has succeeded.
            _ if casts.is_empty() || self.phase == Phase::Starting => {}
            Some(Exit::Normal) => world.send(self.runner, Message::CastsLeft(self.id, casts)),
            _ => world.observe_lost_casts(self.runner, self.id, &casts),
        }
        world.spread_exit(self.pid, self.reason);
        let exit = self.exit.unwrap_or(Exit::Crashed);
        self.report(world, Event::Exited(child_id(self.id), exit));
    }

    /// The casts in the mailbox, from this position on.
    fn casts(&self, start: usize) -> Vec<u64> {
        let numbers = self
            .admitted
            .iter()
            .skip(start)
            .filter_map(|job| match job {
                Job::Cast(number) => Some(*number),
                _ => None,
            });
        numbers.collect()
    }

    fn warn_links(&mut self, world: &mut World) {
        self.warned_until = world.now + WARNING;
        world.warn_links(self.pid);
    }

    fn report(&self, world: &mut World, event: Event) {
        world.send(self.runner, Message::Partition(event));
    }

    /// Runs the child's own code.
    fn run(&mut self, world: &mut World, message: Message) {
        let role = world.plan.role(self.id);
        match (message, self.phase) {
            (Message::Initialized, _)
                if self.has_state && world.faults.unreadable == Some(self.id) =>
            {
                self.exit = Some(Exit::StartFailed);
            }
            (Message::Initialized, _) => match world.faults.start_failure(self.pid.node, role) {
                Some(exit) => self.exit = Some(exit),
                None => {
                    self.phase = Phase::Running;
                    let (id, hands_off) = (child_id(self.id), role.has_handoff());
                    self.report(world, Event::Started { id, hands_off });
                    self.begin_job(world);
                }
            },
            (Message::Handled, _) => self.finish_job(world),
            (Message::Work(duration), Phase::Running) => self.admit(world, Job::Work(duration)),
            (Message::Answer(from), _) => {
                if let Some(index) = self.deferred.iter().position(|it| *it == from) {
                    self.handled.push(self.deferred.remove(index));
                    self.on_progress(world, Some(from));
                }
            }
            (Message::Drain(mode), Phase::Running) => self.begin_drain(world, mode),
            (Message::Admit, Phase::Drained) => {
                self.phase = Phase::Running;
                self.report(world, Event::Drained(child_id(self.id), Handoff::Kept));
            }
            (Message::Encoded(hold), _) => self.on_encoded(world, hold),
            (Message::Interrupt(exit), Phase::Running) => {
                self.interruption.get_or_insert(exit);
                self.begin_drain(world, Mode::Stop(StopPlan::default()));
            }
            (Message::Stop, Phase::Running | Phase::Drained) => {
                self.stop(world, self.interruption.unwrap_or(Exit::Shutdown));
            }
            (Message::Exit(exit), Phase::Running) => self.exit_spontaneously(world, exit),
            (Message::Exit(exit), Phase::Stopping) if exit != Exit::Normal => {
                (self.exit, self.reason) = (Some(exit), ExitReason::Atom("shutdown"));
            }
            (
                Message::Drain(_)
                | Message::Admit
                | Message::Work(_)
                | Message::Interrupt(_)
                | Message::Stop
                | Message::Exit(_),
                _,
            ) => {}
            (other, _) => unreachable!("unexpected message for a child: {other:?}"),
        }
    }

    fn exit_spontaneously(&mut self, world: &mut World, exit: Exit) {
        self.exit = Some(exit);
        world.observe_own_exit(self, exit);
    }

    fn admit(&mut self, world: &mut World, job: Job) {
        self.admitted.push_back(job);
        if self.admitted.len() == 1 {
            self.begin_job(world);
        }
    }

    fn finish_job(&mut self, world: &mut World) {
        let role = world.plan.role(self.id);
        let job = self.admitted.pop_front().expect("a callback has run");
        match job {
            Job::Call(from) if role == Role::Polled => {
                world.counters.count("deferred replies");
                self.deferred.push(from);
                let delay = world.up_to(LONG_POLL);
                world.send_after(delay, self.pid, Message::Answer(from));
            }
            Job::Call(from) => {
                world.check_cart_write(self.id, self.pid);
                self.handled.push(from);
            }
            Job::Cast(number) => world.check_cast(self.id, number),
            Job::Work(_) => {}
        }
        self.on_progress(world, None);
        // A job finishes regardless of the casts in its mailbox.
        let has_calls = self.admitted.len() > self.casts(0).len();
        if role == Role::Job && matches!(job, Job::Call(_)) && !has_calls {
            self.exit_spontaneously(world, Exit::Normal);
        } else {
            self.begin_job(world);
        }
    }

    fn begin_job(&self, world: &mut World) {
        let duration = match (self.admitted.front(), world.plan.role(self.id)) {
            (None, _) => return,
            (Some(Job::Work(duration)), _) => *duration,
            (_, Role::Job) if world.plan.has_casts() => world.up_to(Duration::from_secs(1)),
            (_, Role::Nested) => {
                let servers = world.plan.ids(|role| role == Role::Server);
                let id = pick(&mut world.random, &servers);
                world.counters.count("nested calls");
                return Caller::spawn(world, self.pid.node, id, Operation::Call, Some(self.pid));
            }
            (_, Role::Slow) => world.up_to(SLOW_CALL),
            _ => world.up_to(Duration::from_millis(5)),
        };
        world.send_after(duration, self.pid, Message::Handled);
    }

    fn operate_gate(&mut self, world: &mut World) {
        if !self.has_lease(world) {
            if !self.is_suspended {
                self.timer
                    .set(world, self.pid, Some(world.now + RETRY_DELAY));
            }
            return;
        }
        for from in take(&mut self.handled) {
            world.check_owner(self.pid, self.id);
            world.reply(self.pid, from, Outcome::Replied);
        }
        let is_held = self.drain.as_ref().is_some_and(Drain::is_holding);
        if self.phase == Phase::Running && !is_held && !self.is_suspended && self.exit.is_none() {
            for (from, job) in take(&mut self.waiting) {
                if let Job::Cast(number) = job {
                    world.history.casts.on_accept(self.id, number);
                    world.reply(self.pid, from, Outcome::Replied);
                }
                self.admit(world, job);
            }
        }
    }

    fn stop(&mut self, world: &mut World, exit: Exit) {
        (self.phase, self.drain) = (Phase::Stopping, None);
        let delay = world.up_to(world.plan.child_delay);
        world.send_after(delay, self.pid, Message::Exit(exit));
    }
}
