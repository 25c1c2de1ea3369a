//! A Rust process with a cluster-wide name, which calls a process on any node by name.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::Node;
use tiebeam_node::actor::{ActorRef, Answer, GenServer, Process, ReplyTo};
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};
use tiebeam_node::term::Term;

/// The request to "pricing": `{:quote, fruit, quantity}`.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Quote(String, i64),
}

/// The request to "stock", a GenServer in Elixir: `{:price, fruit}`.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum StockRequest {
    Price(String),
}

struct Pricing {
    /// Resolved on each call, because the name may move to another process.
    stock: ActorRef<StockRequest>,
}

impl GenServer for Pricing {
    type Call = Request;
    type Cast = Term;
    type Reply = Result<i64, String>;

    async fn handle_call(
        &mut self,
        Request::Quote(fruit, quantity): Request,
        _: &ReplyTo,
        _: &Process,
    ) -> Answer<Self::Reply> {
        let request = StockRequest::Price(fruit);
        let price = self.stock.call(&request, Duration::from_secs(5)).await;
        Answer::Reply(match price {
            Ok(price) => Ok(quantity * price),
            Err::<i64, _>(error) => Err(error.to_string()),
        })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let stop = shutdown_signal()?;
    let config = Config::new("names@127.0.0.1", Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let cluster = node.cluster(ClusterConfig::lan()).await?;

    let names = cluster.registry();
    let stock = names.actor("stock");
    node.start_registered_server(&names, "pricing", Pricing { stock })
        .await?;

    println!("{} is up; press Ctrl-C to stop", node.name());
    stop.await;
    cluster.shutdown().await;
    Ok(())
}
