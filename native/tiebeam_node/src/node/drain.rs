//! Draining: refusing new calls while running calls finish.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use tiebeam_core::raft::group::Phase;
use tiebeam_wire::Term;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::node::Node;
use crate::util::log::warn;
use crate::util::sync::Mutex;
use crate::util::time::deadline_in;

/// Maximum time that a drain gives the cluster to redirect callers. Its server may have stalled.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a drain waits for a gap between forwarded calls before it refuses them. It is shorter
/// if little time is left, so that the accepted calls can finish.
const MAX_GAP_WAIT: Duration = Duration::from_secs(1);
const MIN_GAP_WAIT: Duration = Duration::from_millis(10);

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
    /// another node, and calls to pools do so.
    ///
    /// Calls that a [`Process`](crate::Process) or a [`ThreadProcess`](crate::ThreadProcess)
    /// receives in its own loop are neither refused nor awaited.
    ///
    /// A server call without a monitor, such as a forwarded one, is served, and the drain waits for
    /// it. If such calls are still running a second after the earlier calls have finished, further
    /// ones are refused too. One that cannot exit gets the reply `{:error, {:draining, text}}`.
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
        *gate.deadline.lock() = Some(deadline);
        let finished = async {
            gate.until_zero(&gate.early).await;
            gate.settle(&gate.running, deadline).await;
        };
        timeout_at(deadline, finished).await.map_err(|_| {
            let running = gate.running.load(SeqCst);
            let error = DrainError { running, timeout };
            warn!(node = %self.name(), "{error}");
            error
        })
    }

    /// Accepts forwarded calls again after a drain, until [`Node::finish_forwarded_calls`].
    pub(crate) fn resume_forwarded_calls(&self) {
        self.router().gate().is_sealed.store(false, SeqCst);
    }

    /// Waits for the forwarded calls that have arrived since a drain, for the rest of its timeout.
    pub(crate) async fn finish_forwarded_calls(&self) {
        let gate = self.router().gate();
        let deadline = *gate.deadline.lock();
        let Some(deadline) = deadline else { return };
        let _pace = self.runtime().pace_if_networked();
        let finished = gate.settle(&gate.forwarded, deadline);
        if timeout_at(deadline, finished).await.is_err() {
            let running = gate.forwarded.load(SeqCst);
            warn!(node = %self.name(), "stopping with unfinished forwarded calls: {running}");
        }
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
    /// let config = ClusterConfig::lan().expect_range(1..=3).data_dir("/var/lib/app");
    /// let cluster = node.cluster(config.join(["app@h1", "app@h2", "app@h3"])).await?;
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
        if self.is_draining() || self.stop_record().has_begun() {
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
    /// Of those, the ones that were admitted before the gate closed.
    early: AtomicUsize,
    /// Of those, the ones that were admitted only because they could not be refused.
    forwarded: AtomicUsize,
    is_starting: AtomicBool,
    draining: watch::Sender<bool>,
    is_closed: AtomicBool,
    /// Whether the gate is closed to forwarded calls too.
    is_sealed: AtomicBool,
    /// When the latest drain times out.
    deadline: Mutex<Option<Instant>>,
    on_zero: Notify,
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

    /// Admits a call, unless it comes from another node while this one is draining.
    pub(crate) fn admit(self: &Arc<Self>, is_remote: bool) -> Option<Permit> {
        let is_closed = || self.is_closed.load(SeqCst);
        // Counting first means that a concurrent drain either sees this call or refuses it.
        let permit = self.permit(match is_closed() {
            true => Admitted::Local,
            false => Admitted::Early,
        });
        (!is_remote || !is_closed()).then_some(permit)
    }

    /// Admits a call whose caller would not notice a refusal, unless such calls hold up the drain.
    pub(crate) fn admit_forwarded(self: &Arc<Self>) -> Option<Permit> {
        let permit = self.permit(Admitted::Forwarded);
        (!self.is_sealed.load(SeqCst)).then_some(permit)
    }

    fn permit(self: &Arc<Self>, admitted: Admitted) -> Permit {
        for count in self.counts(admitted) {
            count.fetch_add(1, SeqCst);
        }
        Permit {
            gate: Arc::clone(self),
            admitted,
            is_released: AtomicBool::new(false),
        }
    }

    /// The counts that include such a call.
    fn counts(&self, admitted: Admitted) -> impl Iterator<Item = &AtomicUsize> {
        let own = match admitted {
            Admitted::Early => Some(&self.early),
            Admitted::Local => None,
            Admitted::Forwarded => Some(&self.forwarded),
        };
        own.into_iter().chain([&self.running])
    }

    /// Waits until a count is zero, and seals the gate if forwarded calls keep it above that.
    async fn settle(&self, count: &AtomicUsize, deadline: Instant) {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let gap_wait = (remaining / 4).clamp(MIN_GAP_WAIT, MAX_GAP_WAIT);
        while timeout(gap_wait, self.until_zero(count)).await.is_err() {
            if self.forwarded.load(SeqCst) > 0 {
                self.is_sealed.store(true, SeqCst);
            }
        }
    }

    async fn until_zero(&self, count: &AtomicUsize) {
        loop {
            let notified = self.on_zero.notified();
            if count.load(SeqCst) == 0 {
                return;
            }
            notified.await;
        }
    }
}

/// Why a call was admitted.
#[derive(Clone, Copy, Debug)]
enum Admitted {
    /// The gate was open.
    Early,
    Local,
    Forwarded,
}

/// Holds up a drain until it is released or dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    gate: Arc<Gate>,
    admitted: Admitted,
    is_released: AtomicBool,
}

impl Permit {
    pub(crate) fn release(&self) {
        if self.is_released.swap(true, SeqCst) {
            return;
        }
        for count in self.gate.counts(self.admitted) {
            if count.fetch_sub(1, SeqCst) == 1 && self.gate.is_closed.load(SeqCst) {
                self.gate.on_zero.notify_waiters();
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
    }
}
