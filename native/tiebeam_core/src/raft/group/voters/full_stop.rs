//! Tells a stop of all nodes from a scale-down, as far as time can.
//!
//! A Raft group that shrinks while all its nodes stop can only restart with the last of them. So
//! the removal of a voter that stops with its disk waits, unless a learner replaces it. If the
//! others have a quorum without it, it leaves immediately and keeps its vote for a while. Otherwise
//! it stays, until they leave too or have had the time to.
//!
//! The group cannot restart from diskless nodes at all. So a voter with a disk also stays for a
//! moment before those take its vote, and keeps the vote if they turn out to be stopping too.

use alloc::collections::BTreeSet;

use super::slots::{
    can_restart, has_replied, is_diskless, is_durable, is_replying, is_up, min_voters,
};
use super::slow_stop::stops_slowly;
use crate::identity::NodeName;
use crate::raft::engine::configuration::Configuration;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::api::phase::Phase;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::Duration;

/// How long a voter that has stopped keeps its vote, unless all nodes are shutting down.
const VOTE_RETENTION: Duration = Duration::from_secs(10);

/// How long a voter stays because the quorum depends on it. Some platforms kill a node five seconds
/// after asking it to stop, and its removal must be complete by then.
pub(crate) const LINGER: Duration = Duration::from_secs(2);

/// The same while all other nodes are shutting down. Shorter than the timeout of a graceful leave.
const FULL_STOP_LINGER: Duration = Duration::from_secs(15);

/// How long a voter with a disk stays before a diskless learner replaces it, if the other disks
/// could still restart the group. A BEAM node notices its own shutdown within half of this.
const DISKLESS_DELAY: Duration = Duration::from_secs(1);

/// Whether a voter that leaves would help the group to restart if it kept its vote.
fn is_worth_keeping(cx: &Context, me: &Member, voter: MemberId) -> bool {
    // A smaller group needs all its voters after a power cut too.
    is_durable(cx, voter)
        && me.configuration().voters().count() >= min_voters(cx, me)
        && !cx.mutations.contains(Mutation::ShrinksDuringFullStop)
}

/// Whether all nodes that could vote are shutting down.
fn is_full_stop(cx: &Context, me: &Member) -> bool {
    let is_out = |node: &NodeName| me.is_shutting_down(cx, node) || cx.declines_vote(node);
    is_out(&cx.node) && me.present(cx).keys().all(is_out)
}

/// Whether the voters with disks are enough to be worth protecting. Half of them are: one of a pair
/// restarts with a witness, or once a node has the name of the other.
fn rests_on_disks(cx: &Context, me: &Member) -> bool {
    let voters = || me.configuration().voters();
    let diskless = voters().filter(|&voter| is_diskless(cx, voter));
    2 * diskless.count() <= voters().count() && voters().any(|voter| is_durable(cx, voter))
}

/// Whether diskless nodes must take no vote, because they would take the Raft group with them.
pub(super) fn keeps_votes_on_disks(cx: &Context, me: &Member) -> bool {
    is_full_stop(cx, me)
        && rests_on_disks(cx, me)
        && !cx.mutations.contains(Mutation::FullStopLosesDisks)
}

/// Whether this leaving node has stayed long enough for the diskless nodes that are still stopping.
/// It then keeps its vote, and they have no quorum.
pub(crate) fn has_lingered(cx: &Context, me: &Member) -> bool {
    let cannot_succeed = |(node, member)| is_diskless(cx, member) || cx.declines_vote(&node);
    me.leaving_for(cx, &cx.node) >= FULL_STOP_LINGER
        && keeps_votes_on_disks(cx, me)
        && me.present(cx).into_iter().all(cannot_succeed)
}

/// Whether this node must not use the witness to take over from `voter`, which has shut down too.
pub(crate) fn must_leave_vote_with(cx: &Context, me: &Member, voter: MemberId) -> bool {
    let has_shut_down = |node| {
        let phase = cx.peers.details(node).map(|it| it.phase);
        cx.peers.is_leaving(node) || phase == Some(Phase::Stopping)
    };
    is_diskless(cx, cx.member)
        && cx.peers.node_of(voter).is_some_and(has_shut_down)
        && keeps_votes_on_disks(cx, me)
}

fn is_staying(cx: &Context, me: &Member, voter: MemberId) -> bool {
    let node = me.node_of(cx, voter);
    is_up(cx, me, voter) && node.is_some_and(|node| !me.is_node_leaving(cx, &node))
}

/// Whether the quorum may depend on a voter for a while. In a full stop it has no better ones.
fn is_dependable(cx: &Context, me: &Member, voter: MemberId) -> bool {
    is_staying(cx, me, voter) && (!stops_slowly(cx, me, voter) || is_full_stop(cx, me))
}

fn is_majority(current: &Configuration, counts: impl Fn(MemberId) -> bool) -> bool {
    2 * current.voters().filter(|&voter| counts(voter)).count() > current.voters().count()
}

/// Whether a resigning voter may leave before it is removed. That cannot be undone, so only voters
/// that have replied count towards the remaining quorum.
pub(super) fn may_leave_with_vote(cx: &Context, me: &Member, voter: MemberId) -> bool {
    let remains = |voter| is_dependable(cx, me, voter) && has_replied(cx, me, voter);
    is_worth_keeping(cx, me, voter) && is_majority(me.configuration(), remains)
}

