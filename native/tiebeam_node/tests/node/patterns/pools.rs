//! Cluster pools: worker placement and routing.

use std::sync::atomic::{AtomicUsize, Ordering};

use tiebeam_node::{
    Answer, ClusterPool, ClusterPoolMember, Flow, GenServer, Pid, Placement, Process, ReplyTo,
    Route, RouteError,
};
use tokio::sync::Semaphore;

use super::*;

/// Blocks calls until released.
struct Gate {
    permits: Semaphore,
    started: AtomicUsize,
    casts: AtomicUsize,
}

impl Gate {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            permits: Semaphore::new(0),
            started: AtomicUsize::new(0),
            casts: AtomicUsize::new(0),
        })
    }
}

/// Replies with its node's index. A request of 0 blocks on the gate.
struct Adder(usize, Arc<Gate>);

impl GenServer for Adder {
    type Call = i64;
    type Cast = ();
    type Reply = (usize, i64);

    async fn handle_call(&mut self, n: i64, _: &ReplyTo, _: &Process) -> Answer<(usize, i64)> {
        if n == 0 {
            self.1.started.fetch_add(1, Ordering::SeqCst);
            self.1.permits.acquire().await.unwrap().forget();
        }
        Answer::Reply((self.0, n + 1))
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        self.1.casts.fetch_add(1, Ordering::SeqCst);
        Flow::Continue
    }
}

fn pool(fixture: &Fixture, at: usize) -> ClusterPool {
    fixture.clusters[at]
        .pool("sums")
        .settle(Duration::from_millis(300))
}

fn work_at(pool: &ClusterPool, at: usize, gate: &Arc<Gate>) -> ClusterPoolMember {
    let gate = Arc::clone(gate);
    pool.start(move |_| Adder(at, Arc::clone(&gate))).unwrap()
}

