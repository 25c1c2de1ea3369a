//! Claims that local processes hold or wait for.
//!
//! For its holder, a claim expires with the session or with its own TTL. The local clock measures
//! both from the time the renewal was *sent*. The state machine measures from the later time of the
//! proposal, and other nodes see the claim as free later still. Holders stop their work in between.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Client;
use super::deadlines::Deadlines;
use super::jobs::{Job, JobId};
use super::session::minus_drift;
use crate::raft::engine::entry::Index;
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::{Change, Kind, MAX_TTL, MIN_TTL, Operation};
use crate::raft::group::Timer;
use crate::raft::group::api::command::Answer;
use crate::raft::group::api::ownership::Retention;
use crate::raft::group::api::report::{Lost, Report};
use crate::raft::group::state::context::Context;
use crate::time::{Duration, Instant};

/// The start of a partition's claim name, `{ring, Name, Slot}`, in the external term format.
const RING_PREFIX: &[u8] = b"\x83h\x03w\x04ring";

/// Whether a claim is that of a singleton or a pool replica, and not of a partition.
pub(crate) fn is_singleton(kind: Kind, name: &[u8]) -> bool {
    kind == Kind::Singleton && !name.starts_with(RING_PREFIX)
}

/// The kind and the name of a claim.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClaimKey {
    pub(super) kind: Kind,
    pub(super) name: Vec<u8>,
}

impl ClaimKey {
    const FIRST: Self = Self {
        kind: Kind::Lock,
        name: Vec::new(),
    };

    /// The claim that an operation acquires, renews, updates or releases.
    pub(super) fn from_operation(operation: &Operation) -> Option<Self> {
        match operation {
            Operation::Acquire { kind, name, .. }
            | Operation::Renew { kind, name, .. }
            | Operation::Release { kind, name, .. }
            | Operation::Update { kind, name, .. } => Some(Self {
                kind: *kind,
                name: name.clone(),
            }),
            _ => None,
        }
    }
}

/// A claim held by a local process.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) pid: Arc<[u8]>,
    /// The token of the latest grant.
    pub(super) token: Index,
    /// The token of the first grant, which differs once the claim has been reacquired.
    first_token: Index,
    /// The latest token that the holder was given.
    pub(super) reported_token: Index,
    /// When the holder was last told of the claim's state.
    pub(super) reported_at: Instant,
    /// Expiry of the claim's own TTL, if it has one.
    pub(super) until: Option<Instant>,
    pub(super) state: State,
    pub(super) retention: Option<Retention>,
    /// How much of the grace period the current suspension has used.
    pub(super) grace_ticks: u64,
    /// Whether a release may be applied at any time, so that the claim is no longer a fence.
    pub(super) release_requested: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Valid,
    /// A retained claim whose lease has expired.
    Suspended,
    /// A retained claim whose session has ended, and the job that acquires it again.
    Reacquiring(JobId),
    /// The session expired by the local clock, and the process was notified. It must stop its work
    /// by the given time.
    Lapsed(Instant),
    /// The claim is being released.
    Releasing,
}

impl Held {
    /// Deadline of the current state, whatever happens to the session.
    fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Lapsed(until) => Some(until),
            _ => self.until,
        }
    }

    fn ends_with_session(&self) -> bool {
        matches!(self.state, State::Valid | State::Releasing)
    }

    /// Whether the holder has neither released the claim nor been notified of its loss.
    pub(super) fn is_owned(&self) -> bool {
        !matches!(self.state, State::Lapsed(_) | State::Releasing)
    }

    /// Whether the holder knows that it may not act, and expects no further report of that.
    pub(super) fn is_reported_lost(&self) -> bool {
        !self.is_owned() || self.state != State::Valid && self.retention == Some(Retention::Restore)
    }

    /// Whether `token` belongs to one of this holder's grants.
    pub(super) fn has_token(&self, token: Index) -> bool {
        (self.first_token..=self.token).contains(&token)
    }

    pub(super) fn is_reacquiring(&self) -> bool {
        matches!(self.state, State::Reacquiring(_))
    }

    pub(super) fn lost(&self, key: &ClaimKey) -> Lost {
        Lost {
            pid: self.pid.clone(),
            kind: key.kind,
            name: key.name.clone(),
            token: self.reported_token,
        }
    }
}

