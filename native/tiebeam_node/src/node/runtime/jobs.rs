//! Task sets for user code.

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};

use super::scheduler::Schedulers;

/// A set of tasks that run user code, like Tokio's [`JoinSet`]. Dropping the set cancels them.
pub(crate) struct Jobs<T> {
    schedulers: Schedulers,
    services: Handle,
    /// One service task per job, which awaits it. `None` means that the job was cancelled.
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
        let task = async move {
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
        self.waiting.spawn_on(task, &self.services);
    }

    /// Waits for the next task to finish. Returns `None` if the set is empty, or an error if the
    /// task panicked.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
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

    /// Cancels all tasks, and waits until their futures have been dropped.
    pub(crate) async fn shutdown(&mut self) {
        self.stop.send_replace(true);
        while self.join_next().await.is_some() {}
        self.stop.send_replace(false);
    }
}
