//! Children that keep failing, and children that appear in the store.

use std::sync::atomic::Ordering::SeqCst;

use tiebeam_core::health::HealthError;
use tiebeam_node::{ClusterChild, Restart};

use super::probe::*;
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn failing_child_recovers_without_affecting_sibling() {
    let (node, cluster) = single_node().await;
    let (supervisor, control) = probes(&cluster, "outage");
    let supervisor = supervisor.restarts(0, Duration::from_millis(20));
    supervisor.start().unwrap();
    let [failing, healthy] = siblings(&cluster);
    for id in [failing, healthy] {
        add(&supervisor, id, "stateless", Restart::Permanent).await;
    }
    control.fails_starts.store(true, SeqCst);
    call(&supervisor, failing, Request::Crash).await;
    let listed = || {
        supervisor
            .failing_children()
            .pop()
            .filter(|child| child.reason == "no_database")
    };
    let listed = eventually("the latest reason", listed).await;
    assert_eq!(
        (listed.id, listed.node.as_str()),
        (failing.into(), NAMES[0])
    );
    assert_eq!(cluster.dynamic_supervisor("other").failing_children(), []);

    control.fails_starts.store(false, SeqCst);
    assert_eq!(increment(&supervisor, failing).await, 1);
    assert_eq!(increment(&supervisor, healthy).await, 2);
    until("the recovery", || supervisor.failing_children().is_empty()).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_child_can_be_replaced() {
    let (node, cluster) = single_node().await;
    let (supervisor, _) = probes(&cluster, "replaced");
    let member = supervisor
        .clone()
        .factory("removed", |(): ()| Idle)
        .start()
        .unwrap();
    supervisor
        .start_child(0, ClusterChild::new("removed", &()))
        .await
        .unwrap();
    member.drain().await;
    let supervisor = supervisor.restarts(0, Duration::from_millis(20));
    supervisor.start().unwrap();
    let listed = eventually("the failure", || supervisor.failing_children().pop()).await;
    assert!(listed.reason.contains("no_factory"), "{listed:?}");
    assert_eq!(cluster.check_health(), Err(HealthError::MissingCode));
    assert_eq!(cluster.check_serving(), Ok(()));

    with_deadline("the replacement", async {
        while supervisor
            .start_child(0, ClusterChild::new("stateful", &(7, "")))
            .await
            .is_err()
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert_eq!(increment(&supervisor, 0).await, 8);
    until("the recovery", || supervisor.failing_children().is_empty()).await;
    until("a passing check", || cluster.check_health().is_ok()).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_children_start() {
    let (node, cluster) = single_node().await;
    let (supervisor, _) = probes(&cluster, "imported");
    supervisor.start().unwrap();
    add(&supervisor, 0, "stateful", Restart::Permanent).await;
    let backup = cluster.kv().export().await.unwrap();
    supervisor.terminate_child(0).await.unwrap();
    cluster.kv().import(&backup).await.unwrap();
    eventually("the child", || supervisor.whereis(0)).await;
    node.stop().await;
}