/// All claims that local processes hold or wait for.
#[derive(Debug, Default)]
pub(super) struct Claims {
    pub(super) held: BTreeMap<ClaimKey, Held>,
    /// The claims whose lease may have changed in this turn.
    pub(super) changed: BTreeSet<ClaimKey>,
    by_pid: BTreeSet<(Arc<[u8]>, ClaimKey)>,
    pub(super) deadlines: Deadlines,
    /// The claims that have been reacquiring at some time, by folded key.
    reacquiring: BTreeSet<(ClaimKey, ClaimKey)>,
    /// Pending jobs, by requesting process.
    pending: BTreeSet<(Arc<[u8]>, JobId)>,
}

impl Claims {
    pub(super) fn select(&self, filter: impl Fn(&Held) -> bool) -> Vec<ClaimKey> {
        let selected = self.held.iter().filter(|(_, held)| filter(held));
        selected.map(|(key, _)| key.clone()).collect()
    }

    /// Returns a claim for a change that the watchdog must learn of.
    pub(super) fn change(&mut self, key: &ClaimKey) -> Option<&mut Held> {
        let held = self.held.get_mut(key)?;
        self.changed.insert(key.clone());
        Some(held)
    }

    /// Must follow each change of [`Held::deadline`].
    fn index_deadline(&mut self, key: &ClaimKey) {
        if let Some(held) = self.held.get(key) {
            self.deadlines.set(key, held.token, held.deadline());
        }
    }

    pub(super) fn start_reacquiring(&mut self, key: &ClaimKey, job: JobId) {
        if let Some(held) = self.held.get_mut(key) {
            held.state = State::Reacquiring(job);
            self.reacquiring.insert((key.folded(), key.clone()));
        }
    }

    /// The spellings of a folded key that may be reacquiring.
    pub(super) fn reacquiring(&self, folded: &ClaimKey) -> impl Iterator<Item = &ClaimKey> {
        let first = || (folded.clone(), ClaimKey::FIRST);
        let keys = (!self.reacquiring.is_empty()).then(|| self.reacquiring.range(first()..));
        (keys.into_iter().flatten()).map_while(move |(it, key)| (it == folded).then_some(key))
    }

    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// The processes that still hold a name. `None` if there is any other claim, or none at all.
    pub(super) fn name_holders(&self) -> Option<BTreeSet<Arc<[u8]>>> {
        let only_names = self.holds_any() && self.held.keys().all(|key| key.kind == Kind::Name);
        let held = self
            .held
            .values()
            .filter(|held| held.state != State::Releasing);
        only_names.then(|| held.map(|held| held.pid.clone()).collect())
    }

    /// Whether an operation uses a claim that was already reported as lost. The state machine may
    /// still record it as held.
    pub(super) fn is_lapsed(&self, operation: &Operation) -> bool {
        let (Operation::Renew { token, .. } | Operation::Update { token, .. }) = operation else {
            return false;
        };
        let held = ClaimKey::from_operation(operation).and_then(|key| self.held.get(&key));
        held.is_some_and(|held| held.token == *token && matches!(held.state, State::Lapsed(_)))
    }

    /// Whether an applied operation renews a claim that was lost in the meantime. After a pause,
    /// its TTL may have passed before the timer has fired.
    pub(super) fn is_late_renewal(&self, operation: &Operation, now: Instant) -> bool {
        let Operation::Renew { token, .. } = operation else {
            return false;
        };
        let held = ClaimKey::from_operation(operation).and_then(|key| self.held.get(&key));
        !held.is_some_and(|held| {
            held.token == *token && held.is_owned() && held.until.is_none_or(|until| now < until)
        })
    }

    pub(super) fn add_pending(&mut self, pid: Arc<[u8]>, job: JobId) {
        self.pending.insert((pid, job));
    }

    pub(super) fn remove_pending(&mut self, pid: &Arc<[u8]>, job: JobId) {
        self.pending.remove(&(pid.clone(), job));
    }

    pub(super) fn insert(&mut self, key: ClaimKey, held: Held) {
        self.by_pid.insert((held.pid.clone(), key.clone()));
        self.changed.insert(key.clone());
        self.deadlines.set(&key, held.token, held.deadline());
        self.held.insert(key, held);
    }

