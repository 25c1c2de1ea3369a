//! Schedulers: the threads that run processes. As many run at a time as the machine has processors. A scheduler that does not come
//! back from a process is replaced, so a process that blocks its thread delays only itself.
//!
//! A process cannot be taken off its thread. But tasks wait in a queue that all schedulers share, and while any task waits, the
//! *watch* looks every few milliseconds for schedulers that still run the same task as at the last look. It starts others in their
//! places, and the old ones end when they come back. The watch sleeps while schedulers keep up.
//!
//! If the replacements block too, their number doubles each time. A burst of blocking tasks thus
//! leaves the queue in logarithmic time.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::Builder;
use std::time::Duration;

use async_task::Runnable;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tracing::{error, warn};

use super::run_queue::{Lane, RunQueue};
use crate::util::panic::log_panic;
use crate::util::sync::{Condvar, Mutex, MutexGuard};

/// A task of users' code. Dropping it gives the task up, at its next `await` if it runs.
pub(crate) type Work<T> = async_task::Task<T>;

/// How long a process may keep its thread before waiting tasks get another one: longer than most turns, and too short for people to
/// notice.
const PATIENCE: Duration = Duration::from_millis(10);

/// The most threads that are blocked at a time: the same number as Tokio's limit for blocking threads. Beyond it processes wait.
const MAX_BLOCKED: usize = 512;

/// The schedulers of a node. Clones share them.
#[derive(Clone)]
pub(super) struct Schedulers(Arc<Shared>);

struct Shared {
    /// The runtime that processes run inside of.
    runtime: Handle,
    /// The number of schedulers that may run besides the blocked ones.
    count: usize,
    queue: Mutex<Queue>,
    /// Wakes a scheduler: a task waits.
    work: Condvar,
    /// Wakes the watch: it has to look.
    look: Condvar,
}

#[derive(Default)]
struct Queue {
    waiting: RunQueue<Runnable>,
    /// The schedulers that were not replaced, each with the number of its turn while it runs a task.
    schedulers: BTreeMap<u64, Option<u64>>,
    /// The number of schedulers that were ever started.
    started: u64,
    /// The number of turns so far.
    turns: u64,
    /// The number of schedulers that have nothing to do.
    idle: usize,
    /// Whether an idle scheduler was woken and has not come yet.
    called: bool,
    /// The number of schedulers that were replaced and have not come back.
    blocked: usize,
    /// The number of schedulers replaced at the last two looks. That many more may run meanwhile.
    replaced: [usize; 2],
    /// Whether the watch sleeps.
    watch_sleeps: bool,
    /// The error of a thread that did not start. The watch logs it, because the program's log may use this queue.
    refused: Option<io::Error>,
    closed: bool,
}

/// The thread to wake once the queue is unlocked. One that is woken before that would only wait for the lock.
#[must_use]
enum Called {
    Nobody,
    Scheduler,
    Watch,
}

thread_local! {
    /// The address of the queue that this thread works off, if it is a scheduler.
    static QUEUE: Cell<usize> = const { Cell::new(0) };
}

/// Runs a function that may block its thread, such as the drop of a driver with a Tokio runtime inside. On a scheduler Tokio would
/// panic, because the driver's runtime would wait inside that of the program.
pub(crate) fn may_block<T>(function: impl FnOnce() -> T) -> T {
    match QUEUE.get() {
        // Tokio refuses this on the only thread of a runtime, which no scheduler is.
        0 => function(),
        _ => block_in_place(function),
    }
}

