//! Rust nodes with Elixir: its data, calls in both directions, Phoenix.PubSub and GenStage.
//!
//! Most tests compare the terms on the wire with those of the packages. The tests whose names begin
//! with `package_` run the packages themselves on a BEAM node. `ELIXIR_PACKAGES` names the
//! directory of their compiled code, such as `_build/dev/lib` of a project that depends on them.

mod apply;
mod beam;
mod calls;
mod data;
mod erlang;
mod inspection;
mod pubsub;
mod records;
mod stages;

use std::net::Ipv4Addr;
use std::time::Duration;

use tiebeam_node::{Config, Cookie, EpmdMode, Node, Process, Signal, Term};
use tokio::time::timeout;

use crate::ports::free_port;

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

fn config(name: &str, epmd: u16) -> Config {
    Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(Ipv4Addr::LOCALHOST.into())
        .epmd(EpmdMode::Auto, epmd)
}

async fn start(name: &str, epmd: u16) -> Node {
    Node::start(config(name, epmd)).await.unwrap()
}

/// Starts two connected nodes.
async fn pair() -> (Node, Node) {
    let epmd = free_port();
    let (a, b) = (start("a", epmd).await, start("b", epmd).await);
    a.connect("b@127.0.0.1").await.unwrap();
    (a, b)
}

/// Receives the next message.
async fn message(process: &mut Process) -> Term {
    match timeout(DEADLINE, process.recv()).await {
        Ok(Some(Signal::Message(message))) => message,
        other => panic!("no message: {other:?}"),
    }
}

/// Awaits a future. Panics after the deadline.
async fn with_deadline<T>(future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.expect("a result in time")
}

fn term(text: &str) -> Term {
    Term::parse(text).unwrap()
}
