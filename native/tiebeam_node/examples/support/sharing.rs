//! Starts and calls features on request. `Support.Parity.Sharing` has the same functions in Elixir,
//! and documents them.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::prelude::*;
use tiebeam_node::{
    ClusterHandle, MachineHandle, Placement, PoolSettings, Rebalance, ReleaseReason, Ring,
    RingHandler, Route, Standby, StateMachine, TaskMember, Token, WorkerPool,
};

const MODULE: &str = "Elixir.Support.Parity.Sharing";
const PARTITIONS: u32 = 8;
const SETTLE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Feature {
    Singleton,
    Ring,
    Pool,
    Supervisor,
    Machine,
}

#[derive(Default, Deserialize)]
struct Settings {
    consistency: Option<Atom>,
    partitions: Option<u32>,
    followers: Option<usize>,
    replicas: Option<u32>,
    avoid: Option<String>,
    away_from: Option<String>,
    threshold: Option<usize>,
    snapshot_every: Option<u64>,
    release_timeout: Option<u64>,
}

impl Settings {
    fn placement(&self) -> Placement {
        let avoid = |placement: Placement, disk: &String| placement.avoid("disk", disk);
        self.avoid.iter().fold(Placement::new(), avoid)
    }

    fn rebalance(&self) -> Rebalance {
        Rebalance::new().threshold(self.threshold.unwrap_or(1))
    }

    fn apply(&self, ring: Ring) -> Ring {
        let timeout = self.release_timeout.map(Duration::from_millis);
        let ring = timeout.into_iter().fold(ring, Ring::release_timeout);
        ring.settle(SETTLE)
            .followers(self.followers.unwrap_or(0))
            .placement(self.placement())
            .rebalance(self.rebalance())
    }

    fn is_eventual(&self) -> bool {
        self.consistency
            .as_ref()
            .is_some_and(|it| *it == "eventual")
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Put(u32, u32),
    Get(u32),
    Note(u32, u32, Pid, u64),
}

type Reply = (Atom, Option<u32>);

#[derive(Default, Serialize, Deserialize)]
struct Store(BTreeMap<u32, u32>);

impl StateMachine for Store {
    type Command = Request;
    type Reply = Option<u32>;

    fn handle_command(&mut self, request: Request) -> Option<u32> {
        match request {
            Request::Put(key, value) => self.0.insert(key, value),
            Request::Get(key) | Request::Note(key, ..) => self.0.get(&key).copied(),
        }
    }
}

impl GenServer for Store {
    type Call = Request;
    type Cast = ();
    type Reply = Reply;

    async fn handle_call(&mut self, request: Request, _: &ReplyTo, me: &Process) -> Answer<Reply> {
        Answer::Reply((me.node().name().clone(), self.handle_command(request)))
    }
}

struct Stores(Node, Mutex<HashMap<u32, Store>>);

impl RingHandler for Stores {
    type Call = Request;
    type Reply = Reply;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, partition: u32, _: ReleaseReason) {
        self.1.lock().unwrap().remove(&partition);
    }

    async fn handle_call(&self, partition: u32, _: Term, request: Request) -> Reply {
        let mut stores = self.1.lock().unwrap();
        let value = stores.entry(partition).or_default().handle_command(request);
        (self.0.name().clone(), value)
    }

    async fn handle_cast(&self, partition: u32, key: Term, request: Request) {
        let Request::Note(key, number, to, millis) = request else {
            self.handle_call(partition, key, request).await;
            return;
        };
        if millis > 0 {
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
        let note = Term::tuple([Term::from(key), Term::from(number)]);
        self.0.send(&to, note).unwrap();
    }
}

#[derive(Clone)]
enum Participant {
    Standby(Standby),
    Member(TaskMember),
    Replica(Box<MachineHandle<Store>>),
}

/// This node's participants, with their settings. It also calls with those.
struct Sharing {
    node: Node,
    cluster: ClusterHandle,
    joined: Mutex<HashMap<String, (Arc<Settings>, Participant)>>,
}

type Failure = Box<dyn Error + Send + Sync>;

impl Sharing {
    fn join(&self, feature: Feature, name: &str, settings: Settings) -> Result<Pid, Failure> {
        let cluster = &self.cluster;
        let participant = match feature {
            Feature::Singleton => {
                let singleton = self.singleton(name, &settings);
                Participant::Standby(singleton.start_server(|_| Store::default())?)
            }
            Feature::Ring => {
                let stores = Stores(self.node.clone(), Mutex::default());
                Participant::Member(self.ring(name, &settings).start(stores)?)
            }
            Feature::Pool => {
                let mut pool = cluster.pool(name).settle(SETTLE);
                pool = settings
                    .replicas
                    .into_iter()
                    .fold(pool, |it, n| it.replicas(n));
                pool = settings
                    .away_from
                    .iter()
                    .fold(pool, |it, n| it.away_from(n.as_str()));
                let pool = pool.placement(settings.placement());
                let pool = pool.rebalance(settings.rebalance());
                Participant::Member(pool.start(|_| Store::default())?)
            }
            Feature::Supervisor => {
                let supervisor = cluster.dynamic_supervisor(name);
                let supervisor = supervisor.ring(|ring| settings.apply(ring));
                Participant::Member(
                    supervisor
                        .factory("store", |(): ()| Store::default())
                        .start()?,
                )
            }
            Feature::Machine => {
                let every = settings.snapshot_every.unwrap_or(1_000);
                let machine = cluster.machine(name).snapshot_every(every);
                Participant::Replica(Box::new(machine.start(Store::default)?))
            }
        };
        let pid = match &participant {
            Participant::Standby(standby) => standby.pid().clone(),
            Participant::Member(member) => member.pid().clone(),
            Participant::Replica(replica) => replica.pid().clone(),
        };
        let mut joined = self.joined.lock().unwrap();
        joined.insert(name.to_owned(), (Arc::new(settings), participant));
        Ok(pid)
    }

