//! The same server on ractor and ractor_cluster.

use std::error::Error;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use ractor_cluster::{NodeServer, RactorClusterMessage};

use crate::{COOKIE, client};

/// Poll interval while waiting for the server to appear.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(RactorClusterMessage)]
enum Message {
    Cast(u64),
    #[rpc]
    Call(u64, RpcReplyPort<u64>),
}

struct Sum;

impl Actor for Sum {
    type Msg = Message;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, me: ActorRef<Message>, (): ()) -> Result<u64, ActorProcessingErr> {
        ractor::pg::join("sum".into(), vec![me.get_cell()]);
        Ok(0)
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        message: Message,
        sum: &mut u64,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Cast(number) => *sum += number,
            Message::Call(number, reply) => {
                *sum += number;
                reply.send(*sum)?;
            }
        }
        Ok(())
    }
}

async fn node(
    port: u16,
    name: &str,
) -> Result<ActorRef<ractor_cluster::NodeServerMessage>, Box<dyn Error>> {
    let server = NodeServer::new(
        port,
        COOKIE.into(),
        name.into(),
        "localhost".into(),
        None,
        None,
    );
    Ok(Actor::spawn(None, server, ()).await?.0)
}

/// Starts the server.
pub async fn serve(port: u16) -> Result<(), Box<dyn Error>> {
    node(port, "server").await?;
    Actor::spawn(None, Sum, ()).await?;
    Ok(())
}

/// Runs the workload and prints the results.
pub async fn measure(port: u16, calls: u64) -> Result<(), Box<dyn Error>> {
    // The client can listen on any port.
    let node = node(0, "client").await?;
    ractor_cluster::client_connect(&node, format!("127.0.0.1:{port}")).await?;
    let sum: ActorRef<Message> = loop {
        if let Some(found) = ractor::pg::get_members(&"sum".to_owned()).pop() {
            break found.into();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    client::measure(&sum, calls).await
}

impl client::Sum for ActorRef<Message> {
    async fn call(&self, number: u64) -> Result<u64, String> {
        ractor::call!(self, Message::Call, number).map_err(|error| error.to_string())
    }

    fn cast(&self, number: u64) -> Result<(), String> {
        ActorRef::cast(self, Message::Cast(number)).map_err(|error| error.to_string())
    }
}
