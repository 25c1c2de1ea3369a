//! Membership changes, driven by the leader: new nodes become learners, members that have moved get
//! their new names, and a leaving node vacates its slot.
//!
//! The leader makes one change at a time, and starts the next once it is applied. Learners are
//! added and removed automatically, because no quorum depends on them. Replacing a voter, with its
//! new member ID or with another replica, is a single joint change. `slots` selects the
//! replacement.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{VoterManager, full_stop};
use crate::identity::NodeName;
use crate::raft::engine::configuration::{Configuration, MAX_VOTERS};
use crate::raft::engine::consensus::{Consensus, RequestId};
use crate::raft::engine::entry::MemberId;
use crate::raft::group::Timer;
use crate::raft::group::client::{JobId, MAX_WAITING};
use crate::raft::group::protocol::message::{
    AdminRequest, Message, Outcome, RejectReason, WAITING,
};
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::raft::group::state::roster::Present;
use crate::time::{Duration, Instant};

/// How long a disconnected learner remains a member. Longer than a restart, so that its log need
/// not be resent.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(60);

/// Origin of a request to change the voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Requester {
    Local(JobId),
    Remote(NodeName, u64),
}

/// The leader's membership change state.
#[derive(Debug, Default)]
pub(super) struct Reconfiguration {
    /// Members demoted by an admin request. The leader never promotes them automatically.
    pub(super) demoted: BTreeSet<MemberId>,
    pub(super) last_voters: BTreeSet<MemberId>,
    /// The change in progress.
    change: Option<RequestId>,
    next_change: u64,
    admin_requests: Vec<PendingChange>,
}

/// A request to change the voters that the leader has not executed yet.
#[derive(Debug)]
struct PendingChange {
    requester: Requester,
    request: AdminRequest,
    /// Whether a leaving node asks for its own removal.
    is_resignation: bool,
    /// When it was last received. Requesters retry for as long as they are interested.
    at: Instant,
}

impl VoterManager {
    /// Starts managing the membership when this node becomes leader, and stops when it steps down.
    pub(crate) fn begin_reconfiguring(&mut self, cx: &mut Context, me: &Member) {
        self.changes.change = None;
        let admin_requests = core::mem::take(&mut self.changes.admin_requests);
        for PendingChange { requester, .. } in admin_requests {
            self.reply_to_requester(cx, requester, Outcome::NotLeader);
        }
        if me.is_leader() {
            cx.timers
                .set(Timer::Reconfigure, cx.now + reconfiguration_period(cx));
        } else {
            cx.timers.cancel(&Timer::Reconfigure);
        }
    }

    /// Accepts a request to change the voters. The final reply follows once the change completes.
    pub(super) fn request_change(
        &mut self,
        cx: &mut Context,
        me: &Member,
        requester: Requester,
        request: AdminRequest,
    ) -> Outcome {
        if self.changes.admin_requests.len() >= MAX_WAITING {
            return Outcome::Refused(RejectReason::Changing);
        }
        let at = cx.now;
        let mut admin_requests = self.changes.admin_requests.iter_mut();
        if let Some(known) = admin_requests.find(|known| known.requester == requester) {
            known.at = at;
        } else {
            let is_resignation =
                matches!(&request, AdminRequest::RemoveVoter(node) if me.is_node_leaving(cx, node));
            self.changes.admin_requests.push(PendingChange {
                is_resignation,
                requester,
                request,
                at,
            });
            // Defer the change to the timer, because the caller must see `InProgress` first.
            cx.timers.set(Timer::Reconfigure, cx.now);
        }
        Outcome::InProgress
    }

    fn reply_to_requester(&mut self, cx: &mut Context, requester: Requester, outcome: Outcome) {
        match requester {
            Requester::Local(id) => self.on_outcome(cx, id, outcome),
            Requester::Remote(node, id) => cx.send(&node, Message::AdminReply { id, outcome }),
        }
    }

    /// Starts the next membership change, if one is due.
    pub(crate) fn reconfigure(&mut self, cx: &mut Context, me: &mut Member) {
        if !me.is_leader() {
            return;
        }
        cx.timers
            .set(Timer::Reconfigure, cx.now + reconfiguration_period(cx));
        me.check_unreached(cx);
        // The application may still need its leadership after `slow_stop` has moved its vote.
        let is_stopping = me.stopping_for(cx, cx.member).is_some();
        me.engine
            .lead_without_vote(is_stopping && !me.is_resigning());
        let is_stable = me.engine.has_applied_configuration() && !me.configuration().is_joint();
        if self.changes.change.is_some() || !is_stable {
            return;
        }
        let present = me.present(cx);
        self.complete_changes(cx, me, &present);
        // A change that currently lacks a quorum is rejected. It does not block the others, and is
        // retried on the next tick.
        for plan in [
            Self::next_learners,
            Self::requested_change,
            Self::voter_change,
        ] {
            let Some(next) = plan(self, cx, me, &present) else {
                continue;
            };
            self.changes.next_change += 1;
            let request = RequestId(self.changes.next_change << 1);
            if me.engine.change(cx.now, request, next).is_ok() {
                self.changes.change = Some(request);
                return;
            }
        }
    }

