//! A process that makes one request, and retries it while it has certainly had no effect.

use tiebeam_core::dynamic_supervisor::partition::{Reply, Ticket};
use tiebeam_core::dynamic_supervisor::{CallFailure, retry_delay};
use tiebeam_core::{Duration, Instant, Status};

use super::{Flow, Message, Pid, Process};
use crate::ownership::World;
use crate::ownership::plan::{Id, Role};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a call to a slow child, and of a start or termination, which outlasts a failover.
const SLOW_TIMEOUT: Duration = Duration::from_secs(12);

/// Timeout of one attempt to locate a child. The owner may be paused, and about to be replaced.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a caller checks whether the owner has been replaced.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Start,
    Terminate,
    Discard,
    Call,
    /// With a number that grows from cast to cast.
    Cast(u64),
}

impl Operation {
    /// Whether it is for the child's process, rather than for its partition.
    pub(crate) fn is_for_child(self) -> bool {
        matches!(self, Self::Call | Self::Cast(_))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The child has handled the call, or its gate has accepted the cast.
    Replied,
    Located(Pid),
    Partition(Reply),
    Failed(CallFailure),
    TimedOut,
}

/// What a caller sends.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Request {
    Ticket,
    /// With a ticket and its validity, unless it is a call or the owner is local.
    Operation(Operation, Option<(Ticket, Duration)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplyTo {
    pub(crate) caller: Pid,
    pub(super) attempt: u32,
}

#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) pid: Pid,
    pub(crate) id: Id,
    pub(crate) operation: Operation,
    /// The child that waits for this call.
    parent: Option<Pid>,
    deadline: Instant,
    attempt: u32,
    /// The process that has the request.
    target: Option<Pid>,
    /// Whether the current attempt only locates the child or fetches a ticket.
    is_locating: bool,
    sent: Instant,
    /// When the current attempt expires, if it has a ticket.
    expiry: Option<Instant>,
}

impl Caller {
    pub(crate) fn spawn(
        world: &mut World,
        node: usize,
        id: Id,
        operation: Operation,
        parent: Option<Pid>,
    ) {
        let pid = world.new_pid(node);
        let is_slow = matches!(world.plan.role(id), Role::Slow | Role::Polled);
        let timeout = match is_slow || !operation.is_for_child() {
            true => SLOW_TIMEOUT,
            false => TIMEOUT,
        };
        let caller = Self {
            pid,
            id,
            operation,
            parent,
            deadline: world.now + timeout,
            attempt: 0,
            target: None,
            is_locating: false,
            sent: world.now,
            expiry: None,
        };
        world
            .processes
            .insert(pid, Process::Caller(Box::new(caller)));
        // A child works for a while before it calls another.
        let delay = parent.map_or(Duration::ZERO, |_| world.up_to(Duration::from_millis(300)));
        world.send_after(delay, pid, Message::Timer);
    }

    pub(super) fn handle(&mut self, world: &mut World, message: Message) -> Flow {
        let outcome = match message {
            Message::Timer if world.now >= self.deadline => Outcome::TimedOut,
            Message::Timer => return self.lookup(world),
            Message::Reply { attempt, outcome } if attempt == self.attempt => outcome,
            Message::Timeout { attempt } if attempt == self.attempt => Outcome::TimedOut,
            Message::Check { attempt } if attempt == self.attempt => return self.check(world),
            Message::Connection { peer, is_up: false }
                if self.target.is_some_and(|pid| pid.node == peer) =>
            {
                Outcome::Failed(CallFailure::Disconnected)
            }
            _ => return Flow::Continue,
        };
        match outcome {
            Outcome::Located(child) if world.cluster.is_linked(self.pid.node, child.node) => self
                .send(
                    world,
                    child,
                    Request::Operation(self.operation, None),
                    false,
                ),
            Outcome::Partition(Reply::Ticket(ticket)) => {
                let remaining = self.deadline.since(world.now);
                let validity = Ticket::validity(world.now.since(self.sent), remaining);
                let request = Request::Operation(self.operation, Some((ticket, validity)));
                self.send(world, self.target.expect("it has replied"), request, false)
            }
            Outcome::Located(_) | Outcome::Partition(Reply::NotOwner | Reply::Restarting) => {
                self.retry(world)
            }
            Outcome::Failed(failure) if failure.is_retryable() => self.retry(world),
            Outcome::Failed(_) | Outcome::TimedOut if self.is_locating => self.retry(world),
            // The outcome is unknown, so the application tries again.
            Outcome::Failed(CallFailure::Disconnected)
                if self.expiry.is_some_and(|expiry| expiry <= world.now) =>
            {
                self.abandon(world)
            }
            outcome => {
                world.check_outcome(self, &outcome);
                if let Some(parent) = self.parent {
                    world.send(parent, Message::Handled);
                }
                Flow::Exit
            }
        }
    }

