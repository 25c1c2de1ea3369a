//! Opening, listing, monitoring and closing connections.

use std::time::Duration;

use tiebeam_wire::{Atom, Term};
use tokio::time::Instant;

use crate::node::connection::{Connection, Reason};
use crate::node::error::CallError;
use crate::node::{Node, NodeEvents};
use crate::transport::{ConnectError, DialReason};

impl Node {
    /// Connects to a node. Does nothing if it is already connected.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel an attempt that other callers are waiting for.
    pub async fn connect(&self, node: &str) -> Result<(), ConnectError> {
        self.connect_for(node, DialReason::Requested).await
    }

    /// Connects to a node, on behalf of the application or the node itself.
    pub(crate) async fn connect_for(
        &self,
        node: &str,
        dial_reason: DialReason,
    ) -> Result<(), ConnectError> {
        // A closing connection is unusable, and its teardown must complete before the next
        // connection opens.
        let closing = Atom::new(node)
            .ok()
            .and_then(|node| self.router().connection(&node))
            .filter(|connection| connection.is_closing());
        if let Some(closing) = closing {
            closing.terminated().await;
        }
        let connecting = self.transport().connect(node, dial_reason);
        self.runtime().in_context(connecting).await.map(drop)
    }

    /// Closes the connection to a node. Returns false if there is none.
    pub fn disconnect(&self, node: &str) -> bool {
        let connection = Atom::new(node)
            .ok()
            .and_then(|node| self.router().connection(&node));
        match connection {
            Some(connection) => {
                connection.close(Reason::Disconnect);
                true
            }
            None => false,
        }
    }

    /// Lists the connected visible nodes, like `nodes()` on the BEAM.
    pub fn nodes(&self) -> Vec<Atom> {
        self.nodes_where(|connection| connection.visible)
    }

    /// Lists the connected hidden nodes, like `nodes(hidden)` on the BEAM.
    pub fn hidden_nodes(&self) -> Vec<Atom> {
        self.nodes_where(|connection| !connection.visible)
    }

    fn nodes_where(&self, test: impl Fn(&Connection) -> bool) -> Vec<Atom> {
        let mut nodes: Vec<Atom> = self
            .router()
            .connections()
            .iter()
            .filter(|connection| test(connection) && !connection.is_closing())
            .map(|connection| connection.peer.clone())
            .collect();
        nodes.sort();
        nodes
    }

    /// Subscribes to future `nodeup` and `nodedown` events.
    pub fn monitor_nodes(&self) -> NodeEvents {
        NodeEvents(self.router().subscribe())
    }

    /// The number of bytes queued for a node, or `None` if it is not connected.
    pub fn queued_bytes(&self, node: &str) -> Option<usize> {
        let connection = self.router().connection(&Atom::new(node).ok()?)?;
        Some(connection.queued())
    }

    /// Checks that a node's `net_kernel` accepts this node, like `net_adm:ping/1`. Returns the
    /// round-trip time, excluding connection setup.
    pub async fn ping(&self, node: &str, timeout: Duration) -> Result<Duration, CallError> {
        if node != self.name().as_str() {
            match tokio::time::timeout(timeout, self.connect(node)).await {
                Ok(connected) => connected.map_err(CallError::Connect)?,
                Err(_) => return Err(CallError::Timeout(timeout)),
            }
        }
        let start = Instant::now();
        let request = Term::tuple([Term::atom("is_auth"), Term::from(self.name().clone())]);
        let reply = self
            .call_term(("net_kernel", node), request, timeout)
            .await?;
        match reply {
            Term::Atom(yes) if yes == "yes" => Ok(start.elapsed()),
            reply => Err(CallError::Reply {
                reply,
                reason: "expected yes in reply to a ping".to_owned(),
            }),
        }
    }

    /// The part of the node's name before the `@`.
    pub(crate) fn alive(&self) -> &str {
        let name = self.name().as_str();
        name.split_once('@').map_or(name, |(alive, _host)| alive)
    }

    /// The epmd port, for both local and remote hosts.
    pub(crate) fn epmd_port(&self) -> u16 {
        self.transport().epmd_port()
    }
}
