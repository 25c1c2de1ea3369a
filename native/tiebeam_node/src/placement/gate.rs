//! Calls to servers that move between nodes, retried only if they were certainly not handled.
//!
//! `lib/tiebeam/placement/gate.ex` describes the messages, and
//! [`tiebeam_core::dynamic_supervisor`] has the rule. A Rust server is its own gate: [`Gated`]
//! sends the receipt before it handles a call. It admits calls and replies to them only under its
//! slot's lease.

mod caller;
mod gated;
mod helpers;
mod identity;
mod release;
mod server;
mod value;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tiebeam_core::placement::release::{MAX_URGENT, STALE_AGE};
use tiebeam_wire::{Map, Pid, Term};
use tokio::time::{Instant, timeout_at};

use super::lease::Lease;
use crate::node::process::{Permits, ReplyTo};
use crate::util::sync::Mutex;
use crate::util::time::{deadline_in, std_duration};
use caller::Envelope;
pub(crate) use caller::{Kind, Target, send};
pub(crate) use gated::Gated;
pub(crate) use identity::Identity;
pub(crate) use release::{Draining, admit};
pub(crate) use server::{ServerProcess, killed};
use value::AnyValue;

/// Adds a server's gate to the metadata of its name or group membership.
pub(crate) fn publish(mut meta: Map, server: &Pid) -> Term {
    meta.insert(Term::atom("gate"), Term::from(server));
    Term::from(meta)
}

/// The state that a [`Gated`] server shares with its owner.
#[derive(Default)]
pub(crate) struct Gate {
    calls: Mutex<Calls>,
    value: OnceLock<Arc<tokio::sync::Mutex<dyn AnyValue>>>,
    concurrent: OnceLock<Permits>,
    /// The number of callbacks that have ended.
    handled: AtomicU64,
    is_in_call: AtomicBool,
    has_new_cast: AtomicBool,
    /// Whether casts are dropped, so that a stop can still save the state.
    is_shedding: AtomicBool,
    shed: AtomicUsize,
    keeps_final_state: AtomicBool,
    /// The lease that each callback needs to begin, if the server is parked without it.
    lease: Option<Arc<Lease>>,
}

#[derive(Default)]
struct Calls {
    /// The requests that wait while the gate is closed. They have no receipts, so their callers
    /// retry when the server exits.
    held: Option<Vec<Held>>,
    /// Whether casts and urgent calls pass nevertheless.
    admits_urgent: bool,
    /// Calls whose replies the server has deferred, with the deadlines of their callers, and since when.
    deferred: Vec<(ReplyTo, Instant, Instant)>,
    /// Whether a release no longer waits for them.
    is_abandoned: bool,
}

struct Held {
    request: Term,
    from: ReplyTo,
    kind: Kind,
    deadline: Instant,
}

impl Held {
    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// A caller waits for each request's reply, so none can overtake its own held one.
    fn requeue(mut self) {
        if !self.from.is_closed() {
            let remaining = self.remaining();
            Envelope::set_timeout(&mut self.request, remaining);
            self.from.requeue(self.request);
        }
    }
}

fn is_urgent(kind: Kind, remaining: Duration) -> bool {
    kind == Kind::Cast || remaining <= std_duration(MAX_URGENT)
}

impl Gate {
    /// Creates the gate of a server whose process may outlast `lease`, to finish a callback.
    pub(crate) fn with_lease(lease: Arc<Lease>) -> Self {
        Self {
            lease: Some(lease),
            ..Self::default()
        }
    }

    /// Waits for the end of the server's callback. No other begins while the result is held.
    pub(crate) async fn value(
        &self,
    ) -> Option<tokio::sync::MutexGuard<'_, dyn AnyValue + 'static>> {
        Some(self.value.get()?.lock().await)
    }

    pub(crate) fn has_concurrent_calls(&self) -> bool {
        self.concurrent.get().is_some_and(|it| it.in_use() > 0)
    }

    /// Whether the server has taken a cast from its mailbox since the last call of this method.
    pub(crate) fn take_new_cast(&self) -> bool {
        self.has_new_cast.swap(false, Ordering::Relaxed)
    }

