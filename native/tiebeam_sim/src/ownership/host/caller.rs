//! A process that makes one request, and retries it while it has certainly had no effect.

use tiebeam_core::placement::supervision::partition::Reply;
use tiebeam_core::placement::supervision::{CallFailure, retry_delay};
use tiebeam_core::{Duration, Instant};

use super::{Flow, Message, Pid, Process};
use crate::ownership::World;
use crate::ownership::plan::{Id, Role};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a call to a slow child.
const SLOW_TIMEOUT: Duration = Duration::from_secs(12);

/// Timeout of one attempt to locate a child. The owner may be paused, and about to be replaced.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Start,
    Terminate,
    Call,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The child has handled the call.
    Replied,
    Located(Pid),
    Partition(Reply),
    Failed(CallFailure),
    TimedOut,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyTo {
    caller: Pid,
    attempt: u32,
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
    is_locating: bool,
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
        let timeout = match world.plan.role(id) {
            Role::Slow => SLOW_TIMEOUT,
            _ => TIMEOUT,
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
            Message::Connection { peer, is_up: false }
                if self.target.is_some_and(|pid| pid.node == peer) =>
            {
                Outcome::Failed(CallFailure::Disconnected)
            }
            _ => return Flow::Continue,
        };
        match outcome {
            Outcome::Located(child) if world.cluster.is_linked(self.pid.node, child.node) => {
                self.send(world, child, false)
            }
            Outcome::Located(_) | Outcome::Partition(Reply::NotOwner | Reply::Restarting) => {
                self.retry(world)
            }
            Outcome::Failed(failure) if failure.is_retryable() => self.retry(world),
            Outcome::Failed(_) | Outcome::TimedOut if self.is_locating => self.retry(world),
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
        let is_call = self.operation == Operation::Call;
        let is_connected = |pid: &Pid| world.cluster.is_linked(self.pid.node, pid.node);
        let child = tables
            .names
            .children
            .get(&self.id)
            .copied()
            .filter(is_connected);
        let manager = tables.holder(world.plan.slot(self.id)).filter(is_connected);
        match (child, manager) {
            (Some(child), _) if is_call => self.send(world, child, false),
            (_, Some(manager)) => self.send(world, manager, is_call),
            _ => self.retry(world),
        }
    }

    /// A start or a termination has no timeout once it is sent, which exposes a missing reply.
    fn send(&mut self, world: &mut World, target: Pid, is_locating: bool) -> Flow {
        self.attempt += 1;
        (self.target, self.is_locating) = (Some(target), is_locating);
        let (caller, attempt) = (self.pid, self.attempt);
        let request = Message::Request(ReplyTo { caller, attempt }, self.id, self.operation);
        world.send_from(caller.node, target, request);
        if self.operation == Operation::Call {
            let timeout = match is_locating {
                true => LOCATE_TIMEOUT,
                false => self.deadline.since(world.now),
            };
            world.send_after(timeout, caller, Message::Timeout { attempt });
        }
        Flow::Continue
    }

    /// After the first attempts, the backoff is longer than a real caller's, to save CPU time.
    fn retry(&mut self, world: &mut World) -> Flow {
        let delay = retry_delay(self.attempt).times(u64::from(1 + self.attempt / 8));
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
