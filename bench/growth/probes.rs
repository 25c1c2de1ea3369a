//! Reads the state of the nodes and of the OS process.

use std::error::Error;
use std::time::Duration;

use tiebeam_node::{ClusterHandle, Registry, Status};

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// Waits until a node sees `count` members alive, including itself.
pub(crate) async fn alive(cluster: &ClusterHandle, count: usize) -> Result<(), Failure> {
    let all = cluster.wait_for(|members| {
        let alive = members
            .iter()
            .filter(|member| member.status == Status::Alive);
        alive.count() == count
    });
    all.await
        .map(drop)
        .ok_or_else(|| "a cluster driver exited".into())
}

/// Waits until a node's registry has at least this many names.
pub(crate) async fn complete(registry: Registry, names: usize) {
    while registry.count() < names {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Reads a field of `/proc/self/status`, in kilobytes. Linux only.
pub(crate) fn memory(field: &str) -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse().ok()
}
