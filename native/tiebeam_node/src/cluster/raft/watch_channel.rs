//! The channel that carries the key changes of a prefix from the driver to all of its watchers.
//!
//! The driver appends a change once, whatever the number of receivers, and each receiver reads from
//! its own position. A change is available as soon as it is sent, and therefore before any later
//! reply. Only waking the receivers that wait is separate work, which the driver does in slices.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use tokio::sync::mpsc::error::TryRecvError;
use tokio::task::coop;

use crate::cluster::raft::kv::KvChange;
use crate::util::sync::Mutex;

/// Number of changes buffered for a slow receiver. Beyond that, it may get a count of missed
/// changes.
const MAX_CHANGES: usize = 1024;

/// Maximum size of a buffer with more changes, in bytes. Many receivers share the CPU and fall
/// behind together, so each adds [`MAX_CHANGES`] up to this size.
const MAX_SHARED_BYTES: usize = 16 * 1024 * 1024;

/// Overhead counted per change, in bytes.
const OVERHEAD: usize = 128;

/// What happens when a receiver lags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overflow {
    /// It misses changes, and gets their count.
    Skip,
    /// The channel closes.
    Close,
}

/// The driver's end of the channel.
pub(in crate::cluster) struct Sender {
    buffer: Arc<Mutex<Buffer>>,
    overflow: Overflow,
    next_receiver: u64,
}

/// A handle's end of the channel.
pub(in crate::cluster) struct Receiver {
    buffer: Arc<Mutex<Buffer>>,
    id: u64,
    overflow: Overflow,
    /// The position of the next change. `None` once closed.
    position: Option<u64>,
    /// The position at which it was last found to wait.
    waits_at: Option<u64>,
    /// If the buffer has left it behind: where that was, and its remaining changes from there.
    before_gap: Option<(u64, Arc<[Arc<KvChange>]>)>,
}

/// The changes that a receiver has yet to read. Positions count all changes ever sent.
#[derive(Default)]
struct Buffer {
    slots: VecDeque<Slot>,
    /// The position of the first slot.
    start: u64,
    bytes: usize,
    receivers: usize,
    /// The number of receivers that have read every change.
    up_to_date: usize,
    /// The receivers that the buffer has left behind, by position.
    laggards: BTreeMap<u64, Laggards>,
    /// Waiting receivers, by position and ID.
    sleepers: BTreeMap<(u64, u64), Waker>,
    is_closed: bool,
}

struct Slot {
    change: Arc<KvChange>,
    /// The number of receivers for which this is the next change.
    receivers: usize,
}

/// Receivers that were at the same position when the buffer overflowed.
struct Laggards {
    /// The changes that they get before the gap.
    changes: Arc<[Arc<KvChange>]>,
    receivers: usize,
}

impl Buffer {
    fn end(&self) -> u64 {
        self.start + self.slots.len() as u64
    }

    /// The number of receivers at a position that is not before `start`.
    fn receivers_at(&mut self, position: u64) -> &mut usize {
        match self.slots.get_mut((position - self.start) as usize) {
            Some(slot) => &mut slot.receivers,
            None => &mut self.up_to_date,
        }
    }

    fn get(&self, position: u64) -> Option<&Arc<KvChange>> {
        let slot = self.slots.get(position.checked_sub(self.start)? as usize)?;
        Some(&slot.change)
    }

    /// Moves a receiver past the change at `position`.
    fn advance(&mut self, position: &mut u64) {
        *self.receivers_at(*position) -= 1;
        *position += 1;
        *self.receivers_at(*position) += 1;
        self.trim();
    }

    /// Frees the changes that all receivers have read.
    fn trim(&mut self) {
        while self.slots.front().is_some_and(|slot| slot.receivers == 0) {
            if let Some(slot) = self.slots.pop_front() {
                self.start += 1;
                self.bytes -= slot.change.bytes() + OVERHEAD;
            }
        }
        if self.slots.is_empty() {
            self.slots.shrink_to(MAX_CHANGES);
        }
    }

    fn is_overflowing(&self) -> bool {
        let length = self.slots.len();
        length > MAX_CHANGES
            && (length > MAX_CHANGES * self.receivers || self.bytes > MAX_SHARED_BYTES)
    }

    /// Leaves the slowest receivers behind.
    fn evict(&mut self) {
        let next = self.slots.iter().take(MAX_CHANGES);
        let laggards = Laggards {
            changes: next.map(|slot| Arc::clone(&slot.change)).collect(),
            receivers: std::mem::take(self.receivers_at(self.start)),
        };
        self.laggards.insert(self.start, laggards);
        self.trim();
    }

    /// Removes a receiver from the laggards at `position`, and returns their changes.
    fn leave_laggards(&mut self, position: u64) -> Option<Arc<[Arc<KvChange>]>> {
        let laggards = self.laggards.get_mut(&position)?;
        let changes = Arc::clone(&laggards.changes);
        laggards.receivers -= 1;
        if laggards.receivers == 0 {
            self.laggards.remove(&position);
        }
        Some(changes)
    }
}

