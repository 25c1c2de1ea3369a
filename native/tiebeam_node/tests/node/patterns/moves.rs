//! State handoff and calls to children during slow starts, failures and moves.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use tiebeam_node::{
    Answer, CallError, ChildError, ClusterChild, ClusterChildError, DynamicSupervisor, Flow,
    GenServer, Process, ReplyTo, Restart, Route,
};
use tokio::sync::Semaphore;
use tracing::Level;

use super::*;

/// Fault injection for one node.
struct Host {
    is_faulty: AtomicBool,
    is_slow: AtomicBool,
    starts: AtomicUsize,
    /// Slow starts and blocked counters wait for this to close.
    blocked: Semaphore,
}

/// A counter that hands off its count.
struct Counter(u32, Arc<Host>);

impl GenServer for Counter {
    type Call = String;
    type Cast = String;
    type Reply = u32;

    async fn init(&mut self, _: &Process) -> Result<(), Term> {
        let is_slow = self.1.is_slow.load(SeqCst);
        self.1.starts.fetch_add(1, SeqCst);
        if is_slow {
            let _ = self.1.blocked.acquire().await;
        }
        match self.1.is_faulty.load(SeqCst) {
            true => Err(Term::atom("no_database")),
            false => Ok(()),
        }
    }

    async fn handle_call(&mut self, request: String, from: &ReplyTo, _: &Process) -> Answer<u32> {
        match request.as_str() {
            "up" => self.0 += 1,
            "stop" => return Answer::Stop(Term::atom("normal")),
            "later" => {
                let (from, host) = (from.clone(), Arc::clone(&self.1));
                tokio::spawn(async move {
                    let _ = host.blocked.acquire().await;
                    from.reply(&7)
                });
                self.0 += 1;
                return Answer::Later;
            }
            _ => {}
        }
        Answer::Reply(self.0)
    }

    /// Blocks, and then stops as if idle.
    async fn handle_cast(&mut self, _: String, _: &Process) -> Flow {
        let _ = self.1.blocked.acquire().await;
        Flow::Stop(Term::atom("normal"))
    }

    fn state(&self) -> Term {
        Term::from(self.0)
    }
}

fn host() -> Arc<Host> {
    Arc::new(Host {
        is_faulty: AtomicBool::new(false),
        is_slow: AtomicBool::new(false),
        starts: AtomicUsize::new(0),
        blocked: Semaphore::new(0),
    })
}

fn counters(cluster: &ClusterHandle, name: &str) -> (DynamicSupervisor, Arc<Host>) {
    let host = host();
    let child_host = Arc::clone(&host);
    let counters = cluster
        .dynamic_supervisor(name)
        .ring(|ring| ring.settle(Duration::from_millis(20)))
        .factory("counter", move |n| Counter(n, Arc::clone(&child_host)))
        .handoff("counter");
    (counters.on_demand(counter()), host)
}

fn counter() -> ClusterChild {
    ClusterChild::new("counter", &0).restart(Restart::Transient)
}

async fn call(counters: &DynamicSupervisor, id: u32, request: &str) -> u32 {
    counters.call(id, request, DEADLINE).await.unwrap()
}

