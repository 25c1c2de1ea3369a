//! Detects that a cast's handler calls its own ring. Its partition must then stop waiting for it:
//! the call may be queued behind this cast, or behind another that calls this partition.

use std::future::Future;
use std::sync::Arc;

use tokio::sync::Notify;

use crate::term::name::Name;

tokio::task_local! {
    /// The ring of the running cast, and the signal that it has called that ring.
    static CAST: (Name, Arc<Notify>);
}

/// Runs a cast's handler. Returns it unfinished if it calls `ring`.
pub(super) async fn run<F: Future<Output = ()> + Unpin>(ring: Name, mut handler: F) -> Option<F> {
    let reentered = Arc::new(Notify::new());
    let is_unfinished = tokio::select! {
        biased;
        () = CAST.scope((ring, Arc::clone(&reentered)), &mut handler) => false,
        () = reentered.notified() => true,
    };
    is_unfinished.then_some(handler)
}

/// Reports that the current task calls `ring`.
pub(super) fn report_call(ring: &Name) {
    let _ = CAST.try_with(|(own, reentered)| {
        if own == ring {
            reentered.notify_one();
        }
    });
}
