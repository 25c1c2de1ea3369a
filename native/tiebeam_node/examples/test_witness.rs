//! A cluster member with the witness of `test/support/witness.ex`: `test_witness NAME PORT SEED`.

#[path = "support/witness.rs"]
mod witness;

use std::error::Error;
use std::net::Ipv4Addr;

use tiebeam_node::Node;
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};

use crate::witness::TestWitness;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, port, seed] = &arguments[..] else {
        return Err("usage: test_witness NAME PORT SEED".into());
    };
    let config = Config::new(name, Cookie::new(std::env::var("TIEBEAM_COOKIE")?));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let witness = TestWitness {
        port: port.parse()?,
    };
    let settings = ClusterConfig::lan()
        .expect_range(1..=3)
        .in_memory()
        .join([seed]);
    node.cluster(settings.witness(witness)).await?;
    println!("ready {name}");
    std::future::pending().await
}
