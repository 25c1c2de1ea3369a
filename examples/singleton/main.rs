//! A Rust node on standby for a singleton: `cargo run --example singleton a`, then `b`.

use std::net::Ipv4Addr;
use std::time::Duration;

use tiebeam_node::Node;
use tiebeam_node::actor::{ResultExt, Signal};
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::leadership::Token;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};
use tiebeam_node::term::Term;

const VOTERS: [&str; 3] = ["a@127.0.0.1", "b@127.0.0.1", "app@127.0.0.1"];

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let letter = std::env::args().nth(1).ok_or("missing argument: a or b")?;
    let stop = shutdown_signal()?;
    let config = Config::new(format!("{letter}@127.0.0.1"), Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    // A failed node's claims expire after one second.
    let settings = ClusterConfig::lan().voters(VOTERS).in_memory().join(VOTERS);
    let cluster = node
        .cluster(settings.session(Duration::from_secs(1)))
        .await?;

    let host = node.clone();
    let db = cluster.singleton("db").cooldown(Duration::from_secs(1));
    let _standby = db.start(
        move |token| serve(host.clone(), token),
        |reason| async move { println!("passive: {reason:?}") },
    )?;

    // send({:crash, node}, :now) simulates a crash: the node exits without leaving.
    let mut crash = node.spawn("crash")?;
    println!("{} is up; press Ctrl-C to stop", node.name());
    tokio::select! {
        _ = crash.recv() => std::process::exit(1),
        _ = stop => cluster.shutdown().await,
    }
    Ok(())
}

/// Runs on the active node. When the node becomes passive, this future is dropped and its process
/// exits.
async fn serve(node: Node, token: Token) -> Result<(), Term> {
    println!("active with token {token}");
    let mut db = node.spawn("db").or_exit()?;
    while let Some(signal) = db.recv().await {
        // GenServer.call({:db, node}, :who)
        if let Signal::Call(call) = signal {
            call.reply(&("Rust", token.0)).or_exit()?;
        }
    }
    Ok(())
}
