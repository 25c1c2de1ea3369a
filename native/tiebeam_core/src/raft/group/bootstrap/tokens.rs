//! Keeps fencing tokens rising from one Raft group to the next.
//!
//! A resource that fences by token rejects every lower one forever. Within a group, a claim's token
//! is a revision and a leader's is its term, so both rise. Across groups, this module sets the
//! floor:
//!
//! | the group | issues tokens above |
//! |---|---|
//! | is bootstrapped | the clock, and the witness's record |
//! | is forced | those, and whatever the lost quorum can have issued |
//! | has prevailed over another | the tokens of that one, which its nodes announce |
//! | is told to by an operator: see `recovery` | the clock |
//! | replaces another's expired record, or contests a fork | the tokens in that record |
//!
//! No group commits an entry per microsecond, so tokens that start from the clock stay below those
//! of any later group.
//!
//! With a voter range or a witness, the log starts with a snapshot at the first token. Otherwise it
//! starts empty, because the initial voters must agree on it, whatever release they run. Each
//! initial voter then takes its first term from the clock, and the leader advances the revisions
//! before the first command.
//!
//! The partitions of a dynamic supervisor keep their claims in a merge, and running children keep
//! their tokens: with a higher one, a child could overwrite the other group's writes with its stale
//! state. A child that starts later gets at least the
//! [token floor](crate::raft::group::SessionLease::token_floor). That is local to a session, and is
//! not stored. It rises when the node applies an advance, installs a snapshot that covers one, or
//! learns of former tokens that need none.

use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::{Index, Payload};
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::{Command as Instruction, Kind, MAX_TOKEN};
use crate::raft::group::api::position::{LogIndex, Revision};
use crate::raft::group::client::{Client, is_singleton};
use crate::raft::group::protocol::message::{Details, Tokens};
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;

/// Minimum gap between this node's last entry and the start of a forced log, whatever the clock
/// says. The lost quorum cannot have appended this many entries, so no token is issued twice.
const FORCED_GAP: u64 = 1 << 32;

/// Only a log that started from the clock has such indexes.
const MIN_TIMED_INDEX: u64 = 1 << 48;

/// Minimum gap in such a log, in case the clock was set back. Equals a second.
const TIMED_GAP: u64 = 1 << 20;

/// How far revisions are advanced beyond the highest known token of a group that yielded. Covers
/// the tokens of its nodes that are down.
const ADVANCE_MARGIN: Index = 1 << 20;

impl Tokens {
    pub(crate) fn max(self, other: Self) -> Self {
        Self {
            revision: self.revision.max(other.revision),
            term: self.term.max(other.term),
        }
    }
}

/// Whether the log of a new Raft group starts with a snapshot at its first token.
pub(crate) fn starts_with_snapshot(cx: &Context) -> bool {
    cx.range_start().is_some() || cx.witness.is_some()
}

/// The revision to which this node advances its group, as the leader, because of a former one.
pub(crate) fn advance_target(cx: &Context) -> Index {
    match cx.former_tokens.revision.0 {
        0 => 0,
        revision => revision.saturating_add(ADVANCE_MARGIN),
    }
}

/// The lowest token that a new Raft group may issue. `forced_from` is the last revision of the
/// group that it continues by force.
pub(crate) fn lowest_next(cx: &Context, forced_from: Option<Index>) -> Index {
    let timed = cx
        .wall_clock()
        .max(cx.witnessed_floor())
        .clamp(1, MAX_TOKEN);
    // A later group starts from the clock too, so tokens that follow it must not run ahead.
    forced_from.map_or(timed, |last| match last < MIN_TIMED_INDEX {
        true => timed.max(last + FORCED_GAP),
        false => timed.max(last + TIMED_GAP),
    })
}

impl Member {
    /// The highest tokens that this node knows its Raft group to have issued.
    pub(crate) fn highest_tokens(&self, cx: &Context) -> Tokens {
        let status = self.engine.status();
        Tokens {
            revision: cx.copy.revision().max(LogIndex(status.last).min_revision()),
            term: status.term,
        }
    }

    /// The advance that a leader must append before the first command of its Raft group.
    pub(crate) fn first_advance(&self, cx: &Context) -> Option<Instruction> {
        let has_applied =
            cx.copy.machine.applied() > 0 && !cx.logged.is_of_other_group(self.group());
        let is_first = !has_applied
            && !starts_with_snapshot(cx)
            && !cx.mutations.contains(Mutation::TokensRestart)
            && !(self.engine.undelivered()).any(|it| matches!(it.payload, Payload::Command(_)));
        is_first.then(|| Instruction::advance(lowest_next(cx, None).max(self.engine.status().term)))
    }

    /// Remembers the tokens of the Raft groups that a peer has left.
    pub(crate) fn record_former_tokens(&mut self, peer: Option<&Details>) {
        let announced = peer.map(|details| details.former_tokens);
        let known = &mut self.conflict.former_tokens;
        *known = known.max(announced.unwrap_or_default());
    }

    /// Raises the token floor above the tokens of former groups, once the revisions exceed those.
    /// They may do so without an advance, although an old partition has a lower token.
    pub(crate) fn check_token_floor(&self, cx: &Context, client: &mut Client) {
        let former = cx.former_tokens.max(self.conflict.former_tokens).revision;
        let lease = client.lease();
        // The claims of a session have tokens above its ID.
        let lowest = Revision(lease.token_floor.max(lease.session.0 + 1));
        if lowest <= former && former < cx.copy.revision() {
            let target = Revision(former.0.saturating_add(ADVANCE_MARGIN));
            client.raise_token_floor(target.min(cx.copy.revision()));
        }
    }

    /// On the leader, advances the tokens beyond those of the groups that this one has replaced.
    pub(crate) fn advance_tokens(&mut self, cx: &Context) {
        // Until its lease begins, a leader may not have applied an earlier advance.
        let Some(term) = self.engine.token(cx.now) else {
            return;
        };
        if cx.mutations.contains(Mutation::MergeKeepsTokens) {
            return;
        }
        // Some announcements may be older than this node's membership.
        for (_, peer) in cx.peers.announcements() {
            self.record_former_tokens(peer.details());
        }
        let former = cx.former_tokens.max(self.conflict.former_tokens);
        let revision = former.revision.min(Revision(MAX_TOKEN - ADVANCE_MARGIN));
        let has_lower_token = || {
            let mut claims = cx.copy.machine.claims().iter();
            claims.any(|(kind, name, claim)| {
                Revision(claim.token) <= revision
                    && (is_singleton(kind, name) || kind == Kind::Lock)
            })
        };
        if revision > Revision(0)
            && (revision > cx.copy.revision() || has_lower_token())
            && self.may_serve(cx)
        {
            let target = Revision(revision.0 + ADVANCE_MARGIN);
            let is_pending = |(advanced_in, to)| advanced_in == term && to >= revision;
            if !is_pending(self.conflict.advanced)
                && self.append(cx, Instruction::advance(target.0)).is_some()
            {
                self.conflict.advanced = (term, target);
            }
        } else {
            self.engine.advance_term(former.term.min(MAX_TOKEN));
        }
    }
}
