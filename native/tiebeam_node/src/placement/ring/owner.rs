//! The runner of one partition: it restores the state, serves requests, and hands the state off.
//! [`tiebeam_core::placement::ring`] has the order of a move.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tiebeam_core::dynamic_supervisor::Phase as ExitPhase;
use tiebeam_core::dynamic_supervisor::parts::MAX_STATE_BYTES;
use tiebeam_core::placement::crash_loop::Event;
use tiebeam_core::placement::ring::{HandoffPlan, StartVerdict};
use tiebeam_wire::{Term, decode, value};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::restores::{Kept, hash};
use super::store::Store;
use super::{HANDOFF, Partitions, RingHandler};
use crate::placement::callbacks::{self, Callbacks, wait_for};
use crate::placement::crash_loops::CrashLoops;
use crate::placement::lease::Lease;
use crate::placement::reentry;
use crate::placement::request::SlotRequest;
use crate::placement::runner::{
    LOST_CLAIM_TIMEOUT, ReleaseReason, Report, RunnerControl, RunnerId, Slot,
};
use crate::placement::task::Task;
use crate::util::log::warn;
use crate::util::panic::caught;
use crate::util::sync::Mutex;
use crate::util::time::{core_duration, std_duration};

/// The delay between attempts to restore a state.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How far the handler is with the partition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// It has not been called, or has released the partition.
    Idle,
    /// It needs `on_release`, but has no state yet.
    Starting,
    Owned,
}

pub(super) struct Owner<H> {
    ring: Arc<Partitions<H>>,
    task: Arc<Task>,
    id: RunnerId,
    number: u32,
    lease: Arc<Lease>,
    control: watch::Receiver<RunnerControl>,
    reports: mpsc::Sender<(RunnerId, Report)>,
    crash_loops: Arc<CrashLoops>,
    store: Store,
    phase: Mutex<Phase>,
    /// The state of an interrupted runner, until the handler has it again.
    memory: Mutex<Option<Vec<u8>>>,
}

impl<H: RingHandler> Owner<H> {
    pub(super) async fn run(
        ring: Arc<Partitions<H>>,
        slot: Slot,
        task: Arc<Task>,
    ) -> Result<(), Term> {
        let number = slot.number();
        let kept = ring.restores.lock().kept.remove(&number);
        // The slot reconciler may still wait for a release that it would let the runner decline.
        if kept.is_some() && slot.control.borrow().release.is_none() {
            for report in [Report::Decline, Report::Movable] {
                let _ = slot.reports.send((slot.id, report)).await;
            }
        }
        let (phase, memory) = match kept {
            Some(Kept::Owned) => (Phase::Owned, None),
            Some(Kept::Interrupted(state)) => (Phase::Idle, state),
            None => (Phase::Idle, None),
        };
        let owner = Arc::new(Self {
            ring,
            id: slot.id,
            number,
            lease: Arc::clone(&slot.lease),
            control: slot.control.clone(),
            reports: slot.reports.clone(),
            crash_loops: Arc::clone(&slot.crash_loops),
            store: Store::new(&task, number, Arc::clone(&slot.lease)),
            task,
            phase: Mutex::new(phase),
            memory: Mutex::new(memory),
        });
        let result = callbacks::run(&owner, slot, &owner.task).await;
        if result.is_ok() && owner.ring.hands_off {
            Box::pin(owner.finish()).await;
        }
        if owner.memory.lock().is_some() {
            owner.warn_dropped("its claim ended during an outage");
        }
        result
    }

    fn phase(&self) -> Phase {
        *self.phase.lock()
    }

    fn warn_dropped(&self, cause: &str) {
        let (ring, partition) = (&self.task.name, self.number);
        warn!("the ring {ring} dropped the state of partition {partition}: {cause}");
    }

    /// Whether the partition must be given up without a handoff.
    fn is_ended(control: RunnerControl) -> bool {
        control.kill || control.release == Some(ReleaseReason::Lost)
    }

    async fn ended(&self) {
        wait_for(&mut self.control.clone(), Self::is_ended).await;
    }

    // ---- starting