/// The voter that should lead while this resigning leader waits for one of the diskless `learners`
/// to replace it. A node that is leaving has no lease.
pub(super) fn interim_leader(
    cx: &Context,
    me: &Member,
    learners: &BTreeSet<MemberId>,
) -> Option<MemberId> {
    let stays = |voter| is_staying(cx, me, voter);
    let waits = is_durable(cx, cx.member)
        && !learners.is_empty()
        && learners.iter().all(|&learner| is_diskless(cx, learner))
        && is_majority(me.configuration(), stays);
    let mut voters = me.configuration().voters().filter(|_| waits);
    voters.find(|&voter| stays(voter) && is_durable(cx, voter))
}

/// In a full stop, adds as many `outgoing` voters with disks to the `next` ones as leaves those a
/// quorum. The group can then restart without some of the nodes that stop last.
pub(super) fn with_stopped_voters(
    cx: &Context,
    me: &Member,
    outgoing: &BTreeSet<MemberId>,
    mut next: BTreeSet<MemberId>,
) -> BTreeSet<MemberId> {
    if outgoing.is_empty() || !keeps_votes_on_disks(cx, me) {
        return next;
    }
    let up = next.iter().filter(|&&voter| is_up(cx, me, voter)).count();
    let size = (2 * up).saturating_sub(1);
    let size = size.min(me.configuration().voters().count());
    let has_stopped = |voter: &&MemberId| {
        let node = me.node_of(cx, **voter);
        is_worth_keeping(cx, me, **voter) && node.is_some_and(|node| me.is_node_leaving(cx, &node))
    };
    let room = size.saturating_sub(next.len());
    next.extend(outgoing.iter().filter(has_stopped).take(room));
    next
}

/// Whether the change to the `next` voters must wait, because of the `outgoing` ones.
pub(super) fn defers_removal(
    cx: &Context,
    me: &Member,
    outgoing: &BTreeSet<MemberId>,
    next: &BTreeSet<MemberId>,
) -> bool {
    let current = me.configuration();
    let mut nodes = outgoing.iter().filter_map(|&voter| me.node_of(cx, voter));
    if outgoing.is_empty() || !nodes.all(|node| me.is_node_leaving(cx, &node)) {
        return false;
    }
    let shrinks = next.len() < current.voters().count()
        && (outgoing.iter()).all(|&voter| is_worth_keeping(cx, me, voter));
    let removes_disk = outgoing.iter().any(|&voter| is_durable(cx, voter));
    let loses_disks = removes_disk && rests_on_disks(cx, me) && !can_restart(cx, me, next);
    let promotes_diskless =
        removes_disk && (next.iter()).any(|&voter| is_diskless(cx, voter) && !current.votes(voter));
    // The wait must not make the durable voters that stay depend on diskless ones.
    let can_return = |voter| is_dependable(cx, me, voter) && !is_diskless(cx, voter);

    if !(shrinks || loses_disks || promotes_diskless) {
        false
    } else if loses_disks && keeps_votes_on_disks(cx, me) {
        true
    } else if !is_majority(current, |voter| is_staying(cx, me, voter)) {
        lingers_for_quorum(cx, me)
    } else if shrinks && is_majority(current, can_return) {
        retains_vote(cx, me, outgoing)
    } else if loses_disks {
        awaits_news_of_stop(cx, me, outgoing, LINGER)
    } else {
        promotes_diskless && awaits_news_of_stop(cx, me, outgoing, DISKLESS_DELAY)
    }
}

/// Whether the leaving voters still stay, because the others have no quorum without them.
fn lingers_for_quorum(cx: &Context, me: &Member) -> bool {
    // A platform may kill a node that lingers, so any node that runs on shortens the wait.
    let is_shutting_down = |node| me.is_shutting_down(cx, node);
    let linger = match me.present(cx).keys().all(is_shutting_down) {
        true => FULL_STOP_LINGER,
        false => LINGER,
    };
    // The voters that the quorum depends on may not have resigned yet.
    let voters = me.configuration().voters();
    let lingering = voters
        .filter(|&voter| is_replying(cx, me, voter))
        .filter_map(|voter| me.node_of(cx, voter))
        .filter(|node| me.is_node_leaving(cx, node));
    let longest = lingering.map(|node| me.leaving_for(cx, &node)).max();
    longest.is_some_and(|longest| longest < linger)
}

/// Whether one of the `outgoing` voters still keeps its vote, although it may have left.
fn retains_vote(cx: &Context, me: &Member, outgoing: &BTreeSet<MemberId>) -> bool {
    let mut nodes = outgoing.iter().filter_map(|&voter| me.node_of(cx, voter));
    nodes.any(|node| me.leaving_for(cx, &node) < VOTE_RETENTION)
}

/// Whether one of the `outgoing` voters began to stop within `delay`, so that the diskless nodes
/// may yet turn out to be stopping too.
fn awaits_news_of_stop(
    cx: &Context,
    me: &Member,
    outgoing: &BTreeSet<MemberId>,
    delay: Duration,
) -> bool {
    let is_recent = |node| me.leaving_for(cx, &node) < delay;
    outgoing.iter().any(|&voter| {
        me.node_of(cx, voter).is_some_and(is_recent)
            && me.stopping_for(cx, voter).is_none_or(|time| time < delay)
    })
}
