//! Tests of the driver's tables and their limits.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tiebeam_core::{Event, NodeName};
use tiebeam_wire::{Atom, Reference, Term};

use super::observations::{MAX_OBSERVATIONS, Observations};
use super::subscribers::{MAX_SUBSCRIBERS, Subscribers};
use crate::cluster::driver::{batch, peer_message};
use crate::cluster::membership::{ClusterConfig, ClusterEvent};
use crate::epmd::EpmdMode;
use crate::node::Node;
use crate::node::process::{Process, Signal};
use crate::node::router::NotSent;
use crate::setup::{Config, Cookie};

const TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::cluster) async fn start(name: &str, other: Option<&Node>) -> Node {
    let mut config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    if let Some(other) = other {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, other.port()));
        config
            .addresses
            .insert(other.name().as_str().to_owned(), address);
    }
    Node::start(config).await.unwrap()
}

async fn message(process: &mut Process) -> Vec<Term> {
    match tokio::time::timeout(TIMEOUT, process.recv()).await.unwrap() {
        Some(Signal::Message(Term::Tuple(elements))) => elements,
        other => panic!("expected a message, got {other:?}"),
    }
}

/// Receives the next ping reply.
async fn next_reply(process: &mut Process) -> Reference {
    match message(process).await.as_slice() {
        [Term::Reference(reference), Term::Atom(yes)] if *yes == "yes" => reference.clone(),
        other => panic!("expected an answer, got {other:?}"),
    }
}

#[test]
fn member_cannot_spoof_sender() {
    let bytes = Term::binary("words");
    let message = Term::tuple([Term::atom("$tiebeam"), Term::atom("c@h"), bytes]);
    let decoded = peer_message(&message, &Atom::of("b@h"));
    let from = NodeName::parse("b@h").unwrap();
    let bytes = b"words".to_vec();
    assert_eq!(decoded, Some(Event::Received { from, bytes }));
}

/// A node with a million names sends a thousand per message. Handling 64 such messages in one step
/// would stall the node.
#[tokio::test]
async fn large_messages_are_handled_in_bounded_batches() {
    let node = start("a", None).await;
    let mut process = node.spawn_anonymous().unwrap();
    for length in [10, 30_000] {
        let bytes = Term::binary(vec![0; length]);
        let message = Term::tuple([Term::atom("$tiebeam"), Term::atom("b@h"), bytes]);
        for _ in 0..100 {
            node.send(process.pid(), message.clone()).unwrap();
        }
    }
    let mut received = Vec::new();
    while node.mailbox_len(process.pid()) != Some(0) {
        received.push(batch(None, &mut process).len());
    }
    // Short messages fill the first batch. The second mixes short and long ones.
    assert_eq!(received[0], 64);
    assert!(
        received[2..].iter().all(|count| *count <= 3),
        "{received:?}"
    );
    node.stop().await;
}

#[tokio::test]
async fn kernel_probes_target_only_connected_nodes() {
    let a = start("a", None).await;
    let b = start("b", Some(&a)).await;
    let name = NodeName::parse("a@127.0.0.1").unwrap();
    let mut process = b.spawn_anonymous().unwrap();
    let mut observations = Observations::default();
    let result = observations.ping(name.clone(), &Atom::of("net_kernel"), 1, &process);
    assert!(matches!(result, Err(NotSent::NoConnection)), "{result:?}");
    assert!(b.nodes().is_empty());

    b.connect(name.as_str()).await.unwrap();
    observations
        .ping(name.clone(), &Atom::of("net_kernel"), 2, &process)
        .unwrap();
    observations
        .ping(name.clone(), &Atom::of("net_kernel"), 3, &process)
        .unwrap();
    let second = next_reply(&mut process).await;
    let observed = |node: &NodeName, probe| Event::Observed {
        node: node.clone(),
        probe,
    };
    assert_eq!(
        observations.on_reply(&second, &process),
        Some(observed(&name, 2))
    );
    assert_eq!(observations.on_reply(&second, &process), None);
    // A reply that arrives after a disconnect is ignored.
    let third = next_reply(&mut process).await;
    observations.forget(&name);
    assert_eq!(observations.on_reply(&third, &process), None);
    for node in [a, b] {
        node.stop().await;
    }
}

