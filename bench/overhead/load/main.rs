//! The Rust node for `bin/bench load`.
//!
//! The `bench` process handles the same requests as in `on_nodes.exs`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tiebeam_bench::voter::{Failure, Voter};
use tiebeam_node::{
    Atom, ClusterConfig, ClusterHandle, Consistency, LockGuard, Node, Process, ServiceFilter,
    ServiceOptions, Term,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const PATIENT: Duration = Duration::from_secs(600);

/// Number of concurrent writers.
const WRITERS: usize = 16;

static DELIVERED: AtomicU64 = AtomicU64::new(0);

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let voter = Voter::start(ClusterConfig::lan()).await?;
    let mut subject = Subject {
        node: voter.node.clone(),
        cluster: voter.cluster.clone(),
        lock: None,
        workers: Vec::new(),
    };
    voter
        .serve(async |request| subject.handle(&request).await)
        .await
}

/// Starts `count` tasks that count events: each with its own subscription, or behind one relay.
macro_rules! fan_out {
    ($subscribe:expr, $count:expr, $is_relayed:expr) => {{
        let mut senders = Vec::new();
        for _ in 0..$count {
            if $is_relayed {
                let (sender, mut events) = mpsc::unbounded_channel();
                senders.push(sender);
                tokio::spawn(async move { while delivered(events.recv().await.is_some()) {} });
            } else {
                let mut events = $subscribe;
                tokio::spawn(async move { while delivered(events.recv().await.is_some()) {} });
            }
        }
        if $is_relayed {
            let mut events = $subscribe;
            tokio::spawn(async move {
                while let Some(event) = events.recv().await {
                    senders.retain(|sender| sender.send(event.clone()).is_ok());
                }
            });
        }
    }};
}

/// Counts a successful delivery, and returns its argument.
fn delivered(is_ok: bool) -> bool {
    DELIVERED.fetch_add(is_ok.into(), Ordering::Relaxed);
    is_ok
}

struct Subject {
    node: Node,
    cluster: ClusterHandle,
    lock: Option<LockGuard>,
    workers: Vec<Process>,
}

