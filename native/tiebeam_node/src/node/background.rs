//! Background tasks that stop with the node: reconnection and discovery.

use std::future::Future;

use tokio::task::{AbortHandle, JoinHandle};

use crate::node::Node;
use crate::util::sync::{Mutex, MutexGuard};

#[derive(Default)]
pub(super) struct BackgroundTasks(Mutex<Vec<JoinHandle<()>>>);

impl BackgroundTasks {
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<JoinHandle<()>>> {
        self.0.lock()
    }

    pub(super) fn abort_all(&self) {
        for task in self.lock().drain(..) {
            task.abort();
        }
    }
}

impl Node {
    /// Runs a task on the service threads until the node stops. Returns `None`, without calling
    /// `task`, if the node is already stopping.
    pub(crate) fn spawn_until_stop<F>(&self, task: impl FnOnce() -> F) -> Option<AbortHandle>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        // Shutdown takes the same lock, so no task outlives the node.
        let mut tasks = self.0.background.lock();
        if self.router().is_stopping() {
            return None;
        }
        let task = self.runtime().serve(task());
        let abort = task.abort_handle();
        tasks.retain(|task| !task.is_finished());
        tasks.push(task);
        Some(abort)
    }
}
