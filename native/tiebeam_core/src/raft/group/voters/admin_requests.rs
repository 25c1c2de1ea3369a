//! Admin requests: leadership transfers and voter changes, which any node may send to the leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::VoterManager;
use super::reconfiguration::Requester;
use crate::call_id::CallId;
use crate::identity::NodeName;
use crate::raft::engine::consensus::{Consensus, Refusal};
use crate::raft::engine::entry::{MemberId, RaftTerm};
use crate::raft::group::Timer;
use crate::raft::group::api::command::Answer;
use crate::raft::group::client::{JobId, MAX_WAITING};
use crate::raft::group::protocol::message::{AdminRequest, Message, Outcome, RejectReason};
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::Instant;

/// An admin request that has not completed yet.
#[derive(Debug)]
struct Pending {
    /// The call to reply to. `None` if the node itself made the request.
    call: Option<CallId>,
    request: AdminRequest,
    /// Request ID, echoed in the leader's reply.
    id: u64,
    /// The leader that it was sent to, and its term.
    sent_to: Option<(MemberId, RaftTerm)>,
}

/// This node's pending admin requests.
#[derive(Debug, Default)]
pub(super) struct AdminRequests(BTreeMap<JobId, Pending>);

impl AdminRequests {
    /// Whether a pending request promotes or demotes `node`.
    pub(super) fn change_vote_of(&self, node: &NodeName) -> bool {
        self.0.values().any(|pending| {
            matches!(
                &pending.request,
                AdminRequest::AddVoter(voter) | AdminRequest::RemoveVoter(voter) if voter == node
            )
        })
    }

    fn ids(&self) -> Vec<JobId> {
        self.0.keys().copied().collect()
    }
}

impl VoterManager {
    /// Submits an admin request, and retries it until the given deadline. Only calls from local
    /// processes are limited in number.
    pub(crate) fn submit(
        &mut self,
        cx: &mut Context,
        me: Option<&mut Member>,
        call: Option<CallId>,
        until: Instant,
        request: AdminRequest,
    ) {
        if let Some(call) = call.filter(|_| self.admin_requests.0.len() >= MAX_WAITING) {
            return cx.reply(call, Answer::Busy { limit: MAX_WAITING });
        }
        let id = cx.next_job_id();
        let pending = Pending {
            call,
            request,
            id: cx.random.bits(),
            sent_to: None,
        };
        self.admin_requests.0.insert(id, pending);
        cx.timers.set(Timer::Job(id), until);
        cx.timers
            .set_if_earlier(Timer::Repeat, cx.now + cx.retry_delay());
        if let Some(me) = me {
            self.send_to_leader(cx, me, id);
        }
    }

    /// Sends an admin request to the leader, or executes it if this node is the leader.
    fn send_to_leader(&mut self, cx: &mut Context, me: &mut Member, id: JobId) {
        let Some((leader, node)) = me.leader(cx) else {
            return;
        };
        let (group, term) = (me.group(), me.engine.status().term);
        let Some(pending) = self.admin_requests.0.get_mut(&id) else {
            return;
        };
        pending.sent_to = Some((leader, term));
        let (number, request) = (pending.id, pending.request.clone());
        if node == cx.node {
            let outcome = self.execute(cx, me, Requester::Local(id), request);
            self.on_outcome(cx, id, outcome);
        } else {
            let message = Message::AdminRequest {
                group,
                id: number,
                term,
                request,
            };
            cx.send(&node, message);
        }
    }

    pub(crate) fn on_admin_request(
        &mut self,
        cx: &mut Context,
        me: Option<&mut Member>,
        from: &NodeName,
        id: u64,
        term: RaftTerm,
        request: AdminRequest,
    ) {
        let outcome = match me.filter(|me| me.is_leader() && me.engine.status().term == term) {
            Some(me) => self.execute(cx, me, Requester::Remote(from.clone(), id), request),
            None => Outcome::NotLeader,
        };
        cx.send(from, Message::AdminReply { id, outcome });
    }

    pub(crate) fn on_admin_reply(&mut self, cx: &mut Context, id: u64, outcome: Outcome) {
        let found = self
            .admin_requests
            .0
            .iter()
            .find(|(_, pending)| pending.id == id);
        if let Some((&id, _)) = found {
            self.on_outcome(cx, id, outcome);
        }
    }

