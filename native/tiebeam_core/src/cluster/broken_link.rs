//! Keeps one end of a broken link in the cluster.
//!
//! When two nodes cannot connect, OTP's `global` disconnects both from all others, and does so
//! again whenever both are back. If both backed off from these flapping connections, both sessions
//! would expire, and three voters would lose their quorum. The end with the lower name therefore
//! redials without backoff. If `prevent_overlapping_partitions` is disabled, a broken link cuts a
//! node off only if the link leads to the leader.
//!
//! A node takes a peer for the other end if it lost that peer together with another, and has
//! since opened and lost a further connection without regaining it.

use alloc::collections::BTreeMap;

use crate::identity::NodeName;
use crate::time::{Duration, Instant};

/// Maximum interval between two disconnects with a common cause.
const BURST: Duration = Duration::from_secs(1);

/// Minimum lifetime of a stable connection. `global` closes the others much sooner.
const STABLE: Duration = Duration::from_secs(2);

/// Maximum number of tracked nodes. Any other gets the usual backoff.
const MAX_NODES: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct BrokenLink {
    /// When each open connection was established.
    connected: BTreeMap<NodeName, Instant>,
    lost: BTreeMap<NodeName, Loss>,
}

#[derive(Debug)]
struct Loss {
    at: Instant,
    /// Whether another connection closed at about the same time.
    in_burst: bool,
    /// Whether the connection had not been flapping. Its backoff then stems from an earlier fault.
    was_stable: bool,
    /// Whether this node was the lower end of a broken link to a third node.
    lower_end: bool,
}

impl BrokenLink {
    pub(super) fn connected(&mut self, now: Instant, node: &NodeName) {
        self.lost.remove(node);
        if self.connected.len() + self.lost.len() < MAX_NODES {
            self.connected.entry(node.clone()).or_insert(now);
        }
    }

    /// Records that the connection to a member closed.
    pub(super) fn disconnected(&mut self, now: Instant, me: &NodeName, node: &NodeName) {
        let Some(since) = self.connected.remove(node) else {
            return;
        };
        // The first has the lowest name.
        let mut other_ends = self
            .lost
            .iter()
            .filter(|(_, loss)| loss.in_burst && loss.at <= since && !loss.lower_end);
        let lower_end = other_ends.next().is_some_and(|(other, _)| me < other);
        let mut in_burst = false;
        for loss in self
            .lost
            .values_mut()
            .filter(|loss| now.since(loss.at) <= BURST)
        {
            (loss.in_burst, in_burst) = (true, true);
        }
        self.lost.insert(
            node.clone(),
            Loss {
                at: now,
                in_burst,
                was_stable: now.since(since) >= STABLE,
                lower_end,
            },
        );
    }

    /// Stops tracking a disconnected node that is not running or not a member.
    pub(super) fn forget(&mut self, node: &NodeName) {
        self.lost.remove(node);
    }

    /// Records that a connection closed whose node is not a member.
    pub(super) fn ignore(&mut self, node: &NodeName) {
        self.connected.remove(node);
    }

    pub(super) fn skips_backoff(&self, node: &NodeName) -> bool {
        self.lost
            .get(node)
            .is_some_and(|loss| loss.lower_end || loss.was_stable && loss.in_burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    /// Replays connects (`+a`), disconnects (`-a`) and long waits (`..`) on `me`. Returns whether
    /// it then redials `peer` without backoff.
    fn redials(me: &str, history: &str, peer: &str) -> bool {
        let node = |name: &str| NodeName::parse(&format!("{name}@h")).unwrap();
        let (mut links, mut now) = (BrokenLink::default(), Instant::ZERO);
        for step in history.split(' ') {
            now = now + Duration::from_millis(10);
            match step.split_at(1) {
                ("+", name) => links.connected(now, &node(name)),
                ("-", name) => links.disconnected(now, &node(me), &node(name)),
                _ => now = now + Duration::from_secs(10),
            }
        }
        links.skips_backoff(&node(peer))
    }

    #[test]
    fn only_lower_end_skips_backoff() {
        assert!(redials("b", "+a +c -c -a +a -a +a .. -a", "a"));
        assert!(redials("b", "+a +c -a -c +a -a", "a"));
        assert!(!redials("c", "+a +b -b -a +a -a", "a"));
        assert!(!redials("c", "+a +b +d -b -a -d +a -a", "a"));
        for end in ["b", "c"] {
            assert!(!redials("a", "+b +c -b -c +b +c -b -c", end));
        }
    }

    #[test]
    fn simultaneously_closed_connections_are_redialled_once() {
        assert!(redials("c", "+a +b .. -b -a", "a"));
        assert!(!redials("c", "+a +b .. -b -a +a -a", "a"));
    }

    #[test]
    fn other_flapping_connections_keep_their_backoff() {
        assert!(!redials("b", "+a -a +a -a", "a"));
        assert!(!redials("b", "+a +c -c .. -a +a -a", "a"));
        assert!(!redials("b", "+a +c -c -a +a +c -a", "a"));
    }
}
