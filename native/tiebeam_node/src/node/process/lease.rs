//! Suspension of processes that may act only under a lease.

use std::fmt::Debug;
use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::ready;

/// A lease that a process needs to run and to reply.
pub(crate) trait ProcessLease: Debug + Send + Sync {
    /// The latest fencing token.
    fn token(&self) -> u64;

    fn is_valid(&self) -> bool;

    /// Waits until the lease is valid. Returns false if it never will be.
    fn confirmed(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>>;
}

/// Waits until the lease, if there is one, is valid. Stays pending once it is lost.
pub(crate) async fn await_lease(lease: Option<&Arc<dyn ProcessLease>>) {
    while let Some(lease) = lease.filter(|lease| !lease.is_valid()) {
        if !lease.confirmed().await {
            pending().await
        }
    }
}

/// Runs a future, which is not polled while the lease is invalid.
pub(crate) async fn under_lease<F: Future>(
    lease: Option<Arc<dyn ProcessLease>>,
    future: F,
) -> F::Output {
    let (mut future, mut valid) = (pin!(future), pin!(await_lease(lease.as_ref())));
    poll_fn(|context| {
        ready!(valid.as_mut().poll(context));
        valid.set(await_lease(lease.as_ref()));
        future.as_mut().poll(context)
    })
    .await
}