    /// Executes an admin request on the leader.
    fn execute(
        &mut self,
        cx: &mut Context,
        me: &mut Member,
        requester: Requester,
        request: AdminRequest,
    ) -> Outcome {
        match request {
            AdminRequest::StepDown { to: Some(to) } if to == cx.node => {
                Outcome::Done(me.engine.status().term)
            }
            AdminRequest::StepDown { to } => {
                let configuration = me.configuration();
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
                outcome(me.engine.transfer(cx.now, member))
            }
            AdminRequest::AddVoter(_) | AdminRequest::RemoveVoter(_) => {
                self.request_change(cx, me, requester, request)
            }
        }
    }

    pub(super) fn on_outcome(&mut self, cx: &mut Context, id: JobId, outcome: Outcome) {
        let Some(pending) = self.admin_requests.0.get_mut(&id) else {
            return;
        };
        let reply = match outcome {
            Outcome::InProgress => return,
            Outcome::NotLeader => {
                pending.sent_to = None;
                return;
            }
            Outcome::Done(at) => Answer::Done(at),
            Outcome::NoMember => match &pending.request {
                AdminRequest::StepDown { to: Some(node) }
                | AdminRequest::AddVoter(node)
                | AdminRequest::RemoveVoter(node) => Answer::NoMember(node.clone()),
                AdminRequest::StepDown { to: None } => {
                    Answer::Refused(RejectReason::NoSuccessor.text())
                }
            },
            Outcome::Refused(reason) => Answer::Refused(reason.text()),
        };
        self.complete(cx, id, reply);
    }

    fn complete(&mut self, cx: &mut Context, id: JobId, reply: Answer) {
        if let Some(pending) = self.admin_requests.0.remove(&id) {
            cx.timers.cancel(&Timer::Job(id));
            self.cancel_change(id);
            if let Some(call) = pending.call {
                cx.reply(call, reply);
            }
        }
    }

    /// Handles a leader change: step-down requests complete once another member leads, and all
    /// other admin requests are resent.
    pub(crate) fn on_leader_change(&mut self, cx: &mut Context, me: &mut Member) {
        let status = me.engine.status();
        let Some(leader) = status.leader else {
            return;
        };
        for id in self.admin_requests.ids() {
            let Some(pending) = self.admin_requests.0.get(&id) else {
                continue;
            };
            match (pending.sent_to, &pending.request) {
                (Some((before, term)), AdminRequest::StepDown { .. })
                    if term < status.term && before != leader =>
                {
                    self.complete(cx, id, Answer::Done(status.term));
                }
                (Some((_, term)), _) if term == status.term => {}
                _ => self.send_to_leader(cx, me, id),
            }
        }
    }

    pub(crate) fn has_pending_requests(&self) -> bool {
        !self.admin_requests.0.is_empty()
    }

    /// Resends all admin requests, in case a message was lost or no leader was known. The leader
    /// executes each only once per term.
    pub(crate) fn resend_all(&mut self, cx: &mut Context, me: &mut Member) {
        for id in self.admin_requests.ids() {
            self.send_to_leader(cx, me, id);
        }
    }

    pub(crate) fn fail_all(&mut self, cx: &mut Context) {
        for id in self.admin_requests.ids() {
            self.abandon(cx, id, Answer::Stopped);
        }
    }

    /// Abandons an admin request. Replies with `not_executed` only if no leader received it,
    /// because one that did may still execute it.
    pub(crate) fn abandon(&mut self, cx: &mut Context, id: JobId, not_executed: Answer) {
        if let Some(pending) = self.admin_requests.0.get(&id) {
            let reply = match pending.sent_to {
                Some(_) => Answer::Unknown,
                None => not_executed,
            };
            self.complete(cx, id, reply);
        }
    }
}

/// Converts an engine result to the outcome of an admin request.
fn outcome(result: Result<(), Refusal>) -> Outcome {
    match result {
        Ok(()) | Err(Refusal::Transferring) => Outcome::InProgress,
        Err(Refusal::NoSuccessor) => Outcome::Refused(RejectReason::NoSuccessor),
        Err(Refusal::NotAVoter(_)) => Outcome::Refused(RejectReason::NotAVoter),
        Err(Refusal::Changing) => Outcome::Refused(RejectReason::Changing),
        Err(Refusal::Change(_)) => Outcome::Refused(RejectReason::Impossible),
        Err(
            Refusal::NotLeader { .. }
            | Refusal::Busy { .. }
            | Refusal::TooLong { .. }
            | Refusal::Stopped,
        ) => Outcome::NotLeader,
    }
}
