//! The errors that a Rust program gets from its node, and what to do about them.

use std::fmt;
use std::time::Duration;

use tiebeam_wire::{Atom, Term};

use crate::resilience::Failure;
use crate::term::message::VersionMismatch;
use crate::term::name::Name;
use crate::transport::ConnectError;

/// The reason why a message was not sent.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum SendError {
    /// The peer reads more slowly than this node writes. Nothing was sent: wait, or use the asynchronous
    /// form.
    Busy {
        /// The peer.
        node: Atom,
        /// How many bytes are waiting, or messages if the connection is not up yet.
        queued: usize,
    },
    /// No local process has this name.
    NotRegistered(Atom),
    /// No process in the cluster has this name.
    Unknown(Name),
    /// The message cannot be encoded; the text says which part.
    Encode(String),
    /// The node is stopping.
    Stopping,
    /// The process in whose name a call was made has ended. Plain messages of such a process are dropped without an error.
    Ended,
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy { node, queued } => write!(
                f,
                "{node} reads too slowly: {queued} waiting; try again later"
            ),
            Self::NotRegistered(name) => write!(
                f,
                "no process of this node is registered as {name}: start it, or name the node too"
            ),
            Self::Unknown(name) => write!(f, "nobody in the cluster is registered as {name}"),
            Self::Encode(reason) => write!(f, "the message cannot be sent: {reason}"),
            Self::Stopping => write!(f, "the node is stopping"),
            Self::Ended => f.write_str("the process in whose name this is sent has ended"),
        }
    }
}

impl std::error::Error for SendError {}

/// The reason why a call got no reply.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum CallError {
    /// No process has this name or pid. The request was not handled.
    NoProcess,
    /// The process ended before it replied, for this reason. The request may have been handled.
    ///
    /// With the reason `{system_limit, Text}` the process may live on: its reply was too large for this node to read.
    Exit(Term),
    /// The connection was lost before the reply came. The request may have been handled.
    NodeDown(Atom),
    /// No reply came in time. The request may still be handled; its reply will be dropped.
    Timeout(Duration),
    /// The node cannot be reached. The request was not sent.
    Connect(ConnectError),
    /// The request was not sent.
    Send(SendError),
    /// The server does not take this version of the request. It was not handled.
    Version(VersionMismatch),
    /// The server does not take this type of request; the text says what is wrong with it. It was not
    /// handled.
    BadRequest(String),
    /// The server called itself from one of its callbacks, and would have waited for itself. Nothing was
    /// sent.
    CallingSelf,
    /// The reply is not of the type that the caller asked for.
    Reply {
        /// The reply.
        reply: Term,
        /// The reason why it cannot be read.
        reason: String,
    },
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoProcess => write!(f, "no such process"),
            Self::Exit(reason) => write!(f, "the process exited: {reason}"),
            Self::NodeDown(node) => {
                write!(f, "the connection to {node} was lost before the reply came")
            }
            Self::Timeout(after) => write!(f, "no reply within {after:?}"),
            Self::Connect(error) => error.fmt(f),
            Self::Send(error) => error.fmt(f),
            Self::Version(mismatch) => write!(f, "the server did not take the request: {mismatch}"),
            Self::BadRequest(reason) => {
                write!(f, "the server did not take the request: {reason}")
            }
            Self::CallingSelf => f.write_str(
                "a server cannot wait for itself: do it in this callback, or ask from a task of its own",
            ),
            Self::Reply { reply, reason } => {
                write!(f, "the reply {reply} is not what was asked for: {reason}")
            }
        }
    }
}

impl std::error::Error for CallError {}

impl From<SendError> for CallError {
    fn from(error: SendError) -> Self {
        Self::Send(error)
    }
}

/// The reason why a remote function returned no value.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RpcError {
    /// The function threw this value.
    Throw(Term),
    /// The function exited with this reason.
    Exit(Term),
    /// The function failed with this error and stack.
    Error {
        /// The reason, such as `undef` or `{badmatch, V}`.
        reason: Term,
        /// The stack, as Erlang prints it.
        stack: Term,
    },
    /// The node refused to run the function, with an atom such as `notsup` or `system_limit`.
    Refused(Term),
    /// The call got no reply; see [`CallError`].
    Call(CallError),
}

impl fmt::Display for RpcError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Throw(value) => write!(f, "the function threw {value}"),
            Self::Exit(reason) => write!(f, "the function exited: {reason}"),
            Self::Error { reason, stack } => write!(f, "the function failed: {reason} at {stack}"),
            Self::Refused(reason) => write!(f, "the node refused: {reason}"),
            Self::Call(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for RpcError {}

impl From<CallError> for RpcError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

/// The reason why a process was not started.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SpawnError {
    /// The name belongs to another process.
    NameTaken(Atom),
    /// The node runs as many processes as [`Limits::processes`](crate::Limits::processes) allows.
    Limit(usize),
    /// The other node refused, for this reason.
    Refused(Atom),
    /// The other node did not answer the request.
    Call(CallError),
    /// The process ended before it was ready, for this reason.
    Init(Term),
    /// The name is not an atom, or the node is stopping.
    Invalid(String),
}

impl fmt::Display for SpawnError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NameTaken(name) => write!(f, "the name {name} is taken by another process"),
            Self::Limit(limit) => write!(
                f,
                "{limit} processes run, which is the limit: end some, or raise Limits::processes"
            ),
            Self::Refused(reason) => write!(f, "the node refused: {reason}"),
            Self::Call(error) => error.fmt(f),
            Self::Init(reason) => write!(f, "the process ended in its init: {reason}"),
            Self::Invalid(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for SpawnError {}

impl From<CallError> for SpawnError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl Failure for SendError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::Busy { .. } | Self::NotRegistered(_) | Self::Unknown(_) => true,
            Self::Encode(_) | Self::Stopping | Self::Ended => false,
        }
    }

    fn is_outage(&self) -> bool {
        self.is_retryable()
    }
}

impl Failure for CallError {
    /// True if the request was not handled: no process has the name just now, the node cannot be reached, or the link is
    /// busy. After a timeout, an exit or the loss of the connection it may have been handled. Only the caller knows
    /// whether it may be handled twice, and says so with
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
            | Self::CallingSelf
            | Self::Version { .. } => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::NoProcess
            | Self::Connect(_)
            | Self::Exit(_)
            | Self::NodeDown(_)
            | Self::Timeout(_) => true,
            Self::Send(error) => error.is_outage(),
            // The server answered, or was not asked.
            Self::Reply { .. } | Self::BadRequest(_) | Self::CallingSelf | Self::Version { .. } => {
                false
            }
        }
    }
}

impl Failure for RpcError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::Call(error) => error.is_retryable(),
            Self::Throw(_) | Self::Exit(_) | Self::Error { .. } | Self::Refused(_) => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::Call(error) => error.is_outage(),
            Self::Throw(_) | Self::Exit(_) | Self::Error { .. } | Self::Refused(_) => false,
        }
    }
}
