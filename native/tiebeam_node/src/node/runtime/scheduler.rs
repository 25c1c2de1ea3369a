//! Schedulers: the threads that run processes, one per CPU. A scheduler that is stuck in a process
//! is replaced, so a process that blocks its thread delays only itself.
//!
//! Processes cannot be preempted, but all schedulers share one run queue. While tasks are queued, a
//! *watchdog* checks every few milliseconds for schedulers that are still running the same task as
//! at its last check. It starts replacements, and the blocked schedulers exit once their task
//! returns. The watchdog sleeps while the schedulers are idle.
//!
//! If the replacements block too, their number doubles each time. A burst of blocking tasks thus
//! leaves the queue in logarithmic time.
//!
//! `test/scheduler` compiles this file against Shuttle, to check that no wakeup is lost.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_task::Runnable;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::run_queue::{Lane, RunQueue};
use crate::util::deferred_log;
use crate::util::log::{error, warn};
use crate::util::panic::log_panic;
use crate::util::paused_clock::Pacer;
use crate::util::sync::{Condvar, Mutex, MutexGuard, ThreadBuilder, user_stack_size};

/// A task that runs user code. Dropping it cancels the task, at its next `await` if it is running.
pub(crate) type Work<T> = async_task::Task<T>;

/// How long a process may hold its thread before queued tasks get another: longer than most polls,
/// but too short for a person to notice.
const BLOCKING_THRESHOLD: Duration = Duration::from_millis(10);

/// Maximum number of blocked threads, matching Tokio's blocking thread limit. Beyond it, processes
/// have to wait.
const MAX_BLOCKED: usize = 512;

/// A source of events on which one idle scheduler sleeps, so that it can run the tasks that they
/// wake without a thread switch.
pub(crate) trait Poller: Send {
    /// Blocks until there is an event, and handles it. Returns `false` to be uninstalled.
    fn poll(&mut self) -> bool;
}

/// The schedulers of a node. Clones share them.
#[derive(Clone)]
pub(crate) struct Schedulers(Arc<Shared>);

struct Shared {
    /// The runtime whose context processes run in.
    runtime: Handle,
    /// Base number of schedulers, excluding blocked ones.
    count: usize,
    queue: Mutex<Queue>,
    /// Wakes a scheduler when a task is queued.
    work: Condvar,
    wake_watchdog: Condvar,
}

#[derive(Default)]
struct Queue {
    waiting: RunQueue<Runnable>,
    /// The active (not replaced) schedulers, each with its current turn number while it runs a
    /// task.
    schedulers: BTreeMap<u64, Option<u64>>,
    /// Total number of schedulers started.
    started: u64,
    /// Total number of turns (task polls).
    turns: u64,
    /// Number of idle schedulers.
    idle: usize,
    /// Whether an idle scheduler was notified and has not woken yet.
    notified: bool,
    /// Number of replaced schedulers that are still blocked.
    blocked: usize,
    /// Number of schedulers replaced in each of the last two checks. Temporarily raises the
    /// capacity.
    replaced: [usize; 2],
    /// Whether the watchdog is asleep.
    watch_sleeps: bool,
    /// The last thread spawn error. The watchdog logs it, because the application's logger may
    /// itself use this queue.
    refused: Option<io::Error>,
    /// Whether a poller is installed.
    has_poller: bool,
    /// That poller, unless a scheduler is using it.
    poller: Option<Box<dyn Poller>>,
    /// Holds back a paused clock while tasks are waiting or running.
    pacer: Pacer,
    closed: bool,
}

/// The thread to wake after unlocking the queue. If woken earlier, it would only block on the lock.
#[must_use]
enum WakeTarget {
    None,
    Scheduler,
    Watch,
}

thread_local! {
    /// The address of the queue that this thread serves, if it is a scheduler.
    static QUEUE: Cell<usize> = const { Cell::new(0) };
    static WOKEN: Cell<u64> = const { Cell::new(0) };
}

/// Total number of tasks that the current thread has made runnable.
pub(crate) fn tasks_woken() -> u64 {
    WOKEN.get()
}

/// Runs a function that may block, such as dropping a driver that owns a Tokio runtime. On a
/// scheduler, Tokio would otherwise panic, because the driver's runtime would block inside the
/// application's.
pub(crate) fn may_block<T>(function: impl FnOnce() -> T) -> T {
    match QUEUE.get() {
        // `block_in_place` panics on the thread of a current-thread runtime, which is never a
        // scheduler.
        0 => function(),
        _ => block_in_place(function),
    }
}

