//! Participants and replicas that fail, and restart with backoff.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use serde::{Deserialize, Serialize};
use tiebeam_node::{
    Answer, ClusterChild, ClusterPool, GenServer, HealthError, Process, ReleaseReason, ReplyTo,
    RingHandler, Route, StateMachine,
};

use super::*;

struct Echo;

impl GenServer for Echo {
    type Call = u32;
    type Cast = ();
    type Reply = u32;

    async fn handle_call(&mut self, number: u32, _: &ReplyTo, _: &Process) -> Answer<u32> {
        Answer::Reply(number)
    }
}

/// Owns partitions while its database is up.
struct Database(Arc<AtomicBool>);

impl RingHandler for Database {
    type Call = ();
    type Reply = ();

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        self.0.load(SeqCst).then_some(()).ok_or("refused".into())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, (): ()) {}
}

fn down(cluster: &ClusterHandle) -> Option<String> {
    match cluster.check_health() {
        Err(HealthError::WorkDown(names)) => Some(names.to_string()),
        _ => None,
    }
}

/// Waits until the health check names work that `is_expected`. An outage ends with a timer, so the
/// clock advances only by one step per poll, however long the machine takes.
async fn outage(cluster: &ClusterHandle, is_expected: impl Fn(&String) -> bool) -> String {
    let (start, step) = (std::time::Instant::now(), Duration::from_millis(5));
    tokio::time::pause();
    loop {
        if let Some(names) = down(cluster).filter(&is_expected) {
            tokio::time::resume();
            return names;
        }
        assert!(start.elapsed() < DEADLINE, "no outage");
        std::thread::sleep(step);
        tokio::time::advance(step).await;
    }
}

async fn assert_down(cluster: &ClusterHandle, names: &str) {
    assert_eq!(outage(cluster, |_| true).await, names);
}

async fn recovered(cluster: &ClusterHandle) {
    eventually("the recovery", || cluster.check_health().ok()).await;
}

async fn exit_worker(node: &Node, pool: &ClusterPool, reason: &'static str) -> tiebeam_node::Pid {
    pool.call::<_, u32>(Route::Any, &1, DEADLINE).await.unwrap();
    let worker = pool.workers().remove(0);
    node.send_exit(&worker, Term::atom(reason));
    worker
}

#[tokio::test]
async fn pool_outlasts_its_restart_limit_without_a_handle() {
    for reason in ["kill", "shutdown"] {
        let (node, cluster) = single_node().await;
        let pool = cluster.pool("echo").restarts(0, DEADLINE);
        pool.start(|_| Echo).unwrap();
        let first = exit_worker(&node, &pool, reason).await;
        if reason == "kill" {
            assert_down(&cluster, r#"pool <<"echo">>"#).await;
        }
        eventually("a new worker", || {
            (pool.workers().into_iter()).find(|pid| *pid != first)
        })
        .await;
        let reply: u32 = pool.call(Route::Any, &7, DEADLINE).await.unwrap();
        assert_eq!(reply, 7);
        recovered(&cluster).await;
        node.stop().await;
    }
}

#[tokio::test]
async fn ring_serves_after_an_outage_and_then_drains() {
    let (node, cluster) = single_node().await;
    let (ring, is_up) = (cluster.ring("users", 8), Arc::default());
    let member = ring.start(Database(Arc::clone(&is_up))).unwrap();
    assert_down(&cluster, r#"ring <<"users">>"#).await;
    is_up.store(true, SeqCst);
    ring.call::<_, ()>("ada", &(), DEADLINE).await.unwrap();
    recovered(&cluster).await;
    assert!(node.is_process_alive(member.pid()));
    with_deadline("the drain", member.drain()).await;
    assert_eq!(ring.operator().participants(), []);
    node.stop().await;
}

#[tokio::test]
async fn killed_singleton_and_supervisor_rejoin() {
    let (node, cluster) = single_node().await;
    let standby = cluster
        .singleton("one")
        .start(|_| pending(), |_| async {})
        .unwrap();
    let supervisor = cluster
        .dynamic_supervisor("echoes")
        .factory("echo", |(): ()| Echo);
    let member = supervisor.start().unwrap();
    let child = supervisor
        .start_child(0, ClusterChild::new("echo", &()))
        .await
        .unwrap();
    let first = standby.wait_until_active().await;

    for pid in [standby.pid(), member.pid()] {
        node.send_exit(pid, Term::atom("kill"));
    }
    let names = [r#"singleton <<"one">>"#, r#"supervisor <<"echoes">>"#];
    let has_both = |down: &String| names.iter().all(|name| down.contains(name));
    outage(&cluster, has_both).await;
    eventually("a new token", || {
        (standby.is_active() > first).then_some(())
    })
    .await;
    eventually("a new child", || {
        supervisor.whereis(0).filter(|pid| *pid != child)
    })
    .await;
    recovered(&cluster).await;
    with_deadline("the stop", standby.stop()).await;
    assert_eq!(standby.wait_until_active().await, None);
    node.stop().await;
}

#[derive(Default, Serialize, Deserialize)]
struct Sum(u32);

impl StateMachine for Sum {
    type Command = u32;
    type Reply = u32;

    fn handle_command(&mut self, number: u32) -> u32 {
        static HAS_FAILED: AtomicBool = AtomicBool::new(false);
        assert!(HAS_FAILED.swap(true, SeqCst), "on purpose");
        self.0 += number;
        self.0
    }
}

#[tokio::test]
async fn state_machine_replays_its_log() {
    let (node, cluster) = single_node().await;
    let machine = cluster.machine("sum").process("sum").start(Sum::default);
    let machine = machine.unwrap().timeout(DEADLINE);
    machine.command(&1).await.unwrap_err();
    assert_eq!(machine.command(&2).await.unwrap(), 2);

    node.send_exit(machine.pid(), Term::atom("kill"));
    testing::eventually("the failed check", async || cluster.check_health().is_err()).await;
    recovered(&cluster).await;
    assert_eq!(machine.command(&2).await.unwrap(), 4);
    assert_eq!(node.whereis("sum").as_ref(), Some(machine.pid()));
    node.stop().await;
}

#[tokio::test]
async fn drain_or_opt_out_frees_a_failed_pool_for_good() {
    for rejoins in [true, false] {
        let (node, cluster) = single_node().await;
        let pool = cluster.pool("echo").restarts(0, DEADLINE).rejoin(rejoins);
        let (freed, in_use) = watch::channel(());
        let worker = move |_| {
            let _captured = &in_use;
            Echo
        };
        let member = pool.start(worker).unwrap();
        exit_worker(&node, &pool, "kill").await;
        if rejoins {
            assert_down(&cluster, r#"pool <<"echo">>"#).await;
            with_deadline("the drain", member.drain()).await;
        }
        with_deadline("the drop of the factory", freed.closed()).await;
        recovered(&cluster).await;
        node.stop().await;
    }
}