impl Subject {
    async fn handle(&mut self, request: &Term) -> Result<Term, Failure> {
        let Some([Term::Atom(verb), Term::Atom(kind), count]) = request.as_tuple() else {
            return Err(format!("invalid request: {request}").into());
        };
        let count = usize::try_from(count.as_integer().ok_or("invalid count")?)?;
        match (verb.as_str(), kind.as_str()) {
            ("query", "leader") => {
                let current = self.cluster.leader().current();
                let leader = current.as_ref().map_or("nil", |(node, _)| node.as_str());
                return Ok(Atom::new(leader)?.into());
            }
            ("query", "names") => return Ok(Term::from(self.cluster.registry().count() as u64)),
            ("query", "groups") => {
                return Ok(Term::from(self.cluster.groups().groups().len() as u64));
            }
            ("query", "delivered") => return Ok(Term::from(DELIVERED.load(Ordering::Relaxed))),
            ("lock", "held") => {
                return Ok(Term::from(
                    self.lock.as_ref().is_some_and(LockGuard::is_held),
                ));
            }
            ("lock", _) => self.lock = Some(self.cluster.locks().acquire("bench", None).await?),
            ("subscribe", feed) => self.subscribe(feed, count, false).await?,
            ("relay", feed) => self.subscribe(feed, count, true).await?,
            ("put", size) => self.put(size == "large", count).await?,
            ("broadcast", _) => {
                for number in 1..=count {
                    // A full queue only lowers the number of deliveries.
                    let _ = self.cluster.broadcast(number.to_string()).await;
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
            ("read", kind) => self.read(kind == "list", count).await,
            ("start", kind) => self.workers = self.start(kind, count).await?,
            ("stop", _) => self.workers.clear(),
            _ => return Err(format!("unknown request: {request}").into()),
        }
        Ok(Term::atom("ok"))
    }

    async fn subscribe(&self, feed: &str, count: usize, is_relayed: bool) -> Result<(), Failure> {
        let cluster = &self.cluster;
        let filter = || ServiceFilter::alive().tag("http");
        match feed {
            "keys" => fan_out!(cluster.kv().watch("flags/").await?, count, is_relayed),
            "services" => fan_out!(cluster.services().watch(filter()), count, is_relayed),
            "groups" => fan_out!(cluster.groups().subscribe().name("room"), count, is_relayed),
            "members" => fan_out!(cluster.subscribe(), count, is_relayed),
            // A Rust watch belongs to no process, so `one_watcher` is the same as `by_name`.
            "by_name" | "by_tag" | "one_watcher" => {
                for number in 1..=count as i64 {
                    let mut changes = cluster.services().watch(match feed {
                        "by_tag" => ServiceFilter::alive().tag(number),
                        _ => ServiceFilter::alive().name(number),
                    });
                    tokio::spawn(async move { while delivered(changes.recv().await.is_some()) {} });
                }
            }
            "name" => {
                for _ in 0..count {
                    let registry = cluster.registry();
                    tokio::spawn(async move {
                        delivered(registry.await_name((1, 1), PATIENT).await.is_ok())
                    });
                }
            }
            _ => return Err(format!("unknown subscription: {feed}").into()),
        }
        Ok(())
    }

    async fn put(&self, is_large: bool, count: usize) -> Result<(), Failure> {
        let mut writers = JoinSet::<Result<(), Failure>>::new();
        for first in 1..=WRITERS {
            let kv = self.cluster.kv().timeout(PATIENT);
            writers.spawn(async move {
                for key in (first..=count)
                    .step_by(WRITERS)
                    .map(|n| format!("flags/{n}"))
                {
                    if is_large {
                        let flags = (1..=4_000).map(|n| (format!("feature_{n}"), true));
                        kv.put(key, &BTreeMap::from_iter(flags)).await?;
                    } else {
                        kv.put(key, &true).await?;
                    }
                }
                Ok(())
            });
        }
        writers.join_all().await.into_iter().collect()
    }

    async fn read(&self, is_list: bool, count: usize) {
        let kv = self.cluster.kv().timeout(PATIENT);
        let mut readers = JoinSet::new();
        for _ in 0..count {
            let kv = kv.consistency(Consistency::Linearizable);
            readers.spawn(async move {
                delivered(match is_list {
                    true => kv.list("flags/").await.is_ok(),
                    false => kv.get_term("flags/1").await.is_ok(),
                })
            });
        }
        readers.join_all().await;
    }

    async fn start(&self, kind: &str, count: usize) -> Result<Vec<Process>, Failure> {
        let mut writers = JoinSet::<Result<_, Failure>>::new();
        for first in 1..=WRITERS {
            let (node, cluster, kind) = (self.node.clone(), self.cluster.clone(), kind.to_owned());
            writers.spawn(async move {
                let mut workers = Vec::new();
                for number in (first..=count).step_by(WRITERS) {
                    let worker = node.spawn_anonymous()?;
                    register(&cluster, &kind, number as i64, &worker).await?;
                    workers.push(worker);
                }
                Ok(workers)
            });
        }
        let mut workers = Vec::new();
        for started in writers.join_all().await {
            workers.extend(started?);
        }
        Ok(workers)
    }
}

async fn register(
    cluster: &ClusterHandle,
    kind: &str,
    number: i64,
    worker: &Process,
) -> Result<(), Failure> {
    let pid = worker.pid();
    match kind {
        "services" => {
            let options = ServiceOptions::new().tag("http");
            cluster.services().register("worker", pid, options).await?;
        }
        "devices" => {
            let options = ServiceOptions::new().tag(number);
            cluster.services().register(number, pid, options).await?;
        }
        "groups" => cluster.groups().join("room", pid).await?,
        "sockets" => {
            for group in 1..=10 {
                cluster.groups().join((group, number % 100), pid).await?;
            }
        }
        _ => {
            for name in 1..=5 {
                cluster.registry().register((number, name), pid).await?;
            }
        }
    }
    Ok(())
}