impl Schedulers {
    /// Starts the watchdog and one scheduler. More schedulers start on demand.
    pub(crate) fn start(runtime: Handle, count: usize) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            runtime,
            count,
            queue: Mutex::default(),
            work: Condvar::new(),
            wake_watchdog: Condvar::new(),
        });
        shared.start(&mut shared.queue())?;
        let watch = Arc::clone(&shared);
        let thread = ThreadBuilder::new().name("tiebeam-watch".to_owned());
        thread.spawn(move || watch.watch())?;
        Ok(Self(shared))
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Work<T> {
        self.spawn_in(Lane::DEFAULT, future)
    }

    pub(super) fn spawn_in<T: Send + 'static>(
        &self,
        lane: Lane,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Work<T> {
        let shared = Arc::clone(&self.0);
        let future = Contained(Some(Box::pin(future)));
        // Panics propagate to the caller that awaits the task.
        let (runnable, work) = async_task::Builder::new()
            .propagate_panic(true)
            .spawn(|()| future, move |runnable| shared.schedule(lane, runnable));
        runnable.schedule();
        work
    }

    pub(super) fn waiting(&self, lane: Lane) -> usize {
        self.0.queue().waiting.waiting(lane)
    }

    /// The runtime whose context processes run in.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Holds back the paused clock for tasks that were already running when it was paused. Waking
    /// such a task does not queue it.
    pub(crate) fn hold_paused_clock(&self) {
        let mut queue = self.0.queue();
        queue.pacer.set_paused();
        if !queue.waiting.is_idle() {
            queue.pacer.start(&self.0.runtime);
        }
    }

    pub(crate) fn has_poller(&self) -> bool {
        self.0.queue().has_poller
    }

    /// Installs a poller. Returns `false` if there already is one.
    pub(crate) fn install(&self, poller: Box<dyn Poller>) -> bool {
        let mut queue = self.0.queue();
        if std::mem::replace(&mut queue.has_poller, true) {
            return false;
        }
        queue.poller = Some(poller);
        drop(queue);
        self.0.work.notify_one();
        true
    }

    /// Lets the threads exit once idle. Later tasks start new threads.
    pub(crate) fn close(&self) {
        self.0.queue().closed = true;
        self.0.work.notify_all();
        self.0.wake_watchdog.notify_all();
    }

    /// Whether all threads have exited.
    #[cfg(test)]
    pub(super) fn is_terminated(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// Catches panics while a future is dropped, on which `async_task` would abort the application.
struct Contained<F>(Option<Pin<Box<F>>>);

impl<F: Future> Future for Contained<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        match &mut self.0 {
            Some(future) => future.as_mut().poll(context),
            None => Poll::Pending,
        }
    }
}