impl Sender {
    pub(in crate::cluster) fn new(overflow: Overflow) -> Self {
        Self {
            buffer: Arc::default(),
            overflow,
            next_receiver: 0,
        }
    }

    /// Adds a receiver of the later changes.
    pub(in crate::cluster) fn subscribe(&mut self) -> Receiver {
        let mut buffer = self.buffer.lock();
        buffer.receivers += 1;
        buffer.up_to_date += 1;
        self.next_receiver += 1;
        Receiver {
            buffer: Arc::clone(&self.buffer),
            id: self.next_receiver,
            overflow: self.overflow,
            position: Some(buffer.end()),
            waits_at: None,
            before_gap: None,
        }
    }

    /// Sends a change without waking the receivers. Returns false if the channel must close.
    #[must_use]
    pub(in crate::cluster) fn send(&self, change: KvChange) -> bool {
        let mut buffer = self.buffer.lock();
        buffer.bytes += change.bytes() + OVERHEAD;
        let slot = Slot {
            change: Arc::new(change),
            receivers: std::mem::take(&mut buffer.up_to_date),
        };
        buffer.slots.push_back(slot);
        buffer.trim();
        while buffer.is_overflowing() {
            buffer.evict();
            if self.overflow == Overflow::Close {
                return false;
            }
        }
        buffer.receivers > 0
    }

    /// Wakes up to `limit` receivers that have a change to read. Returns their number.
    pub(in crate::cluster) fn wake(&self, limit: usize) -> usize {
        let mut wakers = Vec::new();
        let mut buffer = self.buffer.lock();
        let end = buffer.end();
        while wakers.len() < limit
            && let Some(sleeper) = buffer.sleepers.first_entry()
            && sleeper.key().0 < end
        {
            wakers.push(sleeper.remove());
        }
        drop(buffer);
        let woken = wakers.len();
        wakers.into_iter().for_each(Waker::wake);
        woken
    }

    pub(in crate::cluster) fn receivers(&self) -> usize {
        self.buffer.lock().receivers
    }

    pub(in crate::cluster) fn overflow(&self) -> Overflow {
        self.overflow
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        let mut buffer = self.buffer.lock();
        buffer.is_closed = true;
        let sleepers = std::mem::take(&mut buffer.sleepers);
        drop(buffer);
        sleepers.into_values().for_each(Waker::wake);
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
        let budget = ready!(coop::poll_proceed(cx));
        let change = match self.next(Some(cx.waker())) {
            Err(TryRecvError::Empty) => return Poll::Pending,
            result => result.ok(),
        };
        budget.made_progress();
        Poll::Ready(change)
    }

    /// Returns the next queued change without waiting.
    pub(in crate::cluster) fn try_recv(&mut self) -> Result<KvChange, TryRecvError> {
        self.next(None)
    }

    /// Takes the next change. If there is none, `waker` is woken for it.
    ///
    /// One marker covers all changes dropped until the handle receives it. Nothing is queued behind
    /// it, because the handle then rereads the keys and a queued change would be stale.
    fn next(&mut self, waker: Option<&Waker>) -> Result<KvChange, TryRecvError> {
        let Some(position) = &mut self.position else {
            return Err(TryRecvError::Disconnected);
        };
        let mut buffer = self.buffer.lock();
        if let Some(at) = self.waits_at.take_if(|at| *at < buffer.end()) {
            buffer.sleepers.remove(&(at, self.id));
        }
        if *position < buffer.start && self.before_gap.is_none() {
            let changes = buffer.leave_laggards(*position).unwrap_or_default();
            self.before_gap = Some((*position, changes));
        }
        if let Some((start, changes)) = &self.before_gap {
            if let Some(change) = changes.get((*position - start) as usize) {
                *position += 1;
                return Ok(KvChange::clone(change));
            }
            if self.overflow == Overflow::Close {
                return Err(TryRecvError::Disconnected);
            }
            let missed = buffer.end() - *position;
            *position = buffer.end();
            buffer.up_to_date += 1;
            self.before_gap = None;
            return Ok(KvChange::Missed(missed));
        }
        if let Some(change) = buffer.get(*position).cloned() {
            buffer.advance(position);
            drop(buffer);
            return Ok(Arc::unwrap_or_clone(change));
        }
        if buffer.is_closed {
            return Err(TryRecvError::Disconnected);
        }
        if let Some(waker) = waker {
            buffer.sleepers.insert((*position, self.id), waker.clone());
            self.waits_at = Some(*position);
        }
        Err(TryRecvError::Empty)
    }

    /// Discards the queued changes up to `revision`. A new receiver can get some that the core
    /// applied before it saw the request.
    pub(in crate::cluster) fn skip_through(&mut self, revision: u64) {
        let mut buffer = self.buffer.lock();
        while let Some(position) = &mut self.position
            && (buffer.get(*position)).is_some_and(|change| change.revision() <= Some(revision))
        {
            buffer.advance(position);
        }
    }

