//! Readiness: whether a rolling restart may proceed past this node.
//!
//! A rolling deploy waits for each new node to become ready. A node is ready only when the Raft
//! group can tolerate losing the next one: it is a voter if it should be, and it has applied
//! everything acknowledged before its check. A quorum-confirmed read proves both. A learner on
//! probation is ready, because it takes the vote from a voter that stops.
//!
//! The next node may be the leader, so a voter must also reach the voters that its leader reaches.
//! Two restarted voters may each still resolve the other's former address.
//!
//! The check runs once, so a node stays ready through elections, which say nothing about its own
//! health. Only a stalled disk makes it unready again, or a peer from another Raft group that
//! outranks its own, because stopping the nodes of that group would lose their data.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;

use crate::health::Advice;
use crate::identity::NodeName;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::Claims;
use crate::raft::group::api::config::Voters;
use crate::raft::group::api::position::LogIndex;
use crate::raft::group::api::report::{Condition, Readiness, Report};
use crate::raft::group::bootstrap::Hold;
use crate::raft::group::client::Client;
use crate::raft::group::state::State;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::raft::group::voters::{VoterManager, is_replying};
use crate::raft::group::{Group, Timer};
use crate::time::{Duration, Instant};

/// How long a node waits without peers before it is [`Readiness::Alone`]. Longer than it takes to
/// find a running Raft group.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a failed dial shows that a node is not alone, and may have a wrong cookie, certificate
/// or network. Exceeds the redial backoff, which reaches one minute.
const DIAL_FAILURE_TTL: Duration = Duration::from_secs(120);

/// How long a voter waits for its connections to the other voters. Outlasts a DNS cache, but a
/// broken link must not keep the node from traffic forever.
const VOTER_LINK_TIMEOUT: Duration = Duration::from_secs(60);

impl Group {
    /// Whether this node may take work, and whether the next one may be restarted.
    pub fn readiness(&self) -> Readiness {
        let cx = &self.cx;
        match &self.state {
            State::Outside(outside) => {
                let is_alone = (cx.policy.ready_when_alone
                    || cx.mutations.contains(Mutation::ReadyWithoutGroup))
                    && cx.now.since(outside.since) >= ISOLATION_TIMEOUT
                    && outside.stage.hold(cx) <= Hold::Unlisted
                    && !self.awaits_running_group()
                    && cx.peers.never_connected()
                    && (cx.peers.last_dial_failure())
                        .is_none_or(|at| cx.now.since(at) >= DIAL_FAILURE_TTL);
                match is_alone {
                    true => Readiness::Alone,
                    false => Readiness::Founding,
                }
            }
            State::Member(member) => {
                let is_outranked = member.conflict.is_outranked && cx.peers.any_foreign();
                match member.is_settled && !is_outranked && !cx.disk.is_stalled() {
                    true => Readiness::Ready,
                    false => Readiness::Joining,
                }
            }
            State::Yielded(_) => Readiness::Joining,
            // The condition tells these apart.
            State::SigningOff(_) | State::Stopped(_) => cx.last_reported.readiness,
        }
    }

    /// Records when a dial of `node` failed, or `None` if that node is known not to run.
    pub(crate) fn set_dial_failure(&mut self, node: &NodeName, at: Option<Instant>) {
        if at.is_some() && self.may_bootstrap() {
            self.cx.add_peer(node, None);
        }
        if let Some(peer) = self.cx.peers.get_mut(node) {
            peer.dial_failed_at = at;
        }
    }

    /// Whether work should run on other nodes, because this one would learn of a claim late: its
    /// disk has stalled, or it is still fetching the log after its start.
    ///
    /// Unlike readiness, this does not wait for a vote. Work that has outlasted a restart of the
    /// driver stays where it is.
    pub fn is_lagging(&self) -> bool {
        let is_catching_up = self.state.member().is_some_and(|me| me.is_catching_up);
        self.is_disk_stalled() || is_catching_up && !self.client.holds_claims()
    }

    /// This node's copy of the claims.
    pub(crate) fn claims(&self) -> &Claims {
        self.cx.copy.machine.claims()
    }

    /// This node's copy of the keys.
    pub(crate) fn keys(&self) -> &crate::raft::fsm::Store {
        self.cx.copy.machine.store()
    }

    /// Explains why claims and writes are unavailable on this node. `None` if they are available,
    /// or if only the cluster knows what delays the bootstrap.
    pub(crate) fn unavailable_advice(&self) -> Option<Advice> {
        let cx = &self.cx;
        if let State::Yielded(yielded) = &self.state {
            return Some(yielded.diagnostic().advice(&cx.node));
        }
        if let Some(node) = self.state.member().and_then(|me| me.replacement(cx)) {
            return Some(format!(
                "cannot join the working Raft group of {node}, which was forced after this node's \
                 group had lost its quorum. Reset this node: export any keys that you need, and \
                 restart this node with an empty data directory. See \"Resetting a node\" in the \
                 Recovery guide"
            ).into());
        }
        if let Some(stranded) = self.state.member().and_then(|me| me.stranded(cx)) {
            return Some(stranded.advice(&cx.node));
        }
        if let Some(reason) = self.obstacle_reason() {
            return Some(reason.into());
        }
        if let Some(reason) = cx.too_old_reason().filter(|_| !self.hears_leader()) {
            return Some(reason.into());
        }
        match (self.condition(), self.state.member()) {
            (Condition::Led | Condition::Foreign(_), Some(me)) if me.hears_leader(cx) => None,
            (Condition::Led | Condition::Leaderless, me) => me.map(|me| me.no_leader_advice(cx)),
            (condition @ Condition::Unfounded(_), _) => Some(format!(
                "{condition}; each voter must be running, connected, and configured with the same \
                 voters"
            ).into()),
            (condition, _) => Some(condition.to_string().into()),
        }
    }

