//! `bin/bench growth`: how CPU time and memory scale with the amount of work.
//!
//! Prints a table. Each row is measured in a fresh child process, so that it inherits no memory or
//! tables. All of its nodes run in that process, connected over loopback. Time is the CPU time of
//! all threads, which varies little under load, and memory is the peak RSS growth. Both come from
//! `/proc`, so this needs Linux.

mod changes;
mod probes;

use std::fs::{read_dir, read_to_string};
use std::net::{Ipv4Addr, TcpListener};
use std::process::Command;
use std::time::Duration;

use tiebeam_node::{
    Answer, Binary, ClusterConfig, ClusterHandle, Config, Consistency, Cookie, EpmdMode, GenServer,
    Node, Process, ReplyTo,
};
use tokio::task::JoinSet;

use probes::{Failure, alive, complete, memory};

/// Workloads and their sizes.
const WORKLOADS: [(&str, &[usize]); 4] = [
    ("names", &[1_000, 10_000, 100_000]),
    ("keys", &[1_000, 10_000, 100_000]),
    ("nodes", &[5, 50]),
    ("KiB in a call", &[1, 100, 10_240]),
];

/// Number of concurrent callers.
const CALLERS: usize = 64;

/// Timeout for each operation.
const TIMEOUT: Duration = Duration::from_secs(300);

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => table(),
        [what] if what == "changes" => changes::table(),
        [what, size] => line(what, size.parse()?),
        _ => Err("the only argument is `changes`".into()),
    }
}

fn table() -> Result<(), Failure> {
    println!("| | CPU time | memory |\n|---|---|---|");
    for (what, sizes) in WORKLOADS {
        let mut before: Option<[f64; 3]> = None;
        for size in sizes.iter().map(usize::to_string) {
            let child = Command::new(std::env::current_exe()?)
                .args([what, &size])
                .output()?;
            if !child.status.success() {
                return Err(String::from_utf8_lossy(&child.stderr).into());
            }
            let figures: Vec<f64> = String::from_utf8(child.stdout)?
                .split_whitespace()
                .map(str::parse)
                .collect::<Result<_, _>>()?;
            let figures: [f64; 3] = figures.try_into().map_err(|_| "expected three figures")?;
            let growth = before.map(|before| [0, 1, 2].map(|at| figures[at] / before[at]));
            let [work, time, memory] = growth.map_or_else(Default::default, |growth| {
                growth.map(|by| format!(" (x {by:.1})"))
            });
            let [_, milliseconds, megabytes] = figures;
            println!(
                "| {size} {what}{work} | {milliseconds:.2} ms{time} | {megabytes:.1} MB{memory} |"
            );
            before = Some(figures);
        }
    }
    Ok(())
}

/// Prints the amount of work, CPU milliseconds and megabytes.
#[tokio::main]
async fn line(what: &str, size: usize) -> Result<(), Failure> {
    let (work, [milliseconds, megabytes]) = match what {
        "names" => (size, names(size).await?),
        "keys" => (size, keys(size).await?),
        // Number of connections in a full mesh.
        "nodes" => (size * (size - 1) / 2, nodes(size).await?),
        _ => (size, calls(size).await?),
    };
    println!("{work} {milliseconds} {megabytes}");
    // Exit directly: stopping fifty nodes gracefully takes longer than the measurement.
    std::process::exit(0)
}

/// Registers names on three nodes, and waits until they are fully replicated.
async fn names(count: usize) -> Result<[f64; 2], Failure> {
    let members = members(3).await?;
    let began = Usage::now()?;
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let (node, cluster) = &members[caller % members.len()];
        let (process, registry) = (node.spawn_anonymous()?, cluster.registry());
        callers.spawn(async move {
            for name in (caller..count).step_by(CALLERS) {
                registry
                    .register(format!("name {name}"), process.pid())
                    .await?;
            }
            // Keep the process alive, or its names would be unregistered.
            Ok::<_, Failure>(process)
        });
    }
    let callers = callers.join_all().await;
    let _processes = callers.into_iter().collect::<Result<Vec<_>, _>>()?;
    for (_, cluster) in &members {
        complete(cluster.registry().clone(), count).await;
    }
    began.cost()
}

/// Writes keys to a three-node Raft group, and waits until they are fully replicated.
async fn keys(count: usize) -> Result<[f64; 2], Failure> {
    let members = members(3).await?;
    // The first write waits for a leader.
    let kv = members[0].1.kv().timeout(TIMEOUT);
    kv.put("first", "").await?;
    let began = Usage::now()?;
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let kv = kv.clone();
        callers.spawn(async move {
            let mut revision = 0;
            for key in (caller..count).step_by(CALLERS) {
                revision = kv.put(format!("key {key}"), "sixteen letters!").await?;
            }
            Ok::<_, Failure>(revision)
        });
    }
    for revision in callers.join_all().await {
        let written = Consistency::AtLeast(revision?);
        for (_, cluster) in &members {
            let kv = cluster.kv().timeout(TIMEOUT).consistency(written);
            kv.get::<String>("first").await?;
        }
    }
    began.cost()
}

/// Starts nodes, and waits until membership converges.
async fn nodes(count: usize) -> Result<[f64; 2], Failure> {
    let began = Usage::now()?;
    let _members = members(count).await?;
    began.cost()
}

/// Echoes each request.
struct Echo;

impl GenServer for Echo {
    type Call = Binary;
    type Cast = ();
    type Reply = Binary;

    async fn handle_call(&mut self, request: Binary, _: &ReplyTo, _: &Process) -> Answer<Binary> {
        Answer::Reply(request)
    }
}

/// Echoes a payload through a typed server on another node. Returns the cost of one call.
async fn calls(kilobytes: usize) -> Result<[f64; 2], Failure> {
    let members = members(2).await?;
    let (client, server) = (&members[0].0, &members[1].0);
    server.start_server("echo", Echo).await?;
    let to = ("echo", server.name().as_str());
    let content = Binary::from(vec![7; kilobytes << 10]);
    let calls = (20_480 / kilobytes).max(10);
    let began = Usage::now()?;
    for _ in 0..calls {
        let _: Binary = client.call(to, &content, TIMEOUT).await?;
    }
    let [milliseconds, megabytes] = began.cost()?;
    Ok([milliseconds / calls as f64, megabytes])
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

/// Resource usage of this OS process.
struct Usage {
    nanoseconds: u64,
    kilobytes: usize,
}

impl Usage {
    fn now() -> Result<Self, Failure> {
        Ok(Self {
            nanoseconds: processor_time()?,
            kilobytes: memory("VmRSS:").ok_or("failed to read RSS")?,
        })
    }

    /// CPU milliseconds and peak megabytes used since this sample.
    fn cost(&self) -> Result<[f64; 2], Failure> {
        let nanoseconds = processor_time()?.saturating_sub(self.nanoseconds);
        let kilobytes = memory("VmHWM:")
            .ok_or("failed to read RSS")?
            .saturating_sub(self.kilobytes);
        Ok([nanoseconds as f64 / 1e6, kilobytes as f64 / 1024.0])
    }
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
