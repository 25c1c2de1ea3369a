//! Offers each exclusive feature with its default options. `Support.Parity.Exclusive` is the same in
//! Elixir, and documents the log.

use std::collections::HashMap;
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, SystemTime};

use tiebeam_node::prelude::*;
use tiebeam_node::{ReleaseReason, RingHandler, Token};
use tokio::task::JoinSet;
use tokio::time::sleep;

const STEP: Duration = Duration::from_millis(20);

/// A feature, and the pid of its holder, or else its token.
type Holder = (&'static str, Term);

/// The times of each holder's first and last step.
static LOG: LazyLock<Mutex<HashMap<Holder, (u64, u64)>>> = LazyLock::new(Mutex::default);

fn record(feature: &'static str, holder: impl Into<Term>) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    let mut log = LOG.lock().unwrap();
    log.entry((feature, holder.into())).or_insert((now, now)).1 = now;
}

async fn work(feature: &'static str, holder: Term) {
    loop {
        record(feature, holder.clone());
        sleep(STEP).await;
    }
}

struct Worker {
    feature: &'static str,
    /// The tasks end with the server.
    tasks: JoinSet<()>,
}

impl Worker {
    fn new(feature: &'static str) -> Self {
        let tasks = JoinSet::new();
        Self { feature, tasks }
    }
}

impl GenServer for Worker {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, me: &Process) -> Result<(), Term> {
        if self.feature == "supervisor" {
            self.tasks.spawn(work("helper", me.pid().into()));
        }
        me.node().send(me.pid(), Term::atom("work")).or_exit()
    }

    async fn handle_info(&mut self, _: Signal, me: &Process) -> Flow {
        record(self.feature, me.pid());
        let (node, pid) = (me.node().clone(), me.pid().clone());
        tokio::spawn(async move {
            sleep(STEP).await;
            node.send(&pid, Term::atom("work"))
        });
        Flow::Continue
    }

    fn state(&self) -> Term {
        Term::atom(self.feature)
    }
}

#[derive(Default)]
struct Partition(AtomicU64);

impl RingHandler for Partition {
    type Call = Term;
    type Reply = u32;

    async fn on_own(&self, _: u32, token: Token) -> Result<(), Term> {
        self.0.store(token.0, Ordering::Relaxed);
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, _: Term) -> u32 {
        record("ring", self.0.load(Ordering::Relaxed));
        0
    }
}

/// Starts the features, and returns the child that has the strong name.
pub(crate) fn start(app: &Application) -> Result<ChildSpec, Box<dyn Error>> {
    let cluster = app.cluster()?;
    let module = "Elixir.Support.Parity.Exclusive";
    app.node().export(module, "log", 0, |_| async {
        let log = LOG.lock().unwrap();
        let row = |((feature, holder), (first, last)): (&Holder, &(u64, u64))| {
            (Atom::of(feature), holder.clone(), *first, *last)
        };
        Ok(log.iter().map(row).collect::<Vec<_>>())
    });

    let singleton = cluster.singleton("singleton");
    singleton.start_server(|_| Worker::new("singleton"))?;
    let pool = cluster.pool("pool").replicas(1);
    pool.start(|_| Worker::new("pool"))?;
    let supervisor = cluster.dynamic_supervisor("supervisor");
    let supervisor = supervisor.factory("worker", |_: Term| Worker::new("supervisor"));
    supervisor.handoff("worker").start()?;

    let ring = cluster.ring("ring", 1);
    ring.start(Partition::default())?;
    tokio::spawn(async move {
        loop {
            let _ = ring.call::<_, u32>(1, &Atom::of("work"), STEP * 25).await;
            sleep(STEP).await;
        }
    });

    let locks = cluster.locks();
    tokio::spawn(async move {
        loop {
            let _ = (locks.with("lock", None, |token| work("lock", token.0.into()))).await;
            sleep(STEP).await;
        }
    });

    let named = ChildSpec::server("name", || Worker::new("name"));
    Ok(named.registered_strong(&cluster.registry().strong(), "name"))
}
