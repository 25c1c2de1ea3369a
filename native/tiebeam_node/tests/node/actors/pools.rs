//! Worker pools: load balancing, overload and worker exits.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tiebeam_node::{
    Balance, CallError, ChildSpec, ClusterConfig, PoolError, PoolSettings, Strategy, Supervisor,
    WorkerPool,
};
use tokio::sync::Semaphore;

use super::*;

/// Blocks workers until released, and counts the arrivals.
struct Gate {
    permits: Semaphore,
    waiting: AtomicUsize,
}

impl Gate {
    async fn pass(&self) {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        self.permits.acquire().await.unwrap().forget();
    }

    /// Waits until `count` requests have reached the gate.
    async fn reached(&self, count: usize) {
        let reached = || (self.waiting.load(Ordering::SeqCst) == count).then_some(());
        eventually("workers are at work", reached).await;
    }
}

/// Replies with its pid. A `wait` request blocks on the gate first.
struct Worker(Arc<Gate>);

#[derive(Serialize, Deserialize, Debug, Clone, Copy)]
#[serde(rename_all = "snake_case")]
enum Ask {
    Who,
    Wait,
}

impl GenServer for Worker {
    type Call = Ask;
    type Cast = Ask;
    type Reply = Pid;

    async fn handle_call(&mut self, request: Ask, _: &ReplyTo, process: &Process) -> Answer<Pid> {
        self.wait(request).await;
        Answer::Reply(process.pid().clone())
    }

    async fn handle_cast(&mut self, request: Ask, _: &Process) -> Flow {
        self.wait(request).await;
        Flow::Continue
    }
}

impl Worker {
    async fn wait(&self, request: Ask) {
        if let Ask::Wait = request {
            self.0.pass().await;
        }
    }
}

fn pool(settings: PoolSettings) -> (WorkerPool, Arc<Gate>) {
    let gate = Arc::new(Gate {
        permits: Semaphore::new(0),
        waiting: AtomicUsize::new(0),
    });
    let worker = {
        let gate = Arc::clone(&gate);
        move || Worker(Arc::clone(&gate))
    };
    (WorkerPool::new(settings, worker), gate)
}

async fn worker_pid(pool: &WorkerPool) -> Pid {
    pool.call(&Ask::Who, DEADLINE).await.unwrap()
}

