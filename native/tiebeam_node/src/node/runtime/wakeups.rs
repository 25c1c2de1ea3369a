//! Defers wakeups until a connection's reader has delivered everything that it has read.
//!
//! Processes and the reader run on different threads. A process woken for the first of many
//! messages consumes it before the reader decodes the next, and sleeps again. Each message then
//! incurs a context switch, which costs more than the message itself.

use std::cell::RefCell;
use std::task::Waker;

thread_local! {
    /// The tasks to wake at the end of [`batch`]; `None` outside of it.
    static HELD: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs a function, and only then wakes the tasks that it has passed to [`wake`]. The function
/// must not wait for them.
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

/// Wakes a task, at the end of the [`batch`] if this thread is in one.
pub(crate) fn wake(waker: Waker) {
    let mut waker = Some(waker);
    // `try_with` fails during thread teardown.
    let _ = HELD.try_with(|held| {
        if let Some(held) = &mut *held.borrow_mut() {
            held.extend(waker.take());
        }
    });
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake};

    use super::*;
    use crate::node::process::mailbox::{Item, Mailbox};
    use crate::setup::Limits;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs a test while a task waits on a mailbox. The test receives a function that sends to
    /// it, and one that returns the task's wakeup count.
    fn with_waiting_task(test: impl FnOnce(&(dyn Fn() + Sync), &dyn Fn() -> usize)) {
        let (mailbox, mut receiver) = Mailbox::task(&Limits::default());
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        let polled = receiver.poll_recv(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        let send = || assert!(mailbox.push(Item::Killed).is_ok());
        test(&send, &|| task.0.load(Ordering::Relaxed));
    }

    #[test]
    fn wakeups_are_batched_per_read() {
        with_waiting_task(|send, wakeups| {
            batch(|| {
                (0..100).for_each(|_| send());
                assert_eq!(wakeups(), 0);
            });
            assert_eq!(wakeups(), 1);
        });
    }

    #[test]
    fn cross_thread_message_wakes_immediately() {
        with_waiting_task(|send, wakeups| {
            batch(|| {
                std::thread::scope(|scope| drop(scope.spawn(send)));
                assert_eq!(wakeups(), 1);
            });
        });
    }

    #[test]
    fn reader_panic_loses_no_wakeup() {
        with_waiting_task(|send, wakeups| {
            let read = || {
                send();
                std::panic::resume_unwind(Box::new(()));
            };
            assert!(catch_unwind(AssertUnwindSafe(|| batch::<()>(read))).is_err());
            assert_eq!(wakeups(), 1);
        });
    }
}
