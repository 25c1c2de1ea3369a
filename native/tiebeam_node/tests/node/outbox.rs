//! Outboxes on a single Rust node. `test/tiebeam/outbox_test.exs` covers delivery between nodes.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tiebeam_node::{
    Call, ClusterConfig, ClusterHandle, Config, Cookie, Delivery, EpmdMode, FromTerm, Handled,
    Node, OutboxError, Process, Receipt, Signal, Term,
};

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

async fn member() -> (Node, ClusterHandle) {
    let config = Config::new("a@127.0.0.1", Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    let node = Node::start(config).await.unwrap();
    let cluster = node.cluster(ClusterConfig::fast()).await.unwrap();
    (node, cluster)
}

async fn receiver(node: &Node, cluster: &ClusterHandle, name: &str) -> Process {
    let process = node.spawn_anonymous().unwrap();
    let registry = cluster.registry();
    registry.register(name, process.pid()).await.unwrap();
    process
}

/// Handles and returns the next outbox message, or `None` for a duplicate.
async fn handle(process: &mut Process, cluster: &ClusterHandle) -> Option<String> {
    let call = call(process).await;
    let delivery = Delivery::from_term(call.request()).unwrap();
    let (message, receipt) = cluster.inbox().open(delivery);
    call.reply(&receipt.handled()).unwrap();
    message
}

async fn call(process: &mut Process) -> Call {
    match tokio::time::timeout(DEADLINE, process.recv()).await {
        Ok(Some(Signal::Call(call))) => call,
        other => panic!("expected a call, got {other:?}"),
    }
}

#[tokio::test]
async fn message_waits_for_live_receiver() {
    let (node, cluster) = member().await;
    let (outbox, inbox) = (cluster.start_outbox().unwrap(), cluster.inbox());
    let none = outbox.send("till", &Term::from(f64::NAN)).await;
    assert!(matches!(none, Err(OutboxError::Message(_))), "{none:?}");
    let none = outbox.send("x".repeat(2_000).as_str(), "tea").await;
    assert!(matches!(none, Err(OutboxError::Name(_))), "{none:?}");
    outbox.send("till", "tea").await.unwrap();
    assert_eq!(outbox.count(), 1);

    let mut first = receiver(&node, &cluster, "till").await;
    drop(call(&mut first).await);
    first.exit("crashed");

    let mut second = receiver(&node, &cluster, "till").await;
    let call = call(&mut second).await;
    let redelivered = Delivery::<String>::from_term(call.request()).unwrap();
    let (message, receipt) = inbox.open(redelivered.clone());
    assert_eq!(message.as_deref(), Some("tea"));
    let reply = receipt.handled();
    assert_eq!(reply, Handled::Ok);
    assert_eq!(inbox.open(redelivered).0, None);
    call.reply(&reply).unwrap();
    let delivered = tokio::time::timeout(DEADLINE, outbox.delivered());
    delivered.await.unwrap();
    assert_eq!(outbox.count(), 0);

    // The group is empty. The outbox stops with its node.
    assert_eq!(outbox.publish("tills", "tea").await, Ok(0));
    node.stop().await;
    outbox.delivered().await;
    assert_eq!(outbox.send("till", "tea").await, Err(OutboxError::Ended));
}

/// The receiver registers between two sends. Later messages must not overtake the queued ones.
#[tokio::test(flavor = "multi_thread")]
async fn messages_arrive_in_their_order() {
    let (node, cluster) = member().await;
    let outbox = cluster.start_outbox().unwrap();
    let mut consumer = node.spawn_anonymous().unwrap();
    for number in 0..600 {
        if number == 300 {
            let registry = cluster.registry();
            registry.register("till", consumer.pid()).await.unwrap();
        }
        outbox.send("till", &number.to_string()).await.unwrap();
    }
    for number in 0..600 {
        let message = handle(&mut consumer, &cluster).await;
        assert_eq!(message, Some(number.to_string()));
    }
    node.stop().await;
}

#[tokio::test]
async fn messages_survive_cluster_restart() {
    let (node, cluster) = member().await;
    let outbox = cluster.start_outbox().unwrap();
    cluster.leave().await;
    outbox.send("till", "tea").await.unwrap();
    let restarted = node.cluster(ClusterConfig::fast()).await.unwrap();
    let mut consumer = receiver(&node, &restarted, "till").await;

    // The inbox deduplicates across the old and new cluster handles.
    let first = call(&mut consumer).await;
    let delivery = Delivery::<String>::from_term(first.request()).unwrap();
    let (message, receipt) = cluster.inbox().open(delivery.clone());
    assert_eq!(message.as_deref(), Some("tea"));
    first.reply(&receipt.handled()).unwrap();
    assert_eq!(restarted.inbox().open(delivery).0, None);

    restarted
        .groups()
        .join("tills", consumer.pid())
        .await
        .unwrap();
    assert_eq!(outbox.publish("tills", "milk").await, Ok(1));
    assert_eq!(
        handle(&mut consumer, &restarted).await.as_deref(),
        Some("milk")
    );
    node.stop().await;
}

#[tokio::test]
async fn failed_message_is_retried_until_rejected() {
    let (node, cluster) = member().await;
    let outbox = cluster.start_outbox().unwrap();
    let mut consumer = receiver(&node, &cluster, "till").await;
    outbox.send("till", "tea").await.unwrap();
    for reply in [Receipt::failed, Receipt::rejected] {
        let call = call(&mut consumer).await;
        let delivery = Delivery::<String>::from_term(call.request()).unwrap();
        let (message, receipt) = cluster.inbox().open(delivery);
        assert_eq!(message.as_deref(), Some("tea"));
        call.reply(&reply(receipt, "closed")).unwrap();
    }
    let delivered = tokio::time::timeout(DEADLINE, outbox.delivered());
    delivered.await.unwrap();
    node.stop().await;
}
