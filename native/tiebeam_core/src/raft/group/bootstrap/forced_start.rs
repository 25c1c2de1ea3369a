//! Forced start: an operator who knows that no data exists ends the wait for other nodes.
//!
//! The node proposes an empty Raft group with itself as the only voter, in spite of its hold. The
//! others join that group like any that they find. The proposal is announced for a moment before
//! the node agrees to it, so of several nodes that are forced at the same time, one succeeds.

use super::agreement::{agree, promise, withdraw, withdraw_because};
use super::{Outside, Stage, origin};
use crate::call_id::CallId;
use crate::raft::engine::configuration::Configuration;
use crate::raft::group::Group;
use crate::raft::group::api::command::Answer;
use crate::raft::group::api::config::BootstrapRecord;
use crate::raft::group::protocol::message::Details;
use crate::raft::group::state::context::Context;
use crate::time::{Duration, Instant};

/// How long the proposal is announced. Exceeds a round trip.
const OBJECTION_PERIOD: Duration = Duration::from_millis(500);

pub(super) const BOOTSTRAPS_ELSEWHERE: &str = "another node is bootstrapping a Raft group, or has \
    one; if this node does not join it, run the command on the voter with the lowest name";

const IN_PROGRESS: &str = "this node is already bootstrapping a Raft group";

const NO_VOTE: &str = "this node is configured not to vote; run the command on a voter";

const HAS_DATA: &str = "a connected node has data, which an empty Raft group would lack; check the \
    status of the other nodes";

const TOO_OLD: &str = "a connected node runs a release that is too old, and may have data; see this \
    node's log";

const WITNESSED: &str = "the witness is unavailable, or has the record of another Raft group";

const TIMED_OUT: &str =
    "timed out waiting for the disk or the witness; retry with a longer timeout";

/// An operator's request that has led to this node's proposal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ForcedStart {
    pub(crate) call: CallId,
    until: Instant,
    /// When the proposal was first announced.
    announced_at: Option<Instant>,
}

impl ForcedStart {
    /// Whether the peers have had their time to announce a Raft group or a proposal.
    pub(super) fn is_unopposed(&self, now: Instant) -> bool {
        (self.announced_at).is_some_and(|at| now.since(at) >= OBJECTION_PERIOD)
    }
}

impl Stage {
    pub(crate) const fn forced_start(&self) -> Option<ForcedStart> {
        match self {
            Self::Promised { forced, .. } => *forced,
            _ => None,
        }
    }
}

impl Group {
    /// Whether an operator has forced this node's current proposal.
    pub(crate) fn is_forced(&self) -> bool {
        self.state.stage().and_then(Stage::forced_start).is_some()
    }
}

/// Proposes an empty Raft group. Replies to `call` once it exists, or at `until` at the latest.
pub(crate) fn force_start(
    cx: &mut Context,
    outside: &mut Outside,
    may_vote: bool,
    call: CallId,
    until: Instant,
) {
    let refusal = match &outside.stage {
        Stage::Agreed(_) | Stage::Resuming { .. } => return cx.reply(call, Answer::NoLeader),
        stage if stage.forced_start().is_some() => Some(IN_PROGRESS),
        _ if !may_vote => Some(NO_VOTE),
        _ => data_nearby(cx).or_else(|| (!cx.may_propose()).then_some(WITNESSED)),
    };
    if let Some(reason) = refusal {
        return cx.reply(call, Answer::Refused(reason));
    }
    let configuration = Configuration::new([cx.member], []).unwrap_or_default();
    let record = BootstrapRecord {
        group: origin::new_group_id(cx),
        configuration: configuration.on_nodes([(cx.member, cx.node.clone())]),
        agreed: false,
    };
    let forced = ForcedStart {
        call,
        until,
        announced_at: None,
    };
    withdraw(cx, outside);
    promise(cx, outside, record, Some(forced));
}

/// Agrees to the proposal of a forced start, or withdraws it, once either is due.
pub(super) fn advance(cx: &mut Context, outside: &mut Outside) {
    let Stage::Promised {
        record,
        saved,
        forced: Some(forced),
        ..
    } = &mut outside.stage
    else {
        return;
    };
    if *saved {
        forced.announced_at.get_or_insert(cx.now);
    }
    let group = record.group;
    if let Some(reason) = data_nearby(cx) {
        withdraw_because(cx, outside, reason);
    } else if !cx.may_keep_proposal(group, origin::first_token(group)) {
        withdraw_because(cx, outside, WITNESSED);
    } else if forced.is_unopposed(cx.now) && cx.may_agree(group) {
        let record = record.clone();
        agree(cx, outside, record);
    } else if cx.now >= forced.until {
        withdraw_because(cx, outside, TIMED_OUT);
    }
}

/// Why a connected node rules out an empty Raft group, if one does.
fn data_nearby(cx: &Context) -> Option<&'static str> {
    let has_data = |it: &Details| it.has_log || it.rank.has_keys;
    let mut peers = cx.peers.present();
    match peers.any(|(_, peer)| peer.details().is_some_and(has_data)) {
        true => Some(HAS_DATA),
        false => cx.too_old_peer().map(|_| TOO_OLD),
    }
}
