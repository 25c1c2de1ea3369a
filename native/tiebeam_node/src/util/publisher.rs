//! Lazily allocated broadcast channels.
//!
//! Tokio allocates a broadcast channel's buffer up front, and most applications subscribe to only a
//! few event types, so each channel is created on first subscription.
//!
//! Tokio also wakes every waiting receiver for every event, on the sender's thread. A
//! [`Subscription`] therefore waits outside the channel. Its events are buffered immediately, but
//! if there are many subscribers, another thread wakes them.
//!
//! Tokio leaves a lagging receiver at the oldest event of a full buffer, so it lags again if one
//! more event arrives while it rereads the state. A [`Receiver`] then skips ahead.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::broadcast::{self, Sender};
use tokio::task::coop::consume_budget;

use crate::util::stream::Source;

/// Maximum number of subscribers that the publisher wakes itself, at about a microsecond each.
const MAX_DIRECT: usize = 32;

/// Buffer space that a receiver frees when it lags again, as a multiple of the events since its
/// last lag. Few rereads then suffice, and a subscriber that needs every event still loses few.
const HEADROOM_FACTOR: u64 = 4;

/// Publishes events. Dropping it closes all subscriptions.
#[derive(Debug)]
pub(crate) struct Publisher<T>(Arc<Channel<T>>);

/// A weak handle for subscribing to a [`Publisher`].
#[derive(Debug)]
pub(crate) struct Subscriptions<T>(Weak<Channel<T>>);

/// Receives the events of a [`Publisher`], like a broadcast receiver.
#[derive(Debug)]
pub(crate) struct Subscription<T> {
    receiver: Receiver<T>,
    wakeups: Arc<Wakeups>,
}

/// A broadcast receiver that catches up after lagging.
#[derive(Debug)]
pub(crate) struct Receiver<T> {
    events: broadcast::Receiver<T>,
    /// If the last result was a lag, the number of buffered events that were skipped with it.
    headroom: Option<u64>,
}

#[derive(Debug)]
struct Channel<T> {
    /// Maximum number of events buffered for a slow subscriber.
    capacity: usize,
    sender: OnceLock<Sender<T>>,
    wakeups: Arc<Wakeups>,
}

#[derive(Debug, Default)]
struct Wakeups {
    waiting: Notify,
    /// Number of events for which the other thread has yet to wake the subscribers.
    pending: AtomicUsize,
}

impl<T: Clone> Publisher<T> {
    /// Creates a publisher that buffers up to `capacity` events. A lagging subscriber receives the
    /// number of events that it missed.
    pub(crate) fn new(capacity: usize) -> Self {
        Self(Arc::new(Channel {
            capacity,
            sender: OnceLock::new(),
            wakeups: Arc::default(),
        }))
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        let sender = self.0.sender.get();
        sender.is_some_and(|sender| sender.receiver_count() > 0)
    }

    pub(crate) fn publish(&self, event: T) {
        // An error means that all subscribers are gone.
        if let Some(sender) = self.0.sender.get()
            && let Ok(subscribers) = sender.send(event)
        {
            self.0.wakeups.wake(subscribers);
        }
    }

    pub(crate) fn subscriptions(&self) -> Subscriptions<T> {
        Subscriptions(Arc::downgrade(&self.0))
    }

    /// Returns a plain receiver, which the publisher always wakes itself.
    pub(crate) fn subscribe(&self) -> Receiver<T> {
        self.0.subscribe()
    }
}

impl<T: Clone> Subscriptions<T> {
    /// Subscribes. If the publisher was dropped, the subscription is already closed.
    pub(crate) fn subscribe(&self) -> Subscription<T> {
        let (receiver, wakeups) = match self.0.upgrade() {
            Some(channel) => (channel.subscribe(), Arc::clone(&channel.wakeups)),
            None => (Receiver::closed(), Arc::default()),
        };
        Subscription { receiver, wakeups }
    }
}

impl<T> Clone for Subscriptions<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<T: Clone> Receiver<T> {
    fn new(events: broadcast::Receiver<T>) -> Self {
        Self {
            events,
            headroom: None,
        }
    }

    /// Returns a receiver without a publisher.
    pub(crate) fn closed() -> Self {
        Self::new(broadcast::channel(1).1)
    }

    pub(crate) fn try_recv(&mut self) -> Result<T, TryRecvError> {
        match self.events.try_recv() {
            Err(TryRecvError::Lagged(count)) => Err(TryRecvError::Lagged(self.lagged(count))),
            result => {
                self.headroom = None;
                result
            }
        }
    }

    /// Receives the next event. This is cancel safe.
    pub(crate) async fn recv(&mut self) -> Result<T, RecvError> {
        match self.events.recv().await {
            Err(RecvError::Lagged(count)) => Err(RecvError::Lagged(self.lagged(count))),
            result => {
                self.headroom = None;
                result
            }
        }
    }