    pub(in crate::cluster) fn close(&mut self) {
        let Some(position) = self.position.take() else {
            return;
        };
        let mut buffer = self.buffer.lock();
        buffer.receivers -= 1;
        if let Some(at) = self.waits_at {
            buffer.sleepers.remove(&(at, self.id));
        }
        if self.before_gap.is_some() {
            return;
        }
        if position < buffer.start {
            buffer.leave_laggards(position);
        } else {
            *buffer.receivers_at(position) -= 1;
            buffer.trim();
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use tiebeam_core::raft::fsm::Stored;

    use super::*;

    fn channel(overflow: Overflow) -> (Sender, Receiver) {
        let mut sender = Sender::new(overflow);
        let receiver = sender.subscribe();
        (sender, receiver)
    }

    fn drain(receiver: &mut Receiver) -> Vec<KvChange> {
        std::iter::from_fn(|| receiver.try_recv().ok()).collect()
    }

    fn change(revision: u64) -> KvChange {
        KvChange::new(b"k".to_vec(), None, revision)
    }

    #[test]
    fn lagging_watcher_gets_missed_count_immediately() {
        let (sender, mut receiver) = channel(Overflow::Skip);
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
        let (sender, mut receiver) = channel(Overflow::Close);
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

    #[test]
    fn only_lagging_receivers_miss_changes() {
        let (mut sender, mut prompt) = channel(Overflow::Skip);
        let [mut idle, mut late, dropped] = [(); 3].map(|()| sender.subscribe());
        let (max, sent) = (MAX_CHANGES as u64, 5 * MAX_CHANGES as u64);
        for revision in 0..sent {
            assert!(sender.send(change(revision)));
            assert_eq!(drain(&mut prompt), [change(revision)]);
            // Four receivers share a buffer for four.
            if revision == 3 * max {
                assert!(drain(&mut late).into_iter().eq((0..=revision).map(change)));
            }
        }
        let before_gap = (0..max).map(change).chain([KvChange::Missed(sent - max)]);
        assert!(drain(&mut idle).into_iter().eq(before_gap));
        assert!(
            drain(&mut late)
                .into_iter()
                .eq((3 * max + 1..sent).map(change))
        );
        drop(dropped);
        let buffer = sender.buffer.lock();
        assert_eq!((buffer.bytes, buffer.laggards.len()), (0, 0));
        assert_eq!((buffer.receivers, buffer.up_to_date), (3, 3));
    }

    #[test]
    fn shared_buffer_is_bounded_in_bytes() {
        let mut sender = Sender::new(Overflow::Skip);
        let mut receivers: Vec<_> = (0..100).map(|_| sender.subscribe()).collect();
        let value: Arc<[u8]> = vec![0; 8 * 1024].into();
        for revision in 0..5000 {
            let value = Arc::clone(&value);
            let stored = Some(Stored { revision, value });
            assert!(sender.send(KvChange::new(Vec::new(), stored, revision)));
            assert!(sender.buffer.lock().bytes <= MAX_SHARED_BYTES);
        }
        assert_eq!(Arc::strong_count(&value), 1 + MAX_CHANGES);
        let missed = KvChange::Missed(5000 - MAX_CHANGES as u64);
        assert_eq!(drain(&mut receivers[0]).last(), Some(&missed));
    }

    #[test]
    fn new_receiver_skips_changes_up_to_its_revision() {
        let (sender, mut receiver) = channel(Overflow::Skip);
        (1..=3).for_each(|revision| assert!(sender.send(change(revision))));
        receiver.skip_through(2);
        assert_eq!(drain(&mut receiver), [change(3)]);
    }

    #[derive(Default)]
    struct Wakeups(AtomicUsize);

    impl Wake for Wakeups {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn change_is_readable_before_its_receivers_are_woken() {
        let wakeups = Arc::new(Wakeups::default());
        let waker = Waker::from(Arc::clone(&wakeups));
        let cx = &mut Context::from_waker(&waker);
        let mut sender = Sender::new(Overflow::Skip);
        let mut receivers: Vec<_> = (0..10).map(|_| sender.subscribe()).collect();
        for receiver in &mut receivers {
            assert!(receiver.poll_recv(cx).is_pending() && receiver.poll_recv(cx).is_pending());
        }
        assert_eq!(sender.wake(10), 0);
        assert!(sender.send(change(1)));
        assert_eq!(receivers[9].poll_recv(cx), Poll::Ready(Some(change(1))));
        assert!(receivers[9].poll_recv(cx).is_pending());
        assert_eq!([(); 3].map(|()| sender.wake(5)), [5, 4, 0]);
        drop(sender);
        assert_eq!(wakeups.0.load(Ordering::Relaxed), 10);
        assert_eq!(drain(&mut receivers[0]), [change(1)]);
        assert_eq!(receivers[0].poll_recv(cx), Poll::Ready(None));
    }
}
