//! Background connection attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::{Duration, Instant};

use tiebeam_wire::Atom;
use tokio::task::{JoinError, JoinSet};
use tracing::{debug, warn};

use crate::node::Node;
use crate::transport::DialReason;
use crate::util::log_throttle::LogThrottle;

/// Maximum number of concurrent dials. Dialling an unresponsive host takes seconds; nodes over the
/// limit are dialled on the next hello.
const MAX_DIALS: usize = 256;

/// How long a `join` node can be unreachable before a warning is logged. Nodes that start together
/// need time to come up.
const WARNING_DELAY: Duration = Duration::from_secs(5);

/// In-flight dials, at most one per node.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Dials {
    /// Each task returns the node name and, on failure, the error.
    tasks: JoinSet<(Atom, Option<String>)>,
    /// Nodes with an entry in `tasks`.
    nodes: BTreeSet<Atom>,
    /// The `join` nodes, and when each became unreachable.
    join: BTreeMap<Atom, Option<Instant>>,
    throttle: LogThrottle,
}

impl Dials {
    /// Creates an empty set that warns about connection failures to these `join` nodes.
    pub(in crate::cluster) fn joining(nodes: impl IntoIterator<Item = Atom>) -> Self {
        Self {
            join: nodes.into_iter().map(|node| (node, None)).collect(),
            ..Self::default()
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
            (peer, failure.map(|error| error.to_string()))
        });
    }

    /// Waits for a dial to finish. Stays pending while there is none.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::cluster) async fn join_next(&mut self) {
        let dialled: Result<_, JoinError> = match self.tasks.join_next().await {
            Some(dialled) => dialled,
            None => return pending().await,
        };
        match dialled {
            Ok((peer, failure)) => {
                self.nodes.remove(&peer);
                self.log_failure(&peer, failure);
            }
            // The task panicked, so its node is unknown. Allow all nodes to be dialled again, at
            // the cost of a duplicate dial.
            Err(error) => {
                warn!("dial task failed: {error}");
                self.nodes.clear();
            }
        }
    }
    /// Logs a failed dial: as a warning for a persistently unreachable `join` node, otherwise at
    /// debug level.
    fn log_failure(&mut self, peer: &Atom, failure: Option<String>) {
        let since = self.join.get_mut(peer);
        let Some(reason) = failure else {
            if let Some(since) = since {
                *since = None;
            }
            return;
        };
        let is_persistent = since
            .is_some_and(|since| since.get_or_insert_with(Instant::now).elapsed() >= WARNING_DELAY);
        if is_persistent && self.throttle.is_due(&reason) {
            warn!("failed to connect to {peer} (listed in `join`), retrying: {reason}");
        } else {
            debug!(%peer, "failed to connect to member: {reason}");
        }
    }
}
