//! A request that waits for its answer.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::node::connection::Urgency;
use crate::node::error::CallError;
use crate::node::process::Destination;
use crate::node::router::{Outcome, Router};

/// A request of this node that waits for its answer. Dropping this gives up the answer.
pub(crate) struct PendingRequest {
    router: Arc<Router>,
    pub(super) reference: Reference,
    answer: oneshot::Receiver<Outcome>,
    /// The process whose messages the monitor keeps its order with, as the request does.
    sender: Pid,
    /// The node that was asked.
    node: Atom,
    /// Whether the answer has come, so that nothing waits for it any more.
    answered: bool,
}

impl PendingRequest {
    /// Prepares a question of a process to a node. The request is sent with the reference of the question.
    pub(crate) fn new(router: &Arc<Router>, sender: &Pid, node: Atom) -> Self {
        let reference = router.make_reference();
        let answer = router.wait(reference.clone());
        Self {
            router: Arc::clone(router),
            reference,
            answer,
            sender: sender.clone(),
            node,
            answered: false,
        }
    }

    /// Monitors the process that is asked, until the question is dropped.
    pub(crate) fn monitor(&self, asked: Destination, urgency: Urgency) {
        let (caller, reference) = (self.router.caller_entry(), self.reference.clone());
        self.router
            .monitor_as(caller, &self.sender, asked, reference, urgency);
    }

    pub(super) async fn answer(
        mut self,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Outcome, CallError> {
        match timeout_at(deadline, &mut self.answer).await {
            Ok(Ok(outcome)) => {
                self.answered = true;
                Ok(outcome)
            }
            // The sender stays in a table of the router until it is used, or this node ends. The request was sent before.
            Ok(Err(_)) => Err(CallError::NodeDown(self.node.clone())),
            Err(_) => Err(CallError::Timeout(timeout)),
        }
    }

    /// Waits for the outcome without a time limit. Returns `None` if this node ends before.
    pub(crate) async fn outcome(mut self) -> Option<Outcome> {
        (&mut self.answer).await.ok()
    }

    /// Waits for the reply to a call.
    pub(crate) async fn reply(
        self,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Term, CallError> {
        let node = self.node.clone();
        match self.answer(deadline, timeout).await? {
            Outcome::Reply(reply) => Ok(reply),
            Outcome::Down(reason) => Err(down_error(reason, node)),
            Outcome::Refused(reason) => Err(CallError::Exit(reason.into())),
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if !self.answered {
            self.router.forget(&self.reference);
            self.router.spawn_forgotten(&self.reference);
        }
        self.router
            .demonitor_as(self.router.caller_entry(), &self.sender, &self.reference);
    }
}

fn down_error(reason: Term, node: Atom) -> CallError {
    match reason.as_atom().map(Atom::as_str) {
        Some("noproc") => CallError::NoProcess,
        Some("noconnection") => CallError::NodeDown(node),
        _ => CallError::Exit(reason),
    }
}
