//! Tells a stop of all nodes from a scale-down, as far as time can.
//!
//! A Raft group that shrinks while all its nodes stop can only restart with the last of them. So
//! the removal of a voter that stops with its disk waits, unless a learner replaces it. If the
//! others have a quorum without it, it leaves immediately and keeps its vote for a while. Otherwise
//! it stays, until they leave too or have had the time to.

use alloc::collections::BTreeSet;

use super::slots::{has_replied, is_durable, is_replying, is_up, min_voters};
use super::slow_stop::stops_slowly;
use crate::identity::NodeName;
use crate::raft::engine::configuration::Configuration;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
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

/// In a full stop, adds as many `outgoing` voters with disks to the `next` ones as leaves those a
/// quorum. The group can then restart without some of the nodes that stop last.
pub(super) fn with_stopped_voters(
    cx: &Context,
    me: &Member,
    outgoing: &BTreeSet<MemberId>,
    mut next: BTreeSet<MemberId>,
) -> BTreeSet<MemberId> {
    if outgoing.is_empty() || !is_full_stop(cx, me) {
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
    if !shrinks {
        false
    } else if !is_majority(current, |voter| is_staying(cx, me, voter)) {
        lingers_for_quorum(cx, me)
    } else {
        is_majority(current, |voter| is_dependable(cx, me, voter)) && retains_vote(cx, me, outgoing)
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
