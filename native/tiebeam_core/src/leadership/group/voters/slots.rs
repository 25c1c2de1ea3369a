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
use crate::leadership::group::config::{Stored, Voters};
use crate::leadership::group::message::AdminRequest;
use crate::leadership::group::{Context, Timer};
use crate::leadership::raft::configuration::Configuration;
use crate::leadership::raft::consensus::Consensus;
use crate::leadership::raft::entry::MemberId;
use crate::leadership::raft::mutation::Mutation;
use crate::leadership::raft::replica::Replica;
use crate::time::Duration;

/// How long a node waits for its promotion before requesting it again.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a node waits for the leader to fill a vacant slot. A leader that supports this needs
/// far less.
const VACANCY_TIMEOUT: Duration = Duration::from_secs(10);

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
    pub(super) fn next_voter_change(
        &self,
        cx: &Context,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<Configuration> {
        let mut voters: BTreeSet<MemberId> = current.voters().collect();
        let mut learners: BTreeSet<MemberId> = current.learners().collect();
        let (target, lost, successor) = match &cx.voters {
            Voters::Named(names) => (names.len(), None, self.silent_voter(cx, current, present)),
            Voters::Expect(count) => {
                let mut voters = current.voters();
                let lost = voters.find(|&voter| is_lost(cx, current, voter));
                (*count, lost, self.successor(cx, current, present))
            }
        };
        match (lost, successor) {
            (_, Some(successor)) if voters.len() < target => {
                voters.insert(successor);
                learners.remove(&successor);
            }
            (Some(lost), Some(successor)) => {
                voters.remove(&lost);
                voters.insert(successor);
                learners.remove(&successor);
            }
            (Some(lost), None) if voters.len() > target => {
                voters.remove(&lost);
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
            cx.peers.may_never_request_vote(node)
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
        eligible && !current.votes(member) && !self.changes.demoted.contains(&member)
    }

    /// Requests this node's promotion, if it wants a vote and a voter slot is vacant.
    pub(crate) fn request_promotion(&mut self, cx: &mut Context) {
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
                let timeout = VACANCY_TIMEOUT.times(1 + before.count() as u64);
                configuration.contains(cx.member) && cx.now.since(vacant) >= timeout
            }
            Voters::Expect(_) => {
                self.vacant = None;
                false
            }
        };
        self.wants_vote &= !configuration.votes(cx.member);
        if self.wants_vote && free && !cx.leaving && !self.admin_requests.change_vote_of(&cx.node) {
            let request = AdminRequest::AddVoter(cx.node.clone());
            self.submit(cx, None, cx.now + PROMOTION_TIMEOUT, request);
        }
    }

    /// Records the current voters, without checking for demotions.
    pub(crate) fn record_voters(&mut self, cx: &Context) {
        if let Some(engine) = &cx.engine {
            self.changes.last_voters = engine.configuration().voters().collect();
        }
    }

    /// Records the members demoted by an admin request, as each configuration is applied. Runs on
    /// every node, because the leader may have demoted itself.
    pub(crate) fn record_demotions(&mut self, cx: &Context, configuration: &Configuration) {
        if configuration.is_joint() {
            return;
        }
        let voters: BTreeSet<MemberId> = configuration.voters().collect();
        let before = core::mem::replace(&mut self.changes.last_voters, voters);
        let peers = &cx.peers;
        let is_staying = |member| {
            let node = configuration.node(member);
            !node.is_some_and(|node| peers.is_leaving(node))
        };
        let removed = before
            .into_iter()
            .filter(|&member| !configuration.votes(member) && is_staying(member));
        let demoted = &mut self.changes.demoted;
        demoted.extend(removed);
        // Forget members that were replaced or removed.
        demoted.retain(|&member| configuration.contains(member) && !configuration.votes(member));
    }

    /// Checks whether a membership change is due, and whether this node should request promotion.
    pub(crate) fn maintain_voters(&mut self, cx: &mut Context) {
        self.request_promotion(cx);
        if cx.is_leader() {
            cx.timers.set_if_earlier(Timer::Reconfigure, cx.now);
        }
    }
}

/// Whether a voter has been silent for so long that it is not expected back. Its node may be
/// connected all the same, if its disk failed.
fn is_lost(cx: &Context, current: &Configuration, voter: MemberId) -> bool {
    let Some(node) = current.node(voter) else {
        return false;
    };
    let timeout = if cx.mutations.contains(Mutation::GoneAtOnce) {
        Duration::from_secs(1)
    } else {
        cx.maintenance.replace_after
    };
    let last_contact = |engine: &Replica| engine.progress(voter)?.heard;
    let last_contact = cx
        .engine
        .as_ref()
        .and_then(last_contact)
        .unwrap_or_default();
    // A new leader has not heard from any member yet.
    let since = last_contact.max(cx.leader_since);
    *node != cx.node && cx.now.since(since) >= timeout
}

/// The part of a node's name after the `@`.
fn host_of(node: &NodeName) -> &str {
    node.as_str().split_once('@').map_or("", |(_, host)| host)
}
