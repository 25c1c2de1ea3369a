//! `bin/bench growth changes`: the CPU time of each change to names, groups and children.
//!
//! All nodes run in this process, connected over loopback. The CPU time of all threads comes from
//! `/proc`, so this needs Linux.

mod changes;

use std::error::Error;
use std::fs::{read_dir, read_to_string};
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use tiebeam_node::{ClusterConfig, ClusterHandle, Config, Cookie, EpmdMode, Node, Status};

type Failure = Box<dyn Error + Send + Sync>;

/// Timeout for each operation.
const TIMEOUT: Duration = Duration::from_secs(300);

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [what] if what == "changes" => changes::table(),
        _ => Err("usage: bin/bench growth changes".into()),
    }
}

/// Starts a cluster and waits until membership converges. The first three nodes are voters.
async fn members(count: usize) -> Result<Vec<(Node, ClusterHandle)>, Failure> {
    // The first node serves a private epmd.
    let epmd = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?
        .local_addr()?
        .port();
    let name = |number: usize| format!("n{number}@127.0.0.1");
    let mut members = Vec::new();
    for number in 0..count {
        let config = Config::new(name(number), Cookie::new("growth"))
            .listen(Ipv4Addr::LOCALHOST.into())
            .epmd(EpmdMode::Auto, epmd);
        let node = Node::start(config).await?;
        let config = ClusterConfig::lan()
            .in_memory()
            .join([name(0)])
            .voters((0..count.min(3)).map(name));
        let cluster = node.cluster(config).await?;
        members.push((node, cluster));
    }
    for (_, cluster) in &members {
        tokio::time::timeout(TIMEOUT, alive(cluster, count)).await??;
    }
    Ok(members)
}

/// Waits until a node sees `count` members alive, including itself.
async fn alive(cluster: &ClusterHandle, count: usize) -> Result<(), Failure> {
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

/// CPU time of all threads, in nanoseconds.
fn processor_time() -> Result<u64, Failure> {
    let mut sum = 0;
    for thread in read_dir("/proc/self/task")? {
        // Skip threads that have just exited.
        let times = read_to_string(thread?.path().join("schedstat")).unwrap_or_default();
        if let Some(own) = times.split_whitespace().next() {
            sum += own.parse::<u64>()?;
        }
    }
    Ok(sum)
}
