//! The Rust port of the quota in docs/distributing_work.md.

use std::collections::HashMap;
use tiebeam_node::actor::ResultExt;
use tiebeam_node::term::{from_term, to_term};
use tiebeam_node::{ClusterHandle, LeadershipError, ReleaseReason, Ring, RingHandler, Term, Token};
use tokio::sync::Mutex;

struct Quota {
    counts: Vec<Mutex<HashMap<Term, u32>>>,
}

impl RingHandler for Quota {
    type Call = u32;
    type Reply = bool;

    async fn on_own(&self, partition: u32, _: Token) -> Result<(), Term> {
        self.counts[partition as usize].lock().await.clear();
        Ok(())
    }

    async fn restore(&self, partition: u32, state: Term) -> Result<(), Term> {
        *self.counts[partition as usize].lock().await = from_term(&state).or_exit()?;
        Ok(())
    }

    async fn state(&self, partition: u32) -> Term {
        to_term(&*self.counts[partition as usize].lock().await).expect("counts are terms")
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, partition: u32, user: Term, limit: u32) -> bool {
        let mut counts = self.counts[partition as usize].lock().await;
        let count = counts.entry(user).or_default();
        if *count >= limit {
            return false;
        }
        tokio::task::yield_now().await; // your database write
        *count += 1;
        true
    }

    async fn handle_cast(&self, partition: u32, user: Term, limit: u32) {
        self.handle_call(partition, user, limit).await;
    }
}

pub(crate) fn start(cluster: &ClusterHandle) -> Result<Ring, LeadershipError> {
    let ring = cluster.ring("quota", 64).handoff().max_running_casts(10); // your pool's size
    ring.start(Quota {
        counts: (0..ring.partitions()).map(|_| Mutex::default()).collect(),
    })?;
    Ok(ring)
}
