//! Drops the values of handles on background threads, because `Drop` is user code.

use std::any::{Any, type_name};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use foldhash::HashMap;
use tokio::runtime;
use tokio::sync::{oneshot, watch};

use crate::service::dispatcher::blocking;
use crate::util::sync::Mutex;

/// Maximum number of concurrent drops per queue.
const MAX_THREADS: usize = 8;

/// Each type has two queues, so that slow drops delay neither other types nor a waiting caller.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct QueueId {
    type_name: &'static str,
    has_waiter: bool,
}

/// The value behind one or more handles.
pub(super) struct Value {
    /// `None` only while it is dropped.
    content: Option<Box<dyn Any + Send + Sync>>,
    pub(super) type_name: &'static str,
    /// Whether its handles are garbage collected.
    pub(super) is_collected: bool,
    /// Set when the first handle is opened. Until then, the value is dropped in place.
    pub(super) dropper: OnceLock<Arc<Dropper>>,
    /// Whether a call panicked after it used the value.
    pub(super) has_panicked: AtomicBool,
    waiter: Option<oneshot::Sender<()>>,
}

impl Value {
    pub(super) fn new<T: Send + Sync + 'static>(content: T) -> Self {
        Self {
            content: Some(Box::new(content)),
            type_name: type_name::<T>(),
            is_collected: false,
            dropper: OnceLock::new(),
            has_panicked: AtomicBool::new(false),
            waiter: None,
        }
    }

    pub(super) fn get<T: 'static>(&self) -> Option<&T> {
        self.content.as_deref()?.downcast_ref()
    }

    /// Drops this reference. If it is the last one, waits until the content is dropped.
    pub(super) async fn release(self: Arc<Self>) {
        if let Some(mut value) = Arc::into_inner(self) {
            let (waiter, dropped) = oneshot::channel();
            value.waiter = Some(waiter);
            drop(value);
            let _ = dropped.await;
        }
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        if let Some(dropper) = self.dropper.take() {
            let queue = QueueId {
                type_name: self.type_name,
                has_waiter: self.waiter.is_some(),
            };
            let job = Box::new((self.content.take(), self.waiter.take()));
            dropper.push(queue, job);
        }
    }
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Box<dyn Send>>,
    threads: usize,
}

pub(super) struct Dropper {
    runtime: runtime::Handle,
    queues: Mutex<HashMap<QueueId, Queue>>,
    pending: watch::Sender<usize>,
    is_stopped: AtomicBool,
}

impl Dropper {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            runtime: runtime::Handle::current(),
            queues: Mutex::default(),
            pending: watch::Sender::new(0),
            is_stopped: AtomicBool::new(false),
        })
    }

    /// The number of queued and running drops.
    pub(super) fn pending(&self) -> usize {
        *self.pending.borrow()
    }

    /// Waits for the pending drops. Later values are dropped in place, because the process
    /// exits without waiting for the pool.
    pub(super) async fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.idle().await;
    }

    /// Waits until no drop is pending.
    pub(super) async fn idle(&self) {
        let _ = self.pending.subscribe().wait_for(|count| *count == 0).await;
    }

    fn push(self: Arc<Self>, id: QueueId, job: Box<dyn Send>) {
        if self.is_stopped.load(Ordering::Relaxed) {
            return drop_contained(job);
        }
        self.pending.send_modify(|count| *count += 1);
        let mut queues = self.queues.lock();
        let queue = queues.entry(id).or_default();
        queue.jobs.push_back(job);
        if queue.threads < MAX_THREADS {
            queue.threads += 1;
            let this = Arc::clone(&self);
            blocking::spawn(self.runtime.clone(), move || {
                while let Some(job) = this.next(id) {
                    drop_contained(job);
                    this.pending.send_modify(|count| *count -= 1);
                }
            });
        }
    }

    /// Takes a job, or else retires the calling thread.
    fn next(&self, id: QueueId) -> Option<Box<dyn Send>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&id)?;
        let job = queue.jobs.pop_front();
        if job.is_none() {
            queue.threads -= 1;
            queue.jobs.shrink_to_fit();
        }
        job
    }
}

/// The panic hook logs a panic.
fn drop_contained(job: Box<dyn Send>) {
    let _ = catch_unwind(AssertUnwindSafe(|| drop(job)));
}
