//! Membership changes, driven by the leader: new nodes become learners, a node that returns with a
//! new member ID regains its voter slot, and a leaving node vacates its slot.
//!
//! The leader makes one change at a time, and starts the next once it is applied. Learners are
//! added and removed automatically, because no quorum depends on them. Replacing a voter, with its
//! new member ID or with another replica, is a single joint change. `slots` selects the
//! replacement.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::VoterManager;
use crate::identity::NodeName;
use crate::leadership::group::client::{JobId, MAX_WAITING};
use crate::leadership::group::message::{AdminRequest, Message, Outcome, RejectReason};
use crate::leadership::group::peers::Peer;
use crate::leadership::group::{Context, Timer};
use crate::leadership::raft::configuration::{Configuration, MAX_VOTERS};
use crate::leadership::raft::consensus::{Consensus, RequestId};
use crate::leadership::raft::entry::MemberId;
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
    /// When it was last received. Requesters retry for as long as they are interested.
    at: Instant,
}

impl VoterManager {
    /// Starts managing the membership when this node becomes leader, and stops when it steps down.
    pub(crate) fn begin_reconfiguring(&mut self, cx: &mut Context) {
        self.changes.change = None;
        let admin_requests = core::mem::take(&mut self.changes.admin_requests);
        for PendingChange { requester, .. } in admin_requests {
            self.reply_to_requester(cx, requester, Outcome::NotLeader);
        }
        if cx.is_leader() {
            cx.leader_since = cx.now;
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
            self.changes.admin_requests.push(PendingChange {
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
    pub(crate) fn reconfigure(&mut self, cx: &mut Context) {
        if !cx.is_leader() {
            return;
        }
        cx.timers
            .set(Timer::Reconfigure, cx.now + reconfiguration_period(cx));
        let Some(current) = cx
            .engine
            .as_ref()
            .map(|engine| engine.configuration().clone())
        else {
            return;
        };
        if self.changes.change.is_some() || current.is_joint() {
            return;
        }
        let present = cx.present();
        self.complete_changes(cx, &current, &present);
        // A change that currently lacks a quorum is rejected. It does not block the others, and is
        // retried on the next tick.
        let _changed = self.change_to(cx, next_learners(cx, &current, &present))
            || self.change_to(cx, self.next_voters(cx, &current, &present))
            || self.change_to(cx, self.next_voter_change(cx, &current, &present));
    }

    /// Starts a membership change. Returns false if there is none, or if it is rejected.
    fn change_to(&mut self, cx: &mut Context, next: Option<Configuration>) -> bool {
        let (Some(to), Some(engine)) = (next, &mut cx.engine) else {
            return false;
        };
        self.changes.next_change += 1;
        let request = RequestId(self.changes.next_change << 1);
        let started = engine.change(cx.now, request, to).is_ok();
        if started {
            self.changes.change = Some(request);
        }
        started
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

    /// The next configuration that replaces, adds or removes a voter.
    fn next_voters(
        &self,
        cx: &Context,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<Configuration> {
        let mut voters: BTreeSet<MemberId> = current.voters().collect();
        let mut learners: BTreeSet<MemberId> = current.learners().collect();
        let returned = current.voters().find_map(|voter| {
            let member = *present.get(current.node(voter)?)?;
            let ready = current.votes(member) || cx.has_log(member);
            (member != voter && ready).then_some((voter, member))
        });
        if let Some((voter, member)) = returned {
            voters.remove(&voter);
            voters.insert(member);
            learners.remove(&member);
            return configuration(current, present, voters, learners);
        }
        for PendingChange { request, .. } in &self.changes.admin_requests {
            match request {
                AdminRequest::AddVoter(node) => {
                    let Some(&member) = present.get(node).filter(|member| cx.has_log(**member))
                    else {
                        continue;
                    };
                    voters.insert(member);
                    learners.remove(&member);
                }
                AdminRequest::RemoveVoter(node) => {
                    let Some(voter) = voter_on(current, node) else {
                        continue;
                    };
                    let is_leaving = cx.is_leaving(node);
                    let successor = self.successor(cx, current, present).filter(|_| is_leaving);
                    voters.remove(&voter);
                    voters.extend(successor);
                    learners.retain(|learner| Some(*learner) != successor);
                    if voters.is_empty() {
                        // The last voter stays until a replica has caught up.
                        continue;
                    }
                    if !is_leaving {
                        learners.insert(voter);
                    }
                }
                AdminRequest::StepDown { .. } => continue,
            }
            return configuration(current, present, voters, learners);
        }
        None
    }

    /// Replies to the admin requests that are complete or impossible.
    fn complete_changes(
        &mut self,
        cx: &mut Context,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) {
        let done = Outcome::Done(cx.copy.applied);
        // Nodes that are about to join the Raft group.
        let joining: BTreeSet<NodeName> = cx
            .peers
            .present()
            .filter(|(_, peer)| peer.announcement.is_some() && !peer.foreign)
            .map(|(node, _)| node.clone())
            .collect();
        let admin_requests = core::mem::take(&mut self.changes.admin_requests);
        let outcome = |request: &AdminRequest| match request {
            AdminRequest::AddVoter(node) => match (present.get(node), voter_on(current, node)) {
                (Some(member), Some(_)) if current.votes(*member) => Some(done),
                // The node is down or cut off, but it is a voter in the configuration.
                (None, Some(_)) => Some(done),
                (None, None) => (!joining.contains(node)).then_some(Outcome::NoMember),
                (Some(_), None) if current.voters().count() >= MAX_VOTERS => {
                    Some(Outcome::Refused(RejectReason::TooManyVoters))
                }
                (Some(_), _) => None,
            },
            AdminRequest::RemoveVoter(node) => match voter_on(current, node) {
                Some(_)
                    if current.voters().count() == 1
                        && !self.awaits_successor(cx, current, node) =>
                {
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
            let abandoned = match (&pending.requester, &pending.request) {
                // A leaving node may disconnect before its vote is removed.
                (_, AdminRequest::RemoveVoter(node)) if cx.is_leaving(node) => false,
                (Requester::Remote(..), _) => cx.now.since(pending.at) >= timeout,
                (Requester::Local(_), _) => false,
            };
            match outcome(&pending.request) {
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

    /// Whether the last voter is leaving, and a connected node can replace it after catching up.
    fn awaits_successor(&self, cx: &Context, current: &Configuration, node: &NodeName) -> bool {
        let joining = |(node, peer): (&NodeName, &Peer)| {
            let is_staying = !peer.foreign && !cx.peers.is_leaving(node);
            let announcement = peer.announcement.as_ref().filter(|_| is_staying);
            announcement.is_some_and(|announcement| {
                self.may_succeed(cx, current, node, announcement.member)
            })
        };
        cx.is_leaving(node) && cx.peers.present().any(joining)
    }

    /// Drops a local admin request whose caller is no longer waiting.
    pub(super) fn cancel_change(&mut self, id: JobId) {
        self.changes
            .admin_requests
            .retain(|pending| pending.requester != Requester::Local(id));
    }
}

fn reconfiguration_period(cx: &Context) -> Duration {
    cx.timing.heartbeat.times(4)
}

/// The next configuration that adds new nodes as learners and removes departed learners.
fn next_learners(
    cx: &Context,
    current: &Configuration,
    present: &BTreeMap<NodeName, MemberId>,
) -> Option<Configuration> {
    let mut learners: BTreeSet<MemberId> = current.learners().collect();
    learners.retain(|&learner| {
        let Some(node) = current.node(learner) else {
            return true;
        };
        match present.get(node) {
            Some(&member) => member == learner,
            None => cx.downtime(node) < LEARNER_TIMEOUT && !cx.is_leaving(node),
        }
    });
    let capacity = cx.max_members.saturating_sub(current.voters().count());
    for &member in present.values() {
        if !current.votes(member) && learners.len() < capacity {
            learners.insert(member);
        }
    }
    if current.learners().eq(learners.iter().copied()) {
        return None;
    }
    configuration(current, present, current.voters().collect(), learners)
}

pub(super) fn configuration(
    current: &Configuration,
    present: &BTreeMap<NodeName, MemberId>,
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
fn voter_on(current: &Configuration, node: &NodeName) -> Option<MemberId> {
    current
        .voters()
        .find(|&voter| current.node(voter) == Some(node))
}
