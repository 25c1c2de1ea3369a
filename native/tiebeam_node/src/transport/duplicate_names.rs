//! Decides whether to replace the existing connection when a peer reports that this node name is
//! already connected.
//!
//! Usually the peer holds a stale connection to this node or an earlier instance, and the new
//! connection replaces it, as in OTP. But the connection may belong to a node with a duplicate name
//! on another host, and the two would displace each other forever. A node therefore yields
//! temporarily after a peer has closed its connection, and on its first background attempts to
//! reach a new peer.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::util::sync::Mutex;

/// How long to yield after the peer closed the connection. By then, the peer would have detected a
/// dead host.
const YIELD_PERIOD: Duration = Duration::from_secs(60);

/// How long to yield at a new peer, which may still hold a connection from an earlier instance
/// whose host has just failed. Explicit requests do not wait for this.
const INITIAL_YIELD_PERIOD: Duration = Duration::from_secs(10);

/// Maximum number of tracked peers. Beyond it the table is cleared, which may cost the duplicate
/// node its connection.
const MAX_PEERS: usize = 4096;

/// Peers that may be connected to a node with a duplicate name.
#[derive(Debug, Default)]
pub(super) struct DuplicateNames(Mutex<HashMap<String, YieldPeriod>>);

/// How long this node yields at a peer.
#[derive(Debug, Clone, Copy)]
struct YieldPeriod {
    until: Instant,
    /// Whether explicit requests yield too.
    binds_all: bool,
}

/// Why the node is dialing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialReason {
    /// An explicit request from the application.
    Requested,
    /// A background attempt to keep the peer connected, which is retried.
    Reconnect,
}

impl DuplicateNames {
    pub(super) fn on_closed(&self, peer: &str, by_peer: bool) {
        if by_peer {
            self.yield_for(peer, YIELD_PERIOD, true);
        } else {
            // The peer may not have seen the close yet, so allow the next connection to replace
            // this one.
            self.yield_for(peer, Duration::ZERO, true);
        }
    }

    /// Whether a new connection may replace the peer's existing connection to this node name.
    pub(super) fn may_replace(&self, peer: &str, dial_reason: DialReason) -> bool {
        let period = self.0.lock().get(peer).copied();
        match period {
            Some(period) if period.until <= Instant::now() => true,
            Some(period) => dial_reason == DialReason::Requested && !period.binds_all,
            None if dial_reason == DialReason::Requested => true,
            None => {
                self.yield_for(peer, INITIAL_YIELD_PERIOD, false);
                false
            }
        }
    }

    fn yield_for(&self, peer: &str, time: Duration, binds_all: bool) {
        let mut peers = self.0.lock();
        if peers.len() >= MAX_PEERS {
            peers.clear();
        }
        let until = Instant::now() + time;
        peers.insert(peer.to_owned(), YieldPeriod { until, binds_all });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn duplicate_name_defers_connection_takeover() {
        let duplicate_names = DuplicateNames::default();
        let may_replace = |dial_reason| duplicate_names.may_replace("a@h", dial_reason);
        assert!(may_replace(DialReason::Requested), "as OTP has it");
        assert!(!may_replace(DialReason::Reconnect));
        assert!(
            may_replace(DialReason::Requested),
            "the node's own wish holds up no program"
        );
        tokio::time::advance(INITIAL_YIELD_PERIOD).await;
        assert!(may_replace(DialReason::Reconnect), "of an earlier life");

        duplicate_names.on_closed("a@h", true);
        tokio::time::advance(YIELD_PERIOD / 2).await;
        assert!(!may_replace(DialReason::Reconnect) && !may_replace(DialReason::Requested));
        tokio::time::advance(YIELD_PERIOD / 2).await;
        assert!(may_replace(DialReason::Reconnect));

        duplicate_names.on_closed("a@h", false);
        assert!(
            may_replace(DialReason::Reconnect),
            "the peer may not know yet"
        );
    }
}
