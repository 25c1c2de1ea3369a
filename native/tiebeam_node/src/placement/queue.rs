//! The request queue of a slot, and the log of the casts that it delays or drops.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tiebeam_wire::Term;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;

use super::request::SlotRequest;
use super::runner::MAX_CALLS;
use crate::node::connection::held;
use crate::setup::Limits;
use crate::term::name::Name;
use crate::util::deferred_log;
use crate::util::log::warn;
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

/// How long drops are counted before they are logged, so that a burst causes one warning.
const LOG_DELAY: Duration = Duration::from_secs(1);

/// Why a cast was not handled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Full,
    Misrouted,
    Lost,
    Cancelled,
    NoOwner,
    Unreachable,
}

/// A participant's dropped casts that have not been logged yet.
pub(crate) struct DroppedCasts {
    ring: Name,
    counts: Mutex<BTreeMap<Cause, usize>>,
    added: Notify,
    warnings: Mutex<LogThrottle>,
}

impl DroppedCasts {
    pub(crate) fn new(ring: Name) -> Arc<Self> {
        Arc::new(Self {
            ring,
            counts: Mutex::default(),
            added: Notify::new(),
            warnings: Mutex::default(),
        })
    }

    pub(crate) fn add(&self, cause: Cause, count: usize) {
        if count > 0 {
            *self.counts.lock().entry(cause).or_default() += count;
            self.added.notify_one();
        }
    }

    pub(crate) async fn log(self: Arc<Self>) -> Infallible {
        loop {
            self.added.notified().await;
            sleep(LOG_DELAY).await;
            self.flush();
        }
    }

    pub(crate) fn flush(&self) {
        let counts = std::mem::take(&mut *self.counts.lock());
        for (cause, count) in counts {
            let cause = match cause {
                Cause::Full => {
                    "their partition's queue is full; use calls for backpressure, or raise \
                     Limits::mailbox and Limits::mailbox_bytes"
                }
                Cause::Misrouted => {
                    "their key belongs to another partition; use the same `partitions` on all nodes"
                }
                Cause::Lost => "this node lost their partition; a call would wait for it",
                Cause::Cancelled => {
                    "their partition stopped while it handled them; raise Ring::release_timeout"
                }
                Cause::NoOwner => {
                    "no other node took over their partition; raise Ring::release_timeout, or use \
                     calls for backpressure"
                }
                Cause::Unreachable => "the connection to their partition's next owner is busy",
            };
            deferred_log::sync_scope(|| {
                warn!("the ring {} dropped {count} casts: {cause}", self.ring);
            });
        }
    }
}

impl Drop for DroppedCasts {
    fn drop(&mut self) {
        self.flush();
    }
}

/// A cast that is in no queue.
pub(crate) struct Cast {
    key: Term,
    request: Term,
}

impl Cast {
    pub(crate) fn new(key: Term, request: Term) -> Self {
        Self { key, request }
    }

    /// Reads `{Key, Request}`.
    pub(crate) fn from_pair(pair: Term) -> Option<Self> {
        let Term::Tuple(elements) = pair else {
            return None;
        };
        let [key, request] = elements.try_into().ok()?;
        Some(Self { key, request })
    }

    /// Returns the key and the request, for another node.
    pub(crate) fn into_terms(mut self) -> [Term; 2] {
        self.request.decode_deferred();
        [self.key, self.request]
    }

    pub(crate) fn bytes(&self) -> usize {
        held(&self.key) + held(&self.request)
    }
}

impl From<Cast> for SlotRequest {
    fn from(Cast { key, request }: Cast) -> Self {
        let from = None;
        Self { key, request, from }
    }
}

/// The requests that a runner has accepted and not finished.
pub(crate) struct Backlog {
    calls: AtomicUsize,
    casts: AtomicUsize,
    cast_bytes: AtomicUsize,
    /// The numbers of casts that have been accepted and finished.
    accepted: AtomicU64,
    finished: AtomicU64,
    /// The casts that the runner will not start, with their numbers.
    returned: Mutex<Vec<(u64, Cast)>>,
    is_cut_off: watch::Sender<bool>,
    dropped: Arc<DroppedCasts>,
}

impl Backlog {
    pub(crate) fn finished(&self) -> u64 {
        self.finished.load(Relaxed)
    }

    /// Tells the runner to start no further cast.
    pub(crate) fn cut_off(&self) {
        self.is_cut_off.send_replace(true);
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        *self.is_cut_off.borrow()
    }

    pub(crate) async fn wait_for_cut_off(&self) {
        // The sender is in `self`.
        let _ = self.is_cut_off.subscribe().wait_for(|it| *it).await;
    }

    /// Takes the casts that a runner has left, in their order.
    pub(crate) fn take_returned(&self) -> Vec<Cast> {
        let mut returned = std::mem::take(&mut *self.returned.lock());
        returned.sort_unstable_by_key(|(number, _)| *number);
        returned.into_iter().map(|(_, cast)| cast).collect()
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.dropped.add(Cause::NoOwner, self.returned.lock().len());
    }
}

/// Creates a queue with a mailbox's limits for casts. Calls have a lower limit, because their
/// callers retry until they time out, whereas a queued call is handled however late.
pub(crate) fn channel(limits: &Limits, dropped: &Arc<DroppedCasts>) -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let backlog = Arc::new(Backlog {
        calls: AtomicUsize::new(0),
        casts: AtomicUsize::new(0),
        cast_bytes: AtomicUsize::new(0),
        accepted: AtomicU64::new(0),
        finished: AtomicU64::new(0),
        returned: Mutex::default(),
        is_cut_off: watch::Sender::new(false),
        dropped: Arc::clone(dropped),
    });
    let sender = Sender {
        sender,
        backlog: Arc::clone(&backlog),
        max_casts: limits.mailbox,
        max_bytes: limits.mailbox_bytes,
    };
    (sender, Receiver { receiver, backlog })
}

