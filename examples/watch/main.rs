//! A Rust node that produces membership events: `cargo run --example watch a`, then `b`.

use std::net::Ipv4Addr;

use serde::Deserialize;
use tiebeam_node::{ClusterConfig, Config, Cookie, Node, Signal, from_term};

/// Messages sent from Elixir to `{:watched, node}`.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Order {
    /// `{:say, text}` sets this node's metadata.
    Say(String),
    /// `:leave` leaves gracefully.
    Leave,
    /// `:crash` exits without leaving.
    Crash,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let letter = std::env::args().nth(1).ok_or("missing argument: a or b")?;
    let config = Config::new(format!("{letter}@127.0.0.1"), Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let cluster = node.cluster(ClusterConfig::lan()).await?;

    let mut watched = node.spawn("watched")?;
    println!("{} is up; press Ctrl-C to stop", node.name());
    loop {
        tokio::select! {
            signal = watched.recv() => match signal {
                Some(Signal::Message(message)) => match from_term(&message) {
                    Ok(Order::Say(text)) => cluster.set_metadata(text).await?,
                    Ok(Order::Leave) => cluster.leave().await,
                    Ok(Order::Crash) => std::process::exit(1),
                    Err(error) => eprintln!("invalid request {message}: {error}"),
                },
                Some(_) => {}
                None => break,
            },
            _ = tokio::signal::ctrl_c() => break,
        }
    }
    node.stop().await;
    Ok(())
}
