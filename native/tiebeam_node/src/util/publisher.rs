//! Events for any number of subscribers.
//!
//! Tokio allocates the buffer of a broadcast channel as a whole, and most programs subscribe to few kinds of events. So each channel
//! is made for its first subscriber.

use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::broadcast::{Receiver, Sender, channel};

/// Publishes events. Subscriptions end when this is dropped.
#[derive(Debug)]
pub(crate) struct Publisher<T>(Arc<Channel<T>>);

/// Makes subscriptions to the events of a [`Publisher`].
#[derive(Debug)]
pub(crate) struct Subscriptions<T>(Weak<Channel<T>>);

#[derive(Debug)]
struct Channel<T> {
    /// The most events that are kept for a slow subscriber.
    most: usize,
    sender: OnceLock<Sender<T>>,
}

impl<T: Clone> Publisher<T> {
    /// Keeps at most so many events for a slow subscriber, who is told how many it missed.
    pub(crate) fn new(most: usize) -> Self {
        let sender = OnceLock::new();
        Self(Arc::new(Channel { most, sender }))
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        let sender = self.0.sender.get();
        sender.is_some_and(|sender| sender.receiver_count() > 0)
    }

    pub(crate) fn publish(&self, event: T) {
        if let Some(sender) = self.0.sender.get() {
            // An error means that all subscribers are gone.
            let _ = sender.send(event);
        }
    }

    pub(crate) fn subscriptions(&self) -> Subscriptions<T> {
        Subscriptions(Arc::downgrade(&self.0))
    }

    pub(crate) fn subscribe(&self) -> Receiver<T> {
        self.0.subscribe()
    }
}

impl<T: Clone> Subscriptions<T> {
    /// Subscribes. If the publisher is gone, the subscription ends at once.
    pub(crate) fn subscribe(&self) -> Receiver<T> {
        match self.0.upgrade() {
            Some(channel) => channel.subscribe(),
            None => channel(1).1,
        }
    }
}

impl<T> Clone for Subscriptions<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<T: Clone> Channel<T> {
    fn subscribe(&self) -> Receiver<T> {
        let sender = self.sender.get_or_init(|| Sender::new(self.most));
        sender.subscribe()
    }
}