    /// Whether a caller still waits for a reply that the server has deferred.
    pub(crate) fn owes_replies(&self) -> bool {
        let (calls, now) = (self.calls.lock(), Instant::now());
        let mut deferred = calls.deferred.iter();
        deferred.any(|(from, deadline, _)| now < *deadline && !from.is_closed())
    }

    /// Whether a call would fail if the server stopped now.
    pub(crate) fn has_open_calls(&self) -> bool {
        self.is_in_call.load(Ordering::Relaxed) || self.owes_replies()
    }

    /// Makes the server's [value](Self::value) keep its state if it is killed between two messages.
    pub(crate) fn keep_final_state(&self) {
        self.keeps_final_state.store(true, Ordering::Release);
    }

    /// Whether each open call is old enough to be a long poll.
    fn is_stale(&self) -> bool {
        let (calls, now) = (self.calls.lock(), Instant::now());
        let mut deferred = calls.deferred.iter();
        deferred.all(|(from, deadline, since)| {
            now >= *deadline || from.is_closed() || now >= *since + std_duration(STALE_AGE)
        })
    }

    fn awaits_replies(&self) -> bool {
        self.owes_replies() && !self.calls.lock().is_abandoned
    }

    /// Waits until the calls that are deferred now have ended.
    fn replied(&self) -> impl Future<Output = ()> + use<> {
        let deferred = self.calls.lock().deferred.clone();
        async {
            for (from, deadline, _) in deferred {
                let _ = timeout_at(deadline, from.closed()).await;
            }
        }
    }

    fn abandon(&self) {
        self.calls.lock().is_abandoned = true;
    }

    fn handled(&self) -> u64 {
        self.handled.load(Ordering::Relaxed)
    }

    fn shed(&self) {
        self.is_shedding.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_shedding(&self) -> bool {
        self.is_shedding.load(Ordering::Relaxed)
    }

    /// The number of casts that were dropped since the last call.
    pub(crate) fn take_shed(&self) -> usize {
        self.shed.swap(0, Ordering::Relaxed)
    }

    fn hold(&self) {
        let mut calls = self.calls.lock();
        calls.held.get_or_insert_default();
        calls.admits_urgent = false;
    }

    /// Admits urgent requests from now on. Must be repeated for those that become urgent later.
    fn admit_urgent(&self) {
        let mut calls = self.calls.lock();
        calls.admits_urgent = true;
        let held = calls.held.get_or_insert_default();
        let urgent = held.extract_if(.., |it| is_urgent(it.kind, it.remaining()));
        let urgent: Vec<_> = urgent.collect();
        drop(calls);
        urgent.into_iter().for_each(Held::requeue);
    }

    fn open(&self) {
        let mut calls = self.calls.lock();
        let held = calls.held.take();
        calls.is_abandoned = false;
        drop(calls);
        held.into_iter().flatten().for_each(Held::requeue);
    }

    /// Returns the request, unless it is held. Callers beyond `limit` time out, or retry when the
    /// server exits.
    fn admit(&self, request: Term, from: &ReplyTo, limit: usize) -> Option<Term> {
        let mut calls = self.calls.lock();
        let admits_urgent = calls.admits_urgent;
        let Some(held) = &mut calls.held else {
            return Some(request);
        };
        let (kind, timeout) = Envelope::read(&request)?;
        if admits_urgent && is_urgent(kind, timeout) {
            return Some(request);
        }
        from.set_answered();
        if held.len() < limit {
            held.push(Held {
                request,
                from: from.observer(),
                kind,
                deadline: deadline_in(timeout),
            });
        }
        None
    }

    fn defer(&self, from: &ReplyTo, deadline: Instant) {
        let deferred = &mut self.calls.lock().deferred;
        // Pruning only before the vector grows keeps the cost constant per call.
        if deferred.len() == deferred.capacity() {
            let now = Instant::now();
            deferred.retain(|(from, deadline, _)| now < *deadline && !from.is_closed());
            deferred.reserve(deferred.len());
        }
        deferred.push((from.observer(), deadline, Instant::now()));
    }
}
