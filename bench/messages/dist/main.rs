//! `bin/bench dist`: runs BEAM and Rust servers and clients in interleaved rounds.
//!
//! Load and CPU frequency vary, so each result is divided by the BEAM's result from the same round.

mod client;
mod compare;
mod server;

use std::error::Error;
use std::process::ExitCode;

use tiebeam_bench::COOKIE;
use tiebeam_bench::report::exit_code;
use tiebeam_node::{Config, Cookie, EpmdMode, Node, default_epmd_port};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    exit_code(match arguments.first().map(String::as_str) {
        Some("server") => rust_server(),
        Some("client") => rust_client(&arguments[1..]),
        _ => compare::run(),
    })
}

async fn node(name: &str) -> Result<Node, Box<dyn Error>> {
    let config = Config::new(name, Cookie::new(COOKIE))
        .epmd(EpmdMode::Client, default_epmd_port())
        .listen([127, 0, 0, 1].into());
    Ok(Node::start(config).await?)
}

#[tokio::main]
async fn rust_server() -> Result<(), Box<dyn Error>> {
    server::run(node(compare::RUST_SERVER).await?).await?;
    Ok(())
}

#[tokio::main]
async fn rust_client(arguments: &[String]) -> Result<(), Box<dyn Error>> {
    let [server, messages, pings] = arguments else {
        return Err("expected arguments: SERVER MESSAGES PINGS".into());
    };
    let (messages, pings) = (messages.parse()?, pings.parse()?);
    let node = node("rust_client@127.0.0.1").await?;
    let measuring = tokio::spawn(client::run(node, server.clone(), messages, pings));
    measuring.await?.map_err(|error| error.to_string())?;
    Ok(())
}
