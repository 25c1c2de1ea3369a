//! A Rust node that discovers peers with libcluster's multicast gossip:
//! `cargo run --features discovery --example gossip`.

use std::net::Ipv4Addr;

use tiebeam_node::Node;
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::discovery::Gossip;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let stop = shutdown_signal()?;
    let config = Config::new("gossip@127.0.0.1", Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let cluster = node.cluster(ClusterConfig::lan()).await?;

    // By default the OS picks the interface. Loopback keeps the example on this machine.
    let gossip = Gossip::new()
        .secret("secret")
        .interface(Ipv4Addr::LOCALHOST);
    node.discover(gossip).detach();

    println!("{} is up; press Ctrl-C to stop", node.name());
    stop.await;
    cluster.shutdown().await;
    Ok(())
}