    fn remove(&mut self, key: &ClaimKey) -> Option<Held> {
        let held = self.held.remove(key)?;
        self.deadlines.set(key, held.token, None);
        if !self.reacquiring.is_empty() {
            self.reacquiring.remove(&(key.folded(), key.clone()));
        }
        self.by_pid.remove(&(held.pid.clone(), key.clone()));
        self.changed.insert(key.clone());
        Some(held)
    }
}

impl Client {
    pub(crate) fn holds_claims(&self) -> bool {
        self.claims.holds_any()
    }

    /// Records that a claim was granted, renewed or released. Returns false if the claim expired
    /// before its grant arrived, in which case the caller must not see the grant.
    pub(super) fn settle_claim(
        &mut self,
        cx: &mut Context,
        id: JobId,
        key: &ClaimKey,
        token: Index,
    ) -> bool {
        let Some(job) = self.jobs.get(id) else {
            return false;
        };
        let since = if cx.mutations.contains(Mutation::ClaimFromArrival) {
            cx.now
        } else {
            job.first
        };
        let expiry_for = |ttl: Duration| since + minus_drift(ttl.clamp(MIN_TTL, MAX_TTL));
        match (&job.operation, &job.pid) {
            (Operation::Acquire { ttl, .. }, Some(pid)) => {
                let until = ttl.map(expiry_for);
                let expires_at = until.map_or(self.session.until(), |until| {
                    until.min(self.session.until())
                });
                if expires_at <= cx.now {
                    return false;
                }
                let held = Held {
                    pid: pid.clone(),
                    token,
                    first_token: token,
                    reported_token: token,
                    reported_at: cx.now,
                    until,
                    state: State::Valid,
                    retention: job.retention.filter(|_| ttl.is_none()),
                    grace_ticks: 0,
                    release_requested: false,
                };
                // The grant may be seen before the release of another local process's claim.
                self.lose(cx, key);
                self.claims.insert(key.clone(), held);
                cx.timers.set_if_earlier(Timer::Expiry, expires_at);
            }
            (Operation::Release { .. }, _) => {
                if let Some(held) = self.claims.change(key)
                    && held.token == token
                {
                    held.state = State::Releasing;
                    self.claims.index_deadline(key);
                }
            }
            (Operation::Renew { ttl, .. }, _) => {
                let extended = expiry_for(*ttl);
                if let Some(held) = self.claims.change(key)
                    && held.token == token
                {
                    held.until = held.until.map(|until| until.max(extended));
                    self.claims.index_deadline(key);
                }
            }
            _ => {}
        }
        true
    }

    /// Handles a change of a claim or a session, which may be this node's.
    pub(crate) fn on_change(&mut self, cx: &mut Context, change: Change) {
        match change {
            Change::Put { .. } | Change::Deleted { .. } => {}
            Change::Claimed { kind, name, claim } => {
                let key = ClaimKey { kind, name };
                self.record_claimed(cx, &key, &claim);
                let folded = key.folded();
                self.on_other_owner(cx, &key, &folded);
                match key.winner(cx).is_some_and(|(_, it)| it.token < claim.token) {
                    true => self.record_rival(cx, claim.owner, &key),
                    false => self.end_yield(cx, &folded),
                }
                let is_local = self.session.id() == Some(claim.owner);
                let held = self.claims.held.get(&key);
                // The requester is gone, or the grant is late or outranked, so no local process
                // would ever release the claim.
                if is_local && held.is_none_or(|held| held.token != claim.token) {
                    self.release_claim(cx, key, claim.token);
                }
            }
            Change::Freed { kind, name, claim } => {
                let key = ClaimKey { kind, name };
                self.record_freed(cx, &key, &claim);
                let folded = key.folded();
                let remaining = key.winner(cx).map(|(_, it)| it.token);
                // The release of an outranked grant ends nobody's turn.
                if remaining.is_none_or(|token| token > claim.token)
                    && self.turns.yielding(&folded).is_none()
                {
                    self.waiters.record_freed(&folded, claim.token);
                    self.begin_yield(cx, &folded, &claim);
                }
                if remaining.is_none() {
                    self.call_next(&folded);
                }
                self.on_freed(cx, &key, claim);
            }
            Change::Ended { session } => {
                if self.session.id() == Some(session) {
                    self.revoke_matching(cx, |held| !held.is_reacquiring());
                    self.on_session_closed(cx, true);
                }
            }
        }
    }