pub(crate) struct Sender {
    sender: mpsc::UnboundedSender<Queued>,
    pub(crate) backlog: Arc<Backlog>,
    max_casts: usize,
    max_bytes: usize,
}

impl Sender {
    /// Enqueues a request. If the queue is full, a caller retries, and a cast is dropped. If it is
    /// closed, a caller retries, and a cast is [returned](Backlog::take_returned).
    pub(crate) fn send(&self, request: SlotRequest) {
        let backlog = &self.backlog;
        let share = if request.from.is_some() {
            if backlog.calls.load(Relaxed) >= MAX_CALLS {
                return;
            }
            backlog.calls.fetch_add(1, Relaxed);
            Share::Call
        } else {
            let bytes = held(&request.key) + held(&request.request);
            // An empty queue accepts a cast of any size.
            let queued = backlog.cast_bytes.load(Relaxed);
            let exceeds_bytes = queued > 0 && queued + bytes > self.max_bytes;
            if exceeds_bytes || backlog.casts.load(Relaxed) >= self.max_casts {
                return backlog.dropped.add(Cause::Full, 1);
            }
            backlog.casts.fetch_add(1, Relaxed);
            backlog.cast_bytes.fetch_add(bytes, Relaxed);
            let number = backlog.accepted.fetch_add(1, Relaxed);
            Share::Cast { number, bytes }
        };
        let _ = self.sender.send(Queued {
            request,
            arrival: Instant::now(),
            backlog: Arc::clone(backlog),
            share: Some(share),
        });
    }
}

/// A request that has not started. It counts toward the queue's limits even once it is received.
/// Dropping it refuses a call, and [returns](Backlog::take_returned) a cast.
pub(crate) struct Queued {
    pub(crate) request: SlotRequest,
    pub(crate) arrival: Instant,
    backlog: Arc<Backlog>,
    share: Option<Share>,
}

/// What a request adds to its [`Backlog`].
enum Share {
    Call,
    Cast { number: u64, bytes: usize },
}

impl Queued {
    /// Stops counting this request toward the queue's limits.
    pub(crate) fn leave_queue(&mut self) {
        match self.share.take() {
            Some(Share::Call) => _ = self.backlog.calls.fetch_sub(1, Relaxed),
            Some(Share::Cast { bytes, .. }) => {
                self.backlog.casts.fetch_sub(1, Relaxed);
                self.backlog.cast_bytes.fetch_sub(bytes, Relaxed);
            }
            None => {}
        }
    }

    pub(crate) fn start(mut self) -> (SlotRequest, Unhandled) {
        self.leave_queue();
        let request = self.take_request();
        let backlog = request.from.is_none().then(|| Arc::clone(&self.backlog));
        (request, Unhandled(backlog))
    }

    fn take_request(&mut self) -> SlotRequest {
        let empty = Cast::new(Term::Integer(0), Term::Integer(0));
        std::mem::replace(&mut self.request, empty.into())
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let Some(Share::Cast { number, .. }) = self.share else {
            return self.leave_queue();
        };
        let SlotRequest { key, request, .. } = self.take_request();
        let cast = Cast { key, request };
        self.backlog.returned.lock().push((number, cast));
    }
}

/// Counts a cast as dropped, unless its handler finishes.
pub(crate) struct Unhandled(Option<Arc<Backlog>>);

impl Unhandled {
    pub(crate) fn disarm(mut self) {
        if let Some(backlog) = self.0.take() {
            backlog.finished.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for Unhandled {
    fn drop(&mut self) {
        if let Some(backlog) = &self.0 {
            backlog.dropped.add(Cause::Cancelled, 1);
        }
    }
}

pub(crate) struct Receiver {
    receiver: mpsc::UnboundedReceiver<Queued>,
    pub(crate) backlog: Arc<Backlog>,
}

impl Receiver {
    /// Returns the next request, or `None` once the queue is closed and empty.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn recv(&mut self) -> Option<Queued> {
        self.receiver.recv().await
    }

    /// Warns, at a limited rate for the whole ring, that a key's casts are falling behind.
    pub(crate) fn warn_of_backlog(&self, partition: u32) {
        let ring = &self.backlog.dropped.ring;
        if self.backlog.dropped.warnings.lock().is_due("backlog") {
            deferred_log::sync_scope(|| {
                warn!(
                    partition,
                    "the ring {ring} has a backlog: casts arrive faster than they are handled, so \
                     calls for their keys wait; use calls for backpressure, set \
                     Ring::concurrent_casts for a busy key, or raise Ring::max_running_casts for \
                     many slow ones"
                );
            });
        }
    }

    /// Warns, at a limited rate for the whole ring, that a call may have missed its caller's casts.
    pub(crate) fn warn_of_overtaking(&self, partition: u32, callee: &Name) {
        let ring = &self.backlog.dropped.ring;
        if self.backlog.dropped.warnings.lock().is_due("overtaking") {
            deferred_log::sync_scope(|| {
                warn!(
                    partition,
                    "calls to the ring {ring} overtake the casts of their key, because a cast \
                     waits for the ring {callee}, and may be deadlocked; see \
                     RingHandler::handle_cast"
                );
            });
        }
    }

    /// Refuses further requests.
    pub(crate) fn close(&mut self) {
        self.receiver.close();
    }

    /// Closes the queue, and drops its requests.
    pub(crate) fn discard(&mut self) {
        self.close();
        while self.receiver.try_recv().is_ok() {}
    }
}
