//! A Rust node that owns a share of the carts, alongside the BEAM node in node.exs.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};

use serde::Deserialize;
use tiebeam_node::Node;
use tiebeam_node::actor::ResultExt;
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::leadership::Token;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::placement::{ReleaseReason, RingHandler};
use tiebeam_node::setup::{Config, Cookie};
use tiebeam_node::term::{Term, from_term, to_term};

const VOTERS: [&str; 3] = ["a@127.0.0.1", "b@127.0.0.1", "app@127.0.0.1"];

/// `:show`, `{:add, item}`; the reply is the cart.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Show,
    Add(String),
}

/// The items of each customer.
type Carts = HashMap<String, Vec<String>>;

/// The carts in this node's partitions.
#[derive(Default)]
struct Shop {
    partitions: Mutex<HashMap<u32, Carts>>,
}

impl Shop {
    fn with<T>(&self, work: impl FnOnce(&mut HashMap<u32, Carts>) -> T) -> T {
        let partitions = self.partitions.lock();
        work(&mut partitions.unwrap_or_else(PoisonError::into_inner))
    }
}

impl RingHandler for Shop {
    type Call = Request;
    type Reply = Vec<String>;

    async fn on_own(&self, partition: u32, _: Token) -> Result<(), Term> {
        self.with(|partitions| partitions.insert(partition, Carts::new()));
        Ok(())
    }

    async fn restore(&self, partition: u32, state: Term) -> Result<(), Term> {
        let carts = from_term(&state).or_exit()?;
        self.with(|partitions| partitions.insert(partition, carts));
        Ok(())
    }

    async fn state(&self, partition: u32) -> Term {
        self.with(|partitions| to_term(&partitions[&partition]).expect("carts are terms"))
    }

    async fn on_release(&self, partition: u32, _: ReleaseReason) {
        self.with(|partitions| partitions.remove(&partition));
    }

    async fn handle_call(&self, partition: u32, customer: Term, request: Request) -> Vec<String> {
        let customer: String = from_term(&customer).expect("customers are strings");
        self.with(|partitions| {
            let carts = partitions.entry(partition).or_default();
            let cart = carts.entry(customer).or_default();
            if let Request::Add(item) = request {
                cart.push(item);
            }
            cart.clone()
        })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let stop = shutdown_signal()?;
    let config = Config::new("b@127.0.0.1", Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let settings = ClusterConfig::lan().voters(VOTERS).in_memory().join(VOTERS);
    let cluster = node.cluster(settings).await?;
    let _member = cluster.ring("carts", 12).handoff().start(Shop::default())?;

    println!("{} is up; press Ctrl-C to stop", node.name());
    stop.await;
    cluster.shutdown().await;
    Ok(())
}
