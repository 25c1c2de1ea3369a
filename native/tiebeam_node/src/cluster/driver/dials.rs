//! Connections that the cluster sets up in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::{Duration, Instant};

use tiebeam_wire::Atom;
use tokio::task::{JoinError, JoinSet};
use tracing::{debug, warn};

use crate::node::Node;
use crate::transport::DialReason;
use crate::util::log_throttle::LogThrottle;

/// The most dials at a time. A dial to a host that does not answer takes seconds; nodes beyond the limit are dialled at
/// their next greeting.
const MAX_DIALS: usize = 256;

/// How long a node of `join` may stay unreachable before the log warns of it: nodes that start together take a while.
const PATIENCE: Duration = Duration::from_secs(5);

/// The dials under way, at most one to a node.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Dials {
    /// Each task returns the node, and the error if it was not reached.
    tasks: JoinSet<(Atom, Option<String>)>,
    /// The nodes of `tasks`.
    nodes: BTreeSet<Atom>,
    /// The nodes of `join`, and since when each of them is unreachable.
    join: BTreeMap<Atom, Option<Instant>>,
    said: LogThrottle,
}

impl Dials {
    /// Makes an empty list of dials. The log will say why one of these nodes of `join` is not reached.
    pub(in crate::cluster) fn joining(nodes: impl IntoIterator<Item = Atom>) -> Self {
        Self {
            join: nodes.into_iter().map(|node| (node, None)).collect(),
            ..Self::default()
        }
    }

    /// Connects to a node, unless a dial to it is under way or too many others are.
    pub(in crate::cluster) fn start(&mut self, node: &Node, peer: Atom) {
        if self.nodes.len() >= MAX_DIALS || !self.nodes.insert(peer.clone()) {
            return;
        }
        let node = node.clone();
        self.tasks.spawn(async move {
            let failure = node
                .connect_for(peer.as_str(), DialReason::Kept)
                .await
                .err();
            (peer, failure.map(|error| error.to_string()))
        });
    }

    /// Completes when a dial has ended. Never completes while there is none.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(in crate::cluster) async fn ended(&mut self) {
        let dialled: Result<_, JoinError> = match self.tasks.join_next().await {
            Some(dialled) => dialled,
            None => return pending().await,
        };
        match dialled {
            Ok((peer, failure)) => {
                self.nodes.remove(&peer);
                self.log_failure(&peer, failure);
            }
            // The dial panicked, so its node is not known. All nodes may be dialled again, which costs one dial too many.
            Err(error) => {
                warn!("a dial failed: {error}");
                self.nodes.clear();
            }
        }
    }
    /// Logs why a node was not reached. It is a warning only for a node of `join` that has been unreachable for a while, and
    /// a debug message otherwise.
    fn log_failure(&mut self, peer: &Atom, failure: Option<String>) {
        let since = self.join.get_mut(peer);
        let Some(why) = failure else {
            if let Some(since) = since {
                *since = None;
            }
            return;
        };
        let lasts =
            since.is_some_and(|since| since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE);
        if lasts && self.said.is_due(&why) {
            warn!("`join` names {peer}, which is not reached; trying again: {why}");
        } else {
            debug!(%peer, "a member was not reached: {why}");
        }
    }
}
