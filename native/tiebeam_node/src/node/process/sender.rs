//! Sending on behalf of a process, from any task or thread.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::{Pid, Term};

use crate::node::Node;
use crate::node::connection::Urgency;
use crate::node::error::{CallError, SendError};
use crate::node::process::Destination;
use crate::node::process::entry::Entry;
use crate::term::message::FromTerm;
use crate::term::typed;

/// A cloneable handle for sending on behalf of a process from other tasks and threads. Created by
/// [`Process::sender`](crate::Process::sender).
///
/// Erlang guarantees ordering per pair of processes, not per task. Messages and replies from a
/// process and all of its senders reach each receiver in the order in which they were sent.
/// [`Node::send`] sends as the node, so it is not ordered with them. Once the process has exited,
/// or a supervised child has been rebuilt after an outage, nothing is sent.
///
/// ```
/// # use tiebeam_node::{Answer, GenServer, Process, ReplyTo};
/// struct Rows(Vec<String>);
///
/// impl GenServer for Rows {
///     type Call = ();
///     type Cast = ();
///     type Reply = usize;
///
///     async fn handle_call(
///         &mut self,
///         (): (),
///         from: &ReplyTo,
///         process: &Process,
///     ) -> Answer<usize> {
///         let (rows, from, sender) = (self.0.clone(), from.clone(), process.sender());
///         tokio::spawn(async move {
///             for row in &rows {
///                 sender.send_paced(from.pid(), &("row", row)).await?;
///             }
///             from.reply(&rows.len()) // arrives after all rows
///         });
///         Answer::Later
///     }
/// }
/// ```
#[derive(Clone)]
#[must_use = "a sender does nothing until something is sent"]
pub struct Sender {
    pub(super) node: Node,
    pub(super) entry: Arc<Entry>,
}

impl Sender {
    pub(crate) fn new(node: Node, entry: Arc<Entry>) -> Self {
        Self { node, entry }
    }

    /// The pid of the sending process.
    pub fn pid(&self) -> &Pid {
        &self.entry.pid
    }

    /// Sends any serializable value without blocking; see [`Process::send`](crate::Process::send).
    pub fn send<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        self.send_term(to.into(), encoded(message)?)
    }

    /// Sends a message with backpressure; see [`Process::send_paced`](crate::Process::send_paced).
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, nothing is sent.
    pub async fn send_paced<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        let (to, message) = (to.into(), encoded(message)?);
        self.node
            .router()
            .wait_for_capacity(self.pid(), &to, &message)
            .await;
        self.send_term(to, message)
    }

    /// Sends a one-way request, like [`Node::cast`].
    pub fn cast<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        let message = Term::tuple([Term::atom("$gen_cast"), encoded(message)?]);
        self.send_term(to.into(), message)
    }

    /// Calls a server and waits for its reply, like [`Node::call`].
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
        self.node
            .call_of(&self.entry, to.into(), request, timeout)
            .await
    }

    fn send_term(&self, to: Destination, message: Term) -> Result<(), SendError> {
        self.node.send_from(&self.entry, to, message)
    }

    /// Sends a reply. Replies from system processes are accepted even if the send queue is full,
    /// because callers of kernel services wait without a timeout.
    pub(crate) fn reply(&self, to: Destination, reply: Term) -> Result<(), SendError> {
        let urgency = match self.entry.mailbox.is_guarded() {
            true => Urgency::Required,
            false => Urgency::Ordinary,
        };
        let router = self.node.router();
        match router.send_as(&self.entry, &self.entry.pid, to, reply, urgency) {
            // The caller has seen the process exit.
            Err(SendError::Ended) => Ok(()),
            sent => sent,
        }
    }
}

/// Encodes a message as a term.
pub(crate) fn encoded<T: Serialize + ?Sized>(message: &T) -> Result<Term, SendError> {
    typed::to_term(message).map_err(|error| SendError::Encode(error.to_string()))
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("pid", self.pid())
            .finish_non_exhaustive()
    }
}
