//! Ends the leases of local claims, whether or not the driver runs.
//!
//! The watchdog has a thread of its own, because a driver that blocks its thread can also hold up
//! the timers of its runtime. All notifications are sent under one lock, and so stay in order.
//! Nothing blocks under that lock.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread::{self, Thread};

use tiebeam_core::Instant;
use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{ClaimLease, Expiry, LeaseUpdate};
use tiebeam_wire::Term;
use tokio::sync::Notify;

use crate::cluster::clock::Clock;
use crate::cluster::codec::{Atoms, pid_of};
use crate::cluster::driver::remote::raft_codec::kind_term;
use crate::cluster::raft::replica::Replica;
use crate::node::Node;
use crate::term::name::term_of;
use crate::util::deferred_log;
use crate::util::log::{error, warn};
use crate::util::sync::Mutex;
use crate::util::time::std_duration;

/// The kind and the name of a claim.
type Key = (Kind, Vec<u8>);

/// What the holder of a claim is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Resumed,
    Suspended,
    Lost,
}

/// The driver's handle. The thread starts with the first claim, and exits on drop.
pub(in crate::cluster) struct Watchdog {
    shared: Arc<Shared>,
    thread: Option<Thread>,
}

struct Shared {
    node: Node,
    cluster: Term,
    clock: Clock,
    replica: Arc<Replica>,
    state: Mutex<State>,
    /// Signals an entry in [`State::expired`].
    has_expired: Notify,
}

#[derive(Default)]
struct State {
    /// Each claim, and the status that its holder was told if it may not act.
    claims: BTreeMap<Key, (ClaimLease, Option<Status>)>,
    /// The claims whose holders may act, by token.
    armed: BTreeMap<u64, Key>,
    /// The tokens of those that have a TTL, by expiry.
    ttls: BTreeSet<(Instant, u64)>,
    /// When the thread wakes next.
    wakes_at: Option<Instant>,
    /// What the core has yet to learn.
    expired: Vec<Expiry>,
    atoms: Atoms,
    is_closed: bool,
}

impl State {
    /// The token and the TTL of a lock or slot that is not lost.
    fn held_claim(&self, key: &Key) -> Option<(u64, Option<Instant>)> {
        let (lease, told) = self.claims.get(key)?;
        (key.0 != Kind::Name && *told != Some(Status::Lost)).then_some((lease.token, lease.until))
    }

    fn update(&mut self, key: Key, lease: Option<ClaimLease>) {
        let told = self.remove(&key, lease.as_ref().map(|lease| lease.token));
        if let Some(lease) = lease {
            self.insert(key, lease, told);
        }
    }

    fn insert(&mut self, key: Key, lease: ClaimLease, told: Option<Status>) {
        if told.is_none() {
            self.armed.insert(lease.token, key.clone());
            self.ttls.extend(lease.until.map(|at| (at, lease.token)));
        }
        self.claims.insert(key, (lease, told));
    }

    /// Removes a claim. Returns what its holder was told, if it has this token.
    fn remove(&mut self, key: &Key, token: Option<u64>) -> Option<Status> {
        let (lease, told) = self.claims.remove(key)?;
        if told.is_none() {
            self.armed.remove(&lease.token);
            if let Some(until) = lease.until {
                self.ttls.remove(&(until, lease.token));
            }
        }
        told.filter(|_| token == Some(lease.token))
    }
}

impl Watchdog {
    pub(in crate::cluster) fn new(
        node: Node,
        cluster: &str,
        clock: Clock,
        replica: Arc<Replica>,
    ) -> Self {
        let shared = Arc::new(Shared {
            node,
            cluster: Term::binary(cluster),
            clock,
            replica,
            state: Mutex::default(),
            has_expired: Notify::new(),
        });
        Self {
            shared,
            thread: None,
        }
    }

    pub(super) fn update(&mut self, updates: Vec<LeaseUpdate>) {
        if updates.is_empty() {
            return;
        }
        let mut state = self.shared.state.lock();
        for update in updates {
            let key = (update.kind, update.name);
            let before = state.held_claim(&key);
            state.update(key.clone(), update.lease);
            let (held, after) = (&self.shared.replica.held_claims, state.held_claim(&key));
            if let Some((token, until)) = after {
                held.insert(token, until);
            }
            // A renewed lock stays listed throughout.
            if let Some((old, _)) = before
                && after.is_none_or(|(token, _)| token != old)
            {
                held.remove(&old);
            }
        }
        drop(state);
        self.wake_if_due();
    }

