//! Calls a handler's callbacks that start a partition, take its state, and release it.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use tiebeam_core::dynamic_supervisor::parts::MAX_STATE_BYTES;
use tiebeam_wire::{Term, decode, value};
use tokio::time::timeout;

use super::fields::dropped_field;
use super::store::{Store, Stored};
use super::{Partitions, reentry};
use crate::node::loss::{Cause, Loss};
use crate::placement::lease::Lease;
use crate::placement::runner::ReleaseReason;
use crate::placement::spec::Spec;
use crate::util::log::warn;
use crate::util::panic::caught;
use crate::util::sync::Mutex;

/// How far the handler is with the partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It has not been called, or has released the partition.
    Idle,
    /// It needs `on_release`, but has no state yet.
    Starting,
    Owned,
}

/// Why a partition failed to start.
pub(super) enum StartError {
    /// It had no state.
    Failed(Term),
    /// It had a state, which stays.
    Unreadable(Term),
}

pub(super) struct Lifecycle {
    pub(super) ring: Arc<Partitions>,
    pub(super) spec: Arc<Spec>,
    pub(super) number: u32,
    pub(super) lease: Arc<Lease>,
    pub(super) store: Store,
    phase: Mutex<Phase>,
}

impl Lifecycle {
    pub(super) fn new(
        ring: Arc<Partitions>,
        spec: Arc<Spec>,
        number: u32,
        lease: Arc<Lease>,
    ) -> Self {
        Self {
            store: Store::new(&spec, number, Arc::clone(&lease)),
            phase: Mutex::new(Phase::Idle),
            ring,
            spec,
            number,
            lease,
        }
    }

    pub(super) fn phase(&self) -> Phase {
        *self.phase.lock()
    }

    pub(super) fn report_loss(&self, cause: Cause) {
        let work = format!("partition {} of the ring {}", self.number, self.spec.name);
        (self.spec.node().losses()).report(work, Loss::States(1), cause);
    }

    /// Starts the handler with the state in memory, or else with the stored one. Returns whether the
    /// store has a state that must be invalidated before the first request.
    pub(super) async fn start(&self, memory: Option<Arc<Term>>) -> Result<bool, StartError> {
        if let Some(state) = memory {
            let started = self.own(Some(Term::clone(&state)), false).await;
            return started.map(|_| false).map_err(StartError::Unreadable);
        }
        let (hands_off, count) = (self.ring.hands_off, self.spec.slots);
        let dropped = match self.store.load(hands_off).await {
            Stored::Nothing => None,
            Stored::Incomplete => Some("its previous owner failed while it stored it"),
            _ if !hands_off => Some("it was handed off, but this node lacks Ring::handoff"),
            Stored::OtherCount(other) => {
                return Err(StartError::Unreadable(Term::from(format!(
                    "the ring's states were stored with {other} partitions, not {count}; restore \
                     that count, or discard partitions 0 to {}",
                    other.saturating_sub(1)
                ))));
            }
            Stored::State {
                bytes,
                is_from_beam,
            } => {
                let state = decode::decode(&Bytes::from(bytes));
                let state = state.map_err(|it| StartError::Unreadable(it.to_string().into()))?;
                let is_checked = is_from_beam && !self.spec.allows_data_loss;
                let started = self.own(Some(state), is_checked).await;
                return started.map(|_| true).map_err(StartError::Unreadable);
            }
        };
        let had_state = self.own(None, false).await.map_err(StartError::Failed)?;
        if let Some(cause) = dropped {
            let (ring, partition) = (&self.spec.name, self.number);
            warn!("the ring {ring} dropped the state of partition {partition}: {cause}");
        }
        if had_state || dropped.is_some() {
            self.spec.node().losses().count(Loss::States(1));
        }
        Ok(dropped.is_some())
    }

    /// A state that `is_checked` must come back from the handler with all its fields. Returns whether
    /// the partition has had a state before.
    async fn own(&self, state: Option<Term>, is_checked: bool) -> Result<bool, Term> {
        let (handler, number) = (&self.ring.handler, self.number);
        let on_own = pin!(async {
            *self.phase.lock() = Phase::Starting;
            handler.on_own(number, self.lease.token()).await
        });
        let owned = self.ring.reset(number, self.lease.run(on_own)).await;
        owned
            .flatten()
            .inspect_err(|_| *self.phase.lock() = Phase::Idle)?;
        if let Some(state) = state {
            let original = is_checked.then(|| state.clone());
            let restore = pin!(async { handler.restore(number, state).await });
            let mut restored = self
                .ring
                .reset(number, self.lease.run(restore))
                .await
                .flatten();
            if let (Ok(()), Some(original)) = (&restored, original) {
                restored = self.check_fields(&original).await;
            }
            if let Err(reason) = restored {
                let release = self.release(ReleaseReason::Lost);
                let _ = timeout(self.spec.release_timeout, release).await;
                return Err(reason);
            }
        }
        let had_state = self.ring.hands_off && self.store.mark_started().await;
        *self.phase.lock() = Phase::Owned;
        Ok(had_state)
    }

    async fn check_fields(&self, original: &Term) -> Result<(), Term> {
        // A handler that cannot return its state fails its handoffs, which are logged.
        let Ok(state) = self.lease.run(pin!(self.take_state())).await else {
            return Ok(());
        };
        dropped_field(original, &state).map_or(Ok(()), |field| {
            Err(Term::from(format!(
                "the handler would drop the field `{field}` of a state that Elixir has written; \
                 add the field, or call `Ring::allow_data_loss(true)`"
            )))
        })
    }

    pub(super) async fn take_state(&self) -> Result<Arc<Term>, String> {
        let state = async { self.ring.handler.state(self.number).await };
        let state = reentry::transition_scope(&self.spec.name, self.number, state);
        match caught(state).await {
            Ok(state) => Ok(Arc::new(state)),
            Err(reason) => Err(self.ring.inspect_panic(self.number, &reason)),
        }
    }

    pub(super) async fn save(&self, state: &Term) -> Result<(), String> {
        let state = value::to_vec(state).map_err(|error| error.to_string())?;
        let bytes = state.len();
        if bytes > MAX_STATE_BYTES {
            return Err(format!(
                "state too large: {bytes} bytes, the limit is {MAX_STATE_BYTES}"
            ));
        }
        self.store.save(&state).await;
        Ok(())
    }

    pub(super) async fn release(&self, reason: ReleaseReason) {
        let phase = std::mem::replace(&mut *self.phase.lock(), Phase::Idle);
        if phase != Phase::Idle {
            let on_release = async { self.ring.handler.on_release(self.number, reason).await };
            // A panic has been logged.
            let _ = self.ring.reset(self.number, on_release).await;
        }
    }
}
