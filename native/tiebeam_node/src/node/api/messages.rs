//! Sending messages and exit signals from the node.

use std::sync::Arc;

use serde::Serialize;
use tiebeam_wire::{Pid, Term};

use crate::node::Node;
use crate::node::error::SendError;
use crate::node::process::entry::Entry;
use crate::node::process::{Destination, encoded};

impl Node {
    /// Sends a message without blocking; see [`Process::send`](crate::Process::send).
    ///
    /// The sender is the node itself, so messages and replies from its processes may overtake this
    /// one. Use [`Process::sender`](crate::Process::sender) to preserve ordering.
    pub fn send(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        self.send_from(self.router().caller_entry(), to.into(), message.into())
    }

    pub(in crate::node) fn send_from(
        &self,
        from: &Arc<Entry>,
        to: Destination,
        message: Term,
    ) -> Result<(), SendError> {
        self.check_origin(from, &to)?;
        self.router().send(from, &from.pid, to, message)
    }

    /// Sends any serializable value, encoded as in [`Node::call`].
    pub fn send_value<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        self.send(to, encoded(message)?)
    }

    /// Sends a message with backpressure; see [`Process::send_paced`](crate::Process::send_paced).
    pub async fn send_paced(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        let (to, message) = (to.into(), message.into());
        let router = self.router();
        router
            .wait_for_capacity(router.caller(), &to, &message)
            .await;
        self.send(to, message)
    }

    /// Sends an exit signal to a process, like `exit/2`.
    pub fn send_exit(&self, to: &Pid, reason: impl Into<Term>) {
        self.router()
            .exit2(self.router().caller(), to, reason.into());
    }

    /// Sends a one-way request, like `GenServer.cast`.
    pub fn cast<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        self.cast_term(to, encoded(message)?)
    }

    /// Like [`Node::cast`], with the message as a term.
    pub fn cast_term(&self, to: impl Into<Destination>, message: Term) -> Result<(), SendError> {
        self.send(to, Term::tuple([Term::atom("$gen_cast"), message]))
    }
}
