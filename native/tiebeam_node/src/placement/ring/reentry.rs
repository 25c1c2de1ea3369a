//! Marks the calls that a ring's handlers make.
//!
//! A call to the handler's own lane starts immediately, because it would wait for its caller. Any
//! other call takes its turn. If it holds up a lane, it is *marked*: a release still admits it, and
//! a call to a whole partition does not wait for casts, one of which may be its caller. A spawned
//! task or another server passes no mark on.

use std::sync::Arc;

use tiebeam_core::placement::partition;

use super::dispatch::Partition;
use super::schedule::{Lane, Turn};
use crate::placement::request::{CAST_WAITS, OWN_LANE};
use crate::placement::spec::Spec;
use crate::term::name::Name;

tokio::task_local! {
    static REQUEST: Running;
    /// The ring and the partition of the running `on_own` or `on_release`.
    static TRANSITION: (Name, u32);
}

/// A request whose handler is running.
pub(super) struct Running {
    partition: Arc<Partition>,
    lane: Lane,
    /// Whether a lane waits for it: its own, or that of its caller.
    holds_lane: bool,
}

impl Running {
    pub(super) fn new(partition: &Arc<Partition>, turn: &Turn) -> Self {
        let is_single = matches!(turn.lane, Lane::Single(_));
        Self {
            partition: Arc::clone(partition),
            lane: turn.lane.clone(),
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
