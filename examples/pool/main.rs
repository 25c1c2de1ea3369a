//! A Rust node with a pool worker, alongside the BEAM node in worker.exs.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use tiebeam_node::Node;
use tiebeam_node::actor::{Answer, GenServer, Process, ReplyTo};
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};
use tiebeam_node::term::Term;

/// `{:resize, image}`, `:crash`
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Resize(String),
    Crash,
}

/// `{:small, image, node}`
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Reply {
    Small(String, String),
}

struct Resizer;

impl GenServer for Resizer {
    type Call = Request;
    type Cast = Term;
    type Reply = Reply;

    async fn handle_call(
        &mut self,
        request: Request,
        _: &ReplyTo,
        process: &Process,
    ) -> Answer<Reply> {
        match request {
            Request::Resize(image) => {
                Answer::Reply(Reply::Small(image, process.node().name().to_string()))
            }
            Request::Crash => Answer::Stop(Term::atom("image_too_large")),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let stop = shutdown_signal()?;
    let config = Config::new("b@127.0.0.1", Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let cluster = node.cluster(ClusterConfig::lan()).await?;
    let _member = cluster.pool("resizers").start(|_token| Resizer)?;

    println!("{} is up; press Ctrl-C to stop", node.name());
    stop.await;
    cluster.shutdown().await;
    Ok(())
}