    async fn leave(&self, name: &str) {
        let joined = self.joined.lock().unwrap().remove(name);
        match joined.expect("a participant").1 {
            Participant::Standby(standby) => standby.stop().await,
            Participant::Member(member) => member.drain().await,
            Participant::Replica(replica) => replica.stop().await,
        }
    }

    fn singleton(&self, name: &str, settings: &Settings) -> tiebeam_node::Singleton {
        let singleton = self.cluster.singleton(name);
        match settings.is_eventual() {
            true => singleton.eventual(),
            false => singleton,
        }
    }

    fn ring(&self, name: &str, settings: &Settings) -> Ring {
        let partitions = settings.partitions.unwrap_or(PARTITIONS);
        settings.apply(self.cluster.ring(name, partitions))
    }

    fn lookup(&self, name: &str) -> (Arc<Settings>, Option<Participant>) {
        let (settings, participant) = self.joined.lock().unwrap().get(name).cloned().unzip();
        (settings.unwrap_or_default(), participant)
    }

    async fn call(&self, feature: Feature, name: &str, request: Request) -> Result<Reply, Failure> {
        let (Request::Put(key, _) | Request::Get(key) | Request::Note(key, ..)) = request;
        let (settings, participant) = self.lookup(name);
        Ok(match (feature, participant) {
            (Feature::Singleton, _) => {
                let singleton = self.singleton(name, &settings);
                singleton.call(&request, TIMEOUT).await?
            }
            (Feature::Ring, _) => {
                self.ring(name, &settings)
                    .call(key, &request, TIMEOUT)
                    .await?
            }
            (Feature::Pool, _) => {
                let pool = self.cluster.pool(name);
                pool.call(Route::key(key), &request, TIMEOUT).await?
            }
            (Feature::Supervisor, _) => {
                let supervisor = self.cluster.dynamic_supervisor(name);
                supervisor.call(key, &request, TIMEOUT).await?
            }
            (Feature::Machine, Some(Participant::Replica(replica))) => {
                let value = replica.command(&request).await?;
                (self.node.name().clone(), value)
            }
            (Feature::Machine, _) => return Err("no replica".into()),
        })
    }
}

/// Exports a function whose errors are returned as `{error, Text}`.
fn export<A, T, F>(sharing: &Arc<Sharing>, name: &str, arity: usize, body: fn(Arc<Sharing>, A) -> F)
where
    A: serde::de::DeserializeOwned + Send + 'static,
    T: Serialize,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let (node, sharing) = (&sharing.node, Arc::clone(sharing));
    node.export(MODULE, name, arity, move |arguments| {
        let sharing = Arc::clone(&sharing);
        async move {
            let result = body(sharing, arguments.decode()?).await;
            Ok(result.map_err(|error| error.to_string()))
        }
    });
}

pub(crate) async fn start(app: &Application) -> Result<(), Box<dyn Error>> {
    let sharing = &Arc::new(Sharing {
        node: app.node().clone(),
        cluster: app.cluster()?.clone(),
        joined: Mutex::default(),
    });
    export(
        sharing,
        "join",
        3,
        |it, (feature, name, settings): (_, String, _)| async move { it.join(feature, &name, settings) },
    );
    export(sharing, "leave", 1, |it, name: String| async move {
        it.leave(&name).await;
        Ok(())
    });
    export(
        sharing,
        "call",
        3,
        |it, (feature, name, request): (_, String, _)| async move {
            it.call(feature, &name, request).await
        },
    );
    export(
        sharing,
        "cast",
        3,
        |it, (name, key, value): (String, u32, u32)| async move {
            let ring = it.ring(&name, &it.lookup(&name).0);
            Ok(ring.cast(key, &Request::Put(key, value)).is_ok())
        },
    );
    export(
        sharing,
        "call_partition",
        3,
        |it, (name, partition, request): (String, u32, Request)| async move {
            let ring = it.ring(&name, &it.lookup(&name).0);
            let reply: Reply = ring.call_partition(partition, &request, TIMEOUT).await?;
            Ok(reply)
        },
    );
    export(
        sharing,
        "call_all",
        2,
        |it, (name, request): (String, Request)| async move {
            let ring = it.ring(&name, &it.lookup(&name).0);
            Ok(ring.call_all::<_, Reply>(&request, TIMEOUT).await?)
        },
    );
    export(sharing, "children", 1, |it, name: String| async move {
        let children = it.cluster.dynamic_supervisor(name).children().await?;
        Ok(Vec::from_iter(children.iter().map(|(id, _)| id.to_term())))
    });
    export(
        sharing,
        "terminate_child",
        2,
        |it, (name, id): (String, u32)| async move {
            Ok(it
                .cluster
                .dynamic_supervisor(name)
                .terminate_child(id)
                .await?)
        },
    );
    let workers = WorkerPool::new(PoolSettings::new(2).named("workers"), Store::default);
    workers.start(app.node()).await?;
    Ok(())
}
