//! Breaks deadlocks between casts that call rings.
//!
//! A call waits for the casts of its key, so two casts that call each other's keys wait for each
//! other. The cycle can span rings and nodes, so it is detected by a timeout, after which calls
//! overtake the cast. Later casts still wait: no handler waits for a cast except through a call.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::Term;
use tokio::time::sleep;

use super::dispatch::Partition;
use crate::term::name::Name;

/// How long a cast's call to a ring may hold up the calls for the cast's key: longer than most
/// calls take, and a small part of a caller's timeout.
const DEADLOCK_TIMEOUT: Duration = Duration::from_millis(250);

tokio::task_local! {
    /// The partition and the key of the running cast.
    static CAST: (Arc<Partition>, Term);
}

/// Runs a cast's handler.
pub(super) fn scope<F: Future>(
    partition: &Arc<Partition>,
    key: Term,
    handler: F,
) -> impl Future<Output = F::Output> + use<F> {
    CAST.scope((Arc::clone(partition), key), handler)
}

/// Must be polled for as long as a call to this key of this ring is pending.
pub(super) async fn break_deadlock(ring: &Name, callee: &Name) -> Infallible {
    if let Ok((partition, key)) = CAST.try_with(Clone::clone) {
        let is_likely = partition.update(|schedule| {
            let calls_itself =
                partition.ring == *ring && (schedule.has_shared_key() || callee.to_term() == key);
            // Two busy keys that call each other would otherwise wait again for every cast.
            calls_itself || schedule.was_opened(&key)
        });
        if !is_likely {
            sleep(DEADLOCK_TIMEOUT).await;
        }
        partition.update(|schedule| schedule.open(&key));
    }
    pending().await
}