    async fn acquire(&self) -> Result<(), Term> {
        let (rows, stored) = self.store.load().await;
        let is_outdated = self.ring.restores.lock().is_outdated(self.number);
        let memory = self.memory.lock().clone();
        let state = match (memory, stored) {
            (Some(state), _) => Ok(state),
            (None, None) => Err("its previous owner failed while it stored it"),
            _ if !self.ring.hands_off => {
                Err("it was handed off, but this node lacks Ring::handoff")
            }
            _ if is_outdated => Err("a node without a handoff has owned it since"),
            (None, Some(state)) => Ok(state),
        };
        let restored = match state {
            Ok(state) => self.restore(&state).await?.then(|| hash(&state)),
            Err(cause) => {
                self.start(None).await?;
                if !rows.is_empty() {
                    self.warn_dropped(cause);
                }
                None
            }
        };
        *self.phase.lock() = Phase::Owned;
        *self.memory.lock() = None;
        self.ring.restores.lock().started(self.number, restored);
        self.store.delete(&rows).await;
        Ok(())
    }

    async fn start(&self, state: Option<&[u8]>) -> Result<(), Term> {
        let decode = |state| decode::decode(&Bytes::copy_from_slice(state));
        let state = state.map(decode).transpose();
        let state = state.map_err(|error| Term::from(error.to_string()))?;
        let (handler, number) = (&self.ring.handler, self.number);
        let on_own = pin!(async {
            *self.phase.lock() = Phase::Starting;
            Box::pin(handler.on_own(number, self.lease.token())).await
        });
        self.ring.reset(number, self.lease.run(on_own)).await??;
        let Some(state) = state else { return Ok(()) };
        let restore = pin!(async { Box::pin(handler.restore(number, state)).await });
        let result = self
            .ring
            .reset(number, self.lease.run(restore))
            .await
            .flatten();
        if result.is_err() {
            let _ = timeout(
                self.task.release_timeout,
                self.on_release(ReleaseReason::Lost),
            )
            .await;
        }
        result
    }

    /// Retries until the handler has started, and returns whether that was with the state. A
    /// failure here must not count toward the restart limit, which would end all partitions.
    async fn restore(&self, state: &[u8]) -> Result<bool, Term> {
        let mut attempts = 0u32;
        loop {
            let Err(reason) = self.start(Some(state)).await else {
                return Ok(true);
            };
            let (ring, partition) = (&self.task.name, self.number);
            warn!("the ring {ring} failed to restore the state of partition {partition}: {reason}");
            self.crash_loops
                .exited(partition, ExitPhase::Start, &reason);
            self.crash_loops.record(partition, Event::Starting);
            attempts = attempts.saturating_add(1);
            let restores = &self.ring.restores;
            let verdict = restores
                .lock()
                .failed(&self.task, partition, hash(state), attempts);
            if verdict == StartVerdict::DropState && self.start(None).await.is_ok() {
                self.warn_dropped("restore keeps failing with it, and restores the others");
                return Ok(false);
            }
            // A state in memory cannot follow.
            if verdict == StartVerdict::HandOn && self.memory.lock().is_none() {
                let _ = self.reports.send((self.id, Report::Relocate)).await;
            }
            let mut control = self.control.clone();
            let released = wait_for(&mut control, |control| control.release.is_some());
            if timeout(RETRY_DELAY, released).await.is_ok() {
                return Err(reason);
            }
        }
    }

    // ---- stopping

    /// Follows the last request of a ring with a handoff.
    async fn finish(&self) {
        let control = *self.control.borrow();
        if let Some(reason) = control.release.filter(|_| self.phase() == Phase::Owned) {
            let is_finished = tokio::select! {
                biased;
                () = self.ended() => false,
                () = self.expired() => false,
                () = self.hand_off(reason, control.is_optional) => true,
            };
            if is_finished {
                return;
            }
        }
        let mut state = None;
        if self.phase() == Phase::Owned && !Self::is_ended(*self.control.borrow()) {
            let taken = self.take_state(LOST_CLAIM_TIMEOUT).await;
            state = taken.inspect_err(|error| self.warn_dropped(error)).ok();
        }
        let _ = timeout(LOST_CLAIM_TIMEOUT, self.on_release(ReleaseReason::Lost)).await;
        if !Self::is_ended(*self.control.borrow()) {
            let state = state.or_else(|| self.memory.lock().take());
            self.keep(Kept::Interrupted(state));
        }
    }

