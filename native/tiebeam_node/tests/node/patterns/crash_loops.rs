//! Work that keeps failing, in the checks and metrics of its own node and of the others.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use serde::Deserialize;
use tiebeam_node::{
    Answer, Flow, GenServer, HealthError, Process, ReleaseReason, ReplyTo, RingHandler, Signal,
};

use super::*;

const COOLDOWN: Duration = Duration::from_millis(10);

/// Fails to start until it is repaired.
#[derive(Clone, Default)]
struct Flaky(Arc<AtomicBool>);

impl Flaky {
    fn connect(&self) -> Result<(), Term> {
        self.0.load(SeqCst).then_some(()).ok_or("secret".into())
    }
}

impl GenServer for Flaky {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, _: &Process) -> Result<(), Term> {
        self.connect()
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }
}

impl RingHandler for Flaky {
    type Call = ();
    type Reply = ();

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        self.connect()
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, (): ()) {}
}

#[derive(Deserialize)]
struct Listed {
    reason: String,
    failures: u32,
}

async fn await_count(cluster: &ClusterHandle, count: usize) {
    let line = format!("\ntiebeam_failing_work {count}.0\n");
    eventually(&line, || cluster.prometheus().contains(&line).then_some(())).await;
}

/// The work runs on the first node only.
async fn assert_reported(fixture: &Fixture, count: usize) {
    let (own, other) = (&fixture.clusters[0], &fixture.clusters[1]);
    await_count(other, count).await;
    for (_, entry) in other.registry().scope("tiebeam_failing").entries() {
        let listed: Listed = entry.meta().unwrap();
        assert!(listed.reason.contains("secret"), "{}", listed.reason);
        assert!(listed.failures >= 3);
    }
    assert!(other.prometheus().contains("\ntiebeam_failing_children 0"));
    let error = own.check_health().unwrap_err();
    assert!(matches!(error, HealthError::WorkDown(_)), "{error}");
    assert!(!error.to_string().contains("secret"));
    assert_eq!(own.check_serving(), Ok(()));
    eventually("readiness", || own.check_ready().ok()).await;
    assert_eq!(other.check_health(), Ok(()));
}

async fn assert_cleared(fixture: &Fixture) {
    await_count(&fixture.clusters[1], 0).await;
    eventually("the recovery", || fixture.clusters[0].check_health().ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_starts_are_reported_until_one_succeeds() {
    let (fixture, flaky) = (Fixture::start().await, Flaky::default());
    let cluster = &fixture.clusters[0];
    let (server, worker) = (flaky.clone(), flaky.clone());
    let singleton = cluster.singleton("server").cooldown(COOLDOWN);
    let _standby = singleton.start_server(move |_| server.clone()).unwrap();
    cluster.pool("pool").start(move |_| worker.clone()).unwrap();
    cluster.ring("ring", 1).start(flaky.clone()).unwrap();
    assert_reported(&fixture, 3).await;
    flaky.0.store(true, SeqCst);
    assert_cleared(&fixture).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crashes_are_reported_until_the_work_runs_or_is_stopped() {
    let (fixture, flaky) = (Fixture::start().await, Flaky::default());
    let cluster = &fixture.clusters[0];
    let start = |singleton: tiebeam_node::Singleton| {
        let flaky = flaky.clone();
        let work = move |_| {
            let flaky = flaky.clone();
            async move {
                tokio::time::sleep(COOLDOWN).await;
                flaky.connect()
            }
        };
        let singleton = singleton.cooldown(COOLDOWN);
        singleton.start(work, |_| async {}).unwrap()
    };
    let strong = start(cluster.singleton("strong"));
    let _eventual = start(cluster.singleton("eventual").eventual());
    assert_reported(&fixture, 2).await;
    with_deadline("the stop", strong.stop()).await;
    await_count(&fixture.clusters[1], 1).await;
    flaky.0.store(true, SeqCst);
    assert_cleared(&fixture).await;
    fixture.stop().await;
}

/// Exits with this reason right after each start, usually before it has joined its group.
struct Exiting(Term);

impl GenServer for Exiting {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        process
            .send(process.pid().clone(), Term::atom("connect"))
            .unwrap();
        Ok(())
    }

    async fn handle_info(&mut self, _: Signal, _: &Process) -> Flow {
        Flow::Stop(self.0.clone())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_that_crash_at_once_are_reported_with_their_reason() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.clusters[0];
    let crashing = || Exiting("secret".into());
    let members = [cluster.pool("all"), cluster.pool("one").replicas(1)]
        .map(|pool| pool.start(move |_| crashing()).unwrap());
    let singletons = [cluster.singleton("a"), cluster.singleton("b").eventual()];
    let standbys = singletons.map(|singleton| {
        let singleton = singleton.cooldown(COOLDOWN);
        singleton.start_server(move |_| crashing()).unwrap()
    });
    assert_reported(&fixture, 4).await;
    for member in members {
        with_deadline("the drain", member.drain()).await;
    }
    for standby in standbys {
        with_deadline("the stop", standby.stop()).await;
    }
    assert_cleared(&fixture).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_that_finishes_at_once_is_not_failing() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.clusters[0];
    let (sender, mut runs) = tokio::sync::mpsc::unbounded_channel();
    let server = move |_| {
        let _ = sender.send(());
        Exiting(Term::atom("normal"))
    };
    let singleton = cluster.singleton("job").cooldown(COOLDOWN);
    let standby = singleton.start_server(server).unwrap();
    for _ in 0..10 {
        with_deadline("a run", runs.recv()).await.unwrap();
        assert_eq!(cluster.check_health(), Ok(()));
    }
    with_deadline("the stop", standby.stop()).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deliberate_exits_are_not_failures() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.clusters[0];
    let shutdown = Term::atom("shutdown");
    let done = Term::tuple([shutdown.clone(), Term::atom("done")]);
    for reason in [Term::atom("normal"), shutdown, done] {
        let (sender, mut runs) = tokio::sync::mpsc::unbounded_channel();
        let work = move |_| {
            let _ = sender.send(());
            std::future::ready(Err::<(), _>(reason.clone()))
        };
        let singleton = cluster.singleton("job").cooldown(COOLDOWN);
        let standby = singleton.start(work, |_| async {}).unwrap();
        for _ in 0..5 {
            with_deadline("a run", runs.recv()).await.unwrap();
        }
        assert_eq!(cluster.check_health(), Ok(()));
        with_deadline("the stop", standby.stop()).await;
    }
    fixture.stop().await;
}
