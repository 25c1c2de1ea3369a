//! Bootstrap: creating the Raft group exactly once, or discovering an existing one.
//!
//! ```text
//! nothing ──> promised ──(initiator: all promised)────> agreed ──(on disk)──> the engine runs
//!    │            └──────────────(a member agreed to it)───────┘
//!    └──────────────(a member is in a group already)───────────┘
//! ```
//!
//! The member with the lowest node name is the initiator. Only
//! the initiator decides that all members have promised, so it may withdraw a proposal and start
//! another until it has itself agreed. A promise is obsolete once its initiator withdraws the
//! proposal, requests another promise, or returns with a different member ID: no member can then
//! agree to it. While the initiator is down, the others wait for it and report it as missing. If it
//! does not return, they may join another Raft group but not bootstrap one: the initiator may have
//! agreed, and one of them may have learned of that.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::candidates::{candidates, waiting_peers};
use super::forced_start::{self, ForcedStart};
use super::{Bootstrapped, Hold, Origin, Outside, Stage, hold_until_review, origin};
use crate::identity::NodeName;
use crate::raft::engine::configuration::MAX_VOTERS;
use crate::raft::engine::entry::{Index, MemberId};
use crate::raft::engine::mutation::Mutation;
use crate::raft::engine::restored::Restored;
use crate::raft::group::api::command::Answer;
use crate::raft::group::api::config::{BootstrapRecord, Voters};
use crate::raft::group::api::report::{Missing, list};
use crate::raft::group::protocol::message::{Message, Reply};
use crate::raft::group::protocol::peers::Peer;
use crate::raft::group::state::State;
use crate::raft::group::state::context::Context;
use crate::time::Instant;

/// Returns the voter with the lowest node name.
pub(super) fn initiator(record: &BootstrapRecord) -> Option<(MemberId, &NodeName)> {
    let configuration = &record.configuration;
    let members = configuration
        .voters()
        .filter_map(|member| Some((member, configuration.node(member)?)));
    members.min_by(|a, b| a.1.cmp(b.1))
}

/// The proposal to which this node has promised, whether or not that is on disk.
fn promised(stage: &Stage) -> Option<&BootstrapRecord> {
    match stage {
        Stage::Promised { record, .. } => Some(record),
        _ => None,
    }
}

/// This node's own persisted proposal, and the other voters that have yet to promise.
fn awaited_promises<'a>(
    cx: &Context,
    stage: &'a Stage,
) -> Option<(&'a BootstrapRecord, Vec<&'a NodeName>)> {
    let Stage::Promised {
        record,
        saved: true,
        promises,
        ..
    } = stage
    else {
        return None;
    };
    let awaited = other_voters(cx, record).filter(|(member, _)| !promises.contains(member));
    is_initiator(cx, record).then(|| (record, awaited.map(|(_, node)| node).collect()))
}

