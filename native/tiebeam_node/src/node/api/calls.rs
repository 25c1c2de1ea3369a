//! Server calls, like `GenServer.call`.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::value::read_result;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::time::{Instant, timeout_at};

use crate::node::connection::{Connection, Urgency};
use crate::node::drain;
use crate::node::error::{CallError, SendError};
use crate::node::process::entry::Entry;
use crate::node::process::{Destination, NAME_TOO_LONG, encoded};
use crate::node::{Node, PendingRequest, gen_server};
use crate::term::message::{DecodeError, FromTerm};
use crate::util::paused_clock::{Pace, is_paused, pace};
use crate::util::time::deadline_in;

impl Node {
    /// Calls a server and waits for its reply, like `GenServer.call`. The timeout includes
    /// connection setup. The request and reply are plain or [`Versioned`](crate::Versioned) values.
    /// A reply that is a bare atom, such as `:not_found`, is not read as a `String`.
    ///
    /// # Cancel safety
    /// Dropping the future discards the reply; the request may still be handled.
    pub async fn call<R, T>(
        &self,
        to: impl Into<Destination>,
        request: &R,
        timeout: Duration,
    ) -> Result<T, CallError>
    where
        R: Serialize + ?Sized,
        T: FromTerm,
    {
        self.call_of(self.router().caller_entry(), to.into(), request, timeout)
            .await
    }

    /// Calls a server on behalf of a process.
    pub(crate) async fn call_of<R, T>(
        &self,
        process: &Arc<Entry>,
        to: Destination,
        request: &R,
        timeout: Duration,
    ) -> Result<T, CallError>
    where
        R: Serialize + ?Sized,
        T: FromTerm,
    {
        let request = encoded(request)?;
        let reply = self.call_term_of(process, to, request, timeout, None);
        Self::read_reply(reply.await?)
    }

    /// Like [`Node::call`], with the request and reply as terms.
    pub async fn call_term(
        &self,
        to: impl Into<Destination>,
        request: Term,
        timeout: Duration,
    ) -> Result<Term, CallError> {
        let mut reply = self
            .call_deferred(to.into(), request, timeout, None)
            .await?;
        reply.decode_deferred();
        Ok(reply)
    }

    /// Like [`Node::call_term`], but a large reply other than `{error, Reason}` may be
    /// [deferred](Term::is_deferred), for [`Node::read_reply`].
    ///
    /// `mark` is an atom for the callee beside the request. It travels in the reply tag,
    /// `[[alias|Ref]|Mark]`, which OTP and all releases return unread.
    pub(crate) async fn call_deferred(
        &self,
        to: Destination,
        request: Term,
        timeout: Duration,
        mark: Option<&'static str>,
    ) -> Result<Term, CallError> {
        self.call_term_of(self.router().caller_entry(), to, request, timeout, mark)
            .await
    }

    async fn call_term_of(
        &self,
        process: &Arc<Entry>,
        to: Destination,
        request: Term,
        timeout: Duration,
        mark: Option<&'static str>,
    ) -> Result<Term, CallError> {
        let to = self.resolve_local(to)?;
        self.check_origin(process, &to)?;
        if matches!(&to, Destination::Pid(pid) if gen_server::is_serving(pid)) {
            return Err(CallError::CallingSelf);
        }
        let _pace = self.pace_call(&to);
        let deadline = deadline_in(timeout);
        self.reach(&to, deadline, timeout).await?;
        let pending = self.send_request(process, &process.pid, to, request, mark)?;
        pending.deferred_reply(deadline, timeout).await
    }

    /// Paces a paused clock, unless the reply depends only on tasks that the clock waits for.
    fn pace_call(&self, to: &Destination) -> Option<Pace> {
        if !is_paused() {
            return None;
        }
        self.runtime().schedulers().hold_paused_clock();
        if let Destination::Pid(pid) = to
            && pid.node == *self.name()
            && let Some(server) = self.router().process(pid)
            && server.mailbox.is_read_by_task()
        {
            return self.runtime().pace_if_networked();
        }
        pace()
    }

