//! The caller's side of a gate.

use std::fmt::Display;
use std::future::Future;
use std::time::Duration;

use tiebeam_core::dynamic_supervisor::{CallFailure, retry_delay};
use tiebeam_wire::{Pid, Term};
use tokio::time::{Instant, sleep_until};

use super::Identity;
use crate::cluster::registry::Registration;
use crate::node::Node;
use crate::node::error::{CallError, SendError};
use crate::node::gen_server::{is_serving, serving};
use crate::placement::call_span::CallSpan;
use crate::placement::failover;
use crate::placement::spec::{Spec, SpecKind};
use crate::term::name::Name;
use crate::util::paused_clock::pace;
use crate::util::time::{deadline_in, std_duration};

/// The kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Call,
    Cast,
}

impl Kind {
    fn tag(self) -> &'static str {
        match self {
            Self::Call => "$tiebeam_call",
            Self::Cast => "$tiebeam_cast",
        }
    }
}

/// A call to a gate.
pub(super) struct Envelope {
    pub(super) kind: Kind,
    /// The address for the receipt.
    pub(super) receipt: Term,
    /// The caller's timeout.
    pub(super) timeout: Duration,
}

impl Envelope {
    /// Returns the kind and the timeout of a call to a gate, or `None` for any other message.
    pub(super) fn read(message: &Term) -> Option<(Kind, Duration)> {
        let [tag, _, timeout, _] = message.as_tuple()? else {
            return None;
        };
        let mut kinds = [Kind::Call, Kind::Cast].into_iter();
        let kind = kinds.find(|kind| tag.is_atom(kind.tag()))?;
        let millis = timeout.as_integer()?.try_into().ok()?;
        Some((kind, Duration::from_millis(millis)))
    }

    /// Replaces the timeout in a call to a gate.
    pub(super) fn set_timeout(message: &mut Term, timeout: Duration) {
        if let Term::Tuple(elements) = message
            && let Some(element) = elements.get_mut(2)
        {
            *element = u32::try_from(timeout.as_millis())
                .unwrap_or(u32::MAX)
                .into();
        }
    }

    /// Splits a message into the envelope and its request.
    pub(super) fn open(mut message: Term) -> Option<(Self, Term)> {
        let (kind, timeout) = Self::read(&message)?;
        let Term::Tuple(elements) = &mut message else {
            return None;
        };
        let [_, receipt, _, request] = std::mem::take(elements).try_into().ok()?;
        let envelope = Self {
            kind,
            receipt,
            timeout,
        };
        Some((envelope, request))
    }
}

/// A server, with its gate if it has one. A worker in Elixir may not.
pub(crate) struct Target {
    pub(crate) pid: Pid,
    gate: Option<Pid>,
}

impl Target {
    pub(crate) fn new(pid: Pid, meta: &Term) -> Self {
        let gate = match meta {
            Term::Map(meta) => meta.get(&Term::atom("gate")),
            _ => None,
        };
        let gate = gate.and_then(Term::as_pid).cloned();
        Self { pid, gate }
    }

    /// Returns the calling server, if it has this [`Identity`].
    pub(crate) fn own(work: &Name, id: Option<&[u8]>) -> Option<Self> {
        let pid = serving().filter(|_| Identity::is_current(work, id))?;
        Some(Self { pid, gate: None })
    }
}

impl From<Registration> for Target {
    fn from(entry: Registration) -> Self {
        let meta = entry.meta_or_nil();
        Self::new(entry.pid, &meta)
    }
}

/// Sends a request to the server that `find` returns, retrying if it was definitely not handled.
/// Returns the reply for [`Node::read_reply`], or `None` if no server accepted the request within
/// the timeout.
pub(crate) async fn send<E, F>(
    spec: &Spec,
    (kind, request): (Kind, Term),
    timeout: Duration,
    find: impl FnMut() -> F,
    has_successor: impl Fn(&Pid) -> bool,
) -> Result<Option<Term>, E>
where
    E: From<CallError> + Display,
    F: Future<Output = Result<Option<Target>, E>>,
{
    let pattern = match spec.kind {
        SpecKind::Ring => "ring",
        SpecKind::Supervisor => "dynamic_supervisor",
        SpecKind::Pool => "pool",
        SpecKind::Singleton => "singleton",
    };
    let span = (kind == Kind::Call).then(|| CallSpan::new(pattern, &spec.name));
    let span = span.as_ref();
    let result = retry(spec, (kind, request), timeout, span, find, has_successor).await;
    match (span, &result) {
        (Some(span), Ok(None)) => span.failed(&"no server accepted the call within the timeout"),
        (Some(span), Err(error)) => span.failed(error),
        _ => {}
    }
    result
}