fn other_voters<'a>(
    cx: &Context,
    record: &'a BootstrapRecord,
) -> impl Iterator<Item = (MemberId, &'a NodeName)> + use<'a> {
    let (own, configuration) = (cx.member, &record.configuration);
    let others = configuration.voters().filter(move |&member| member != own);
    others.filter_map(|member| Some((member, configuration.node(member)?)))
}

/// Returns the nodes still needed for bootstrap, in this node's view. `None` if there are none, or
/// if the Raft group exists or is being persisted.
pub(crate) fn missing(cx: &Context, stage: &Stage) -> Option<Missing> {
    if !matches!(stage, Stage::Searching | Stage::Promised { .. }) {
        return None;
    }
    let is_silent =
        |node| awaited_promises(cx, stage).is_some_and(|(_, nodes)| nodes.contains(&node));
    match &cx.voters {
        Voters::Named(names) => {
            let is_present = |name| {
                let peer = cx.peers.get(name).filter(|peer| peer.up);
                *name == cx.node
                    || peer.is_some_and(|peer| peer.announcement.is_some()) && !is_silent(name)
            };
            let missing: Vec<NodeName> = names
                .iter()
                .filter(|&name| !is_present(name))
                .cloned()
                .collect();
            (!missing.is_empty()).then_some(Missing::Voters(missing))
        }
        Voters::Expect(count) => {
            let initiators = awaited_initiators(cx, stage);
            if !initiators.is_empty() {
                return Some(Missing::Voters(initiators));
            }
            let present = waiting_peers(cx).count() + usize::from(!cx.policy.declines_vote);
            let missing = count.saturating_sub(present);
            (missing > 0).then_some(Missing::Count(missing))
        }
    }
}

/// The group that this initiator is about to agree to, and its first token.
pub(crate) fn proposal(cx: &Context, stage: &Stage) -> Option<(u64, Index)> {
    let (record, awaited) = awaited_promises(cx, stage)?;
    let is_complete = match stage.forced_start() {
        Some(forced) => forced.is_unopposed(cx.now),
        None => awaited.is_empty() && stage.hold(cx) == Hold::None,
    };
    is_complete.then(|| (record.group, origin::first_token(record.group)))
}

/// Handles an announcement from a node that is already in a Raft group.
pub(crate) fn on_existing_group(
    cx: &mut Context,
    outside: &mut Outside,
    from: &NodeName,
    record: BootstrapRecord,
) {
    match &outside.stage {
        Stage::Agreed(_) | Stage::Resuming { .. } => {}
        Stage::Promised { record: own, .. } if own.group == record.group => {
            agree(cx, outside, record)
        }
        // A Raft group ends with the last copy of its log.
        _ if !cx.peers.get(from).is_some_and(Peer::carries_group)
            && !cx.mutations.contains(Mutation::GroupOutlivesLog) => {}
        Stage::Promised { record: own, .. }
            if !is_obsolete(cx, own)
                && !is_initiator(cx, own)
                && !is_abandoned(cx, outside.since, own) => {}
        Stage::Searching | Stage::Promised { .. } => {
            withdraw(cx, outside);
            agree(cx, outside, record);
        }
    }
}

/// Handles an announcement from a node that has given a promise, which may be obsolete.
pub(crate) fn on_promised_elsewhere(
    cx: &mut Context,
    state: &mut State,
    from: &NodeName,
    member: MemberId,
    record: &BootstrapRecord,
) {
    if is_initiator(cx, record) {
        let own = match state.stage() {
            Some(Stage::Agreed(entered)) => Some(&entered.record),
            stage => stage.and_then(promised).or(state.record()),
        };
        let group = record.group;
        if own.is_none_or(|own| own.group != group) {
            cx.send(from, Message::Withdraw { group });
        }
        return;
    }
    // Of two initiators that meet, or need the same member, the one with the lower node name wins.
    // The other one joins its group afterwards.
    if let State::Outside(outside) = state
        && let Some(own) = promised(&outside.stage).filter(|own| is_initiator(cx, own))
        && let Some((_, rival)) = initiator(record).filter(|(_, rival)| **rival < cx.node)
        && (own.configuration.contains(member)
            || rival == from && !cx.mutations.contains(Mutation::RivalProposalKept))
    {
        withdraw(cx, outside);
        hold_until_review(cx);
    }
}

/// Whether other nodes are about to bootstrap this group or to receive its log, so that this node
/// should join it afterwards.
pub(super) fn is_in_progress_elsewhere(
    cx: &Context,
    state: &State,
    record: &BootstrapRecord,
) -> bool {
    matches!(state.stage(), Some(Stage::Searching))
        && (record.agreed || !record.configuration.contains(cx.member) && !is_obsolete(cx, record))
}

/// Whether the initiator has been down for so long that it is not expected to return.
fn is_abandoned(cx: &Context, since: Instant, record: &BootstrapRecord) -> bool {
    initiator(record)
        .is_none_or(|(_, node)| cx.downtime(node, since) >= cx.maintenance.replace_after)
}

/// Returns the unreachable initiators that this node or a peer is waiting for.
fn awaited_initiators(cx: &Context, stage: &Stage) -> Vec<NodeName> {
    let others = cx.peers.present().filter_map(|(_, peer)| peer.record());
    let promised = stage.persisted_record().into_iter().chain(others);
    let initiators: BTreeSet<&NodeName> = promised
        .filter(|record| !record.agreed && !is_obsolete(cx, record))
        .filter_map(|record| Some(initiator(record)?.1))
        .filter(|node| **node != cx.node && !cx.peers.is_up(node))
        .collect();
    initiators.into_iter().cloned().collect()
}

/// Withdraws this node's own bootstrap proposal, unless it is already agreed.
pub(super) fn withdraw(cx: &mut Context, outside: &mut Outside) {
    withdraw_because(cx, outside, forced_start::BOOTSTRAPS_ELSEWHERE);
}

/// Like [`withdraw`]. An operator who has forced the proposal gets `reason`.
pub(super) fn withdraw_because(cx: &mut Context, outside: &mut Outside, reason: &'static str) {
    if let Some(forced) = outside.stage.forced_start() {
        cx.reply(forced.call, Answer::Refused(reason));
    }
    let own = promised(&outside.stage).filter(|own| is_initiator(cx, own));
    let Some(record) = own.cloned() else {
        return;
    };
    outside.stage = Stage::Searching;
    let group = record.group;
    for (_, node) in other_voters(cx, &record) {
        cx.send(node, Message::Withdraw { group });
    }
}

/// Advances the bootstrap by one step.
pub(crate) fn advance(cx: &mut Context, outside: &mut Outside) {
    match &outside.stage {
        stage if stage.forced_start().is_some() => forced_start::advance(cx, outside),
        stage if stage.hold(cx) != Hold::None => {}
        Stage::Searching => {
            if let Some(configuration) = candidates(cx).filter(|_| cx.may_propose()) {
                let record = BootstrapRecord {
                    group: origin::new_group_id(cx),
                    configuration,
                    agreed: false,
                };
                promise(cx, outside, record, None);
            }
        }
        Stage::Promised { record, .. } if is_initiator(cx, record) => {
            advance_proposal(cx, outside, record.clone());
        }
        Stage::Promised { record, .. } if is_obsolete(cx, record) => {
            outside.stage = Stage::Searching;
            advance(cx, outside);
        }
        _ => {}
    }
}

/// Withdraws this initiator's proposal, agrees to it, or requests the outstanding promises.
fn advance_proposal(cx: &mut Context, outside: &mut Outside, record: BootstrapRecord) {
    let is_lost = other_voters(cx, &record).any(|(member, node)| {
        !cx.peers.is_up(node)
            || cx
                .peers
                .member_of(node)
                .is_some_and(|other| other != member)
    });
    // The promises must not bind the others: the next attempt may be another node's.
    if is_lost || !cx.may_keep_proposal(record.group, origin::first_token(record.group)) {
        withdraw(cx, outside);
        return advance(cx, outside);
    }
    let Some((_, awaited)) = awaited_promises(cx, &outside.stage) else {
        return;
    };
    if awaited.is_empty() && cx.may_agree(record.group) {
        return agree(cx, outside, record);
    }
    for node in awaited {
        cx.send(node, Message::Prepare(record.clone()));
    }
}

pub(crate) fn on_prepare(
    cx: &mut Context,
    state: &mut State,
    from: &NodeName,
    record: BootstrapRecord,
) {
    let from_initiator = initiator(&record).is_some_and(|(_, node)| node == from);
    let includes_self = record.configuration.node(cx.member) == Some(&cx.node);
    if !from_initiator || !includes_self || record.agreed {
        cx.ignore(from, "invalid bootstrap request".into());
        return;
    }
    let nodes = || {
        record
            .configuration
            .voters()
            .filter_map(|member| record.configuration.node(member))
    };
    let as_configured = match &cx.voters {
        Voters::Named(names) => {
            nodes().count() == names.len() && nodes().all(|node| names.contains(node))
        }
        Voters::Expect(count) => {
            let range_start = cx
                .peers
                .details(from)
                .and_then(|details| details.range_start);
            nodes().count() == *count && range_start == cx.range_start() && !cx.policy.declines_vote
        }
    };
    if !as_configured {
        let voters = match &cx.voters {
            Voters::Named(names) => list(names),
            Voters::Expect(count) => match cx.policy.max_voters {
                Some(max) => format!("{count} to {max} nodes"),
                None => format!("any {count} nodes"),
            },
        };
        let reason = format!(
            "voter mismatch: the peer bootstraps with {}, but this node expects {voters}; \
                 start all nodes with the same voters",
            list(nodes().collect::<BTreeSet<_>>())
        );
        return cx.ignore(from, reason);
    }
    if !cx.accepts_initial_voter(from) {
        return;
    }
    let State::Outside(outside) = state else {
        return state.announce(cx, from, Reply::IfUnknown);
    };
    let is_free = match &outside.stage {
        stage if stage.hold(cx) != Hold::None => return,
        Stage::Searching => true,
        Stage::Promised { record: own, .. } if own.group == record.group => {
            return send_promise(cx, &outside.stage);
        }
        Stage::Promised { record: own, .. } => {
            let before = initiator(own).map(|(_, node)| node);
            before == Some(from) || is_obsolete(cx, own) || is_initiator(cx, own) && *from < cx.node
        }
        Stage::Agreed(_) | Stage::Resuming { .. } => false,
    };
    if is_free {
        withdraw(cx, outside);
        promise(cx, outside, record, None);
    } else {
        state.announce(cx, from, Reply::IfUnknown);
    }
}

/// Sends the promise to the initiator, once it is persisted.
fn send_promise(cx: &mut Context, stage: &Stage) {
    if let Stage::Promised { record, saved, .. } = stage
        && let Some((_, node)) = initiator(record).filter(|(_, node)| *saved && **node != cx.node)
    {
        let group = record.group;
        cx.send(node, Message::Promise { group });
    }
}

pub(crate) fn on_promise(cx: &mut Context, outside: &mut Outside, from: &NodeName, group: u64) {
    let record = promised(&outside.stage).filter(|record| record.group == group);
    if let Some(member) = record.and_then(|record| record.configuration.member_on(from))
        && cx.accepts_initial_voter(from)
        && let Stage::Promised { promises, .. } = &mut outside.stage
    {
        promises.insert(member);
        advance(cx, outside);
    }
}

/// Returns whether the withdrawal releases this node from its promise.
pub(crate) fn on_withdraw(outside: &mut Outside, from: &NodeName, group: u64) -> bool {
    let record = promised(&outside.stage).filter(|record| record.group == group);
    let is_released = (record.and_then(initiator)).is_some_and(|(_, node)| node == from);
    if is_released {
        outside.stage = Stage::Searching;
    }
    is_released
}

pub(super) fn promise(
    cx: &mut Context,
    outside: &mut Outside,
    record: BootstrapRecord,
    forced: Option<ForcedStart>,
) {
    origin::save(cx, record.clone(), &Restored::default());
    outside.stage = Stage::Promised {
        record,
        saved: false,
        promises: BTreeSet::new(),
        forced,
    };
}

/// Enters a Raft group that exists.
pub(crate) fn agree(cx: &mut Context, outside: &mut Outside, record: BootstrapRecord) {
    // This node may have voted in that group before, and has forgotten it. Only a pending promise
    // to that group shows that it has not.
    let is_promised = promised(&outside.stage).is_some_and(|own| own.group == record.group);
    let needs_new_id = outside.has_history && !is_promised || cx.member != cx.original_member;
    let restored = match needs_new_id {
        true => Restored::default(),
        false => origin::initial_state(cx, &record),
    };
    let new_id = needs_new_id.then(|| MemberId(cx.random.bits()));
    let record = BootstrapRecord {
        agreed: true,
        ..record.with_replacement_id(new_id)
    };
    let entered = Bootstrapped {
        record,
        restored,
        origin: (outside.stage.forced_start()).map_or(Origin::Agreed, |it| Origin::Forced(it.call)),
    };
    persist_entry(cx, outside, entered);
}

/// Persists this node's entry into a Raft group. [`saved`] returns the group afterwards.
pub(crate) fn persist_entry(cx: &mut Context, outside: &mut Outside, entered: Bootstrapped) {
    origin::save(cx, entered.record.clone(), &entered.restored);
    outside.stage = Stage::Agreed(Box::new(entered));
}

/// Resumes the bootstrap after its record was persisted. Returns the Raft group once it exists.
pub(crate) fn saved(
    cx: &mut Context,
    state: &mut State,
    group: u64,
    agreed: bool,
) -> Option<Bootstrapped> {
    let State::Outside(outside) = state else {
        return None;
    };
    match core::mem::replace(&mut outside.stage, Stage::Searching) {
        Stage::Agreed(entered) if entered.record.group == group && agreed => {
            cx.peers.accept_all();
            return Some(*entered);
        }
        Stage::Promised {
            record,
            promises,
            forced,
            ..
        } if record.group == group && !agreed => {
            outside.stage = Stage::Promised {
                record,
                saved: true,
                promises,
                forced,
            };
            send_promise(cx, &outside.stage);
            advance(cx, outside);
            state.announce_to_all(cx);
        }
        // The write was for an earlier stage.
        stage => outside.stage = stage,
    }
    None
}

fn is_initiator(cx: &Context, record: &BootstrapRecord) -> bool {
    initiator(record).is_some_and(|(member, _)| member == cx.member)
}

/// Whether the initiator has returned with a different member ID.
pub(super) fn is_obsolete(cx: &Context, record: &BootstrapRecord) -> bool {
    let Some((member, node)) = initiator(record) else {
        return true;
    };
    member != cx.member
        && cx
            .peers
            .member_of(node)
            .is_some_and(|present| present != member)
}

/// Sorts and deduplicates the names. Fails with the voter count if it is out of range.
pub(crate) fn check(voters: Voters) -> Result<Voters, usize> {
    let count = match &voters {
        Voters::Named(names) => names.iter().collect::<BTreeSet<_>>().len(),
        Voters::Expect(count) => *count,
    };
    if !(1..=MAX_VOTERS).contains(&count) {
        return Err(count);
    }
    Ok(match voters {
        Voters::Named(mut names) => {
            names.sort_unstable();
            names.dedup();
            Voters::Named(names)
        }
        expect @ Voters::Expect(_) => expect,
    })
}
