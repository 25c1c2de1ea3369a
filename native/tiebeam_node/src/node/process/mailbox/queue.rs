//! The queue behind the mailbox of a task.
//!
//! Tokio's channel allocates 32 slots up front, which is more than all the rest of an idle server.
//! This one allocates on demand, and shrinks when its receiver waits.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use tokio::task::coop;

use crate::node::runtime::wakeups;
use crate::util::sync::Mutex;

/// The slots that an idle queue keeps, so that an exchange of requests and replies does not
/// allocate.
const IDLE_CAPACITY: usize = 4;

/// Creates an unbounded queue.
pub(super) fn new<T>() -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Mutex::new(Shared {
        items: VecDeque::new(),
        waker: None,
        is_closed: false,
    }));
    let receiver = Receiver {
        shared: Arc::clone(&shared),
        batch: VecDeque::new(),
    };
    (Sender(shared), receiver)
}

#[derive(Debug)]
struct Shared<T> {
    items: VecDeque<T>,
    /// The receiver's task, if it waits.
    waker: Option<Waker>,
    /// Whether the receiver was dropped.
    is_closed: bool,
}

impl<T> Shared<T> {
    /// Takes the first item, and moves any others to the empty `batch`.
    fn take(&mut self, batch: &mut VecDeque<T>) -> Option<T> {
        let first = self.items.pop_front()?;
        if !self.items.is_empty() {
            mem::swap(&mut self.items, batch);
        }
        Some(first)
    }
}

#[derive(Debug)]
pub(super) struct Sender<T>(Arc<Mutex<Shared<T>>>);

impl<T> Sender<T> {
    /// Enqueues an item, or drops it if the receiver is gone.
    pub(super) fn send(&self, item: T) {
        let mut shared = self.0.lock();
        if shared.is_closed {
            return;
        }
        shared.items.push_back(item);
        let waker = shared.waker.take();
        drop(shared);
        if let Some(waker) = waker {
            wakeups::wake(waker);
        }
    }
}

/// The receiving end. Dropping it drops the queued items.
#[derive(Debug)]
pub(crate) struct Receiver<T> {
    shared: Arc<Mutex<Shared<T>>>,
    /// Items that precede the shared ones. A busy receiver contends for the lock once per batch.
    batch: VecDeque<T>,
}

impl<T> Receiver<T> {
    pub(crate) fn try_recv(&mut self) -> Option<T> {
        let next = self.batch.pop_front();
        next.or_else(|| self.shared.lock().take(&mut self.batch))
    }

    /// Polls for the next item. It counts towards Tokio's cooperative budget, so that a process
    /// with a backlog yields.
    pub(crate) fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<T> {
        let budget = ready!(coop::poll_proceed(context));
        let item = match self.batch.pop_front() {
            Some(item) => item,
            None => ready!(self.poll_shared(context)),
        };
        budget.made_progress();
        Poll::Ready(item)
    }

    fn poll_shared(&mut self, context: &Context<'_>) -> Poll<T> {
        let mut shared = self.shared.lock();
        if let Some(item) = shared.take(&mut self.batch) {
            return Poll::Ready(item);
        }
        let waker = shared.waker.replace(context.waker().clone());
        let is_large = shared.items.capacity() > IDLE_CAPACITY;
        let spare = is_large.then(|| mem::take(&mut shared.items));
        drop(shared);
        drop((waker, spare, mem::take(&mut self.batch)));
        Poll::Pending
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut shared = self.shared.lock();
        shared.is_closed = true;
        // A destructor may send to this queue, so it must run without the lock.
        let _rest = (mem::take(&mut shared.items), shared.waker.take());
        drop(shared);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    impl<T> Receiver<T> {
        pub(crate) async fn recv(&mut self) -> T {
            poll_fn(|context| self.poll_recv(context)).await
        }
    }

    #[tokio::test]
    async fn keeps_the_order_of_each_sender() {
        const EACH: usize = 20_000;
        let (sender, mut receiver) = new();
        let sender = Arc::new(sender);
        for thread in 0..3 {
            let sender = Arc::clone(&sender);
            std::thread::spawn(move || (0..EACH).for_each(|n| sender.send((thread, n))));
        }
        let mut next = [0; 3];
        for round in 0..3 * EACH {
            let queued = (round % 7 == 0).then(|| receiver.try_recv()).flatten();
            let (thread, n): (usize, _) = match queued {
                Some(item) => item,
                None => receiver.recv().await,
            };
            assert_eq!(n, next[thread]);
            next[thread] += 1;
        }
        assert_eq!(receiver.try_recv(), None);
    }

    #[test]
    fn shrinks_after_a_burst() {
        let (sender, mut receiver) = new();
        for _ in 0..2 {
            (0..1_000).for_each(|n| sender.send(n));
            receiver.try_recv().unwrap();
        }
        let mut context = Context::from_waker(Waker::noop());
        while receiver.poll_recv(&mut context).is_ready() {}
        let capacity = receiver.batch.capacity() + receiver.shared.lock().items.capacity();
        assert!(capacity <= IDLE_CAPACITY, "{capacity} slots");
    }

    #[test]
    fn holds_nothing_without_its_receiver() {
        let (sender, mut receiver) = new();
        let item = Arc::new(());
        (0..3).for_each(|_| sender.send(Arc::clone(&item)));
        receiver.try_recv().unwrap();
        sender.send(Arc::clone(&item));
        drop(receiver);
        sender.send(Arc::clone(&item));
        assert_eq!(Arc::strong_count(&item), 1);
    }

    #[tokio::test]
    async fn backlog_lets_other_tasks_run() {
        let (sender, mut receiver) = new();
        (0..1_000).for_each(|n| sender.send(n));
        let other = tokio::spawn(async {});
        while receiver.recv().await < 999 {}
        assert!(other.is_finished());
    }
}
