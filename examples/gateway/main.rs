//! A gateway that holds the TCP connections of devices, each in a process under the device's name.
//!
//! A device sends the line `CUSTOMER DEVICE`, and then one line in reply to each command.
//! docs/without_voters.md explains the program.

use std::collections::VecDeque;
use std::env;
use std::error::Error;

use tiebeam_node::Node;
use tiebeam_node::actor::{Answer, CallbackError, Flow, GenServer, Process, ReplyTo, Signal};
use tiebeam_node::application::{Application, shutdown_signal};
use tiebeam_node::membership::ClusterHandle;
use tiebeam_node::registry::{OnConflict, RegisterOptions};
use tiebeam_node::term::{Pid, Term};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};

struct Connection {
    socket: OwnedWriteHalf,
    /// The callers of the commands in flight, oldest first.
    callers: VecDeque<ReplyTo>,
}

impl GenServer for Connection {
    /// A command for the device.
    type Call = String;
    /// A line from the device, or `None` once it has disconnected.
    type Cast = Option<String>;
    type Reply = String;

    async fn try_handle_call(
        &mut self,
        command: String,
        from: &ReplyTo,
        _: &Process,
    ) -> Result<Answer<String>, CallbackError> {
        self.socket
            .write_all(format!("command {command}\n").as_bytes())
            .await?;
        self.callers.push_back(from.clone());
        Ok(Answer::Later)
    }

    async fn handle_cast(&mut self, line: Option<String>, _: &Process) -> Flow {
        let Some(line) = line else {
            return Flow::Stop(Term::atom("normal"));
        };
        if let Some(caller) = self.callers.pop_front() {
            // The caller's node may be gone.
            let _ = caller.reply(&line);
        }
        Flow::Continue
    }

    /// Forwards a broadcast.
    async fn try_handle_info(
        &mut self,
        signal: Signal,
        _: &Process,
    ) -> Result<Flow, CallbackError> {
        let notice: String = signal.decode()?;
        self.socket
            .write_all(format!("notice {notice}\n").as_bytes())
            .await?;
        Ok(Flow::Continue)
    }
}

async fn register(
    cluster: &ClusterHandle,
    pid: &Pid,
    customer: &str,
    device: &str,
) -> Result<(), CallbackError> {
    let groups = cluster.groups().scope("devices");
    groups.join(customer, pid).await?;

    // The newest connection takes the name. The previous one exits, which closes its socket.
    let options = RegisterOptions::new()
        .replace()
        .on_conflict(OnConflict::Exit)
        .meta(customer)?;
    let names = cluster.registry().scope("devices");
    names.register_with(device, pid, options).await?;
    Ok(())
}

async fn serve(node: Node, cluster: ClusterHandle, socket: TcpStream) -> Result<(), CallbackError> {
    let (reader, socket) = socket.into_split();
    // A real gateway would authenticate the device, and limit the length of its lines.
    let mut lines = BufReader::new(reader).lines();
    let hello = lines.next_line().await?.unwrap_or_default();
    let (customer, device) = hello.split_once(' ').ok_or("expected CUSTOMER DEVICE")?;

    let callers = VecDeque::new();
    let pid = node
        .start_anonymous_server(Connection { socket, callers })
        .await?;
    let serving = async {
        register(&cluster, &pid, customer, device).await?;
        while let Some(line) = lines.next_line().await? {
            node.cast(&pid, &Some(line))?;
        }
        Ok(())
    };
    let result = tokio::select! {
        result = serving => result,
        _ = node.wait_for_exit(&pid) => return Ok(()),
    };
    node.cast(&pid, &None::<String>)?;
    result
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    let mut stop = shutdown_signal()?;
    // Listen first, because `/serving` passes as soon as the node has joined.
    let address = env::var("DEVICE_ADDRESS").unwrap_or_else(|_| "127.0.0.1:0".into());
    let listener = TcpListener::bind(address).await?;
    let app = Application::from_env().await?;
    let (node, cluster) = (app.node().clone(), app.cluster()?.clone());

    let port = listener.local_addr()?.port();
    node.export("gateway", "port", 0, move |_| async move { Ok(port) });

    println!("{} is up; press Ctrl-C to stop", node.name());
    loop {
        let (socket, address) = tokio::select! {
            accepted = listener.accept() => accepted?,
            _ = &mut stop => break,
        };
        let serving = serve(node.clone(), cluster.clone(), socket);
        tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::warn!("the connection of {address} failed: {error}");
            }
        });
    }
    // New devices go elsewhere. The shutdown waits for the commands in flight.
    drop(listener);
    app.shutdown().await;
    Ok(())
}
