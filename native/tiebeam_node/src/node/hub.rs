//! Runs the connections that the transport establishes, and tears them down.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::Atom;
use tiebeam_wire::flags::Flags;

use crate::node::WeakNode;
use crate::node::connection::{Connection, ConnectionConfig, Direct, Reason, socket};
use crate::setup::Config;
use crate::transport::{ConnectionId, Established, Hub, Stream};
use crate::util::log::{debug, error};
use crate::util::sync::Mutex;

/// Receives established connections from the transport.
pub(super) struct NodeHub {
    node: WeakNode,
    net_ticktime: Duration,
    connection: ConnectionConfig,
    /// Whether this is a hidden node.
    hidden: bool,
}

/// Connections whose teardown has not completed. Entries outlive those in the router.
#[derive(Debug, Default)]
pub(super) struct Running(Mutex<HashMap<ConnectionId, Arc<Connection>>>);

impl Running {
    pub(super) fn all(&self) -> Vec<Arc<Connection>> {
        self.0.lock().values().map(Arc::clone).collect()
    }
}

impl NodeHub {
    pub(super) fn new(node: WeakNode, config: &Config) -> Self {
        Self {
            node,
            net_ticktime: config.net_ticktime,
            connection: ConnectionConfig {
                send_buffer: config.limits.send_buffer,
                send_queue: config.limits.send_queue,
            },
            hidden: config.hidden,
        }
    }
}

impl Hub for NodeHub {
    async fn up(&self, established: Established) {
        let Some(node) = self.node.upgrade() else {
            return;
        };
        let Established {
            id,
            peer,
            peer_flags,
            flags,
            peer_creation,
            visible,
            stream,
            leftover,
            dialled,
        } = established;
        let Ok(peer) = Atom::new(&peer) else {
            // The handshake has already validated the name length.
            return node.transport().down(&peer, id);
        };
        // A BEAM node presents itself as hidden when a hidden node dials it.
        let hides = !visible && (peer_flags.contains(Flags::PUBLISHED) || self.hidden && dialled);
        let connection = Connection::new(
            id,
            peer,
            peer_creation,
            visible,
            hides,
            flags,
            &self.connection,
        );
        node.0.running.0.lock().insert(id, Arc::clone(&connection));
        node.runtime().set_networked();
        node.router().node_up(&connection);
        debug!(peer = %connection.peer, visible, dialled, offered = ?peer_flags, "connected");
        let net_ticktime = self.net_ticktime;
        let router = Arc::clone(node.router());
        let run = Arc::clone(&connection);
        let schedulers = node.runtime().schedulers().clone();
        let run = async move {
            match stream {
                Stream::Tcp(stream) => {
                    let (reader, writer) = socket::split(stream);
                    let direct = Some(Direct::new(reader.clone(), schedulers));
                    run.run(reader, writer, direct, &leftover, net_ticktime, router)
                        .await
                }
                Stream::Tls(stream) => {
                    let (reader, writer) = tokio::io::split(stream);
                    run.run(reader, writer, None, &leftover, net_ticktime, router)
                        .await
                }
            }
        };
        tokio::spawn(async move {
            // A panic must not leak the connection's slot: the cleanup below always runs.
            let reason = tokio::spawn(run).await.unwrap_or_else(|error| {
                error!(peer = %connection.peer, "a connection failed: {error}");
                Reason::Io(error.to_string())
            });
            connection.close(reason.clone());
            debug!(peer = %connection.peer, ?reason, "disconnected");
            let (peer, id) = (connection.peer.as_str(), connection.id);
            let by_peer = matches!(reason, Reason::Closed);
            node.transport().closing(peer, id, by_peer);
            let result = catch_unwind(AssertUnwindSafe(|| {
                node.router().node_down(&connection, &reason);
            }));
            if result.is_err() {
                error!(peer, "failed to notify all processes of a lost connection");
            }
            node.transport().down(peer, id);
            node.0.running.0.lock().remove(&id);
            connection.set_terminated();
        });
    }

    async fn supersede(&self, _peer: &str, id: ConnectionId) {
        let Some(node) = self.node.upgrade() else {
            return;
        };
        let connection = node.0.running.0.lock().get(&id).map(Arc::clone);
        if let Some(connection) = connection {
            connection.close(Reason::Superseded);
            connection.terminated().await;
        }
    }
}
