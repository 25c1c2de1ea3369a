//! The runner of a ring, pool or singleton: acquire, serve requests, release.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::dynamic_supervisor::Phase;
use tiebeam_core::placement::crash_loop::Event;
use tiebeam_wire::{Pid, Term};
use tokio::sync::watch;
use tokio::time::timeout;

use super::backlog::{limit_partition, limit_worker};
use super::dispatch::serve;
use super::lease::Lease;
use super::queue;
use super::request::SlotRequest;
use super::runner::{ReleaseReason, Report, RunnerControl, Slot};
use super::task::Task;
use crate::node::runtime::Jobs;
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

    /// Returns when the runner must end without [`Self::release`], because its lease ran out.
    fn expired(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Handles a call or a cast for the slot.
    fn request(
        &self,
        slot: u32,
        lease: &Lease,
        request: SlotRequest,
    ) -> impl Future<Output = ()> + Send {
        let _ = (slot, lease, request);
        async {}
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
    let (mut killed, mut calls) = (slot.control.clone(), task.node().runtime().jobs());
    let (mut phase, mut releasing) = (Phase::Start, false);
    let _run = slot.crash_loops.starting(slot.number());
    let outcome = tokio::select! {
        biased;
        () = wait_for(&mut killed, |control| control.kill) => None,
        () = work.expired() => Some(Ok(())),
        outcome = run_slot(work, &mut slot, &mut calls, task, &mut phase, &mut releasing) => {
            Some(outcome)
        }
    };
    if let Some(Err(reason)) = &outcome
        && killed.borrow().release.is_none()
    {
        slot.crash_loops.exited(slot.number(), phase, reason);
    }
    cancel_calls(&mut slot.requests, &mut calls).await;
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
    calls: &mut Jobs<()>,
    task: &Task,
    phase: &mut Phase,
    releasing: &mut bool,
) -> Result<(), Term> {
    let (slot, release_timeout) = (runner.number(), task.release_timeout);
    let Slot {
        id,
        lease,
        control,
        requests,
        reports,
        crash_loops,
    } = runner;
    // If the channel is full, the next report will do.
    let prolong = || _ = reports.try_send((*id, Report::Prolong));
    let backlog = Arc::clone(&requests.backlog);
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
    let failed = 'served: {
        let mut observer = control.clone();
        let released = wait_for(&mut observer, |control| control.release.is_some());
        let queue = (&mut *requests, released);
        let mut serving = pin!(serve(work, (slot, lease), queue, calls, task));
        let failed = tokio::select! {
            biased;
            () = wait_for(control, |control| control.release.is_some()) => None,
            reason = caught(work.hold(slot, lease)) => Some(reason.unwrap_or_else(|panic| panic)),
            () = &mut serving => break 'served None,
        };
        if failed.is_none() {
            tokio::select! {
                biased;
                () = wait_for(control, lost) => {}
                () = serving => {}
                () = limit_partition(&backlog, task, prolong) => {}
            }
        }
        failed
    };
    if let Some(reason) = failed {
        let _ = timeout(release_timeout, caught(work.failed(slot, &reason))).await;
        return Err(reason);
    }
    cancel_calls(requests, calls).await;
    let reason = control.borrow().release.unwrap_or(ReleaseReason::Lost);
    *releasing = true;
    let worker = work.worker(slot);
    tokio::select! {
        biased;
        _ = caught(work.release(slot, reason)) => {}
        () = limit_worker(worker, task, prolong) => {}
    }
    Ok(())
}

/// Cancels in-flight calls and rejects queued ones, which their callers retry at the next owner.
async fn cancel_calls(requests: &mut queue::Receiver, calls: &mut Jobs<()>) {
    requests.discard();
    calls.shutdown().await;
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
