//! The order of a graceful shutdown.

use std::time::Duration;

use tiebeam_core::shutdown::Step;

use crate::cluster::membership::ClusterHandle;
use crate::node::Node;
use crate::util::time::{core_duration, std_duration};

/// Default time for running calls to finish at shutdown: twice a caller's default timeout.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

impl ClusterHandle {
    /// Shuts the node down gracefully: [drains](Node::drain) the calls to its servers and exported
    /// functions for up to ten seconds, waits for the casts of its
    /// [worker pools](crate::WorkerPool), [leaves](Self::leave) this cluster, and
    /// [stops](Node::stop) the node. All steps share one
    /// [`shutdown_grace_period`](crate::ClusterConfig::shutdown_grace_period()).
    ///
    /// # Cancel safety
    /// Dropping the future skips the steps that have not begun.
    pub async fn shutdown(&self) {
        let _stop = self.node().begin_stop();
        drain(self.node(), Some(self), DRAIN_TIMEOUT).await;
        leave_and_stop(self.node(), Some(self)).await;
    }
}

pub(super) async fn drain(node: &Node, cluster: Option<&ClusterHandle>, timeout: Duration) {
    if timeout.is_zero() {
        return;
    }
    let _step = node.begin_stop_step();
    let (plan, now) = (node.stop_plan(), tiebeam_core::Instant::ZERO);
    let timeout = match cluster {
        Some(_) => {
            let limit = plan.watch(now, Step::Backlog, None).limit();
            timeout.min(std_duration(limit.since(now)))
        }
        None => timeout,
    };
    // A timeout is logged, and must not keep the node from leaving.
    match node.drain(timeout).await {
        // The cleanup and the handoffs may take long, while the node keeps its names.
        Ok(()) => node.resume_forwarded_calls(),
        // Whoever allows the calls more time has not taken it from the states.
        Err(_) => node.stop_stalled(core_duration(timeout.min(DRAIN_TIMEOUT))),
    }
}

pub(crate) async fn leave_and_stop(node: &Node, cluster: Option<&ClusterHandle>) {
    let _step = node.begin_stop_step();
    // The workers may need the cluster, and the work that the leave stops may still cast to them.
    node.flush_pools().await;
    if let Some(cluster) = cluster {
        cluster.close_outboxes_on_leave();
        cluster.leave().await;
    }
    node.finish_forwarded_calls().await;
    node.close_pools().await;
    node.stop().await;
}
