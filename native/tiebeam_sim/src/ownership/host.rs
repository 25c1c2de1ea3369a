//! The simulated host. As on a real node, each state machine runs in a process of its own, so their
//! steps interleave. The processes perform effects, and make no decisions.

mod caller;
mod child;
mod codec;
mod holder;
mod links;
mod manager;
mod message;
mod node;
mod replica;
mod runner;
mod server;
mod store;
mod witness;
mod worker;

pub(super) use caller::{Caller, Operation, Outcome, ReplyTo};
pub(super) use child::Child;
pub(super) use codec::{Key, Pid, decode_number, new_spec, whole_states};
pub(super) use holder::{Holder, NAMES};
pub(super) use message::Message;
pub(super) use node::{Node, Status};
pub(super) use worker::Worker;

use tiebeam_core::dynamic_supervisor::CallFailure;
use tiebeam_core::dynamic_supervisor::partition::StoreReply;
use tiebeam_core::{Event, Instant};

use super::World;
use manager::Manager;
use replica::ReplicaProcess;
use runner::Runner;

pub(super) enum Process {
    Manager(Box<Manager>),
    Runner(Box<Runner>),
    Worker(Box<Worker>),
    Replica(Box<ReplicaProcess>),
    Child(Box<Child>),
    Caller(Box<Caller>),
    Holder(Box<Holder>),
}

/// Whether a process keeps running after a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flow {
    Continue,
    Exit,
}

/// Sends [`Message::Timer`] at a state machine's deadline.
#[derive(Debug, Default)]
struct Timer(Option<Instant>);

impl Timer {
    fn set(&mut self, world: &mut World, pid: Pid, deadline: Option<Instant>) {
        if let Some(deadline) = deadline
            && self.0.is_none_or(|pending| deadline < pending)
        {
            self.0 = Some(deadline);
            world.send_after(deadline.since(world.now), pid, Message::Timer);
        }
    }

    /// Whether the message is from the current timer, rather than one that was replaced.
    fn fires(&mut self, now: Instant) -> bool {
        self.0.take_if(|pending| *pending <= now).is_some()
    }
}

impl World {
    pub(super) fn new_pid(&mut self, node: usize) -> Pid {
        let id = self.next_id();
        Pid { node, id }
    }

    pub(super) fn deliver(&mut self, to: Pid, message: Message) {
        let node = &self.nodes[to.node];
        if node.server == Some(to) {
            return self.handle_server_message(to.node, message);
        }
        if node.application == Some(to) {
            return self.handle_application_message(to.node, message);
        }
        let Some(mut process) = self.processes.remove(&to) else {
            match message {
                Message::Request(from, ..) => {
                    self.reply(to, from, Outcome::Failed(CallFailure::NotDelivered))
                }
                Message::Store { runner, .. } => {
                    self.send(runner, Message::Stored(StoreReply::Unavailable))
                }
                _ => {}
            }
            return;
        };
        let flow = match &mut process {
            Process::Manager(manager) => manager.handle(self, message),
            Process::Runner(runner) => runner.handle(self, message),
            Process::Worker(worker) => worker.handle(self, message),
            Process::Replica(replica) => replica.handle(self, message),
            Process::Child(child) => child.handle(self, message),
            Process::Caller(caller) => caller.handle(self, message),
            Process::Holder(holder) => holder.handle(self, message),
        };
        match flow {
            Flow::Continue => drop(self.processes.insert(to, process)),
            Flow::Exit => self.on_exit(to, process),
        }
    }

    /// Kills a process and its descendants.
    pub(super) fn kill(&mut self, pid: Pid) {
        if let Some(mut process) = self.processes.remove(&pid) {
            if let Process::Runner(runner) = &mut process {
                runner.fail_requests(self);
            }
            self.on_exit(pid, process);
        }
    }

    fn on_exit(&mut self, pid: Pid, process: Process) {
        match process {
            Process::Manager(manager) => manager.on_exit(self),
            Process::Runner(runner) => runner.on_exit(self),
            Process::Worker(worker) => worker.on_exit(self),
            Process::Replica(replica) => replica.on_exit(self),
            Process::Child(child) => child.on_exit(self),
            Process::Holder(_) => self.supervise(pid.node),
            Process::Caller(_) => return,
        }
        self.notify_server(pid.node, Event::Exited { pid: pid.encode() });
    }

    /// The processes of a node that match.
    pub(super) fn pids(&self, node: usize, matches: impl Fn(&Process) -> bool) -> Vec<Pid> {
        let local = self.processes.iter().filter(|(pid, _)| pid.node == node);
        let matching = local.filter(|(_, process)| matches(process));
        matching.map(|(pid, _)| *pid).collect()
    }

    pub(super) fn runners(&self, node: usize) -> Vec<Pid> {
        self.pids(node, |process| {
            matches!(process, Process::Runner(_) | Process::Worker(_))
        })
    }

    pub(super) fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.processes.values().filter_map(|process| match process {
            Process::Worker(worker) => Some(&**worker),
            _ => None,
        })
    }

    pub(super) fn children(&self) -> impl Iterator<Item = &Child> {
        self.processes.values().filter_map(|process| match process {
            Process::Child(child) => Some(&**child),
            _ => None,
        })
    }

    pub(super) fn callers(&self) -> impl Iterator<Item = &Caller> {
        self.processes.values().filter_map(|process| match process {
            Process::Caller(caller) => Some(&**caller),
            _ => None,
        })
    }

    pub(super) fn name_holders(&self) -> impl Iterator<Item = &Holder> {
        self.processes.values().filter_map(|process| match process {
            Process::Holder(holder) => Some(&**holder),
            _ => None,
        })
    }

    pub(super) fn on_connection(&mut self, node: usize, peer: usize, is_up: bool) {
        self.trace(format_args!("n{node} connected to n{peer}: {is_up}"));
        if !is_up {
            self.break_links(node, peer);
        }
        let monitors = |process: &Process| {
            matches!(
                process,
                Process::Caller(_) | Process::Replica(_) | Process::Runner(_)
            )
        };
        for pid in self.pids(node, monitors) {
            self.send(pid, Message::Connection { peer, is_up });
        }
    }
}
