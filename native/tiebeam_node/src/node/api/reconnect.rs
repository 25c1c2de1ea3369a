//! Automatic reconnection, with backoff.

use std::time::Duration;

use tiebeam_core::discovery::Outage;
use tokio::time::Instant;

use crate::node::{Node, NodeEvent};
use crate::resilience::{Backoff, Jitter};
use crate::transport::DialReason;
use crate::util::list;
use crate::util::log::{info, warn};
use crate::util::time::core_instant;

/// Delays between reconnection attempts. The jitter keeps both sides of a lost connection from
/// dialing simultaneously.
const RECONNECT_BACKOFF: Backoff =
    Backoff::exponential(Duration::from_millis(250), Duration::from_secs(10)).jitter(Jitter::Equal);

impl Node {
    /// Maintains connections to these nodes: connects now, and retries after every disconnect or
    /// failure, with exponential backoff from 250 ms to 10 s. The nodes need not exist yet. An
    /// element may list several names, separated by commas or whitespace.
    pub fn keep_connected(&self, nodes: impl IntoIterator<Item = impl Into<String>>) {
        for peer in list::flatten(nodes) {
            self.spawn_until_stop(|| keep_connected(self.clone(), peer));
        }
    }
}

async fn keep_connected(node: Node, peer: String) {
    let mut delays = RECONNECT_BACKOFF.start();
    // The last error logged, to suppress consecutive duplicates.
    let mut last_logged = None;
    let (mut outage, started_at) = (Outage::default(), Instant::now());
    loop {
        // Subscribe before connecting, so that an immediate disconnect is not missed. A fresh
        // subscription per attempt skips the events from the backoff delay.
        let mut events = node.monitor_nodes();
        match node.connect_for(&peer, DialReason::Reconnect).await {
            Ok(()) => {
                let since = Instant::now();
                (last_logged, outage) = (None, Outage::default());
                loop {
                    match events.recv().await {
                        Some(NodeEvent::Down { node: down, .. }) if down == peer.as_str() => break,
                        Some(_) => {}
                        None => break,
                    }
                }
                // A short-lived connection counts as a failure: another node may be using this
                // node's name.
                if since.elapsed() > RECONNECT_BACKOFF.max_delay() {
                    delays.reset();
                }
            }
            Err(error) => {
                if !outage.has_begun() {
                    info!(peer, "failed to connect, retrying");
                }
                let reason = error.to_string();
                if outage.record(error.failure(), core_instant(started_at.elapsed()))
                    && last_logged.as_ref() != Some(&reason)
                    && node.transport().admit_warning(&error)
                {
                    warn!(peer, "failed to connect, retrying: {reason}");
                    last_logged = Some(reason);
                }
            }
        }
        tokio::time::sleep(delays.next_delay()).await;
    }
}
