//! Calls to servers that move between nodes, retried only if they were certainly not handled.
//!
//! `lib/tiebeam/placement/gate.ex` describes the messages, and
//! [`tiebeam_core::dynamic_supervisor`] has the rule. A Rust server is its own gate: [`Gated`]
//! sends the receipt before it handles a call. It admits calls and replies to them only under its
//! slot's lease.

mod caller;
mod server;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tiebeam_wire::{Map, Pid, Term};
use tokio::time::{Instant, timeout_at};

use super::lease::Lease;
use crate::node::Node;
use crate::node::gen_server::{self, Answer, Flow, GenServer};
use crate::node::process::{Permits, Process, ReplyTo, Signal, reply_to_of};
use crate::node::request;
use crate::term::message::{DecodeError, FromTerm};
use crate::util::sync::Mutex;
use crate::util::time::deadline_in;
use caller::Envelope;
pub(crate) use caller::{Kind, Target, send};
pub(crate) use server::{ServerProcess, killed};

/// Adds a server's gate to the metadata of its name or group membership.
pub(crate) fn publish(mut meta: Map, server: &Pid) -> Term {
    meta.insert(Term::atom("gate"), Term::from(server));
    Term::from(meta)
}

/// The state that a [`Gated`] server shares with its owner.
#[derive(Default)]
pub(crate) struct Gate {
    calls: Mutex<Calls>,
    has_new_cast: AtomicBool,
    /// The lease that each callback needs to begin, if the server is
    /// [stopped when idle](Gate::freeze_if_idle).
    lease: Option<Arc<Lease>>,
}

#[derive(Default)]
struct Calls {
    is_closed: bool,
    is_used: bool,
    /// Calls whose replies the server has deferred, with the deadlines of their callers.
    deferred: Vec<(ReplyTo, Instant)>,
    keeps_final_state: bool,
    final_state: Option<Term>,
    /// With a lease: whether the server is between callbacks, and has not decided to stop.
    is_idle: bool,
    is_frozen: bool,
    concurrent: Option<Permits>,
}

impl Gate {
    /// Creates the gate of a server whose process may outlast `lease`, to finish a callback.
    pub(crate) fn with_lease(lease: Arc<Lease>) -> Self {
        Self {
            lease: Some(lease),
            ..Self::default()
        }
    }

    /// Lets no further callback begin, unless one or a concurrent call is running. Returns whether
    /// the server can now be killed without losing its [state](Self::take_final_state).
    pub(crate) fn freeze_if_idle(&self) -> bool {
        let mut calls = self.calls.lock();
        if calls.is_idle && calls.concurrent.as_ref().is_none_or(|it| it.in_use() == 0) {
            (calls.is_frozen, calls.keeps_final_state) = (true, true);
        }
        calls.is_frozen
    }

    async fn enter(&self) {
        let Some(lease) = &self.lease else { return };
        if lease.current().is_none() && self.calls.lock().is_idle {
            // Boxing keeps the task of a server small.
            Box::pin(lease.valid()).await;
        }
        let is_frozen = {
            let mut calls = self.calls.lock();
            calls.is_idle = false;
            calls.is_frozen
        };
        if is_frozen {
            pending().await
        }
    }

    fn leave(&self, process: &Process) {
        if self.lease.is_some() {
            let mut calls = self.calls.lock();
            calls.is_idle = true;
            (calls.concurrent).get_or_insert_with(|| process.permits().clone());
        }
    }

    /// Closes the gate and waits for admitted calls to complete. Later callers retry once the
    /// server has exited.
    pub(crate) async fn drain(&self, node: &Node, server: &Pid) {
        let is_used = {
            let mut calls = self.calls.lock();
            calls.is_closed = true;
            calls.is_used
        };
        // A barrier: the reply arrives after the call in progress.
        if is_used && system_request(node, server, "get_state").await.is_some() {
            let deferred = self.calls.lock().deferred.clone();
            for (from, deadline) in deferred {
                let _ = timeout_at(deadline, from.closed()).await;
            }
        }
    }

    /// Whether the server has taken a cast from its mailbox since the last call of this method.
    pub(crate) fn take_new_cast(&self) -> bool {
        self.has_new_cast.swap(false, Ordering::Relaxed)
    }

    /// Whether a caller still waits for a reply that the server has deferred.
    pub(crate) fn owes_replies(&self) -> bool {
        let (calls, now) = (self.calls.lock(), Instant::now());
        let mut deferred = calls.deferred.iter();
        deferred.any(|(from, deadline)| now < *deadline && !from.is_closed())
    }

    /// Makes the server leave its state here if it is killed between two messages.
    pub(crate) fn keep_final_state(&self) {
        self.calls.lock().keeps_final_state = true;
    }

    pub(crate) fn take_final_state(&self) -> Option<Term> {
        self.calls.lock().final_state.take()
    }

    fn admit(&self) -> bool {
        let mut calls = self.calls.lock();
        calls.is_used = true;
        !calls.is_closed
    }

    fn defer(&self, from: &ReplyTo, deadline: Instant) {
        let deferred = &mut self.calls.lock().deferred;
        // Pruning only before the vector grows keeps the cost constant per call.
        if deferred.len() == deferred.capacity() {
            let now = Instant::now();
            deferred.retain(|(from, deadline)| now < *deadline && !from.is_closed());
            deferred.reserve(deferred.len());
        }
        deferred.push((from.observer(), deadline));
    }
}

