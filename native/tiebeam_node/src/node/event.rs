//! Events of connections that come up and go down.

use tiebeam_wire::{Atom, Term};
use tokio::sync::mpsc;

/// A connection that came up or went down.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeEvent {
    /// A node is connected.
    Up {
        /// The name of the node.
        node: Atom,
        /// Whether both nodes list the other one in `nodes()`.
        visible: bool,
    },
    /// A node is no longer connected. All exits and downs that this causes were delivered before.
    Down {
        /// The name of the node.
        node: Atom,
        /// Whether both nodes listed the other one in `nodes()`.
        visible: bool,
        /// The reason, as `net_kernel` names it: `connection_closed`, `net_tick_timeout`, `disconnect`.
        reason: Term,
    },
}

/// A subscription to connections that come up and go down, in order. At most 10,000 events wait to be read.
#[derive(Debug)]
pub struct NodeEvents(pub(super) mpsc::Receiver<NodeEvent>);

impl NodeEvents {
    /// Waits for the next event. Returns `None` when the node has stopped, or when 10,000 events were left unread: then subscribe
    /// again, and compare with [`Node::nodes`](crate::Node::nodes).
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<NodeEvent> {
        self.0.recv().await
    }
}
