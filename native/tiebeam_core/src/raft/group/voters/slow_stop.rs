//! Moves votes away from nodes whose applications are slow to stop.
//!
//! A node resigns only after its application has stopped, and a platform may kill it before then.
//! Its vote may be useful until that moment, for example to its zone. So it gives way only if the
//! quorum would not survive the kill of all stopping nodes, and other voters would, without
//! adding a single point of failure. A leader that gives way continues to lead until it resigns.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::probation;
use super::slots::{can_elect, is_diskless, is_up, with_living_quorum};
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::api::phase::Phase;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::Duration;

/// How long a voter's application may stop before the voter gives way. The news of a full stop has
/// arrived by then, and some platforms kill a node after five seconds.
const SLOW_STOP: Duration = Duration::from_secs(2);

/// Whether the quorum should not depend on a member, because it may be killed at any moment.
pub(super) fn stops_slowly(cx: &Context, me: &Member, member: MemberId) -> bool {
    // A new leader may not know for how long a node that has given way has been stopping.
    let is_slow = |duration| duration >= SLOW_STOP || !me.configuration().votes(member);
    me.stopping_for(cx, member).is_some_and(is_slow)
        && !cx.mutations.contains(Mutation::SlowStopIgnored)
}

/// Returns voters that survive the kill of all stopping nodes, if the `usual` ones do not.
/// `without` selects among the `candidates` except the given ones.
pub(super) fn safer_voters(
    cx: &Context,
    me: &Member,
    usual: &BTreeSet<MemberId>,
    candidates: &BTreeSet<MemberId>,
    without: impl Fn(&BTreeSet<MemberId>) -> BTreeSet<MemberId>,
) -> Option<BTreeSet<MemberId>> {
    let is_slow = |member| stops_slowly(cx, me, member);
    let remains = |voter| is_up(cx, me, voter) && !is_slow(voter);
    if !usual.iter().copied().any(is_slow) || can_elect(cx, me, usual, remains) {
        return None;
    }
    let is_running = |member| {
        let node = me.node_of(cx, member);
        let phase = node.and_then(|node| me.phase_of(cx, &node));
        is_up(cx, me, member) && matches!(phase, Some((Phase::Running, _)))
    };
    let zone = |member| cx.zone_of(&me.node_of(cx, member)?);
    let has_successor = |member| {
        let mut unselected = candidates.difference(usual);
        unselected.any(|&other| is_running(other) && zone(other) == zone(member))
    };
    let mut stopping: Vec<MemberId> = candidates.iter().copied().collect();
    stopping.retain(|&member| me.stopping_for(cx, member).is_some());
    stopping.sort_by_cached_key(|&member| {
        let votes = me.configuration().votes(member);
        (votes, !has_successor(member), member == cx.member)
    });
    // A stopping application may need its quorum for a while, so even the only other candidate
    // must complete its probation.
    let current = me.configuration().voters().collect();
    let is_safer = |voters: &BTreeSet<MemberId>| {
        can_elect(cx, me, voters, is_running)
            && !is_more_fragile(cx, me, voters, usual)
            && probation::weakest(cx, me, voters, &current, false).is_none()
    };
    (1..=stopping.len())
        .map(|count| without(&stopping.iter().copied().take(count).collect()))
        .map(|voters| with_living_quorum(cx, me, voters))
        .find(is_safer)
}

/// Whether one crash would cost these voters a quorum that the `usual` ones would keep or regain.
/// The stopping nodes may well exit in time, and return with their disks.
fn is_more_fragile(
    cx: &Context,
    me: &Member,
    voters: &BTreeSet<MemberId>,
    usual: &BTreeSet<MemberId>,
) -> bool {
    let tolerates_a_crash = |set: &BTreeSet<MemberId>| {
        let survives = |&lost| can_elect(cx, me, set, |it| it != lost && is_up(cx, me, it));
        set.iter().all(survives)
    };
    // A diskless node can return to a pair, but a sole voter takes the data with it.
    let may_be_sole = |voter| usual.contains(voter) && !is_diskless(cx, *voter);
    let is_new_sole_risk = voters.len() == 1 && !voters.iter().all(may_be_sole);
    is_new_sole_risk || tolerates_a_crash(usual) && !tolerates_a_crash(voters)
}
