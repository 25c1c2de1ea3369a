//! Performs the core's calls to the witness, which are user code.

use std::sync::Arc;

use tiebeam_core::raft::group::{WitnessCall, WitnessReply};
use tokio::task::JoinSet;

use crate::cluster::raft::witness::AnyWitness;
use crate::node::Node;
use crate::util::panic::caught;
use crate::util::time::std_duration;

/// The running calls. The core limits their rate and their duration.
#[derive(Debug)]
pub(in crate::cluster) struct WitnessCalls {
    witness: Option<AnyWitness>,
    /// A call that times out has no reply.
    running: JoinSet<Option<(u64, WitnessReply)>>,
}

impl WitnessCalls {
    pub(in crate::cluster) fn new(witness: Option<AnyWitness>) -> Self {
        let running = JoinSet::new();
        Self { witness, running }
    }

    pub(super) fn start(&mut self, node: &Node, cluster: &str, call: WitnessCall) {
        let Some(witness) = &self.witness else {
            return;
        };
        let (id, timeout) = (call.id, std_duration(call.timeout));
        let reply = caught(witness.call(cluster, call.swap));
        let runtime = Arc::clone(node.runtime());
        self.running.spawn(async move {
            let reply = tokio::time::timeout(timeout, runtime.work(reply))
                .await
                .ok()?;
            let panicked = |reason| WitnessReply::Failed(format!("{reason}"));
            Some((id, reply.unwrap_or_else(panicked)))
        });
    }

    /// Waits for the next reply. Stays pending while no call is running.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn next_reply(&mut self) -> (u64, WitnessReply) {
        loop {
            match self.running.join_next().await {
                Some(Ok(Some(reply))) => return reply,
                Some(Ok(None) | Err(_)) => {}
                None => return std::future::pending().await,
            }
        }
    }
}