    fn keep(&self, kept: Kept) {
        self.ring.restores.lock().kept.insert(self.number, kept);
    }

    async fn hand_off(&self, reason: ReleaseReason, is_optional: bool) {
        let plan = HandoffPlan::new(core_duration(self.task.release_timeout));
        let limit = std_duration(if is_optional {
            plan.replies
        } else {
            plan.store
        });
        let save = async {
            if is_optional && let Some(node) = self.node_without_handoff() {
                return Err(format!("the ring has no handoff on {node}"));
            }
            let state = self.take_state(std_duration(plan.replies)).await?;
            self.store.save(&state, limit).await
        };
        let prolong = async {
            let began = Instant::now();
            while began.elapsed() < limit && self.lease.current().is_some() {
                self.prolong();
                sleep(std_duration(plan.prolong)).await;
            }
            pending().await
        };
        let saved = tokio::select! {
            saved = save => saved,
            never = prolong => never,
        };
        match saved {
            Ok(()) => {}
            Err(error) if is_optional => {
                if self.ring.warnings.lock().is_due("declined") {
                    let ring = &self.task.name;
                    warn!("the ring {ring} declined a move that would cost a state: {error}");
                }
                return self.keep(Kept::Owned);
            }
            Err(error) => self.warn_dropped(&error),
        }
        self.prolong();
        let _ = timeout(self.task.release_timeout, self.on_release(reason)).await;
    }

    fn prolong(&self) {
        // If the channel is full, the next report will do.
        let _ = self.reports.try_send((self.id, Report::Prolong));
    }

    fn node_without_handoff(&self) -> Option<String> {
        let mut peers = self.task.participant_metadata();
        let (pid, _) = peers.find(|(_, meta)| {
            let is_draining = meta
                .get_atom("draining")
                .is_some_and(|it| it.is_atom("true"));
            meta.get_atom(HANDOFF).is_none() && !is_draining
        })?;
        Some(pid.node.as_str().to_owned())
    }

    async fn take_state(&self, limit: Duration) -> Result<Vec<u8>, String> {
        let state = async { Box::pin(self.ring.handler.state(self.number)).await };
        let state = caught(reentry::transition_scope(
            &self.task.name,
            self.number,
            state,
        ));
        let state = timeout(limit, state).await;
        let state = state.map_err(|_| format!("RingHandler::state took over {limit:?}"))?;
        let state = state.map_err(|reason| self.ring.inspect_panic(self.number, &reason))?;
        let state = value::to_vec(&state).map_err(|error| error.to_string())?;
        match state.len() {
            ..=MAX_STATE_BYTES => Ok(state),
            bytes => Err(format!(
                "state too large: {bytes} bytes, the limit is {MAX_STATE_BYTES}"
            )),
        }
    }

    async fn on_release(&self, reason: ReleaseReason) {
        let phase = std::mem::replace(&mut *self.phase.lock(), Phase::Idle);
        if phase != Phase::Idle {
            let on_release =
                async { Box::pin(self.ring.handler.on_release(self.number, reason)).await };
            // A panic has been logged.
            let _ = self.ring.reset(self.number, on_release).await;
        }
    }
}

impl<H: RingHandler> Callbacks for Owner<H> {
    async fn on_acquire(&self, _: u32, _: &Arc<Lease>) -> Result<(), Term> {
        match self.phase() {
            Phase::Owned => Ok(()),
            _ => Box::pin(self.acquire()).await,
        }
    }

    async fn expired(&self) {
        if !self.ring.hands_off || self.task.is_suspendable {
            return pending().await;
        }
        // After an interruption, the runner starts without a lease.
        if self.phase() == Phase::Idle {
            self.lease.valid().await;
        }
        while let Some(token) = self.lease.current() {
            self.lease.changed(Some(token)).await;
        }
    }

    async fn request(&self, slot: u32, lease: &Lease, request: SlotRequest) {
        self.ring.request(slot, lease, request).await;
    }

    async fn release(&self, _: u32, reason: ReleaseReason) {
        // Otherwise the handoff comes first.
        if !self.ring.hands_off || Self::is_ended(*self.control.borrow()) {
            self.on_release(reason).await;
        }
    }
}