    /// Passes on a notification from the core, unless the holder already has it.
    pub(super) fn notify(&mut self, key: Key, pid: &[u8], token: u64, status: Status) {
        let shared = &self.shared;
        shared.notify(&mut shared.state.lock(), key, pid, token, status);
        self.wake_if_due();
    }

    /// Waits until a holder has been notified of an expiry.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn expired(&self) {
        self.shared.has_expired.notified().await;
    }

    /// Takes the expiries that the holders have been notified of.
    pub(super) fn take_expired(&self) -> Vec<Expiry> {
        std::mem::take(&mut self.shared.state.lock().expired)
    }

    fn wake_if_due(&mut self) {
        let state = self.shared.state.lock();
        let next = self.shared.next(&state);
        let is_due = next.is_some_and(|(at, ..)| state.wakes_at.is_none_or(|planned| at < planned));
        drop(state);
        if !is_due {
            return;
        }
        if let Some(thread) = &self.thread {
            return thread.unpark();
        }
        let shared = Arc::clone(&self.shared);
        let builder = thread::Builder::new().name("tiebeam-watchdog".into());
        match builder.spawn(move || shared.run()) {
            Ok(handle) => self.thread = Some(handle.thread().clone()),
            Err(error) => error!(
                "failed to spawn the lease watchdog, so work may outlive its lease if this node \
                 stalls: {error}; raise this user's resource limits"
            ),
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.thread.iter().for_each(Thread::unpark);
    }
}

impl Shared {
    fn run(&self) {
        deferred_log::install();
        loop {
            let mut state = self.state.lock();
            if state.is_closed {
                return;
            }
            let (next, now) = (self.next(&state), self.clock.now());
            state.wakes_at = next.map(|(at, ..)| at);
            match next {
                Some((at, token, expiry)) if at <= now => self.expire(&mut state, token, expiry),
                Some((at, ..)) => {
                    drop(state);
                    thread::park_timeout(std_duration(at.since(now)));
                }
                None => {
                    drop(state);
                    thread::park();
                }
            }
        }
    }

    /// When the next claim expires, its token, and the cause.
    fn next(&self, state: &State) -> Option<(Instant, u64, Expiry)> {
        let (&token, _) = state.armed.first_key_value()?;
        let lease = self.replica.session_lease();
        // The claims of an earlier session have the lowest tokens.
        let at = match lease.covers(token, Instant::ZERO) {
            true => lease.until,
            false => Instant::ZERO,
        };
        match state.ttls.first() {
            Some(&(until, token)) if until < at => Some((until, token, Expiry::Claim(token))),
            _ => Some((at, token, Expiry::Session(at))),
        }
    }

    fn expire(&self, state: &mut State, token: u64, expiry: Expiry) {
        let Some(key) = state.armed.remove(&token) else {
            return;
        };
        if let Some((lease, _)) = state.claims.get(&key) {
            let status = match lease.suspends {
                true => Status::Suspended,
                false => Status::Lost,
            };
            let pid = Arc::clone(&lease.pid);
            self.notify(state, key, &pid, token, status);
        }
        if state.expired.last() != Some(&expiry) {
            state.expired.push(expiry);
            self.has_expired.notify_one();
        }
    }

    fn notify(&self, state: &mut State, key: Key, pid: &[u8], token: u64, status: Status) {
        if status == Status::Lost {
            self.replica.held_claims.remove(&token);
            self.replica.forget_claim(key.0, &key.1, token);
        }
        let known = state.claims.get(&key);
        if let Some((lease, told)) = known.filter(|(lease, _)| lease.token == token).cloned() {
            if status != Status::Resumed && (told == Some(status) || told == Some(Status::Lost)) {
                return;
            }
            state.remove(&key, None);
            let told = (status != Status::Resumed).then_some(status);
            state.insert(key.clone(), lease, told);
        }
        let ((kind, name), guards) = (key, &self.replica.name_guards);
        let is_guarded = kind == Kind::Name
            && match status {
                Status::Lost => guards.lost(&self.node, pid, &name),
                Status::Suspended | Status::Resumed => guards.granted(pid, &name, token),
            };
        if !is_guarded && let Some(pid) = pid_of(pid, &mut state.atoms) {
            let status = Term::atom(match status {
                Status::Resumed => "resumed",
                Status::Suspended => "suspended",
                Status::Lost => "lost",
            });
            let event = Term::tuple([status, kind_term(kind), term_of(&name), Term::from(token)]);
            let message = Term::tuple([Term::atom("tiebeam"), self.cluster.clone(), event]);
            if let Err(error) = self.node.send(&pid, message) {
                warn!(process = ?pid, "failed to notify process of an ownership change: {error}");
            }
        }
    }
}
