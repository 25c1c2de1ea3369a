//! `bin/bench mesh`: time for many local nodes to form a full mesh, and memory per node afterwards.

use std::error::Error;
use std::process::Command;
use std::time::{Duration, Instant};

use tiebeam_node::{Config, Cookie, EpmdMode, Node, Term};

use crate::memory::{Memory, own, resident};
use crate::processor::ProcessorTime;
use crate::report::{Goal, median};
use crate::running::{Epmd, Running};
use crate::{COOKIE, Options};

/// Idle time before memory is sampled.
const REST: Duration = Duration::from_secs(5);

/// Polling interval.
const PAUSE: Duration = Duration::from_millis(50);

/// Timeouts for one RPC and for forming the full mesh.
const PATIENCE: Duration = Duration::from_secs(60);
const LONGEST: Duration = Duration::from_secs(600);

/// Runs the benchmark and returns whether every goal is met. The goals are set for 200 nodes.
#[tokio::main]
pub async fn run(options: &Options) -> Result<bool, Box<dyn Error>> {
    // The observer polls the nodes and is not part of the mesh. It also serves epmd, because OTP's
    // accepts only a few connections at a time, and hundreds of nodes time out on it under load.
    let epmd = Epmd::to_serve()?;
    let config = Config::new("observer@127.0.0.1", Cookie::new(COOKIE))
        .hidden(true)
        .listen([127, 0, 0, 1].into())
        .epmd(EpmdMode::Serve, epmd.port());
    let observer = Node::start(config).await?;
    let (seconds, taken, memory) = measure(&observer, options.nodes, |name, first| {
        let mut program = epmd.command(&options.program);
        program.args(["node", "--name", name, "--cookie", COOKIE, "--join", first]);
        program
    })
    .await?;
    println!("{} tiebeam nodes: median, lowest to highest", options.nodes);
    let met = [
        Goal::AtMost(20.0).check("time to full mesh", " s", &[seconds]),
        Goal::AtMost(20.0).check("resident memory", " MB", &resident(&memory)),
    ];
    println!("{:.1} MB of it is anonymous memory.", median(&own(&memory)));
    let busy = taken.user + taken.system;
    let connections = options.nodes * (options.nodes - 1) / 2;
    println!(
        "The nodes kept {:.1} cores busy: {:.1} s of CPU time, {:.1} s of it in the kernel, \
         {:.1} ms per connection.",
        busy / seconds,
        busy,
        taken.system,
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
            median(&own(&memory))
        );
    }
    observer.stop().await;
    Ok(met == [true; 2])
}

/// Starts nodes that join the first one. Returns the seconds to a full mesh, the total CPU time
/// until then, and each node's memory usage.
async fn measure(
    observer: &Node,
    count: usize,
    command: impl Fn(&str, &str) -> Command,
) -> Result<(f64, ProcessorTime, Vec<Memory>), Box<dyn Error>> {
    let names: Vec<String> = (1..=count)
        .map(|number| format!("n{number}@127.0.0.1"))
        .collect();
    let start = Instant::now();
    let mut running = Vec::new();
    for name in &names {
        let node = Running::start(name, &mut command(name, &names[0]))?;
        // The first node must be ready before the others connect to it.
        running.push(if running.is_empty() {
            node.ready()?
        } else {
            node
        });
    }
    for name in &names {
        while others(observer, name).await != count - 1 {
            if start.elapsed() > LONGEST {
                return Err(format!("timed out waiting for {name} to see {count} nodes").into());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
    let seconds = start.elapsed().as_secs_f64();
    let taken = ProcessorTime::of(running.iter().map(Running::id))?;
    tokio::time::sleep(REST).await;
    let memory = running.iter().map(|node| Memory::of(node.id()));
    let memory = memory.collect::<Result<_, _>>();
    Running::kill_all(&mut running);
    Ok((seconds, taken, memory?))
}

/// Returns a node's number of connected peers, or 0 while it is starting.
async fn others(observer: &Node, name: &str) -> usize {
    match observer
        .rpc(name, "erlang", "nodes", vec![], PATIENCE)
        .await
    {
        Ok(Term::List(nodes)) => nodes.len(),
        _ => 0,
    }
}
