//! What a draining node withdraws, and how long an operator's settings last.

use tiebeam_node::{ClusterPool, Pid, Restart, Route, ServiceFilter, ServiceOptions};

use super::probe::{self, Idle, until};
use super::*;

async fn two_nodes() -> TestCluster {
    TestCluster::start_with(2, |_, config| config.session(LONG_SESSION)).await
}

async fn call(pool: &ClusterPool, route: Route) {
    pool.call::<_, ()>(route, &(), DEADLINE).await.unwrap();
}

fn providers(cluster: &ClusterHandle, name: &str) -> Vec<Pid> {
    let services = cluster.services().scope("shop");
    let listed = services.list(&ServiceFilter::any().name(name).tag("v1"));
    listed.into_iter().map(|service| service.pid).collect()
}

async fn register(cluster: &ClusterHandle, name: &str, pid: &Pid) {
    let (services, options) = (cluster.services().scope("shop"), ServiceOptions::new());
    services
        .register(name, pid, options.tag("v1"))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn service_is_withdrawn_while_another_node_offers_it() {
    let kit = two_nodes().await;
    let [a, b] = [0, 1].map(|at| kit.handle(at));
    let processes = [0, 1].map(|at| kit.node(at).spawn_anonymous().unwrap());
    let [on_a, on_b] = [0, 1].map(|at| processes[at].pid());
    let listed = async |name, pids: &[&Pid]| {
        let is_exact =
            |it: Vec<Pid>| it.len() == pids.len() && it.iter().all(|it| pids.contains(&it));
        until(name, || {
            is_exact(providers(a, name)) && is_exact(providers(b, name))
        })
        .await;
    };
    for name in ["shared", "ended", "late"] {
        register(a, name, on_a).await;
    }
    for name in ["shared", "ended", "sole"] {
        register(b, name, on_b).await;
    }

    kit.node(1).drain(DEADLINE).await.unwrap();
    register(b, "late", on_b).await;
    for name in ["shared", "ended", "late"] {
        listed(name, &[on_a]).await;
    }
    listed("sole", &[on_b]).await;
    register(a, "sole", on_a).await;
    listed("sole", &[on_a]).await;
    b.services()
        .scope("shop")
        .unregister("ended", on_b)
        .await
        .unwrap();

    // When all nodes drain, each may need its own provider.
    kit.node(0).drain(DEADLINE).await.unwrap();
    listed("shared", &[on_a, on_b]).await;
    listed("ended", &[on_a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn service_stays_and_serves_while_no_other_provider_has_its_tags() {
    let kit = two_nodes().await;
    let offer = async |at, tags: &[&str]| {
        let name = format!("provider_{}", tags.concat());
        let pid = kit
            .node(at)
            .start_server(name.as_str(), Idle)
            .await
            .unwrap();
        let options = ServiceOptions::new().tags(tags.iter().copied());
        let services = kit.handle(at).services();
        services.register("db", &pid, options).await.unwrap();
        pid
    };
    let listed = async |pids: &[&Pid]| {
        let is_exact = |at| {
            let found = kit.handle(at).services().list(&ServiceFilter::any());
            found.len() == pids.len() && found.iter().all(|it| pids.contains(&&it.pid))
        };
        until("the providers", || is_exact(1)).await;
    };
    let reader = offer(0, &["eu", "read"]).await;
    let writer = offer(0, &["us", "write"]).await;
    let subset = offer(1, &["read"]).await;
    let unique = offer(1, &["eu", "write"]).await;
    listed(&[&reader, &writer, &subset, &unique]).await;

    kit.node(1).drain(DEADLINE).await.unwrap();
    listed(&[&reader, &writer, &unique]).await;
    // Other nodes find it only by its tags.
    let services = kit.handle(0).services();
    let count = |filter: ServiceFilter| services.list(&filter).len();
    until("the mark", || count(ServiceFilter::any()) == 2).await;
    assert_eq!(count(ServiceFilter::any().tag("eu").tag("write")), 1);
    let () = kit.node(0).call(&unique, &(), DEADLINE).await.unwrap();
    let successor = offer(0, &["eu", "read", "write"]).await;
    listed(&[&reader, &writer, &successor]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pools_serve_all_keys_while_a_node_drains() {
    let kit = two_nodes().await;
    let pools = |at| {
        let pool = |name: &str| kit.handle(at).pool(name).settle(Duration::ZERO);
        [
            pool("spread"),
            pool("two").replicas(2),
            pool("one").replicas(1),
        ]
    };
    for (at, counts) in [(1, [1, 1, 1]), (0, [2, 2, 1])] {
        for pool in pools(at) {
            pool.start(|_| Idle).unwrap();
        }
        let has_workers = |at| pools(at).map(|pool| pool.workers().len()) == counts;
        until("the workers", || has_workers(0) && has_workers(1)).await;
    }
    kit.node(1).drain(DEADLINE).await.unwrap();
    for pool in pools(0) {
        for key in 0..16 {
            call(&pool, Route::key(key)).await;
        }
        assert_eq!(pool.workers().len(), 1);
    }
    // The node's own cleanup still reaches its workers.
    for (pool, count) in pools(1).into_iter().zip([2, 2, 1]) {
        let replies = pool.call_all::<_, ()>(&(), DEADLINE).await.unwrap();
        assert_eq!(replies.iter().filter(|it| it.1.is_ok()).count(), count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uncordon_brings_children_back_with_their_state() {
    let (node, cluster) = single_node().await;
    let (supervisor, _) = probe::probes(&cluster, "uncordoned");
    let (member, operator) = (supervisor.start().unwrap(), supervisor.operator());
    probe::add(&supervisor, 0, "stateful", Restart::Permanent).await;
    operator.drain(NAMES[0], DEADLINE).await.unwrap();
    assert_eq!(supervisor.whereis(0), None);
    operator.uncordon(NAMES[0]).await.unwrap();
    assert_eq!(probe::increment(&supervisor, 0).await, 2);

    operator.drain(NAMES[0], DEADLINE).await.unwrap();
    with_deadline("the exit", member.drain()).await;
    assert_eq!(operator.participants(), []);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_drain_holds_across_a_restart() {
    for is_drained_first in [true, false] {
        let (node, cluster) = single_node().await;
        let pool = cluster.pool("idle");
        let (member, operator) = (pool.start(|_| Idle).unwrap(), pool.operator());
        let drain = async || operator.drain(NAMES[0], DEADLINE).await;
        call(&pool, Route::Any).await;
        if is_drained_first {
            drain().await.unwrap();
        }
        let first = member.pid().clone();
        node.send_exit(&first, Term::atom("kill"));
        node.wait_for_exit(&first).await;
        if !is_drained_first {
            // The request fails until the restart.
            testing::eventually("the drain", drain).await;
        }
        // The killed instance may still be listed.
        let rejoined = || {
            let [only] = <[_; 1]>::try_from(operator.participants()).ok()?;
            (only.pid != first && only.pid == *member.pid()).then_some(only)
        };
        assert!(
            eventually("the restart", rejoined)
                .await
                .participant
                .draining
        );
        assert_eq!(pool.workers(), []);
        operator.uncordon(NAMES[0]).await.unwrap();
        call(&pool, Route::Any).await;
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_settings_of_an_operator_outlast_restarts() {
    let (node, cluster) = single_node().await;
    let pool = cluster.pool("idle").replicas(2).weight(50);
    let member = pool.start(|_| Idle).unwrap();
    let operator = pool.operator();
    call(&pool, Route::Any).await;
    operator.move_to(1, NAMES[0]).await.unwrap();
    operator.move_to(7, NAMES[0]).await.unwrap_err();
    operator.weight(NAMES[0], 5).await.unwrap();
    operator.labels(NAMES[0], [("zone", "a")]).await.unwrap();
    operator.cordon(NAMES[0]).await.unwrap();
    let published = || {
        let mut participants = operator.participants().into_iter();
        let running = participants.find(|it| it.pid == *member.pid())?;
        node.is_process_alive(&running.pid)
            .then_some(running.participant)
    };
    let before = published().unwrap();
    assert!(before.weight == 5 && before.cordoned && before.pinned.len() == 1);
    for _ in 0..2 {
        let failed = member.pid().clone();
        node.send_exit(&failed, Term::atom("kill"));
        node.wait_for_exit(&failed).await;
        // No other node takes the replica, so the cordon lets this one reclaim it.
        call(&pool, Route::Any).await;
        eventually("the same settings", || {
            published().filter(|now| *now == before)
        })
        .await;
    }
    operator.uncordon(NAMES[0]).await.unwrap();
    call(&pool, Route::Any).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn participant_that_does_not_rejoin_exits_when_drained() {
    let (node, cluster) = single_node().await;
    let pool = cluster.pool("idle").rejoin(false);
    let member = pool.start(|_| Idle).unwrap();
    call(&pool, Route::Any).await;
    pool.operator().drain(NAMES[0], DEADLINE).await.unwrap();
    with_deadline("the exit", node.wait_for_exit(member.pid())).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn participant_beyond_its_restart_limit_stays_and_cordons_itself() {
    let kit = two_nodes().await;
    let pool = |at| {
        let pool = kit.handle(at).pool("idle").replicas(1);
        pool.restarts(0, DEADLINE).settle(Duration::ZERO)
    };
    let member = pool(0).start(|_| Idle).unwrap();
    call(&pool(0), Route::Any).await;
    pool(1).start(|_| Idle).unwrap();
    let (operator, manager) = (pool(0).operator(), member.pid().clone());
    let open = || {
        let participants = operator.participants().into_iter();
        participants.filter(|it| !it.participant.cordoned).count()
    };
    until("both nodes", || open() == 2).await;

    let has_moved = || {
        let workers = pool(0).workers();
        for worker in workers.iter().filter(|it| it.node == manager.node) {
            kit.node(0).send_exit(worker, Term::atom("kill"));
        }
        workers.iter().any(|it| it.node != manager.node)
    };
    until("the move", has_moved).await;
    assert_eq!((member.pid(), open()), (&manager, 1));
    assert!(kit.handle(0).check_health().is_err());
    operator.drain(NAMES[0], DEADLINE).await.unwrap();
}
