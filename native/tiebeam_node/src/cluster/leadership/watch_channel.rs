//! The channel that carries a watch's key changes from the driver to a handle.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use crate::cluster::leadership::kv::KvChange;

/// Maximum number of changes buffered for a slow handle. Beyond that, it gets a count of missed
/// changes.
const MAX_CHANGES: usize = 1024;

/// The driver's end of the channel.
pub(in crate::cluster) struct Sender {
    changes: mpsc::Sender<KvChange>,
    missed: Arc<AtomicU64>,
    strict: bool,
}

/// The handle's end of the channel.
pub(in crate::cluster) struct Receiver {
    changes: mpsc::Receiver<KvChange>,
    /// Number of changes dropped since the last `Missed` was received.
    missed: Arc<AtomicU64>,
}

/// Creates a channel. When full, a `strict` channel closes instead of dropping changes.
pub(in crate::cluster) fn channel(strict: bool) -> (Sender, Receiver) {
    // The extra slot is for the `Missed` marker.
    let (sender, changes) = mpsc::channel(MAX_CHANGES + 1);
    let missed = Arc::default();
    let sender = Sender {
        changes: sender,
        missed: Arc::clone(&missed),
        strict,
    };
    (sender, Receiver { changes, missed })
}

impl Sender {
    /// Sends a change, or drops it if the channel is full. Returns false if the watch is closed.
    ///
    /// One marker covers all changes dropped until the handle receives it. Nothing is queued behind
    /// it, because the handle then rereads the keys and a queued change would be stale.
    #[must_use]
    pub(in crate::cluster) fn send(&self, change: KvChange) -> bool {
        let marked = self.missed.load(Ordering::Acquire) > 0;
        if !marked && self.changes.capacity() > 1 {
            return self.changes.try_send(change).is_ok();
        }
        if self.strict || self.changes.is_closed() {
            return false;
        }
        // The handle may have just consumed the marker, in which case it needs a new one.
        let marked = self.missed.fetch_add(1, Ordering::AcqRel) > 0;
        marked || self.changes.try_send(KvChange::Missed(0)).is_ok()
    }

    pub(in crate::cluster) fn is_closed(&self) -> bool {
        self.changes.is_closed()
    }

    pub(in crate::cluster) fn is_strict(&self) -> bool {
        self.strict
    }
}

impl Receiver {
    /// Receives the next change, or `None` once the watch is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::cluster) async fn recv(&mut self) -> Option<KvChange> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    pub(in crate::cluster) fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<KvChange>> {
        let change = ready!(self.changes.poll_recv(cx));
        Poll::Ready(change.map(|change| self.counted(change)))
    }

    /// Returns the next queued change without waiting.
    pub(in crate::cluster) fn try_recv(&mut self) -> Result<KvChange, TryRecvError> {
        let change = self.changes.try_recv()?;
        Ok(self.counted(change))
    }

    pub(in crate::cluster) fn close(&mut self) {
        self.changes.close();
    }

    /// Fills in a marker's count of dropped changes.
    fn counted(&self, change: KvChange) -> KvChange {
        match change {
            KvChange::Missed(_) => KvChange::Missed(self.missed.swap(0, Ordering::AcqRel)),
            change => change,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(revision: u64) -> KvChange {
        KvChange::new(b"k".to_vec(), None, revision)
    }

    #[test]
    fn lagging_watcher_gets_missed_count_immediately() {
        let (sender, mut receiver) = channel(false);
        let max = MAX_CHANGES as u64;
        for revision in 0..max + 5 {
            assert!(sender.send(change(revision)));
        }
        for revision in 0..max {
            assert_eq!(receiver.try_recv(), Ok(change(revision)));
        }
        // The channel has capacity again, but changes after the marker must be newer than all that
        // it covers.
        for revision in 0..max + 5 {
            assert!(sender.send(change(revision)));
        }
        assert_eq!(receiver.try_recv(), Ok(KvChange::Missed(max + 10)));
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Empty));
        assert!(sender.send(change(7)));
        assert_eq!(receiver.try_recv(), Ok(change(7)));
        drop(receiver);
        assert!(!sender.send(change(8)));
    }

    #[test]
    fn strict_channel_drops_nothing() {
        let (sender, mut receiver) = channel(true);
        let mut sent = 0;
        while sender.send(change(sent)) {
            sent += 1;
        }
        drop(sender);
        for revision in 0..sent {
            assert_eq!(receiver.try_recv(), Ok(change(revision)));
        }
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Disconnected));
    }
}
