//! Why a change or a look-up of names and groups failed.

use std::fmt;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::registry::name::NameError;
use tiebeam_core::registry::{Answer, Refusal};
use tiebeam_wire::Pid;

use crate::cluster::codec::{Atoms, pid_of};
use crate::resilience::Failure;
use crate::term::typed;

/// The error of a failed change or look-up of names and groups. Nothing was changed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RegistryError {
    /// Another process has the name.
    Taken {
        /// The process.
        pid: Pid,
        /// The node that answers for it.
        node: NodeName,
    },
    /// Nobody has the name, or the process is not in the group.
    Unknown,
    /// The process has ended.
    NoProcess,
    /// The process runs on another node: register it there.
    Elsewhere {
        /// The process.
        pid: Pid,
    },
    /// The term cannot be a name.
    Name(NameError),
    /// The value cannot be metadata, because it cannot be encoded as a term.
    Meta(typed::Error),
    /// A part is empty or too long, or a limit is reached.
    Limit(Refusal),
    /// The scope `global` is read-only: change its names with [`Node::global`](crate::Node::global).
    Global,
    /// The scope `strong` has the names on which the cluster agrees: register them with
    /// [`Registry::strong`](crate::Registry::strong).
    Strong,
    /// No process had the name within this time.
    Timeout(Duration),
    /// This node has left the cluster.
    Left,
    /// The cluster's process on this node has ended, or the node has stopped.
    Ended,
}

impl fmt::Display for RegistryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Taken { pid, node } => {
                write!(f, "the name is taken by {pid:?}, registered on {node}")
            }
            Self::Unknown => f.write_str("nobody has the name, or the process is not in the group"),
            Self::NoProcess => f.write_str("the process has ended"),
            Self::Elsewhere { pid } => write!(
                f,
                "{pid:?} is a process of another node: register it there, or at a member that it asks"
            ),
            Self::Name(error) => error.fmt(f),
            Self::Meta(error) => write!(f, "the metadata cannot be encoded: {error}"),
            Self::Limit(refusal) => refusal.fmt(f),
            Self::Global => f.write_str(
                "names of the scope global are those of OTP's global: change them with Node::global",
            ),
            Self::Strong => f.write_str(
                "names of the scope strong are registered on the node of their process, with Registry::strong, and have no groups",
            ),
            Self::Timeout(after) => write!(f, "nobody had the name within {after:?}"),
            Self::Left => {
                f.write_str("this node has left the cluster; start it again to take part")
            }
            Self::Ended => {
                f.write_str("the cluster's process on this node has ended; start the cluster again")
            }
        }
    }
}

impl std::error::Error for RegistryError {}

/// Converts an answer of the core into the result for the caller.
pub(in crate::cluster) fn done(answer: tiebeam_core::Answer) -> Result<(), RegistryError> {
    match answer {
        tiebeam_core::Answer::Registry(answer) => match answer {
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
        // These answers belong to other kinds of commands.
        tiebeam_core::Answer::Done
        | tiebeam_core::Answer::Leadership(_)
        | tiebeam_core::Answer::NoGroup
        | tiebeam_core::Answer::TooLong { .. }
        | tiebeam_core::Answer::Busy { .. } => Err(RegistryError::Ended),
    }
}

impl Failure for RegistryError {
    /// A name that is taken is not retryable: [`Registry::register_with_retry`](crate::Registry::register_with_retry)
    /// waits for it.
    fn is_retryable(&self) -> bool {
        matches!(self, Self::Timeout(_))
    }

    fn is_outage(&self) -> bool {
        matches!(self, Self::Timeout(_) | Self::Ended)
    }
}
