//! One of two Rust nodes that elect a leader with a BEAM node: `cargo run --example leader a`, then
//! `b`.

use std::net::Ipv4Addr;

use tiebeam_node::Node;
use tiebeam_node::actor::Signal;
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};

const VOTERS: [&str; 3] = ["a@127.0.0.1", "b@127.0.0.1", "app@127.0.0.1"];

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let letter = std::env::args().nth(1).ok_or("missing argument: a or b")?;
    let mut stop = shutdown_signal()?;
    let config = Config::new(format!("{letter}@127.0.0.1"), Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let settings = ClusterConfig::lan().voters(VOTERS).in_memory().join(VOTERS);
    let cluster = node.cluster(settings).await?;
    let leader = cluster.leader();

    let mut importer = node.spawn("importer")?;
    println!("{} is up; press Ctrl-C to stop", node.name());
    let mut changes = leader.watch();
    loop {
        tokio::select! {
            // GenServer.call({:importer, node}, :import) succeeds only on the leader.
            signal = importer.recv() => match signal {
                Some(Signal::Call(call)) => {
                    let imported = leader.with_leadership(|token| async move { token.0 }).await;
                    call.reply(&imported.map_err(|error| error.to_string()))?;
                }
                Some(_) => {}
                None => break,
            },
            change = changes.recv() => match change {
                Some(change) => println!("term {}: {:?}", change.term, change.leader),
                None => break,
            },
            _ = &mut stop => break,
        }
    }
    cluster.shutdown().await;
    Ok(())
}
