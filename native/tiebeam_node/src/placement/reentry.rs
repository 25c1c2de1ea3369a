//! Breaks deadlocks between casts that call rings.
//!
//! A call waits for the casts of its key, so two casts that call each other's keys wait for each
//! other. The cycle can span rings and nodes, so it is detected by a timeout, after which calls
//! overtake the cast. Later casts still wait: no handler waits for a cast except through a call.

use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tiebeam_wire::Term;
use tokio::time::sleep;

use super::dispatch::Partition;
use crate::term::name::Name;
use crate::util::deferred_log;
use crate::util::log::warn;
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

/// How long a cast's call to another ring may hold up the calls for the cast's key: longer than a
/// slow handler or a move usually takes, and well within a caller's default timeout.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The same for a call to another key of the cast's own ring, where cycles are common.
const OWN_RING_TIMEOUT: Duration = Duration::from_millis(250);

/// The rings that have recently warned of overtaking calls.
static WARNED: LazyLock<Mutex<LogThrottle>> = LazyLock::new(Mutex::default);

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
        let is_own_ring = partition.ring == *ring;
        let is_one_order = partition.update(|schedule| schedule.has_shared_key());
        if is_one_order && !is_own_ring {
            return pending().await;
        }
        let calls_itself = is_own_ring && (is_one_order || callee.to_term() == key);
        // Two busy keys that call each other would otherwise wait again for every cast.
        if !calls_itself && !partition.update(|schedule| schedule.was_overtaken(&key)) {
            let timeout = match is_own_ring {
                true => OWN_RING_TIMEOUT,
                false => DEADLOCK_TIMEOUT,
            };
            sleep(timeout).await;
        }
        partition.update(|schedule| schedule.open(&key));
        let was_overtaken = partition.update(|schedule| schedule.was_overtaken(&key));
        let own = &partition.ring;
        if was_overtaken && !is_own_ring && WARNED.lock().is_due(&own.to_string()) {
            deferred_log::sync_scope(|| {
                warn!(
                    "calls to the ring {own} overtake the casts of their key, because a cast's \
                     call to the ring {ring} is slow or deadlocked"
                );
            });
        }
    }
    pending().await
}
