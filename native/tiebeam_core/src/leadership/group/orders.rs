//! Orders: what a node wants a leader to do, besides commands of the machine. Any node may give one.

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

/// An order that no leader has carried out yet.
#[derive(Debug)]
struct Pending {
    /// The call that waits for the answer; `None` if this node itself wants it.
    call: Option<CallId>,
    order: Order,
    /// The number that the leader's answer names.
    id: u64,
    /// The leader that was asked, and its term.
    asked: Option<(MemberId, RaftTerm)>,
}

/// The orders of this node.
#[derive(Debug, Default)]
pub(super) struct Orders(BTreeMap<JobId, Pending>);

impl Orders {
    /// Whether one of them changes the vote of `node`.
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
    /// Takes a request that is not a command of the machine.
    pub(super) fn ask_order(&mut self, call: CallId, until: Instant, command: Command) {
        let order = match command {
            Command::StepDown { to } => Order::StepDown { to },
            Command::AddVoter(node) => Order::AddVoter(node),
            Command::RemoveVoter(node) => Order::RemoveVoter(node),
            Command::ForceNewGroup => return self.force(call),
            _ => return self.answer(call, Answer::Refused("this is no change of members")),
        };
        if self.orders.0.len() >= MAX_WAITING {
            return self.answer(call, Answer::Busy { limit: MAX_WAITING });
        }
        self.order(Some(call), until, order);
    }

    /// Wants `order` to be carried out by a leader, until the given time.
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

    /// Sends an order to the leader, or carries it out if this node leads.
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

    /// Carries out an order, as the leader.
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

    /// Handles orders after a change of the leader: an order to step down is fulfilled once another member leads, and
    /// all other orders are sent again.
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

    /// Sends all orders again: a message may be lost, or no leader was known. The leader carries out an order only once
    /// in a term.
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

    /// Ends an order without its outcome. `nothing_done` is the answer if no leader got the order: one that did may still
    /// carry it out.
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

/// The outcome of an order for a result of the engine.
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
