//! Voter selection: which node fills a voter slot.
//!
//! With [`Voters::Expect`], the Raft group maintains its voter count automatically, because each
//! deploy brings new node names and no list identifies the voters. The leader replaces a leaving
//! voter with a caught-up replica in a single change, replaces a voter that has been down for
//! [`Upkeep::replace_after`], and fills vacant slots. Each is a configuration change that needs a
//! quorum, so a leader on the minority side of a netsplit replaces no voter.
//!
//! With [`Voters::Named`], voters are never replaced by other nodes. A named voter without a disk
//! gives up its vote when it leaves, and requests it back when it returns.
//!
//! Versions are mixed during an upgrade. Older leaders do not fill vacant slots, so a node requests
//! a slot that stays vacant. Older nodes never send that request, so the leader promotes them
//! unasked.

use alloc::collections::{BTreeMap, BTreeSet};

use super::config::{Upkeep, Voters};
use super::message::Order;
use super::{Group, Timer};
use crate::identity::NodeName;
use crate::leadership::configuration::Configuration;
use crate::leadership::consensus::Consensus;
use crate::leadership::entry::MemberId;
use crate::leadership::mutation::Mutation;
use crate::leadership::replica::Replica;
use crate::time::Duration;

/// How long a node waits for its promotion before requesting it again.
const ORDER_TIME: Duration = Duration::from_secs(30);

/// How long a node waits for the leader to fill a vacant slot. A leader that supports this needs
/// far less.
const UNFILLED: Duration = Duration::from_secs(10);

impl Group {
    /// Sets the voter replacement policy.
    #[must_use]
    pub fn with_upkeep(mut self, upkeep: Upkeep) -> Self {
        self.wants_vote = match &self.voters {
            // Once this node has been a voter, the replicated configuration overrides the list.
            Voters::Named(_) => self.is_named(&self.node) && !self.stored.had_vote(self.member),
            Voters::Expect(_) => true,
        };
        self.upkeep = upkeep;
        self
    }

    /// Whether `node` is in the configured list of voters.
    pub(super) fn is_named(&self, node: &NodeName) -> bool {
        matches!(&self.voters, Voters::Named(names) if names.contains(node))
    }

