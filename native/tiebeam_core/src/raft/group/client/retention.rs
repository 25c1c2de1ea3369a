//! Retained claims, which are suspended instead of lost when the lease expires (Chubby's jeopardy).
//!
//! ```text
//! valid <──> suspended <──(granted)── reacquiring <──(the session ended)── valid or suspended
//! ```
//!
//! This node applies every log entry, so it sees any other grant before its own.

use alloc::vec::Vec;

use super::Client;
use super::claims::{ClaimKey, Held, State};
use super::jobs::{Job, JobId};
use crate::diagnostic::Diagnostic;
use crate::raft::engine::entry::Index;
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::{Change, Claim, Kind, Operation, SessionId};
use crate::raft::group::Timer;
use crate::raft::group::api::ownership::{ClaimEvent, ClaimStatus, Retention, SessionLease};
use crate::raft::group::api::report::Report;
use crate::raft::group::state::context::Context;
use crate::time::Duration;

/// Maximum time that a lock stays suspended. Other claims have no limit: giving one up would cost
/// the state of its work, and free nothing that another node could not take anyway.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The grace period is counted in timer ticks, so a stall of this node costs only one.
const GRACE_TICK: Duration = Duration::from_secs(1);

impl Held {
    /// A lock that ends with its session is the reservation of a supervisor's children.
    fn has_grace_period(&self, key: &ClaimKey) -> bool {
        key.kind == Kind::Lock && self.retention != Some(Retention::Session)
    }

    fn event(&self, key: &ClaimKey, status: ClaimStatus) -> ClaimEvent {
        ClaimEvent {
            pid: self.pid.clone(),
            kind: key.kind,
            name: key.name.clone(),
            token: self.reported_token,
            status,
        }
    }
}

impl Client {
    pub(crate) fn lease(&self) -> SessionLease {
        let lease = |id| SessionLease {
            token_floor: self.session.token_floor(),
            grace: self.session.callback_grace(),
            ..SessionLease::new(id, self.session.until())
        };
        self.session.id().map(lease).unwrap_or_default()
    }

    pub(crate) fn take_events(&mut self) -> Vec<ClaimEvent> {
        let mut events = core::mem::take(&mut self.events);
        // A loss is reported first, and is final.
        events.retain(|event| {
            let (kind, name) = (event.kind, event.name.clone());
            let held = self.claims.held.get(&ClaimKey { kind, name });
            held.is_some_and(|held| {
                held.has_token(event.token) && !matches!(held.state, State::Lapsed(_))
            })
        });
        events
    }

    pub(super) fn record_lease_expired(&mut self, cx: &mut Context) {
        if !core::mem::replace(&mut self.lease_expired, true) {
            cx.log(Diagnostic::LeaseExpired);
        }
    }

    /// Suspends a claim if it is valid.
    pub(super) fn suspend(&mut self, cx: &mut Context, key: &ClaimKey) {
        if let Some(held) = self.claims.change(key)
            && held.state == State::Valid
        {
            (held.state, held.grace_ticks, held.reported_at) = (State::Suspended, 0, cx.now);
            if held.retention == Some(Retention::Restore) {
                cx.ready.reports.push(Report::Lost(held.lost(key)));
            } else {
                self.events.push(held.event(key, ClaimStatus::Suspended));
            }
            cx.timers.set_if_earlier(Timer::Grace, cx.now + GRACE_TICK);
            self.record_lease_expired(cx);
        }
    }

    /// Resumes the suspended claims if the lease is valid again.
    pub(crate) fn resume_if_confirmed(&mut self, cx: &mut Context) {
        if self.lease_expired && cx.now < self.lease().until {
            self.lease_expired = false;
            cx.log(Diagnostic::LeaseConfirmed);
            for key in self.claims.select(|held| held.state == State::Suspended) {
                self.resume(cx, &key);
            }
        }
    }

