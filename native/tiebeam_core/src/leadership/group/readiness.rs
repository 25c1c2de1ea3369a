//! Readiness: whether a rolling restart may proceed past this node.
//!
//! A rolling deploy waits for each new node to become ready. A node is ready only when the Raft
//! group can tolerate losing the next one: it is a voter if it should be, and it has applied
//! everything acknowledged before its check. A quorum-confirmed read proves both. A learner on
//! probation is ready, because it takes the vote from a voter that stops.
//!
//! The check runs once, so a node stays ready through elections, which say nothing about its own
//! health. Only a stalled disk makes it unready again, or a peer from another Raft group that
//! outranks its own, because stopping the nodes of that group would lose their data.

use alloc::format;
use alloc::string::{String, ToString};

use super::config::Voters;
use super::report::{Condition, Report};
use super::state::{Member, State};
use super::{Group, Hold, Timer, bootstrap};
use crate::leadership::raft::mutation::Mutation;
use crate::time::Duration;

/// How long a node waits without peers before it is [`Readiness::Alone`]. Longer than it takes to
/// find a running Raft group.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a node may take work, and whether the next one may be restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Readiness {
    /// The Raft group is not bootstrapped yet, or this node has not found it.
    #[default]
    Founding,
    /// With [`Policy::ready_when_alone`](super::Policy::ready_when_alone): this node waited for a
    /// Raft group, and found no sign of one. It may count as ready, so that its address is
    /// published. The host does not count it as ready while it dials peers and reaches none.
    Alone,
    /// This node is still catching up on the log, or is waiting for promotion to voter. Also the
    /// state of a node whose Raft group is outranked by another, or whose disk has stalled.
    Joining,
    /// This node has fully joined the Raft group.
    Ready,
}

impl Group {
    /// Whether this node may take work, and whether the next one may be restarted.
    pub fn readiness(&self) -> Readiness {
        let cx = &self.cx;
        match &cx.state {
            State::Outside(outside) => {
                let is_alone = (cx.policy.ready_when_alone
                    || cx.mutations.contains(Mutation::ReadyWithoutGroup))
                    && cx.now.since(outside.since) >= ISOLATION_TIMEOUT
                    && bootstrap::hold(cx) <= Hold::Unlisted
                    && !self.awaits_running_group()
                    && cx.peers.never_connected();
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

    /// Explains why claims and writes are unavailable on this node. `None` if they are available,
    /// or if only the cluster knows what delays the bootstrap.
    pub(crate) fn unavailable_reason(&self) -> Option<String> {
        let cx = &self.cx;
        if let State::Yielded(yielded) = &cx.state {
            return Some(yielded.diagnostic().to_string());
        }
        if let Some(reason) = self.obstacle_reason() {
            return Some(reason);
        }
        let awaits_takeover = cx.allows_takeover()
            && (cx.state.engine().map(|engine| engine.configuration()))
                .is_some_and(|voters| voters.has_pair() && voters.votes(cx.member));
        match self.condition() {
            Condition::Led | Condition::Foreign(_) if cx.hears_leader() => None,
            Condition::Led | Condition::Leaderless if cx.state.engine().is_none() => None,
            Condition::Led | Condition::Leaderless if !cx.holds_log() => Some(
                "no leader has sent this node the Raft log yet; if that lasts, check on an older \
                 node whether the group has a quorum"
                    .into(),
            ),
            Condition::Led | Condition::Leaderless if !cx.sees_quorum() && !awaits_takeover => {
                Some(self.missing_quorum_reason())
            }
            Condition::Led => Some(Condition::Leaderless.to_string()),
            condition @ Condition::Unfounded(_) => Some(format!(
                "{condition}; each voter must be running, connected, and configured with the same \
                 voters"
            )),
            condition => Some(condition.to_string()),
        }
    }

    /// Reports the readiness when it changed.
    pub(super) fn report_readiness(&mut self) {
        let readiness = self.readiness();
        self.cx.accepts_traffic |= readiness == Readiness::Ready || self.cx.awaits_lost_group();
        if core::mem::replace(&mut self.cx.last_reported.readiness, readiness) != readiness {
            self.cx.ready.reports.push(Report::Readiness(readiness));
        }
    }

    /// Starts a linearizable read, once this node is a voter or need not be one.
    pub(super) fn check_readiness(&mut self) {
        if self
            .cx
            .state
            .member()
            .is_none_or(|member| member.is_settled)
        {
            return;
        }
        let period = self.cx.timing.heartbeat.times(2);
        self.cx.timers.set(Timer::Settle, self.cx.now + period);
        if self.has_final_role() && !self.client.is_checked() {
            self.client.start_readiness_check(&mut self.cx);
        }
    }

    /// Serves the reads that are due, and marks this node ready if its check is among them.
    pub(super) fn serve_reads(&mut self) {
        if self.client.serve_reads(&mut self.cx)
            && self.has_final_role()
            && let Some(member) = self.cx.state.member_mut()
        {
            (member.is_settled, member.is_log_current) = (true, true);
            // A name that was taken before now says nothing about its former member.
            self.cx.peers.displaced(|_| false);
            self.cx.timers.cancel(&Timer::Settle);
            // A voter must not request its vote again, even if an admin request demotes it right
            // away.
            self.voters.request_promotion(&mut self.cx);
        }
    }

    /// Whether this node is a voter, or a learner while no voter slot is vacant or about to be.
    fn has_final_role(&self) -> bool {
        let Some(Member { engine, since, .. }) = self.cx.state.member() else {
            return false;
        };
        let configuration = engine.configuration();
        if configuration.is_joint() || !engine.has_applied_configuration() {
            return false;
        }
        if configuration.votes(self.cx.member) {
            return true;
        }
        // This node is a voter that lost its member ID with its disk, and the leader is about to
        // promote the new ID. Until then one voter is missing, and losing another could break the
        // quorum.
        let returned = |voter| self.cx.displaced_by(voter) == Some(self.cx.member);
        if configuration.voters().any(returned)
            && !self.cx.policy.declines_vote
            && !self.cx.mutations.contains(Mutation::ReadyWithoutPlace)
        {
            return false;
        }
        let voters = configuration.voters().count();
        let slots_filled = match &self.cx.voters {
            Voters::Named(names) => !self.voters.wants_vote || voters >= names.len(),
            Voters::Expect(_) if self.cx.policy.declines_vote => true,
            Voters::Expect(_) => {
                // A node whose disk failed stays connected, but does not announce itself to new
                // peers.
                let is_present = |voter| {
                    let node = self.cx.peers.node_of(voter);
                    let peer = node.and_then(|node| self.cx.peers.get(node));
                    peer.is_some_and(|peer| peer.has_announced)
                };
                // Whether a sole voter gets company depends on the other learners. One that does not
                // connect soon is dead.
                let has_waited = self.cx.now.since(*since) >= self.cx.timing.election.times(2);
                let is_known = |learner| {
                    let node = configuration.node(learner);
                    learner == self.cx.member
                        || self.cx.peers.node_of(learner).is_some()
                        || has_waited && !node.is_some_and(|node| self.cx.peers.is_up(node))
                };
                !self.voters.has_vacancy(&self.cx, configuration)
                    && (voters > 1 || configuration.learners().all(is_known))
                    && configuration.voters().all(is_present)
            }
        };
        configuration.contains(self.cx.member) && slots_filled
    }
}