    /// Whether a node is leaving and ready to be removed. Its announcement may be lost, so its
    /// request counts too.
    pub(super) fn is_resigning(&self, cx: &Context, me: &Member, node: &NodeName) -> bool {
        let requests = |pending: &PendingChange| {
            pending.is_resignation
                && matches!(&pending.request, AdminRequest::RemoveVoter(voter) if voter == node)
        };
        if *node == cx.node {
            return me.is_resigning();
        }
        cx.peers.is_leaving(node)
            && (cx
                .peers
                .details(node)
                .is_some_and(|details| details.resigning)
                || self.changes.admin_requests.iter().any(requests))
    }

    /// Handles an applied entry, which may complete the current change.
    pub(crate) fn applied_for(&mut self, cx: &mut Context, request: Option<RequestId>) {
        if request.is_some() && request == self.changes.change {
            self.changes.change = None;
            cx.timers.set(Timer::Reconfigure, cx.now);
        }
    }

    /// Abandons the current change, whose outcome is unknown. Commands need no handling: they
    /// appear in the log or are retried.
    pub(crate) fn on_unknown(&mut self, request: RequestId) {
        if self.changes.change == Some(request) {
            self.changes.change = None;
        }
    }

    /// The next configuration that adds new nodes as learners, removes departed learners, and
    /// records the names of members that have moved.
    fn next_learners(&self, cx: &Context, me: &Member, present: &Present) -> Option<Configuration> {
        let current = me.configuration();
        let mut learners: BTreeSet<MemberId> = current.learners().collect();
        learners.retain(|&learner| {
            let Some(node) = me.node_of(cx, learner) else {
                return true;
            };
            let has_left = self.is_resigning(cx, me, &node)
                || me.is_node_leaving(cx, &node) && !cx.peers.is_up(&node);
            !has_left
                && me.displaced_by(cx, learner).is_none()
                && cx.downtime(&node, me.leader_since) < LEARNER_TIMEOUT
        });
        let capacity = cx.max_members.saturating_sub(current.voters().count());
        for &member in present.values() {
            if !current.votes(member) && learners.len() < capacity {
                learners.insert(member);
            }
        }
        configuration(current, present, current.voters().collect(), learners)
            .filter(|next| next != current)
    }

    /// The next configuration that an operator has requested.
    fn requested_change(
        &self,
        cx: &Context,
        me: &Member,
        present: &Present,
    ) -> Option<Configuration> {
        let current = me.configuration();
        let mut voters: BTreeSet<MemberId> = current.voters().collect();
        let mut learners: BTreeSet<MemberId> = current.learners().collect();
        for pending in self
            .changes
            .admin_requests
            .iter()
            .filter(|pending| !pending.is_resignation)
        {
            match &pending.request {
                AdminRequest::AddVoter(node) => {
                    // A node that has taken a voter's name replaces that voter instead.
                    let is_ready = |member: &&MemberId| {
                        me.engine.has_log(**member) && voter_on(cx, me, node).is_none()
                    };
                    let Some(&member) = present.get(node).filter(is_ready) else {
                        continue;
                    };
                    voters.insert(member);
                    learners.remove(&member);
                }
                AdminRequest::RemoveVoter(node) => {
                    let Some(voter) = voter_on(cx, me, node) else {
                        continue;
                    };
                    voters.remove(&voter);
                    learners.insert(voter);
                }
                AdminRequest::StepDown { .. } => continue,
            }
            return configuration(current, present, voters, learners);
        }
        None
    }

    /// The next configuration that fills, replaces or removes voter slots.
    fn voter_change(&self, cx: &Context, me: &Member, present: &Present) -> Option<Configuration> {
        let (current, voters) = (me.configuration(), self.next_voters(cx, me, present)?);
        let learners = &current.learners().collect::<BTreeSet<_>>() - &voters;
        configuration(current, present, voters, learners)
    }

