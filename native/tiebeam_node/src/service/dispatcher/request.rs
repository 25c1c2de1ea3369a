//! The call that a method is handling.

use std::borrow::Cow;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::{Metadata, Span, error_span};

use crate::service::handle::scope::Scope;
use crate::service::responder::reply::Format;
use crate::term::{Map, Pid, Term};

tokio::task_local! {
    pub(crate) static CURRENT: Request;
}

/// The call that a method is handling: its caller, metadata and cancellation state.
///
/// ```
/// use tiebeam_node::service::Request;
///
/// fn search() -> Option<u64> {
///     let request = Request::current()?;
///     (0..).take_while(|_| !request.is_cancelled()).find(|n| is_solution(*n))
/// }
/// # fn is_solution(_: u64) -> bool { true }
/// ```
#[derive(Clone, Debug)]
pub struct Request(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    function: &'static str,
    caller: Pid,
    metadata: Map,
    format: Format,
    cancelled: AtomicBool,
    handles: AssertUnwindSafe<Scope>,
}

impl Request {
    pub(crate) fn new(
        function: &'static str,
        caller: Pid,
        metadata: Map,
        format: Format,
        handles: Scope,
    ) -> Self {
        Self(Arc::new(Inner {
            function,
            caller,
            metadata,
            format,
            cancelled: AtomicBool::new(false),
            handles: AssertUnwindSafe(handles),
        }))
    }

    /// Returns the current call, or `None` outside a service method. Tasks and threads that a
    /// method spawns do not inherit it; pass them a clone.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// The calling process.
    pub fn caller(&self) -> &Pid {
        &self.0.caller
    }

    /// The caller's `Logger` metadata: the entries whose values are atoms, numbers or strings.
    pub fn metadata(&self) -> &Map {
        &self.0.metadata
    }

    /// The caller's [W3C `traceparent`](https://www.w3.org/TR/trace-context/), if it is traced.
    pub fn traceparent(&self) -> Option<&str> {
        text(self.metadata().get_atom("traceparent")?)
    }

    /// Whether the caller has timed out or exited. An `async` method is then dropped at its next
    /// `.await`. A blocking method cannot be interrupted, so a long one should check this.
    pub fn is_cancelled(&self) -> bool {
        self.0.cancelled.load(Ordering::Relaxed)
    }

    pub(crate) fn function(&self) -> &'static str {
        self.0.function
    }

    pub(crate) fn format(&self) -> Format {
        self.0.format
    }

    pub(crate) fn handles(&self) -> &Scope {
        &self.0.handles
    }

    pub(crate) fn cancel(&self) {
        self.0.cancelled.store(true, Ordering::Relaxed);
    }

    /// Creates the span of the call. Its level is `ERROR`, so that it is enabled for any event.
    /// Subscribers print all of its fields, and the caller's other metadata may be private.
    pub(crate) fn span(&self) -> Span {
        error_span!(
            "call",
            function = self.function(),
            traceparent = self.traceparent(),
            request_id = self.request_id().as_deref(),
        )
    }

    fn request_id(&self) -> Option<Cow<'_, str>> {
        let id = self.metadata().get_atom("request_id")?;
        Some(text(id).map_or_else(|| id.to_string().into(), Cow::from))
    }

    /// Whether a span was created by [`Request::span`].
    pub(crate) fn is_span(span: &Metadata<'_>) -> bool {
        span.target() == module_path!()
    }
}

fn text(term: &Term) -> Option<&str> {
    str::from_utf8(term.as_binary()?).ok()
}
