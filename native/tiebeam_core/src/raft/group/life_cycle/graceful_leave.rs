//! Graceful leave from the Raft group.
//!
//! 1. The node announces that it is leaving, so that it is no longer promoted. It notifies its
//!    claim holders, and releases the claims after a grace period.
//! 2. It resigns, unless it will return as the same voter. In one change, the leader promotes
//!    caught-up learners and removes all nodes that have resigned, so that those that stay have a
//!    quorum. A learner resigns too, because its promotion may already be under way. The leader
//!    may let a voter with a disk go with its vote: see `voters::full_stop`.
//! 3. If it is the leader, it transfers leadership. If it still has claims to release, it waits for
//!    the election, and closes its session through the new leader.
//! 4. If its exit would end the quorum, it waits for the members that are still stopping, which may
//!    have states to store.
//! 5. If it still votes and has no disk, it [signs off](State::SigningOff).
//!
//! Each step has a timeout. A node that cannot reach a leader leaves anyway, and is then replaced
//! like a failed node. It waits longer only while the nodes that stay would have no quorum without
//! its vote, and within the node's [plan](crate::shutdown).

use alloc::sync::Arc;

use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::raft::engine::configuration::Configuration;
use crate::raft::engine::consensus::{Consensus, Refusal, Role};
use crate::raft::engine::entry::RaftTerm;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::api::config::Voters;
use crate::raft::group::api::phase::Phase;
use crate::raft::group::api::report::Stopped;
use crate::raft::group::protocol::message::{Activity, AdminRequest};
use crate::raft::group::protocol::peers::Peer;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::{Member, MemberStep};
use crate::raft::group::state::{Departure, Flow, State};
use crate::raft::group::voters::LINGER;
use crate::raft::group::{Group, Timer};
use crate::shutdown::{Progress, Step};
use crate::time::{Duration, Instant};

/// Maximum wait for a learner to catch up and take over the vote.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Maximum delay of the resignation. A removed member does not see its session close, so it closes
/// that first. Some platforms kill a node five seconds after asking it to stop.
const SESSION_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of a leaving node.
#[derive(Debug)]
pub(crate) struct GracefulLeave {
    pub(crate) since: Instant,
    /// Deadline at which the node leaves, even if steps remain.
    until: Instant,
    /// The same while the quorum depends on it.
    quorum_until: Instant,
    /// Watches the wait for other members. One that announces that it is saving makes progress.
    progress: Progress,
    last_leader_contact: Instant,
    /// When to close the session next, which releases the claims.
    release_at: Instant,
    /// Whether the session has been closed at least once.
    has_released: bool,
    /// The term of the last leader that was asked to close it.
    release_term: RaftTerm,
    /// Whether the session had claims at the start of the leave.
    had_claims: bool,
    /// The term at the start of the leave.
    term: RaftTerm,
    resignation: Resignation,
    /// Set once this node has attempted a leadership transfer: whether another member could take
    /// over.
    transfer: Option<bool>,
    /// The term of that attempt.
    transfer_term: RaftTerm,
    /// The configuration at the start of the leave. Peers may not have any later one yet.
    configuration: Arc<Configuration>,
}

/// Whether a leaving node asks to be removed from the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resignation {
    /// It keeps its vote.
    Never,
    /// It asks once its session is closed, or at this time.
    DueBy(Instant),
    Requested,
}

impl GracefulLeave {
    pub(crate) fn has_resigned(&self) -> bool {
        self.resignation == Resignation::Requested
    }
}

impl Group {
    /// Starts a graceful leave: releases this node's claims, gives up its vote unless it will
    /// return as the same member, and transfers leadership. New calls are rejected. Reports
    /// [`Stopped::Left`] on completion or timeout, and must be driven as usual until then.
    pub fn leave(&mut self, now: Instant) {
        if !self.begin(now) || self.state.is_leaving() {
            return;
        }
        let (State::Member(me), now) = (&mut self.state, self.cx.now) else {
            return self.stop(Stopped::Left);
        };
        let resigns = me.should_resign(&self.cx, self.voters.wants_vote);
        // Holders must stop their work before another process can acquire their claims.
        let delay = self.client.start_leave();
        let progress = self.cx.stop_plan.watch(now, Step::Leave, None);
        let until = now + SUCCESSOR_TIMEOUT.max(self.cx.timing.election.times(2));
        let until = until.min(progress.limit());
        me.leave = Some(GracefulLeave {
            since: now,
            until: until.min(progress.deadline()),
            quorum_until: until.max(progress.deadline()),
            progress,
            last_leader_contact: now,
            release_at: now + delay,
            has_released: false,
            release_term: 0,
            had_claims: self.client.holds_claims(),
            term: me.engine.status().term,
            resignation: match resigns {
                true => Resignation::DueBy(now + SESSION_TIMEOUT),
                false => Resignation::Never,
            },
            transfer: None,
            transfer_term: 0,
            configuration: Arc::clone(me.engine.log.configuration()),
        });
        self.abandon_all();
        self.state.announce_to_all(&mut self.cx);
        let next = now + self.cx.timing.heartbeat;
        self.cx.timers.set(Timer::Leave, next);
        self.settle();
    }
}

