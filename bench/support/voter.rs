//! A Rust voter that a harness on the BEAM drives.

use std::error::Error;
use std::net::Ipv4Addr;

use serde::de::DeserializeOwned;
use tiebeam_node::{ClusterConfig, ClusterHandle, Config, Cookie, Node, Process, Signal, Term};

/// Any error, which ends the benchmark.
pub type Failure = Box<dyn Error + Send + Sync>;

/// A running voter.
pub struct Voter {
    pub node: Node,
    pub cluster: ClusterHandle,
    /// Receives the harness's requests, under the name `bench`.
    pub bench: Process,
}

impl Voter {
    /// Starts the node that the program's arguments describe, and prints `ready`. The OS process
    /// exits when stdin closes, so it does not outlive the harness.
    ///
    /// The arguments are the node name, the cookie, comma-separated voters, and optionally a data
    /// directory or `memory`.
    pub async fn start(settings: ClusterConfig) -> Result<Self, Failure> {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        let [name, cookie, voters, rest @ ..] = arguments.as_slice() else {
            return Err("arguments: NAME COOKIE VOTER,VOTER,VOTER [DIRECTORY|memory]".into());
        };
        let settings = match rest.first() {
            Some(directory) if directory != "memory" => settings.data_dir(directory),
            _ => settings.in_memory(),
        };
        let config = Config::new(name, Cookie::new(cookie)).listen(Ipv4Addr::LOCALHOST.into());
        let node = Node::start(config).await?;
        let settings = settings.voters(voters.split(',')).join(voters.split(','));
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

    /// Replies to the harness's calls, one at a time.
    pub async fn serve<Request: DeserializeOwned>(
        mut self,
        mut handle: impl AsyncFnMut(Request) -> Result<Term, Failure>,
    ) -> Result<(), Failure> {
        while let Some(signal) = self.bench.recv().await {
            if let Signal::Call(call) = signal {
                let request = tiebeam_wire::value::from_term(call.request())?;
                call.reply_term(handle(request).await?)?;
            }
        }
        Ok(())
    }
}
