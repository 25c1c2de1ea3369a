//! The Rust node for `bin/bench placement`. It handles the same requests as `on_nodes.exs`.

use std::time::Duration;

use serde::Deserialize;
use tiebeam_bench::memory::Memory;
use tiebeam_bench::voter::{Failure, Voter};
use tiebeam_node::placement::{ReleaseReason, RingHandler, Route, Standby, TaskMember};
use tiebeam_node::{Answer, ClusterChild, ClusterConfig, ClusterHandle, DynamicSupervisor};
use tiebeam_node::{GenServer, Node, Process, ReplyTo, Term, Token};

const TIMEOUT: Duration = Duration::from_secs(120);

struct Counter(i64);

impl GenServer for Counter {
    type Call = i64;
    type Cast = ();
    type Reply = i64;

    async fn handle_call(&mut self, add: i64, _: &ReplyTo, _: &Process) -> Answer<i64> {
        self.0 = large_future(self.0 + add).await;
        Answer::Reply(self.0)
    }

    fn state(&self) -> Term {
        self.0.into()
    }
}

struct Echo;

impl RingHandler for Echo {
    type Call = i64;
    type Reply = i64;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        large_future(0).await;
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {
        large_future(0).await;
    }

    async fn handle_call(&self, _: u32, _: Term, number: i64) -> i64 {
        large_future(number).await
    }
}

/// As large as the future of a handler that queries a database. Idle things must not hold it.
async fn large_future(number: i64) -> i64 {
    let buffer = [0_u8; 8 << 10];
    std::future::ready(()).await;
    number + i64::from(std::hint::black_box(&buffer)[0])
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Server,
    Child,
    Partition,
    Singleton,
    Eventual,
    Ring,
    Pool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    AwaitCluster,
    Memory,
    Start((Kind, u32)),
    Populate((Kind, u32)),
    CallAll((Kind, u32)),
    Stop,
}

struct Subject {
    node: Node,
    cluster: ClusterHandle,
    members: Vec<TaskMember>,
    standbys: Vec<Standby>,
}

impl Subject {
    async fn handle(&mut self, request: Request) -> Result<Term, Failure> {
        match request {
            Request::AwaitCluster => {
                _ = self
                    .cluster
                    .kv()
                    .timeout(TIMEOUT)
                    .put("ready", &true)
                    .await?
            }
            Request::Memory => {
                let memory = Memory::of(std::process::id()).map_err(|error| error.to_string())?;
                return Ok(((memory.anonymous * f64::from(1 << 20)) as i64).into());
            }
            Request::Start((Kind::Server, _)) => {}
            Request::Start((Kind::Child, _)) => self.members.push(self.supervisor().start()?),
            Request::Start((Kind::Partition, count)) => {
                self.members.push(self.cluster.ring(0, count).start(Echo)?);
            }
            Request::Start((kind, count)) => {
                (1..=count).try_for_each(|name| self.start(kind, name))?
            }
            Request::Populate((kind, count)) => {
                for id in 1..=count {
                    self.populate(kind, id).await?;
                }
            }
            Request::CallAll((kind, count)) => {
                for id in 1..=count {
                    self.call(kind, count, id).await?;
                }
            }
            Request::Stop => {
                let mut stops = tokio::task::JoinSet::new();
                for member in self.members.drain(..) {
                    stops.spawn(async move { member.drain().await });
                }
                for standby in self.standbys.drain(..) {
                    stops.spawn(async move { standby.stop().await });
                }
                stops.join_all().await;
            }
        }
        Ok(Term::atom("ok"))
    }

    fn supervisor(&self) -> DynamicSupervisor {
        let supervisor = self.cluster.dynamic_supervisor(0).timeout(TIMEOUT);
        supervisor.factory("counter", Counter).handoff("counter")
    }

    fn start(&mut self, kind: Kind, name: u32) -> Result<(), Failure> {
        let (cluster, singleton) = (&self.cluster, self.cluster.singleton(name));
        match kind {
            Kind::Ring => self.members.push(cluster.ring(name, 3).start(Echo)?),
            Kind::Pool => self
                .members
                .push(cluster.pool(name).replicas(2).start(|_| Counter(0))?),
            Kind::Eventual => self
                .standbys
                .push(singleton.eventual().start_server(|_| Counter(0))?),
            _ => self.standbys.push(singleton.start_server(|_| Counter(0))?),
        }
        Ok(())
    }

    async fn populate(&self, kind: Kind, id: u32) -> Result<(), Failure> {
        let node = &self.node;
        let pid = match kind {
            Kind::Server => node.start_anonymous_server(Counter(0)).await?,
            Kind::Child => {
                let child = ClusterChild::new("counter", &0);
                self.supervisor().start_child(id, child).await?
            }
            _ => return Ok(()),
        };
        node.call::<_, i64>(&pid, &1, TIMEOUT).await?;
        Ok(())
    }

    async fn call(&self, kind: Kind, count: u32, id: u32) -> Result<i64, Failure> {
        let cluster = &self.cluster;
        Ok(match kind {
            Kind::Server => 0,
            Kind::Child => self.supervisor().call(id, &1, TIMEOUT).await?,
            Kind::Partition => cluster.ring(0, count).call(id, &1, TIMEOUT).await?,
            Kind::Singleton => cluster.singleton(id).call(&1, TIMEOUT).await?,
            Kind::Eventual => cluster.singleton(id).eventual().call(&1, TIMEOUT).await?,
            Kind::Ring => cluster.ring(id, 3).call(id, &1, TIMEOUT).await?,
            Kind::Pool => cluster.pool(id).call(Route::Any, &1, TIMEOUT).await?,
        })
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let voter = Voter::start(ClusterConfig::lan()).await?;
    let mut subject = Subject {
        node: voter.node.clone(),
        cluster: voter.cluster.clone(),
        members: Vec::new(),
        standbys: Vec::new(),
    };
    voter
        .serve(async |request| subject.handle(request).await)
        .await
}