    #[cfg(test)]
    pub(crate) fn unavailable_reason(&self) -> Option<alloc::string::String> {
        self.unavailable_advice().map(|advice| advice.to_string())
    }

    /// How long a crashed node's claims last, if it has this node's settings.
    pub(crate) fn session_ttl(&self) -> crate::Duration {
        self.cx.timing.session
    }

    /// Reports the readiness when it changed.
    pub(crate) fn report_readiness(&mut self) {
        self.adopt_unreached();
        let readiness = self.readiness();
        self.cx.accepts_traffic |= readiness == Readiness::Ready || self.awaits_lost_group();
        if core::mem::replace(&mut self.cx.last_reported.readiness, readiness) != readiness {
            self.cx.ready.reports.push(Report::Readiness(readiness));
        }
    }
}

impl Member {
    /// Whether this node has applied what its leader is known to have committed.
    pub(crate) fn has_applied_commits(&self, cx: &Context) -> bool {
        let commit = self.engine.leader_commit;
        self.is_settled || self.is_leader() || commit > 0 && cx.copy.applied >= LogIndex(commit)
    }

    /// Starts a linearizable read, once this node is a voter or need not be one.
    pub(crate) fn check_readiness(
        &mut self,
        cx: &mut Context,
        client: &mut Client,
        manager: &VoterManager,
    ) {
        if self.is_settled {
            return;
        }
        let period = cx.timing.heartbeat.times(2);
        cx.timers.set(Timer::Settle, cx.now + period);
        if self.has_final_role(cx, manager) && !self.awaits_voter_link(cx) && !client.is_checked() {
            client.start_readiness_check(cx, self);
        }
    }

    /// Marks this node ready, once the read of its check was served.
    pub(crate) fn on_caught_up(&mut self, cx: &mut Context, manager: &mut VoterManager) {
        if self.has_final_role(cx, manager) && !self.awaits_voter_link(cx) {
            (self.is_settled, self.is_log_current) = (true, true);
            // A name that was taken before now says nothing about its former member.
            cx.peers.displaced(|_| false);
            cx.timers.cancel(&Timer::Settle);
            // A voter must not request its vote again, even if an admin request demotes it right
            // away.
            manager.request_promotion(cx, self);
        }
    }

    /// The voters that are not connected, or do not reply to this node as their leader. A leader
    /// adds the learners that it does not reach.
    pub(crate) fn unreached_voters(&self, cx: &Context) -> impl Iterator<Item = MemberId> {
        let voters = self.configuration().voters().filter(|&voter| {
            !cx.is_connected(voter) || self.is_leader() && !is_replying(cx, self, voter)
        });
        let mut members: BTreeSet<MemberId> = voters.collect();
        if self.is_leader() {
            members.extend(&cx.last_reported.unreached);
        }
        members.into_iter().take(u8::MAX.into())
    }

    /// Whether this voter still waits to reach another that its leader reaches.
    fn awaits_voter_link(&self, cx: &Context) -> bool {
        let Some(leader) = self
            .leader(cx)
            .and_then(|(_, node)| cx.peers.details(&node))
        else {
            return false;
        };
        let is_reachable = |voter| !leader.unreached_voters.contains(&voter);
        self.configuration().votes(cx.member)
            && cx.now.since(self.since) < VOTER_LINK_TIMEOUT
            && self.unreached_voters(cx).any(is_reachable)
    }

    /// Whether this node is a voter, or a learner while no voter slot is vacant or about to be.
    fn has_final_role(&self, cx: &Context, manager: &VoterManager) -> bool {
        let configuration = self.configuration();
        if configuration.is_joint() || !self.engine.has_applied_configuration() {
            return false;
        }
        if configuration.votes(cx.member) {
            return true;
        }
        // This node is a voter that lost its member ID with its disk, and the leader is about to
        // promote the new ID. Until then one voter is missing, and losing another could break the
        // quorum.
        let returned = |voter| self.displaced_by(cx, voter) == Some(cx.member);
        if configuration.voters().any(returned)
            && !cx.policy.declines_vote
            && !cx.mutations.contains(Mutation::ReadyWithoutPlace)
        {
            return false;
        }
        let voters = configuration.voters().count();
        let slots_filled = match &cx.voters {
            Voters::Named(names) => !manager.wants_vote || voters >= names.len(),
            Voters::Expect(_) if cx.policy.declines_vote => true,
            Voters::Expect(_) => {
                // A node whose disk failed stays connected, but does not announce itself to new
                // peers.
                let is_present = |voter| {
                    let node = cx.peers.node_of(voter);
                    let peer = node.and_then(|node| cx.peers.get(node));
                    peer.is_some_and(|peer| peer.has_announced)
                };
                // Whether a sole voter gets company depends on the other learners. One that does not
                // connect soon is dead.
                let has_waited = cx.now.since(self.since) >= cx.timing.election.times(2);
                let is_known = |learner| {
                    let node = configuration.node(learner);
                    learner == cx.member
                        || cx.peers.node_of(learner).is_some()
                        || has_waited && !node.is_some_and(|node| cx.peers.is_up(node))
                };
                !manager.has_vacancy(cx, self)
                    && (voters > 1 || configuration.learners().all(is_known))
                    && configuration.voters().all(is_present)
            }
        };
        configuration.contains(cx.member) && slots_filled
    }
}
