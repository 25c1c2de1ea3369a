//! Runs the calls of a method that is not `async`.

use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::task::coop::unconstrained;
use tokio::task::{JoinHandle, block_in_place};

use super::readers;
use super::timing::Timing;
use crate::util::sync::user_stack_size;

/// Number of iterators of one method that may block at a time, unless it has more threads. Each
/// holds a scheduler's thread, and those are limited.
const BLOCKED_ITERATORS: usize = 64;

/// A runtime of which only the blocking pool is used. The application's has smaller stacks.
static POOL: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("tiebeam-pool")
        .thread_stack_size(user_stack_size())
        .build()
        .expect("a runtime without drivers or workers needs no OS resource")
});

/// Runs user code on a thread of the pool, in the context of the application's runtime.
pub(super) fn spawn<T: Send + 'static>(
    runtime: Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    POOL.spawn_blocking(move || {
        let _context = runtime.enter();
        work()
    })
}

type Acquired = Result<OwnedSemaphorePermit, AcquireError>;

/// A call's position in the queue for its method's threads. Dropping it leaves the queue.
pub(super) enum Ticket {
    Ready(Acquired),
    Queued(Pin<Box<dyn Future<Output = Acquired> + Send + Sync>>),
}

impl Ticket {
    /// Waits for a free thread. Fails if the method refuses calls.
    pub(super) async fn acquire(self) -> Acquired {
        match self {
            Self::Ready(thread) => thread,
            Self::Queued(thread) => thread.await,
        }
    }
}

/// The threads of one method. A call runs on the thread that has read it, if it can start at once.
/// Calls on a scheduler go to the pool, unless the recent ones were quick. If such a call blocks
/// after all, its scheduler is replaced as for any process.
pub(super) struct Threads {
    free: Arc<Semaphore>,
    pub(super) iterators: Arc<Semaphore>,
    timing: Timing,
}

impl Threads {
    pub(super) fn new(count: usize) -> Arc<Self> {
        Arc::new(Self {
            free: Arc::new(Semaphore::new(count)),
            iterators: Arc::new(Semaphore::new(count.max(BLOCKED_ITERATORS))),
            timing: Timing::default(),
        })
    }

    /// Queues a call on arrival, so that neither its decoding nor its task can change the order.
    pub(super) fn enqueue(&self) -> Ticket {
        if let Ok(thread) = Arc::clone(&self.free).try_acquire_owned() {
            return Ticket::Ready(Ok(thread));
        }
        // The semaphore is fair from the first poll on, which the cooperative budget could skip.
        let mut thread = Box::pin(unconstrained(Arc::clone(&self.free).acquire_owned()));
        match thread
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(thread) => Ticket::Ready(thread),
            Poll::Pending => Ticket::Queued(thread),
        }
    }

    /// Prepares this thread for [`Threads::run_inline`]. Returns `false` if other calls need it.
    pub(super) fn prepare_inline(&self) -> bool {
        self.timing.is_quick() || readers::step_down()
    }

    pub(super) fn run_inline<T>(&self, call: impl FnOnce() -> T) -> T {
        block_in_place(|| self.timing.time(call))
    }

    /// Runs a call in the pool. Returns `None` if it was not started.
    pub(super) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        match spawn(Handle::current(), move || self.timing.time(call)).await {
            Ok(result) => Some(result),
            Err(error) => resume_unwind(error.try_into_panic().ok()?),
        }
    }

    /// Refuses the calls that wait for a thread.
    pub(super) fn close(&self) {
        self.free.close();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn tickets_are_served_in_order_of_arrival() {
        let threads = Threads::new(1);
        let [first, cancelled, second, third] = std::array::from_fn(|_| threads.enqueue());
        let mut third = Box::pin(third.acquire());
        drop((cancelled, first));
        assert!(third.as_mut().now_or_never().is_none());
        assert!(second.acquire().now_or_never().unwrap().is_ok());
        assert!(third.now_or_never().unwrap().is_ok());
    }

    #[tokio::test]
    async fn pool_uses_timers_of_application() {
        let sleep = || Handle::current().block_on(tokio::time::sleep(Duration::from_millis(1)));
        assert_eq!(Threads::new(1).run(sleep).await, Some(()));
    }
}