async fn retry<E, F>(
    spec: &Spec,
    (kind, request): (Kind, Term),
    timeout: Duration,
    span: Option<&CallSpan>,
    mut find: impl FnMut() -> F,
    has_successor: impl Fn(&Pid) -> bool,
) -> Result<Option<Term>, E>
where
    E: From<CallError>,
    F: Future<Output = Result<Option<Target>, E>>,
{
    let cluster = &spec.cluster;
    let _pace = pace();
    let (deadline, mut attempt) = (deadline_in(timeout), 0_u32);
    loop {
        let target = find().await?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        if let Some(target) = target.filter(|_| attempt == 0 || !remaining.is_zero()) {
            let pid = target.pid.clone();
            let result = tokio::select! {
                biased;
                result = deliver(cluster.node(), target, kind, request.clone(), remaining) => result,
                error = failover::replaced(cluster, &pid, Instant::now(), || has_successor(&pid)) => {
                    Err((CallFailure::Disconnected, error))
                }
            };
            if !matches!(&result, Err((failure, _)) if failure.is_retryable()) {
                if let Some(span) = span {
                    span.served_by(&pid);
                }
                let with_timeout = |(_, error)| failover::with_timeout(error, timeout).into();
                return result.map(Some).map_err(with_timeout);
            }
        }
        let next = Instant::now() + std_duration(retry_delay(attempt));
        if next >= deadline {
            return Ok(None);
        }
        sleep_until(next).await;
        attempt = attempt.saturating_add(1);
    }
}

async fn deliver(
    node: &Node,
    target: Target,
    kind: Kind,
    request: Term,
    timeout: Duration,
) -> Result<Term, (CallFailure, CallError)> {
    // A server is its own gate, so it could not acknowledge a cast from itself.
    let Some(gate) = target.gate.filter(|_| !is_serving(&target.pid)) else {
        let result = match kind {
            Kind::Call => node.call_term(&target.pid, request, timeout).await,
            Kind::Cast => match node.cast_term(&target.pid, request) {
                Ok(()) => Ok(Term::atom("ok")),
                Err(error) => Err(error.into()),
            },
        };
        return result.map_err(|error| classify(error, CallFailure::Exited));
    };
    let Ok(mut inbox) = node.spawn_anonymous() else {
        return Err((CallFailure::Exited, SendError::Stopping.into()));
    };
    let receipt = Term::tuple([Term::from(inbox.pid()), Term::atom("receipt")]);
    let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    let message = Term::tuple([Term::atom(kind.tag()), receipt, millis.into(), request]);
    let result = node
        .call_deferred((&gate).into(), message, timeout, None)
        .await;
    match (result, inbox.try_recv().is_some()) {
        // A Rust server sends a receipt for everything that it handles, so its node refused this.
        (Ok(reply), false) if gate == target.pid && is_draining(&reply) => {
            Err((CallFailure::NotDelivered, CallError::NoProcess))
        }
        (Ok(reply), _) => Ok(reply),
        // The server itself exited with `noproc`.
        (Err(CallError::NoProcess), true) => {
            Err((CallFailure::Exited, CallError::Exit(Term::atom("noproc"))))
        }
        (Err(error), true) => Err(classify(error, CallFailure::Exited)),
        (Err(error), false) => Err(classify(error, CallFailure::NoReceipt)),
    }
}

fn is_draining(reply: &Term) -> bool {
    tagged(reply, "error").is_some_and(|reason| tagged(reason, "draining").is_some())
}

/// Classifies a call error. `exit` is the classification to use if the callee exited.
fn classify(error: CallError, exit: CallFailure) -> (CallFailure, CallError) {
    let failure = match &error {
        CallError::NoProcess | CallError::Connect(_) => CallFailure::NotDelivered,
        CallError::Exit(reason) if reason.is_atom("killed") => CallFailure::Killed,
        // The reply arrived, but was too large for this node.
        CallError::Exit(reason) if tagged(reason, "system_limit").is_some() => CallFailure::Exited,
        CallError::Exit(reason) => {
            // A gate on the BEAM wraps its server's reason.
            let wrapped = tagged(reason, "shutdown").and_then(|reason| tagged(reason, "exited"));
            return (exit, CallError::Exit(wrapped.unwrap_or(reason).clone()));
        }
        _ => CallFailure::Disconnected,
    };
    (failure, error)
}

fn tagged<'a>(term: &'a Term, tag: &str) -> Option<&'a Term> {
    match term.as_tuple()? {
        [first, value] if first.is_atom(tag) => Some(value),
        _ => None,
    }
}
