//! Suspension of processes that may act only under a lease.

use std::any::Any;
use std::fmt::Debug;
use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::ready;

use crate::node::process::entry::Entry;

/// A lease that a process needs to run and to reply.
pub(crate) trait ProcessLease: Any + Debug + Send + Sync {
    /// The latest fencing token, if the lease is that of placed work.
    fn token(&self) -> Option<u64>;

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

/// Like [`under_lease`], with the lease of a process, which it may get at any time.
pub(crate) fn under_own_lease<'a, F: Future>(
    entry: &'a Entry,
    mut future: Pin<&'a mut F>,
) -> impl Future<Output = F::Output> {
    let mut suspended = None;
    poll_fn(move |context| {
        if entry.lease.get().is_some_and(|lease| !lease.is_valid()) {
            let valid = suspended.get_or_insert_with(|| Box::pin(await_lease(entry.lease.get())));
            ready!(valid.as_mut().poll(context));
        }
        suspended = None;
        future.as_mut().poll(context)
    })
}
