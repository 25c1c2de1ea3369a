//! A manager's handles to its runners.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::placement::crash_loops::CrashLoops;
use crate::placement::lease::Lease;
use crate::placement::queue::{self, DroppedCasts, UnfinishedRequests};
use crate::placement::runner::{ReleaseReason, Report, RunnerControl, RunnerId, Slot};
use crate::placement::spec::Spec;
use crate::setup::Limits;

/// A handle to a runner. Dropping it revokes the lease, which suspends any remaining work.
pub(super) struct Runner {
    id: RunnerId,
    is_settled: bool,
    control: watch::Sender<RunnerControl>,
    pub(super) lease: Arc<Lease>,
    pub(super) requests: queue::Sender,
}

impl Runner {
    /// Takes the reason and the mode from `signal`.
    pub(super) fn release(&self, signal: RunnerControl) {
        if signal.release == Some(ReleaseReason::Lost) {
            self.lease.revoke();
        }
        self.control.send_modify(|control| {
            if control.release != Some(ReleaseReason::Lost) {
                (control.release, control.is_optional) = (signal.release, signal.is_optional);
                control.stop_began = control.stop_began.or(signal.stop_began);
            }
        });
    }

    pub(super) fn is_lost(&self) -> bool {
        self.control.borrow().release == Some(ReleaseReason::Lost)
    }

    pub(super) fn unfinished(&self) -> Arc<UnfinishedRequests> {
        Arc::clone(&self.requests.unfinished)
    }

    pub(super) fn kill(&self) {
        self.control.send_modify(|control| control.kill = true);
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.lease.revoke();
    }
}

pub(super) struct Runners {
    /// The runners that the slot reconciler knows, by slot.
    attached: BTreeMap<usize, Runner>,
    /// Runners that have given up their slot. They limit their own lifetime.
    detached: BTreeMap<RunnerId, Runner>,
    started: u64,
    pub(super) dropped_casts: Arc<DroppedCasts>,
    pub(super) crash_loops: Arc<CrashLoops>,
    reporter: mpsc::Sender<(RunnerId, Report)>,
    pub(super) reports: mpsc::Receiver<(RunnerId, Report)>,
}

impl Runners {
    pub(super) fn new(spec: &Spec, crash_loops: Arc<CrashLoops>) -> Self {
        let (reporter, reports) = mpsc::channel(spec.slots as usize);
        Self {
            attached: BTreeMap::new(),
            detached: BTreeMap::new(),
            started: 0,
            dropped_casts: DroppedCasts::new(spec.node(), &spec.name),
            crash_loops,
            reporter,
            reports,
        }
    }

    /// Whether no slot has a runner.
    pub(super) fn is_empty(&self) -> bool {
        self.attached.is_empty()
    }

    /// Adds a runner, and returns its side of the channels.
    pub(super) fn add(&mut self, slot: usize, lease: Arc<Lease>, limits: &Limits) -> Slot {
        self.started += 1;
        let id = RunnerId {
            slot,
            serial: self.started,
        };
        let (control, control_receiver) = watch::channel(RunnerControl::default());
        let (requests, request_receiver) = queue::channel(limits, &self.dropped_casts);
        let runner = Runner {
            id,
            is_settled: false,
            control,
            lease: Arc::clone(&lease),
            requests,
        };
        self.attached.insert(slot, runner);
        Slot {
            id,
            lease,
            control: control_receiver,
            requests: request_receiver,
            reports: self.reporter.clone(),
            crash_loops: Arc::clone(&self.crash_loops),
        }
    }

    pub(super) fn get(&self, slot: usize) -> Option<&Runner> {
        self.attached.get(&slot)
    }

    pub(super) fn is_attached(&self, id: RunnerId) -> bool {
        self.get(id.slot).is_some_and(|runner| runner.id == id)
    }

    pub(super) fn has_detached(&self) -> bool {
        !self.detached.is_empty()
    }

    /// Whether a detached runner is still moving its work.
    pub(super) fn has_unsettled(&self) -> bool {
        self.detached.values().any(|runner| !runner.is_settled)
    }

    pub(super) fn set_settled(&mut self, id: RunnerId, is_settled: bool) {
        if let Some(runner) = self.detached.get_mut(&id) {
            runner.is_settled = is_settled;
        }
    }

    pub(super) fn detach(&mut self, slot: usize) {
        if let Some(runner) = self.attached.remove(&slot) {
            runner.lease.detach();
            self.detached.insert(runner.id, runner);
        }
    }

    /// Removes a runner that has exited. Returns it if it still had its slot.
    pub(super) fn remove(&mut self, id: RunnerId) -> Option<Runner> {
        match self.detached.remove(&id) {
            Some(_) => None,
            None => self.attached.remove(&id.slot),
        }
    }

    /// Reports the loss of all claims, also to the runners that are being released.
    pub(super) fn lose_all(&self) {
        for runner in self.attached.values().chain(self.detached.values()) {
            runner.release(RunnerControl {
                release: Some(ReleaseReason::Lost),
                ..RunnerControl::default()
            });
        }
    }

    /// Releases the runners that the slot reconciler no longer knows, in a drain or a stop.
    pub(super) fn release_detached(&self, stop_began: Option<Instant>) {
        for runner in self.detached.values() {
            runner.release(RunnerControl {
                release: Some(ReleaseReason::Drain),
                stop_began,
                ..RunnerControl::default()
            });
        }
    }

    /// Drops the attached runners, and returns their slots.
    pub(super) fn clear(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.attached).into_keys().collect()
    }
}
