//! Joining nodes that become known at run time.

use std::collections::BTreeSet;

use tokio::task::JoinSet;

use super::ClusterHandle;
use crate::util::list;
use crate::util::log::info;

impl ClusterHandle {
    /// Connects to these nodes concurrently, and returns how many it reached, not counting this
    /// node. Those with the same cluster ID then become members. An element may list several
    /// names, separated by commas or whitespace.
    ///
    /// Each node is tried once, and a failure is logged. Bootstrap waits only for the nodes of
    /// [`ClusterConfig::join`](super::ClusterConfig::join) and of discovery, so list voters there.
    ///
    /// # Cancel safety
    /// Connections that are already established stay open.
    pub async fn join(&self, nodes: impl IntoIterator<Item = impl Into<String>>) -> usize {
        let mut peers = BTreeSet::from_iter(list::flatten(nodes));
        peers.remove(self.node().name().as_str());
        let mut dials = JoinSet::new();
        for peer in peers {
            let node = self.node().clone();
            dials.spawn(async move {
                let result = node.connect(&peer).await;
                result.inspect_err(|error| info!("failed to join {peer}: {error}"))
            });
        }
        dials.join_all().await.into_iter().flatten().count()
    }
}
