//! The orderly departure of a node.
//!
//! 1. The node tells the holders of its claims to stop, and gives the claims back after a pause for that.
//! 2. It gives up its vote, unless it will return as the same member. The leader gives the place to a replica that has the log
//!    and takes the node out of the configuration, in one change. So the next node that stops finds a majority.
//! 3. If it leads, it hands over.
//!
//! Each step is bounded: a node that reaches no leader leaves all the same, and is then replaced like one that is gone.

use super::config::Voters;
use super::message::Order;
use super::peers::Peer;
use super::report::Stopped;
use super::{Group, Timer};
use crate::identity::NodeName;
use crate::leadership::consensus::{Consensus, Refusal};
use crate::leadership::mutation::Mutation;
use crate::time::{Duration, Instant};

/// The longest that a node waits for a replica that is still learning to take its vote. Hosts grant a stopping node
/// more time than this.
const PATIENCE: Duration = Duration::from_millis(2_500);

/// The progress of a leaving node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GracefulLeave {
    /// The time limit: then the node leaves, whatever is left to do.
    until: Instant,
    /// When a leader was last within reach.
    reached: Instant,
    /// When the claims are given back; `None` once that has begun.
    giving_back: Option<Instant>,
    /// Set once this node led and tried to hand over: whether another member could take over.
    handing: Option<bool>,
}

impl Group {
    /// Leaves in good order: this node gives back its claims, gives up its vote unless it returns as the same member,
    /// and hands its leadership over. It takes no more calls. When all is done, or after a time limit, it reports
    /// [`Stopped::Left`]; until then the driver must go on calling it as usual.
    pub fn leave(&mut self, now: Instant) {
        if !self.begin(now) || self.leaving() {
            return;
        }
        // The processes must stop their work before any other process can have their claims.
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
            // The others must not take this node for a replica that could vote.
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

    /// Whether this node gives up its vote: it votes, and would not return as the same voter, or others may take its
    /// place.
    fn gives_vote_up(&self) -> bool {
        let votes = self
            .engine
            .as_ref()
            .is_some_and(|engine| engine.configuration().votes(self.member));
        // An older version may start in the place of this one, and would not ask for the vote.
        let asked = |(node, _): (&NodeName, &Peer)| !self.peers.may_never_ask(node);
        let named = matches!(self.voters, Voters::Named(_));
        let returns = named && (self.upkeep.durable || !self.peers.present().all(asked));
        votes && !returns && !self.switched.off(Mutation::VoteTakenAlong)
    }

    /// Gives back the claims of a leaving node once their holders had time to stop.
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

    /// Ends the departure once the claims, the vote and the leadership are gone, or the time is over.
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
            // A leader that gave its vote up hands over by itself.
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
