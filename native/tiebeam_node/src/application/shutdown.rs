//! The order of a graceful shutdown.

use std::time::Duration;

use crate::cluster::membership::ClusterHandle;
use crate::node::Node;

/// Default time for running calls to finish at shutdown: twice a caller's default timeout.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

impl ClusterHandle {
    /// Shuts the node down gracefully: [drains](Node::drain) its calls for up to ten seconds,
    /// [leaves](Self::leave) this cluster, and [stops](Node::stop) the node.
    ///
    /// # Cancel safety
    /// Dropping the future skips the steps that have not begun.
    pub async fn shutdown(&self) {
        drain(self.node(), DRAIN_TIMEOUT).await;
        leave_and_stop(self.node(), Some(self)).await;
    }
}

pub(super) async fn drain(node: &Node, timeout: Duration) {
    if !timeout.is_zero() {
        // A timeout is logged, and must not keep the node from leaving.
        if node.drain(timeout).await.is_ok() {
            // The cleanup and the handoffs may take long, while the node keeps its names.
            node.resume_forwarded_calls();
        }
    }
}

pub(crate) async fn leave_and_stop(node: &Node, cluster: Option<&ClusterHandle>) {
    if let Some(cluster) = cluster {
        cluster.leave().await;
    }
    node.finish_forwarded_calls().await;
    node.stop().await;
}