    /// Removes a claim and notifies its holder, unless the holder already knows.
    pub(super) fn lose(&mut self, cx: &mut Context, key: &ClaimKey) {
        self.revoke(cx, key);
        self.claims.remove(key);
    }

    /// Reports a claim as lost, but delays its release; see [`Client::expire`].
    pub(super) fn lapse(&mut self, cx: &mut Context, key: &ClaimKey) {
        self.revoke(cx, key);
        if let Some(held) = self.claims.change(key) {
            let until = cx.now + self.session.margin();
            held.state = State::Lapsed(until);
            self.claims.index_deadline(key);
            cx.timers.set_if_earlier(Timer::Expiry, until);
        }
    }

    /// Gives up the locks, singletons, rings and pools, so that their next holders get new tokens.
    /// A supervisor keeps its partitions, whose children would lose their state. Those that start
    /// later get the token floor instead.
    pub(crate) fn give_up_stale_claims(&mut self, cx: &mut Context) {
        let restarts = |(key, held): &(&ClaimKey, &Held)| {
            let is_supervised =
                held.retention == Some(Retention::Reacquire) && key.name.starts_with(RING_PREFIX);
            key.kind != Kind::Name && held.is_owned() && !is_supervised
        };
        let claims = self.claims.held.iter().filter(restarts);
        for key in claims.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.lapse(cx, &key);
        }
    }

    /// Notifies the holder of a loss, and cancels everything that depends on the claim.
    fn revoke(&mut self, cx: &mut Context, key: &ClaimKey) {
        let Some(held) = self.claims.held.get(key) else {
            return;
        };
        if !held.is_reported_lost() {
            cx.ready.reports.push(Report::Lost(held.lost(key)));
        }
        let token = held.token;
        if let State::Reacquiring(job) = held.state {
            self.drop_job(cx, job);
        }
        self.cancel_fenced(cx, token);
    }

    pub(super) fn revoke_matching(&mut self, cx: &mut Context, filter: impl Fn(&Held) -> bool) {
        for key in self.claims.select(filter) {
            self.lose(cx, &key);
        }
    }

    pub(crate) fn lose_all(&mut self, cx: &mut Context) {
        self.revoke_matching(cx, |_| true);
    }

    /// Prepares a job, if it releases a local claim. A retained claim is given up immediately, so
    /// that it neither resumes nor is reacquired.
    pub(super) fn prepare_release(&mut self, cx: &mut Context, job: &mut Job) {
        let Operation::Release { kind, name, token } = &mut job.operation else {
            return;
        };
        let key = ClaimKey {
            kind: *kind,
            name: name.clone(),
        };
        // The holder may not have received its latest token yet.
        if let Some(held) = self.claims.change(&key)
            && (held.has_token(*token) || *token == 0 && held.is_reported_lost())
        {
            (*token, held.release_requested) = (held.token, true);
            if held.retention.is_some() && held.is_owned() {
                job.retention = held.retention;
                self.start_release(cx, &key);
            }
        }
    }

    /// Applies the retention of a request for a name that its process already holds.
    pub(super) fn update_retention(&mut self, job: &Job) {
        if let Some(pid) = &job.pid
            && let Some(key) = ClaimKey::from_operation(&job.operation)
            && let Some(held) = self.claims.change(&key)
            && key.kind == Kind::Name
            && held.pid == *pid
            && held.state == State::Valid
            && held.until.is_none()
        {
            held.retention = job.retention;
        }
    }

    /// Marks a claim as being released. Returns its token if it still needs a release command.
    fn start_release(&mut self, cx: &mut Context, key: &ClaimKey) -> Option<Index> {
        let held = self.claims.change(key)?;
        let (state, token) = (held.state, held.token);
        held.state = State::Releasing;
        self.claims.index_deadline(key);
        match state {
            State::Releasing => None,
            State::Reacquiring(job) => {
                self.drop_job(cx, job);
                self.lose(cx, key);
                None
            }
            State::Valid | State::Suspended | State::Lapsed(_) => Some(token),
        }
    }

    /// Releases a claim that no local process holds. The release precedes all queued requests,
    /// because one of them may be for the same claim.
    pub(super) fn release_claim(&mut self, cx: &mut Context, key: ClaimKey, token: Index) {
        let ClaimKey { kind, name } = key;
        let release = Operation::Release { kind, name, token };
        let job = Job::new(cx.now, None, release, None, false);
        let id = cx.next_job_id();
        self.jobs.add(id, job);
        self.jobs.queue_first(id);
    }

    /// Releases all claims of a process that exited.
    pub(crate) fn release_all(&mut self, cx: &mut Context, pid: &Arc<[u8]>) {
        if let Some(stopping) = &mut self.stopping {
            stopping.remove(pid);
        }
        let first = (pid.clone(), JobId(0));
        let pending = self.claims.pending.range(first..);
        let pending: Vec<JobId> = pending
            .take_while(|(owner, _)| owner == pid)
            .map(|&(_, job)| job)
            .collect();
        for job in pending {
            self.forget_job(cx, job);
        }
        let held = self.claims.by_pid.range((pid.clone(), ClaimKey::FIRST)..);
        let held: Vec<ClaimKey> = held
            .take_while(|(owner, _)| owner == pid)
            .map(|(_, key)| key.clone())
            .collect();
        for key in held {
            if let Some(token) = self.start_release(cx, &key) {
                self.release_claim(cx, key, token);
            }
        }
    }

    /// Drops a job whose caller exited. If its claim is granted later, it is released.
    fn forget_job(&mut self, cx: &mut Context, id: JobId) {
        if self.is_fenced_in_flight(id) {
            self.detach(cx, id, Answer::Unknown);
        } else if let Some(job) = self.drop_job(cx, id) {
            if let Some(key) = ClaimKey::from_operation(&job.operation) {
                self.remove_waiter(&key, id, false);
            }
            if let Some(call) = job.call {
                cx.reply(call, Answer::Unknown);
            }
        }
    }

    /// Handles the end of the session lease for a valid claim. Returns whether the claim is lost.
    pub(super) fn expire_with_session(&mut self, cx: &mut Context, key: &ClaimKey) -> bool {
        let retention = self.claims.held.get(key).and_then(|held| held.retention);
        let is_lost = retention.is_none() || cx.mutations.contains(Mutation::LapseDestroys);
        if is_lost {
            self.lapse(cx, key);
            self.record_lease_expired(cx);
        } else {
            self.suspend(cx, key);
        }
        is_lost
    }

    /// Expires claims by the local clock: notifies their holders immediately, and releases the
    /// claims in case the state machine still records them. Retained claims are only suspended.
    ///
    /// A holder knows when its own TTL expires, but cannot anticipate session expiry. In that case
    /// the release is delayed until the session could have expired in the state machine, since a
    /// leader may become reachable much sooner.
    pub(crate) fn expire(&mut self, cx: &mut Context) {
        if cx.mutations.contains(Mutation::ClaimUntilFreed) {
            return;
        }
        let (now, session) = (cx.now, self.session.until());
        let mut due: BTreeSet<ClaimKey> = self.claims.deadlines.due(now).cloned().collect();
        if session <= now {
            due.extend(self.claims.select(Held::ends_with_session));
        }
        let mut lapsed = false;
        for key in due {
            let has_time =
                |held: &Held| held.state == State::Valid && held.until.is_none_or(|at| at > now);
            match self.claims.held.get(&key).is_some_and(has_time) {
                true => lapsed |= self.expire_with_session(cx, &key),
                false => self.expire_claim(cx, key),
            }
        }
        if lapsed {
            self.refuse_lapsed(cx);
        }
        // Reschedule for the remaining claims, whose session may have been renewed meanwhile.
        let needs_session = self.claims.held.values().any(Held::ends_with_session);
        let deadlines = [
            self.claims.deadlines.first(),
            needs_session.then_some(session),
        ];
        if let Some(first) = deadlines.into_iter().flatten().min() {
            cx.timers.set(Timer::Expiry, first);
        }
    }

    /// Removes and releases a claim whose own deadline has passed.
    pub(super) fn expire_claim(&mut self, cx: &mut Context, key: ClaimKey) {
        let Some(&Held { state, token, .. }) = self.claims.held.get(&key) else {
            return;
        };
        self.lose(cx, &key);
        if state != State::Releasing {
            self.release_claim(cx, key, token);
        }
    }
}