async fn await_starts(host: &Host, count: usize) {
    let reached = || (host.starts.load(SeqCst) >= count).then_some(());
    eventually("the starts", reached).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn deploy_handles_every_call_once() {
    let fixture = Fixture::start().await;
    let all: Vec<_> = (fixture.clusters.iter().map(|at| counters(at, "n").0)).collect();
    let members: Vec<_> = all.iter().map(|at| at.start().unwrap()).collect();
    let done = Arc::new(AtomicBool::new(false));
    let callers = (0..20).map(|id| {
        let (counters, done) = (all[id as usize % 3].clone(), Arc::clone(&done));
        tokio::spawn(async move {
            for count in (1..).take_while(|_| !done.load(SeqCst)) {
                assert_eq!(call(&counters, id, "up").await, count);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
    });
    let callers: Vec<_> = callers.collect();
    let ring = fixture.clusters[0].ring("n", 256);
    for (at, member) in members.iter().enumerate() {
        let has_share = || (ring.owned_by(NAMES[at]).len() >= 85).then_some(());
        eventually("its share", has_share).await;
        with_deadline("the drain", member.drain()).await;
        all[at].start().unwrap();
    }
    done.store(true, SeqCst);
    for caller in callers {
        with_deadline("the caller", caller).await.unwrap();
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn failing_node_hands_off_children_with_state() {
    crate::logs::capture();
    let fixture = Fixture::start().await;
    let (healthy, _) = counters(&fixture.clusters[0], "on_a_sick_node");
    healthy.start().unwrap();
    for id in 0..20 {
        assert_eq!(call(&healthy, id, "up").await, 1);
    }
    let (faulty, host) = counters(&fixture.clusters[1], "on_a_sick_node");
    host.is_faulty.store(true, SeqCst);
    faulty.restarts(0, DEADLINE).start().unwrap();
    await_starts(&host, 1).await;
    for id in 0..20 {
        assert_eq!(call(&healthy, id, "get").await, 1);
    }
    eventually("the batched warning", || {
        let warnings = crate::logs::containing(Level::WARN, "on_a_sick_node");
        warnings
            .into_iter()
            .find(|text| text.contains("no_database"))
    })
    .await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_failed_starts_and_receiver_loss() {
    let (node, cluster) = single_node().await;
    let (counters, host) = counters(&cluster, "n");
    let member = counters.start().unwrap();
    assert_eq!(call(&counters, 1, "up").await, 1);
    member.drain().await;
    host.is_faulty.store(true, SeqCst);
    let member = counters.ring(|ring| ring.rejoin(false)).start().unwrap();
    await_starts(&host, 3).await;
    node.send_exit(member.pid(), Term::atom("kill"));
    node.wait_for_exit(member.pid()).await;
    // The first host stays faulty. A killed member's partitions run until its task is cancelled,
    // and a start that succeeded there would consume the state.
    let (healthy, _) = self::counters(&cluster, "n");
    eventually("another member", || healthy.start().ok()).await;
    assert_eq!(call(&healthy, 1, "get").await, 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_starts_are_bounded_and_nonblocking() {
    let (node, cluster) = single_node().await;
    let (counters, host) = counters(&cluster, "n");
    let member = counters.start().unwrap();
    let ring = cluster.ring("n", 256);
    let ids = (0..).filter(|id: &u32| ring.partition_for(*id) == 0);
    let ids: Vec<u32> = ids.take(18).collect();
    for id in &ids[1..] {
        counters.start_child(*id, counter()).await.unwrap();
    }
    member.drain().await;
    host.is_slow.store(true, SeqCst);
    counters.start().unwrap();
    await_starts(&host, 17 + 16).await;
    host.is_slow.store(false, SeqCst);

    assert_eq!(call(&counters, ids[0], "up").await, 1);
    assert_eq!(host.starts.load(SeqCst), 17 + 16 + 1);
    let mut calls = tokio::task::JoinSet::new();
    for id in ids[1..].iter().copied() {
        let counters = counters.clone();
        calls.spawn(async move { call(&counters, id, "up").await });
    }
    with_deadline("the queued child", calls.join_next()).await;
    host.blocked.close();
    assert_eq!(calls.join_all().await, [1; 16]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_unhandled_calls_are_retried() {
    let (node, cluster) = single_node().await;
    let (counters, host) = counters(&cluster, "n");
    counters.start().unwrap();
    assert_eq!(call(&counters, 1, "up").await, 1);
    let pid = counters.whereis(1).unwrap();
    counters.cast(1, "idle", DEADLINE).await.unwrap();
    let unblock = async {
        eventually("the call", || node.mailbox_len(&pid).filter(|n| *n > 0)).await;
        host.blocked.close();
    };
    assert_eq!(tokio::join!(call(&counters, 1, "up"), unblock).0, 1);

    let stopped = counters.call::<_, u32>(1, "stop", DEADLINE).await;
    assert!(matches!(
        stopped,
        Err(ClusterChildError::Call(CallError::Exit(_)))
    ));
    assert_eq!(host.starts.load(SeqCst), 2);

    let plain = cluster.dynamic_supervisor("n");
    let unknown = plain.cast(2, "idle", DEADLINE).await;
    assert!(matches!(
        unknown,
        Err(ClusterChildError::Child(ChildError::NotFound))
    ));
    let missing = cluster.dynamic_supervisor("nobody");
    let late = missing.cast(2, "idle", Duration::from_millis(10)).await;
    assert!(
        matches!(late, Err(ClusterChildError::Unavailable)),
        "{late:?}"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_waits_for_deferred_replies() {
    let (node, cluster) = single_node().await;
    let (counters, host) = counters(&cluster, "n");
    let member = counters.start().unwrap();
    let drain = async {
        while call(&counters, 1, "get").await == 0 {}
        let unblock = async {
            // The other partitions are released, so this one's release has started.
            let is_last = || (cluster.ring("n", 256).owned().len() <= 1).then_some(());
            eventually("the release", is_last).await;
            host.blocked.close();
        };
        tokio::join!(member.drain(), unblock);
    };
    assert_eq!(tokio::join!(call(&counters, 1, "later"), drain).0, 7);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_pool_call_moves_to_next_worker() {
    let (node, cluster) = single_node().await;
    let (pool, host) = (cluster.pool("p"), host());
    let worker_host = Arc::clone(&host);
    pool.start(move |_| Counter(0, Arc::clone(&worker_host)))
        .unwrap();
    let pid = eventually("the worker", || pool.workers().pop()).await;
    node.cast(&pid, "idle").unwrap();
    eventually("the cast", || node.mailbox_len(&pid).filter(|n| *n == 0)).await;
    let unblock = async {
        eventually("the call", || node.mailbox_len(&pid).filter(|n| *n > 0)).await;
        host.blocked.close();
    };
    let (reply, ()) = tokio::join!(pool.call::<_, u32>(Route::Any, "up", DEADLINE), unblock);
    assert_eq!(reply.unwrap(), 1);
    node.stop().await;
}
