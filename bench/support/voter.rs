//! The start of a Rust voter that a harness on the BEAM drives.

use std::error::Error;
use std::net::Ipv4Addr;

use tiebeam_node::{ClusterConfig, ClusterHandle, Config, Cookie, Node, Process};

/// A running voter.
pub struct Voter {
    pub node: Node,
    pub cluster: ClusterHandle,
    /// Receives the harness's requests, under the name `bench`.
    pub bench: Process,
}

impl Voter {
    /// Starts a node that joins the comma-separated `voters`, and prints `ready`. The OS process
    /// exits when stdin closes, so it does not outlive the harness.
    pub async fn start(
        name: &str,
        cookie: &str,
        voters: &str,
        settings: ClusterConfig,
    ) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let config = Config::new(name, Cookie::new(cookie)).listen(Ipv4Addr::LOCALHOST.into());
        let node = Node::start(config).await?;
        let settings = settings.in_memory().voters(voters.split(',')).join(voters.split(','));
        let cluster = node.cluster(settings).await?;
        let bench = node.spawn("bench")?;
        println!("ready");

        std::thread::spawn(|| {
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            std::process::exit(0);
        });
        Ok(Self {
            node,
            cluster,
            bench,
        })
    }
}
