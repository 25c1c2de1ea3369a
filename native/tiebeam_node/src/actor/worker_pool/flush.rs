//! Waiting for a pool's casts, before its supervisor or its node stops the workers.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::Shared;
use crate::node::Node;
use crate::node::process::entry::Entry;
use crate::util::log::error;
use crate::util::paused_clock::pace;
use crate::util::sync::Mutex;

/// Maximum time that a stop waits for casts.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The pools that have run on a node.
#[derive(Default)]
pub(super) struct Pools(Mutex<Vec<Weak<Shared>>>);

impl Pools {
    pub(super) fn insert(&self, pool: &Arc<Shared>) {
        let pool = Arc::downgrade(pool);
        let mut pools = self.0.lock();
        pools.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&pool));
        pools.push(pool);
    }

    fn running(&self) -> Vec<Arc<Shared>> {
        let pools = self.0.lock();
        let pools = pools.iter().filter_map(Weak::upgrade);
        pools
            .filter(|pool| !pool.is_stopping.load(Ordering::SeqCst))
            .collect()
    }
}

impl Node {
    /// Waits until the worker pools have handled the casts that they have now.
    pub(crate) async fn flush_worker_pools(&self, deadline: Instant) {
        for pool in self.extension::<Pools>().running() {
            let _pace = pace();
            let _ = timeout_at(deadline, pool.flush()).await;
        }
    }

    /// Like [`Node::flush_worker_pools`], but they refuse further casts, and log what is left.
    pub(crate) async fn close_worker_pools(&self, deadline: Instant) {
        let pools = self.extension::<Pools>().running().into_iter();
        let closing = pools.map(|pool| async move { pool.close(deadline).await });
        closing.collect::<JoinSet<()>>().join_all().await;
    }
}

impl Shared {
    pub(super) async fn close(&self, deadline: Instant) {
        let _pace = pace();
        {
            // Wait for a cast that is being sent.
            let _sending = self.balancer.lock();
            self.is_stopping.store(true, Ordering::SeqCst);
        }
        let is_late = timeout_at(deadline, self.flush()).await.is_err();
        let queued = (0..self.slots.len()).filter_map(|worker| self.load(worker));
        let queued = if is_late { queued.sum() } else { 0 };
        if let lost @ 1.. = queued + self.backlog.lock().discard() {
            error!(
                "{self} stopped, {lost} unhandled requests are lost; add workers, or use calls \
                 for backpressure"
            );
        }
    }

    /// Waits until the backlog has been empty, and each worker has been idle since.
    async fn flush(&self) {
        if !self.has_casts.load(Ordering::Relaxed) && self.is_relay_idle() {
            return;
        }
        let has_workers = || (0..self.slots.len()).any(|worker| self.load(worker).is_some());
        while has_workers() && !(self.is_relay_idle() && self.backlog.lock().len() == 0) {
            sleep(POLL_INTERVAL).await;
        }
        if !self.has_casts.load(Ordering::Relaxed) {
            return;
        }
        let slots = (0..self.slots.len()).filter_map(|worker| self.slot(worker).clone());
        let mut workers: Vec<_> = slots
            .filter_map(|slot| slot.node.upgrade()?.router().process(&slot.pid))
            .collect();
        loop {
            workers.retain(|worker| !is_idle(worker));
            if workers.is_empty() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_relay_idle(&self) -> bool {
        self.relay.lock().as_deref().is_none_or(is_idle)
    }
}

/// A process stops waiting before it dequeues a message, so the order of these reads matters.
fn is_idle(process: &Entry) -> bool {
    let is_empty = process.mailbox.len() == 0;
    std::sync::atomic::fence(Ordering::Acquire);
    !process.is_alive() || (is_empty && process.is_waiting.load(Ordering::Relaxed))
}