    /// Handles a lag of `count` events, and returns the total missed. The first lag keeps the whole
    /// buffer. Each further one in a row skips enough of it to make room for the events that arrive
    /// while the subscriber handles a lag.
    fn lagged(&mut self, count: u64) -> u64 {
        let arrived = self.headroom.map_or(0, |headroom| headroom + count);
        let wanted = arrived.saturating_mul(HEADROOM_FACTOR);
        let wanted = wanted.min(self.events.len() as u64);
        let mut skipped = 0;
        while skipped < wanted {
            match self.events.try_recv() {
                Ok(_) => skipped += 1,
                Err(TryRecvError::Lagged(more)) => skipped += more,
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        self.headroom = Some(skipped);
        count + skipped
    }
}

impl<T: Clone> Subscription<T> {
    pub(crate) fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.receiver.try_recv()
    }

    /// Receives the next event. This is cancel safe.
    pub(crate) async fn recv(&mut self) -> Result<T, RecvError> {
        consume_budget().await;
        loop {
            // The future is notified of all wake-ups after its creation.
            let woken = pin!(self.wakeups.waiting.notified());
            match self.receiver.try_recv() {
                Ok(event) => return Ok(event),
                Err(TryRecvError::Lagged(count)) => return Err(RecvError::Lagged(count)),
                Err(TryRecvError::Closed) => return Err(RecvError::Closed),
                Err(TryRecvError::Empty) => woken.await,
            }
        }
    }
}

/// Yields each event, or the number of events that the subscriber has missed.
impl<T: Clone + Send + 'static> Source for Subscription<T> {
    type Item = Result<T, u64>;

    async fn recv(&mut self) -> Option<Self::Item> {
        match Self::recv(self).await {
            Ok(event) => Some(Ok(event)),
            Err(RecvError::Lagged(count)) => Some(Err(count)),
            Err(RecvError::Closed) => None,
        }
    }
}

impl<T: Clone> Channel<T> {
    fn subscribe(&self) -> Receiver<T> {
        let sender = self.sender.get_or_init(|| Sender::new(self.capacity));
        Receiver::new(sender.subscribe())
    }
}

impl<T> Drop for Channel<T> {
    fn drop(&mut self) {
        drop(self.sender.take());
        self.wakeups.waiting.notify_waiters();
    }
}

impl Wakeups {
    fn wake(self: &Arc<Self>, subscribers: usize) {
        let runtime = (subscribers > MAX_DIRECT).then(Handle::try_current);
        let Some(Ok(runtime)) = runtime else {
            return self.waiting.notify_waiters();
        };
        if self.pending.fetch_add(1, Ordering::SeqCst) == 0 {
            let wakeups = Arc::clone(self);
            runtime.spawn_blocking(move || wakeups.wake_pending());
        }
    }

    /// Wakes the subscribers until no event is pending. One round covers all events so far.
    fn wake_pending(&self) {
        let mut pending = self.pending.load(Ordering::SeqCst);
        while pending > 0 {
            self.waiting.notify_waiters();
            pending = self.pending.fetch_sub(pending, Ordering::SeqCst) - pending;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Wake, Waker};
    use std::thread::{self, ThreadId};

    use tokio::sync::mpsc;

    use super::*;

    /// Reports the thread that wakes it.
    struct Reporter(mpsc::UnboundedSender<ThreadId>);

    impl Wake for Reporter {
        fn wake(self: Arc<Self>) {
            self.0.send(thread::current().id()).unwrap();
        }
    }

    const CAPACITY: u64 = 1024;

    /// Overflows the buffer by three events, and publishes `churn` more after each lag. Returns the
    /// lags before the first event, and checks that all other events arrive.
    async fn lags(
        publisher: &Publisher<u64>,
        churn: u64,
        mut recv: impl AsyncFnMut() -> Result<u64, RecvError>,
    ) -> Vec<u64> {
        let mut published = CAPACITY + 3;
        (0..published).for_each(|event| publisher.publish(event));
        let mut lags = Vec::new();
        let first = loop {
            match recv().await {
                Err(RecvError::Lagged(count)) => lags.push(count),
                event => break event.unwrap(),
            }
            assert!(lags.len() < 10, "never catches up: {lags:?}");
            (published..published + churn).for_each(|event| publisher.publish(event));
            published += churn;
        };
        assert_eq!(first, lags.iter().sum::<u64>());
        for event in first + 1..published {
            assert_eq!(recv().await, Ok(event));
        }
        lags
    }

    #[tokio::test]
    async fn lagging_subscriber_catches_up_and_keeps_most_events() {
        let publisher = Publisher::new(CAPACITY as usize);
        let mut subscription = publisher.subscriptions().subscribe();
        let expected = [
            (0, vec![3]),
            (1, vec![3, 5]),
            (20, vec![3, 100]),
            (CAPACITY, vec![3, 2 * CAPACITY]),
            (0, vec![3]),
        ];
        for (churn, expected) in &expected {
            let recv = async || subscription.recv().await;
            assert_eq!(lags(&publisher, *churn, recv).await, *expected);
        }
        let mut receiver = publisher.subscribe();
        for (churn, expected) in &expected {
            let recv = async || receiver.recv().await;
            assert_eq!(lags(&publisher, *churn, recv).await, *expected);
        }
    }

    #[tokio::test]
    async fn publisher_wakes_only_few_subscribers_itself() {
        for count in [MAX_DIRECT, MAX_DIRECT + 1] {
            let publisher = Publisher::new(4);
            let subscribe = |_| publisher.subscriptions().subscribe();
            let mut subscriptions: Vec<_> = (0..count).map(subscribe).collect();
            let (sender, mut threads) = mpsc::unbounded_channel();
            let waker = Waker::from(Arc::new(Reporter(sender)));
            for event in 0..3 {
                let mut receiving = pin!(tokio::task::unconstrained(subscriptions[0].recv()));
                let polled = receiving.as_mut().poll(&mut Context::from_waker(&waker));
                assert!(polled.is_pending());
                publisher.publish(event);
                let is_direct = threads.recv().await == Some(thread::current().id());
                assert_eq!(is_direct, count == MAX_DIRECT);
                assert_eq!(receiving.await, Ok(event));
            }
            assert_eq!(subscriptions[1].try_recv(), Ok(0));
            let (closed, ()) = tokio::join!(subscriptions[0].recv(), async { drop(publisher) });
            assert_eq!(closed, Err(RecvError::Closed));
        }
    }
}
