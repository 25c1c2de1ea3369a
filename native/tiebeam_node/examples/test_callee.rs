//! The Rust callee of `test/parity`. `Support.Parity.Callee` is the same application in Elixir, and
//! documents the requests. The arguments name the features to offer.

#[path = "support/exclusive.rs"]
mod exclusive;
#[path = "support/sharing.rs"]
mod sharing;

use std::error::Error;
use std::mem::take;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::actor::{Restart, Strategy};
use tiebeam_node::leadership::Token;
use tiebeam_node::placement::{ReleaseReason, RingHandler, StateMachine};
use tiebeam_node::prelude::*;
use tiebeam_node::registry::{Groups, ServiceOptions};
use tokio::sync::Mutex;

const PARTITIONS: usize = 4;
const SNAPSHOT_EVERY: u64 = 50;
const SETTLE: Duration = Duration::from_millis(100);
const WORK: Duration = Duration::from_millis(20);
/// Longer than any test, so that a slow machine cuts nothing short.
const PATIENCE: Duration = Duration::from_secs(600);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Ping,
    Add(u32),
    Work(u32, Pid),
    Take,
    Crash,
    Wait(Pid),
}

type Reply = (Atom, Vec<u32>);

#[derive(Default, Serialize, Deserialize)]
struct Items(Vec<u32>);

impl Items {
    async fn serve(&mut self, request: Request, node: &Node) -> Reply {
        if let Request::Work(item, observer) = &request {
            let handled = Term::tuple([Term::atom("handled"), Term::from(*item)]);
            node.send(observer, handled).expect("the node is running");
            tokio::time::sleep(WORK).await;
        }
        (node.name().clone(), self.handle_command(request))
    }
}

impl StateMachine for Items {
    type Command = Request;
    type Reply = Vec<u32>;

    fn handle_command(&mut self, request: Request) -> Vec<u32> {
        match request {
            Request::Ping | Request::Wait(_) => {}
            Request::Add(item) | Request::Work(item, _) => self.0.push(item),
            Request::Take => return take(&mut self.0),
            Request::Crash => panic!("crash requested"),
        }
        Vec::new()
    }
}

#[derive(Default)]
struct Server {
    items: Items,
    /// Set for the member of the process group.
    groups: Option<Groups>,
}

impl GenServer for Server {
    type Call = Request;
    type Cast = Request;
    type Reply = Reply;

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        match &self.groups {
            Some(groups) => groups.join("group", process.pid()).await.or_exit(),
            None => Ok(()),
        }
    }

    async fn handle_call(&mut self, request: Request, _: &ReplyTo, me: &Process) -> Answer<Reply> {
        Answer::Reply(self.items.serve(request, me.node()).await)
    }

    async fn handle_cast(&mut self, request: Request, _: &Process) -> Flow {
        self.items.handle_command(request);
        Flow::Continue
    }

    async fn handle_info(&mut self, signal: Signal, _: &Process) -> Flow {
        if let Ok(request) = signal.decode() {
            self.items.handle_command(request);
        }
        Flow::Continue
    }

    fn state(&self) -> Term {
        to_term(&self.items).expect("integers are terms")
    }
}

struct Partitions(Node, [Mutex<Items>; PARTITIONS]);

impl RingHandler for Partitions {
    type Call = Request;
    type Reply = Reply;

    async fn on_own(&self, partition: u32, _: Token) -> Result<(), Term> {
        *self.1[partition as usize].lock().await = Items::default();
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, partition: u32, _: Term, request: Request) -> Reply {
        let mut items = self.1[partition as usize].lock().await;
        items.serve(request, &self.0).await
    }

    async fn handle_cast(&self, partition: u32, key: Term, request: Request) {
        if let Request::Wait(pid) = &request {
            let reply = self.0.call::<_, Term>(pid, &(), PATIENCE).await;
            reply.expect_err("the process exits without a reply");
        }
        self.handle_call(partition, key, request).await;
    }
}

/// Starts a pattern, or returns the child that offers the feature.
fn offer(feature: &str, app: &Application) -> Result<Option<ChildSpec>, Box<dyn Error>> {
    let cluster = app.cluster()?;
    let server = ChildSpec::server(feature, Server::default);
    match feature {
        "name" => return Ok(Some(server.registered(&cluster.registry(), feature))),
        "group" => {
            let groups = cluster.groups();
            return Ok(Some(ChildSpec::server(feature, move || Server {
                groups: Some(groups.clone()),
                ..Server::default()
            })));
        }
        "service" => {
            let service = server.service(&cluster.services(), feature, ServiceOptions::new());
            return Ok(Some(service));
        }
        "pool" => {
            let pool = cluster.pool(feature).release_timeout(PATIENCE);
            pool.start(|_| Server::default())?;
        }
        "ring" => {
            let ring = cluster.ring(feature, PARTITIONS as u32);
            let ring = ring.settle(SETTLE).release_timeout(PATIENCE);
            ring.start(Partitions(app.node().clone(), Default::default()))?;
        }
        "singleton" => {
            let singleton = cluster.singleton(feature);
            singleton.start_server(|_| Server::default())?;
        }
        "supervisor" => {
            let child = |items: Vec<u32>| Server {
                items: Items(items),
                groups: None,
            };
            cluster
                .dynamic_supervisor(feature)
                .ring(|ring| ring.settle(SETTLE).release_timeout(PATIENCE))
                .factory("server", child)
                .handoff("server")
                .start()?;
        }
        "machine" => {
            let machine = cluster.machine(feature).snapshot_every(SNAPSHOT_EVERY);
            machine.process(feature).start(Items::default)?;
        }
        "exclusive" => return Ok(Some(exclusive::start(app)?)),
        "sharing" => {}
        _ => return Err(format!("unknown feature: {feature}").into()),
    }
    Ok(None)
}

/// Exports `open/1`, which starts a server on demand.
async fn export_open(app: &Application) -> Result<(), Box<dyn Error>> {
    let names = app.cluster()?.registry();
    let sessions = Supervisor::new(Strategy::OneForOne);
    let sessions = sessions.start(app.node()).await?;
    let module = "Elixir.Support.Parity.Callee";
    app.node().export(module, "open", 1, move |arguments| {
        let names = names.clone();
        let sessions = sessions.clone();
        async move {
            let name: u32 = arguments.decode()?;
            let child = ChildSpec::server(name.to_string().as_str(), Server::default);
            let child = child.restart(Restart::Transient).registered(&names, name);
            Ok(sessions.start_child(child).await.is_ok())
        }
    });
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let signal = shutdown_signal()?;
    let app = Application::from_env().await?;
    export_open(&app).await?;
    sharing::start(&app).await?;
    let mut supervisor = Supervisor::new(Strategy::OneForOne);
    for feature in std::env::args().skip(1) {
        if let Some(child) = offer(&feature, &app)? {
            supervisor = supervisor.child(child);
        }
    }
    let supervisor = supervisor.start(app.node()).await?;
    println!("ready");

    signal.await;
    let groups = app.cluster()?.groups();
    app.shutdown_with(async {
        let _ = groups.call::<_, Term>("cleanup", &(), PATIENCE).await;
        supervisor.stop().await;
    })
    .await;
    Ok(())
}
