//! Draining: refusing new calls while running calls finish.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use tiebeam_core::leadership::group::Phase;
use tiebeam_wire::Term;
use tokio::sync::{Notify, watch};
use tokio::time::timeout_at;

use crate::node::Node;
use crate::util::log::warn;
use crate::util::time::deadline_in;

/// Maximum time that a drain gives the cluster to redirect callers. Its server may have stalled.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Calls were still running when the timeout of [`Node::drain`] expired.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("draining timed out after {timeout:?}, unfinished calls: {running}")]
#[non_exhaustive]
pub struct DrainError {
    /// The number of unfinished calls.
    pub running: usize,
    /// The timeout.
    pub timeout: Duration,
}

impl Node {
    /// Refuses new calls from other nodes, and waits for the accepted ones to finish. Call it
    /// first in a graceful shutdown: [`Node::stop`] does not wait for calls.
    ///
    /// The node first withdraws its [services](crate::Services) and [pool](crate::ClusterPool)
    /// workers, and gives its peers 100 ms to notice. Those that no other node can replace stay
    /// listed. Two of them also keep serving: the last worker of a pool with replicas, and a
    /// service whose tags the other providers of its name lack.
    ///
    /// It covers exported functions and calls to a [`GenServer`](crate::GenServer), including
    /// queued calls and deferred replies. A refused function raises `{:draining, text}`. A refused
    /// server call exits with `noproc`, as if the server had stopped, which is
    /// [`CallError::NoProcess`](crate::CallError::NoProcess) in Rust. Both are safe to retry on
    /// another node, and calls to pools do so. A server call without a monitor, such as a forwarded
    /// one, cannot exit, and is served. See also
    /// [`Config::draining_reply`](crate::Config::draining_reply).
    ///
    /// Calls within this node are still accepted, because running calls may depend on them. Casts
    /// to servers, plain messages, singletons, children of dynamic supervisors and the cluster are
    /// unaffected. Draining cannot be undone.
    ///
    /// # Errors
    /// [`DrainError`] if calls are still running after `timeout`. It is also logged.
    ///
    /// # Cancel safety
    /// Once polled, the node refuses new calls even if the future is dropped.
    pub async fn drain(&self, timeout: Duration) -> Result<(), DrainError> {
        let _pace = self.runtime().pace_if_networked();
        let gate = self.router().gate();
        let (deadline, closing) = (deadline_in(timeout), Closing(gate));
        gate.draining.send_replace(true);
        let withdrawn = deadline_in(WITHDRAWAL_TIMEOUT.min(timeout / 2));
        let _ = timeout_at(withdrawn, gate.draining.closed()).await;
        drop(closing);
        timeout_at(deadline, gate.idle()).await.map_err(|_| {
            let running = gate.running.load(SeqCst);
            let error = DrainError { running, timeout };
            warn!(node = %self.name(), "{error}");
            error
        })
    }

    /// Whether [`Node::drain`] has been called.
    pub fn is_draining(&self) -> bool {
        *self.router().gate().draining.borrow()
    }

    /// Sets whether the application is still starting, and may yet fail to. Meanwhile the node
    /// fails [`/serving` and `/ready`](crate::guide::monitoring#checks), and the Raft group's
    /// quorum does not come to depend on it. Defaults to `false`.
    ///
    /// ```no_run
    /// # use tiebeam_node::{ClusterConfig, ClusterError, Node};
    /// # async fn warm_caches() {}
    /// # async fn start(node: Node) -> Result<(), ClusterError> {
    /// node.set_starting(true);
    /// let cluster = node.cluster(ClusterConfig::lan().expect_range(1..=3)).await?;
    /// warm_caches().await;
    /// node.set_starting(false);
    /// # Ok(())
    /// # }
    /// ```
    pub fn set_starting(&self, is_starting: bool) {
        self.router().gate().is_starting.store(is_starting, SeqCst);
    }

    /// The phase of the application.
    pub(crate) fn phase(&self) -> Phase {
        if self.is_draining() {
            Phase::Stopping
        } else if self.router().gate().is_starting.load(SeqCst) {
            Phase::Starting
        } else {
            Phase::Running
        }
    }
}

/// The reason that a refused caller gets.
pub(crate) fn refusal() -> Term {
    let text = "the node is shutting down; retry on another node";
    Term::tuple([Term::atom("draining"), text.into()])
}

/// Whether the reply to a server call is a refusal. The text distinguishes it from a server's own
/// reply.
pub(crate) fn is_refusal(reply: &Term) -> bool {
    matches!(reply.as_tuple(), Some([error, reason]) if error.is_atom("error") && *reason == refusal())
}

/// Admits calls and counts the unfinished ones.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    running: AtomicUsize,
    is_starting: AtomicBool,
    draining: watch::Sender<bool>,
    is_closed: AtomicBool,
    refuses_with_reply: AtomicBool,
    on_idle: Notify,
}

/// Closes the gate when dropped.
struct Closing<'a>(&'a Gate);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.is_closed.store(true, SeqCst);
    }
}

impl Gate {
    /// Reports the start of a drain. The gate then stays open until the receiver is dropped.
    pub(crate) fn subscribe(&self) -> watch::Receiver<bool> {
        self.draining.subscribe()
    }

    /// Sets [`Config::draining_reply`](crate::Config::draining_reply).
    pub(crate) fn set_refuses_with_reply(&self, refuses_with_reply: bool) {
        self.refuses_with_reply.store(refuses_with_reply, SeqCst);
    }

    pub(crate) fn refuses_with_reply(&self) -> bool {
        self.refuses_with_reply.load(SeqCst)
    }

    /// Admits a call, unless it comes from another node while this one is draining.
    pub(crate) fn admit(self: &Arc<Self>, is_remote: bool) -> Option<Permit> {
        // Counting first means that a concurrent drain either sees this call or refuses it.
        self.running.fetch_add(1, SeqCst);
        let permit = Permit {
            gate: Arc::clone(self),
            is_released: AtomicBool::new(false),
        };
        (!is_remote || !self.is_closed.load(SeqCst)).then_some(permit)
    }

    async fn idle(&self) {
        loop {
            let notified = self.on_idle.notified();
            if self.running.load(SeqCst) == 0 {
                return;
            }
            notified.await;
        }
    }
}

/// Holds up a drain until it is released or dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    gate: Arc<Gate>,
    is_released: AtomicBool,
}

impl Permit {
    pub(crate) fn release(&self) {
        if !self.is_released.swap(true, SeqCst)
            && self.gate.running.fetch_sub(1, SeqCst) == 1
            && self.gate.is_closed.load(SeqCst)
        {
            self.gate.on_idle.notify_waiters();
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
    }
}