    /// The next configuration towards the target number of live voters. `None` if no change is due.
    pub(super) fn next_seat(
        &self,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<Configuration> {
        let mut voters: BTreeSet<MemberId> = current.voters().collect();
        let mut learners: BTreeSet<MemberId> = current.learners().collect();
        let (kept, gone, successor) = match &self.voters {
            Voters::Named(names) => (names.len(), None, self.silent_voter(current, present)),
            Voters::Expect(count) => {
                let mut voters = current.voters();
                let gone = voters.find(|&voter| self.is_gone(current, voter));
                (*count, gone, self.successor(current, present))
            }
        };
        match (gone, successor) {
            (_, Some(successor)) if voters.len() < kept => {
                voters.insert(successor);
                learners.remove(&successor);
            }
            (Some(gone), Some(successor)) => {
                voters.remove(&gone);
                voters.insert(successor);
                learners.remove(&successor);
            }
            (Some(gone), None) if voters.len() > kept => {
                voters.remove(&gone);
            }
            _ => return None,
        }
        self.configuration(current, present, voters, learners)
    }

    /// Finds a named voter that is currently a learner, and whose version may never request
    /// promotion.
    fn silent_voter(
        &self,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<MemberId> {
        let (_, &member) = present.iter().find(|&(node, &member)| {
            self.peers.may_never_ask(node)
                && self.may_succeed(current, node, member)
                && self.has_log(member)
        })?;
        Some(member)
    }

    /// Whether a voter has been silent for so long that it is not expected back. Its node may be
    /// connected all the same, if its disk failed.
    fn is_gone(&self, current: &Configuration, voter: MemberId) -> bool {
        let Some(node) = current.node(voter) else {
            return false;
        };
        let patience = if self.switched.off(Mutation::GoneAtOnce) {
            Duration::from_secs(1)
        } else {
            self.upkeep.replace_after
        };
        let heard = |engine: &Replica| engine.progress(voter)?.heard;
        let heard = self.engine.as_ref().and_then(heard).unwrap_or_default();
        // A new leader has not heard from any member yet.
        let since = heard.max(self.changes.since);
        *node != self.node && self.now.since(since) >= patience
    }

    /// Selects the replica to promote: one that has caught up, on the host with the fewest voters.
    pub(super) fn successor(
        &self,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<MemberId> {
        let voting_on = |host: &str| {
            let nodes = current.voters().filter_map(|voter| current.node(voter));
            nodes.filter(|node| host_of(node) == host).count()
        };
        let ready = present.iter().filter(|&(node, &member)| {
            self.may_succeed(current, node, member) && self.has_log(member)
        });
        let best = ready.min_by_key(|&(node, _)| (voting_on(host_of(node)), node));
        best.map(|(_, &member)| member)
    }

    /// Whether a replica is eligible for promotion once it catches up: it is configured to vote,
    /// and was not demoted by an admin request.
    pub(super) fn may_succeed(
        &self,
        current: &Configuration,
        node: &NodeName,
        member: MemberId,
    ) -> bool {
        let eligible = match self.voters {
            Voters::Named(_) => self.is_named(node),
            // A node that is configured with names, or without voters, does not expect to vote.
            Voters::Expect(count) => *node == self.node || self.peers.expects(node, count),
        };
        eligible && !current.votes(member) && !self.changes.excused.contains(&member)
    }

    /// Requests this node's promotion, if it wants a vote and a voter slot is vacant.
    pub(super) fn claim_seat(&mut self) {
        let Some(engine) = &self.engine else {
            return;
        };
        let configuration = engine.configuration();
        let voters = configuration.voters().count();
        let free = match &self.voters {
            Voters::Named(names) => voters < names.len(),
            Voters::Expect(count) if voters < *count => {
                let vacant = *self.vacant.get_or_insert(self.now);
                // Stagger the learners' requests, so that one vacant slot gets one voter.
                let before = configuration.learners().filter(|learner| {
                    let node = configuration.node(*learner);
                    *learner < self.member && node.is_some_and(|node| self.peers.is_up(node))
                });
                let patience = UNFILLED.times(1 + before.count() as u64);
                configuration.contains(self.member) && self.now.since(vacant) >= patience
            }
            Voters::Expect(_) => {
                self.vacant = None;
                false
            }
        };
        self.wants_vote &= !configuration.votes(self.member);
        if self.wants_vote && free && !self.leaving() && !self.orders.change_vote_of(&self.node) {
            let order = Order::AddVoter(self.node.clone());
            self.order(None, self.now + ORDER_TIME, order);
        }
    }

    /// Records the current voters, without checking for demotions.
    pub(super) fn note_seated(&mut self) {
        if let Some(engine) = &self.engine {
            self.changes.seated = engine.configuration().voters().collect();
        }
    }

    /// Records the members demoted by an admin request, as each configuration is applied. Runs on
    /// every node, because the leader may have demoted itself.
    pub(super) fn note_excused(&mut self, configuration: &Configuration) {
        if configuration.is_joint() {
            return;
        }
        let seated: BTreeSet<MemberId> = configuration.voters().collect();
        let before = core::mem::replace(&mut self.changes.seated, seated);
        let peers = &self.peers;
        let stays = |member| {
            let node = configuration.node(member);
            !node.is_some_and(|node| peers.leaves(node))
        };
        let removed = before
            .into_iter()
            .filter(|&member| !configuration.votes(member) && stays(member));
        let excused = &mut self.changes.excused;
        excused.extend(removed);
        // Forget members that were replaced or removed.
        excused.retain(|&member| configuration.contains(member) && !configuration.votes(member));
    }

    /// Informs the engine of permanently lost members, whose nodes returned with new member IDs.
    pub(super) fn tell_lost(&mut self) {
        let (now, peers) = (self.now, &self.peers);
        if let Some(engine) = &mut self.engine {
            let configuration = engine.configuration();
            let replaced = |&member: &MemberId| {
                let node = configuration.node(member);
                let present = node.and_then(|node| peers.member_of(node));
                present.is_some_and(|present| present != member)
            };
            let lost = configuration.members().filter(replaced).collect();
            engine.lost_for_good(now, lost);
        }
    }

    /// Checks whether a membership change is due, and whether this node should request promotion.
    pub(super) fn look_after_seats(&mut self) {
        self.claim_seat();
        if self.is_leader() {
            self.timers.hasten(Timer::Reconfigure, self.now);
        }
    }
}

/// The part of a node's name after the `@`.
fn host_of(node: &NodeName) -> &str {
    node.as_str().split_once('@').map_or("", |(_, host)| host)
}