/// Sends an OTP `sys` request. Returns `None` if the server exits first.
pub(crate) async fn system_request(
    node: &Node,
    server: &Pid,
    request: &'static str,
) -> Option<Term> {
    let mut caller = node.spawn_anonymous().ok()?;
    caller.monitor(server);
    let from = Term::tuple([Term::from(caller.pid()), Term::atom("reply")]);
    let message = Term::tuple([Term::atom("system"), from, Term::atom(request)]);
    caller.send(server, message).ok()?;
    match caller.recv().await? {
        Signal::Message(reply) => reply.as_tuple()?.last().cloned(),
        _ => None,
    }
}

/// Wraps a server to also accept calls from [`send`].
pub(crate) struct Gated<S: GenServer> {
    server: S,
    gate: Arc<Gate>,
    /// Whether the server is between callbacks, so that its state is consistent.
    is_idle: bool,
    /// Whether other nodes run equivalent servers, on which a refused caller can retry.
    pub(crate) has_replicas: bool,
}

impl<S: GenServer> Drop for Gated<S> {
    fn drop(&mut self) {
        if self.is_idle && self.gate.calls.lock().keeps_final_state {
            let state = self.server.state();
            self.gate.calls.lock().final_state = Some(state);
        }
    }
}

/// A call as it arrived, neither copied nor decoded.
pub(crate) struct Received(Term);

impl FromTerm for Received {
    fn from_term(term: &Term) -> Result<Self, DecodeError> {
        Ok(Self(term.clone()))
    }

    fn from_received(term: &mut Term) -> Result<Self, DecodeError> {
        Ok(Self(std::mem::replace(term, Term::List(Vec::new()))))
    }
}

impl<S: GenServer> Gated<S> {
    pub(crate) fn new(server: S, gate: Arc<Gate>) -> Self {
        Self {
            server,
            gate,
            is_idle: false,
            has_replicas: false,
        }
    }

    /// Checks the lease for each message, since one poll of the process can handle many.
    async fn begin_callback(&mut self, process: &Process) {
        process.entry().leases.valid().await;
        self.gate.enter().await;
        self.is_idle = false;
    }

    fn end_callback(&mut self, process: &Process, stops: bool) {
        self.is_idle = true;
        if !stops {
            self.gate.leave(process);
        }
    }

    async fn admit(
        &mut self,
        mut message: Term,
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<S::Reply> {
        let Some((call, request)) = Envelope::open(&mut message) else {
            return self.call(message, from, process).await;
        };
        // A request without a receipt may be sent again, so it must not be handled. Nothing is
        // sent if another thread has just killed the process.
        let confirm = |receipt: ReplyTo| {
            receipt.reply_without_lease(Term::atom("received")).is_ok()
                && process.entry().is_alive()
        };
        if !(self.gate.admit() && reply_to_of(process, &call.receipt).is_some_and(confirm)) {
            // The caller awaits the exit, and then retries.
            from.set_answered();
            return Answer::Later;
        }
        if call.kind == Kind::Cast {
            // The caller may be gone.
            let _ = from.clone().reply_without_lease(Term::atom("ok"));
            from.set_answered();
            return match gen_server::cast(&mut self.server, process, request).await {
                Flow::Continue => Answer::Later,
                Flow::Stop(reason) => Answer::Stop(reason),
            };
        }
        let deadline = deadline_in(call.timeout);
        let reply = self.call(request, from, process).await;
        if matches!(reply, Answer::Later) {
            self.gate.defer(from, deadline);
        }
        reply
    }

    async fn call(
        &mut self,
        mut request: Term,
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<S::Reply> {
        match request::read::<S, _>("call", &mut request) {
            Ok(request) => self.server.handle_call(request, from, process).await,
            Err(error) => {
                from.clone().refuse(request, &error).await;
                Answer::Later
            }
        }
    }
}

impl<S: GenServer> GenServer for Gated<S> {
    type Call = Received;
    type Cast = S::Cast;
    type Reply = S::Reply;

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        // A draining node keeps serving a unique server's calls. The gate drains them when it moves.
        process
            .entry()
            .is_server
            .store(self.has_replicas, Ordering::Release);
        self.server.init(process).await?;
        self.end_callback(process, false);
        Ok(())
    }

    async fn handle_call(
        &mut self,
        Received(message): Received,
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<Self::Reply> {
        self.begin_callback(process).await;
        let reply = self.admit(message, from, process).await;
        let stops = matches!(reply, Answer::Stop(_) | Answer::ReplyAndStop(..));
        self.end_callback(process, stops);
        reply
    }

    async fn handle_cast(&mut self, message: S::Cast, process: &Process) -> Flow {
        self.begin_callback(process).await;
        self.gate.has_new_cast.store(true, Ordering::Relaxed);
        let flow = self.server.handle_cast(message, process).await;
        self.end_callback(process, matches!(flow, Flow::Stop(_)));
        flow
    }

    async fn handle_info(&mut self, signal: Signal, process: &Process) -> Flow {
        self.begin_callback(process).await;
        let flow = self.server.handle_info(signal, process).await;
        self.end_callback(process, matches!(flow, Flow::Stop(_)));
        flow
    }

    async fn terminate(&mut self, reason: &Term, process: &Process) {
        self.begin_callback(process).await;
        self.server.terminate(reason, process).await;
    }

    fn state(&self) -> Term {
        self.server.state()
    }

    fn concurrent_calls(&self) -> usize {
        self.server.concurrent_calls()
    }
}