/// Waits until each of `nodes` sees `count` workers, and returns their locations.
async fn workers(fixture: &Fixture, nodes: &[usize], count: usize) -> Vec<usize> {
    eventually("the workers", || {
        let seen = |at: usize| {
            let node_index =
                |worker: &Pid| NAMES.iter().position(|name| *name == worker.node.as_str());
            let workers = pool(fixture, at).workers();
            let mut seen: Vec<usize> = workers.iter().filter_map(node_index).collect();
            seen.sort_unstable();
            seen
        };
        let first = seen(nodes[0]);
        let converged = nodes.iter().all(|at| seen(*at) == first);
        (converged && first.len() == count).then_some(first)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_runs_one_worker_per_node() {
    let fixture = Fixture::start().await;
    let leader = eventually("a leader", || {
        let (leader, _) = fixture.clusters[0].leader().current()?;
        NAMES.iter().position(|name| *name == leader.as_str())
    })
    .await;
    let short_timeout = Duration::from_millis(100);
    let unstarted = pool(&fixture, 0);
    let missing = unstarted.call::<i64, (usize, i64)>(Route::Any, &1, short_timeout);
    assert!(matches!(missing.await.unwrap_err(), RouteError::NoWorker));
    let gate = Gate::new();
    let part = |at: usize| work_at(&pool(&fixture, at).release_timeout(DEADLINE), at, &gate);
    let mut members: Vec<_> = (0..3).map(part).collect();
    assert_eq!(workers(&fixture, &[0, 1, 2], 3).await, [0, 1, 2]);
    assert_eq!(pool(&fixture, 1).members().len(), 3);

    let mut across_keys = Vec::new();
    for at in 0..3 {
        let pool = pool(&fixture, at);
        eventually("the leader", || {
            let (known, _) = fixture.clusters[at].leader().current()?;
            (known.as_str() == NAMES[leader]).then_some(())
        })
        .await;
        let call = |route| pool.call::<i64, (usize, i64)>(route, &1, DEADLINE);
        assert_eq!(call(Route::Any).await.unwrap().1, 2);
        assert_eq!(call(Route::LocalFirst).await.unwrap().0, at);
        assert_eq!(call(Route::Leader).await.unwrap().0, leader);
        let mut same_key = Vec::new();
        for key in 0..16 {
            same_key.push(call(Route::key(key)).await.unwrap().0);
        }
        across_keys.push(same_key);
        let all = pool
            .call_all::<i64, (usize, i64)>(&1, DEADLINE)
            .await
            .unwrap();
        let mut all: Vec<_> = all.into_iter().map(|(_, reply)| reply.unwrap().0).collect();
        all.sort_unstable();
        assert_eq!(all, [0, 1, 2]);
        pool.cast(Route::Any, &()).unwrap();
    }
    assert!(
        across_keys[0] == across_keys[1] && across_keys[1] == across_keys[2],
        "{across_keys:?}"
    );
    assert!(
        (0..3).all(|at| across_keys[0].contains(&at)),
        "{across_keys:?}"
    );

    // A killed worker is restarted.
    let local = pool(&fixture, 0)
        .workers()
        .into_iter()
        .find(|worker| worker.node.as_str() == NAMES[0]);
    let local = local.unwrap();
    fixture.nodes[0].send_exit(&local, Term::atom("kill"));
    eventually("another worker", || {
        let workers = pool(&fixture, 0).workers();
        (workers.len() == 3 && !workers.contains(&local)).then_some(())
    })
    .await;

    // The worker drains its mailbox before it exits.
    let worker = pool(&fixture, 2)
        .workers()
        .into_iter()
        .find(|worker| worker.node.as_str() == NAMES[2]);
    let worker = worker.unwrap();
    let calls = [0, 0].map(|n: i64| {
        let (node, worker) = (fixture.nodes[2].clone(), worker.clone());
        tokio::spawn(async move { node.call::<i64, (usize, i64)>(&worker, &n, DEADLINE).await })
    });
    // One call is in progress, and one is queued.
    eventually("two calls", || {
        let is_queued = fixture.nodes[2].mailbox_len(&worker) == Some(1);
        (is_queued && gate.started.load(Ordering::SeqCst) == 1).then_some(())
    })
    .await;
    let member = members.pop().unwrap();
    let drained = tokio::spawn(async move { member.drain().await });
    assert_eq!(workers(&fixture, &[0, 1, 2], 2).await, [0, 1]);
    assert!(fixture.nodes[2].is_process_alive(&worker));
    gate.permits.add_permits(2);
    for call in calls {
        assert_eq!(call.await.unwrap().unwrap(), (2, 1));
    }
    with_deadline("the end", drained).await.unwrap();
    assert!(!fixture.nodes[2].is_process_alive(&worker));

    // An exit signal to the pool member also kills its worker.
    fixture.nodes[1].send_exit(members[1].pid(), Term::atom("shutdown"));
    assert_eq!(workers(&fixture, &[0, 1, 2], 1).await, [0]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_use_distinct_nodes_and_fail_over() {
    let fixture = Fixture::start().await;
    let pool_on = |at: usize| pool(&fixture, at).replicas(2);
    let gate = Gate::new();
    let members: Vec<_> = (0..3).map(|at| work_at(&pool_on(at), at, &gate)).collect();
    let first = workers(&fixture, &[0, 1, 2], 2).await;
    assert_ne!(first[0], first[1]);
    // Anti-affinity: avoid the first pool's nodes.
    let others: Vec<_> = (0..3)
        .map(|at| {
            let other = fixture.clusters[at]
                .pool("other")
                .replicas(3)
                .away_from("sums");
            work_at(&other, at, &gate)
        })
        .collect();
    let free = 3 - first[0] - first[1];
    let other = eventually("the other pool", || {
        fixture.clusters[0].pool("other").workers().pop()
    });
    assert_eq!(other.await.node.as_str(), NAMES[free]);

    with_deadline("the end", members[first[0]].drain()).await;
    let second = eventually("the next worker", || {
        let workers = pool(&fixture, 0).workers();
        let runs_on = |at: usize| {
            workers
                .iter()
                .any(|worker| worker.node.as_str() == NAMES[at])
        };
        (workers.len() == 2 && runs_on(free) && runs_on(first[1])).then_some(workers)
    })
    .await;
    assert_eq!(second.len(), 2);
    // The other pool makes room.
    eventually("the other pool", || {
        let workers = fixture.clusters[0].pool("other").workers();
        let at = workers.first()?.node.as_str() == NAMES[first[0]];
        (workers.len() == 1 && at).then_some(())
    })
    .await;
    drop(others);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_placement_follows_labels() {
    let fixture = Fixture::start().await;
    let gate = Gate::new();
    let placement = Placement::new().label("disk", "ssd").avoid("zone", "b");
    let labelled = |at: usize, disk: &str, zone: &str| {
        let pool = pool(&fixture, at).replicas(3).placement(placement.clone());
        pool.label("disk", disk).label("zone", zone)
    };
    let pools = [
        labelled(0, "ssd", "a"),
        labelled(1, "ssd", "b"),
        labelled(2, "spinning", "a"),
    ];
    for (at, pool) in pools.iter().enumerate() {
        work_at(pool, at, &gate);
    }
    assert_eq!(workers(&fixture, &[0, 1, 2], 1).await, [0]);
    eventually("where it may be", || {
        let members = pools[2].members();
        (members.len() == 1 && members[0].as_str() == NAMES[0]).then_some(())
    })
    .await;
    pools[1]
        .operator()
        .labels(NAMES[1], [("disk", "ssd")])
        .await
        .unwrap();
    assert_eq!(workers(&fixture, &[0, 1, 2], 2).await, [0, 1]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_never_outlives_its_claim() {
    const MOVES: usize = 6;
    let fixture = Fixture::start().await;
    let gate = Gate::new();
    let pool_on = |at: usize| {
        pool(&fixture, at)
            .replicas(1)
            .release_timeout(Duration::ZERO)
    };
    for at in 0..3 {
        work_at(&pool_on(at), at, &gate);
    }
    let first = workers(&fixture, &[0, 1, 2], 1).await[0];
    for at in first..first + MOVES {
        let (old, new) = (at % 3, (at + 1) % 3);
        let worker_at = |at: usize| {
            let workers = pool(&fixture, at).workers().into_iter();
            let is_on_node = |worker: &Pid| worker.node.as_str() == NAMES[at];
            workers.filter(is_on_node).last()
        };
        let worker = worker_at(old).unwrap();
        let moved = pool_on(0).operator().move_to(0, NAMES[new]).await;
        moved.unwrap();
        eventually("the next worker", || worker_at(new)).await;
        assert!(!fixture.nodes[old].is_process_alive(&worker));
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_avoids_singleton_node() {
    let (node, cluster) = single_node().await;
    let settle = Duration::from_millis(20);
    let pool = cluster
        .pool("cache")
        .replicas(1)
        .away_from("db")
        .settle(settle);
    pool.start(|_| probe::Idle).unwrap();
    let strong = cluster.singleton("db");
    for singleton in [strong.clone(), strong.eventual().settle(settle)] {
        eventually("the worker", || pool.workers().pop()).await;
        let standby = singleton.start(|_| async { Ok(()) }, |_| async {}).unwrap();
        probe::until("its stop", || pool.workers().is_empty()).await;
        standby.stop().await;
    }
    node.stop().await;
}

async fn await_casts(gate: &Gate, count: usize) {
    let is_done = || (gate.casts.load(Ordering::SeqCst) == count).then_some(());
    eventually("the casts", is_done).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn casts_wait_through_a_move_and_fail_without_a_worker() {
    let fixture = Fixture::start().await;
    let (gate, sender) = (Gate::new(), pool(&fixture, 2).replicas(1));
    let cast = || sender.cast(Route::Any, &());
    assert!(matches!(cast(), Err(RouteError::NoWorker)));
    let members = [0, 1].map(|at| work_at(&pool(&fixture, at).replicas(1), at, &gate));
    let first = workers(&fixture, &[0, 1, 2], 1).await[0];
    eventually("both members", || {
        (sender.members().len() == 2).then_some(())
    })
    .await;
    let mut accepted = 0;
    let mut cast_until = async |is_done: &dyn Fn(&Result<(), RouteError>) -> bool| {
        let next = || {
            let result = cast();
            accepted += usize::from(result.is_ok());
            is_done(&result).then_some(())
        };
        eventually("the last cast", next).await;
    };
    let has_moved = |result: &Result<(), RouteError>| {
        assert!(result.is_ok(), "{result:?}");
        let workers = sender.workers();
        workers.iter().any(|it| it.node.as_str() != NAMES[first])
    };
    tokio::join!(members[first].drain(), cast_until(&has_moved));
    tokio::join!(members[1 - first].drain(), cast_until(&Result::is_err));
    await_casts(&gate, accepted).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_casts_outlast_their_workers_lease() {
    let fixture = Fixture::with_session(Duration::from_secs(2)).await;
    let (gate, pool) = (Gate::new(), pool(&fixture, 2).replicas(1));
    work_at(&pool, 2, &gate);
    let worker = eventually("the worker", || pool.workers().pop()).await;
    let caller = pool.clone();
    tokio::spawn(async move { caller.call::<_, Term>(Route::Any, &0, DEADLINE).await });
    let is_busy = || (gate.started.load(Ordering::SeqCst) == 1).then_some(());
    eventually("the call", is_busy).await;
    (0..10).for_each(|_| pool.cast(Route::Any, &()).unwrap());
    fixture.cut().await;
    fixture.nodes[2].wait_for_exit(&worker).await;
    fixture.heal().await;
    await_casts(&gate, 10).await;
    fixture.stop().await;
}
