//! The Rust application of `test/integration/lifecycle_test.exs`. `Support.Lifecycle.App` is the
//! same application in Elixir, and documents the requests. The optional argument is the port of a
//! witness.

#[path = "support/witness.rs"]
mod witness;

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::application::Settings;
use tiebeam_node::discovery::{Discovery, DiscoveryError, Found};
use tiebeam_node::leadership::{Consistency, Expected, Kv, KvChange, LeadershipError};
use tiebeam_node::placement::{
    ClusterChild, DynamicSupervisor, MachineHandle, Standby, StateMachine,
};
use tiebeam_node::prelude::*;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::witness::TestWitness;

const SNAPSHOT_EVERY: u64 = 10;
const SETTLE: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Long enough for an election or a failover under load.
const TIMEOUT: Duration = Duration::from_secs(30);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Command(String, u64),
    Query(String),
    Snapshot(String),
    RestartReplicas,
    Metrics,
    Cas(String, u64, u64),
    Get(String, u64),
    Mirror,
    Lock,
    Register(String),
    Holder(String),
    Singleton,
    StartChild(u64),
    TerminateChild(u64),
    CallChild(u64, u64),
    ChildToken(u64),
    Children,
    Crash,
}

#[derive(Default, Serialize, Deserialize)]
struct Items(Vec<u64>);

impl StateMachine for Items {
    type Command = u64;
    type Reply = usize;

    fn handle_command(&mut self, item: u64) -> usize {
        self.0.push(item);
        self.0.len()
    }
}

struct Counter(u64);

impl GenServer for Counter {
    /// An amount to add, or `None` for the pid and the token.
    type Call = Option<u64>;
    type Cast = ();
    type Reply = Term;

    async fn handle_call(
        &mut self,
        amount: Option<u64>,
        _: &ReplyTo,
        me: &Process,
    ) -> Answer<Term> {
        let Some(amount) = amount else {
            let token = DynamicSupervisor::token(me).map_or(0, |token| token.0);
            return Answer::Reply(Term::tuple([Term::from(me.pid()), Term::from(token)]));
        };
        self.0 += amount;
        Answer::Reply(Term::from(self.0))
    }

    fn state(&self) -> Term {
        Term::from(self.0)
    }
}

#[derive(Clone, Default, Serialize)]
struct Mirror {
    keys: BTreeMap<String, u64>,
    watches: u64,
    out_of_order: Vec<u64>,
}

/// Keeps a copy of the keys until the watch ends.
async fn follow(kv: &Kv, mirror: &watch::Sender<Mirror>) -> Outcome<()> {
    let mut changes = kv.watch("keys/").await?;
    let mut keys = BTreeMap::new();
    for entry in kv.consistency(Consistency::Local).list("keys/").await? {
        keys.insert(entry.key_text().into_owned(), entry.value()?);
    }
    mirror.send_modify(|mirror| {
        mirror.keys = keys;
        mirror.watches += 1;
    });
    let mut last = 0;
    while let Some(change) = changes.recv().await {
        let (key, value, revision) = match change {
            KvChange::Put(entry) => (entry.key.clone(), Some(entry.value()?), entry.revision),
            KvChange::Deleted { key, revision } => (key, None, revision),
            _ => break,
        };
        let key = String::from_utf8(key)?;
        mirror.send_modify(|mirror| {
            match value {
                Some(value) => mirror.keys.insert(key, value),
                None => mirror.keys.remove(&key),
            };
            if revision <= last {
                mirror.out_of_order.push(revision);
            }
        });
        last = revision;
    }
    Ok(())
}

type Machines = BTreeMap<&'static str, MachineHandle<Items>>;

fn start_machines(cluster: &ClusterHandle) -> Outcome<Machines> {
    let mut machines = BTreeMap::new();
    for (name, every) in [("plain", 1_000_000), ("compacted", SNAPSHOT_EVERY)] {
        let machine = cluster.machine(name).snapshot_every(every);
        machines.insert(name, machine.start(Items::default)?.timeout(TIMEOUT));
    }
    Ok(machines)
}

async fn stop_machines(machines: &Machines) {
    for machine in machines.values() {
        machine.stop().await;
    }
}

/// A discovery that only listens. Unlike a list, it lets the Raft group yield to any other.
struct ConnectedByTest;

impl Discovery for ConnectedByTest {
    fn describe(&self) -> String {
        "test".to_owned()
    }

    fn interval(&self) -> Duration {
        Duration::ZERO
    }

    async fn find(&mut self, _node: &Node) -> Result<Found, DiscoveryError> {
        std::future::pending().await
    }
}

/// Everything that depends on one run of the cluster server.
struct Features {
    node: Node,
    config: ClusterConfig,
    cluster: ClusterHandle,
    machines: Machines,
    mirror: watch::Receiver<Mirror>,
    watcher: JoinHandle<()>,
    holders: Vec<Process>,
    standby: Standby,
    supervisor: DynamicSupervisor,
}

impl Features {
    async fn start(node: Node, config: ClusterConfig) -> Outcome<Self> {
        let cluster = node.cluster(config.clone()).await?;
        let machines = start_machines(&cluster)?;
        let (sender, mirror) = watch::channel(Mirror::default());
        let kv = cluster.kv();
        let watcher = tokio::spawn(async move {
            loop {
                // A watch fails while the node is in no Raft group.
                let _ = follow(&kv, &sender).await;
                sleep(RETRY_DELAY).await;
            }
        });
        let singleton = cluster.singleton("singleton");
        let supervisor = cluster
            .dynamic_supervisor("rust")
            .ring(|ring| ring.settle(SETTLE).release_timeout(TIMEOUT))
            .factory("counter", Counter)
            .handoff("counter")
            .timeout(TIMEOUT);
        supervisor.start()?;
        Ok(Self {
            standby: singleton.start_server(|token| Counter(token.0))?,
            holders: Vec::new(),
            node,
            config,
            cluster,
            machines,
            mirror,
            watcher,
            supervisor,
        })
    }

