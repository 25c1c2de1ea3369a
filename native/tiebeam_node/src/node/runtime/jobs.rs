//! Tasks of users' code that belong together.

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};

use super::scheduler::Schedulers;

/// A set of tasks of users' code, like Tokio's [`JoinSet`]. Dropping the set gives the tasks up.
pub(crate) struct Jobs<T> {
    schedulers: Schedulers,
    services: Handle,
    /// One service task for each job, which waits for its end. `None` means that the job was given up.
    waiting: JoinSet<Option<T>>,
    stop: watch::Sender<bool>,
}

impl<T: Send + 'static> Jobs<T> {
    pub(super) fn new(schedulers: Schedulers, services: Handle) -> Self {
        Self {
            schedulers,
            services,
            waiting: JoinSet::new(),
            stop: watch::Sender::new(false),
        }
    }

    pub(crate) fn spawn(&mut self, job: impl Future<Output = T> + Send + 'static) {
        let mut work = self.schedulers.spawn(job);
        let mut stop = self.stop.subscribe();
        let waits = async move {
            let stopped = async { stop.wait_for(|stop| *stop).await.map(drop) };
            let done = tokio::select! {
                done = &mut work => Some(done),
                _ = stopped => None,
            };
            match done {
                None => work.cancel().await,
                done => done,
            }
        };
        self.waiting.spawn_on(waits, &self.services);
    }

    /// Waits for the next task that ends; returns `None` if there is none. An error is a panic.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(crate) async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        loop {
            match self.waiting.join_next().await? {
                Ok(Some(done)) => return Some(Ok(done)),
                Ok(None) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Gives up all tasks, and returns when they have dropped what they held.
    pub(crate) async fn shutdown(&mut self) {
        self.stop.send_replace(true);
        while self.join_next().await.is_some() {}
        self.stop.send_replace(false);
    }
}
