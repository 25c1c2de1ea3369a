//! Keeps nodes connected: reconnects after every loss, with backoff.

use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::node::{Node, NodeEvent};
use crate::resilience::{Backoff, Jitter};
use crate::transport::DialReason;

/// Delays between attempts to reconnect. The jitter keeps nodes that lost one another from dialing
/// at the same time.
const RECONNECT_BACKOFF: Backoff =
    Backoff::exponential(Duration::from_millis(250), Duration::from_secs(10)).jitter(Jitter::Equal);

impl Node {
    /// Keeps connections to these nodes: connects now, and again after every loss or failure, with growing pauses of 250 ms to 10
    /// s. The nodes need not exist yet.
    pub fn keep_connected(&self, nodes: impl IntoIterator<Item = impl Into<String>>) {
        for peer in nodes.into_iter().map(Into::into) {
            self.spawn_until_stop(|| keep_connected(self.clone(), peer));
        }
    }
}

async fn keep_connected(node: Node, peer: String) {
    let mut pauses = RECONNECT_BACKOFF.start();
    // The last error that was logged, so that the log has each only once in a row.
    let mut told = None;
    loop {
        // The subscription begins before the attempt, so that a loss right after it is seen. Each attempt has a new one, without
        // the events of the pause before.
        let mut events = node.monitor_nodes();
        match node.connect_for(&peer, DialReason::Kept).await {
            Ok(()) => {
                let since = Instant::now();
                told = None;
                loop {
                    match events.recv().await {
                        Some(NodeEvent::Down { node: down, .. }) if down == peer.as_str() => break,
                        Some(_) => {}
                        None => break,
                    }
                }
                // A connection that ends at once counts as a failure: another node may have this one's name.
                if since.elapsed() > RECONNECT_BACKOFF.longest() {
                    pauses.reset();
                }
            }
            Err(error) => {
                let reason = error.to_string();
                if told.as_ref() != Some(&reason) {
                    warn!(peer, "cannot connect, trying again: {reason}");
                    told = Some(reason);
                }
            }
        }
        tokio::time::sleep(pauses.next_pause()).await;
    }
}
