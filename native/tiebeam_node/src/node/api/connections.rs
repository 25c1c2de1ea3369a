//! The connections of a node: to set them up, list, watch and close them.

use std::time::Duration;

use tiebeam_wire::{Atom, Term};
use tokio::time::Instant;

use crate::node::connection::{Connection, Reason};
use crate::node::error::CallError;
use crate::node::{Node, NodeEvents};
use crate::transport::{ConnectError, DialReason};

impl Node {
    /// Connects to a node, or does nothing if it is connected.
    ///
    /// # Cancel safety
    /// Dropping the future leaves an attempt that others wait for running.
    pub async fn connect(&self, node: &str) -> Result<(), ConnectError> {
        self.connect_for(node, DialReason::Requested).await
    }

    /// Connects to a node, for the program or for the node itself.
    pub(crate) async fn connect_for(
        &self,
        node: &str,
        dial_reason: DialReason,
    ) -> Result<(), ConnectError> {
        // A connection that is closing cannot be used. Its end must be handled before the next one begins.
        let closing = Atom::new(node)
            .ok()
            .and_then(|node| self.router().connection(&node))
            .filter(|connection| connection.is_closing());
        if let Some(closing) = closing {
            closing.ended().await;
        }
        let connecting = self.transport().connect(node, dial_reason);
        self.runtime().within(connecting).await.map(drop)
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

    /// Lists the visible nodes that are connected, as `nodes()` on a BEAM.
    pub fn nodes(&self) -> Vec<Atom> {
        self.nodes_where(|connection| connection.visible)
    }

    /// Lists the hidden nodes that are connected, as `nodes(hidden)` on a BEAM.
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

    /// Subscribes to connections that come up and go down from now on.
    pub fn monitor_nodes(&self) -> NodeEvents {
        NodeEvents(self.router().subscribe())
    }

    /// The number of bytes that wait to be written to a node, if it is connected.
    pub fn queued_bytes(&self, node: &str) -> Option<usize> {
        let connection = self.router().connection(&Atom::new(node).ok()?)?;
        Some(connection.queued())
    }

    /// Asks a node's `net_kernel` whether it accepts this node, as `net_adm:ping/1`. Returns how long the answer took, without
    /// the time to connect.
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
                reason: "a ping is answered with yes".to_owned(),
            }),
        }
    }

    /// The part of the node's name before the `@`.
    #[cfg(feature = "discovery")]
    pub(crate) fn alive(&self) -> &str {
        let name = self.name().as_str();
        name.split_once('@').map_or(name, |(alive, _host)| alive)
    }

    /// The port of epmd, on this host and on others.
    pub(crate) fn epmd_port(&self) -> u16 {
        self.transport().epmd_port()
    }
}
