//! Runs the calls of a method that is not `async`.

use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::task::coop::unconstrained;
use tokio::task::{JoinHandle, block_in_place};

use super::timing::{Speed, Timing};
use super::waiting_calls::Waiter;
use crate::util::sync::user_stack_size;

/// Number of iterators of one method that may block at a time, unless it has more threads. Each
/// holds a scheduler's thread, and those are limited.
const BLOCKED_ITERATORS: usize = 64;

/// Maximum number of threads in the pool. Further work waits.
const POOL_SIZE: usize = 512;

/// Each running or queued job of the pool holds a clone.
static JOBS: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// A runtime of which only the blocking pool is used. The application's has smaller stacks.
static POOL: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("tiebeam-pool")
        .max_blocking_threads(POOL_SIZE)
        .thread_stack_size(user_stack_size())
        .build()
        .expect("a runtime without drivers or workers needs no OS resource")
});

/// Runs user code on a thread of the pool, in the context of the application's runtime.
pub(crate) fn spawn<T: Send + 'static>(
    runtime: Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let job = Arc::clone(&JOBS);
    POOL.spawn_blocking(move || {
        let _job = job;
        let _context = runtime.enter();
        work()
    })
}

pub(crate) fn is_pool_full() -> bool {
    Arc::strong_count(&JOBS) > POOL_SIZE
}

type Acquired = Result<OwnedSemaphorePermit, AcquireError>;

/// A call's position in the queue for its method's threads. Dropping it leaves the queue.
pub(crate) enum QueuePosition {
    Ready(Acquired),
    Queued(Pin<Box<dyn Future<Output = Acquired> + Send + Sync>>),
}

impl QueuePosition {
    /// Takes a free thread, or else has `waker` woken once there is one.
    fn poll(&mut self, waker: &Waker) {
        if let Self::Queued(thread) = self
            && let Poll::Ready(thread) = thread.as_mut().poll(&mut Context::from_waker(waker))
        {
            *self = Self::Ready(thread);
        }
    }

    fn is_queued(&self) -> bool {
        matches!(self, Self::Queued(_))
    }

    /// Waits for a free thread. Fails if the method refuses calls.
    pub(crate) async fn acquire(self) -> Acquired {
        match self {
            Self::Ready(thread) => thread,
            Self::Queued(thread) => thread.await,
        }
    }
}

/// The threads of one method. A call that is a task goes to the pool, unless the recent ones were
/// quick. If such a call blocks after all, its scheduler is replaced as for any process.
pub(crate) struct Threads {
    free: Arc<Semaphore>,
    pub(crate) iterators: Arc<Semaphore>,
    /// Covers only the calls that are tasks.
    timing: Timing,
}

impl Threads {
    pub(crate) fn new(count: usize) -> Arc<Self> {
        Arc::new(Self {
            free: Arc::new(Semaphore::new(count)),
            iterators: Arc::new(Semaphore::new(count.max(BLOCKED_ITERATORS))),
            timing: Timing::default(),
        })
    }

    /// Queues a call on arrival, so that neither its decoding nor its task can change the order.
    pub(crate) fn enqueue(&self) -> QueuePosition {
        if let Ok(thread) = Arc::clone(&self.free).try_acquire_owned() {
            return QueuePosition::Ready(Ok(thread));
        }
        // The semaphore is fair from the first poll on, which the cooperative budget could skip.
        let thread = unconstrained(Arc::clone(&self.free).acquire_owned());
        let mut position = QueuePosition::Queued(Box::pin(thread));
        position.poll(Waker::noop());
        position
    }

    /// Lets a call wait without a task. Returns `None` if it need not wait.
    pub(crate) fn waiter(&self, position: &mut QueuePosition) -> Option<Arc<Waiter>> {
        let waiter = position.is_queued().then(|| Waiter::new(&self.free))?;
        position.poll(&Waker::from(Arc::clone(&waiter)));
        position.is_queued().then_some(waiter)
    }

    /// Whether a task may use [`Threads::run_inline`].
    pub(crate) fn is_quick(&self) -> bool {
        self.timing.speed() == Speed::Quick
    }

    pub(crate) fn run_inline<T>(&self, call: impl FnOnce() -> T) -> T {
        block_in_place(|| self.timing.time_without_preemption(call))
    }

    /// Runs a call in the pool. Returns `None` if it was not started.
    pub(crate) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let call = move || self.timing.time_without_preemption(call);
        match spawn(Handle::current(), call).await {
            Ok(result) => Some(result),
            Err(error) => resume_unwind(error.try_into_panic().ok()?),
        }
    }

    /// Refuses the calls that wait for a thread.
    pub(crate) fn close(&self) {
        self.free.close();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn calls_are_served_in_order_of_arrival() {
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
