//! The runner of a pool or singleton: acquire, run, release.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::dynamic_supervisor::Phase;
use tiebeam_core::placement::crash_loop::Event;
use tiebeam_wire::{Pid, Term};
use tokio::sync::watch;
use tokio::time::timeout;

use super::backlog::limit_worker;
use super::lease::Lease;
use super::runner::{ReleaseReason, RunnerControl, Slot};
use super::task::Task;
use crate::util::panic::caught;

/// The steps of a slot's work.
pub(crate) trait Callbacks: Send + Sync + 'static {
    /// Called when this node acquires the slot, and again after an error or panic.
    fn on_acquire(
        &self,
        slot: u32,
        lease: &Arc<Lease>,
    ) -> impl Future<Output = Result<(), Term>> + Send;

    /// Runs while the slot is owned. Returns only on failure, with the reason.
    fn hold(&self, slot: u32, lease: &Arc<Lease>) -> impl Future<Output = Term> + Send {
        let _ = (slot, lease);
        std::future::pending()
    }

    /// Called when the work fails, before it is retried here or elsewhere.
    fn failed(&self, slot: u32, reason: &Term) -> impl Future<Output = ()> + Send {
        let _ = (slot, reason);
        async {}
    }

    /// The process whose mailbox [`Self::release`] waits for.
    fn worker(&self, slot: u32) -> Option<Pid> {
        let _ = slot;
        None
    }

    /// Called when another node is about to acquire the slot, or may already have.
    fn release(&self, slot: u32, reason: ReleaseReason) -> impl Future<Output = ()> + Send;
}

/// Implements [`Work::run`](super::runner::Work::run) with callbacks.
pub(crate) async fn run<W: Callbacks>(
    work: &Arc<W>,
    mut slot: Slot,
    task: &Task,
) -> Result<(), Term> {
    let mut killed = slot.control.clone();
    let (mut phase, mut releasing) = (Phase::Start, false);
    let _run = slot.crash_loops.starting(slot.number());
    slot.requests.discard();
    let outcome = tokio::select! {
        biased;
        () = wait_for(&mut killed, |control| control.kill) => None,
        outcome = run_slot(work, &mut slot, task, &mut phase, &mut releasing) => {
            Some(outcome)
        }
    };
    if let Some(Err(reason)) = &outcome
        && killed.borrow().release.is_none()
    {
        slot.crash_loops.exited(slot.number(), phase, reason);
    }
    if outcome.is_none() && !releasing {
        // Only the work can stop what it started. No time is left, so poll it just once.
        let reason = killed.borrow().release.unwrap_or(ReleaseReason::Lost);
        let _ = timeout(Duration::ZERO, caught(work.release(slot.number(), reason))).await;
    }
    outcome.unwrap_or_else(|| Err(Term::atom("killed")))
}

/// Runs a slot like [`run`], but cannot be killed. `releasing` becomes true when
/// [`Callbacks::release`] is called.
async fn run_slot<W: Callbacks>(
    work: &Arc<W>,
    runner: &mut Slot,
    task: &Task,
    phase: &mut Phase,
    releasing: &mut bool,
) -> Result<(), Term> {
    let (slot, release_timeout) = (runner.number(), task.release_timeout);
    let Slot {
        lease,
        control,
        crash_loops,
        ..
    } = runner;
    let lost = |control: RunnerControl| control.release == Some(ReleaseReason::Lost);
    // A graceful release lets `on_acquire` finish.
    tokio::select! {
        biased;
        () = wait_for(control, lost) => {}
        owned = caught(work.on_acquire(slot, lease)) => {
            owned.flatten()?;
            *phase = Phase::Run;
            crash_loops.record(slot, Event::Started);
        }
    }
    let failed = tokio::select! {
        biased;
        () = wait_for(control, |control| control.release.is_some()) => None,
        reason = caught(work.hold(slot, lease)) => Some(reason.unwrap_or_else(|panic| panic)),
    };
    if let Some(reason) = failed {
        let _ = timeout(release_timeout, caught(work.failed(slot, &reason))).await;
        return Err(reason);
    }
    let reason = control.borrow().release.unwrap_or(ReleaseReason::Lost);
    *releasing = true;
    let worker = work.worker(slot);
    tokio::select! {
        biased;
        _ = caught(work.release(slot, reason)) => {}
        () = limit_worker(worker, task) => {}
    }
    Ok(())
}

/// Waits for a control signal that satisfies `is`.
pub(crate) async fn wait_for(
    control: &mut watch::Receiver<RunnerControl>,
    is: impl Fn(RunnerControl) -> bool,
) {
    // Without a sender this future is about to be dropped.
    if control.wait_for(|control| is(*control)).await.is_err() {
        std::future::pending().await
    }
}
