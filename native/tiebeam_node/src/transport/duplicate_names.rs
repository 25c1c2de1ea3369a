//! Decides whether this node may replace the connection when a peer says that it is connected already.
//!
//! Usually the peer has an old connection of this node, or of an earlier incarnation, whose end it has not noticed yet. Then the new
//! connection takes its place, as in OTP. But the connection may belong to another running node of this name, on another host. Two such
//! nodes would take the connection from each other without end. So a node gives way at a peer that closed its connection, and at first
//! at every peer to which it connects by itself and was not connected before.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::util::sync::Mutex;

/// The time for which a node gives way that had a connection. By then a peer has noticed that a host is gone.
const PATIENCE: Duration = Duration::from_secs(60);

/// The time for which a node gives way that had no connection: its earlier incarnation may have ended with its host a moment ago. A
/// program that asks does not wait for that.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);

/// The most peers that are remembered. Beyond the limit all are forgotten, which costs a connection of the other node.
const MAX_PEERS: usize = 4096;

/// The peers that may have a connection of another node of this name.
#[derive(Debug, Default)]
pub(super) struct DuplicateNames(Mutex<HashMap<String, Patience>>);

/// How long this node gives way at a peer.
#[derive(Debug, Clone, Copy)]
struct Patience {
    until: Instant,
    /// Whether programs that ask for the connection give way, too.
    binds_all: bool,
}

/// The origin of a request for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialReason {
    /// A program asks for the connection now.
    Requested,
    /// The node itself wants to keep the connection, and tries again.
    Kept,
}

impl DuplicateNames {
    /// Records the end of a connection to `peer`.
    pub(super) fn ended(&self, peer: &str, by_peer: bool) {
        if by_peer {
            self.give_way(peer, PATIENCE, true);
        } else {
            // The peer may not know of the end yet, so the next connection may take the place of this one.
            self.give_way(peer, Duration::ZERO, true);
        }
    }

    /// Whether the next connection may take the place of the one that the peer has with a node of this name.
    pub(super) fn may_replace(&self, peer: &str, dial_reason: DialReason) -> bool {
        let patience = self.0.lock().get(peer).copied();
        match patience {
            Some(patience) if patience.until <= Instant::now() => true,
            Some(patience) => dial_reason == DialReason::Requested && !patience.binds_all,
            None if dial_reason == DialReason::Requested => true,
            None => {
                self.give_way(peer, FIRST_PATIENCE, false);
                false
            }
        }
    }

    fn give_way(&self, peer: &str, time: Duration, binds_all: bool) {
        let mut peers = self.0.lock();
        if peers.len() >= MAX_PEERS {
            peers.clear();
        }
        let until = Instant::now() + time;
        peers.insert(peer.to_owned(), Patience { until, binds_all });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_connection_of_another_node_is_left_alone_for_a_while() {
        let duplicate_names = DuplicateNames::default();
        let may = |dial_reason| duplicate_names.may_replace("a@h", dial_reason);
        assert!(may(DialReason::Requested), "as OTP has it");
        assert!(!may(DialReason::Kept));
        assert!(
            may(DialReason::Requested),
            "the node's own wish holds up no program"
        );
        tokio::time::advance(FIRST_PATIENCE).await;
        assert!(may(DialReason::Kept), "of an earlier life");

        duplicate_names.ended("a@h", true);
        tokio::time::advance(PATIENCE / 2).await;
        assert!(!may(DialReason::Kept) && !may(DialReason::Requested));
        tokio::time::advance(PATIENCE / 2).await;
        assert!(may(DialReason::Kept));

        duplicate_names.ended("a@h", false);
        assert!(may(DialReason::Kept), "the peer may not know yet");
    }
}
