//! The application: calls, starts and terminates children, and writes keys of its own.

use std::collections::VecDeque;

use tiebeam_core::dynamic_supervisor::{Exit, Restart};
use tiebeam_core::raft::fsm::Expect;
use tiebeam_core::raft::group::{self, Command, RequestOptions};
use tiebeam_core::{Answer, Duration};

use super::check::Tolerance;
use super::host::{Caller, Key, Message, Operation, new_spec};
use super::plan::{Id, MAX_HOSTS, Role, pick};
use super::{Rule, World};

#[derive(Debug, Default)]
pub(super) struct Workload {
    pub(super) is_running: bool,
    /// The node of the users, and the carts that they use.
    pub(super) shoppers: Option<(usize, Vec<Id>)>,
    /// The children that get no requests, because a scenario keeps them from replying in time.
    pub(super) avoided: Vec<Id>,
    /// A node that keeps writing and deleting a value of this size.
    writer: Option<(usize, usize)>,
    /// Each node's writes, which it sends one at a time. The first is in flight.
    writes: [VecDeque<Command>; MAX_HOSTS],
}

impl World {
    /// Starts the children, as an application does when it boots.
    pub(super) fn start_children(&mut self, node: usize) {
        for id in self.plan.ids(|role| role != Role::Imported) {
            Caller::spawn(self, node, id, Operation::Start, None);
        }
    }

    pub(super) fn issue_request(&mut self) {
        let mut nodes = self.running_nodes();
        nodes.retain(|node| !self.cluster.is_paused(*node));
        if !self.workload.is_running || nodes.is_empty() || self.plan.children.is_empty() {
            return;
        }
        let node = pick(&mut self.random, &nodes);
        let id = self.random.below(self.plan.children.len() as u64) as Id;
        let operations: &[_] = match self.plan.role(id) {
            _ if self.workload.avoided.contains(&id) => return,
            Role::Server | Role::Job if self.plan.has_casts() && self.one_in(2) => {
                return self.cast(node, id);
            }
            Role::Session => &[Operation::Start, Operation::Terminate],
            Role::Job => &[Operation::Start, Operation::Call],
            Role::Cart(_) => return self.use_carts(),
            Role::Linked => return self.link(id),
            Role::Slow if self.is_called(id) => return,
            _ if self.history.tolerance == Tolerance::Anything => {
                &[Operation::Start, Operation::Call]
            }
            _ => &[Operation::Call],
        };
        let operation = pick(&mut self.random, operations);
        if operation == Operation::Call || self.plan.role(id) != Role::Imported {
            Caller::spawn(self, node, id, operation, None);
        }
    }

    /// A child's casts have one sender at a time, which gives them their order.
    fn cast(&mut self, node: usize, id: Id) {
        let is_cast = |operation| matches!(operation, Operation::Cast(_));
        if !self
            .callers()
            .any(|it| it.id == id && is_cast(it.operation))
        {
            let number = self.next_id();
            Caller::spawn(self, node, id, Operation::Cast(number), None);
        }
    }

    /// Some users each take their next step. A user has one request at a time.
    fn use_carts(&mut self) {
        let Some((node, ids)) = self.workload.shoppers.clone() else {
            return;
        };
        for id in ids {
            if self.is_called(id) || !self.one_in(4) {
                continue;
            }
            let can_finish = self.plan.role(id).restart() != Restart::Permanent;
            match (self.history.lives.process(id), self.random.below(8)) {
                (None, 0..3) => Caller::spawn(self, node, id, Operation::Start, None),
                (None, _) => {}
                (Some(_), 0) => Caller::spawn(self, node, id, Operation::Terminate, None),
                (Some(pid), 1..3) if can_finish => self.send(pid, Message::Exit(Exit::Normal)),
                (Some(_), _) => Caller::spawn(self, node, id, Operation::Call, None),
            }
        }
    }

    pub(super) fn is_called(&self, id: Id) -> bool {
        self.callers().any(|caller| caller.id == id)
            || self
                .children()
                .any(|child| child.id == id && child.is_busy())
    }

    /// Starts or terminates each session from this node.
    pub(super) fn churn_sessions(&mut self, node: usize) {
        for id in self.plan.ids(|role| role == Role::Session) {
            let operation = pick(&mut self.random, &[Operation::Start, Operation::Terminate]);
            Caller::spawn(self, node, id, operation, None);
        }
    }

    /// Restores a child from a backup.
    pub(super) fn import(&mut self, node: usize) {
        self.counters.count("imports");
        for id in self.plan.ids(|role| role == Role::Imported) {
            let start = self.next_id();
            let spec = new_spec(&self.plan, id, start);
            self.write(node, Key::Child.with(&[id]), Some(&spec.bytes));
        }
        self.write(node, Key::Imported.with(&[]), Some(&[]));
        self.write(node, Key::Imported.with(&[]), None);
    }

    /// Leaves about `capacity` bytes of the store free, besides what the specifications need.
    pub(super) fn fill_store(&mut self, node: usize, capacity: usize) {
        let specs = 100 * self.plan.children.len();
        self.write(
            node,
            Key::Application.with(&[0]),
            Some(&vec![0; self.plan.store_bytes - specs - capacity]),
        );
    }

    pub(super) fn write_value(&mut self, node: usize, bytes: usize) {
        self.write(node, Key::Application.with(&[2]), Some(&vec![0; bytes]));
    }

    /// Undoes [`World::fill_store`].
    pub(super) fn free_store(&mut self, node: usize) {
        self.write(node, Key::Application.with(&[0]), None);
    }

    /// Keeps writing and deleting a value on a node, or stops doing so.
    pub(super) fn set_writer(&mut self, writer: Option<(usize, usize)>) {
        self.workload.writer = writer;
        if let Some((node, bytes)) = writer {
            self.write(node, Key::Application.with(&[1]), Some(&vec![0; bytes]));
            self.write(node, Key::Application.with(&[1]), None);
        }
    }

    fn write(&mut self, node: usize, key: Vec<u8>, value: Option<&[u8]>) {
        let expect = Expect::Anything;
        self.workload.writes[node].push_back(match value.map(Into::into) {
            Some(value) => Command::Put { key, value, expect },
            None => Command::Delete { key, expect },
        });
        if self.workload.writes[node].len() == 1 {
            self.submit_next(node);
        }
    }

    fn submit_next(&mut self, node: usize) {
        let pid = self.nodes[node].application.expect("the node is up");
        let (command, timeout) = (
            self.workload.writes[node][0].clone(),
            Duration::from_secs(5),
        );
        self.submit(
            pid,
            group::Request { command, timeout },
            RequestOptions::default(),
        );
    }

    /// The application writes only in scenarios that keep the quorum and leave it room.
    pub(super) fn on_application_write(&mut self, node: usize, reply: Answer) {
        if !matches!(reply, Answer::Raft(group::Answer::Done(_))) {
            self.violate(
                Rule::Handoff,
                format!("a write of the application failed: {reply:?}"),
            );
        }
        self.workload.writes[node].pop_front();
        match self.workload.writes[node].is_empty() {
            true => self.set_writer(self.workload.writer),
            false => self.submit_next(node),
        }
    }
}