#[tokio::test]
async fn oldest_unanswered_probes_are_evicted() {
    let a = start("a", None).await;
    let b = start("b", Some(&a)).await;
    let name = NodeName::parse("a@127.0.0.1").unwrap();
    let mut process = b.spawn_anonymous().unwrap();
    b.connect(name.as_str()).await.unwrap();
    let mut observations = Observations::default();
    let pings = MAX_OBSERVATIONS as u64 + 1;
    for probe in 0..pings {
        observations
            .ping(name.clone(), &Atom::of("net_kernel"), probe, &process)
            .unwrap();
    }
    let first = next_reply(&mut process).await;
    assert_eq!(observations.on_reply(&first, &process), None);
    for expected in 1..pings {
        let reference = next_reply(&mut process).await;
        match observations.on_reply(&reference, &process) {
            Some(Event::Observed { probe, .. }) => assert_eq!(probe, expected),
            other => panic!("expected the observation {expected}, got {other:?}"),
        }
    }
    for node in [a, b] {
        node.stop().await;
    }
}

#[tokio::test]
async fn subscribers_are_bounded() {
    let node = start("a", None).await;
    let mut driver = node.spawn_anonymous().unwrap();
    let mut subscribers = Subscribers::default();
    let mut processes: Vec<Process> = (0..=MAX_SUBSCRIBERS)
        .map(|_| node.spawn_anonymous().unwrap())
        .collect();
    let mut last = processes.pop().unwrap();
    for process in &processes {
        assert!(subscribers.add(process.pid(), &driver).is_atom("ok"));
    }
    // At the limit, an existing subscriber can resubscribe, but a new one is rejected until another
    // exits.
    assert!(subscribers.add(processes[0].pid(), &driver).is_atom("ok"));
    let refusal = subscribers.add(last.pid(), &driver).to_string();
    assert_eq!(
        refusal,
        format!("{{error,{{too_many_subscribers,{MAX_SUBSCRIBERS}}}}}")
    );
    drop(processes.pop());
    match tokio::time::timeout(TIMEOUT, driver.recv()).await.unwrap() {
        Some(Signal::Down { reference, .. }) => subscribers.down(&reference),
        other => panic!("expected the end of a subscriber, got {other:?}"),
    }
    assert!(subscribers.add(last.pid(), &driver).is_atom("ok"));

    let event = Term::tuple([Term::atom("health"), Term::from(2)]);
    subscribers.publish("blue", &event, &driver);
    let reported = message(&mut last).await;
    assert_eq!(
        Term::Tuple(reported).to_string(),
        "{tiebeam,<<\"blue\">>,{health,2}}"
    );
    subscribers.remove(last.pid(), &driver);
    subscribers.publish("blue", &event, &driver);
    let marker = Term::tuple([Term::from(Atom::of("marker"))]);
    driver.send(last.pid(), marker).unwrap();
    assert!(message(&mut last).await[0].is_atom("marker"));
    node.stop().await;
}

#[tokio::test]
async fn host_suspension_is_reported() {
    let node = start("a", None).await;
    let cluster = node.cluster(ClusterConfig::fast()).await.unwrap();
    let mut events = cluster.subscribe();
    cluster.leadership.clock.suspend(Duration::from_secs(60));
    let stalled = async {
        loop {
            match events.recv().await {
                Some(ClusterEvent::Stalled(time)) if time > TIMEOUT => return time,
                Some(_) => {}
                None => panic!("the driver has ended"),
            }
        }
    };
    let stalled = tokio::time::timeout(TIMEOUT, stalled).await.unwrap();
    assert!(stalled > Duration::from_secs(50), "{stalled:?}");
    assert!(cluster.health().stalls > 0);
    node.stop().await;
}
