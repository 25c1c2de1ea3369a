//! The request queue of a slot, and the log of the casts that it delays or drops.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, mpsc};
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
pub(super) enum Cause {
    Full,
    Stopped,
    Backlog,
}

/// A participant's dropped casts that have not been logged yet.
pub(super) struct DroppedCasts {
    ring: Name,
    counts: Mutex<BTreeMap<Cause, usize>>,
    added: Notify,
    warnings: Mutex<LogThrottle>,
}

impl DroppedCasts {
    pub(super) fn new(ring: Name) -> Arc<Self> {
        Arc::new(Self {
            ring,
            counts: Mutex::default(),
            added: Notify::new(),
            warnings: Mutex::default(),
        })
    }

    pub(super) fn add(&self, cause: Cause) {
        *self.counts.lock().entry(cause).or_default() += 1;
        self.added.notify_one();
    }

    pub(super) async fn log(self: Arc<Self>) -> Infallible {
        loop {
            self.added.notified().await;
            sleep(LOG_DELAY).await;
            self.flush();
        }
    }

    pub(super) fn flush(&self) {
        let counts = std::mem::take(&mut *self.counts.lock());
        for (cause, count) in counts {
            let cause = match cause {
                Cause::Full => {
                    "their partition's queue is full; use calls for backpressure, or raise \
                     Limits::mailbox and Limits::mailbox_bytes"
                }
                Cause::Stopped => "their partition moved or failed; a call would wait for it",
                Cause::Backlog => {
                    "their partition moved or failed before it had handled them; raise \
                     Ring::release_timeout, or set Ring::concurrent_casts if their order does not \
                     matter"
                }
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

/// The sizes of a queue.
#[derive(Default)]
struct Usage {
    calls: AtomicUsize,
    casts: AtomicUsize,
    cast_bytes: AtomicUsize,
}

/// Creates a queue with a mailbox's limits for casts. Calls have a lower limit, because their
/// callers retry until they time out, whereas a queued call is handled however late.
pub(super) fn channel(limits: &Limits, dropped: &Arc<DroppedCasts>) -> (Sender, Receiver) {
    let ((sender, receiver), usage) = (mpsc::unbounded_channel(), Arc::<Usage>::default());
    let sender = Sender {
        sender,
        usage: Arc::clone(&usage),
        dropped: Arc::clone(dropped),
        max_casts: limits.mailbox,
        max_bytes: limits.mailbox_bytes,
    };
    let dropped = Arc::clone(dropped);
    (sender, Receiver { receiver, dropped })
}

pub(super) struct Sender {
    sender: mpsc::UnboundedSender<Queued>,
    usage: Arc<Usage>,
    dropped: Arc<DroppedCasts>,
    max_casts: usize,
    max_bytes: usize,
}

impl Sender {
    /// Enqueues a request. If the queue is full or closed, a caller retries, and a cast is dropped.
    pub(super) fn send(&self, request: SlotRequest) {
        let (usage, mut bytes, mut unhandled) = (&self.usage, 0, Unhandled(None));
        if request.from.is_some() {
            if usage.calls.load(Relaxed) >= MAX_CALLS {
                return;
            }
            usage.calls.fetch_add(1, Relaxed);
        } else if self.sender.is_closed() {
            return self.dropped.add(Cause::Stopped);
        } else {
            bytes = held(&request.key) + held(&request.request);
            // An empty queue accepts a cast of any size.
            let queued = usage.cast_bytes.load(Relaxed);
            let exceeds_bytes = queued > 0 && queued + bytes > self.max_bytes;
            if exceeds_bytes || usage.casts.load(Relaxed) >= self.max_casts {
                return self.dropped.add(Cause::Full);
            }
            usage.casts.fetch_add(1, Relaxed);
            usage.cast_bytes.fetch_add(bytes, Relaxed);
            unhandled = Unhandled(Some(Arc::clone(&self.dropped)));
        }
        let share = Share {
            usage: Arc::clone(usage),
            cast_bytes: request.from.is_none().then_some(bytes),
        };
        let _ = self.sender.send(Queued {
            request,
            arrival: Instant::now(),
            share: Some(share),
            unhandled,
        });
    }
}

/// A request that has not started. It counts toward the queue's limits even once it is received.
pub(super) struct Queued {
    pub(super) request: SlotRequest,
    pub(super) arrival: Instant,
    share: Option<Share>,
    unhandled: Unhandled,
}

impl Queued {
    /// Stops counting this request toward the queue's limits.
    pub(super) fn leave_queue(&mut self) {
        self.share = None;
    }

    pub(super) fn start(self) -> (SlotRequest, Unhandled) {
        (self.request, self.unhandled)
    }
}

/// One request's share of a queue's [`Usage`].
struct Share {
    usage: Arc<Usage>,
    /// `None` for a call.
    cast_bytes: Option<usize>,
}

impl Drop for Share {
    fn drop(&mut self) {
        if let Some(bytes) = self.cast_bytes {
            self.usage.casts.fetch_sub(1, Relaxed);
            self.usage.cast_bytes.fetch_sub(bytes, Relaxed);
        } else {
            self.usage.calls.fetch_sub(1, Relaxed);
        }
    }
}

/// Counts a cast as dropped, unless its handler finishes.
pub(super) struct Unhandled(Option<Arc<DroppedCasts>>);

impl Unhandled {
    pub(super) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for Unhandled {
    fn drop(&mut self) {
        if let Some(dropped) = &self.0 {
            dropped.add(Cause::Backlog);
        }
    }
}

pub(super) struct Receiver {
    receiver: mpsc::UnboundedReceiver<Queued>,
    dropped: Arc<DroppedCasts>,
}

impl Receiver {
    /// Returns the next request, or `None` once the queue is closed and empty.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn recv(&mut self) -> Option<Queued> {
        self.receiver.recv().await
    }

    /// Warns, at a limited rate for the whole ring, that a key's casts are falling behind.
    pub(super) fn warn_of_backlog(&self, partition: u32) {
        let ring = &self.dropped.ring;
        if self.dropped.warnings.lock().is_due("backlog") {
            deferred_log::sync_scope(|| {
                warn!(
                    partition,
                    "the ring {ring} has a backlog: casts for one key arrive faster than they are \
                     handled, so its calls wait, and a move or stop may drop casts; set \
                     Ring::concurrent_casts if their order does not matter, or use calls for \
                     backpressure"
                );
            });
        }
    }

    /// Warns, at a limited rate for the whole ring, that a call may have missed its caller's casts.
    pub(super) fn warn_of_overtaking(&self, partition: u32, callee: &Name) {
        let ring = &self.dropped.ring;
        if self.dropped.warnings.lock().is_due("overtaking") {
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
    pub(super) fn close(&mut self) {
        self.receiver.close();
    }

    /// Closes the queue, and drops its requests.
    pub(super) fn discard(&mut self) {
        self.close();
        while self.receiver.try_recv().is_ok() {}
    }
}
