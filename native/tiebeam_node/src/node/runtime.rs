//! The node's threading model.
//!
//! User code must never delay the node's internal work, so there are three kinds of threads:
//!
//! - *Service* threads belong to the node's own Tokio runtime. They run connections, ticks, kernel
//!   services and the cluster driver.
//! - *Schedulers* run processes and all other user code that the node calls; see `scheduler.rs`.
//!   They enter the runtime that started the node, so processes use it for timers, sockets and
//!   spawned tasks.
//! - The application's own threads drive that runtime.

mod jobs;
mod run_queue;
mod scheduler;
#[cfg(test)]
mod tests;
pub(crate) mod wakeups;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::task::{AbortHandle, JoinHandle};

pub(crate) use jobs::Jobs;
pub(crate) use run_queue::Lane;

use crate::util::deferred_log;
use crate::util::paused_clock::{Pace, is_paused, pace};
use crate::util::sync::Mutex;
pub(crate) use scheduler::{Poller, Schedulers, Work, may_block, tasks_woken};

/// Maximum number of service threads. Each decodes about a million small messages per second, and
/// uses memory even when idle.
const MAX_SERVICE_THREADS: usize = 8;

/// How long an idle thread stays in the blocking pool of the service runtime.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_secs(60);

/// The node's threads. Dropping this shuts them down without waiting.
pub(crate) struct Runtime {
    /// `None` after shutdown.
    services: Mutex<Option<tokio::runtime::Runtime>>,
    handle: Handle,
    schedulers: Schedulers,
    /// Whether the node has had a peer or a cluster.
    is_networked: AtomicBool,
}

/// The task that runs a process.
#[derive(Debug)]
pub(crate) enum Running {
    Service(AbortHandle),
    Work(Work<()>),
}

impl Running {
    /// Cancels the task at its next `await`.
    pub(crate) fn cancel(self) {
        match self {
            Self::Service(task) => task.abort(),
            Self::Work(task) => drop(task),
        }
    }
}

impl Runtime {
    /// Starts the node's threads. Processes run in the context of the caller's runtime.
    pub(crate) fn start() -> io::Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let services = Builder::new_multi_thread()
            .worker_threads(processors.min(MAX_SERVICE_THREADS))
            .thread_name("tiebeam-service")
            .thread_keep_alive(BLOCKING_KEEP_ALIVE)
            .on_thread_start(deferred_log::install)
            .enable_all()
            .build()?;
        services.spawn(reserve_blocking_thread());
        Ok(Self {
            handle: services.handle().clone(),
            services: Mutex::new(Some(services)),
            schedulers: Schedulers::start(Handle::current(), processors)?,
            is_networked: AtomicBool::new(false),
        })
    }

    /// Spawns a system service. It must never block its thread or run user code.
    pub(crate) fn serve<T: Send + 'static>(
        &self,
        service: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle.spawn(service)
    }

    /// A handle to the service runtime, for spawning task sets.
    pub(crate) fn services(&self) -> &Handle {
        &self.handle
    }

    /// The runtime for tasks that relay results between processes. A paused clock must see them,
    /// or it would advance while they run.
    pub(crate) fn relays(&self) -> &Handle {
        match is_paused() {
            true => self.schedulers.runtime(),
            false => &self.handle,
        }
    }

    pub(crate) fn set_networked(&self) {
        self.is_networked.store(true, Ordering::Relaxed);
    }

    /// Paces a paused clock if a local process may be waiting for a peer or the cluster.
    pub(crate) fn pace_if_networked(&self) -> Option<Pace> {
        self.is_networked.load(Ordering::Relaxed).then(pace)?
    }

    pub(crate) fn schedulers(&self) -> &Schedulers {
        &self.schedulers
    }

    /// Spawns user code, which runs until the returned task is dropped.
    pub(crate) fn work<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Work<T> {
        self.schedulers.spawn(work)
    }

    /// Like [`Runtime::work`], in a lane of the run queue.
    pub(crate) fn work_in(
        &self,
        lane: Lane,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Work<()> {
        self.schedulers.spawn_in(lane, work)
    }

    /// The number of tasks in a lane that are waiting for a thread.
    pub(crate) fn waiting(&self, lane: Lane) -> usize {
        self.schedulers.waiting(lane)
    }

    /// Creates a task set for user code.
    pub(crate) fn jobs<T: Send + 'static>(&self) -> Jobs<T> {
        Jobs::new(self.schedulers.clone(), self.relays().clone())
    }

    /// Polls a future in the context of the service runtime, which then owns any tasks, sockets and
    /// timers that it creates.
    pub(crate) async fn in_context<T>(&self, future: impl Future<Output = T>) -> T {
        let _pace = pace();
        let mut future = pin!(future);
        poll_fn(|context| {
            let _entered = self.handle.enter();
            future.as_mut().poll(context)
        })
        .await
    }

    /// Shuts down all services, and the schedulers once idle. Does not wait, because the caller may
    /// be one of these threads, or another that must not block.
    pub(crate) fn shut_down(&self) {
        self.schedulers.close();
        let services = self.services.lock().take();
        if let Some(services) = services {
            services.shutdown_background();
        }
    }
}

/// Keeps a thread in the blocking pool, which resolves host names and reads certificates. If the OS
/// refuses a new thread, Tokio queues such work behind an existing one, but panics without any.
async fn reserve_blocking_thread() {
    while tokio::task::spawn_blocking(|| ()).await.is_ok() {
        tokio::time::sleep(BLOCKING_KEEP_ALIVE / 2).await;
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.shut_down();
    }
}
