//! The last act of a voter that stops without a disk, and whose vote nobody has taken. Once all
//! voters have signed off, the record expires with their sessions.

use alloc::collections::BTreeSet;

use super::Seen;
use super::lease::with_drift;
use super::record::Record;
use super::rules::set_voters;
use crate::raft::engine::entry::{Index, MemberId};
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::MAX_TOKEN;
use crate::raft::group::Group;
use crate::raft::group::api::config::BootstrapRecord;
use crate::raft::group::api::report::Stopped;
use crate::raft::group::state::State;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::{Duration, Instant};

/// How long a stopping node tries to sign off.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct SignOff {
    /// The bootstrap record of the group that this node has left.
    pub(crate) record: BootstrapRecord,
    /// Whether it had asked to be removed from the configuration.
    pub(crate) has_resigned: bool,
    voters: BTreeSet<MemberId>,
    tokens: Index,
    /// The TTL of the record once all voters have signed off. It covers the remaining sessions.
    ttl: Duration,
    until: Instant,
}

impl Context {
    pub(super) fn sign_off_record(&self, sign_off: &SignOff, seen: &Seen) -> Option<Record> {
        let group = self.record_of(sign_off.record.group)?.group;
        let mut next = self.renewed(seen, group, Duration::ZERO);
        next.tokens = next.tokens.max(sign_off.tokens).min(MAX_TOKEN);
        set_voters(&mut next, sign_off.voters.iter().copied());
        let is_new = next.stopped.insert(self.member);
        if next.is_released() || self.mutations.contains(Mutation::FirstVoterReleases) {
            next.ttl = sign_off.ttl;
        }
        is_new.then_some(next)
    }
}

impl Group {
    pub(super) fn finish_sign_off(&mut self) {
        if let (State::SigningOff(sign_off), Some(witness)) = (&self.state, &self.cx.witness)
            && (self.cx.now >= sign_off.until
                || witness.calls.error.is_some()
                || self.next_record().is_none())
        {
            self.stop(Stopped::Left);
        }
    }
}

impl Member {
    /// Starts to sign off, if this leaving node takes its vote and its data with it.
    pub(crate) fn start_sign_off(&self, cx: &mut Context) -> Option<SignOff> {
        let is_gone = self.is_witnessed(cx) && !cx.maintenance.durable;
        let tokens = self.highest_token(cx);
        let (witness, configuration) = (cx.witness.as_mut()?, self.configuration());
        if !is_gone
            || !configuration.votes(cx.member)
            || configuration.is_joint()
            || witness.calls.error.is_some()
        {
            return None;
        }
        // Only a sole voter knows of every session.
        let is_idle =
            configuration.voters().count() == 1 && cx.copy.machine.sessions().count() == 0;
        witness.calls.read(cx.now);
        Some(SignOff {
            record: self.record.clone(),
            has_resigned: self.is_resigning(),
            voters: configuration.voters().collect(),
            tokens,
            ttl: match is_idle {
                true => Duration::ZERO,
                false => with_drift(witness.session_ttl),
            },
            until: cx.now + TIMEOUT,
        })
    }
}
