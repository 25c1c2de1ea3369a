//! Local topic subscriptions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tiebeam_wire::{Binary, Term};
use tokio::sync::mpsc;

use crate::setup::Limits;
use crate::util::deferred_log;
use crate::util::log::error;
use crate::util::stream::impl_stream;
use crate::util::sync::Mutex;

#[derive(Debug)]
pub(super) struct Topics {
    /// Each topic's subscribers by ID. `None` once the pubsub has stopped.
    subscribers: Mutex<Option<HashMap<Binary, BTreeMap<u64, Subscriber>>>>,
    next_id: AtomicU64,
    limits: Limits,
}

#[derive(Debug)]
struct Subscriber {
    /// Carries each message with its size. `None` once the queue has overflowed.
    messages: Option<mpsc::UnboundedSender<(Term, usize)>>,
    usage: Arc<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    len: AtomicUsize,
    bytes: AtomicUsize,
    missed: AtomicU64,
}

/// A topic subscription, created by [`PubSub::subscribe`](super::PubSub::subscribe). Dropping it
/// unsubscribes.
///
/// It queues as much as a process's mailbox: see [`Limits::mailbox`] and [`Limits::mailbox_bytes`].
/// A message beyond that ends the subscription, and is logged.
#[derive(Debug)]
pub struct Subscription {
    topic: Binary,
    id: u64,
    topics: Arc<Topics>,
    messages: mpsc::UnboundedReceiver<(Term, usize)>,
    usage: Arc<Usage>,
}

impl Subscription {
    /// Returns the next message. After the last one, returns `None` if the node has stopped or the
    /// queue has overflowed; [`Subscription::missed`] tells which.
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future loses no messages.
    pub async fn recv(&mut self) -> Option<Term> {
        std::future::poll_fn(|cx| self.poll_recv(cx)).await
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<Term>> {
        let message = ready!(self.messages.poll_recv(cx)).map(|(message, bytes)| {
            self.usage.len.fetch_sub(1, Ordering::Relaxed);
            self.usage.bytes.fetch_sub(bytes, Ordering::Relaxed);
            message
        });
        Poll::Ready(message)
    }

    /// Returns the number of messages missed since the last call, because the queue has overflowed.
    /// Subscribe again in that case, and reload whatever depends on every message.
    pub fn missed(&self) -> u64 {
        self.usage.missed.swap(0, Ordering::Relaxed)
    }
}

impl_stream!(Subscription => Term);

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(topics) = &mut *self.topics.subscribers.lock()
            && let Some(subscribers) = topics.get_mut(&self.topic)
        {
            subscribers.remove(&self.id);
            if subscribers.is_empty() {
                topics.remove(&self.topic);
            }
        }
    }
}

impl Subscriber {
    /// Enqueues a message, or counts it as missed. Returns whether the queue has just overflowed.
    fn deliver(&mut self, message: &Term, bytes: usize, limits: &Limits) -> bool {
        let len = self.usage.len.load(Ordering::Relaxed);
        let queued = self.usage.bytes.load(Ordering::Relaxed);
        match &self.messages {
            Some(messages) if limits.fits_mailbox(len, queued, bytes) => {
                self.usage.len.fetch_add(1, Ordering::Relaxed);
                self.usage.bytes.fetch_add(bytes, Ordering::Relaxed);
                // A subscription is removed before its receiver is dropped.
                let _ = messages.send((message.clone(), bytes));
                false
            }
            _ => {
                self.usage.missed.fetch_add(1, Ordering::Relaxed);
                self.messages.take().is_some()
            }
        }
    }
}

impl Topics {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            subscribers: Mutex::new(Some(HashMap::new())),
            next_id: AtomicU64::new(0),
            limits,
        })
    }

    pub(super) fn subscribe(self: &Arc<Self>, topic: &str) -> Subscription {
        let (sender, messages) = mpsc::unbounded_channel();
        let topic = Binary::from(topic);
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let usage = Arc::<Usage>::default();
        // If the pubsub has stopped, the sender is dropped here, and the subscription yields
        // nothing.
        if let Some(topics) = &mut *self.subscribers.lock() {
            let subscriber = Subscriber {
                messages: Some(sender),
                usage: Arc::clone(&usage),
            };
            topics
                .entry(topic.clone())
                .or_default()
                .insert(id, subscriber);
        }
        Subscription {
            topic,
            id,
            topics: Arc::clone(self),
            messages,
            usage,
        }
    }

    /// Delivers a message to all subscribers of a topic, without waiting. As in a mailbox, `bytes`
    /// is 0 for a local message.
    pub(super) fn dispatch(&self, topic: &Binary, message: &Term, bytes: usize) {
        let mut topics = self.subscribers.lock();
        let subscribers = topics.as_mut().and_then(|topics| topics.get_mut(topic));
        for subscriber in subscribers.into_iter().flat_map(BTreeMap::values_mut) {
            if subscriber.deliver(message, bytes, &self.limits) {
                let topic = String::from_utf8_lossy(topic);
                // The server needs the lock that is held here.
                deferred_log::sync_scope(|| {
                    error!(
                        %topic,
                        "ended a subscription whose queue is full; read it faster, or raise \
                         Limits::mailbox and Limits::mailbox_bytes"
                    );
                });
            }
        }
    }

    /// Closes all subscriptions. Queued messages can still be read.
    pub(super) fn close(&self) {
        *self.subscribers.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn overflow_ends_only_the_slow_subscription() {
        let limits = Limits {
            mailbox: 100,
            mailbox_bytes: 1000,
            ..Limits::default()
        };
        for (bytes, capacity) in [(0, 100), (100, 10)] {
            let topics = Topics::new(limits.clone());
            let (mut slow, mut fast) = (topics.subscribe("prices"), topics.subscribe("prices"));
            let topic = Binary::from("prices");
            for price in 0..capacity + 5 {
                topics.dispatch(&topic, &Term::from(price), bytes);
                assert_eq!(fast.recv().await, Some(Term::from(price)));
            }
            for price in 0..capacity {
                assert_eq!(slow.recv().await, Some(Term::from(price)));
            }
            assert_eq!(slow.recv().await, None);
            assert_eq!((slow.missed(), slow.missed(), fast.missed()), (5, 0, 0));
        }
    }

    #[tokio::test]
    async fn close_keeps_queued_messages() {
        let topics = Topics::new(Limits::default());
        let mut prices = topics.subscribe("prices");
        for price in 0..20_000 {
            topics.dispatch(&Binary::from("prices"), &Term::from(price), 100);
        }
        topics.close();
        for price in 0..20_000 {
            assert_eq!(prices.recv().await, Some(Term::from(price)));
        }
        assert_eq!((prices.recv().await, prices.missed()), (None, 0));
        assert_eq!(topics.subscribe("prices").recv().await, None);
    }

    #[test]
    fn last_unsubscribe_removes_topic() {
        let topics = Topics::new(Limits::default());
        let (one, two) = (topics.subscribe("prices"), topics.subscribe("prices"));
        drop(one);
        assert_eq!(topics.subscribers.lock().as_ref().unwrap().len(), 1);
        drop(two);
        assert!(topics.subscribers.lock().as_ref().unwrap().is_empty());
    }
}
