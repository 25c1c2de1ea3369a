//! Admin requests: leadership transfers and voter changes, which any node may send to the leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::command::{Answer, Command};
use super::jobs::{JobId, MAX_WAITING};
use super::message::{Message, Order, Outcome, Why};
use super::reconfiguration::Requester;
use super::{Group, Timer};
use crate::command::CallId;
use crate::identity::NodeName;
use crate::leadership::consensus::{Consensus, Refusal};
use crate::leadership::entry::{MemberId, RaftTerm};
use crate::time::Instant;

/// An admin request that has not completed yet.
#[derive(Debug)]
struct Pending {
    /// The call to reply to. `None` if the node itself made the request.
    call: Option<CallId>,
    order: Order,
    /// Request ID, echoed in the leader's reply.
    id: u64,
    /// The leader that it was sent to, and its term.
    asked: Option<(MemberId, RaftTerm)>,
}

/// This node's pending admin requests.
#[derive(Debug, Default)]
pub(super) struct Orders(BTreeMap<JobId, Pending>);

impl Orders {
    /// Whether a pending request promotes or demotes `node`.
    pub(super) fn change_vote_of(&self, node: &NodeName) -> bool {
        self.0.values().any(|pending| {
            matches!(&pending.order, Order::AddVoter(voter) | Order::RemoveVoter(voter) if voter == node)
        })
    }

    fn ids(&self) -> Vec<JobId> {
        self.0.keys().copied().collect()
    }
}

impl Group {
    /// Handles a request that is not a state machine command.
    pub(super) fn ask_order(&mut self, call: CallId, until: Instant, command: Command) {
        let order = match command {
            Command::StepDown { to } => Order::StepDown { to },
            Command::AddVoter(node) => Order::AddVoter(node),
            Command::RemoveVoter(node) => Order::RemoveVoter(node),
            Command::ForceNewGroup => return self.force(call),
            _ => return self.answer(call, Answer::Refused("not a membership change")),
        };
        if self.orders.0.len() >= MAX_WAITING {
            return self.answer(call, Answer::Busy { limit: MAX_WAITING });
        }
        self.order(Some(call), until, order);
    }

    /// Submits an admin request, and retries it until the given deadline.
    pub(super) fn order(&mut self, call: Option<CallId>, until: Instant, order: Order) {
        let id = self.jobs.next_id();
        let pending = Pending {
            call,
            order,
            id: self.random.bits(),
            asked: None,
        };
        self.orders.0.insert(id, pending);
        self.timers.set(Timer::Job(id), until);
        self.timers
            .hasten(Timer::Repeat, self.now + self.patience());
        self.ask_leader(id);
    }

    /// Sends an admin request to the leader, or executes it if this node is the leader.
    fn ask_leader(&mut self, id: JobId) {
        let Some((leader, node)) = self.leader() else {
            return;
        };
        let (Some(group), Some(term)) = (
            self.group(),
            self.engine.as_ref().map(|engine| engine.status().term),
        ) else {
            return;
        };
        let Some(pending) = self.orders.0.get_mut(&id) else {
            return;
        };
        pending.asked = Some((leader, term));
        let (number, order) = (pending.id, pending.order.clone());
        if node == self.node {
            let outcome = self.obey(Requester::Here(id), order);
            self.on_outcome(id, outcome);
        } else {
            self.send(
                &node,
                Message::Order {
                    group,
                    id: number,
                    term,
                    order,
                },
            );
        }
    }

    pub(super) fn on_order(
        &mut self,
        from: &NodeName,
        group: u64,
        id: u64,
        term: RaftTerm,
        order: Order,
    ) {
        if self.group() != Some(group) {
            return;
        }
        let present = self.engine.as_ref().map(|engine| engine.status().term);
        let outcome = if present == Some(term) && self.is_leader() {
            self.obey(Requester::There(from.clone(), id), order)
        } else {
            Outcome::NotLeader
        };
        self.send(from, Message::Ordered { id, outcome });
    }

    pub(super) fn on_ordered(&mut self, id: u64, outcome: Outcome) {
        let found = self.orders.0.iter().find(|(_, pending)| pending.id == id);
        if let Some((&id, _)) = found {
            self.on_outcome(id, outcome);
        }
    }

