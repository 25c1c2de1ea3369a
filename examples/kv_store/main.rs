//! One of three replicas of a key-value store: `cargo run --example kv_store a`, then `b` and `c`.

use std::net::Ipv4Addr;

use tiebeam_node::Node;
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::leadership::KvChange;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};

const VOTERS: [&str; 3] = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let letter = std::env::args()
        .nth(1)
        .ok_or("missing argument: a, b or c")?;
    let mut stop = shutdown_signal()?;
    let config = Config::new(format!("{letter}@127.0.0.1"), Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;

    // With a `data_dir` instead, the data survives a restart of all three.
    let settings = ClusterConfig::lan().voters(VOTERS).in_memory().join(VOTERS);
    let cluster = node.cluster(settings).await?;

    // send({:crash, node}, :now) simulates a crash: the node exits without leaving.
    let mut crash = node.spawn("crash")?;

    println!("{} is up; press Ctrl-C to stop", node.name());
    let mut changes = cluster.kv().watch("").await?;
    loop {
        tokio::select! {
            change = changes.recv() => match change {
                Some(KvChange::Put(entry)) => println!("{} = {}", entry.key_text(), entry.value_term()?),
                Some(_) => {}
                None => break,
            },
            _ = crash.recv() => std::process::exit(1),
            _ = &mut stop => break,
        }
    }
    cluster.shutdown().await;
    Ok(())
}
