//! Events: what the driver tells a cluster member.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::command::{CallId, Command};
use crate::identity::NodeName;
use crate::leadership::PersistToken;
use crate::registry::Keep;

/// An event that the driver passes to [`Cluster::handle`](crate::Cluster::handle).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Bytes came from the core of another node. They are not trusted.
    Received {
        /// The node whose connection carried them.
        from: NodeName,
        /// The bytes, from the [`Ready::messages`](crate::Ready::messages) of its core.
        bytes: Vec<u8>,
    },
    /// A connection to a node came up, whichever side dialled. The node may or may not run Tiebeam.
    Connected {
        /// The node at the other end.
        to: NodeName,
        /// Whether the node is part of the mesh (OTP: a visible node). A hidden node becomes a member only if it runs
        /// Tiebeam: tools and C nodes are never observed, and are sent nothing before they speak to this node's core.
        visible: bool,
    },
    /// This node is the hidden side of the connection that just came up, so it must speak first: the other side may
    /// take it for a tool.
    Hidden {
        /// The node at the other end.
        from: NodeName,
    },
    /// The connection to a node is gone.
    Disconnected {
        /// The node that was at the other end.
        from: NodeName,
    },
    /// The host refuses connections, so the node's process has ended. An answer to
    /// [`Task::AskHost`](crate::Task::AskHost).
    Gone {
        /// The node.
        node: NodeName,
        /// The creation that was asked about. A later life of the name is not affected.
        creation: u32,
    },
    /// The host accepts connections to the node's port. Another answer to [`Task::AskHost`](crate::Task::AskHost).
    Reachable {
        /// The node.
        node: NodeName,
    },
    /// The host did not answer [`Task::AskHost`](crate::Task::AskHost) within a second. The core decides when it is
    /// asked again.
    Silent {
        /// The node.
        node: NodeName,
    },
    /// The node's kernel answered [`Task::Observe`](crate::Task::Observe), so it is alive. Without an answer there
    /// is no event.
    Observed {
        /// The node that answered.
        node: NodeName,
        /// The number of the observation.
        probe: u64,
    },
    /// A connected node has no process of the cluster: its Tiebeam has ended without leaving, and the node runs on.
    /// Another answer to [`Task::Observe`](crate::Task::Observe).
    NoProcess {
        /// The node.
        node: NodeName,
    },
    /// The answer to [`Question::Sample`](crate::Question::Sample).
    Sampled {
        /// The node at the other end of the connection.
        node: NodeName,
        /// The amount received over the connection so far, in any unit that grows with every packet; `None` when there
        /// is no connection, or its count cannot be read.
        received: Option<u64>,
    },
    /// A process of this node ended. It has no effect if the process has nothing in the registry or the leadership
    /// group.
    Exited {
        /// The process, as it was registered.
        pid: Arc<[u8]>,
    },
    /// The answer to [`Question::Check`](crate::Question::Check).
    Checked {
        /// The number of the check.
        id: u64,
        /// Whether the process still runs.
        alive: bool,
    },
    /// The answer to [`Task::Resolve`](crate::Task::Resolve). Without an answer in time, the older registration
    /// stays.
    Resolved {
        /// The number of the conflict.
        id: u64,
        /// The registration that keeps the name.
        keep: Keep,
    },
    /// One of [`Ready::writes`](crate::Ready::writes) is on disk, and so are all before it.
    Persisted {
        /// The number of the write.
        token: PersistToken,
    },
    /// A write failed. The member takes no further part in the leadership group; the rest of the cluster goes on.
    Unpersisted {
        /// The disk's error message.
        why: String,
    },
    /// A local caller asks for something.
    Asked {
        /// The call's mark, which comes back in [`Ready::answers`](crate::Ready::answers) exactly once, perhaps after a
        /// later event.
        call: CallId,
        /// The request.
        command: Command,
    },
    /// Time passed, and nothing else happened.
    Woke,
}

impl Event {
    /// Whether this event may take long in any state of the cluster. [`Cluster::is_long`](crate::Cluster::is_long) says the
    /// same of a state.
    pub fn is_long(&self) -> bool {
        /// A message with more bytes has about a hundred entries, which take a third of a millisecond.
        const LARGE_MESSAGE: usize = 4 * 1024;

        match self {
            Self::Received { bytes, .. } => bytes.len() > LARGE_MESSAGE,
            Self::Asked { command, .. } => matches!(command, Command::Leave),
            _ => false,
        }
    }
}
