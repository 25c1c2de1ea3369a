//! Tells a stop of all nodes from a scale-down, as far as time can.
//!
//! A Raft group that shrinks while all its nodes stop can only restart with the last of them. So
//! the removal of a voter that stops with its disk waits, unless a learner replaces it. If the
//! others have a quorum without it, it leaves immediately and keeps its vote for a while. Otherwise
//! it stays, until they leave too or have had the time to. The last voter with a disk also stays
//! before diskless nodes take over, because the group cannot restart from those at all.

use alloc::collections::BTreeSet;

use super::slots::{has_replied, is_diskless, is_durable, is_replying, is_up, min_voters};
use crate::identity::NodeName;
use crate::leadership::group::member::Member;
use crate::leadership::group::{Context, Phase};
use crate::leadership::raft::configuration::Configuration;
use crate::leadership::raft::entry::MemberId;
use crate::leadership::raft::mutation::Mutation;
use crate::time::Duration;

/// How long a voter that has stopped keeps its vote.
const VOTE_RETENTION: Duration = Duration::from_secs(10);

/// How long a voter stays because the quorum depends on it. Some platforms kill a node five seconds
/// after asking it to stop, and its removal must be complete by then.
const LINGER: Duration = Duration::from_secs(2);

/// The same while all other nodes are shutting down. Shorter than the timeout of a graceful leave.
const FULL_STOP_LINGER: Duration = Duration::from_secs(15);

/// Whether a voter that leaves would help the group to restart if it kept its vote.
fn is_worth_keeping(cx: &Context, me: &Member, voter: MemberId) -> bool {
    // A smaller group needs all its voters after a power cut too.
    is_durable(cx, voter)
        && me.configuration().voters().count() >= min_voters(cx, me)
        && !cx.mutations.contains(Mutation::ShrinksDuringFullStop)
}

fn is_staying(cx: &Context, me: &Member, voter: MemberId) -> bool {
    let node = me.node_of(cx, voter);
    is_up(cx, me, voter) && node.is_some_and(|node| !me.is_node_leaving(cx, &node))
}

fn is_majority(current: &Configuration, counts: impl Fn(MemberId) -> bool) -> bool {
    2 * current.voters().filter(|&voter| counts(voter)).count() > current.voters().count()
}

/// Whether a resigning voter may leave before it is removed. That cannot be undone, so only voters
/// that have replied count towards the remaining quorum.
pub(super) fn may_leave_with_vote(cx: &Context, me: &Member, voter: MemberId) -> bool {
    let remains = |voter| is_staying(cx, me, voter) && has_replied(cx, me, voter);
    is_worth_keeping(cx, me, voter) && is_majority(me.configuration(), remains)
}

/// Whether the change to the `next` voters must wait, because of the `outgoing` ones.
pub(super) fn defers_removal(
    cx: &Context,
    me: &Member,
    outgoing: &BTreeSet<MemberId>,
    next: &BTreeSet<MemberId>,
) -> bool {
    let current = me.configuration();
    let nodes = || outgoing.iter().filter_map(|&voter| me.node_of(cx, voter));
    let shrinks = next.len() < current.voters().count()
        && (outgoing.iter()).all(|&voter| is_worth_keeping(cx, me, voter));
    let is_next_diskless = next.iter().all(|&voter| is_diskless(cx, voter));
    let loses_disks = is_next_diskless && outgoing.iter().any(|&voter| is_durable(cx, voter));
    if !(shrinks || loses_disks) || !nodes().all(|node| me.is_node_leaving(cx, &node)) {
        return false;
    }
    if outgoing.is_empty() || is_majority(current, |voter| is_staying(cx, me, voter)) {
        // The wait must not make the durable voters that stay depend on diskless ones.
        let can_restart = |voter| is_staying(cx, me, voter) && !is_diskless(cx, voter);
        return is_majority(current, can_restart)
            && nodes().any(|node| me.leaving_for(cx, &node) < VOTE_RETENTION);
    }
    let is_stopping = |node: &NodeName| {
        me.phase_of(cx, node)
            .is_some_and(|(phase, _)| phase == Phase::Stopping)
    };
    let linger = match me.present(cx).keys().all(is_stopping) {
        true => FULL_STOP_LINGER,
        false => LINGER,
    };
    // The voters that the quorum depends on may not have resigned yet.
    let replying = current.voters().filter(|&voter| is_replying(cx, me, voter));
    let lingering = replying
        .filter_map(|voter| me.node_of(cx, voter))
        .filter(|node| me.is_node_leaving(cx, node));
    let longest = lingering.map(|node| me.leaving_for(cx, &node)).max();
    longest.is_some_and(|longest| longest < linger)
}
