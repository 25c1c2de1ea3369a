//! A Rust node with a function, and a process that calls back into Elixir.

use std::net::Ipv4Addr;
use std::time::Duration;

use tiebeam_node::Node;
use tiebeam_node::actor::{Call, Process, Signal};
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::setup::{Config, Cookie};
use tiebeam_node::term::Term;

const TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let stop = shutdown_signal()?;
    let config = Config::new("hello@127.0.0.1", Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;

    // :rpc.call(:"hello@127.0.0.1", :hello, :greet, ["Ada"])
    node.export("hello", "greet", 1, |args| async move {
        let name: String = args.decode()?;
        Ok(format!("Hello {name}, this is Rust."))
    });
    node.run(node.spawn("echo")?, echo);

    println!("{} is up; press Ctrl-C to stop", node.name());
    stop.await;
    node.stop().await;
    Ok(())
}

/// A process body. The process exits when it is killed, or with the reason that this returns.
async fn echo(mut process: Process) -> Result<(), Term> {
    while let Some(signal) = process.recv().await {
        match signal {
            // send({:echo, node}, anything)
            Signal::Message(message) => println!("received {message}"),
            // GenServer.call({:echo, node}, "text")
            Signal::Call(call) => {
                let reply = numbered(process.node(), &call).await;
                if let Err(error) = call.reply(&reply.map_err(|error| error.to_string())) {
                    eprintln!("failed to reply: {error}");
                }
            }
            _ => {}
        }
    }
    Ok(())
}

async fn numbered(node: &Node, call: &Call) -> Result<String, Box<dyn std::error::Error>> {
    let text: String = call.decode()?;
    // GenServer.call({:counter, caller}, :next), from Rust.
    let counter = ("counter", call.from().node.as_str());
    let number: i64 = node.call(counter, &Term::atom("next"), TIMEOUT).await?;
    Ok(format!("{number}: {text}"))
}
