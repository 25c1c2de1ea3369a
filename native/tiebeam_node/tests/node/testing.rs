//! The test kit.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_node::testing::{TestCluster, eventually};
use tiebeam_node::{ClusterConfig, HealthError, Node, Status, Term};
use tokio::sync::Barrier;

#[tokio::test]
async fn partition_isolates_a_node_until_healed() {
    let cluster = TestCluster::start(3).await;
    cluster.partition(&[0], &[1, 2]).await;
    assert!(cluster.node(0).connect("b@127.0.0.1").await.is_err());
    assert!(cluster.node(2).connect("a@127.0.0.1").await.is_err());
    let (minority, majority) = (cluster.handle(0), cluster.handle(1));
    eventually("a write commits", async || {
        majority.kv().put("key", &1).await
    })
    .await;
    eventually("a is unhealthy", async || {
        minority.check_health() == Err(HealthError::Minority)
    })
    .await;
    cluster.heal().await;
    assert_eq!(cluster.node(0).nodes().len(), 2);
    eventually("a is ready", async || minority.check_ready()).await;
}

#[tokio::test]
async fn stopped_node_leaves_and_killed_node_is_dead() {
    let cluster = TestCluster::start(3).await;
    let status = |node| cluster.handle(0).member(node).unwrap().status;
    cluster.stop_node(1).await;
    assert_eq!(
        cluster.handle(1).check_health(),
        Err(HealthError::ShuttingDown)
    );
    eventually("b has left", async || status("b@127.0.0.1") == Status::Left).await;
    cluster.kill_node(2).await;
    eventually("c is dead", async || status("c@127.0.0.1") == Status::Dead).await;
    cluster.heal().await;
}

#[tokio::test]
async fn stopped_node_finishes_its_calls() {
    let cluster = TestCluster::start(2).await;
    let gate = Arc::new(Barrier::new(2));
    let inner = Arc::clone(&gate);
    cluster.node(1).export("work", "run", 0, move |_| {
        let gate = Arc::clone(&inner);
        async move {
            gate.wait().await;
            gate.wait().await;
            Ok(42)
        }
    });
    let call = |function| {
        let timeout = Duration::from_secs(60);
        let caller = cluster.node(0);
        caller.rpc("b@127.0.0.1", "work", function, vec![], timeout)
    };
    cluster.node(1).export("work", "ping", 0, async |_| Ok(()));
    let stop = async {
        gate.wait().await;
        tokio::join!(cluster.stop_node(1), async {
            eventually("b refuses new calls", async || call("ping").await.is_err()).await;
            gate.wait().await;
        })
    };
    let reply = async { assert_eq!(call("run").await.unwrap(), Term::from(42)) };
    tokio::join!(reply, stop);
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "waiting until it works: \"not yet\"")]
async fn eventually_reports_the_last_result() {
    eventually("it works", async || {
        tokio::time::advance(Duration::from_secs(10)).await;
        Err::<(), _>("not yet")
    })
    .await;
}

#[tokio::test]
async fn restarted_node_rejoins() {
    let mut cluster = TestCluster::start(3).await;
    cluster.handle(0).kv().put("key", &1).await.unwrap();
    let before = cluster.node(2).creation();
    cluster.restart_node(2).await;
    assert_ne!(cluster.node(2).creation(), before);
    eventually("c is ready", async || cluster.handle(2).check_ready()).await;
    cluster.stop_node(1).await;
    cluster.restart_node(1).await;
    eventually("b writes", async || {
        cluster.handle(1).kv().put("key", &2).await
    })
    .await;
}

#[tokio::test]
async fn further_node_joins_at_run_time() {
    let cluster = TestCluster::start(1).await;
    let node = Node::start(cluster.config("late@127.0.0.1")).await.unwrap();
    let late = node.cluster(ClusterConfig::fast()).await.unwrap();
    let seeds = [
        "a@127.0.0.1, late@127.0.0.1",
        "a@127.0.0.1",
        "gone@127.0.0.1",
    ];
    assert_eq!(late.join(seeds).await, 1);
    eventually("a is a member", async || late.member("a@127.0.0.1")).await;
}
