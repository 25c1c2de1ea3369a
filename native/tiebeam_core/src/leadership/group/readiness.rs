//! Readiness: whether the next node may be restarted, as far as this one is concerned.
//!
//! A platform that replaces nodes one by one waits until the new one says that it is ready. A node says so only when
//! the group can bear the loss of the next one: it votes if it is to vote, and it has everything that was acknowledged
//! before it asked. A read that a majority confirms shows both. The check is made once: a node that was ready stays
//! ready through elections, which are not its fault. Only a node of another Raft group makes it
//! unready again, because stopping the nodes of the wrong group would lose all data.

use super::config::Voters;
use super::report::Report;
use super::{Group, Hold, Timer};
use crate::leadership::mutation::Mutation;
use crate::time::Duration;

/// How long a node waits alone for its group before it is [`Readiness::Alone`]. Some platforms give a node's address to
/// others only when it is ready: without this rule no node would ever find another one. The time is longer than a node
/// needs to find a running group.
const ALONE: Duration = Duration::from_secs(10);

/// Whether a node may take work, and whether the next one may be restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Readiness {
    /// There is no group yet, or this node has not found it.
    #[default]
    Founding,
    /// This node has waited for a group and found no other node at all. It may count as ready, so that others get its
    /// address. The host does not let it count while it dials others and reaches none.
    Alone,
    /// This node is joining its group: it lacks a part of the log, or does not vote yet although it is to vote.
    /// Also the state of a node that is connected to a node of another Raft group.
    Joining,
    /// This node has its part in the group.
    Ready,
}

/// The progress of a node towards readiness.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Whether the node once had everything that was acknowledged, and its vote if it was to have one.
    settled: bool,
    told: Readiness,
}

impl Group {
    /// Whether this node may take work, and whether the next one may be restarted.
    pub fn readiness(&self) -> Readiness {
        let waited = self.now.since(self.waits) >= ALONE && self.hold() == Hold::None;
        if self.readiness.settled && !self.peers.any_foreign() {
            Readiness::Ready
        } else if self.engine.is_none() && waited && self.peers.met_nobody() {
            Readiness::Alone
        } else if self.engine.is_none() {
            Readiness::Founding
        } else {
            Readiness::Joining
        }
    }

    /// Reports the readiness when it changed.
    pub(super) fn tell_readiness(&mut self) {
        let readiness = self.readiness();
        if core::mem::replace(&mut self.readiness.told, readiness) != readiness {
            self.ready.reports.push(Report::Readiness(readiness));
        }
    }

    /// Starts the check anew, because this node has entered another group.
    pub(super) fn begin_joining(&mut self) {
        self.readiness.settled = false;
        self.timers.set(Timer::Settle, self.now);
    }

    /// Asks for everything that was acknowledged so far, once this node votes or need not vote.
    pub(super) fn check_readiness(&mut self) {
        if self.readiness.settled || self.engine.is_none() {
            return;
        }
        let period = self.timing.heartbeat.times(2);
        self.timers.set(Timer::Settle, self.now + period);
        if self.has_its_part() && !self.is_checked() {
            self.ask_check(self.now + self.patience());
        }
    }

    /// Makes this node ready: it has everything that was acknowledged before it asked.
    pub(super) fn on_checked(&mut self) {
        if self.has_its_part() {
            self.readiness.settled = true;
            self.timers.cancel(&Timer::Settle);
            // A node that has its vote does not ask for it again, however soon an order takes it.
            self.claim_seat();
        }
    }

    /// Whether this node has its part: it votes, or it learns while no place of a voter is free or about to be.
    fn has_its_part(&self) -> bool {
        let Some(engine) = &self.engine else {
            return false;
        };
        let configuration = engine.configuration();
        if configuration.is_joint() || !engine.has_applied_configuration() {
            return false;
        }
        if configuration.votes(self.member) {
            return true;
        }
        // A voter that lost its identity with its disk: the leader is about to give its place to this member. Until then
        // one voter less answers, and the loss of the next one could stop the group.
        let returned = |voter| configuration.node(voter) == Some(&self.node);
        if configuration.voters().any(returned) && !self.switched.off(Mutation::ReadyWithoutPlace) {
            return false;
        }
        let voters = configuration.voters().count();
        let places_taken = match &self.voters {
            Voters::Named(names) => !self.wants_vote || voters >= names.len(),
            Voters::Expect(count) => {
                // A node whose disk failed stays connected, but answers no newcomer.
                let here = |voter| {
                    let node = self.node_of(voter);
                    let peer = node.and_then(|node| self.peers.get(&node));
                    peer.is_some_and(|peer| peer.heard)
                };
                voters >= *count && configuration.voters().all(here)
            }
        };
        configuration.contains(self.member) && places_taken
    }
}
