//! Continues a session in a new core, after the driver of the previous one has crashed.
//!
//! The session belongs to the replicated state, and its lease does not depend on who renews it. The
//! new core replays the log, so it ignores what the previous one has already handled.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Client;
use super::claims::{ClaimKey, Held, State};
use super::deadlines::Deadlines;
use crate::raft::engine::entry::Index;
use crate::raft::fsm::Kind;
use crate::raft::group::Timer;
use crate::raft::group::api::position::{LogIndex, Revision};
use crate::raft::group::api::report::Lost;
use crate::raft::group::state::context::Context;
use crate::raft::group::storage::machine_copy::MachineCopy;
use crate::time::{Duration, Instant};

/// How far the previous core had followed which Raft group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Inherited {
    group: u64,
    /// Where the replay ends.
    applied: LogIndex,
    /// What its callers may have seen.
    revision: Revision,
}

impl Inherited {
    pub(crate) fn new(group: u64, copy: &MachineCopy) -> Self {
        Self {
            group,
            applied: copy.applied,
            revision: copy.revision(),
        }
    }
}

impl Held {
    /// Whether the claim can continue. Its holder may have missed the reports of the last step, and
    /// the holders of other claims stop when they see the driver exit.
    fn is_inheritable(&self, key: &ClaimKey, last_step: Instant) -> bool {
        matches!(self.state, State::Valid | State::Suspended)
            && (self.retention.is_some() || key.kind == Kind::Name)
            && self.until.is_none()
            && !self.release_requested
            && self.reported_at < last_step
    }
}

impl Client {
    /// Marks claims as lost in a core that no longer runs: all, or those that cannot be inherited.
    pub(crate) fn forfeit(&mut self, cx: &Context, all: bool) -> Vec<Lost> {
        let all = all || self.session.id().is_none();
        let claims = self.claims.held.iter_mut();
        let forfeited = claims
            .filter(|(key, held)| held.is_owned() && (all || !held.is_inheritable(key, cx.now)));
        let lose = |(key, held): (&ClaimKey, &mut Held)| {
            let lost = (!held.is_reported_lost()).then(|| held.lost(key));
            held.state = State::Lapsed(cx.now);
            lost
        };
        forfeited.filter_map(lose).collect()
    }

    /// Takes the session of `previous`, whose clock started `elapsed` earlier, if it still has a
    /// claim. Returns the holder and token of each claim that continues.
    pub(crate) fn inherit(
        &mut self,
        cx: &mut Context,
        previous: &mut Self,
        position: Option<Inherited>,
        elapsed: Duration,
    ) -> Vec<(Arc<[u8]>, Index)> {
        let has_claim = previous.claims.held.values().any(Held::is_owned);
        // The previous core may have crashed before it caught up itself.
        self.inherited = previous.inherited.or(position).filter(|_| has_claim);
        if self.inherited.is_none() {
            return Vec::new();
        }
        self.session.inherit(&mut previous.session, elapsed);
        self.lease_expired = previous.lease_expired;
        previous.claims.deadlines = Deadlines::default();
        let mut continued = Vec::new();
        for (key, mut held) in core::mem::take(&mut previous.claims.held) {
            if held.is_owned() {
                continued.push((held.pid.clone(), held.reported_token));
            } else {
                // Its holder gets the usual time to stop before the claim is released.
                held.state = State::Lapsed(cx.now + self.session.margin());
            }
            held.reported_at = Instant::ZERO;
            self.claims.insert(key, held);
        }
        for timer in [Timer::KeepAlive, Timer::Expiry, Timer::Grace] {
            cx.timers.set(timer, cx.now);
        }
        continued
    }

    /// The revision that reads must wait for. The holders of inherited claims rely on seeing their
    /// own earlier writes.
    pub(super) fn inherited_revision(&self) -> Revision {
        self.inherited
            .map_or(Revision(0), |inherited| inherited.revision)
    }

    /// Whether the previous core has handled the log up to the last applied entry.
    pub(crate) fn is_replaying(&self, cx: &Context) -> bool {
        self.inherited
            .is_some_and(|inherited| cx.copy.applied <= inherited.applied)
    }

    /// Gives up an inherited session in another Raft group. In its own, compares the claims with the
    /// state machine's once that has caught up.
    pub(crate) fn verify_inherited(&mut self, cx: &mut Context, group: u64) {
        let Some(inherited) = self.inherited else {
            return;
        };
        if group != inherited.group {
            return self.abandon_session(cx);
        }
        if self.is_replaying(cx) {
            return;
        }
        self.inherited = None;
        let claims = cx.copy.machine.claims().iter();
        let owned: Vec<(ClaimKey, Index)> = claims
            .filter(|(_, _, claim)| Some(claim.owner) == self.session.id())
            .map(|(kind, name, claim)| {
                let name = name.to_vec();
                (ClaimKey { kind, name }, claim.token)
            })
            .collect();
        for key in self.claims.select(|held| !held.is_reacquiring()) {
            let token = cx.copy.machine.claims().get(key.kind, &key.name);
            if token.map(|claim| claim.token) != self.claims.held.get(&key).map(|held| held.token) {
                self.lose(cx, &key);
            }
        }
        // The requests for these ended with the previous core.
        for (key, token) in owned {
            if !self.claims.held.contains_key(&key) {
                self.release_claim(cx, key, token);
            }
        }
    }
}