impl Schedulers {
    /// Starts the watch and one scheduler. More schedulers start when they are needed.
    pub(super) fn start(runtime: Handle, count: usize) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            runtime,
            count,
            queue: Mutex::default(),
            work: Condvar::new(),
            look: Condvar::new(),
        });
        shared.start(&mut shared.queue())?;
        let watch = Arc::clone(&shared);
        let thread = Builder::new().name("tiebeam-watch".to_owned());
        thread.spawn(move || watch.watch())?;
        Ok(Self(shared))
    }

    pub(super) fn spawn<T: Send + 'static>(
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
        // A panic goes to the caller that waits for the task.
        let (runnable, work) = async_task::Builder::new()
            .propagate_panic(true)
            .spawn(|()| future, move |runnable| shared.schedule(lane, runnable));
        runnable.schedule();
        work
    }

    pub(super) fn waiting(&self, lane: Lane) -> usize {
        self.0.queue().waiting.waiting(lane)
    }

    /// Lets the threads end when they have nothing to do. Tasks that come later get new threads.
    pub(super) fn close(&self) {
        self.0.queue().closed = true;
        self.0.work.notify_all();
        self.0.look.notify_all();
    }

    /// Whether no thread is left.
    #[cfg(test)]
    pub(super) fn is_over(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// A future whose values may panic when they are dropped. `async_task` would abort the program.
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
            // Whoever ended the task has told the reason.
            log_panic(&*panic);
        }
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Whether the current thread is one of these schedulers.
    fn is_here(self: &Arc<Self>) -> bool {
        QUEUE.get() == Arc::as_ptr(self).addr()
    }

    /// Queues a task that can go on.
    fn schedule(self: &Arc<Self>, lane: Lane, runnable: Runnable) {
        let mut queue = self.queue();
        // A scheduler runs a task that its own process has woken itself, unless more than one waits: that is cheaper than to wake
        // another scheduler. If the process does not come back, the watch takes care of the task.
        let keeps = !queue.waiting.is_ready() && self.is_here();
        queue.waiting.push(lane, runnable);
        let called = if keeps {
            queue.call_watch()
        } else {
            self.call(&mut queue)
        };
        drop(queue);
        self.wake(called);
    }

    /// Calls an idle scheduler, or starts one. Each scheduler that comes calls the next one.
    fn call(self: &Arc<Self>, queue: &mut Queue) -> Called {
        if queue.called || !queue.waiting.is_ready() {
            return Called::Nobody;
        }
        if queue.idle > 0 {
            queue.called = true;
            return Called::Scheduler;
        }
        if queue.schedulers.len() < self.capacity(queue) {
            match self.start(queue) {
                Ok(()) => return Called::Nobody,
                Err(error) => queue.refused = Some(error),
            }
        }
        queue.call_watch()
    }

    /// The number of schedulers that may run besides the blocked ones.
    fn capacity(&self, queue: &Queue) -> usize {
        let surge = 2 * (queue.replaced[0] + queue.replaced[1]);
        self.count + surge.min(MAX_BLOCKED - queue.blocked)
    }

    /// Wakes the thread that was called.
    fn wake(&self, called: Called) {
        match called {
            Called::Nobody => {}
            Called::Scheduler => self.work.notify_one(),
            Called::Watch => self.look.notify_one(),
        }
    }

    fn start(self: &Arc<Self>, queue: &mut Queue) -> io::Result<()> {
        queue.started += 1;
        let (id, shared) = (queue.started, Arc::clone(self));
        let thread = Builder::new().name(format!("tiebeam-{id}"));
        thread.spawn(move || shared.run(id))?;
        queue.schedulers.insert(id, None);
        Ok(())
    }

    /// Runs a scheduler until it ends.
    fn run(self: Arc<Self>, id: u64) {
        QUEUE.set(Arc::as_ptr(&self).addr());
        let mut last = None;
        // Each turn is one poll of Tokio's, so a task has the budget that Tokio allows before others must run.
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
                queue.idle += 1;
                queue = self.work.wait(queue);
                queue.idle -= 1;
                queue.called = false;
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

    /// Runs the watch.
    fn watch(self: Arc<Self>) {
        let mut queue = self.queue();
        let mut complained = false;
        while !queue.closed {
            if !queue.waiting.is_ready() {
                complained = false;
                queue.replaced = [0; 2];
                if queue.schedulers.len() > self.count {
                    // The idle ones among the extra schedulers exit.
                    self.work.notify_all();
                }
                queue.watch_sleeps = true;
                queue = self.look.wait(queue);
                continue;
            }
            let looked = queue.turns;
            queue = self.look.wait_timeout(queue, PATIENCE);
            let blocked = queue.blocked;
            if queue.idle == 0 {
                queue.replace(looked);
            }
            queue.replaced = [queue.blocked - blocked, queue.replaced[0]];
            let called = self.call(&mut queue);
            self.wake(called);
            let (refused, full) = (queue.refused.take(), queue.blocked == MAX_BLOCKED);
            if (refused.is_some() || full) && !std::mem::replace(&mut complained, true) {
                drop(queue);
                match refused {
                    Some(error) => error!(
                        "processes wait for one another, for the system starts no thread: {error}"
                    ),
                    None => warn!(
                        "{MAX_BLOCKED} processes block their threads: others wait for one of them to come back"
                    ),
                }
                queue = self.queue();
            }
        }
    }
}

impl Queue {
    /// Calls the watch, because a task waits while all schedulers are busy.
    fn call_watch(&mut self) -> Called {
        if std::mem::take(&mut self.watch_sleeps) {
            Called::Watch
        } else {
            Called::Nobody
        }
    }

    /// Gives up the schedulers that still run one of the first `turns` turns, so that others can take their places.
    fn replace(&mut self, turns: u64) {
        let blocked = &mut self.blocked;
        self.schedulers.retain(|_, turn| {
            let stays = *blocked == MAX_BLOCKED || turn.is_none_or(|turn| turn > turns);
            *blocked += usize::from(!stays);
            stays
        });
    }
}
