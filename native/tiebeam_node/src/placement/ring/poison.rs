//! Fails the health check while a ring's handler has a poisoned lock.
//!
//! The node keeps its partitions: a retry of the request that poisoned the lock would poison the
//! next owner's too.

use std::collections::HashMap;
use std::sync::Arc;

use crate::cluster::membership::ClusterHandle;
use crate::placement::spec::Spec;
use crate::term::name::Name;
use crate::util::deferred_log;
use crate::util::log::error;
use crate::util::sync::Mutex;

/// The partitions whose callbacks have found a lock poisoned. Like the handler, it outlasts a
/// restart of the manager.
pub(super) struct Poisoned {
    cluster: ClusterHandle,
    ring: Name,
    /// Each partition holds the same report.
    partitions: Mutex<HashMap<u32, Arc<str>>>,
}

impl Poisoned {
    pub(super) fn new(spec: &Spec) -> Self {
        Self {
            cluster: spec.cluster.clone(),
            ring: spec.name.clone(),
            partitions: Mutex::default(),
        }
    }

    pub(super) fn insert(&self, partition: u32) {
        let mut partitions = self.partitions.lock();
        let report = partitions.values().next().cloned();
        let report = report.unwrap_or_else(|| self.report(partition));
        partitions.insert(partition, report);
    }

    /// Records that the handler has set up or discarded a partition's state without a panic.
    pub(super) fn remove(&self, partition: u32) {
        self.partitions.lock().remove(&partition);
    }

    fn report(&self, partition: u32) -> Arc<str> {
        let ring = &self.ring;
        deferred_log::sync_scope(|| {
            error!(
                partition,
                "the ring {ring} uses a lock that an earlier panic has poisoned, so its requests \
                 fail, and so does /health; restart this node, and keep the state in a \
                 tokio::sync::Mutex, which cannot be poisoned"
            );
        });
        self.cluster.report_poisoned(&format!("ring {ring}"))
    }
}
