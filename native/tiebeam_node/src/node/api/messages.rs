//! Messages and exit signals that a node sends.

use serde::Serialize;
use tiebeam_wire::{Pid, Term};

use crate::node::Node;
use crate::node::error::SendError;
use crate::node::process::{Destination, encoded};

impl Node {
    /// Sends a message without blocking; see [`Process::send`](crate::Process::send).
    ///
    /// The sender is the node: messages and replies of its processes may arrive before this one.
    /// [`Process::sender`](crate::Process::sender) keeps the order.
    pub fn send(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        let router = self.router();
        router.send(
            router.caller_entry(),
            router.caller(),
            to.into(),
            message.into(),
        )
    }

    /// Sends any value that serde can serialize, as [`Node::call`] does.
    pub fn send_value<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        self.send(to, encoded(message)?)
    }

    /// Sends a message once the peer has room for it; see [`Process::send_paced`](crate::Process::send_paced).
    pub async fn send_paced(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        let (to, message) = (to.into(), message.into());
        let router = self.router();
        router.room(router.caller(), &to, &message).await;
        self.send(to, message)
    }

    /// Sends an exit signal to a process, as `exit/2`.
    pub fn send_exit(&self, to: &Pid, reason: impl Into<Term>) {
        self.router()
            .exit2(self.router().caller(), to, reason.into());
    }

    /// Sends a request that has no reply, as `GenServer.cast`.
    pub fn cast<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        self.cast_term(to, encoded(message)?)
    }

    /// Sends a term that has no reply, as [`Node::cast`].
    pub fn cast_term(&self, to: impl Into<Destination>, message: Term) -> Result<(), SendError> {
        self.send(to, Term::tuple([Term::atom("$gen_cast"), message]))
    }
}