    /// Replies to the admin requests that are complete or impossible.
    fn complete_changes(&mut self, cx: &mut Context, me: &Member, present: &Present) {
        let current = me.configuration();
        let done = Outcome::Done(cx.copy.revision().0);
        // Nodes that are about to join the Raft group.
        let joining: BTreeSet<NodeName> = cx
            .peers
            .present()
            .filter(|(_, peer)| peer.announcement.is_some() && !peer.foreign)
            .map(|(node, _)| node.clone())
            .collect();
        let admin_requests = core::mem::take(&mut self.changes.admin_requests);
        let outcome = |pending: &PendingChange| match &pending.request {
            AdminRequest::RemoveVoter(node) if pending.is_resignation => {
                let member = if *node == cx.node {
                    Some(cx.member)
                } else {
                    cx.peers.member_of(node)
                };
                let is_leaving = me.is_node_leaving(cx, node);
                match member.filter(|&member| current.contains(member) && is_leaving) {
                    None => Some(done),
                    Some(member) if current.votes(member) && !self.has_stayer(cx, me) => {
                        Some(Outcome::Refused(RejectReason::LastVoter))
                    }
                    Some(member)
                        if current.votes(member)
                            && self.eligible_learners(cx, me, present).is_empty()
                            && full_stop::may_leave_with_vote(cx, me, member) =>
                    {
                        Some(done)
                    }
                    Some(_) => None,
                }
            }
            AdminRequest::AddVoter(node) if cx.declines_vote(node) => {
                Some(Outcome::Refused(RejectReason::DeclinesVote))
            }
            AdminRequest::AddVoter(node) => {
                match (present.get(node), voter_on(cx, me, node)) {
                    (Some(member), Some(_)) if current.votes(*member) => Some(done),
                    // The node is down or cut off, but it is a voter in the configuration.
                    (None, Some(_)) => Some(done),
                    (None, None) => (!joining.contains(node)).then_some(Outcome::NoMember),
                    (Some(_), None) if current.voters().count() >= MAX_VOTERS => {
                        Some(Outcome::Refused(RejectReason::TooManyVoters))
                    }
                    (Some(_), _) => None,
                }
            }
            AdminRequest::RemoveVoter(node) => match voter_on(cx, me, node) {
                Some(_) if current.voters().count() == 1 => {
                    Some(Outcome::Refused(RejectReason::LastVoter))
                }
                Some(_) => None,
                None if present.contains_key(node) || current.member_on(node).is_some() => {
                    Some(done)
                }
                None => Some(Outcome::NoMember),
            },
            AdminRequest::StepDown { .. } => Some(done),
        };
        let (mut completed, mut waiting) = (Vec::new(), Vec::new());
        let timeout = cx.retry_delay().times(4);
        for pending in admin_requests {
            // A leaving node may disconnect before its vote is removed.
            let abandoned = !pending.is_resignation
                && matches!(pending.requester, Requester::Remote(..))
                && cx.now.since(pending.at) >= timeout;
            match outcome(&pending) {
                Some(outcome) => completed.push((pending.requester, outcome)),
                None if abandoned => {}
                None => waiting.push(pending),
            }
        }
        self.changes.admin_requests = waiting;
        for (requester, outcome) in completed {
            self.reply_to_requester(cx, requester, outcome);
        }
    }

    /// Whether any node that is not leaving votes, or could vote after catching up.
    pub(crate) fn has_stayer(&self, cx: &Context, me: &Member) -> bool {
        let peers = cx.peers.present().filter(|(_, peer)| !peer.foreign);
        let peers =
            peers.filter_map(|(node, peer)| Some((node, peer.announcement.as_ref()?.member)));
        peers.chain([(&cx.node, cx.member)]).any(|(node, member)| {
            // A node that is still looking for the Raft group does not say yet what it expects.
            let may_vote =
                self.may_vote(cx, node, member) || cx.peers.expects(node) == Some(WAITING);
            !me.is_node_leaving(cx, node)
                && !cx.declines_vote(node)
                && (me.configuration().votes(member) || may_vote)
        })
    }

    /// Drops a local admin request whose caller is no longer waiting.
    pub(super) fn cancel_change(&mut self, id: JobId) {
        self.changes
            .admin_requests
            .retain(|pending| pending.requester != Requester::Local(id));
    }
}

fn reconfiguration_period(cx: &Context) -> Duration {
    cx.timing.base_timeout()
}

fn configuration(
    current: &Configuration,
    present: &Present,
    voters: BTreeSet<MemberId>,
    learners: BTreeSet<MemberId>,
) -> Option<Configuration> {
    let configuration = Configuration::new(voters, learners).ok()?;
    let known = current
        .members()
        .filter_map(|member| Some((member, current.node(member)?.clone())));
    let new = present.iter().map(|(node, &member)| (member, node.clone()));
    Some(configuration.on_nodes(known.chain(new)))
}

/// The voter on a node, if there is one.
fn voter_on(cx: &Context, me: &Member, node: &NodeName) -> Option<MemberId> {
    me.configuration()
        .voters()
        .find(|&voter| me.node_of(cx, voter).as_ref() == Some(node))
}