    fn lookup(&mut self, world: &mut World) -> Flow {
        let tables = &world.nodes[self.pid.node].tables;
        let is_call = self.operation.is_for_child();
        let is_connected = |pid: &Pid| world.cluster.is_linked(self.pid.node, pid.node);
        let child = tables
            .names
            .children
            .get(&self.id)
            .copied()
            .filter(is_connected);
        let manager = tables.holder(world.plan.slot(self.id)).filter(is_connected);
        let request = Request::Operation(self.operation, None);
        match (child, manager) {
            (Some(child), _) if is_call => self.send(world, child, request, false),
            (_, Some(manager)) if is_call || manager.node == self.pid.node => {
                self.send(world, manager, request, is_call)
            }
            (_, Some(manager)) => self.send(world, manager, Request::Ticket, true),
            _ => self.retry(world),
        }
    }

    /// A start or a termination has no timeout once it is sent, which exposes a missing reply.
    fn send(
        &mut self,
        world: &mut World,
        target: Pid,
        request: Request,
        is_locating: bool,
    ) -> Flow {
        self.attempt += 1;
        (self.target, self.is_locating, self.sent) = (Some(target), is_locating, world.now);
        self.expiry = match request {
            Request::Operation(_, Some((_, validity))) => Some(world.now + validity),
            _ => None,
        };
        let (caller, attempt) = (self.pid, self.attempt);
        let message = Message::Request(ReplyTo { caller, attempt }, self.id, request);
        world.send_from(caller.node, target, message);
        let (delay, message) = match request {
            Request::Ticket => (CHECK_INTERVAL, Message::Check { attempt }),
            Request::Operation(_, Some((_, validity))) => (validity, Message::Check { attempt }),
            Request::Operation(..) if is_locating => (LOCATE_TIMEOUT, Message::Timeout { attempt }),
            Request::Operation(operation, _) if operation.is_for_child() => {
                (self.deadline.since(world.now), Message::Timeout { attempt })
            }
            Request::Operation(..) => return Flow::Continue,
        };
        world.send_after(delay, caller, message);
        Flow::Continue
    }

    /// Sends the request to the successor of an owner that does not respond.
    fn check(&mut self, world: &mut World) -> Flow {
        let (caller, attempt) = (self.pid, self.attempt);
        let owner = self.target.expect("a request is pending");
        let core = world.cluster.core(caller.node);
        let member = core.and_then(|core| {
            core.members()
                .find(|member| member.node == crate::node(owner.node))
        });
        let holder = world.nodes[caller.node]
            .tables
            .holder(world.plan.slot(self.id));
        if member.is_some_and(|member| member.status == Status::Alive)
            || holder.is_none_or(|holder| holder == owner)
        {
            world.send_after(CHECK_INTERVAL, caller, Message::Check { attempt });
            return Flow::Continue;
        }
        self.abandon(world)
    }

    fn abandon(&mut self, world: &mut World) -> Flow {
        let (caller, attempt) = (self.pid, self.attempt);
        world
            .history
            .requests
            .on_abandon(ReplyTo { caller, attempt });
        self.retry(world)
    }

    /// After the first attempts, the backoff is longer than a real caller's, to save CPU time.
    fn retry(&mut self, world: &mut World) -> Flow {
        let delay = retry_delay(self.attempt.min(8)).times(u64::from(1 + self.attempt / 8));
        world.send_after(delay, self.pid, Message::Timer);
        self.attempt += 1;
        (self.target, self.is_locating) = (None, false);
        Flow::Continue
    }
}

impl World {
    pub(super) fn reply(&mut self, from: Pid, to: ReplyTo, outcome: Outcome) {
        let ReplyTo { caller, attempt } = to;
        self.send_from(from.node, caller, Message::Reply { attempt, outcome });
    }
}
