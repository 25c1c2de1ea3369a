//! Graceful leave from the Raft group.
//!
//! 1. The node notifies its claim holders, and releases the claims after a grace period.
//! 2. It gives up its vote, unless it will return as the same member. In one change, the leader
//!    promotes a caught-up learner and removes the node, so that a quorum remains when the next
//!    node stops.
//! 3. If it is the leader, it transfers leadership.
//!
//! Each step has a timeout. A node that cannot reach a leader leaves anyway, and is then replaced
//! like a failed node. It waits longer only while the nodes that stay would have no quorum without
//! its vote.

use alloc::sync::Arc;

use super::config::Voters;
use super::message::AdminRequest;
use super::peers::Peer;
use super::report::Stopped;
use super::{Group, Timer};
use crate::identity::NodeName;
use crate::leadership::raft::configuration::Configuration;
use crate::leadership::raft::consensus::{Consensus, Refusal};
use crate::leadership::raft::mutation::Mutation;
use crate::time::{Duration, Instant};

/// Maximum wait for a learner to catch up and take over the vote.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Maximum wait while the quorum depends on this node. The hosts' shutdown timeouts are longer.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(20);

/// The progress of a leaving node.
#[derive(Debug, Clone)]
pub(super) struct GracefulLeave {
    /// Deadline at which the node leaves, even if steps remain.
    until: Instant,
    last_leader_contact: Instant,
    /// When to release the claims. `None` once the release has started.
    release_at: Option<Instant>,
    /// Set once this node has attempted a leadership transfer: whether another member could take
    /// over.
    transfer: Option<bool>,
    /// The configuration at the start of the leave. Peers may not have any later one yet.
    configuration: Option<Arc<Configuration>>,
}

impl Group {
    /// Starts a graceful leave: releases this node's claims, gives up its vote unless it will
    /// return as the same member, and transfers leadership. New calls are rejected. Reports
    /// [`Stopped::Left`] on completion or timeout, and must be driven as usual until then.
    pub fn leave(&mut self, now: Instant) {
        if !self.begin(now) || self.cx.leaving {
            return;
        }
        // Holders must stop their work before another process can acquire their claims.
        let delay = self.client.release_delay();
        self.cx.leaving = true;
        self.graceful_leave = Some(GracefulLeave {
            until: self.cx.now + SUCCESSOR_TIMEOUT.max(self.cx.timing.election.times(2)),
            last_leader_contact: self.cx.now,
            release_at: Some(self.cx.now + delay),
            transfer: None,
            configuration: self
                .cx
                .engine
                .as_ref()
                .map(|engine| Arc::clone(engine.log.configuration())),
        });
        self.abandon_all();
        self.release_if_due();
        if self.should_resign() {
            // Peers must not consider this node for promotion.
            self.bootstrap.announce_to_all(&mut self.cx);
            let until = self.cx.now + QUORUM_TIMEOUT;
            let order = AdminRequest::RemoveVoter(self.cx.node.clone());
            self.voters.submit(&mut self.cx, None, until, order);
        }
        self.cx
            .timers
            .set(Timer::Leave, self.cx.now + self.cx.timing.heartbeat);
        self.settle();
    }

    /// Whether this node gives up its vote: it is a voter that will not return with the same ID, or
    /// that others may replace.
    fn should_resign(&self) -> bool {
        let votes = self
            .cx
            .engine
            .as_ref()
            .is_some_and(|engine| engine.configuration().votes(self.cx.member));
        // This node may restart on an older version, which would not request the vote back.
        let can_request =
            |(node, _): (&NodeName, &Peer)| !self.cx.peers.may_never_request_vote(node);
        let has_named_voters = matches!(self.cx.voters, Voters::Named(_));
        let will_return = has_named_voters
            && (self.cx.maintenance.durable || !self.cx.peers.present().all(can_request));
        votes && !will_return && !self.cx.mutations.contains(Mutation::VoteTakenAlong)
    }

    /// Whether the nodes that stay have a quorum only together with those that are leaving.
    fn is_vote_needed(&self, leave: &GracefulLeave) -> bool {
        let cx = &self.cx;
        let (Some(engine), Some(initial)) = (&cx.engine, &leave.configuration) else {
            return false;
        };
        let latest = engine.configuration();
        if !latest.votes(cx.member) && engine.has_applied_configuration() {
            return false;
        }
        let present = cx.present();
        let is_staying = |member| present.values().any(|&other| other == member);
        let is_up = |member| {
            member == cx.member
                || cx
                    .peers
                    .node_of(member)
                    .is_some_and(|node| cx.peers.is_up(node))
        };
        let needs_own_vote = |voters: &Configuration| {
            voters.majority(cx.mutations, &engine.lost, is_up)
                && !voters.majority(cx.mutations, &engine.lost, is_staying)
        };
        !present.is_empty() && (needs_own_vote(initial) || needs_own_vote(latest))
    }

    /// Releases the claims once their holders' grace period has elapsed.
    fn release_if_due(&mut self) {
        if let Some(graceful_leave) = &mut self.graceful_leave
            && graceful_leave
                .release_at
                .is_some_and(|due| due <= self.cx.now)
        {
            graceful_leave.release_at = None;
            self.client.close_session(&mut self.cx);
        }
    }

    /// Completes the leave once the claims, the vote and leadership are given up, or on timeout.
    pub(super) fn leave_if_done(&mut self) {
        self.release_if_due();
        let Some(mut graceful_leave) = self.graceful_leave.clone() else {
            return;
        };
        let reachable = self.cx.reachable_leader().is_some();
        if reachable {
            graceful_leave.last_leader_contact = self.cx.now;
        }
        let is_resigning = self.voters.is_changing_own_vote(&self.cx);
        if !is_resigning
            && graceful_leave.transfer.is_none()
            && self.cx.is_leader()
            && let Some(engine) = &mut self.cx.engine
        {
            // A leader that gave up its vote transfers leadership automatically.
            let transfer = engine.transfer(self.cx.now, None);
            graceful_leave.transfer = Some(matches!(transfer, Ok(()) | Err(Refusal::Transferring)));
            self.drive();
        }

        let timeout = self.cx.timing.election.times(2);
        let lost = !reachable && self.cx.now.since(graceful_leave.last_leader_contact) >= timeout;
        let is_transferring = graceful_leave.transfer == Some(true) && self.cx.is_leader();
        let must_close_session = self.client.has_session() && reachable;
        let done = !(is_resigning || is_transferring || must_close_session);
        let needed = is_resigning && self.is_vote_needed(&graceful_leave);
        let timed_out = lost || self.cx.now >= graceful_leave.until;
        self.graceful_leave = Some(graceful_leave);
        if done || timed_out && !needed {
            self.stop(Stopped::Left);
        } else {
            self.cx
                .timers
                .set(Timer::Leave, self.cx.now + self.cx.timing.heartbeat);
        }
    }
}
