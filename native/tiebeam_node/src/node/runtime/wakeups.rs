//! Defers wakeups until a connection's reader has delivered everything that it has read.
//!
//! Processes and the reader run on different threads. A process woken for the first of many
//! messages consumes it before the reader decodes the next, and sleeps again. Each message then
//! incurs a context switch, which costs more than the message itself.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

thread_local! {
    /// The tasks to wake at the end of [`batch`]; `None` outside of it.
    static HELD: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs a function, and only then wakes the [`batched`] futures that it has made ready. The
/// function must not wait for them.
pub(crate) fn batch<T>(function: impl FnOnce() -> T) -> T {
    /// Wakes the tasks, even after a panic.
    struct Release;

    impl Drop for Release {
        fn drop(&mut self) {
            HELD.take().into_iter().flatten().for_each(Waker::wake);
        }
    }

    let outer = HELD.replace(Some(Vec::new()));
    debug_assert!(outer.is_none(), "calls to `batch` must not nest");
    let _release = Release;
    function()
}

/// Awaits a future whose wakeup may be deferred by [`batch`]. Each poll allocates.
pub(crate) async fn batched<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        let waker = Waker::from(Arc::new(BatchedWaker(context.waker().clone())));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

struct BatchedWaker(Waker);

impl Wake for BatchedWaker {
    fn wake(self: Arc<Self>) {
        let hold = |held: &RefCell<Option<Vec<Waker>>>| {
            let mut held = held.borrow_mut();
            held.as_mut().map(|held| held.push(self.0.clone()))
        };
        // `try_with` fails during thread teardown.
        if HELD.try_with(hold).ok().flatten().is_none() {
            self.0.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::mpsc;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs a test while a task waits on a mailbox. The test receives the mailbox, and a function
    /// that returns the task's wakeup count.
    fn with_waiting_task(test: impl FnOnce(mpsc::UnboundedSender<u8>, &dyn Fn() -> usize)) {
        let (mailbox, mut receiver) = mpsc::unbounded_channel();
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        let mut waiting = pin!(batched(receiver.recv()));
        let polled = waiting.as_mut().poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        test(mailbox, &|| task.0.load(Ordering::Relaxed));
    }

    #[test]
    fn wakeups_are_batched_per_read() {
        with_waiting_task(|mailbox, wakeups| {
            batch(|| {
                (0..100).for_each(|message| mailbox.send(message).unwrap());
                assert_eq!(wakeups(), 0);
            });
            assert_eq!(wakeups(), 1);
        });
    }

    #[test]
    fn cross_thread_message_wakes_immediately() {
        with_waiting_task(|mailbox, wakeups| {
            batch(|| {
                std::thread::scope(|scope| drop(scope.spawn(|| mailbox.send(1).unwrap())));
                assert_eq!(wakeups(), 1);
            });
        });
    }

    #[test]
    fn reader_panic_loses_no_wakeup() {
        with_waiting_task(|mailbox, wakeups| {
            let read = || {
                mailbox.send(1).unwrap();
                std::panic::resume_unwind(Box::new(()));
            };
            assert!(catch_unwind(AssertUnwindSafe(|| batch::<()>(read))).is_err());
            assert_eq!(wakeups(), 1);
        });
    }
}
