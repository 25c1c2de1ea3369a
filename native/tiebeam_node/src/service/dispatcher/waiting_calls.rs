//! The channel's calls that wait for a thread of a blocking method.
//!
//! Such a call stays encoded and has no task. It waits in the same queue as the method's remote
//! calls, with a [`Waiter`] as its waker. A call that returns wakes the next one, and its thread runs
//! that one after the reply, so a busy method needs no thread switch.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Wake;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::blocking;
use crate::service::channel::Channel;
use crate::util::sync::Mutex;

thread_local! {
    static OWNS_THREAD: Cell<bool> = const { Cell::new(false) };
    /// The call that this thread runs after the current one.
    static NEXT: Cell<Option<Box<dyn Job>>> = const { Cell::new(None) };
}

/// A call that has not started.
pub(crate) trait Job: Send {
    /// Decodes, runs and answers the call on this thread.
    fn run(self: Box<Self>);

    /// Starts the call as a task.
    fn spawn(self: Box<Self>);

    fn runtime(&self) -> &Handle;
}

/// Runs a call, and then the method's next ones for as long as any are waiting.
pub(crate) fn run(first: impl FnOnce()) {
    struct Guard;

    impl Drop for Guard {
        fn drop(&mut self) {
            OWNS_THREAD.set(false);
            hand_off();
        }
    }

    OWNS_THREAD.set(true);
    let _guard = Guard;
    first();
    while let Some(job) = NEXT.take() {
        // A reader batches its replies, which must not wait for the next call.
        if let Some(channel) = Channel::get() {
            channel.flush_batch();
        }
        job.run();
    }
}

/// Like [`run`], on a thread of the pool.
pub(crate) fn run_in_pool(job: Box<dyn Job>) {
    if blocking::is_pool_full() {
        return job.spawn();
    }
    let spawn = || blocking::spawn(job.runtime().clone(), || run(|| job.run()));
    // If the OS refuses the pool's first thread, Tokio queues the job and panics. The panic hook
    // logs that.
    let _ = catch_unwind(AssertUnwindSafe(spawn));
}

/// Whether the current call is inside [`run`], and so may block its thread.
pub(crate) fn owns_thread() -> bool {
    OWNS_THREAD.get()
}

/// Starts this thread's next call on another, so that it does not wait for a large reply.
pub(crate) fn hand_off() {
    if let Some(job) = NEXT.take() {
        run_in_pool(job);
    }
}

/// Holds a call until its method's queue wakes it.
pub(crate) struct Waiter {
    queue: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    job: Option<Box<dyn Job>>,
    /// Whether the call was woken or cancelled, either of which can precede [`Waiter::wait`].
    is_over: bool,
}

impl Waiter {
    pub(crate) fn new(queue: &Arc<Semaphore>) -> Arc<Self> {
        Arc::new(Self {
            queue: Arc::clone(queue),
            state: Mutex::default(),
        })
    }

    /// Leaves the call here, without blocking.
    pub(crate) fn wait(&self, job: Box<dyn Job>) {
        let mut state = self.state.lock();
        if state.is_over {
            drop(state);
            return self.start(job);
        }
        state.job = Some(job);
    }

    /// Drops the call if it still waits, which removes it from the queue in constant time.
    pub(crate) fn cancel(&self) {
        drop(self.take());
    }

    fn take(&self) -> Option<Box<dyn Job>> {
        let mut state = self.state.lock();
        state.is_over = true;
        state.job.take()
    }

    fn start(&self, job: Box<dyn Job>) {
        // A closed queue wakes all of its calls, only to refuse them. And a method that kept its
        // threads in a full pool would starve the others.
        if self.queue.is_closed() || blocking::is_pool_full() {
            job.spawn();
        } else if owns_thread() {
            hand_off();
            NEXT.set(Some(job));
        } else {
            run_in_pool(job);
        }
    }
}

impl Wake for Waiter {
    fn wake(self: Arc<Self>) {
        if let Some(job) = self.take() {
            self.start(job);
        }
    }
}
