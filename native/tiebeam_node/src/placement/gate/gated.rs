//! The server's side of a gate.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tiebeam_wire::Term;
use tokio::sync::{Mutex, MutexGuard};

use super::Gate;
use super::caller::{Envelope, Kind};
use super::value::{AnyValue, Rebuild, Value};
use crate::node::gen_server::{self, Answer, Flow, GenServer, exit_reason};
use crate::node::process::{Process, ReplyTo, Signal, reply_to_of};
use crate::node::request;
use crate::term::message::{DecodeError, FromTerm};
use crate::util::time::deadline_in;

/// The message that makes a parked server start again, even if it gets no other.
pub(super) const WAKE: &str = "$tiebeam_wake";

/// Wraps a server to also accept calls from [`send`](super::send).
pub(crate) struct Gated<S: GenServer> {
    value: Arc<Mutex<Value<S>>>,
    gate: Arc<Gate>,
    concurrent_calls: usize,
    /// Set if the server can be parked.
    pub(crate) rebuild: Option<Rebuild<S>>,
    /// Whether other nodes run equivalent servers, on which a refused caller can retry.
    pub(crate) has_replicas: bool,
}

impl<S: GenServer> Drop for Gated<S> {
    fn drop(&mut self) {
        // Otherwise its owner holds the lock, and drops it with the gate.
        let Ok(mut value) = self.value.try_lock() else {
            return;
        };
        let is_suspended = (self.gate.lease.as_ref()).is_some_and(|it| it.current().is_none());
        if is_suspended || self.gate.keeps_final_state.load(Ordering::Acquire) {
            value.parked = value.state();
        }
        let _server = value.server.take();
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

/// A running callback.
struct Callback<'a, S> {
    value: MutexGuard<'a, Value<S>>,
    gate: &'a Gate,
}

impl<S: GenServer> Callback<'_, S> {
    fn server(&mut self) -> &mut S {
        let server = self.value.server.as_mut();
        server.expect("a parked server is rebuilt before its next callback")
    }

    fn end(mut self, stops: bool) {
        self.value.is_idle = !stops;
        self.gate.handled.fetch_add(1, Ordering::Relaxed);
    }

    async fn admit(
        &mut self,
        message: Term,
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<S::Reply> {
        if Envelope::read(&message).is_none() {
            return self.call(message, from, process).await;
        }
        let limit = process.node().router().limits().mailbox;
        let admitted = self.gate.admit(message, from, limit);
        let Some((call, request)) = admitted.and_then(Envelope::open) else {
            return Answer::Later;
        };
        // A request without a receipt may be sent again, so it must not be handled. Nothing is
        // sent if another thread has just killed the process.
        let confirm = |receipt: ReplyTo| {
            receipt.reply_without_lease(Term::atom("received")).is_ok()
                && process.entry().is_alive()
        };
        if !reply_to_of(process, &call.receipt).is_some_and(confirm) {
            // The caller awaits the exit, and then retries.
            from.set_answered();
            return Answer::Later;
        }
        if call.kind == Kind::Cast {
            // The caller may be gone.
            let _ = from.clone().reply_without_lease(Term::atom("ok"));
            from.set_answered();
            return match gen_server::cast(self.server(), process, request).await {
                Flow::Continue => Answer::Later,
                Flow::Stop(reason) => Answer::Stop(reason),
            };
        }
        let deadline = deadline_in(call.timeout);
        self.gate.is_in_call.store(true, Ordering::Relaxed);
        let reply = self.call(request, from, process).await;
        self.gate.is_in_call.store(false, Ordering::Relaxed);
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
            Ok(request) => self.server().handle_call(request, from, process).await,
            Err(error) => {
                from.clone().refuse(request, &error).await;
                Answer::Later
            }
        }
    }
}

impl<S: GenServer> Gated<S> {
    pub(crate) fn new(server: S, gate: Arc<Gate>) -> Self {
        let concurrent_calls = server.concurrent_calls();
        let value = Arc::new(Mutex::new(Value {
            server: Some(server),
            is_idle: false,
            parked: None,
        }));
        gate.value.get_or_init(|| value.clone());
        Self {
            value,
            gate,
            concurrent_calls,
            rebuild: None,
            has_replicas: false,
        }
    }

