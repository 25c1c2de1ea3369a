//! Node shutdown: graceful, or triggered by the runtime that started the node.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::node::connection::Connection;
use crate::node::{Node, WeakNode};
use crate::util::deferred_log;
use crate::util::log::info;

/// Maximum time for peers to read queued data at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

impl Node {
    pub(super) async fn leave(&self) {
        self.0.background.abort_all();
        self.transport().shutdown().await;
        // Include connections that just left the router, so that subscribers see every `nodedown`.
        let connections = self.0.running.all();
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        for connection in &connections {
            let _ = timeout_at(deadline, connection.flushed()).await;
        }
        Connection::close_together(&connections);
        for connection in &connections {
            connection.terminated().await;
        }
        self.router().terminate_all();
        // The application may exit next, which would reset the connections of peers with unread
        // data.
        for connection in &connections {
            let _ = timeout_at(deadline, connection.closed_by_peer()).await;
        }
        info!(node = %self.name(), "the node has stopped");
        deferred_log::flush().await;
    }

    /// Stops the node when the runtime that started it shuts down, unless it has already stopped.
    pub(super) fn stop_with_runtime(&self) {
        let guard = StopGuard(self.downgrade());
        let mut stopped = self.0.stopped.subscribe();
        tokio::spawn(async move {
            // An error means that the node is gone.
            let _ = stopped.wait_for(|stopped| *stopped).await;
            drop(guard);
        });
    }
}

/// A guard that stops the node when the runtime that started it drops its tasks.
struct StopGuard(WeakNode);

impl Drop for StopGuard {
    fn drop(&mut self) {
        let Some(node) = self.0.upgrade() else { return };
        if node.router().begin_stop() {
            node.router().terminate_all();
            node.runtime().shut_down();
            node.0.stopped.send_replace(true);
        }
    }
}
