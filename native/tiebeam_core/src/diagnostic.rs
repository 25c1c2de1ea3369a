//! Messages for the operator's log.

use alloc::vec::Vec;
use core::fmt;

use crate::identity::NodeName;
use crate::time::Duration;

/// Maximum number of nodes that one message names.
const MAX_NAMED: usize = 8;

/// A message for the log, from [`Cluster::diagnostics`](crate::Cluster::diagnostics).
///
/// Unlike a [`Notice`](crate::Notice), it needs no handling: drivers log its `Display` text.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Diagnostic {
    /// The names and group memberships of a node were hidden because it does not respond.
    Unresponsive(NodeName),
    /// A node that was [unresponsive](Self::Unresponsive) responds again.
    Responsive(NodeName),
    /// This node does not bootstrap a Raft group yet, because others may already be in one.
    #[non_exhaustive]
    BootstrapDelayed {
        /// The nodes that have not replied.
        nodes: Vec<NodeName>,
        /// Whether a discovery has not returned a result.
        discovery: bool,
        /// Maximum time to wait for each of them.
        timeout: Duration,
    },
    /// This node stopped waiting, and may bootstrap a Raft group without a reply.
    #[non_exhaustive]
    BootstrapTimedOut {
        /// The nodes that never replied.
        nodes: Vec<NodeName>,
        /// Whether a discovery never returned a result.
        discovery: bool,
    },
}

impl Diagnostic {
    /// Whether the message is a warning. The others are informational.
    pub fn is_warning(&self) -> bool {
        !matches!(self, Self::Responsive(_))
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unresponsive(node) => write!(
                f,
                "{node} is unresponsive: its names and group memberships are hidden until it \
                 responds, and its work moves to other nodes"
            ),
            Self::Responsive(node) => write!(f, "{node} responds again"),
            Self::BootstrapDelayed {
                nodes,
                discovery,
                timeout,
            } => write!(
                f,
                "not bootstrapping a Raft group yet, as one may already exist: no reply from {}; \
                 waiting up to {timeout}",
                Awaited(nodes, *discovery)
            ),
            Self::BootstrapTimedOut { nodes, discovery } => write!(
                f,
                "timed out waiting for {}; this node may now bootstrap a new Raft group. If one \
                 already exists there, fix the connection and restart this node with an empty \
                 data directory",
                Awaited(nodes, *discovery)
            ),
        }
    }
}

/// Formats the awaited nodes, and discovery if the flag is set.
struct Awaited<'a>(&'a [NodeName], bool);

impl fmt::Display for Awaited<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(nodes, discovery) = *self;
        let named = nodes.iter().take(MAX_NAMED).map(NodeName::as_str);
        let all: Vec<&str> = discovery
            .then_some("node discovery")
            .into_iter()
            .chain(named)
            .collect();
        f.write_str(&all.join(", "))?;
        match nodes.len().saturating_sub(MAX_NAMED) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}