impl Member {
    /// Whether this node asks to be removed: it votes or may be promoted, and either will not
    /// return with the same ID or may be replaced by others.
    fn should_resign(&self, cx: &Context, wants_vote: bool) -> bool {
        let may_be_promoted = match cx.voters {
            Voters::Named(_) => wants_vote,
            Voters::Expect(_) => true,
        } && !cx.mutations.contains(Mutation::LearnerLeavesSilently);
        let votes = self.configuration().votes(cx.member) || may_be_promoted;
        let will_return = matches!(cx.voters, Voters::Named(_)) && cx.maintenance.durable;
        votes && !will_return && !cx.mutations.contains(Mutation::VoteTakenAlong)
    }

    /// Whether a node that stays leads without this one. A leader that is removed too may step down
    /// before it has told this node that their removal is committed.
    fn is_replaced(&self, cx: &Context) -> bool {
        let leads = |(node, peer): (&NodeName, &Peer)| {
            peer.activity() == Some(Activity::Leading) && !cx.peers.is_leaving(node)
        };
        !self.configuration().votes(cx.member) && cx.peers.present().any(leads)
    }
}

impl MemberStep<'_> {
    /// Whether the nodes that stay have a quorum only together with those that are leaving.
    fn is_vote_needed(&self, initial: &Configuration) -> bool {
        let Self { cx, me, .. } = self;
        let latest = me.configuration();
        if !latest.votes(cx.member) && me.engine.has_applied_configuration() {
            return false;
        }
        let present = me.present(cx);
        let is_staying = |member| present.values().any(|&other| other == member);
        let is_up = |member| cx.is_connected(member);
        let needs_own_vote = |voters: &Configuration| {
            voters.majority(cx.mutations, &me.engine.lost, is_up)
                && !voters.majority(cx.mutations, &me.engine.lost, is_staying)
        };
        self.voters.has_stayer(cx, me) && (needs_own_vote(initial) || needs_own_vote(latest))
    }

    /// Whether this voter stays for the members that may still need the quorum to store states.
    fn awaits_members(&mut self) -> bool {
        let Self { cx, me, .. } = self;
        if !me.is_leaving()
            || !me.configuration().votes(cx.member)
            || !me.sees_quorum(cx)
            || cx.mutations.contains(Mutation::SavingMembersIgnored)
        {
            return false;
        }
        let present = me.present(cx);
        let is_staying = |member| present.values().any(|&other| other == member);
        let keeps_quorum = (me.configuration()).majority(cx.mutations, &me.engine.lost, is_staying);
        let is_stopping = |node| matches!(me.phase_of(cx, node), Some((Phase::Stopping, _)));
        let has_stopping = present.keys().any(is_stopping);
        let Some(leave) = me.leave.as_mut().filter(|_| !present.is_empty()) else {
            return false;
        };
        let saving = present.keys().map(|node| cx.peers.get(node)?.saving_at);
        if let Some(at) = saving.max().flatten().filter(|&at| at > leave.since) {
            leave.progress.record(at);
        }
        let until = match leave.resignation {
            // Another voter may be leaving at this very moment.
            Resignation::Never if keeps_quorum => leave.since + cx.timing.heartbeat.times(3),
            _ if keeps_quorum => return false,
            _ if has_stopping => leave.progress.deadline(),
            // The news of their stop may be on its way.
            _ if cx.maintenance.durable => leave.since + LINGER,
            _ => return false,
        };
        cx.now < until.min(leave.progress.limit())
    }

    /// Whether this node's claims are worth waiting for the next leader. A quorum has been working
    /// since the leave began if it has removed this node, or if another node has started a term.
    fn awaits_election(&self, is_removed: bool) -> bool {
        let Self { cx, me, .. } = self;
        let status = me.engine.status();
        me.leave.as_ref().is_some_and(|leave| {
            leave.had_claims
                && (is_removed || status.role == Role::Follower && status.term > leave.term)
                && me.sees_quorum(cx)
                && self.voters.has_stayer(cx, me)
        })
    }

    /// Takes the steps of a leave that are due.
    pub(crate) fn continue_leave(&mut self) -> Flow {
        let now = self.cx.now;
        // The session is closed once the holders' grace period has elapsed or they have exited, and
        // again until that succeeds. A new leader is asked immediately.
        let has_leader = self.me.is_leaving() && self.me.reachable_leader(self.cx).is_some();
        let leader_term = has_leader.then(|| self.me.engine.status().term);
        if let Some(leave) = &mut self.me.leave
            && (leave.release_at <= now
                || match leave.has_released {
                    true => leader_term > Some(leave.release_term),
                    false => self.client.have_holders_exited(),
                })
        {
            (leave.release_at, leave.has_released) = (now + self.cx.timing.base_timeout(), true);
            leave.release_term = leader_term.unwrap_or(leave.release_term);
            self.client.close_session(self.cx, self.me);
            self.drive()?;
        }
        if let Some(leave) = &mut self.me.leave
            && let Resignation::DueBy(at) = leave.resignation
            && (!self.client.has_session() || at <= now)
        {
            leave.resignation = Resignation::Requested;
            let (until, cx) = (leave.quorum_until, &mut *self.cx);
            self.me.announce_to_all(cx);
            let request = AdminRequest::RemoveVoter(cx.node.clone());
            self.voters.submit(cx, Some(self.me), None, until, request);
        }
        self.leave_if_done()
    }

    /// Completes the leave once the claims, the vote and leadership are given up, or on timeout.
    fn leave_if_done(&mut self) -> Flow {
        let awaits_members = self.awaits_members();
        let Self { cx, me, .. } = self;
        let reachable = me.is_leaving() && me.reachable_leader(cx).is_some();
        let Some(leave) = &mut me.leave else {
            return Flow::Continue(());
        };
        if reachable {
            leave.last_leader_contact = cx.now;
        }
        let (silence, until) = (cx.now.since(leave.last_leader_contact), leave.until);
        let (initial, has_released) = (Arc::clone(&leave.configuration), leave.has_released);
        // A node that has applied its own removal may not hear from the next leader.
        let is_removed = initial.contains(cx.member)
            && !me.engine.configuration().contains(cx.member)
            && me.engine.has_applied_configuration();
        let is_resigning = !is_removed
            && (matches!(leave.resignation, Resignation::DueBy(_))
                || self.voters.is_changing_own_vote(cx));
        let is_overdue = leave.resignation != Resignation::Never && cx.now >= leave.quorum_until;
        let mut has_successor = leave.transfer == Some(true);
        let status = me.engine.status();
        // A successor that is leaving too may transfer leadership back. This node then closes its
        // session first and waits for nobody else, or the two would take turns.
        let may_transfer = leave.transfer.is_none()
            || status.term > leave.transfer_term && !self.client.has_session() && !awaits_members;
        if !is_resigning && may_transfer && status.role == Role::Leader {
            // A leader that gave up its vote transfers leadership automatically.
            let transfer = me.engine.transfer(cx.now, None);
            has_successor = matches!(transfer, Ok(()) | Err(Refusal::Transferring));
            leave.transfer = Some(has_successor);
            leave.transfer_term = status.term;
            self.drive()?;
        }

        let is_needed = self.is_vote_needed(&initial);
        let may_reach_leader = reachable || self.awaits_election(is_removed);
        let Self { cx, me, client, .. } = self;
        // An election is worth waiting for only if enough voters are connected.
        let timeout = match me.sees_quorum(cx) {
            true => cx.timing.election.times(2),
            false => cx.retry_delay(),
        };
        let timed_out = !reachable && silence >= timeout || cx.now >= until;
        let must_close_session =
            client.has_session() && may_reach_leader && !(is_removed && has_released);
        let is_done = !(is_resigning || has_successor && me.is_leader() || must_close_session);
        if !awaits_members && (is_done || timed_out && !(is_resigning && is_needed)) {
            if is_needed && is_overdue && !me.is_replaced(cx) {
                cx.log(Diagnostic::HandoverFailed);
            }
            let left = Departure::Stopped(Stopped::Left);
            return Flow::Break(me.start_sign_off(cx).map_or(left, Departure::SigningOff));
        }
        cx.timers.set(Timer::Leave, cx.now + cx.timing.heartbeat);
        Flow::Continue(())
    }
}