impl<F> Drop for Contained<F> {
    fn drop(&mut self) {
        let future = self.0.take();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| may_block(|| drop(future)))) {
            // The exit reason was already reported when the task was cancelled.
            log_panic(&*panic);
        }
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Whether the current thread is one of these schedulers.
    fn is_current(self: &Arc<Self>) -> bool {
        QUEUE.get() == Arc::as_ptr(self).addr()
    }

    /// Queues a runnable task.
    fn schedule(self: &Arc<Self>, lane: Lane, runnable: Runnable) {
        WOKEN.set(WOKEN.get() + 1);
        let mut queue = self.queue();
        // If a process wakes a task and no other is ready, the same scheduler runs it next, which
        // is cheaper than waking another. If the process blocks, the watchdog steps in.
        let run_locally = !queue.waiting.is_ready() && self.is_current();
        // Also if other tasks are running, which may have started before the clock was paused.
        queue.pacer.start(&self.runtime);
        queue.waiting.push(lane, runnable);
        let called = if run_locally {
            queue.call_watch()
        } else {
            self.call(&mut queue)
        };
        drop(queue);
        self.wake(called);
    }

    /// Selects an idle scheduler to wake, or starts one. Each woken scheduler wakes the next in
    /// turn.
    fn call(self: &Arc<Self>, queue: &mut Queue) -> WakeTarget {
        if queue.notified || !queue.waiting.is_ready() {
            return WakeTarget::None;
        }
        if queue.idle > 0 {
            queue.notified = true;
            return WakeTarget::Scheduler;
        }
        if queue.schedulers.len() < self.capacity(queue) {
            match self.start(queue) {
                Ok(()) => return WakeTarget::None,
                Err(error) => queue.refused = Some(error),
            }
        }
        queue.call_watch()
    }

    /// Current maximum number of schedulers, excluding blocked ones.
    fn capacity(&self, queue: &Queue) -> usize {
        let surge = 2 * (queue.replaced[0] + queue.replaced[1]);
        // Tasks cannot wake the scheduler that sleeps on the poller.
        self.count + usize::from(queue.has_poller) + surge.min(MAX_BLOCKED - queue.blocked)
    }

    /// Wakes the selected thread.
    fn wake(&self, called: WakeTarget) {
        match called {
            WakeTarget::None => {}
            WakeTarget::Scheduler => self.work.notify_one(),
            WakeTarget::Watch => self.wake_watchdog.notify_one(),
        }
    }

    fn start(self: &Arc<Self>, queue: &mut Queue) -> io::Result<()> {
        queue.started += 1;
        let (id, shared) = (queue.started, Arc::clone(self));
        let thread = ThreadBuilder::new().name(format!("tiebeam-{id}"));
        thread
            .stack_size(user_stack_size())
            .spawn(move || shared.run(id))?;
        queue.schedulers.insert(id, None);
        Ok(())
    }

    /// The scheduler loop.
    fn run(self: Arc<Self>, id: u64) {
        QUEUE.set(Arc::as_ptr(&self).addr());
        let mut last = None;
        // Each turn is a separate Tokio poll, so each task gets a fresh cooperative scheduling
        // budget.
        self.runtime.block_on(poll_fn(|context| {
            let Some((lane, runnable)) = self.next(id, last) else {
                return Poll::Ready(());
            };
            last = Some(lane);
            runnable.run();
            context.waker().wake_by_ref();
            Poll::Pending
        }));
    }

    /// Waits for a scheduler's next turn, after one in the lane `last`. Returns `None` if the
    /// scheduler was replaced or is no longer needed.
    fn next(self: &Arc<Self>, id: u64, last: Option<Lane>) -> Option<(Lane, Runnable)> {
        let mut queue = self.queue();
        if let Some(lane) = last {
            queue.waiting.finish(lane);
            if queue.waiting.is_idle() {
                queue.pacer.stop();
            }
        }
        let task = if queue.schedulers.contains_key(&id) {
            queue.schedulers.insert(id, None);
            loop {
                let is_surplus = queue.schedulers.len() > self.capacity(&queue);
                if !is_surplus && let Some(task) = queue.waiting.pop() {
                    queue.turns += 1;
                    let turn = queue.turns;
                    queue.schedulers.insert(id, Some(turn));
                    break Some(task);
                }
                if is_surplus || queue.closed {
                    queue.schedulers.remove(&id);
                    break None;
                }
                if let Some(mut poller) = queue.poller.take() {
                    drop(queue);
                    let poller = poller.poll().then_some(poller);
                    queue = self.queue();
                    (queue.has_poller, queue.poller) = (poller.is_some(), poller);
                    continue;
                }
                queue.idle += 1;
                queue = self.work.wait(queue);
                queue.idle -= 1;
                queue.notified = false;
            }
        } else {
            queue.blocked -= 1;
            None
        };
        // Another scheduler must run the remaining tasks, including those that this one had kept.
        let called = self.call(&mut queue);
        drop(queue);
        self.wake(called);
        task
    }

    /// The watchdog loop.
    fn watch(self: Arc<Self>) {
        let mut queue = self.queue();
        let mut warned = false;
        let mut last_seen = 0;
        while !queue.closed {
            if !queue.waiting.is_ready() {
                warned = false;
                queue.replaced = [0; 2];
                if queue.schedulers.len() > self.capacity(&queue) {
                    // Let idle surplus schedulers exit.
                    self.work.notify_all();
                }
                // While tasks keep running, each of them could wake the watchdog again.
                if queue.turns == last_seen {
                    queue.watch_sleeps = true;
                    queue = self.wake_watchdog.wait(queue);
                    continue;
                }
            }
            last_seen = queue.turns;
            queue = self.wake_watchdog.wait_timeout(queue, BLOCKING_THRESHOLD);
            let blocked = queue.blocked;
            if queue.idle == 0 && queue.waiting.is_ready() {
                queue.replace(last_seen);
            }
            queue.replaced = [queue.blocked - blocked, queue.replaced[0]];
            let called = self.call(&mut queue);
            self.wake(called);
            let (refused, full) = (queue.refused.take(), queue.blocked == MAX_BLOCKED);
            if (refused.is_some() || full) && !std::mem::replace(&mut warned, true) {
                drop(queue);
                deferred_log::install();
                match refused {
                    Some(error) => error!(
                        "failed to spawn a scheduler thread, processes may be delayed: {error}"
                    ),
                    None => warn!(
                        "limit of {MAX_BLOCKED} blocked threads reached, other processes are \
                         delayed until one unblocks"
                    ),
                }
                queue = self.queue();
            }
        }
    }
}

impl Queue {
    /// Selects the watchdog for waking, because a task is queued while all schedulers are busy.
    fn call_watch(&mut self) -> WakeTarget {
        if std::mem::take(&mut self.watch_sleeps) {
            WakeTarget::Watch
        } else {
            WakeTarget::None
        }
    }

    /// Marks the schedulers that are still in one of the first `turns` turns as blocked, so that
    /// they can be replaced.
    fn replace(&mut self, turns: u64) {
        let blocked = &mut self.blocked;
        self.schedulers.retain(|_, turn| {
            let keep = *blocked == MAX_BLOCKED || turn.is_none_or(|turn| turn > turns);
            *blocked += usize::from(!keep);
            keep
        });
    }
}
