//! Voter selection: which node fills a voter slot.
//!
//! With [`Voters::Expect`], the Raft group maintains its voter count automatically, because each
//! deploy brings new node names and no list identifies the voters. In a single change, the leader
//! replaces all voters that are leaving or have been down for [`Maintenance::replace_after`] with
//! caught-up replicas, fills vacant slots, and moves votes to the nodes that `selection` prefers.
//! The change needs a quorum, so a leader on the minority side of a netsplit replaces no voter.
//!
//! No change may make the group easier to break: a dead voter is replaced before a living one, and
//! `probation` and `full_stop` hold other changes back. `slow_stop` moves votes before a platform
//! kills their nodes.
//!
//! With [`Voters::Named`], voters are never replaced by other nodes. A named voter without a disk
//! gives up its vote when it leaves, and requests it back when it returns.
//!
//! The leader may leave a slot vacant, so a learner requests one that stays so.
//!
//! [`Maintenance::replace_after`]: crate::raft::group::Maintenance::replace_after

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::selection::{Candidate, Seniority, select};
use super::{VoterManager, full_stop, probation, slow_stop};
use crate::identity::NodeName;
use crate::raft::engine::configuration::{Configuration, MAX_VOTERS};
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::Timer;
use crate::raft::group::api::config::{Stored, Voters};
use crate::raft::group::protocol::message::AdminRequest;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::raft::group::state::roster::Present;
use crate::time::{Duration, Instant};

/// How long a node waits for its promotion before requesting it again.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a node waits for the leader to fill a vacant slot, which normally takes far less.
const VACANCY_TIMEOUT: Duration = Duration::from_secs(10);

/// With a range, how long a voter without a disk may be silent. It cannot return from a restart.
const DISKLESS_TIMEOUT: Duration = Duration::from_secs(10);

/// With a range, a lost voter keeps its slot in a group of up to this size. Removing it would not
/// let the group survive another failure, and it may yet return.
const MIN_SHRUNK_VOTERS: usize = 3;

impl VoterManager {
    /// Decides from the persisted state whether this node requests a vote.
    pub(crate) fn new(cx: &Context, stored: &Stored) -> Self {
        Self {
            wants_vote: match &cx.voters {
                // Once this node has been a voter, the replicated configuration overrides the list.
                Voters::Named(_) => cx.is_named(&cx.node) && !stored.had_vote(cx.member),
                Voters::Expect(_) => true,
            },
            ..Self::default()
        }
    }

    /// The voters that the group should have next. `None` if no change is due or possible.
    pub(super) fn next_voters(
        &self,
        cx: &Context,
        me: &Member,
        present: &Present,
    ) -> Option<BTreeSet<MemberId>> {
        let current = me.configuration();
        let gives_up_vote = |&voter: &MemberId| {
            let node = me.node_of(cx, voter);
            node.is_some_and(|node| self.is_resigning(cx, me, &node) || declines_vote(cx, &node))
        };
        let (outgoing, staying): (BTreeSet<_>, _) = current.voters().partition(gives_up_vote);
        let mut learners = self.eligible_learners(cx, me, present);
        learners.retain(|&learner| me.engine.has_log(learner));
        let voters = match cx.voters {
            Voters::Named(_) => next_named(cx, me, staying, learners, outgoing.len()),
            Voters::Expect(_) => {
                let without = |excluded: &BTreeSet<MemberId>| {
                    let (staying, learners) = (&staying - excluded, &learners - excluded);
                    Self::next_expected(cx, me, staying, learners, !outgoing.is_empty())
                };
                let usual = without(&BTreeSet::new());
                let candidates = &staying | &learners;
                slow_stop::safer_voters(cx, me, &usual, &candidates, without).unwrap_or(usual)
            }
        };
        let voters = full_stop::with_stopped_voters(cx, me, &outgoing, voters);
        if full_stop::defers_removal(cx, me, &(&outgoing - &voters), &voters) {
            return None;
        }
        // If all nodes stop, each keeps its vote for when they return.
        let has_stayer = present.values().any(|member| voters.contains(member));
        (has_stayer && !current.voters().eq(voters.iter().copied())).then_some(voters)
    }

    /// Selects the voters among those that stay and the caught-up learners.
    fn next_expected(
        cx: &Context,
        me: &Member,
        staying: BTreeSet<MemberId>,
        learners: BTreeSet<MemberId>,
        has_outgoing: bool,
    ) -> BTreeSet<MemberId> {
        let timeout = match cx.mutations.contains(Mutation::GoneAtOnce) {
            true => Duration::from_secs(1),
            false => cx.maintenance.replace_after,
        };
        let is_lost = |&voter: &MemberId| {
            let timeout = match is_diskless(cx, voter) && cx.range_start().is_some() {
                true => timeout.min(DISKLESS_TIMEOUT),
                false => timeout,
            };
            silence(cx, me, voter) >= timeout || me.displaced_by(cx, voter).is_some()
        };
        let (mut lost, kept): (BTreeSet<_>, _) = staying.iter().copied().partition(is_lost);
        let (min, max) = cx.voter_range().into_inner();
        // An operator may have added voters beyond the maximum.
        let count = min..=max.max(staying.len());
        let select =
            |kept| Self::select_proven(cx, me, kept, &learners, count.clone(), has_outgoing);
        let mut voters = select(&kept);
        let (living, dead): (BTreeSet<_>, _) =
            kept.iter().partition(|&&voter| is_up(cx, me, voter));
        if !living.is_subset(&voters)
            && !dead.is_disjoint(&voters)
            && !cx.mutations.contains(Mutation::ZonesBeforeLiveness)
        {
            voters = select(&living);
            lost.extend(dead);
        }
        let floor = min_voters(cx, me).clamp(min, max).min(staying.len());
        voters.extend(lost.iter().take(floor.saturating_sub(voters.len())));

        match has_outgoing {
            true => with_living_quorum(cx, me, voters),
            false => voters,
        }
    }

