//! The Rust node for `bin/bench raft`, which starts three of these or mixes them with BEAM nodes.
//!
//! The `bench` process handles the same requests as `subject.erl` on BEAM nodes.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tiebeam_bench::voter::{Failure, Voter};
use tiebeam_node::{
    Atom, Call, ClusterConfig, ClusterHandle, LeadershipError, Node, Pid, Signal, Singleton, Term,
};

/// As in `subject.erl`.
const SESSION: Duration = Duration::from_secs(1);
const COOLDOWN: Duration = Duration::from_millis(100);
const STEP_DOWN: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let mut voter = Voter::start(ClusterConfig::lan().session(SESSION)).await?;
    let subject = Subject {
        node: voter.node,
        cluster: voter.cluster,
    };
    while let Some(signal) = voter.bench.recv().await {
        // One task per call, so that a slow one does not block the others.
        if let Signal::Call(call) = signal {
            tokio::spawn(subject.clone().answer(call));
        }
    }
    Ok(())
}

#[derive(Clone)]
struct Subject {
    node: Node,
    cluster: ClusterHandle,
}

impl Subject {
    async fn answer(self, call: Call) {
        let reply = match self.done(call.request()).await {
            Ok(reply) => reply,
            Err(error) => Term::tuple([Term::atom("error"), Term::from(error.to_string())]),
        };
        // The caller may have timed out.
        let _ = call.reply_term(reply);
    }

    async fn done(&self, request: &Term) -> Result<Term, Failure> {
        let (tag, arguments) = match request {
            Term::Tuple(elements) => elements.split_first().ok_or("invalid request")?,
            tag => (tag, &[][..]),
        };
        let tag = tag.as_atom().ok_or("invalid request")?;
        match (tag.as_str(), arguments) {
            ("leader", []) => {
                let current = self.cluster.leader().current();
                return Ok(node_term(current.as_ref().map(|(node, _)| node.as_str())));
            }
            ("active", []) => {
                let active = self.singleton().active();
                return Ok(node_term(active.as_ref().map(|on| on.pid.node.as_str())));
            }
            ("write", []) => drop(self.write("key").await?),
            ("lead", [to]) => {
                let to = to.as_atom().map(|to| to.as_str());
                self.cluster.leader().step_down(to).await?;
            }
            ("stand_by", [Term::Pid(watcher)]) => self.stand_by(watcher)?,
            ("step_down", []) => {
                if !self.singleton().step_down(STEP_DOWN).await? {
                    return Err("no active node".into());
                }
            }
            ("writes", [clients, milliseconds]) => {
                let number = |term: &Term| term.as_integer().and_then(|n| u64::try_from(n).ok());
                let clients = number(clients).ok_or("invalid client count")?;
                let milliseconds = number(milliseconds).ok_or("invalid duration")?;
                return self.writes(clients, milliseconds).await;
            }
            _ => return Err(format!("unknown request: {request}").into()),
        }
        Ok(Term::atom("ok"))
    }

    async fn write(&self, key: &str) -> Result<u64, LeadershipError> {
        self.cluster.kv().put(key, "sixteen letters!").await
    }

    fn singleton(&self) -> Singleton {
        self.cluster.singleton("bench").cooldown(COOLDOWN)
    }

    /// Sends `watcher` a timestamped message whenever this node becomes active.
    fn stand_by(&self, watcher: &Pid) -> Result<(), LeadershipError> {
        let (node, watcher) = (self.node.clone(), watcher.clone());
        let on_active = move |_token| {
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            let micros = now.map_or(0, |since| since.as_micros() as u64);
            let message = [
                Term::atom("active"),
                node_term(Some(node.name().as_str())),
                Term::from(micros),
            ];
            let told = node.send(&watcher, Term::tuple(message));
            async move { told.map_err(|error| Term::from(error.to_string())) }
        };
        self.singleton().start(on_active, |_reason| async {})?;
        Ok(())
    }

    /// Runs closed-loop writers on this node. Returns the latency of each acknowledged write, in
    /// microseconds.
    async fn writes(&self, clients: u64, milliseconds: u64) -> Result<Term, Failure> {
        let until = Instant::now() + Duration::from_millis(milliseconds);
        let client = |number| {
            let subject = self.clone();
            tokio::spawn(async move {
                let (key, mut times) = (format!("key {number}"), Vec::new());
                while Instant::now() < until {
                    let began = Instant::now();
                    // Retry until acknowledged. The harness enforces a timeout.
                    while subject.write(&key).await.is_err() {}
                    times.push(Term::from(began.elapsed().as_micros() as u64));
                }
                times
            })
        };
        let clients: Vec<_> = (0..clients).map(client).collect();
        let mut times = Vec::new();
        for client in clients {
            times.extend(client.await?);
        }
        Ok(Term::list(times))
    }
}

fn node_term(node: Option<&str>) -> Term {
    let name = node.and_then(|node| Atom::new(node).ok());
    name.map_or_else(|| Term::atom("nil"), Term::from)
}