    /// Checks the lease for each message, since one poll of the process can handle many. Fails if a
    /// parked server cannot start again.
    async fn begin_callback(&self, process: &Process) -> Result<Callback<'_, S>, Term> {
        let mut value = loop {
            process.entry().leases.valid().await;
            let value = match self.value.try_lock() {
                Ok(value) => value,
                Err(_) => Box::pin(self.value.lock()).await,
            };
            match &self.gate.lease {
                Some(lease) if value.is_idle && lease.current().is_none() => {
                    drop(value);
                    // Boxing keeps the task of a server small.
                    Box::pin(lease.valid()).await;
                }
                _ => break value,
            }
        };
        value.is_idle = false;
        if value.server.is_none() {
            Box::pin(self.unpark(&mut value, process)).await?;
        }
        let gate = &self.gate;
        Ok(Callback { value, gate })
    }

    async fn unpark(&self, value: &mut Value<S>, process: &Process) -> Result<(), Term> {
        let (Some(rebuild), Some(state)) = (&self.rebuild, &value.parked) else {
            return Err(super::killed());
        };
        let server = rebuild(state).map_err(|error| exit_reason(error.to_string()))?;
        // `init` expects a new process, and would double these.
        process.begin_start();
        process.node().leave_pg_groups(process.pid());
        let monitors: Vec<_> = process.entry().state().monitoring.keys().cloned().collect();
        monitors.iter().for_each(|it| process.demonitor(it));
        value.server.insert(server).init(process).await?;
        value.parked = None;
        Ok(())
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
        (self.gate.concurrent).get_or_init(|| process.permits().clone());
        if self.rebuild.is_some() {
            process.begin_start();
        }
        let mut callback = self.begin_callback(process).await?;
        callback.server().init(process).await?;
        callback.end(false);
        Ok(())
    }

    async fn handle_call(
        &mut self,
        Received(message): Received,
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<Self::Reply> {
        let mut callback = match self.begin_callback(process).await {
            Ok(callback) => callback,
            Err(reason) => return Answer::Stop(reason),
        };
        let reply = callback.admit(message, from, process).await;
        callback.end(matches!(reply, Answer::Stop(_) | Answer::ReplyAndStop(..)));
        reply
    }

    async fn handle_cast(&mut self, message: S::Cast, process: &Process) -> Flow {
        let mut callback = match self.begin_callback(process).await {
            Ok(callback) => callback,
            Err(reason) => return Flow::Stop(reason),
        };
        self.gate.has_new_cast.store(true, Ordering::Relaxed);
        let flow = if self.gate.is_shedding() {
            self.gate.shed.fetch_add(1, Ordering::Relaxed);
            Flow::Continue
        } else if process.has_revoked_tick() {
            Flow::Continue
        } else {
            callback.server().handle_cast(message, process).await
        };
        callback.end(matches!(flow, Flow::Stop(_)));
        flow
    }

    async fn handle_info(&mut self, signal: Signal, process: &Process) -> Flow {
        let mut callback = match self.begin_callback(process).await {
            Ok(callback) => callback,
            Err(reason) => return Flow::Stop(reason),
        };
        let flow = match &signal {
            Signal::Message(message) if message.is_atom(WAKE) => Flow::Continue,
            // `init` has started the timers again, so a handler that restarts one would double it.
            _ if process.has_revoked_tick() => Flow::Continue,
            _ => callback.server().handle_info(signal, process).await,
        };
        callback.end(matches!(flow, Flow::Stop(_)));
        flow
    }

    async fn terminate(&mut self, reason: &Term, process: &Process) {
        // As in OTP, a server whose `init` has failed does not terminate.
        if let Ok(mut callback) = self.begin_callback(process).await
            && callback.value.parked.is_none()
        {
            callback.server().terminate(reason, process).await;
        }
    }

    fn state(&self) -> Term {
        let state = self.value.try_lock().ok().and_then(|value| value.state());
        state.unwrap_or_else(|| Term::atom("undefined"))
    }

    fn concurrent_calls(&self) -> usize {
        self.concurrent_calls
    }
}