    /// Selects the voters, without the candidates whose probation would put the quorum at risk.
    fn select_proven(
        cx: &Context,
        me: &Member,
        voters: &BTreeSet<MemberId>,
        learners: &BTreeSet<MemberId>,
        count: RangeInclusive<usize>,
        has_outgoing: bool,
    ) -> BTreeSet<MemberId> {
        let (mut voters, mut learners) = (voters.clone(), learners.clone());
        loop {
            let candidates = Self::candidates(cx, me, &voters, &learners);
            let has_choice = candidates.len() > 1;
            let selected = select(candidates, count.clone());
            let weakest = probation::weakest(cx, me, &selected, &voters, has_outgoing);
            let Some(weakest) = weakest.filter(|_| has_choice) else {
                return selected;
            };
            voters.remove(&weakest);
            learners.remove(&weakest);
        }
    }

    fn candidates<'a>(
        cx: &'a Context,
        me: &Member,
        voters: &BTreeSet<MemberId>,
        learners: &BTreeSet<MemberId>,
    ) -> Vec<Candidate<'a>> {
        let candidate = |&member: &MemberId| {
            let node = me.node_of(cx, member)?;
            Some(Candidate {
                member,
                zone: cx
                    .zone_of(&node)
                    .filter(|_| !cx.mutations.contains(Mutation::ZonesIgnored)),
                node,
                seniority: match voters.contains(&member) {
                    true if member == cx.member => Seniority::Leader,
                    true => Seniority::Voter,
                    false => Seniority::Learner,
                },
            })
        };
        voters
            .iter()
            .chain(learners)
            .filter_map(candidate)
            .collect()
    }

    pub(super) fn eligible_learners(
        &self,
        cx: &Context,
        me: &Member,
        present: &Present,
    ) -> BTreeSet<MemberId> {
        let eligible = present.iter().filter(|&(node, &member)| {
            !me.configuration().votes(member) && self.may_vote(cx, node, member)
        });
        eligible.map(|(_, &member)| member).collect()
    }

    /// Whether a node is configured to vote, and was not demoted by an admin request.
    pub(super) fn may_vote(&self, cx: &Context, node: &NodeName, member: MemberId) -> bool {
        let expects_vote = |count| (1..=MAX_VOTERS).contains(&usize::from(count));
        let is_eligible = match cx.voters {
            Voters::Named(_) => cx.is_named(node),
            _ if cx.declines_vote(node) => !declines_vote(cx, node),
            // A node that is configured with names does not expect to vote.
            Voters::Expect(_) => {
                *node == cx.node || cx.peers.expects(node).is_some_and(expects_vote)
            }
        };
        is_eligible && !self.changes.demoted.contains(&member)
    }

    /// Whether the group would have more voters if all its learners had caught up.
    pub(crate) fn has_vacancy(&self, cx: &Context, me: &Member) -> bool {
        let voters: BTreeSet<MemberId> = me.configuration().voters().collect();
        if voters.len() >= *cx.voter_range().end() {
            return false;
        }
        let mut learners = self.eligible_learners(cx, me, &me.present(cx));
        learners.retain(|&learner| me.stopping_for(cx, learner).is_none());
        let selected = Self::select_proven(cx, me, &voters, &learners, cx.voter_range(), false);
        selected.len() > voters.len()
    }

    /// Requests this node's promotion, if it wants a vote and a voter slot is vacant.
    pub(crate) fn request_promotion(&mut self, cx: &mut Context, me: &mut Member) {
        let configuration = me.configuration();
        let voters = configuration.voters().count();
        let free = match &cx.voters {
            Voters::Named(names) => voters < names.len(),
            Voters::Expect(_) if self.wants_vote && self.has_vacancy(cx, me) => {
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
        if self.wants_vote
            && free
            && !me.is_shutting_down(cx, &cx.node)
            && !cx.policy.declines_vote
            && !self.admin_requests.change_vote_of(&cx.node)
        {
            let request = AdminRequest::AddVoter(cx.node.clone());
            self.submit(cx, Some(me), None, cx.now + PROMOTION_TIMEOUT, request);
        }
    }

    /// Records the current voters, without checking for demotions.
    pub(crate) fn record_voters(&mut self, me: &Member) {
        self.changes.last_voters = me.configuration().voters().collect();
    }

    /// Records the members demoted by an admin request, as each configuration is applied. Runs on
    /// every node, because the leader may have demoted itself.
    pub(crate) fn record_demotions(
        &mut self,
        cx: &Context,
        me: &Member,
        configuration: &Configuration,
    ) {
        if configuration.is_joint() {
            return;
        }
        let voters: BTreeSet<MemberId> = configuration.voters().collect();
        let before = core::mem::replace(&mut self.changes.last_voters, voters);
        let is_staying = |member| {
            !me.node_of(cx, member)
                .is_some_and(|node| cx.peers.is_leaving(&node))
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
    pub(crate) fn maintain_voters(&mut self, cx: &mut Context, me: &mut Member) {
        self.request_promotion(cx, me);
        if me.is_leader() {
            cx.timers.set_if_earlier(Timer::Reconfigure, cx.now);
        }
    }
}

fn declines_vote(cx: &Context, node: &NodeName) -> bool {
    cx.declines_vote(node) && !cx.mutations.contains(Mutation::DeclineIgnored)
}

/// Gives a named voter's slot to its node's new member ID, or that of a leaving voter to another
/// named node. Also promotes a named learner that may never request it, because a takeover removed
/// it.
fn next_named(
    cx: &Context,
    me: &Member,
    mut voters: BTreeSet<MemberId>,
    learners: BTreeSet<MemberId>,
    vacated: usize,
) -> BTreeSet<MemberId> {
    for voter in voters.clone() {
        let is_ready = |member: &MemberId| voters.contains(member) || me.engine.has_log(*member);
        if let Some(member) = me.displaced_by(cx, voter).filter(is_ready) {
            voters.remove(&voter);
            voters.insert(member);
        }
    }
    let successors = voters.len() + vacated;
    for learner in learners {
        let is_unasked = me.allows_takeover(cx);
        if voters.len() < successors || is_unasked && voters.len() < *cx.voter_range().end() {
            voters.insert(learner);
        }
    }
    voters
}

/// The fewest voters that survive the loss of one.
pub(super) fn min_voters(cx: &Context, me: &Member) -> usize {
    // One of a pair can take over from the other.
    MIN_SHRUNK_VOTERS - usize::from(me.allows_takeover(cx))
}

/// Whether a member has a data directory. `None` if its node has not announced itself.
fn has_disk(cx: &Context, member: MemberId) -> Option<bool> {
    let announced = || Some(cx.peers.details(cx.peers.node_of(member)?)?.durable);
    let own = (member == cx.member).then_some(cx.maintenance.durable);
    own.or_else(announced)
}

pub(super) fn is_durable(cx: &Context, member: MemberId) -> bool {
    has_disk(cx, member) == Some(true)
}

pub(super) fn is_diskless(cx: &Context, member: MemberId) -> bool {
    has_disk(cx, member) == Some(false)
}

/// Removes the voters that are down if the rest would have no quorum beside them. For a change that
/// removes living voters.
pub(super) fn with_living_quorum(
    cx: &Context,
    me: &Member,
    mut voters: BTreeSet<MemberId>,
) -> BTreeSet<MemberId> {
    let is_up = |voter: &MemberId| is_up(cx, me, *voter);
    if 2 * voters.iter().copied().filter(is_up).count() <= voters.len() {
        voters.retain(is_up);
    }
    voters
}

/// Whether the members for which `counts` holds could elect a leader among these voters.
pub(super) fn can_elect(
    cx: &Context,
    me: &Member,
    voters: &BTreeSet<MemberId>,
    counts: impl Fn(MemberId) -> bool,
) -> bool {
    let has_witness = voters.len() == 2 && me.allows_takeover(cx);
    let votes = voters.iter().filter(|&&voter| counts(voter)).count();
    2 * (votes + usize::from(has_witness)) > voters.len()
}

/// Whether a member is connected, and replies to this leader.
pub(super) fn is_up(cx: &Context, me: &Member, member: MemberId) -> bool {
    cx.is_connected(member) && is_replying(cx, me, member)
}

pub(crate) fn is_replying(cx: &Context, me: &Member, member: MemberId) -> bool {
    silence(cx, me, member) < cx.timing.election.times(2)
}

/// Whether a member has replied to this leader. A new one has no evidence about any member.
pub(super) fn has_replied(cx: &Context, me: &Member, member: MemberId) -> bool {
    member == cx.member || last_reply(me, member).is_some()
}

/// How long this leader has had no reply from a member. Its node may be connected all the same, if
/// its disk failed.
fn silence(cx: &Context, me: &Member, member: MemberId) -> Duration {
    if member == cx.member {
        return Duration::ZERO;
    }
    let last_contact = last_reply(me, member).unwrap_or_default();
    // A new leader has not heard from any member yet.
    cx.now.since(last_contact.max(me.leader_since))
}

fn last_reply(me: &Member, member: MemberId) -> Option<Instant> {
    me.engine.progress(member)?.heard
}
