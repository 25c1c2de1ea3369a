//! Errors returned by node operations, and whether they are retryable.

use std::fmt;
use std::time::Duration;

use tiebeam_wire::elixir::inspect;
use tiebeam_wire::text::excerpt;
use tiebeam_wire::{Atom, Pid, Term};

use crate::node::exception::Report;
use crate::node::process::is_no_reply;
use crate::resilience::Failure;
use crate::term::message::VersionMismatch;
use crate::term::name::Name;
use crate::transport::ConnectError;
use crate::util::excerpt::Excerpt;

/// Maximum displayed length of an exit reason, in bytes. It may hold a whole request or state.
const REASON_MAX: usize = 1024;

/// An error sending a message.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The send queue is full because the peer is reading too slowly. Nothing was sent: retry
    /// later, or use the paced (async) variant.
    #[error("send queue to {node} is full ({queued} queued), the peer is slow; try again later")]
    Busy {
        /// The peer.
        node: Atom,
        /// Number of queued bytes, or of queued messages if the connection is not up yet.
        queued: usize,
    },
    /// The name is not registered locally.
    #[error("no local process is registered as {0}; start it, or specify its node")]
    NotRegistered(Atom),
    /// The name is not registered in the cluster.
    #[error("no process in the cluster is registered as {0}")]
    Unknown(Name),
    /// The message failed to encode. The text identifies the offending part.
    #[error("failed to encode the message: {0}")]
    Encode(String),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// The sending process has exited. Nothing was sent.
    #[error("the sending process has exited")]
    Ended,
    /// The mailbox of this local process was full, so the process has exited with `mailbox_full`.
    #[error("the mailbox of {0:?} is full, so it has exited; add backpressure")]
    MailboxFull(Pid),
    /// A message to a group missed some of its members. A retry would reach the others twice.
    #[error("failed to send to {} of {} members: {cause}", .skipped.len(), .skipped.len() + .sent)]
    Partial {
        /// The number of members that it was sent to.
        sent: usize,
        /// The other members.
        skipped: Vec<Pid>,
        /// The error for the first of those.
        cause: Box<SendError>,
    },
}

/// An error calling a server.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// No process has this name or pid. The request was not handled.
    #[error("no such process (Elixir module names have a prefix: \"Elixir.MyApp.Server\")")]
    NoProcess,
    /// The process exited with this reason before replying. The request may have been handled.
    ///
    /// With reason `{system_limit, Text}`, the process may still be alive: its reply exceeded this
    /// node's size limit.
    #[error("the process exited: {}", excerpt(.0, REASON_MAX))]
    Exit(Term),
    /// The connection was lost before the reply arrived. The request may have been handled.
    #[error("the connection to {0} was lost before the reply arrived")]
    NodeDown(Atom),
    /// The call timed out. The request may still be handled; its reply will be dropped.
    #[error("no reply within {0:?}")]
    Timeout(Duration),
    /// The node cannot be reached. The request was not sent.
    #[error("{0}")]
    Connect(ConnectError),
    /// The request was not sent.
    #[error("{0}")]
    Send(SendError),
    /// The server does not support this request version. The request was not handled.
    #[error("the server rejected the request: {0}")]
    Version(VersionMismatch),
    /// The server failed to decode the request, for the given reason. The request was not handled.
    #[error("the server rejected the request: {0}")]
    BadRequest(String),
    /// The server called itself from one of its callbacks, which would deadlock. Nothing was sent.
    #[error("a server cannot call itself; do the work in this callback, or call from another task")]
    CallingSelf,
    /// The reply is not of the expected type.
    #[error("{reason}, in the reply {:?}", Excerpt(.reply))]
    Reply {
        /// The reply.
        reply: Term,
        /// The decoding error.
        reason: String,
    },
    /// The server dropped its [`ReplyTo`](crate::ReplyTo) without a reply. The request may have
    /// been handled.
    #[error("the server dropped the call without a reply")]
    NoReply,
    /// The server failed to encode its reply, for the given reason. The request was handled.
    #[error("the server failed to encode its reply: {0}")]
    BadReply(String),
}

impl CallError {
    /// The error for the reason with which a Rust server fails a call while it keeps running.
    pub(crate) fn of_failed_call(reason: &Term) -> Option<Self> {
        let text = |text: &Term| Some(String::from_utf8_lossy(text.as_binary()?).into_owned());
        match reason.as_tuple()? {
            [tag, detail] if tag.is_atom("bad_request") => text(detail).map(Self::BadRequest),
            [tag, detail] if tag.is_atom("bad_reply") => text(detail).map(Self::BadReply),
            _ if is_no_reply(reason) => Some(Self::NoReply),
            _ => VersionMismatch::from_reason(reason).map(Self::Version),
        }
    }
}

impl fmt::Debug for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoProcess => f.write_str("NoProcess"),
            Self::CallingSelf => f.write_str("CallingSelf"),
            Self::NoReply => f.write_str("NoReply"),
            Self::NodeDown(node) => write!(f, "NodeDown({node:?})"),
            Self::Timeout(timeout) => write!(f, "Timeout({timeout:?})"),
            Self::Connect(error) => write!(f, "Connect({error:?})"),
            Self::Send(error) => write!(f, "Send({error:?})"),
            Self::Version(mismatch) => write!(f, "Version({mismatch:?})"),
            Self::BadRequest(reason) => write!(f, "BadRequest({reason:?})"),
            Self::BadReply(reason) => write!(f, "BadReply({reason:?})"),
            Self::Exit(reason) => write!(f, "Exit({})", excerpt(reason, REASON_MAX)),
            Self::Reply { reply, reason } => f
                .debug_struct("Reply")
                .field("reason", reason)
                .field("reply", &Excerpt(reply))
                .finish(),
        }
    }
}

