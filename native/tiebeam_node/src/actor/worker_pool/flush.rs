//! Waiting for a pool's casts, before its supervisor or its node stops the workers.

use std::fmt::Display;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tiebeam_core::placement::release::SAMPLE_INTERVAL;
use tiebeam_core::shutdown::Step;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Shared;
use crate::node::Node;
use crate::node::loss::{Cause, Loss};
use crate::node::process::entry::Entry;
use crate::util::log::error;
use crate::util::paused_clock::pace;
use crate::util::sync::Mutex;
use crate::util::time::{core_duration, std_duration};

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
    pub(crate) async fn flush_pools(&self) {
        let pools = self.extension::<Pools>().running().into_iter();
        let flushing = pools.map(|pool| {
            let node = self.clone();
            async move { _ = pool.flush(&node).await }
        });
        flushing.collect::<JoinSet<()>>().join_all().await;
    }

    /// Like [`Node::flush_pools`], but they refuse further casts, and log what is left.
    pub(crate) async fn close_pools(&self) {
        let pools = self.extension::<Pools>().running().into_iter();
        let closing = pools.map(|pool| {
            let node = self.clone();
            async move { pool.close(&node).await }
        });
        closing.collect::<JoinSet<()>>().join_all().await;
    }
}

impl Shared {
    pub(super) async fn close(&self, node: &Node) {
        self.refuse_casts();
        let queued = if self.flush(node).await {
            0
        } else {
            self.queued()
        };
        self.report_lost(node, queued, &Cause::Shutdown);
    }

    /// Closes the pool without waiting, since a successor may already do its work.
    pub(super) fn abort(&self, node: &Node) {
        self.refuse_casts();
        self.report_lost(
            node,
            self.queued(),
            &"its owner has exited, or it is being restarted",
        );
    }

    fn refuse_casts(&self) {
        // Wait for a cast that is being sent.
        let _sending = self.balancer.lock();
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    fn queued(&self) -> usize {
        let loads = (0..self.slots.len()).filter_map(|worker| self.load(worker));
        loads.sum()
    }

    fn report_lost(&self, node: &Node, queued: usize, cause: &dyn Display) {
        let lost = queued + self.waiting.lock().discard();
        if lost > 0 && self.has_casts.load(Ordering::Relaxed) {
            node.losses().count(Loss::Casts(lost));
            error!("{self} stopped, {lost} unhandled requests are lost: {cause}");
        }
    }

    /// Waits for the casts, as a step of the node's stop. Returns false if it gives up. Casts that
    /// keep arriving do not prolong it.
    async fn flush(&self, node: &Node) -> bool {
        let (_pace, origin) = (pace(), Instant::now());
        let now = || tiebeam_core::Instant::ZERO + core_duration(origin.elapsed());
        let mut progress = node.stop_plan().watch(now(), Step::Backlog, None);
        let mut handled = self.handled.load(Ordering::Relaxed);
        let unread = self.relay.lock().as_ref().map_or(0, |it| it.mailbox.len());
        let waiting = self.waiting.lock().len();
        let last = handled + unread + waiting + self.queued();
        let mut idle = pin!(self.idle());
        while timeout(std_duration(SAMPLE_INTERVAL), &mut idle)
            .await
            .is_err()
        {
            let before = std::mem::replace(&mut handled, self.handled.load(Ordering::Relaxed));
            if before > last && !self.is_stopping.load(Ordering::SeqCst) {
                break;
            } else if before <= last && before != handled {
                progress.record(now());
            } else if now() >= progress.deadline() {
                node.stop_stalled(progress.stalled(now()));
                return false;
            }
            if now() >= progress.limit() {
                return false;
            }
        }
        true
    }

    /// Waits until the backlog has been empty, and each worker has been idle since.
    async fn idle(&self) {
        if !self.has_casts.load(Ordering::Relaxed) && self.is_relay_idle() {
            return;
        }
        let has_workers = || (0..self.slots.len()).any(|worker| self.load(worker).is_some());
        while has_workers() && !(self.is_relay_idle() && self.waiting.lock().len() == 0) {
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
