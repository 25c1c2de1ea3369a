//! Breaks deadlocks between handlers that call rings.
//!
//! A call waits for the earlier requests of its lane, so two handlers that call each other's keys
//! wait for each other. The cycle can span rings and nodes, so it is detected by a timeout, after
//! which calls overtake the blocked handler, one at a time. Casts still wait: no handler waits for a
//! cast except through a call.
//!
//! Only a call that holds up a lane can be part of a cycle. Such calls are *marked*, and no others
//! overtake. A spawned task or another server does not pass the mark on, so a cycle through one lasts
//! until a call times out.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::placement::partition;
use tokio::time::sleep;

use super::dispatch::Partition;
use super::schedule::{Lane, Turn};
use crate::placement::request::{CAST_WAITS, OWN_LANE};
use crate::placement::spec::Spec;
use crate::term::name::Name;

/// How long a handler's call to a ring may hold up the marked calls for the handler's key: longer
/// than a slow handler or a move usually takes, and well within a caller's default timeout.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The same if the handler calls another key of its own ring, where cycles are common.
const OWN_RING_TIMEOUT: Duration = Duration::from_millis(250);

tokio::task_local! {
    static REQUEST: Running;
    /// The ring and the partition of the running `on_own` or `on_release`.
    static TRANSITION: (Name, u32);
}

/// A request whose handler is running.
#[derive(Clone)]
pub(super) struct Running {
    partition: Arc<Partition>,
    lane: Lane,
    number: u64,
    is_call: bool,
    /// Whether a lane waits for it: its own, or that of its caller.
    holds_lane: bool,
}

impl Running {
    pub(super) fn new(partition: &Arc<Partition>, turn: &Turn) -> Self {
        let is_single = matches!(turn.lane, Lane::Single(_));
        Self {
            partition: Arc::clone(partition),
            lane: turn.lane.clone(),
            number: turn.request.number,
            is_call: turn.request.is_call(),
            holds_lane: !is_single || turn.request.request.is_marked(),
        }
    }

    /// Runs the request's handler.
    pub(super) fn scope<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        REQUEST.scope(self, handler)
    }

    fn is_own_lane(&self, ring: &Spec, key: &Name) -> bool {
        self.partition.ring == ring.name
            && match &self.lane {
                Lane::Key(own) => key.to_term() == *own,
                Lane::Partition => partition(key.bytes(), ring.slots) == self.partition.number,
                Lane::Single(_) => false,
            }
    }

    /// How long the request may wait for this ring before it counts as blocked, if ever.
    fn deadlock_timeout(&self, ring: &Spec) -> Option<Duration> {
        match (&self.lane, self.partition.ring == ring.name) {
            (Lane::Single(_), _) => None,
            (Lane::Partition, false) if !self.is_call => None,
            (Lane::Partition, true) => Some(Duration::ZERO),
            // Two busy keys that call each other would otherwise wait again for every request.
            (lane, _) if self.partition.update(|it| it.is_overtaken(lane)) => Some(Duration::ZERO),
            (_, true) => Some(OWN_RING_TIMEOUT),
            (_, false) => Some(DEADLOCK_TIMEOUT),
        }
    }
}

/// Keeps a request blocked until this is dropped.
struct Blocked(Running);

impl Drop for Blocked {
    fn drop(&mut self) {
        let Running { lane, number, .. } = &self.0;
        self.0.partition.update(|it| it.unblock(lane, *number));
    }
}

/// Runs `on_own` or `on_release`, during which the partition handles no call.
pub(super) fn transition_scope<F: Future>(
    ring: &Name,
    partition: u32,
    callback: F,
) -> impl Future<Output = F::Output> + use<F> {
    TRANSITION.scope((ring.clone(), partition), callback)
}

/// Whether this local partition handles no call until the current task's callback returns.
pub(super) fn blocks(ring: &Name, partition: u32) -> bool {
    let is_same = |(name, number): &(Name, u32)| *number == partition && name == ring;
    TRANSITION.try_with(is_same).unwrap_or(false)
}

/// The mark for the current task's call to this key of this ring.
pub(super) fn mark(ring: &Spec, key: &Name) -> Option<&'static str> {
    let mark = |request: &Running| match request.is_own_lane(ring, key) {
        true => Some(OWN_LANE),
        false => request.holds_lane.then_some(CAST_WAITS),
    };
    REQUEST.try_with(mark).unwrap_or_default()
}

/// Must be polled for as long as a call to this key of this ring is pending.
pub(super) async fn break_deadlock(ring: &Spec, key: &Name) -> Infallible {
    let Ok(request) = REQUEST.try_with(Running::clone) else {
        return pending().await;
    };
    let Some(timeout) = request.deadlock_timeout(ring) else {
        return pending().await;
    };
    if request.is_own_lane(ring, key) {
        // Other callers must not slip in before this call, which overtakes anyway.
        sleep(OWN_RING_TIMEOUT).await;
    } else if !timeout.is_zero() {
        sleep(timeout).await;
    }
    (request.partition).update(|it| it.block(&request.lane, request.number));
    let _blocked = Blocked(request);
    pending().await
}