impl From<SendError> for CallError {
    fn from(error: SendError) -> Self {
        Self::Send(error)
    }
}

/// An error calling a remote function.
///
/// Throws, exits and errors display as Elixir prints them: `** (ArgumentError) ...`.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RpcError {
    /// The function threw this value.
    #[error("** (throw) {}", inspect(.0))]
    Throw(Term),
    /// The function exited with this reason.
    #[error("** (exit) {}", inspect(.0))]
    Exit(Term),
    /// The function failed with this error and stack.
    #[error("{}", Report(.reason, .stack))]
    Error {
        /// The reason, such as `undef` or `{badmatch, V}`.
        reason: Term,
        /// The stack trace. If an exception computes its message, the location of the top frame
        /// has it as `{:exception_message, text}`.
        stack: Term,
    },
    /// The node refused to run the function, with an atom such as `notsup` or `system_limit`.
    #[error("the node refused the request: {0}")]
    Refused(Term),
    /// The call got no reply; see [`CallError`].
    #[error("{0}")]
    Call(CallError),
}

impl From<CallError> for RpcError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

/// An error starting a process.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SpawnError {
    /// The name is already registered to another process.
    #[error("the name {0} is already registered to another process")]
    NameTaken(Atom),
    /// The node has reached [`Limits::processes`](crate::Limits::processes).
    #[error("process limit of {0} reached; stop some processes, or raise Limits::processes")]
    Limit(usize),
    /// The remote node refused the request with this reason.
    #[error("the node refused the request: {0}")]
    Refused(Atom),
    /// The remote node did not reply.
    #[error("{0}")]
    Call(CallError),
    /// The process exited with this reason during initialization.
    #[error("the process exited during init: {0}")]
    Init(Term),
    /// The name is not a valid atom, or the node is stopping.
    #[error("{0}")]
    Invalid(String),
}

impl From<CallError> for SpawnError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl Failure for SendError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::Busy { .. } | Self::NotRegistered(_) | Self::Unknown(_) => true,
            Self::Encode(_)
            | Self::Stopping
            | Self::Ended
            | Self::MailboxFull(_)
            | Self::Partial { .. } => false,
        }
    }

    fn is_outage(&self) -> bool {
        self.is_retryable() || matches!(self, Self::MailboxFull(_) | Self::Partial { .. })
    }
}

impl Failure for CallError {
    /// True if the request was not handled: the name is currently unregistered, the node is
    /// unreachable, or the connection is busy. After a timeout, exit or disconnect it may have been
    /// handled. Only the caller knows whether it is idempotent, and can opt in to retries with
    /// [`RetryPolicy::run_while`](crate::RetryPolicy::run_while).
    fn is_retryable(&self) -> bool {
        match self {
            Self::NoProcess | Self::Connect(_) => true,
            Self::Send(error) => error.is_retryable(),
            Self::Exit(_)
            | Self::NodeDown(_)
            | Self::Timeout(_)
            | Self::Reply { .. }
            | Self::BadRequest(_)
            | Self::BadReply(_)
            | Self::CallingSelf
            | Self::NoReply
            | Self::Version { .. } => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::NoProcess
            | Self::Connect(_)
            | Self::Exit(_)
            | Self::NodeDown(_)
            | Self::Timeout(_)
            | Self::NoReply => true,
            Self::Send(error) => error.is_outage(),
            // The server replied, or the request was never sent.
            Self::Reply { .. }
            | Self::BadRequest(_)
            | Self::BadReply(_)
            | Self::CallingSelf
            | Self::Version { .. } => false,
        }
    }
}

impl Failure for RpcError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::Call(error) => error.is_retryable(),
            Self::Error { reason, stack } => is_refusal(reason, stack),
            Self::Throw(_) | Self::Exit(_) | Self::Refused(_) => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::Call(error) => error.is_outage(),
            Self::Error { reason, stack } => is_refusal(reason, stack),
            Self::Throw(_) | Self::Exit(_) | Self::Refused(_) => false,
        }
    }
}

impl Failure for SpawnError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::Limit(_) => true,
            Self::Call(error) => error.is_retryable(),
            Self::NameTaken(_) | Self::Refused(_) | Self::Init(_) | Self::Invalid(_) => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::Limit(_) => true,
            Self::Call(error) => error.is_outage(),
            Self::NameTaken(_) | Self::Refused(_) | Self::Init(_) | Self::Invalid(_) => false,
        }
    }
}

/// Whether a Rust node refused to start the function, which is why there is no stack trace.
fn is_refusal(reason: &Term, stack: &Term) -> bool {
    let Some([tag, Term::Binary(_)]) = reason.as_tuple() else {
        return false;
    };
    (tag.is_atom("draining") || tag.is_atom("overloaded")) && stack.as_list() == Some(&[])
}
