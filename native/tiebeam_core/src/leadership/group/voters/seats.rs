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
//!
//! [`Upkeep::replace_after`]: crate::leadership::group::Upkeep::replace_after

use alloc::collections::{BTreeMap, BTreeSet};

use super::VoterManager;
use crate::identity::NodeName;
use crate::leadership::configuration::Configuration;
use crate::leadership::consensus::Consensus;
use crate::leadership::entry::MemberId;
use crate::leadership::group::config::{Stored, Voters};
use crate::leadership::group::message::Order;
use crate::leadership::group::{Context, Timer};
use crate::leadership::mutation::Mutation;
use crate::leadership::replica::Replica;
use crate::time::Duration;

/// How long a node waits for its promotion before requesting it again.
const ORDER_TIME: Duration = Duration::from_secs(30);

/// How long a node waits for the leader to fill a vacant slot. A leader that supports this needs
/// far less.
const UNFILLED: Duration = Duration::from_secs(10);

impl VoterManager {
    /// Decides from the persisted state whether this node requests a vote.
    pub(crate) fn configure(&mut self, cx: &Context, stored: &Stored) {
        self.wants_vote = match &cx.voters {
            // Once this node has been a voter, the replicated configuration overrides the list.
            Voters::Named(_) => cx.is_named(&cx.node) && !stored.had_vote(cx.member),
            Voters::Expect(_) => true,
        };
    }

    /// The next configuration towards the target number of live voters. `None` if no change is due.
    pub(super) fn next_seat(
        &self,
        cx: &Context,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<Configuration> {
        let mut voters: BTreeSet<MemberId> = current.voters().collect();
        let mut learners: BTreeSet<MemberId> = current.learners().collect();
        let (kept, gone, successor) = match &cx.voters {
            Voters::Named(names) => (names.len(), None, self.silent_voter(cx, current, present)),
            Voters::Expect(count) => {
                let mut voters = current.voters();
                let gone = voters.find(|&voter| is_gone(cx, current, voter));
                (*count, gone, self.successor(cx, current, present))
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
        super::reconfiguration::configuration(current, present, voters, learners)
    }

    /// Finds a named voter that is currently a learner, and whose version may never request
    /// promotion.
    fn silent_voter(
        &self,
        cx: &Context,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<MemberId> {
        let (_, &member) = present.iter().find(|&(node, &member)| {
            cx.peers.may_never_ask(node)
                && self.may_succeed(cx, current, node, member)
                && cx.has_log(member)
        })?;
        Some(member)
    }

    /// Selects the replica to promote: one that has caught up, on the host with the fewest voters.
    pub(super) fn successor(
        &self,
        cx: &Context,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<MemberId> {
        let voting_on = |host: &str| {
            let nodes = current.voters().filter_map(|voter| current.node(voter));
            nodes.filter(|node| host_of(node) == host).count()
        };
        let ready = present.iter().filter(|&(node, &member)| {
            self.may_succeed(cx, current, node, member) && cx.has_log(member)
        });
        let best = ready.min_by_key(|&(node, _)| (voting_on(host_of(node)), node));
        best.map(|(_, &member)| member)
    }

    /// Whether a replica is eligible for promotion once it catches up: it is configured to vote,
    /// and was not demoted by an admin request.
    pub(super) fn may_succeed(
        &self,
        cx: &Context,
        current: &Configuration,
        node: &NodeName,
        member: MemberId,
    ) -> bool {
        let eligible = match cx.voters {
            Voters::Named(_) => cx.is_named(node),
            // A node that is configured with names, or without voters, does not expect to vote.
            Voters::Expect(count) => *node == cx.node || cx.peers.expects(node, count),
        };
        eligible && !current.votes(member) && !self.changes.excused.contains(&member)
    }

    /// Requests this node's promotion, if it wants a vote and a voter slot is vacant.
    pub(crate) fn claim_seat(&mut self, cx: &mut Context) {
        let Some(engine) = &cx.engine else {
            return;
        };
        let configuration = engine.configuration();
        let voters = configuration.voters().count();
        let free = match &cx.voters {
            Voters::Named(names) => voters < names.len(),
            Voters::Expect(count) if voters < *count => {
                let vacant = *self.vacant.get_or_insert(cx.now);
                // Stagger the learners' requests, so that one vacant slot gets one voter.
                let before = configuration.learners().filter(|learner| {
                    let node = configuration.node(*learner);
                    *learner < cx.member && node.is_some_and(|node| cx.peers.is_up(node))
                });
                let patience = UNFILLED.times(1 + before.count() as u64);
                configuration.contains(cx.member) && cx.now.since(vacant) >= patience
            }
            Voters::Expect(_) => {
                self.vacant = None;
                false
            }
        };
        self.wants_vote &= !configuration.votes(cx.member);
        if self.wants_vote && free && !cx.leaving && !self.orders.change_vote_of(&cx.node) {
            let order = Order::AddVoter(cx.node.clone());
            self.order(cx, None, cx.now + ORDER_TIME, order);
        }
    }

    /// Records the current voters, without checking for demotions.
    pub(crate) fn note_seated(&mut self, cx: &Context) {
        if let Some(engine) = &cx.engine {
            self.changes.seated = engine.configuration().voters().collect();
        }
    }

    /// Records the members demoted by an admin request, as each configuration is applied. Runs on
    /// every node, because the leader may have demoted itself.
    pub(crate) fn note_excused(&mut self, cx: &Context, configuration: &Configuration) {
        if configuration.is_joint() {
            return;
        }
        let seated: BTreeSet<MemberId> = configuration.voters().collect();
        let before = core::mem::replace(&mut self.changes.seated, seated);
        let peers = &cx.peers;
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

    /// Checks whether a membership change is due, and whether this node should request promotion.
    pub(crate) fn look_after_seats(&mut self, cx: &mut Context) {
        self.claim_seat(cx);
        if cx.is_leader() {
            cx.timers.hasten(Timer::Reconfigure, cx.now);
        }
    }
}

/// Whether a voter has been silent for so long that it is not expected back. Its node may be
/// connected all the same, if its disk failed.
fn is_gone(cx: &Context, current: &Configuration, voter: MemberId) -> bool {
    let Some(node) = current.node(voter) else {
        return false;
    };
    let patience = if cx.switched.off(Mutation::GoneAtOnce) {
        Duration::from_secs(1)
    } else {
        cx.upkeep.replace_after
    };
    let heard = |engine: &Replica| engine.progress(voter)?.heard;
    let heard = cx.engine.as_ref().and_then(heard).unwrap_or_default();
    // A new leader has not heard from any member yet.
    let since = heard.max(cx.leader_since);
    *node != cx.node && cx.now.since(since) >= patience
}

/// The part of a node's name after the `@`.
fn host_of(node: &NodeName) -> &str {
    node.as_str().split_once('@').map_or("", |(_, host)| host)
}
