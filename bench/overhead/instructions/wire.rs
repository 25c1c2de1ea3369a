//! Message delivery between two Rust nodes over loopback.

use std::net::Ipv4Addr;

use tiebeam_node::{Config, Cookie, EpmdMode, Node, Term};

pub fn deliver(count: u32) {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to start the runtime")
        .block_on(run(count))
        .expect("failed to run the nodes");
}

async fn run(count: u32) -> Result<(), Box<dyn std::error::Error>> {
    let config = |name: &str| {
        Config::new(name, Cookie::new("bench"))
            .listen(Ipv4Addr::LOCALHOST.into())
            .epmd(EpmdMode::None, 0)
    };
    let receiving = Node::start(config("receiving@127.0.0.1")).await?;
    let mut sending = config("sending@127.0.0.1");
    sending.addresses.insert(
        "receiving@127.0.0.1".to_owned(),
        (Ipv4Addr::LOCALHOST, receiving.port()).into(),
    );
    let sending = Node::start(sending).await?;

    let mut receiver = receiving.spawn("receiver")?;
    let sender = sending.spawn("sender")?;
    let message: Term = "{price,<<\"tea\">>,20.5}".parse()?;
    // The first message waits for the connection.
    for _ in 0..=count {
        sender.send(receiver.pid(), message.clone())?;
        receiver.recv().await.ok_or("the process exited")?;
    }
    Ok(())
}
