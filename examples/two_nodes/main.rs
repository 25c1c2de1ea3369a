//! A Rust node to try from `iex` or `erl`, with a process that stores messages and returns them.

use std::net::Ipv4Addr;

use tiebeam_node::{Config, Cookie, Node, Process, Signal, Term};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let config = Config::new("rust@127.0.0.1", Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;

    node.run(node.spawn("memory")?, remember);

    println!("{} is up; press Ctrl-C to stop", node.name());
    tokio::signal::ctrl_c().await?;
    node.stop().await;
    Ok(())
}

/// A process body. The process exits when it is killed, or with the reason that this returns.
async fn remember(mut memory: Process) -> Result<(), Term> {
    let mut remembered = Vec::new();
    while let Some(signal) = memory.recv().await {
        match signal {
            // send({:memory, node}, anything), or {memory, Node} ! Anything
            Signal::Message(message) => {
                println!("stored {message}");
                remembered.push(message);
            }
            // GenServer.call({:memory, node}, anything)
            Signal::Call(call) => {
                if let Err(error) = call.reply_term(Term::List(remembered.clone())) {
                    eprintln!("failed to reply: {error}");
                }
            }
            _ => {}
        }
    }
    Ok(())
}
