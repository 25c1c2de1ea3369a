//! Requests awaiting a reply.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::node::connection::Urgency;
use crate::node::error::CallError;
use crate::node::process::Destination;
use crate::node::router::{Outcome, Router};

/// An outgoing request awaiting its reply. Dropping it discards the reply.
pub(crate) struct PendingRequest {
    router: Arc<Router>,
    pub(super) reference: Reference,
    reply_rx: oneshot::Receiver<Outcome>,
    /// The monitor and the request are ordered with this process's messages.
    sender: Pid,
    /// The target node.
    node: Atom,
    /// Whether the reply has arrived, so that no waiter needs removing.
    replied: bool,
}

impl PendingRequest {
    /// Registers a request from `sender` to `node`. The message must be sent with its reference.
    pub(crate) fn new(router: &Arc<Router>, sender: &Pid, node: Atom) -> Self {
        let reference = router.make_reference();
        let reply_rx = router.wait(reference.clone());
        Self {
            router: Arc::clone(router),
            reference,
            reply_rx,
            sender: sender.clone(),
            node,
            replied: false,
        }
    }

    /// Monitors the target process until the request is dropped.
    pub(crate) fn monitor(&self, destination: Destination, urgency: Urgency) {
        let (caller, reference) = (self.router.caller_entry(), self.reference.clone());
        self.router
            .monitor_as(caller, &self.sender, destination, reference, urgency);
    }

    pub(super) async fn wait(
        self,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Outcome, CallError> {
        self.wait_deferred(deadline, timeout).await.map(decoded)
    }

    async fn wait_deferred(
        mut self,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Outcome, CallError> {
        match timeout_at(deadline, &mut self.reply_rx).await {
            Ok(Ok(outcome)) => {
                self.replied = true;
                Ok(outcome)
            }
            // The router only drops an unused sender when this node stops. The request was already
            // sent.
            Ok(Err(_)) => Err(CallError::NodeDown(self.node.clone())),
            Err(_) => Err(CallError::Timeout(timeout)),
        }
    }

    /// Waits for the outcome without a timeout. Returns `None` if this node stops first.
    pub(crate) async fn outcome(mut self) -> Option<Outcome> {
        (&mut self.reply_rx).await.ok().map(decoded)
    }

    /// Waits for the reply to a call.
    pub(crate) async fn reply(
        self,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Term, CallError> {
        let mut reply = self.deferred_reply(deadline, timeout).await?;
        reply.decode_deferred();
        Ok(reply)
    }

    /// Like [`Self::reply`], but a large reply may be [deferred](Term::is_deferred).
    pub(crate) async fn deferred_reply(
        self,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Term, CallError> {
        let node = self.node.clone();
        match self.wait_deferred(deadline, timeout).await? {
            Outcome::Reply(reply) => Ok(reply),
            Outcome::Down(reason) => Err(down_error(reason, node)),
            Outcome::Refused(reason) => Err(CallError::Exit(reason.into())),
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if !self.replied {
            self.router.forget(&self.reference);
            self.router.spawn_forgotten(&self.reference);
        }
        self.router
            .demonitor_as(self.router.caller_entry(), &self.sender, &self.reference);
    }
}

fn decoded(mut outcome: Outcome) -> Outcome {
    if let Outcome::Reply(reply) = &mut outcome {
        reply.decode_deferred();
    }
    outcome
}

fn down_error(reason: Term, node: Atom) -> CallError {
    match reason.as_atom().map(Atom::as_str) {
        Some("noproc") => CallError::NoProcess,
        Some("noconnection") => CallError::NodeDown(node),
        _ => CallError::of_failed_call(&reason).unwrap_or(CallError::Exit(reason)),
    }
}
