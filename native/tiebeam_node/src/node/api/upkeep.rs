//! The upkeep of connections: to nodes that must stay connected, and to those that a search finds.

use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::discovery::{self, Discovering, Discovery, Search};
use crate::node::{Node, NodeEvent};
use crate::transport::Wish;

/// The first and the longest pause between attempts to reach a node that must stay connected.
const RECONNECT_FIRST: Duration = Duration::from_millis(250);
const RECONNECT_MAX: Duration = Duration::from_secs(10);

impl Node {
    /// Keeps connections to these nodes: connects now, and again after every loss or failure, with growing pauses of 250 ms to 10
    /// s. The nodes need not exist yet.
    pub fn keep_connected(&self, nodes: impl IntoIterator<Item = impl Into<String>>) {
        let mut keepers = self.0.keepers.lock();
        // The stop takes the same lock, so no keeper outlives the node.
        if self.router().is_stopping() {
            return;
        }
        for peer in nodes {
            let keeper = keep_connected(self.clone(), peer.into());
            keepers.push(self.runtime().serve(keeper));
        }
    }

    /// Searches for nodes and connects to those that it finds, until the returned value is dropped or the node stops. See
    /// [`discovery`](crate::discovery).
    pub fn discover<D: Discovery>(&self, search: impl Into<Search<D>>) -> Discovering {
        let mut keepers = self.0.keepers.lock();
        // The stop takes the same lock, so no search outlives the node.
        if self.router().is_stopping() {
            return Discovering::new(None);
        }
        let search = self
            .runtime()
            .work(discovery::run(self.clone(), search.into()));
        let task = self.runtime().serve(search);
        let discovering = Discovering::new(Some(task.abort_handle()));
        // Forgets searches that were dropped.
        keepers.retain(|keeper| !keeper.is_finished());
        keepers.push(task);
        discovering
    }
}

async fn keep_connected(node: Node, peer: String) {
    let mut pause = RECONNECT_FIRST;
    // The last error that was logged, so that the log has each only once in a row.
    let mut told = None;
    loop {
        // The subscription begins before the attempt, so that a loss right after it is seen. Each attempt has a new one, without
        // the events of the pause before.
        let mut events = node.monitor_nodes();
        match node.connect_for(&peer, Wish::Kept).await {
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
                if since.elapsed() > RECONNECT_MAX {
                    pause = RECONNECT_FIRST;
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
        // Each pause is between half and all of its length, so that nodes that lost one another do not dial in step.
        let jitter = rand::random_range(0.5..=1.0);
        tokio::time::sleep(pause.mul_f64(jitter)).await;
        pause = (pause * 2).min(RECONNECT_MAX);
    }
}