    /// Executes an admin request on the leader.
    fn obey(&mut self, asker: Requester, order: Order) -> Outcome {
        let now = self.now;
        let Some(engine) = &mut self.engine else {
            return Outcome::NotLeader;
        };
        match order {
            Order::StepDown { to: Some(to) } if to == self.node => {
                Outcome::Done(engine.status().term)
            }
            Order::StepDown { to } => {
                let configuration = engine.configuration();
                let member = match &to {
                    Some(node) => {
                        let known = self.peers.member_of(node);
                        let known = known.filter(|member| configuration.contains(*member));
                        match known.or(configuration.member_on(node)) {
                            Some(member) => Some(member),
                            None => return Outcome::NoMember,
                        }
                    }
                    None => None,
                };
                outcome(engine.transfer(now, member))
            }
            Order::AddVoter(_) | Order::RemoveVoter(_) => self.order_voters(asker, order),
        }
    }

    pub(super) fn on_outcome(&mut self, id: JobId, outcome: Outcome) {
        let Some(pending) = self.orders.0.get_mut(&id) else {
            return;
        };
        let answer = match outcome {
            Outcome::Begun => return,
            Outcome::NotLeader => {
                pending.asked = None;
                return;
            }
            Outcome::Done(at) => Answer::Done(at),
            Outcome::NoMember => match &pending.order {
                Order::StepDown { to: Some(node) }
                | Order::AddVoter(node)
                | Order::RemoveVoter(node) => Answer::NoMember(node.clone()),
                Order::StepDown { to: None } => Answer::Refused(Why::NoSuccessor.text()),
            },
            Outcome::Refused(why) => Answer::Refused(why.text()),
        };
        self.end_order(id, answer);
    }

    fn end_order(&mut self, id: JobId, answer: Answer) {
        if let Some(pending) = self.orders.0.remove(&id) {
            self.timers.cancel(&Timer::Job(id));
            self.forget_order(id);
            if let Some(call) = pending.call {
                self.answer(call, answer);
            }
        }
    }

    /// Handles a leader change: step-down requests complete once another member leads, and all
    /// other admin requests are resent.
    pub(super) fn orders_again(&mut self) {
        let Some(engine) = &self.engine else {
            return;
        };
        let status = engine.status();
        let Some(leader) = status.leader else {
            return;
        };
        for id in self.orders.ids() {
            let Some(pending) = self.orders.0.get(&id) else {
                continue;
            };
            match (pending.asked, &pending.order) {
                (Some((before, term)), Order::StepDown { .. })
                    if term < status.term && before != leader =>
                {
                    self.end_order(id, Answer::Done(status.term));
                }
                (Some((_, term)), _) if term == status.term => {}
                _ => self.ask_leader(id),
            }
        }
    }

    pub(super) fn orders_wait(&self) -> bool {
        !self.orders.0.is_empty()
    }

    /// Resends all admin requests, in case a message was lost or no leader was known. The leader
    /// executes each only once per term.
    pub(super) fn repeat_orders(&mut self) {
        for id in self.orders.ids() {
            self.ask_leader(id);
        }
    }

    pub(super) fn time_out_order(&mut self, id: JobId) {
        let answer = self.no_leader();
        self.give_order_up(id, answer);
    }

    pub(super) fn answer_all_orders(&mut self) {
        for id in self.orders.ids() {
            self.give_order_up(id, Answer::Stopped);
        }
    }

    /// Abandons an admin request. Replies with `nothing_done` only if no leader received it,
    /// because one that did may still execute it.
    fn give_order_up(&mut self, id: JobId, nothing_done: Answer) {
        if let Some(pending) = self.orders.0.get(&id) {
            let answer = match pending.asked {
                Some(_) => Answer::Unknown,
                None => nothing_done,
            };
            self.end_order(id, answer);
        }
    }
}

/// Converts an engine result to the outcome of an admin request.
fn outcome(result: Result<(), Refusal>) -> Outcome {
    match result {
        Ok(()) | Err(Refusal::Transferring) => Outcome::Begun,
        Err(Refusal::NoSuccessor) => Outcome::Refused(Why::NoSuccessor),
        Err(Refusal::NotAVoter(_)) => Outcome::Refused(Why::NotAVoter),
        Err(Refusal::Changing) => Outcome::Refused(Why::Changing),
        Err(Refusal::Change(_)) => Outcome::Refused(Why::Impossible),
        Err(
            Refusal::NotLeader { .. }
            | Refusal::Busy { .. }
            | Refusal::TooLong { .. }
            | Refusal::Stopped,
        ) => Outcome::NotLeader,
    }
}
