//! What becomes of a child when its lease runs out.
//!
//! A suspension does not stop the tasks that a child owns. So one that can be rebuilt from its
//! state is *parked*: its server is dropped, and its process stays. Any other is suspended with the
//! processes that are linked to it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tiebeam_core::placement::release::SAMPLE_INTERVAL;
use tokio::time::sleep;

use super::{Instance, Shared, build};
use crate::util::panic::log_panic;
use crate::util::time::std_duration;

/// How often a busy child is checked while it may finish its requests.
const GRACE_INTERVAL: Duration = Duration::from_millis(10);

impl Instance {
    /// Handles the end of the lease.
    pub(in crate::dynamic_supervisor) fn suspend(&mut self) {
        let shared = &self.shared;
        let runtime = shared.context.partitions.settings.node().runtime();
        if shared.is_suspendable && shared.handoff.is_some() {
            self.suspension = Some(runtime.work(Arc::clone(shared).park()));
        } else if shared.is_suspendable
            && let Some(helpers) = shared.server.suspend_helpers(&shared.parent)
        {
            let lease = Arc::clone(&shared.context.lease);
            self.suspension = Some(runtime.work(async move {
                lease.valid().await;
                drop(helpers);
            }));
        } else {
            if shared.handoff.is_some() {
                shared.gate.keep_final_state();
            }
            shared.server.kill();
        }
    }
}

impl Shared {
    /// A request that outlasts the grace period stays suspended, because the state may be
    /// inconsistent until it ends. The processes that cannot be suspended with it are stopped.
    async fn park(self: Arc<Self>) {
        let lease = &self.context.lease;
        loop {
            let interval = match lease.is_in_grace() {
                true => GRACE_INTERVAL,
                false => std_duration(SAMPLE_INTERVAL),
            };
            tokio::select! {
                biased;
                true = self.park_after_callback() => return,
                () = sleep(interval) => {}
            }
            if !self.needs_parking() {
                return;
            }
            if lease.current().is_none() && !lease.is_in_grace() {
                self.cut_links();
            }
        }
    }

    fn needs_parking(&self) -> bool {
        self.context.lease.current().is_none() || self.has_cut_links.load(Ordering::Relaxed)
    }

    fn cut_links(&self) {
        if self.server.cut_unleased_links(&self.parent) {
            self.has_cut_links.store(true, Ordering::Relaxed);
        }
    }

    /// Returns false if the child is still busy.
    async fn park_after_callback(&self) -> bool {
        let (Some(factory), Some(mut value)) = (&self.handoff, self.gate.value().await) else {
            return false;
        };
        if !self.needs_parking() {
            return true;
        }
        let awaits_replies = self.context.lease.is_in_grace() && self.gate.owes_replies();
        if awaits_replies || self.gate.has_concurrent_calls() {
            return false;
        }
        let parked = catch_unwind(AssertUnwindSafe(|| {
            // Its `init` has yet to run, or it is stopping.
            let Some(state) = value.state() else {
                return false;
            };
            self.cut_links();
            let has_cut_links = self.has_cut_links.swap(false, Ordering::Relaxed);
            if build(factory, &state).is_ok() {
                value.park(state);
                self.server.await_rebuild();
            } else if has_cut_links {
                self.server.kill();
            }
            true
        }));
        parked.unwrap_or_else(|panic| {
            log_panic(&*panic);
            self.server.kill();
            true
        })
    }
}
