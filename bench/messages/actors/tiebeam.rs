//! A server that adds numbers, on Tiebeam.

use std::error::Error;
use std::net::Ipv4Addr;
use std::time::Duration;

use tiebeam_node::{
    ActorRef, Answer, Config, Cookie, EpmdMode, Flow, GenServer, Node, Process, ReplyTo,
};

use crate::{COOKIE, client};

const SERVER: &str = "server@127.0.0.1";
const TIMEOUT: Duration = Duration::from_secs(60);

struct Sum(u64);

impl GenServer for Sum {
    type Call = u64;
    type Cast = u64;
    type Reply = u64;

    async fn handle_call(&mut self, number: u64, _: &ReplyTo, _: &Process) -> Answer<u64> {
        self.0 += number;
        Answer::Reply(self.0)
    }

    async fn handle_cast(&mut self, number: u64, _: &Process) -> Flow {
        self.0 += number;
        Flow::Continue
    }
}

fn config(name: &str) -> Config {
    Config::new(name, Cookie::new(COOKIE)).epmd(EpmdMode::None, 0)
}

/// Starts the server.
pub async fn serve(port: u16) -> Result<(), Box<dyn Error>> {
    let node = Node::start(config(SERVER).port(port)).await?;
    node.start_server("sum", Sum(0)).await?;
    Ok(())
}

/// Runs the workload and prints the results.
pub async fn measure(port: u16, calls: u64) -> Result<(), Box<dyn Error>> {
    let config = config("client@127.0.0.1").address(SERVER, (Ipv4Addr::LOCALHOST, port).into());
    let node = Node::start(config).await?;
    let sum: ActorRef<u64> = node.actor(("sum", SERVER));
    client::measure(&sum, calls).await?;
    node.stop().await;
    Ok(())
}

impl client::Sum for ActorRef<u64> {
    async fn call(&self, number: u64) -> Result<u64, String> {
        let sum = ActorRef::call(self, &number, TIMEOUT).await;
        sum.map_err(|error| error.to_string())
    }

    fn cast(&self, number: u64) -> Result<(), String> {
        ActorRef::cast(self, &number).map_err(|error| error.to_string())
    }
}
