//! Events: the driver's input to the cluster.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::call_id::CallId;
use crate::command::Command;
use crate::identity::NodeName;
use crate::raft::PersistToken;
use crate::registry::Keep;

/// An event that the driver passes to [`Cluster::handle`](crate::Cluster::handle).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Untrusted bytes arrived from another node's core.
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
        /// Whether the node is part of the mesh (OTP: a visible node). A hidden node becomes a
        /// member only if it runs Tiebeam. Tools and C nodes are never probed, and are sent nothing
        /// until they contact this core.
        visible: bool,
    },
    /// This node is the hidden side of the new connection. It must send the first hello, because
    /// the peer may assume that it is a tool.
    Hidden {
        /// The node at the other end.
        from: NodeName,
    },
    /// The connection to a node closed.
    Disconnected {
        /// The node that was at the other end.
        from: NodeName,
    },
    /// Result of [`Task::AskHost`](crate::Task::AskHost): the host refuses connections, so the
    /// node's OS process has exited.
    Gone {
        /// The node.
        node: NodeName,
        /// The checked creation. Newer node instances are unaffected.
        creation: u32,
    },
    /// Result of [`Task::AskHost`](crate::Task::AskHost): the host accepts connections on the
    /// node's port.
    Reachable {
        /// The node.
        node: NodeName,
    },
    /// [`Task::AskHost`](crate::Task::AskHost) timed out after one second. The core schedules any
    /// retry.
    Silent {
        /// The node.
        node: NodeName,
    },
    /// The node's `net_kernel` replied to [`Task::Observe`](crate::Task::Observe), so it is alive.
    /// A timeout produces no event.
    Observed {
        /// The node that replied.
        node: NodeName,
        /// The probe's sequence number.
        probe: u64,
    },
    /// Result of [`Task::Observe`](crate::Task::Observe): the node is alive but has no cluster
    /// process, because Tiebeam exited without leaving.
    NoProcess {
        /// The node.
        node: NodeName,
    },
    /// The reply to [`Question::Sample`](crate::Question::Sample).
    Sampled {
        /// The node at the other end of the connection.
        node: NodeName,
        /// The connection's receive counter, in any unit that increases with every packet. `None`
        /// if there is no connection, or the counter is unavailable.
        received: Option<u64>,
    },
    /// A local process exited. Has no effect if it holds nothing in the registry or the Raft group.
    Exited {
        /// The process, as it was registered.
        pid: Arc<[u8]>,
    },
    /// The reply to [`Question::Check`](crate::Question::Check).
    Checked {
        /// The check's ID.
        id: u64,
        /// Whether the process is alive.
        alive: bool,
    },
    /// The result of [`Task::Resolve`](crate::Task::Resolve). On timeout, the older registration
    /// wins.
    Resolved {
        /// The conflict's ID.
        id: u64,
        /// The registration that keeps the name.
        keep: Keep,
    },
    /// One of [`Ready::writes`](crate::Ready::writes) and all earlier ones are durable.
    Persisted {
        /// The write's token.
        token: PersistToken,
    },
    /// A write failed. The member stops participating in Raft, while the rest of the cluster keeps
    /// running.
    Unpersisted {
        /// The storage error message.
        why: String,
    },
    /// A request from a local caller.
    Asked {
        /// The call ID. Echoed exactly once in [`Ready::answers`](crate::Ready::answers), possibly
        /// after a later event.
        call: CallId,
        /// The request.
        command: Command,
    },
    /// A timer wake-up.
    Woke,
}

impl Event {
    /// Whether this event may be slow to handle in any cluster state.
    /// [`Cluster::is_long`](crate::Cluster::is_long) covers slowness due to the state.
    pub fn is_long(&self) -> bool {
        /// A message of this size holds about a hundred entries, which take a third of a
        /// millisecond.
        const LARGE_MESSAGE: usize = 4 * 1024;

        match self {
            Self::Received { bytes, .. } => bytes.len() > LARGE_MESSAGE,
            Self::Asked { command, .. } => matches!(command, Command::Leave),
            _ => false,
        }
    }
}
