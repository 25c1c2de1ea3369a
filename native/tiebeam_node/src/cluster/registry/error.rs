//! Registry errors.

use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::registry::name::NameError;
use tiebeam_core::registry::{Answer, Refusal};
use tiebeam_wire::Pid;

use crate::cluster::codec::{Atoms, pid_of};
use crate::resilience::Failure;
use crate::term::typed;

/// Error returned by name and group operations. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// Another process holds the name.
    #[error("the name is taken by {pid:?}, registered on {node}")]
    Taken {
        /// The process.
        pid: Pid,
        /// The node that owns the registration.
        node: NodeName,
    },
    /// The name is not registered, or the process is not in the group.
    #[error("the name is not registered, or the process is not in the group")]
    Unknown,
    /// The process has exited.
    #[error("the process has exited")]
    NoProcess,
    /// The process runs on another node: register it there.
    #[error(
        "{pid:?} is not a local process; register it from its own node, directly or through a \
         member"
    )]
    Elsewhere {
        /// The process.
        pid: Pid,
    },
    /// The term is not a valid name.
    #[error("{0}")]
    Name(NameError),
    /// The metadata cannot be encoded as a term.
    #[error("failed to encode metadata: {0}")]
    Meta(typed::Error),
    /// An argument is empty or too long, or a limit was reached.
    #[error("{0}")]
    Limit(Refusal),
    /// The scope `global` is read-only: change its names with
    /// [`Node::global`](crate::Node::global).
    #[error("the global scope is read-only; change OTP's global names with Node::global")]
    Global,
    /// The scope `strong` is reserved for strong names: register them with
    /// [`Registry::strong`](crate::Registry::strong).
    #[error(
        "the strong scope is read-only and has no groups; register names with Registry::strong on \
         the process's own node"
    )]
    Strong,
    /// The name was not registered within this timeout.
    #[error("timed out after {0:?} waiting for the name")]
    Timeout(Duration),
    /// This node has left the cluster.
    #[error("this node has left the cluster; start it again to rejoin")]
    Left,
    /// The local cluster server has exited, or the node has stopped.
    #[error("the local cluster server has exited; restart the cluster")]
    Ended,
}

/// Converts a core reply to a result.
pub(in crate::cluster) fn done(reply: tiebeam_core::Answer) -> Result<(), RegistryError> {
    match reply {
        tiebeam_core::Answer::Registry(reply) => match reply {
            Answer::Done => Ok(()),
            Answer::Taken { pid, node } => Err(match pid_of(&pid, &mut Atoms::default()) {
                Some(pid) => RegistryError::Taken { pid, node },
                None => RegistryError::Unknown,
            }),
            Answer::Unknown => Err(RegistryError::Unknown),
            Answer::Exited => Err(RegistryError::NoProcess),
            Answer::Refused(refusal) => Err(RegistryError::Limit(refusal)),
        },
        tiebeam_core::Answer::Left => Err(RegistryError::Left),
        // These replies belong to other commands.
        tiebeam_core::Answer::Done
        | tiebeam_core::Answer::Raft(_)
        | tiebeam_core::Answer::NoGroup
        | tiebeam_core::Answer::TooLong { .. }
        | tiebeam_core::Answer::Busy { .. } => Err(RegistryError::Ended),
    }
}

impl Failure for RegistryError {
    /// A taken name is not retryable. To wait for it, use
    /// [`Registry::register_with_retry`](crate::Registry::register_with_retry).
    fn is_retryable(&self) -> bool {
        matches!(self, Self::Timeout(_))
    }

    fn is_outage(&self) -> bool {
        matches!(self, Self::Timeout(_) | Self::Ended)
    }
}
