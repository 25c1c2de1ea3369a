//! The Rust host of `test/integration/conservation_test.exs`. `Support.Conservation.Host` is the
//! same application in Elixir, and documents the features. The arguments are the observer, and
//! the features that get a client.

use std::collections::HashMap;
use std::error::Error;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::actor::{PoolSettings, Restart, WorkerPool};
use tiebeam_node::delivery::Outbox;
use tiebeam_node::leadership::Token;
use tiebeam_node::placement::{
    ClusterChild, MachineHandle, ReleaseReason, RingHandler, Route, StateMachine,
};
use tiebeam_node::prelude::*;
use tokio::sync::Mutex;
use tokio::time::sleep;

const PARTITIONS: u32 = 8;
const SNAPSHOT_EVERY: u64 = 200;
const RETIRE_EVERY: u64 = 16;
/// A call follows this many casts to the worker pool, so that even a loaded machine can handle them
/// within the time limit of a stop.
const MAX_BACKLOG: u64 = 50;
const WORK: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Feature {
    Children,
    OnDemand,
    Ring,
    Pool,
    Singleton,
    WorkerPool,
    Outbox,
    Machine,
    Keys,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Verb {
    Call,
    Cast,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Add(u64),
    Sleep(u64),
    Items,
}

impl Request {
    async fn work(&self) {
        match self {
            Self::Sleep(milliseconds) => sleep(Duration::from_millis(*milliseconds)).await,
            Self::Add(_) | Self::Items => sleep(WORK).await,
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Items(Vec<u64>);

impl StateMachine for Items {
    type Command = Request;
    type Reply = Vec<u64>;

    fn handle_command(&mut self, request: Request) -> Vec<u64> {
        match request {
            Request::Add(item) => self.0.push(item),
            Request::Sleep(_) => {}
            Request::Items => return self.0.clone(),
        }
        Vec::new()
    }
}

struct Server {
    feature: Feature,
    observer: Arc<str>,
    items: Items,
}

impl Server {
    /// Returns the reply, and whether the server retires.
    async fn serve(&mut self, request: Request, process: &Process) -> (Vec<u64>, bool) {
        request.work().await;
        let Request::Add(item) = request else {
            return (self.items.0.clone(), false);
        };
        self.items.0.push(item);
        let retires = matches!(self.feature, Feature::OnDemand) && item % RETIRE_EVERY == 0;
        if retires || !matches!(self.feature, Feature::Children | Feature::OnDemand) {
            let record = (self.feature, take(&mut self.items.0));
            let ledger = ("ledger", &*self.observer);
            let recorded = process.call::<_, Term>(ledger, &record, TIMEOUT).await;
            recorded.expect("the ledger is running");
        }
        (Vec::new(), retires)
    }
}

impl GenServer for Server {
    type Call = Request;
    type Cast = Request;
    type Reply = Vec<u64>;

    async fn handle_call(
        &mut self,
        request: Request,
        _: &ReplyTo,
        me: &Process,
    ) -> Answer<Vec<u64>> {
        match self.serve(request, me).await {
            (reply, true) => Answer::ReplyAndStop(reply, Term::atom("normal")),
            (reply, false) => Answer::Reply(reply),
        }
    }

    async fn handle_cast(&mut self, request: Request, me: &Process) -> Flow {
        match self.serve(request, me).await {
            (_, true) => Flow::Stop(Term::atom("normal")),
            (_, false) => Flow::Continue,
        }
    }

    fn state(&self) -> Term {
        to_term(&self.items).expect("integers are terms")
    }
}

#[derive(Default)]
struct Partitions(Mutex<HashMap<u32, Items>>);

impl RingHandler for Partitions {
    type Call = Request;
    type Reply = Vec<u64>;

    async fn on_own(&self, partition: u32, _: Token) -> Result<(), Term> {
        self.0.lock().await.insert(partition, Items::default());
        Ok(())
    }

    async fn restore(&self, partition: u32, state: Term) -> Result<(), Term> {
        let items = from_term(&state).or_exit()?;
        self.0.lock().await.insert(partition, items);
        Ok(())
    }

    async fn state(&self, partition: u32) -> Term {
        to_term(&self.0.lock().await[&partition]).expect("integers are terms")
    }

    async fn on_release(&self, partition: u32, _: ReleaseReason) {
        self.0.lock().await.remove(&partition);
    }

    async fn handle_call(&self, partition: u32, _: Term, request: Request) -> Vec<u64> {
        request.work().await;
        let mut partitions = self.0.lock().await;
        let items = partitions
            .get_mut(&partition)
            .expect("the partition is owned");
        items.handle_command(request)
    }

    async fn handle_cast(&self, partition: u32, key: Term, request: Request) {
        self.handle_call(partition, key, request).await;
    }
}

#[derive(Clone)]
struct Client {
    cluster: ClusterHandle,
    workers: WorkerPool,
    outbox: Outbox,
    machine: MachineHandle<Items>,
}

impl Client {
    /// Returns whether the item was acknowledged.
    async fn add(&self, feature: Feature, verb: Verb, key: u32, item: u64) -> bool {
        let cluster = &self.cluster;
        let add = &Request::Add(item);
        match (feature, verb) {
            (Feature::Children | Feature::OnDemand, _) => {
                let child = ClusterChild::new("server", &Items::default());
                let supervisor = match feature {
                    Feature::Children => cluster.dynamic_supervisor("children-rust"),
                    _ => cluster
                        .dynamic_supervisor("on_demand-rust")
                        .on_demand(child.restart(Restart::Transient)),
                };
                match verb {
                    Verb::Call => supervisor.call::<_, Term>(key, add, TIMEOUT).await.is_ok(),
                    Verb::Cast => supervisor.cast(key, add, TIMEOUT).await.is_ok(),
                }
            }
            (Feature::Ring, Verb::Call) => {
                let ring = cluster.ring("ring", PARTITIONS);
                ring.call::<_, Term>(key, add, TIMEOUT).await.is_ok()
            }
            (Feature::Ring, Verb::Cast) => cluster.ring("ring", PARTITIONS).cast(key, add).is_ok(),
            (Feature::Pool, Verb::Call) => {
                let pool = cluster.pool("pool");
                pool.call::<_, Term>(Route::Any, add, TIMEOUT).await.is_ok()
            }
            (Feature::Pool, Verb::Cast) => cluster.pool("pool").cast(Route::Any, add).is_ok(),
            (Feature::Singleton, _) => {
                let singleton = cluster.singleton("singleton");
                singleton.call::<_, Term>(add, TIMEOUT).await.is_ok()
            }
            (Feature::WorkerPool, _) if item.is_multiple_of(MAX_BACKLOG) => {
                self.workers.call::<_, Term>(add, TIMEOUT).await.is_ok()
            }
            (Feature::WorkerPool, _) => self.workers.cast(add).is_ok(),
            (Feature::Outbox, _) => self.outbox.send("ledger", &item).await.is_ok(),
            (Feature::Machine, _) => self.machine.command(add).await.is_ok(),
            (Feature::Keys, _) => cluster
                .kv()
                .put(format!("items/{item}"), &item)
                .await
                .is_ok(),
        }
    }
}

impl GenServer for Client {
    type Call = (Feature, Vec<(Verb, u32, u64)>);
    type Cast = ();
    type Reply = Vec<u64>;

    async fn handle_call(
        &mut self,
        burst: Self::Call,
        _: &ReplyTo,
        _: &Process,
    ) -> Answer<Vec<u64>> {
        let (feature, requests) = burst;
        let mut acknowledged = Vec::new();
        for (verb, key, item) in requests {
            if self.add(feature, verb, key, item).await {
                acknowledged.push(item);
            }
        }
        Answer::Reply(acknowledged)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let signal = shutdown_signal()?;
    let mut arguments = std::env::args().skip(1);
    let observer: Arc<str> = arguments.next().ok_or("no observer")?.into();
    let app = Application::from_env().await?;
    let cluster = app.cluster()?;
    let server = |feature| {
        let observer = Arc::clone(&observer);
        move |items| Server {
            feature,
            observer: Arc::clone(&observer),
            items,
        }
    };

    for (name, feature) in [
        ("children-rust", Feature::Children),
        ("on_demand-rust", Feature::OnDemand),
    ] {
        let supervisor = cluster.dynamic_supervisor(name);
        supervisor
            .factory("server", server(feature))
            .handoff("server")
            .start()?;
    }
    cluster
        .ring("ring", PARTITIONS)
        .handoff()
        .start(Partitions::default())?;
    let worker = server(Feature::Pool);
    cluster
        .pool("pool")
        .start(move |_| worker(Items::default()))?;
    let singleton = server(Feature::Singleton);
    cluster
        .singleton("singleton")
        .start_server(move |_| singleton(Items::default()))?;
    let worker = server(Feature::WorkerPool);
    let workers = WorkerPool::new(PoolSettings::new(1), move || worker(Items::default()));
    workers.start(app.node()).await?;
    let machine = cluster.machine("machine").snapshot_every(SNAPSHOT_EVERY);

    let client = Client {
        cluster: cluster.clone(),
        workers,
        outbox: cluster.start_outbox()?,
        machine: machine.process("machine").start(Items::default)?,
    };
    for feature in arguments {
        let name = format!("{feature}_client");
        app.node().start_server(&name, client.clone()).await?;
    }
    println!("ready");
    signal.await;
    app.shutdown().await;
    Ok(())
}
