//! The node's [`StopRecord`], from which all steps of its stop take their deadlines.

use std::sync::Arc;

use tiebeam_core::shutdown::{DEFAULT_GRACE_PERIOD, StopPlan};
use tiebeam_core::{Duration, Instant, StopRecord};

use crate::node::Node;
use crate::util::sync::Mutex;
use crate::util::time::core_instant;

#[derive(Default)]
struct Stop {
    record: StopRecord,
    /// The setting of the cluster that was started last.
    grace_period: Option<Duration>,
    /// The number of [`StopGuard`]s.
    guards: usize,
}

impl Stop {
    fn grace_period(&self) -> Duration {
        self.grace_period.unwrap_or(DEFAULT_GRACE_PERIOD)
    }
}

#[derive(Default)]
struct SharedStop(Mutex<Stop>);

/// Keeps the node's stop going. After the last one is dropped, the node may join again.
pub(crate) struct StopGuard {
    node: Node,
    is_step: bool,
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.node.with_stop(|stop, now| {
            if self.is_step {
                stop.record.exit(now, stop.grace_period());
            }
            stop.guards -= 1;
            if stop.guards == 0 {
                stop.record = StopRecord::default();
            }
        });
    }
}

impl Node {
    pub(crate) fn set_grace_period(&self, grace_period: Duration) {
        self.with_stop(|stop, _| stop.grace_period = Some(grace_period));
    }

    /// Begins the node's stop, or joins it.
    pub(crate) fn begin_stop(&self) -> StopGuard {
        self.guard_stop(false)
    }

    /// Like [`Node::begin_stop`], for one of Tiebeam's own steps.
    pub(crate) fn begin_stop_step(&self) -> StopGuard {
        self.guard_stop(true)
    }

    /// The plan of the node's stop. On a node that runs on, it is that of a stop of its own.
    pub(crate) fn stop_plan(&self) -> StopPlan {
        self.with_stop(|stop, now| stop.record.plan(now, stop.grace_period()))
    }

    /// The plan of a stop of its own, which begins now.
    pub(crate) fn own_stop_plan(&self) -> StopPlan {
        self.with_stop(|stop, now| StopRecord::default().plan(now, stop.grace_period()))
    }

    /// Records the time that the node's stop has wasted in all, once a step has given up.
    pub(crate) fn stop_stalled(&self, total: Duration) {
        self.with_stop(|stop, now| {
            if stop.record.has_begun() {
                stop.record.stall(now, total);
            }
        });
    }

    pub(crate) fn stop_record(&self) -> StopRecord {
        self.with_stop(|stop, _| stop.record)
    }

    fn guard_stop(&self, is_step: bool) -> StopGuard {
        self.with_stop(|stop, now| {
            stop.guards += 1;
            stop.record.begin(now);
            if is_step {
                stop.record.enter(now, stop.grace_period());
            }
        });
        let node = self.clone();
        StopGuard { node, is_step }
    }

    fn with_stop<T>(&self, change: impl FnOnce(&mut Stop, Instant) -> T) -> T {
        let shared: Arc<SharedStop> = self.extension();
        change(&mut shared.0.lock(), core_instant(self.uptime()))
    }
}
