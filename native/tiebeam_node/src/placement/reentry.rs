//! Breaks deadlocks between casts that call rings.
//!
//! A call waits for the casts of its key, so two casts that call each other's keys wait for each
//! other. The cycle can span rings and nodes, so it is detected by a timeout, after which calls
//! overtake the cast. Later casts still wait: no handler waits for a cast except through a call.
//!
//! Only a call that a cast waits for can be part of a cycle. Such calls are *marked*, and no others
//! overtake. A spawned task or another server does not pass the mark on, so a cycle through one lasts
//! until a call times out. If the called ring has a participant that sets no marks, all calls
//! overtake.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::Term;
use tokio::time::sleep;

use super::dispatch::Partition;
use super::request::CAST_WAITS;
use super::schedule::Calls;
use super::task::Task;
use crate::term::name::Name;

/// How long a cast's call to a ring may hold up the calls for the cast's key: longer than a slow
/// handler or a move usually takes, and well within a caller's default timeout.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The same if the cast calls another key of its own ring, where cycles are common.
const OWN_RING_TIMEOUT: Duration = Duration::from_millis(250);

tokio::task_local! {
    /// The partition and the key of the running cast.
    static CAST: (Arc<Partition>, Term);
    /// Whether the running call is marked.
    static IS_MARKED: bool;
    /// The ring and the partition of the running `on_own` or `on_release`.
    static TRANSITION: (Name, u32);
}

/// Runs `on_own` or `on_release`, during which the partition handles no call.
pub(crate) fn transition_scope<F: Future>(
    ring: &Name,
    partition: u32,
    callback: F,
) -> impl Future<Output = F::Output> + use<F> {
    TRANSITION.scope((ring.clone(), partition), callback)
}

/// Whether this local partition handles no call until the current task's callback returns.
pub(crate) fn blocks(ring: &Name, partition: u32) -> bool {
    let is_same = |(name, number): &(Name, u32)| *number == partition && name == ring;
    TRANSITION.try_with(is_same).unwrap_or(false)
}

/// Runs a cast's handler.
pub(crate) fn cast_scope<F: Future>(
    partition: &Arc<Partition>,
    key: Term,
    handler: F,
) -> impl Future<Output = F::Output> + use<F> {
    CAST.scope((Arc::clone(partition), key), handler)
}

/// Runs a call's handler, whose own calls inherit its mark.
pub(crate) fn call_scope<F: Future>(
    is_marked: bool,
    handler: F,
) -> impl Future<Output = F::Output> {
    IS_MARKED.scope(is_marked, handler)
}

/// The mark for a call that the current task makes.
pub(crate) fn mark() -> Option<&'static str> {
    let is_marked = CAST.try_with(|_| ()).is_ok() || IS_MARKED.try_with(|it| *it).unwrap_or(false);
    is_marked.then_some(CAST_WAITS)
}

/// Must be polled for as long as a call to this key of this ring is pending.
pub(crate) async fn break_deadlock(ring: &Task, callee: &Name) -> Infallible {
    if let Ok((partition, key)) = CAST.try_with(Clone::clone) {
        open_key(&partition, &key, ring, callee).await;
    }
    pending().await
}

/// Opens the key of a waiting cast to the calls that may be part of a cycle.
async fn open_key(partition: &Partition, key: &Term, ring: &Task, callee: &Name) {
    let is_own_ring = partition.ring == ring.name;
    let is_one_order = partition.update(|schedule| schedule.has_shared_key());
    if is_one_order && !is_own_ring {
        return;
    }
    // Two busy keys that call each other would otherwise wait again for every cast.
    let overtaken_by = partition.update(|schedule| schedule.overtaken_by(key));
    let calls_itself = is_own_ring && (is_one_order || callee.to_term() == *key);
    if overtaken_by.is_none() && !calls_itself {
        let timeout = match is_own_ring {
            true => OWN_RING_TIMEOUT,
            false => DEADLOCK_TIMEOUT,
        };
        sleep(timeout).await;
    }
    let to = match ring.all_support(CAST_WAITS) {
        true => Calls::Marked,
        false => Calls::All,
    };
    partition.update(|schedule| schedule.open(key, to, &ring.name));
}
