//! A Rust node that prints membership events, configured by environment variables.

use std::env;
use std::net::Ipv4Addr;

use tiebeam_node::Node;
use tiebeam_node::actor::ResultExt;
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::membership::{ClusterConfig, ClusterEvent};
use tiebeam_node::setup::{Config, Cookie};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let name = env::var("NODE_NAME").map_err(|_| "set NODE_NAME, such as a@127.0.0.1")?;
    let seeds = env::var("SEED_NODES").unwrap_or_default();

    let mut stop = shutdown_signal()?;
    let config = Config::new(name, Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let cluster = node.cluster(ClusterConfig::lan().join([seeds])).await?;
    let mut events = cluster.subscribe();

    node.export("monitor", "os_pid", 0, |_| async { Ok(std::process::id()) });
    let handle = cluster.clone();
    node.export("monitor", "set_metadata", 1, move |args| {
        let cluster = handle.clone();
        async move {
            let text: String = args.decode()?;
            cluster.set_metadata(text).await.or_raise()
        }
    });

    println!("{} is up; press Ctrl-C to stop", node.name());
    loop {
        tokio::select! {
            Some(event) = events.recv() => match event {
                ClusterEvent::Up(member) => println!("up {}", member.node),
                ClusterEvent::Left(member) => println!("left {}", member.node),
                ClusterEvent::Down(member) => println!("down {}", member.node),
                _ => {}
            },
            _ = &mut stop => break,
        }
    }
    cluster.shutdown().await;
    Ok(())
}