    /// Resolves a local name to its current pid, as OTP's `gen` does. The name may be re-registered
    /// before the request is sent, and the monitor and the request must go to the same process.
    fn resolve_local(&self, to: Destination) -> Result<Destination, CallError> {
        let name = match &to {
            Destination::Local(name) if *name == NAME_TOO_LONG => {
                return Err(
                    SendError::Encode(format!("it is addressed to {NAME_TOO_LONG}")).into(),
                );
            }
            Destination::Local(name) => name,
            Destination::Name { name, node } if node == self.name() => name,
            _ => return Ok(to),
        };
        let entry = self.router().whereis(name).ok_or(CallError::NoProcess)?;
        Ok(Destination::Pid(entry.pid.clone()))
    }

    /// Sends a request on behalf of a process. The destination must be a local pid, or be on a
    /// connected node. `caller` is the pid that the server sees as the caller. For `mark`, see
    /// [`Node::call_deferred`].
    pub(crate) fn send_request(
        &self,
        process: &Arc<Entry>,
        caller: &Pid,
        to: Destination,
        request: Term,
        mark: Option<&'static str>,
    ) -> Result<PendingRequest, CallError> {
        let router = self.router();
        if !router.caller_entry().is_alive() {
            return Err(SendError::Stopping.into());
        }
        let pending = PendingRequest::new(router, &process.pid, self.node_of(&to));
        pending.monitor(to.clone(), Urgency::Deferred);
        // The tag is an alias, so that a late reply is dropped.
        let mut tag = cons(Term::atom("alias"), Term::from(&pending.reference));
        if let Some(mark) = mark {
            tag = cons(tag, Term::atom(mark));
        }
        let from = Term::tuple([Term::from(caller), tag]);
        let message = Term::tuple([Term::atom("$gen_call"), from, request]);
        router.send_as(process, router.caller(), to, message, Urgency::Ordinary)?;
        Ok(pending)
    }

    fn node_of(&self, to: &Destination) -> Atom {
        match to {
            Destination::Pid(pid) => pid.node.clone(),
            Destination::Name { node, .. } => node.clone(),
            Destination::Alias(alias) => alias.node().clone(),
            Destination::Local(_) => self.name().clone(),
        }
    }

    /// Decodes a reply, converting the error replies of Tiebeam servers to errors.
    pub(crate) fn read_reply<T: FromTerm>(mut reply: Term) -> Result<T, CallError> {
        if drain::is_refusal(&reply) {
            return Err(CallError::NoProcess);
        }
        // Any server may choose to reply with the other reasons.
        if let Some([error, reason]) = reply.as_tuple()
            && error.is_atom("error")
            && let Some(error @ (CallError::Version(_) | CallError::NoReply)) =
                CallError::of_failed_call(reason)
        {
            return Err(error);
        }
        read_result(&mut reply, T::from_received).map_err(|error| {
            reply.decode_deferred();
            match DecodeError::from_reply(&reply) {
                Some(error) => CallError::BadRequest(error),
                None => CallError::Reply {
                    reply,
                    reason: error.to_string(),
                },
            }
        })
    }

    /// Connects to the destination's node, unless it is local.
    pub(super) async fn reach(
        &self,
        to: &Destination,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<(), CallError> {
        let node = self.node_of(to);
        let usable = |connection: Arc<Connection>| !connection.is_closing();
        if node != *self.name() && !self.router().connection(&node).is_some_and(usable) {
            timeout_at(deadline, self.connect(node.as_str()))
                .await
                .map_err(|_| CallError::Timeout(timeout))?
                .map_err(CallError::Connect)?;
        }
        Ok(())
    }
}

/// Builds `[Head|Tail]`, for a tail that is not a list.
fn cons(head: Term, tail: Term) -> Term {
    let elements = vec![head];
    Term::Improper(Box::new(tiebeam_wire::Improper { elements, tail }))
}
