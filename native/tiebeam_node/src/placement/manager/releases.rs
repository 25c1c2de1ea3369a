//! Releases a manager's runners, and decides when it may exit.

use tiebeam_core::placement::casts::Exit;
use tiebeam_core::placement::reconciler::{Action, Reason};
use tiebeam_core::shutdown::StopPlan;
use tiebeam_wire::Pid;
use tokio::time::Instant;

use super::Manager;
use super::linger::linger;
use crate::node::process::{Process, Signal};
use crate::placement::runner::{ReleaseReason, RunnerControl};
use crate::placement::spec::SpecKind;

impl Manager {
    fn stop_began(&mut self) -> Instant {
        *self.stop_began.get_or_insert_with(Instant::now)
    }

    fn stop_plan(&mut self) -> StopPlan {
        let began = self.stop_began();
        self.spec.stop_plan(began)
    }

    /// Stops this manager, alone or with its node.
    pub(super) async fn stop(&mut self, own: &Pid) {
        let plan = self.stop_plan();
        self.reconcile(own, |reconciler, now, actions| {
            reconciler.stop(now, plan, actions);
        })
        .await;
        self.runners.release_detached(self.stop_began);
    }

    pub(super) fn release(&mut self, slot: usize, reason: Reason) {
        let (release, stop_began) = match reason {
            Reason::Lost => (ReleaseReason::Lost, None),
            Reason::Rebalance => (ReleaseReason::Rebalance, None),
            Reason::Drain => (ReleaseReason::Drain, None),
            Reason::StepDown => (ReleaseReason::Rebalance, Some(Instant::now())),
            Reason::Shutdown => (ReleaseReason::Drain, Some(self.stop_began())),
        };
        let signal = RunnerControl {
            release: Some(release),
            is_optional: self.reconciler.is_optional(slot),
            stop_began,
            kill: false,
        };
        self.work.closed(slot as u32);
        self.postponed.remove(&slot);
        self.signal(slot, signal);
    }

    fn signal(&mut self, slot: usize, signal: RunnerControl) {
        if signal.release == Some(ReleaseReason::Drain) && self.casts.awaits_casts(slot as u32) {
            self.postponed.insert(slot, signal);
        } else if let Some(runner) = self.runners.get(slot) {
            runner.release(signal);
        }
    }

    pub(super) fn release_postponed(&mut self) {
        for (slot, signal) in std::mem::take(&mut self.postponed) {
            self.signal(slot, signal);
        }
    }

    pub(super) fn prepare_exit(&mut self) {
        // A manager that gives up must not wait for work that has stayed behind.
        let began = self.stop_began();
        self.runners.release_detached(Some(began));
        // Senders will see the grant of a pending claim.
        if self.spec.kind == SpecKind::Ring && self.reconciler.is_moving() {
            self.casts.expect_casts();
        }
    }

    /// Performs the reconciler's last actions, unless casts wait for their next owner.
    pub(super) async fn exit_if_done(&mut self, own: &Pid) {
        if !self.final_actions.contains(&Action::End) {
            return;
        }
        // They would wait for an owner that can no longer come, whereas this node can reclaim.
        for cast in self.work.take_stranded_casts(&self.spec) {
            self.receive(Signal::Cast(cast));
        }
        let plan = self.stop_plan();
        match self.casts.exit(plan) {
            Exit::Wait => {}
            Exit::Leave => {
                for action in std::mem::take(&mut self.final_actions) {
                    self.execute(action, own).await;
                }
            }
            Exit::Reclaim => {
                // The reconciler emits its last actions again.
                (self.final_actions).retain(|action| matches!(action, Action::Answer { .. }));
                let slots = self.casts.reclaim();
                self.reconcile(own, |reconciler, now, actions| {
                    for slot in slots {
                        reconciler.reclaim(now, slot as usize, actions);
                    }
                })
                .await;
            }
        }
    }

    /// Lingers, and postpones the exit if a cast has arrived that has no next owner yet.
    pub(super) async fn await_late_requests(&mut self, process: &mut Process, own: &Pid) {
        self.work.stopped();
        self.runners.clear();
        let node = self.spec.node().clone();
        let is_ring = self.spec.kind.has_partitions();
        let has_peers = || !node.router().connections().is_empty();
        linger(process, is_ring, has_peers, |it| _ = self.receive(it)).await;
        self.stopped = false;
        self.final_actions.push(Action::End);
        self.exit_if_done(own).await;
    }
}