/// Spawns a call that blocks on the gate.
fn spawn_blocked_call(pool: &WorkerPool) -> tokio::task::JoinHandle<Result<Pid, PoolError>> {
    let pool = pool.clone();
    tokio::spawn(async move { pool.call(&Ask::Wait, DEADLINE).await })
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_spread_across_workers() {
    let node = start_node("spread", &[]).await;
    for balance in [Balance::RoundRobin, Balance::Random, Balance::LeastLoaded] {
        let (pool, _) = pool(PoolSettings::new(4).balance(balance));
        let supervisor = pool.start(&node).await.unwrap();
        let mut counts: HashMap<Pid, usize> = HashMap::new();
        for _ in 0..400 {
            *counts.entry(worker_pid(&pool).await).or_default() += 1;
        }
        assert_eq!(counts.len(), 4);
        let mut workers = pool.workers();
        workers.sort();
        let mut seen: Vec<_> = counts.keys().cloned().collect();
        seen.sort();
        assert_eq!(workers, seen);
        match balance {
            Balance::RoundRobin => assert!(counts.values().all(|count| *count == 100)),
            // The mean is 100 and the standard deviation 9, so fewer than 30 has a probability of
            // 10^-14.
            Balance::Random | Balance::LeastLoaded => {
                assert!(counts.values().all(|count| *count > 30), "{counts:?}");
            }
        }
        supervisor.stop().await;
        assert_eq!(pool.workers(), []);
        let down = pool.call::<_, Pid>(&Ask::Who, DEADLINE).await;
        assert!(matches!(down, Err(PoolError::Down)), "{down:?}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn least_loaded_picks_idle_worker() {
    let node = start_node("least", &[]).await;
    let (pool, gate) = pool(PoolSettings::new(3).balance(Balance::LeastLoaded));
    pool.start(&node).await.unwrap();
    let mut busy = Vec::new();
    for count in 1..=2 {
        busy.push(spawn_blocked_call(&pool));
        gate.reached(count).await;
    }
    let idle = worker_pid(&pool).await;
    for _ in 0..20 {
        assert_eq!(worker_pid(&pool).await, idle);
    }
    gate.permits.add_permits(2);
    for call in busy {
        assert_ne!(call.await.unwrap().unwrap(), idle);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_pool_rejects_immediately() {
    let node = start_node("full", &[]).await;
    let (pool, gate) = pool(PoolSettings::new(2).queue(3).named("pool"));
    pool.start(&node).await.unwrap();
    let mut calls = vec![spawn_blocked_call(&pool), spawn_blocked_call(&pool)];
    gate.reached(2).await;
    // From here on, no worker reads its mailbox.
    calls.extend((0..6).map(|_| spawn_blocked_call(&pool)));
    let workers = pool.workers();
    eventually("six requests wait", || {
        let waiting = workers.iter().filter_map(|pid| node.mailbox_len(pid));
        (waiting.sum::<usize>() == 6).then_some(())
    })
    .await;
    assert_eq!(pool.member(2), Some(workers[1].clone()));
    assert_eq!((pool.member(0), pool.member(3)), (None, None));
    let busy = pool.call::<_, Pid>(&Ask::Who, DEADLINE).await;
    let Err(
        error @ PoolError::Busy {
            workers: 2,
            queue: 3,
        },
    ) = busy
    else {
        panic!("{busy:?}");
    };
    assert_eq!(
        error.to_string(),
        "all 2 workers are busy, with 3 requests queued for each; try again later"
    );
    assert!(matches!(pool.cast(&Ask::Who), Err(PoolError::Busy { .. })));
    let reply = node.call_term("pool", term("who"), DEADLINE).await;
    assert_eq!(exit_reason(reply), term("busy"));

    gate.permits.add_permits(8);
    for call in calls {
        call.await.unwrap().unwrap();
    }
    worker_pid(&pool).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_worker_rejoins_pool() {
    let node = start_node("rejoin", &[]).await;
    let (pool, gate) = pool(PoolSettings::new(2).named("pool"));
    let tree = ChildSpec::supervisor("pool", pool.supervisor());
    let supervisor = Supervisor::new(Strategy::OneForOne).child(tree);
    let supervisor = supervisor.start(&node).await.unwrap();
    let before = pool.workers();
    let waiting = spawn_blocked_call(&pool);
    gate.reached(1).await;
    for pid in &before {
        node.send_exit(pid, Term::atom("kill"));
    }
    let lost = waiting.await.unwrap();
    let Err(PoolError::Call(CallError::Exit(reason))) = lost else {
        panic!("{lost:?}");
    };
    assert_eq!(reason, term("killed"));
    let both = || Some(pool.workers()).filter(|workers| workers.len() == 2);
    let after = eventually("both are back", both).await;
    assert!(before.iter().all(|pid| !after.contains(pid)));
    let mut responders = [worker_pid(&pool).await, worker_pid(&pool).await];
    responders.sort();
    let mut workers = pool.workers();
    workers.sort();
    assert_eq!(responders.as_slice(), workers, "each is asked again");
    supervisor.stop().await;
    node.stop().await;
}

/// To other nodes, a named pool is a server that relays its workers' replies.
#[tokio::test(flavor = "multi_thread")]
async fn remote_nodes_call_pool_by_name() {
    let node = start_node("pool", &[]).await;
    let other = start_node("asks", &[&node]).await;
    let (pool, gate) = pool(PoolSettings::new(2).named("pool"));
    pool.start(&node).await.unwrap();
    let to = ("pool", "pool@127.0.0.1");
    let mut workers = Vec::new();
    for _ in 0..2 {
        workers.push(other.call::<_, Pid>(to, &Ask::Who, DEADLINE).await.unwrap());
    }
    workers.sort();
    let mut expected = pool.workers();
    expected.sort();
    assert_eq!(workers, expected);

    // A slow call does not block others, and a call whose worker exits fails with its reason.
    let waiting = {
        let other = other.clone();
        tokio::spawn(async move { other.call_term(to, term("wait"), DEADLINE).await })
    };
    gate.reached(1).await;
    let idle = other.call::<_, Pid>(to, &Ask::Who, DEADLINE).await;
    assert_eq!(Some(idle.unwrap()), pool.member(2));
    for pid in pool.workers() {
        node.send_exit(&pid, term("{shutdown, test}"));
    }
    let down = exit_reason(waiting.await.unwrap());
    assert_eq!(down, term("{shutdown, test}"));
    gate.permits.add_permits(100);
    let served = || async { other.call_term(to, term("wait"), DEADLINE).await };
    let mut reply = served().await;
    let deadline = std::time::Instant::now() + DEADLINE;
    while matches!(reply, Err(CallError::NoProcess)) {
        assert!(std::time::Instant::now() < deadline, "no worker restarts");
        tokio::time::sleep(Duration::from_millis(1)).await;
        reply = served().await;
    }
    let reply = reply.unwrap();
    assert!(reply.as_pid().is_some(), "{reply}");

    let casts = gate.permits.available_permits();
    other.cast(to, &Ask::Wait).unwrap();
    eventually("the cast is handled", || {
        (gate.permits.available_permits() < casts).then_some(())
    })
    .await;
    other.stop().await;
    node.stop().await;
}

fn exit_reason(result: Result<Term, CallError>) -> Term {
    match result {
        Err(CallError::Exit(reason)) => reason,
        other => panic!("{other:?}"),
    }
}

/// Casts far more than the queues hold. The last message shows that the pool has read them all.
async fn flood(from: &Node, pool: (&str, &str), casts: usize) {
    for _ in 0..casts {
        from.cast(pool, &Ask::Wait).unwrap();
    }
    let reply = from.call_term(pool, term("who"), DEADLINE).await;
    assert_eq!(exit_reason(reply), term("busy"));
}

#[tokio::test(flavor = "multi_thread")]
async fn casts_to_the_name_wait_up_to_the_mailbox_limit() {
    let mut config = Config::new("burst@127.0.0.1", Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    config.limits.mailbox = 100;
    let node = Node::start(config).await.unwrap();
    let other = start_node("casts", &[&node]).await;
    other.connect("burst@127.0.0.1").await.unwrap();
    let (pool, gate) = pool(PoolSettings::new(2).queue(3).named("pool"));
    let supervisor = pool.start(&node).await.unwrap();
    for count in 1..=2 {
        pool.cast(&Ask::Wait).unwrap();
        gate.reached(count).await;
    }
    for _ in 0..3 {
        flood(&other, ("pool", "burst@127.0.0.1"), 50).await;
    }
    gate.permits.add_permits(1000);
    supervisor.stop().await;
    assert_eq!(gate.waiting.load(Ordering::SeqCst), 2 + 2 * 3 + 100);
    other.stop().await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn supervisor_stop_waits_for_casts() {
    let node = start_node("stops", &[]).await;
    let (pool, gate) = pool(PoolSettings::new(2).queue(usize::MAX));
    let supervisor = pool.start(&node).await.unwrap();
    let mut accepted = 0;
    let mut cast = || pool.cast(&Ask::Wait).map(|()| accepted += 1);
    cast().unwrap();
    let stop = tokio::spawn(async move { supervisor.stop().await });
    let refusal = eventually("the pool refuses casts", || cast().err()).await;
    assert!(matches!(refusal, PoolError::Down), "{refusal:?}");
    gate.permits.add_permits(accepted);
    stop.await.unwrap();
    assert_eq!(gate.permits.available_permits(), 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_shutdown_waits_for_casts() {
    let node = start_node("leaves", &[]).await;
    let cluster = node.cluster(ClusterConfig::fast()).await.unwrap();
    let (pool, gate) = pool(PoolSettings::new(2).queue(3).named("pool"));
    pool.start(&node).await.unwrap();
    flood(&node, ("pool", "leaves@127.0.0.1"), 200).await;
    let release = async {
        for _ in 0..200 {
            tokio::time::sleep(Duration::from_millis(2)).await;
            gate.permits.add_permits(1);
        }
    };
    tokio::join!(cluster.shutdown(), release);
    assert_eq!(gate.permits.available_permits(), 0);
}

/// Queues casts that block the workers for good.
async fn block(pool: &WorkerPool, gate: &Gate) -> Vec<Pid> {
    (0..10).for_each(|_| pool.cast(&Ask::Wait).unwrap());
    gate.reached(2).await;
    pool.workers()
}

/// Well below the time for which a requested stop waits without progress.
async fn await_exits(node: &Node, workers: &[Pid]) {
    for worker in workers {
        let exit = tokio::time::timeout(Duration::from_secs(10), node.wait_for_exit(worker));
        exit.await.expect("the worker stops at once");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_end_with_their_owner() {
    let node = start_node("owned", &[]).await;
    for (reason, is_stopping) in [("shutdown", false), ("crash", false), ("shutdown", true)] {
        let (pool, gate) = pool(PoolSettings::new(2).queue(usize::MAX));
        let owner = node.spawn_anonymous().unwrap();
        let tree = ChildSpec::supervisor("pool", pool.supervisor());
        let supervisor = Supervisor::new(Strategy::OneForOne).child(tree);
        let supervisor = supervisor.start_linked(&owner).await.unwrap();
        let workers = block(&pool, &gate).await;
        if is_stopping {
            tokio::spawn(async move { supervisor.stop().await });
            eventually("the pool refuses casts", || pool.cast(&Ask::Who).err()).await;
        }
        owner.exit(Term::atom(reason));
        await_exits(&node, &workers).await;
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_skips_the_casts_but_termination_waits() {
    let node = start_node("restarts", &[]).await;
    let (pool, gate) = pool(PoolSettings::new(2).queue(usize::MAX));
    let shared = Arc::clone(&gate);
    let supervisor = Supervisor::new(Strategy::RestForOne)
        .child(ChildSpec::server("first", move || {
            Worker(Arc::clone(&shared))
        }))
        .child(ChildSpec::supervisor("pool", pool.supervisor()));
    let supervisor = supervisor.start(&node).await.unwrap();
    let workers = block(&pool, &gate).await;
    node.send_exit(
        &supervisor.child("first").await.unwrap(),
        Term::atom("kill"),
    );
    await_exits(&node, &workers).await;

    eventually("the restart", || pool.cast(&Ask::Wait).ok()).await;
    let mut accepted = 1;
    let mut cast = || pool.cast(&Ask::Wait).map(|()| accepted += 1);
    let stop = tokio::spawn(async move { supervisor.terminate_child("pool").await });
    eventually("the pool refuses casts", || cast().err()).await;
    gate.permits.add_permits(accepted);
    stop.await.unwrap().unwrap();
    assert_eq!(gate.permits.available_permits(), 0);
    node.stop().await;
}
