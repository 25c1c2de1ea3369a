//! `bin/bench mesh`: time for many local nodes to form a full mesh, and memory per node afterwards.
//!
//! On an overloaded host, connections time out, and `global` then disconnects more nodes to prevent
//! overlapping partitions.

use std::error::Error;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use tiebeam_bench::COOKIE;
use tiebeam_bench::cpu_time::CpuTime;
use tiebeam_bench::memory::{Memory, anonymous, resident};
use tiebeam_bench::options::Options;
use tiebeam_bench::process::{ChildProcess, Epmd};
use tiebeam_bench::report::{exit_code, median, print_summary};
use tiebeam_node::{Config, Cookie, EpmdMode, Node, Term};

/// Idle time before memory is sampled.
const IDLE_TIME: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeouts for one RPC and for forming the full mesh.
const RPC_TIMEOUT: Duration = Duration::from_secs(60);
const MESH_TIMEOUT: Duration = Duration::from_secs(600);

fn main() -> ExitCode {
    exit_code(run())
}

#[tokio::main]
async fn run() -> Result<(), Box<dyn Error>> {
    let options = &Options::parse()?;
    // The observer polls the nodes and is not part of the mesh. It also serves epmd, because OTP's
    // accepts only a few connections at a time, and hundreds of nodes time out on it under load.
    let epmd = Epmd::to_serve()?;
    let config = Config::new("observer@127.0.0.1", Cookie::new(COOKIE))
        .hidden(true)
        .listen([127, 0, 0, 1].into())
        .epmd(EpmdMode::Serve, epmd.port());
    let observer = Node::start(config).await?;
    let (seconds, cpu, memory) = measure(&observer, options.nodes, |name, first| {
        let mut program = epmd.command(&options.program);
        program.args(["node", "--name", name, "--cookie", COOKIE, "--join", first]);
        program
    })
    .await?;
    println!("{} tiebeam nodes: median, lowest to highest", options.nodes);
    print_summary("time to full mesh", " s", &[seconds]);
    print_summary("resident memory", " MB", &resident(&memory));
    println!(
        "{:.1} MB of it is anonymous memory.",
        median(&anonymous(&memory))
    );
    let busy = cpu.user + cpu.system;
    let connections = options.nodes * (options.nodes - 1) / 2;
    println!(
        "The nodes kept {:.1} cores busy: {:.1} s of CPU time, {:.1} s of it in the kernel, \
         {:.1} ms per connection.",
        busy / seconds,
        busy,
        cpu.system,
        busy * 1000.0 / connections as f64
    );
    if options.peers {
        let (seconds, _, memory) = measure(&observer, options.nodes, |name, first| {
            let join = format!("net_kernel:connect_node('{first}'), dist_bench:server()");
            epmd.erl(name, &options.ebin, &join)
        })
        .await?;
        println!(
            "The same number of erl nodes take {seconds:.1} s and use {:.1} MB each, \
             {:.1} MB of it anonymous.",
            median(&resident(&memory)),
            median(&anonymous(&memory))
        );
    }
    observer.stop().await;
    Ok(())
}

/// Starts nodes that join the first one. Returns the seconds to a full mesh, the total CPU time
/// until then, and each node's memory usage.
async fn measure(
    observer: &Node,
    count: usize,
    command: impl Fn(&str, &str) -> Command,
) -> Result<(f64, CpuTime, Vec<Memory>), Box<dyn Error>> {
    let names: Vec<String> = (1..=count)
        .map(|number| format!("n{number}@127.0.0.1"))
        .collect();
    let start = Instant::now();
    let mut running = Vec::new();
    for name in &names {
        let node = ChildProcess::start(name, &mut command(name, &names[0]))?;
        // The first node must be ready before the others connect to it.
        running.push(if running.is_empty() {
            node.ready()?
        } else {
            node
        });
    }
    for name in &names {
        while others(observer, name).await != count - 1 {
            if start.elapsed() > MESH_TIMEOUT {
                return Err(format!("timed out waiting for {name} to see {count} nodes").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let seconds = start.elapsed().as_secs_f64();
    let cpu = CpuTime::of(running.iter().map(ChildProcess::id))?;
    tokio::time::sleep(IDLE_TIME).await;
    let memory = running.iter().map(|node| Memory::of(node.id()));
    let memory = memory.collect::<Result<_, _>>();
    ChildProcess::kill_all(&mut running);
    Ok((seconds, cpu, memory?))
}

/// Returns a node's number of connected peers, or 0 while it is starting.
async fn others(observer: &Node, name: &str) -> usize {
    match observer
        .rpc(name, "erlang", "nodes", vec![], RPC_TIMEOUT)
        .await
    {
        Ok(Term::List(nodes)) => nodes.len(),
        _ => 0,
    }
}
