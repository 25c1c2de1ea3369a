//! Local topic subscriptions.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tiebeam_wire::{Binary, Term};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::util::deferred_log;
use crate::util::log::warn;
use crate::util::stream::impl_stream;
use crate::util::sync::Mutex;

/// Maximum number of queued messages per subscriber. Further messages are dropped; see
/// [`Subscription::missed`].
pub const MAX_WAITING: usize = 10_000;

/// Subscriptions by topic. `None` once the pubsub has stopped.
#[derive(Debug)]
pub(super) struct Topics(Mutex<Option<HashMap<Binary, Vec<Subscriber>>>>);

#[derive(Debug)]
struct Subscriber {
    messages: mpsc::Sender<Term>,
    missed: Arc<AtomicU64>,
}

/// A topic subscription, created by [`PubSub::subscribe`](super::PubSub::subscribe). Dropping it
/// unsubscribes.
#[derive(Debug)]
pub struct Subscription {
    topic: Binary,
    topics: Arc<Topics>,
    messages: mpsc::Receiver<Term>,
    missed: Arc<AtomicU64>,
}

impl Subscription {
    /// Returns the next message, or `None` once the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future loses no messages.
    pub async fn recv(&mut self) -> Option<Term> {
        self.messages.recv().await
    }

    /// Returns the number of messages dropped since the last call, because [`MAX_WAITING`] were
    /// already queued. An application that depends on every message should then reload its state.
    pub fn missed(&self) -> u64 {
        self.missed.swap(0, Ordering::Relaxed)
    }
}

impl_stream!(Subscription.messages => Term);

impl Drop for Subscription {
    fn drop(&mut self) {
        self.messages.close();
        if let Some(topics) = &mut *self.topics.0.lock()
            && let Some(subscribers) = topics.get_mut(&self.topic)
        {
            subscribers.retain(|subscriber| !subscriber.messages.is_closed());
            if subscribers.is_empty() {
                topics.remove(&self.topic);
            }
        }
    }
}

impl Topics {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(HashMap::new()))))
    }

    pub(super) fn subscribe(self: &Arc<Self>, topic: &str) -> Subscription {
        let (sender, messages) = mpsc::channel(MAX_WAITING);
        let (topic, missed) = (Binary::from(topic), Arc::new(AtomicU64::new(0)));
        // If the pubsub has stopped, the sender is dropped here, and the subscription yields
        // nothing.
        if let Some(topics) = &mut *self.0.lock() {
            let subscriber = Subscriber {
                messages: sender,
                missed: Arc::clone(&missed),
            };
            topics.entry(topic.clone()).or_default().push(subscriber);
        }
        Subscription {
            topic,
            topics: Arc::clone(self),
            messages,
            missed,
        }
    }

    /// Delivers a message to all subscribers of a topic, without waiting.
    pub(super) fn dispatch(&self, topic: &Binary, message: &Term) {
        let topics = self.0.lock();
        let subscribers = topics.as_ref().and_then(|topics| topics.get(topic));
        for subscriber in subscribers.into_iter().flatten() {
            if let Err(TrySendError::Full(_)) = subscriber.messages.try_send(message.clone())
                && subscriber.missed.fetch_add(1, Ordering::Relaxed) == 0
            {
                let topic = String::from_utf8_lossy(topic);
                // The server needs the lock that is held here.
                deferred_log::sync_scope(|| {
                    warn!(%topic, "subscriber queue full ({MAX_WAITING}), dropping messages");
                });
            }
        }
    }

    /// Closes all subscriptions. Queued messages can still be read.
    pub(super) fn close(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_subscriber_lags_without_blocking() {
        let topics = Topics::new();
        let (mut slow, mut fast) = (topics.subscribe("prices"), topics.subscribe("prices"));
        let topic = Binary::from("prices");
        for price in 0..MAX_WAITING as u64 + 5 {
            topics.dispatch(&topic, &Term::from(price));
            assert_eq!(fast.recv().await, Some(Term::from(price)));
        }
        assert_eq!((slow.missed(), slow.missed(), fast.missed()), (5, 0, 0));
        assert_eq!(slow.recv().await, Some(Term::from(0)));
        drop(fast);
        topics.close();
        let mut read = 1;
        while slow.recv().await.is_some() {
            read += 1;
        }
        assert_eq!(read, MAX_WAITING);
        assert_eq!(topics.subscribe("prices").recv().await, None);
    }

    #[test]
    fn last_unsubscribe_removes_topic() {
        let topics = Topics::new();
        let (one, two) = (topics.subscribe("prices"), topics.subscribe("prices"));
        drop(one);
        assert_eq!(topics.0.lock().as_ref().unwrap().len(), 1);
        drop(two);
        assert!(topics.0.lock().as_ref().unwrap().is_empty());
    }
}
