//! Lazily allocated broadcast channels.
//!
//! Tokio allocates a broadcast channel's buffer up front, and most applications subscribe to only a
//! few event types, so each channel is created on first subscription.

use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::broadcast::{Receiver, Sender, channel};

/// Publishes events. Dropping it closes all subscriptions.
#[derive(Debug)]
pub(crate) struct Publisher<T>(Arc<Channel<T>>);

/// A weak handle for subscribing to a [`Publisher`].
#[derive(Debug)]
pub(crate) struct Subscriptions<T>(Weak<Channel<T>>);

#[derive(Debug)]
struct Channel<T> {
    /// Maximum number of events buffered for a slow subscriber.
    capacity: usize,
    sender: OnceLock<Sender<T>>,
}

impl<T: Clone> Publisher<T> {
    /// Creates a publisher that buffers up to `capacity` events. A lagging subscriber receives the
    /// number of events that it missed.
    pub(crate) fn new(capacity: usize) -> Self {
        let sender = OnceLock::new();
        Self(Arc::new(Channel { capacity, sender }))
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
    /// Subscribes. If the publisher was dropped, the receiver is already closed.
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
        let sender = self.sender.get_or_init(|| Sender::new(self.capacity));
        sender.subscribe()
    }
}
