//! Turns panics into exit reasons.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

use tiebeam_wire::Term;

use super::deferred_log;
use crate::util::log::error;

/// Runs a future to completion, converting a panic to the exit reason `{panic, Text}`.
pub(crate) async fn caught<T>(future: impl Future<Output = T>) -> Result<T, Term> {
    let mut future = pin!(future);
    poll_fn(|context| {
        // The future is not polled again after a panic, so broken invariants cannot be observed.
        match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
            Ok(Poll::Pending) => Poll::Pending,
            Ok(Poll::Ready(value)) => Poll::Ready(Ok(value)),
            Err(panic) => Poll::Ready(Err(log_panic(&*panic))),
        }
    })
    .await
}

/// Whether a panic's message is that of `unwrap` or `expect` on a poisoned lock, or of a poisoned
/// `Once` or `LazyLock`.
pub(crate) fn is_poisoned(message: &str) -> bool {
    message.ends_with(": PoisonError { .. }")
        || message.ends_with("instance has previously been poisoned")
}

/// Returns the message of a panic.
pub(crate) fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

/// Logs a panic, and returns it as an exit reason.
pub(crate) fn log_panic(panic: &(dyn Any + Send)) -> Term {
    let text = message(panic);
    // A stalled log must not delay the exit.
    deferred_log::sync_scope(|| error!("a process panicked: {text}"));
    Term::tuple([Term::atom("panic"), Term::from(text)])
}