    fn resume(&mut self, cx: &mut Context, key: &ClaimKey) {
        if let Some(held) = self.claims.change(key) {
            // The driver removed the lost claim from its table. A new grant has added it again.
            if held.is_reported_lost()
                && held.token == held.reported_token
                && let Some(claim) = cx.copy.machine.claims().get(key.kind, &key.name).cloned()
            {
                let ClaimKey { kind, name } = key.clone();
                let change = Change::Claimed { kind, name, claim };
                cx.copy.report(&change, &mut cx.ready.reports);
            }
            (held.state, held.reported_token, held.reported_at) =
                (State::Valid, held.token, cx.now);
            self.events.push(held.event(key, ClaimStatus::Resumed));
            cx.timers
                .set_if_earlier(Timer::Expiry, self.session.until());
        }
    }

    /// Handles a freed claim: if it is held here, it is either requested again or lost.
    pub(super) fn on_freed(&mut self, cx: &mut Context, key: &ClaimKey, claim: Claim) {
        let Some(held) = self
            .claims
            .held
            .get(key)
            .filter(|held| held.token == claim.token)
        else {
            return;
        };
        if matches!(held.retention, None | Some(Retention::Session))
            || !held.is_owned()
            || cx.copy.machine.sessions().contains(claim.owner)
        {
            return self.lose(cx, key);
        }
        self.suspend(cx, key);
        let acquire = Operation::Acquire {
            kind: key.kind,
            name: key.name.clone(),
            value: claim.value,
            ttl: None,
        };
        let id = cx.next_job_id();
        self.jobs
            .add(id, Job::new(cx.now, None, acquire, None, false));
        self.jobs.queue_first(id);
        self.claims.start_reacquiring(key, id);
    }

    /// Handles a grant of a claim to another process.
    pub(super) fn on_other_owner(&mut self, cx: &mut Context, key: &ClaimKey, folded: &ClaimKey) {
        if !cx.mutations.contains(Mutation::ResumeAfterOtherOwner) {
            for key in self.displaced_by(key, folded) {
                self.lose(cx, &key);
            }
        }
    }

    /// Handles the end of a job that may have reacquired a claim. `token` is `None` if it failed.
    pub(super) fn on_reacquired(
        &mut self,
        cx: &mut Context,
        key: &ClaimKey,
        id: JobId,
        token: Option<Index>,
    ) {
        let held = self.claims.held.get_mut(key);
        let Some(held) = held.filter(|held| held.state == State::Reacquiring(id)) else {
            return;
        };
        let Some(token) = token else {
            return self.lose(cx, key);
        };
        (held.state, held.token) = (State::Suspended, token);
        if cx.now < self.session.until() {
            self.resume(cx, key);
        } else {
            self.record_lease_expired(cx);
        }
    }

    /// Handles a peer's notice that `session` has ended and its claim `token` has a new owner.
    ///
    /// The notice may come from the losing branch of a fork, in which case the session lives on. It
    /// is therefore ignored under a valid lease, and otherwise the claims are also released.
    pub(crate) fn on_superseded(&mut self, cx: &mut Context, session: SessionId, token: Index) {
        if self.session.id() != Some(session)
            || cx.now < self.session.until()
            || cx.mutations.contains(Mutation::ResumeAfterOtherOwner)
        {
            return;
        }
        let is_superseded = |held: &Held| match held.retention {
            Some(Retention::Session) => true,
            Some(_) => held.token == token,
            None => false,
        };
        for key in self
            .claims
            .select(|held| held.is_owned() && is_superseded(held))
        {
            self.give_up(cx, &key);
        }
    }

    /// Reports a claim as lost, and releases it if the session may still hold it.
    fn give_up(&mut self, cx: &mut Context, key: &ClaimKey) {
        match self.claims.held.get(key).is_some_and(Held::is_reacquiring) {
            true => self.lose(cx, key),
            false => self.lapse(cx, key),
        }
    }

    /// Counts the grace period, and gives up the locks that have used it up.
    pub(crate) fn tick_grace(&mut self, cx: &mut Context) {
        for key in self
            .claims
            .select(|held| held.state == State::Suspended || held.is_reacquiring())
        {
            let held = self.claims.held.get_mut(&key);
            let Some(held) = held.filter(|held| held.has_grace_period(&key)) else {
                continue;
            };
            held.grace_ticks += 1;
            if GRACE_TICK.times(held.grace_ticks) < GRACE_PERIOD {
                cx.timers.set_if_earlier(Timer::Grace, cx.now + GRACE_TICK);
            } else {
                self.give_up(cx, &key);
            }
        }
    }
}
