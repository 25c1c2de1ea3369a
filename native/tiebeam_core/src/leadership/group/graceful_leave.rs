//! Graceful leave from the Raft group.
//!
//! 1. The node notifies its claim holders, and releases the claims after a grace period.
//! 2. It gives up its vote, unless it will return as the same member. In one change, the leader
//!    promotes a caught-up learner and removes the node, so that a quorum remains when the next
//!    node stops.
//! 3. If it is the leader, it transfers leadership.
//!
//! Each step has a timeout. A node that cannot reach a leader leaves anyway, and is then replaced
//! like a failed node.

use super::config::Voters;
use super::message::Order;
use super::peers::Peer;
use super::report::Stopped;
use super::{Group, Timer};
use crate::identity::NodeName;
use crate::leadership::consensus::{Consensus, Refusal};
use crate::leadership::mutation::Mutation;
use crate::time::{Duration, Instant};

/// Maximum wait for a learner to catch up and take over the vote. The hosts' shutdown timeouts are
/// longer.
const PATIENCE: Duration = Duration::from_millis(2_500);

/// The progress of a leaving node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GracefulLeave {
    /// Deadline at which the node leaves, even if steps remain.
    until: Instant,
    /// When a leader was last reachable.
    reached: Instant,
    /// When to release the claims. `None` once the release has started.
    giving_back: Option<Instant>,
    /// Set once this node has attempted a leadership transfer: whether another member could take
    /// over.
    handing: Option<bool>,
}

impl Group {
    /// Starts a graceful leave: releases this node's claims, gives up its vote unless it will
    /// return as the same member, and transfers leadership. New calls are rejected. Reports
    /// [`Stopped::Left`] on completion or timeout, and must be driven as usual until then.
    pub fn leave(&mut self, now: Instant) {
        if !self.begin(now) || self.leaving() {
            return;
        }
        // Holders must stop their work before another process can acquire their claims.
        let pause = match self.claims.holds_any() {
            true => self.session.pause(),
            false => Duration::ZERO,
        };
        self.graceful_leave = Some(GracefulLeave {
            until: self.now + PATIENCE.max(self.timing.election.times(2)),
            reached: self.now,
            giving_back: Some(self.now + pause),
            handing: None,
        });
        self.answer_all();
        self.lose_all();
        self.give_back_if_due();
        if self.gives_vote_up() {
            // Peers must not consider this node for promotion.
            self.announce_to_all();
            let until = self.now + PATIENCE;
            self.order(None, until, Order::RemoveVoter(self.node.clone()));
        }
        self.timers
            .set(Timer::Leave, self.now + self.timing.heartbeat);
        self.settle();
    }

    /// Whether this node is leaving, or has left.
    pub(super) fn leaving(&self) -> bool {
        self.graceful_leave.is_some()
    }

    /// Whether this node gives up its vote: it is a voter that will not return with the same ID, or
    /// that others may replace.
    fn gives_vote_up(&self) -> bool {
        let votes = self
            .engine
            .as_ref()
            .is_some_and(|engine| engine.configuration().votes(self.member));
        // This node may restart on an older version, which would not request the vote back.
        let asked = |(node, _): (&NodeName, &Peer)| !self.peers.may_never_ask(node);
        let named = matches!(self.voters, Voters::Named(_));
        let returns = named && (self.upkeep.durable || !self.peers.present().all(asked));
        votes && !returns && !self.switched.off(Mutation::VoteTakenAlong)
    }

    /// Releases the claims once their holders' grace period has elapsed.
    fn give_back_if_due(&mut self) {
        if let Some(graceful_leave) = &mut self.graceful_leave
            && graceful_leave
                .giving_back
                .is_some_and(|due| due <= self.now)
        {
            graceful_leave.giving_back = None;
            self.close_session();
        }
    }

    /// Completes the leave once the claims, the vote and leadership are given up, or on timeout.
    pub(super) fn leave_if_done(&mut self) {
        self.give_back_if_due();
        let Some(mut graceful_leave) = self.graceful_leave else {
            return;
        };
        let reachable = self.reachable_leader().is_some();
        if reachable {
            graceful_leave.reached = self.now;
        }
        let giving = self.orders.change_vote_of(&self.node);
        if !giving
            && graceful_leave.handing.is_none()
            && self.is_leader()
            && let Some(engine) = &mut self.engine
        {
            // A leader that gave up its vote transfers leadership automatically.
            let handed = engine.transfer(self.now, None);
            graceful_leave.handing = Some(matches!(handed, Ok(()) | Err(Refusal::Transferring)));
            self.drive();
        }
        self.graceful_leave = Some(graceful_leave);
        let patience = self.timing.election.times(2);
        let lost = !reachable && self.now.since(graceful_leave.reached) >= patience;
        let hands_over = graceful_leave.handing == Some(true) && self.is_leader();
        let owes = self.session.id().is_some() && reachable;
        let done = !(giving || hands_over || owes);
        if done || lost || self.now >= graceful_leave.until {
            self.stop(Stopped::Left);
        } else {
            self.timers
                .set(Timer::Leave, self.now + self.timing.heartbeat);
        }
    }
}
