//! The threads of a node.
//!
//! The node's own work must not wait for users' code. So there are three kinds of threads:
//!
//! - *Services* run in a Tokio runtime of the node's own: connections, ticks, kernel services and the driver of the cluster.
//! - *Schedulers* run processes and all other users' code that the node calls; see `scheduler.rs`. They are inside the runtime that the
//!   node was started in: processes find their timers and sockets there, and spawn their tasks there.
//! - The program's own threads run that runtime.

mod jobs;
mod run_queue;
mod scheduler;
#[cfg(test)]
mod tests;
pub(crate) mod wakeups;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;

use tokio::runtime::{Builder, Handle};
use tokio::task::{AbortHandle, JoinHandle};

pub(crate) use jobs::Jobs;
pub(crate) use run_queue::Lane;
use scheduler::Schedulers;

use crate::util::sync::Mutex;
pub(crate) use scheduler::{Work, may_block};

/// The most threads for services. Each decodes about a million small messages in a second, and takes some memory even when it is idle.
const MAX_SERVICE_THREADS: usize = 8;

/// The threads of a node. Dropping this ends them, without waiting.
pub(crate) struct Runtime {
    /// `None` once they have ended.
    services: Mutex<Option<tokio::runtime::Runtime>>,
    handle: Handle,
    schedulers: Schedulers,
}

/// The task that runs a process.
#[derive(Debug)]
pub(crate) enum Running {
    Service(AbortHandle),
    Work(Work<()>),
}

impl Running {
    /// Ends the task at its next `await`.
    pub(crate) fn end(self) {
        match self {
            Self::Service(task) => task.abort(),
            Self::Work(task) => drop(task),
        }
    }
}

impl Runtime {
    /// Starts the threads of a node. Its processes run inside the runtime of the caller.
    pub(crate) fn start() -> io::Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let services = Builder::new_multi_thread()
            .worker_threads(processors.min(MAX_SERVICE_THREADS))
            .thread_name("tiebeam-service")
            .enable_all()
            .build()?;
        Ok(Self {
            handle: services.handle().clone(),
            services: Mutex::new(Some(services)),
            schedulers: Schedulers::start(Handle::current(), processors)?,
        })
    }

    /// Runs a service of the node. It must never block its thread, and must run no users' code.
    pub(crate) fn serve<T: Send + 'static>(
        &self,
        service: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle.spawn(service)
    }

    /// The runtime of the services, for tasks that belong together.
    pub(crate) fn services(&self) -> &Handle {
        &self.handle
    }

    /// Runs users' code until the returned task is dropped.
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

    /// Creates a set of tasks of users' code that belong together.
    pub(crate) fn jobs<T: Send + 'static>(&self) -> Jobs<T> {
        Jobs::new(self.schedulers.clone(), self.handle.clone())
    }

    /// Runs a future of the caller inside the services' runtime, which then owns the tasks, sockets and timers that the future makes.
    pub(crate) async fn within<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|context| {
            let _entered = self.handle.enter();
            future.as_mut().poll(context)
        })
        .await
    }

    /// Ends all services, and the schedulers once they have nothing to do. It does not wait, because the caller may be one of these
    /// threads, or another one that must not block.
    pub(crate) fn end(&self) {
        self.schedulers.close();
        let services = self.services.lock().take();
        if let Some(services) = services {
            services.shutdown_background();
        }
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.end();
    }
}
