//! A child's process, behind its gate.

use std::collections::VecDeque;
use std::mem::take;

use tiebeam_core::dynamic_supervisor::partition::{Event, Handoff};
use tiebeam_core::dynamic_supervisor::{self, CallFailure, Exit, ExitFacts, ExitReason};
use tiebeam_core::{Answer, Duration, Instant, registry};

use super::caller::ReplyTo;
use super::codec::{child_id, encode_state};
use super::links::WARNING;
use super::server::CHILDREN;
use super::{Caller, Flow, Message, Operation, Outcome, Pid, Process, Timer};
use crate::ownership::World;
use crate::ownership::plan::{Id, Role, pick};

/// Backoff for a name that is taken, and for a lease that is invalid.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Maximum duration of a slow call. Longer than a caller's timeout, and shorter than the time that
/// a release waits for a busy child.
const SLOW_CALL: Duration = Duration::from_millis(6_500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    Draining,
    Drained,
    Stopping,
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
    /// Calls that the gate has not admitted.
    waiting: Vec<ReplyTo>,
    /// Admitted calls. The first one is being handled.
    admitted: VecDeque<ReplyTo>,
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
    pub(super) fn spawn(world: &mut World, runner: Pid, id: Id, token: Option<u64>) -> Pid {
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
            admitted: VecDeque::new(),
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
        self.phase == Phase::Running && !self.is_suspended && self.has_lease(world)
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.admitted.is_empty()
    }

    pub(super) fn is_warned(&self, now: Instant) -> bool {
        now < self.warned_until
    }

    pub(super) fn link(&mut self, target: Pid) {
        if self.phase == Phase::Running {
            self.target.get_or_insert(target);
        }
    }

    pub(super) fn handle(&mut self, world: &mut World, message: Message) -> Flow {
        match message {
            Message::Timer => drop(self.timer.fires(world.now)),
            Message::Request(from, ..) => self.waiting.push(from),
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
        if self.phase == Phase::Draining
            && !self.is_suspended
            && !self.is_busy()
            && self.handled.is_empty()
        {
            self.hand_off(world);
        }
        Flow::Continue
    }

    pub(super) fn on_exit(self, world: &mut World) {
        for from in &self.waiting {
            world.reply(self.pid, *from, Outcome::Failed(CallFailure::NoReceipt));
        }
        for from in self.admitted.iter().chain(&self.handled) {
            world.reply(self.pid, *from, Outcome::Failed(CallFailure::Exited));
        }
        world.spread_exit(self.pid, self.reason);
        let exit = self.exit.unwrap_or(Exit::Crashed);
        self.report(world, Event::Exited(child_id(self.id), exit));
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
            (Message::Initialized, _) => match world.faults.start_failure(self.pid.node, role) {
                Some(exit) => self.exit = Some(exit),
                None => {
                    self.phase = Phase::Running;
                    let (id, hands_off) = (child_id(self.id), role.has_handoff());
                    self.report(world, Event::Started { id, hands_off });
                }
            },
            (Message::Handled, _) => {
                world.check_cart_write(self.id, self.pid);
                self.handled.extend(self.admitted.pop_front());
                if self.is_busy() {
                    self.begin_call(world);
                } else if role == Role::Job {
                    self.exit_spontaneously(world, Exit::Normal);
                }
            }
            (Message::Drain, Phase::Running) => self.phase = Phase::Draining,
            (Message::Interrupt(exit), Phase::Running) => {
                (self.phase, self.interruption) = (Phase::Draining, Some(exit));
            }
            (Message::Stop, Phase::Running | Phase::Draining | Phase::Drained) => {
                self.stop(world, self.interruption.unwrap_or(Exit::Shutdown));
            }
            (Message::Exit(exit), Phase::Running | Phase::Draining) => {
                self.exit_spontaneously(world, exit)
            }
            (Message::Exit(exit), Phase::Stopping) if exit != Exit::Normal => {
                (self.exit, self.reason) = (Some(exit), ExitReason::Atom("shutdown"));
            }
            (Message::Drain | Message::Interrupt(_) | Message::Stop | Message::Exit(_), _) => {}
            (other, _) => unreachable!("unexpected message for a child: {other:?}"),
        }
    }

    fn exit_spontaneously(&mut self, world: &mut World, exit: Exit) {
        self.exit = Some(exit);
        world.observe_own_exit(self, exit);
    }

    fn begin_call(&self, world: &mut World) {
        let duration = match world.plan.role(self.id) {
            Role::Nested => {
                let servers = world.plan.ids(|role| role == Role::Server);
                let id = pick(&mut world.random, &servers);
                world.counters.count("nested calls");
                return Caller::spawn(world, self.pid.node, id, Operation::Call, Some(self.pid));
            }
            Role::Slow => world.up_to(SLOW_CALL),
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
        if self.phase == Phase::Running && !self.is_suspended && self.exit.is_none() {
            for from in take(&mut self.waiting) {
                self.admitted.push_back(from);
                if self.admitted.len() == 1 {
                    self.begin_call(world);
                }
            }
        }
    }

    fn hand_off(&mut self, world: &mut World) {
        let handoff = match world.plan.role(self.id).has_handoff() {
            true => Handoff::State(encode_state(&world.plan, self.pid)),
            false => Handoff::Stateless,
        };
        self.phase = Phase::Drained;
        self.report(world, Event::Drained(child_id(self.id), handoff));
        if let Some(exit) = self.interruption {
            self.warn_links(world);
            self.stop(world, exit);
        }
    }

    fn stop(&mut self, world: &mut World, exit: Exit) {
        self.phase = Phase::Stopping;
        let delay = world.up_to(world.plan.child_delay);
        world.send_after(delay, self.pid, Message::Exit(exit));
    }
}
