//! Admin requests: leadership transfers and voter changes, which any node may send to the leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::VoterManager;
use super::reconfiguration::Requester;
use crate::command::CallId;
use crate::identity::NodeName;
use crate::leadership::consensus::{Consensus, Refusal};
use crate::leadership::entry::{MemberId, RaftTerm};
use crate::leadership::group::client::{JobId, MAX_WAITING};
use crate::leadership::group::command::Answer;
use crate::leadership::group::message::{Message, Order, Outcome, Why};
use crate::leadership::group::{Context, Timer};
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

impl VoterManager {
    /// Handles an admin request from a local process.
    pub(crate) fn ask_order(
        &mut self,
        cx: &mut Context,
        call: CallId,
        until: Instant,
        order: Order,
    ) {
        if self.orders.0.len() >= MAX_WAITING {
            return cx.answer(call, Answer::Busy { limit: MAX_WAITING });
        }
        self.order(cx, Some(call), until, order);
    }

    /// Submits an admin request, and retries it until the given deadline.
    pub(crate) fn order(
        &mut self,
        cx: &mut Context,
        call: Option<CallId>,
        until: Instant,
        order: Order,
    ) {
        let id = cx.next_job_id();
        let pending = Pending {
            call,
            order,
            id: cx.random.bits(),
            asked: None,
        };
        self.orders.0.insert(id, pending);
        cx.timers.set(Timer::Job(id), until);
        cx.timers.hasten(Timer::Repeat, cx.now + cx.patience());
        self.ask_leader(cx, id);
    }

    /// Sends an admin request to the leader, or executes it if this node is the leader.
    fn ask_leader(&mut self, cx: &mut Context, id: JobId) {
        let Some((leader, node)) = cx.leader() else {
            return;
        };
        let (Some(group), Some(term)) = (
            cx.group,
            cx.engine.as_ref().map(|engine| engine.status().term),
        ) else {
            return;
        };
        let Some(pending) = self.orders.0.get_mut(&id) else {
            return;
        };
        pending.asked = Some((leader, term));
        let (number, order) = (pending.id, pending.order.clone());
        if node == cx.node {
            let outcome = self.obey(cx, Requester::Here(id), order);
            self.on_outcome(cx, id, outcome);
        } else {
            cx.send(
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

    pub(crate) fn on_order(
        &mut self,
        cx: &mut Context,
        from: &NodeName,
        group: u64,
        id: u64,
        term: RaftTerm,
        order: Order,
    ) {
        if cx.group != Some(group) {
            return;
        }
        let present = cx.engine.as_ref().map(|engine| engine.status().term);
        let outcome = if present == Some(term) && cx.is_leader() {
            self.obey(cx, Requester::There(from.clone(), id), order)
        } else {
            Outcome::NotLeader
        };
        cx.send(from, Message::Ordered { id, outcome });
    }

    pub(crate) fn on_ordered(&mut self, cx: &mut Context, id: u64, outcome: Outcome) {
        let found = self.orders.0.iter().find(|(_, pending)| pending.id == id);
        if let Some((&id, _)) = found {
            self.on_outcome(cx, id, outcome);
        }
    }

    /// Executes an admin request on the leader.
    fn obey(&mut self, cx: &mut Context, asker: Requester, order: Order) -> Outcome {
        let now = cx.now;
        let Some(engine) = &mut cx.engine else {
            return Outcome::NotLeader;
        };
        match order {
            Order::StepDown { to: Some(to) } if to == cx.node => {
                Outcome::Done(engine.status().term)
            }
            Order::StepDown { to } => {
                let configuration = engine.configuration();
                let member = match &to {
                    Some(node) => {
                        let known = cx.peers.member_of(node);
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
            Order::AddVoter(_) | Order::RemoveVoter(_) => self.order_voters(cx, asker, order),
        }
    }

    pub(super) fn on_outcome(&mut self, cx: &mut Context, id: JobId, outcome: Outcome) {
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
        self.end_order(cx, id, answer);
    }

    fn end_order(&mut self, cx: &mut Context, id: JobId, answer: Answer) {
        if let Some(pending) = self.orders.0.remove(&id) {
            cx.timers.cancel(&Timer::Job(id));
            self.forget_order(id);
            if let Some(call) = pending.call {
                cx.answer(call, answer);
            }
        }
    }

    /// Handles a leader change: step-down requests complete once another member leads, and all
    /// other admin requests are resent.
    pub(crate) fn orders_again(&mut self, cx: &mut Context) {
        let Some(engine) = &cx.engine else {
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
                    self.end_order(cx, id, Answer::Done(status.term));
                }
                (Some((_, term)), _) if term == status.term => {}
                _ => self.ask_leader(cx, id),
            }
        }
    }

    pub(crate) fn orders_wait(&self) -> bool {
        !self.orders.0.is_empty()
    }

    /// Resends all admin requests, in case a message was lost or no leader was known. The leader
    /// executes each only once per term.
    pub(crate) fn repeat_orders(&mut self, cx: &mut Context) {
        for id in self.orders.ids() {
            self.ask_leader(cx, id);
        }
    }

    pub(crate) fn answer_all_orders(&mut self, cx: &mut Context) {
        for id in self.orders.ids() {
            self.give_order_up(cx, id, Answer::Stopped);
        }
    }

    /// Abandons an admin request. Replies with `nothing_done` only if no leader received it,
    /// because one that did may still execute it.
    pub(crate) fn give_order_up(&mut self, cx: &mut Context, id: JobId, nothing_done: Answer) {
        if let Some(pending) = self.orders.0.get(&id) {
            let answer = match pending.asked {
                Some(_) => Answer::Unknown,
                None => nothing_done,
            };
            self.end_order(cx, id, answer);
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
