//! Subscriptions and watches as streams.

use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use tiebeam_node::gen_stage::{StageError, SubscribeOptions};
use tiebeam_node::testing::TestCluster;
use tiebeam_node::{
    ClusterEvent, KvChange, NodeEvent, PgEvent, RegistryEvent, ServiceChange, ServiceFilter,
    ServiceOptions, StrongEvent, Term,
};
use tokio::time::timeout;

/// Returns the first item that `change` causes. The stream waits in a task of its own, which only
/// the stream's waker can wake.
async fn next_after<S>(mut stream: S, change: impl Future) -> S::Item
where
    S: Stream<Item: Send> + Unpin + Send + Sync + 'static,
{
    // This also leaves a cancelled receive behind, with a stale waker.
    while stream.next().now_or_never().flatten().is_some() {}
    let next = tokio::spawn(async move { stream.next().await });
    tokio::task::yield_now().await;
    change.await;
    let next = timeout(Duration::from_secs(60), next).await;
    next.unwrap().unwrap().unwrap()
}

#[tokio::test]
async fn every_subscription_wakes_its_stream() {
    let nodes = TestCluster::start(3).await;
    let (node, cluster) = (nodes.node(0), nodes.handle(0));
    let process = node.spawn_anonymous().unwrap();
    let pid = process.pid();

    let names = cluster.registry();
    let event = next_after(names.subscribe().name("b"), async {
        names.register("a", pid).await.unwrap();
        names.register("b", pid).await.unwrap();
    });
    let event = event.await;
    assert!(matches!(event, RegistryEvent::Registered { name, .. } if name.as_str() == Some("b")));

    let strong = names.strong();
    let event = next_after(strong.subscribe(), strong.register("c", pid)).await;
    assert!(matches!(event, StrongEvent::Registered { .. }));

    let services = cluster.services();
    let register = services.register("api", pid, ServiceOptions::new());
    let change = next_after(services.watch(ServiceFilter::alive()), register).await;
    assert!(matches!(change, ServiceChange::Up(_)));

    let kv = cluster.kv();
    let change = next_after(kv.watch("key").await.unwrap(), kv.put("key", &1)).await;
    assert!(matches!(change, KvChange::Put(_)));

    let pg = node.pg().unwrap();
    let event = next_after(pg.monitor("group").1, async { pg.join("group", pid) }).await;
    assert!(matches!(event, PgEvent::Join { .. }));

    let pubsub = node.phoenix_pubsub("Shop.PubSub").unwrap();
    let broadcast = async { pubsub.broadcast("topic", &7) };
    assert_eq!(
        next_after(pubsub.subscribe("topic"), broadcast).await,
        Term::from(7)
    );

    let leader = cluster.leader();
    let before = leader.watch().next().await.unwrap();
    let after = next_after(leader.watch(), leader.step_down(None)).await;
    assert!(after.term > before.term || after.leader != before.leader);

    let is_left = |event: &_| std::future::ready(matches!(event, ClusterEvent::Left(_)));
    next_after(cluster.subscribe().filter(is_left), nodes.handle(2).leave()).await;
    let event = next_after(node.monitor_nodes(), nodes.node(2).stop()).await;
    assert!(matches!(event, NodeEvent::Down { .. }));
}

#[tokio::test]
async fn streams_end_with_their_source() {
    let nodes = TestCluster::start(1).await;
    let consumer = nodes
        .node(0)
        .gen_stage_consumer::<i64>("missing", SubscribeOptions::new());
    let results: Vec<_> = consumer.unwrap().into_stream().take(2).collect().await;
    assert!(matches!(results[..], [Err(StageError::Ended(_))]));

    let mut names = nodes.handle(0).registry().subscribe();
    nodes.stop_node(0).await;
    names.by_ref().count().await;
    assert!(names.recv().await.is_none());
}