    /// Kills the cluster server, and starts over as an application would.
    async fn crash(&mut self) -> Outcome<()> {
        let node = self.node.clone();
        let server = node.whereis("tiebeam").ok_or("no cluster server")?;
        node.send_exit(&server, Term::atom("kill"));
        while !self.cluster.is_stopped() {
            sleep(RETRY_DELAY).await;
        }
        self.watcher.abort();
        self.standby.stop().await;
        stop_machines(&self.machines).await;
        *self = Self::start(node, self.config.clone()).await?;
        Ok(())
    }

    async fn serve(&mut self, request: Request) -> Outcome<Term> {
        let kv = self.cluster.kv().timeout(TIMEOUT);
        let names = self.cluster.registry().strong().timeout(TIMEOUT);
        let reply = match request {
            Request::Command(name, item) => to_term(&self.machines[&*name].command(&item).await?),
            Request::Query(name) => {
                let machine = &self.machines[&*name];
                let items = machine.query_with(Consistency::Linearizable, |items| items.0.clone());
                to_term(&items.await?)
            }
            Request::Snapshot(name) => to_term(&self.machines[&*name].info().await?.snapshot),
            Request::RestartReplicas => {
                stop_machines(&self.machines).await;
                self.machines = start_machines(&self.cluster)?;
                Ok(Term::atom("nil"))
            }
            Request::Metrics => to_term(&self.cluster.prometheus()),
            Request::Cas(key, revision, value) => {
                match kv.cas(key, Expected::Revision(revision), &value).await {
                    Err(LeadershipError::Differs { revision }) => {
                        to_term(&(Term::atom("differs"), revision))
                    }
                    result => to_term(&result?),
                }
            }
            Request::Get(key, revision) => {
                let kv = kv.consistency(Consistency::AtLeast(revision));
                let found = kv.get::<u64>(key).await?;
                to_term(&found.map(|found| (found.value, found.revision)))
            }
            Request::Mirror => to_term(&*self.mirror.borrow()),
            Request::Lock => {
                let locks = self.cluster.locks().timeout(TIMEOUT);
                let guard = locks.acquire("lock", None).await?;
                let token = guard.token();
                guard.release().await?;
                to_term(&token.0)
            }
            Request::Register(name) => {
                let holder = self.node.spawn_anonymous()?;
                let token = names.register(name.as_str(), holder.pid()).await?;
                let reply = to_term(&(holder.pid(), token.0));
                self.holders.push(holder);
                reply
            }
            Request::Holder(name) => {
                let holder = names.lookup(name.as_str());
                to_term(&holder.map(|holder| (holder.pid, holder.token.0)))
            }
            Request::Singleton => {
                let singleton = self.cluster.singleton("singleton");
                Ok(singleton.call(&0, TIMEOUT).await?)
            }
            Request::StartChild(id) => {
                let child = ClusterChild::new("counter", &0);
                to_term(&self.supervisor.start_child(id, child).await?)
            }
            Request::TerminateChild(id) => {
                self.supervisor.terminate_child(id).await?;
                Ok(Term::atom("nil"))
            }
            Request::CallChild(id, amount) => {
                Ok(self.supervisor.call(id, &amount, TIMEOUT).await?)
            }
            Request::ChildToken(id) => Ok(self.supervisor.call(id, &None::<u64>, TIMEOUT).await?),
            Request::Children => {
                let children = self.supervisor.children().await?;
                let ids: Vec<Term> = children.iter().map(|(id, _)| id.to_term()).collect();
                to_term(&ids)
            }
            Request::Crash => {
                self.crash().await?;
                Ok(Term::atom("nil"))
            }
        };
        Ok(reply?)
    }
}

#[tokio::main]
async fn main() -> Outcome<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let signal = shutdown_signal()?;
    let mut settings = Settings::from_env()?;
    let mut config = settings.cluster.take().ok_or("no cluster")?;
    config = config.join(settings.join.clone());
    if let Some(port) = std::env::args().nth(1) {
        let port = port.parse()?;
        config = config.witness(TestWitness { port });
    }
    // The application does not own the cluster, because a crash replaces that.
    let app = Application::start(settings).await?;
    if config.join.is_empty() && std::env::args().len() == 1 {
        app.node().discover(ConnectedByTest).detach();
    }
    let features = Features::start(app.node().clone(), config).await?;
    let features = Arc::new(Mutex::new(features));

    let served = Arc::clone(&features);
    let module = "Elixir.Support.Lifecycle.App";
    app.node().export(module, "request", 1, move |arguments| {
        let features = Arc::clone(&served);
        async move {
            let request: Request = arguments.decode()?;
            let reply = features.lock().await.serve(request).await;
            Ok(reply.map_err(|error| error.to_string()))
        }
    });
    println!("ready");

    signal.await;
    let mut features = features.lock().await;
    // Like any application, this one stops its processes before it leaves.
    features.holders.clear();
    features.cluster.shutdown().await;
    Ok(())
}
