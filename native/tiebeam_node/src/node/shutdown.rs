//! The end of a node: in order, or with the runtime that it was started in.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tracing::info;

use crate::node::connection::Reason;
use crate::node::{Node, WeakNode};

/// How long peers may take to read the bytes that wait, when the node stops.
const FLUSH_TIME: Duration = Duration::from_secs(1);

impl Node {
    pub(super) async fn leave(&self) {
        self.0.background.abort_all();
        self.transport().shutdown().await;
        // Subscribers hear of the end of each connection, also of one that has just left the router.
        let connections = self.0.running.all();
        let deadline = Instant::now() + FLUSH_TIME;
        for connection in &connections {
            let _ = timeout_at(deadline, connection.flushed()).await;
        }
        // All connections close at once, because other nodes take a node that loses its connections one by one for a partition.
        for connection in &connections {
            connection.close(Reason::Disconnect);
        }
        for connection in &connections {
            connection.ended().await;
        }
        self.router().end_all();
        // The program may end next. That would reset the connections of peers that have not read everything.
        for connection in &connections {
            let _ = timeout_at(deadline, connection.closed_by_peer()).await;
        }
        info!(node = %self.name(), "the node has stopped");
    }

    /// Ends the node when the runtime ends that it was started in, unless it was stopped before.
    pub(super) fn end_with_caller(&self) {
        let end = EndWithCaller(self.downgrade());
        let mut stopped = self.0.stopped.subscribe();
        tokio::spawn(async move {
            // An error means that the node is gone.
            let _ = stopped.wait_for(|stopped| *stopped).await;
            drop(end);
        });
    }
}

/// Ends the node when it is dropped, with the runtime that the node was started in.
struct EndWithCaller(WeakNode);

impl Drop for EndWithCaller {
    fn drop(&mut self) {
        let Some(node) = self.0.upgrade() else { return };
        if node.router().begin_stop() {
            node.router().end_all();
            node.runtime().end();
            node.0.stopped.send_replace(true);
        }
    }
}
