//! Background connection attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Instant;

use tiebeam_core::discovery::Outage;
use tiebeam_wire::Atom;
use tokio::task::{JoinError, JoinSet};

use crate::node::Node;
use crate::transport::{ConnectError, DialReason};
use crate::util::log::{debug, info, warn};
use crate::util::log_throttle::LogThrottle;
use crate::util::time::core_instant;

/// Maximum number of concurrent dials. Dialling an unresponsive host takes seconds; nodes over the
/// limit are dialled on the next hello.
const MAX_DIALS: usize = 256;

/// In-flight dials, at most one per node.
#[derive(Debug)]
pub(in crate::cluster) struct Dials {
    /// Each task returns the node name and, on failure, the error.
    tasks: JoinSet<(Atom, Option<ConnectError>)>,
    /// Nodes with an entry in `tasks`.
    nodes: BTreeSet<Atom>,
    /// The `join` nodes.
    join: BTreeMap<Atom, Outage>,
    started_at: Instant,
    throttle: LogThrottle,
}

impl Dials {
    /// Creates an empty set that warns about connection failures to these `join` nodes.
    pub(in crate::cluster) fn joining(nodes: impl IntoIterator<Item = Atom>) -> Self {
        Self {
            tasks: JoinSet::new(),
            nodes: BTreeSet::new(),
            join: (nodes.into_iter().map(|node| (node, Outage::default()))).collect(),
            started_at: Instant::now(),
            throttle: LogThrottle::default(),
        }
    }

    /// Dials a node, unless it is already being dialled or the limit is reached.
    pub(in crate::cluster) fn start(&mut self, node: &Node, peer: Atom) {
        if self.nodes.len() >= MAX_DIALS || !self.nodes.insert(peer.clone()) {
            return;
        }
        let node = node.clone();
        self.tasks.spawn(async move {
            let failure = node
                .connect_for(peer.as_str(), DialReason::Reconnect)
                .await
                .err();
            (peer, failure)
        });
    }

    /// Ends a peer's outage, whichever side has dialled.
    pub(in crate::cluster) fn connected(&mut self, peer: &str) {
        if let Some(outage) = (Atom::new(peer).ok()).and_then(|peer| self.join.get_mut(&peer)) {
            *outage = Outage::default();
        }
    }

    /// Waits for a dial to finish. Stays pending while there is none.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::cluster) async fn join_next(&mut self, node: &Node) {
        let dialled: Result<_, JoinError> = match self.tasks.join_next().await {
            Some(dialled) => dialled,
            None => return pending().await,
        };
        match dialled {
            Ok((peer, failure)) => {
                self.nodes.remove(&peer);
                self.log_failure(node, &peer, failure);
            }
            // The task panicked, so its node is unknown. Allow all nodes to be dialled again, at
            // the cost of a duplicate dial.
            Err(error) => {
                warn!("dial task failed: {error}");
                self.nodes.clear();
            }
        }
    }

    /// Logs a failed dial. Only a lasting failure of a `join` node is a warning.
    fn log_failure(&mut self, node: &Node, peer: &Atom, error: Option<ConnectError>) {
        match (self.join.get_mut(peer), error) {
            (_, None) => {}
            // The peer has dialled this node meanwhile.
            (_, Some(_)) if node.router().connection(peer).is_some() => {}
            (None, Some(error)) => debug!(%peer, "failed to connect to member: {error}"),
            (Some(outage), Some(error)) => {
                if !outage.has_begun() {
                    info!("failed to connect to {peer} (listed in `join`), retrying");
                }
                if outage.record(error.failure(), core_instant(self.started_at.elapsed()))
                    && self.throttle.is_due(&error.to_string())
                    && node.transport().admit_warning(&error)
                {
                    warn!("failed to connect to {peer} (listed in `join`), retrying: {error}");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_core::discovery::DialFailure::Unreachable;

    use super::*;

    #[tokio::test]
    async fn restart_of_a_peer_that_has_dialled_gets_a_new_grace_period() {
        let peer = Atom::new("b@h").unwrap();
        let mut dials = Dials::joining([peer.clone()]);
        let has_lasted = |dials: &mut Dials, minutes: u64| {
            let now = tiebeam_core::Instant::from_millis(minutes * 60_000);
            dials.join.get_mut(&peer).unwrap().record(Unreachable, now)
        };
        assert!(!has_lasted(&mut dials, 0));
        dials.connected("b@h");
        assert!(!has_lasted(&mut dials, 10));
        assert!(has_lasted(&mut dials, 11));
    }
}
