//! `nodeup` and `nodedown` events.

use tiebeam_wire::{Atom, Term};
use tokio::sync::mpsc;

use crate::util::stream::impl_stream;

/// A `nodeup` or `nodedown` event.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeEvent {
    /// A node connected.
    Up {
        /// The node name.
        node: Atom,
        /// Whether the nodes list each other in `nodes()`.
        visible: bool,
    },
    /// A node disconnected. All resulting exit and `DOWN` signals have already been delivered.
    Down {
        /// The node name.
        node: Atom,
        /// Whether the nodes listed each other in `nodes()`.
        visible: bool,
        /// The `net_kernel` reason, such as `connection_closed`, `net_tick_timeout` or
        /// `disconnect`.
        reason: Term,
    },
}

/// An ordered subscription to node events. Buffers at most 10,000 events.
#[derive(Debug)]
pub struct NodeEvents(pub(super) mpsc::Receiver<NodeEvent>);

impl NodeEvents {
    /// Waits for the next event. Returns `None` if the node has stopped, or if the subscriber
    /// lagged by 10,000 events. After lagging, resubscribe and reconcile with
    /// [`Node::nodes`](crate::Node::nodes).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<NodeEvent> {
        self.0.recv().await
    }
}

impl_stream!(NodeEvents.0 => NodeEvent);
