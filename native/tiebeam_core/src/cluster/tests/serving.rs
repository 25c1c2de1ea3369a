//! When a node accepts traffic, and what its checks say meanwhile.

use super::name;
use super::world::World;
use crate::health::HealthError;
use crate::raft::fsm::Expect;
use crate::raft::group::{self, DEFAULT_WITNESS_TIMEOUT, Request, WitnessReply};
use crate::{CallId, Command, Contact, Diagnostic, Duration, Event, Instant};

const RECORD: &str = "tiebeam/1 group=7 epoch=3 taker= voters=11,12 stopped= ttl=108000000 \
                      tokens=9 nonce=5 node=old@h";

fn accepts_traffic(world: &mut World, node: &str) -> bool {
    world.cluster(node).view().accepts_traffic()
}

#[test]
fn node_accepts_traffic_from_its_join_through_a_lost_quorum() {
    let mut world = World::default();
    world.start("a@h", 2, &["b@h"]);
    world.run(5_000);
    assert!(!accepts_traffic(&mut world, "a@h"));

    world.start("b@h", 2, &["a@h"]);
    world.await_ready(&["a@h", "b@h"]);
    world.kill("b@h");
    world.run(120_000);
    assert!(world.cluster("a@h").view().unavailable_reason().is_some());
    assert!(accepts_traffic(&mut world, "a@h"));
}

/// Starts a node that does not reach its peer, and whose witness replies with
/// `reply(milliseconds)`. Returns the second in which it accepts traffic, if within a minute.
fn successor(reply: impl Fn(u64) -> WitnessReply) -> Option<u64> {
    let mut world = World::default();
    world.policy.witness_timeout = Some(DEFAULT_WITNESS_TIMEOUT);
    world.start("new@h", 1, &[]);
    world.list("new@h", &["new@h", "old@h"]);
    while world.now < 60_000 && !accepts_traffic(&mut world, "new@h") {
        world.run(10);
        let now = world.now;
        if let Some(call) = world.node("new@h").witness_call.take() {
            let cluster = world.cluster("new@h");
            cluster.witness_replied(Instant::from_millis(now), call.id, reply(now));
        }
    }
    accepts_traffic(&mut world, "new@h").then_some(world.now / 1_000)
}

fn found(age: u64) -> WitnessReply {
    WitnessReply::Found(RECORD.into(), Duration::from_millis(age))
}

#[test]
fn successor_accepts_traffic_once_nobody_renews_the_record() {
    assert_eq!(successor(found), Some(10));
    assert_eq!(successor(|now| found(30_000 + now)), Some(5));
}

#[test]
fn successor_waits_while_the_record_may_be_renewed() {
    assert_eq!(successor(|now| found(now % 7_000)), None);
    let after_outage = |now| match now {
        ..20_000 => WitnessReply::Failed("down".into()),
        20_000..23_000 => found(now),
        _ => found(now % 2_000),
    };
    assert_eq!(successor(after_outage), None);
}

const PODS: [&str; 3] = ["a@h", "b@h", "c@h"];

/// Starts these nodes, with a discovery that lists `listed`.
fn start_pods(world: &mut World, nodes: &[&str], listed: &[&str]) {
    nodes.iter().for_each(|node| world.start(node, 1, &[]));
    nodes.iter().for_each(|node| world.list(node, listed));
}

/// A group of three, of which `b@h` and `c@h` were killed.
fn without_quorum() -> World {
    let mut world = World::with_range();
    start_pods(&mut world, &PODS, &PODS);
    world.await_ready(&PODS);
    world.run(5_000);
    PODS[1..].iter().for_each(|node| world.kill(node));
    world.run(100);
    world
}

#[test]
fn nodes_that_restart_without_data_serve_and_do_not_count_as_voters() {
    let mut world = without_quorum();
    start_pods(&mut world, &PODS[1..], &PODS);
    world.run_until(12_000, |world| {
        PODS.iter().all(|node| accepts_traffic(world, node))
    });
    for node in PODS {
        let observation = world.cluster(node).view().observation();
        assert_eq!(
            observation.check_health(),
            Err(HealthError::NoQuorum),
            "{node}"
        );
    }
    let survivor = world.cluster("a@h").view();
    let quorum = survivor.quorum().unwrap();
    assert_eq!((quorum.alive, quorum.needed, quorum.lost.len()), (1, 2, 2));
    let reason = survivor.unavailable_reason().unwrap();
    assert!(reason.contains("restarted without their data"), "{reason}");
    for node in PODS {
        let reason = world.cluster(node).view().unavailable_reason().unwrap();
        assert!(reason.contains("Do not stop the survivors"), "{reason}");
    }
}

#[test]
fn new_nodes_wait_beside_one_that_serves() {
    let mut world = without_quorum();
    start_pods(&mut world, &["d@h", "e@h"], &["a@h", "d@h", "e@h"]);
    world.run(120_000);
    assert!(!accepts_traffic(&mut world, "d@h"));
    let observation = world.cluster("d@h").view().observation();
    assert_eq!(observation.check_health(), Err(HealthError::NoQuorum));
}

#[test]
fn new_nodes_wait_only_for_their_own_kind() {
    let mut world = without_quorum();
    // Until the leader steps down, it still sends its log to a new node.
    world.run(5_000);
    world.is_beam = true;
    // Another Rust node cannot be reached, and discovery has guessed a name on the host `h`.
    world.add("a@silent", None);
    world.isolate("a@silent");
    let listed = ["web@1", "web@2", "web@h", "a@h", "a@silent"];
    start_pods(&mut world, &listed[..2], &listed);
    world.run_until(12_000, |world| {
        world.serves("web@1") && world.serves("web@2")
    });

    world.other_cookie.insert(name("web@4"));
    start_pods(&mut world, &["web@3"], &["web@1", "web@2", "web@3", "a@h"]);
    start_pods(&mut world, &["web@4"], &["web@4", "a@h"]);
    world.run(55_000);
    assert!(!world.serves("web@3"));
    // Its own kind has no data.
    world.run_until(6_000, |world| world.serves("web@3"));
    world.run(120_000);
    assert!(!world.serves("web@4"));
}

#[test]
fn peer_that_is_down_delays_a_new_node_but_not_a_restarted_one() {
    let mut world = without_quorum();
    // Until the leader steps down, it still sends its log to a new node.
    world.run(5_000);
    start_pods(&mut world, &["b@h"], &PODS);
    world.is_beam = true;
    start_pods(&mut world, &["web@1"], &["a@h", "web@1", "web@crashed"]);
    world.run(30_000);
    assert!(world.serves("b@h") && !world.serves("web@1"));
    world.run_until(31_000, |world| world.serves("web@1"));
}

#[test]
fn node_does_not_wait_for_the_other_address_family() {
    for (own, other) in [("a@10.0.0.1", "a@fd00::1"), ("a@fd00::1", "a@10.0.0.1")] {
        for expect in [0, 1] {
            let mut world = World::with_range();
            world.start(own, expect, &[]);
            world.contact(own, Contact::Listed([own, other].map(name).into()));
            world.contact(own, Contact::Found(name(other)));
            world.run_until(1_000, |world| world.serves(own));
        }
    }
}

#[test]
fn restarted_node_waits_until_it_has_reached_all_peers() {
    let mut world = without_quorum();
    world.add("c@h", None);
    world.isolate("c@h");
    start_pods(&mut world, &["b@h"], &PODS);
    world.run(60_000);
    assert!(!accepts_traffic(&mut world, "b@h"));
}

/// Runs for this many milliseconds, while every call of these nodes to the witness fails.
fn run_without_witness(world: &mut World, nodes: &[&str], millis: u64) {
    for _ in 0..millis / 10 {
        world.run(10);
        let now = Instant::from_millis(world.now);
        for node in nodes {
            if let Some(call) = world.node(node).witness_call.take() {
                let cluster = world.cluster(node);
                cluster.witness_replied(now, call.id, WitnessReply::Failed("down".into()));
            }
        }
    }
}

#[test]
fn nodes_that_start_without_their_witness_serve_but_a_later_one_waits() {
    let mut world = World::with_range();
    world.policy.witness_timeout = Some(DEFAULT_WITNESS_TIMEOUT);
    start_pods(&mut world, &PODS[..2], &PODS[..2]);
    run_without_witness(&mut world, &PODS[..2], 6_000);
    start_pods(&mut world, &["c@h"], &PODS);
    run_without_witness(&mut world, &PODS, 12_000);
    assert!(PODS.iter().all(|node| accepts_traffic(&mut world, node)));

    let all = ["a@h", "b@h", "c@h", "d@h"];
    start_pods(&mut world, &["d@h"], &all);
    run_without_witness(&mut world, &all, 30_000);
    assert!(!accepts_traffic(&mut world, "d@h"));
}

#[test]
fn node_without_discovery_waits_for_the_voters_that_it_expects() {
    let mut world = World::default();
    world.start("a@h", 3, &[]);
    world.run(60_000);
    assert!(!accepts_traffic(&mut world, "a@h"));
}

#[test]
fn learner_notices_that_its_leader_has_lost_the_quorum() {
    let mut world = World::with_range();
    let all = ["a@h", "b@h", "c@h", "d@h", "e@h"];
    start_pods(&mut world, &PODS, &PODS);
    world.await_ready(&PODS);
    world.run(5_000);
    start_pods(&mut world, &all[3..], &all);
    world.await_ready(&all);
    PODS[1..].iter().for_each(|node| world.kill(node));
    world.run(10_000);
    let observation = world.cluster("e@h").view().observation();
    assert_eq!(observation.check_health(), Err(HealthError::NoQuorum));
}

#[test]
fn node_that_leaves_with_keys_warns_only_without_a_quorum_or_disk() {
    let submit = |world: &mut World, command| {
        let call = CallId(world.now);
        world.send("a@h", Event::Asked { call, command });
        world.run(1_000);
    };
    for (killed, is_diskless, warns) in [
        (&PODS[2..], true, false),
        (&PODS[1..], false, false),
        (&PODS[1..], true, true),
    ] {
        let mut world = World::default();
        world.is_diskless = is_diskless;
        PODS.iter().for_each(|node| world.start(node, 3, &PODS));
        world.await_ready(&PODS);
        let command = group::Command::Put {
            key: b"key".to_vec(),
            value: b"value".to_vec().into(),
            expect: Expect::Anything,
        };
        let timeout = Duration::from_secs(1);
        let put = Command::Raft(Request { command, timeout });
        submit(&mut world, put);
        killed.iter().for_each(|node| world.kill(node));
        submit(&mut world, Command::Leave);
        let logged = &world.node("a@h").diagnostics;
        assert_eq!(logged.contains(&Diagnostic::KeysAtRisk), warns);
    }
}

#[test]
fn quorum_names_the_one_of_several_zones_that_holds_a_majority() {
    for (zones, expected) in [("xyz", None), ("xxx", None), ("xyy", Some("y"))] {
        let mut world = World::default();
        for (node, zone) in PODS.iter().zip(zones.chars()) {
            world.policy.zone = Some(zone.into());
            world.start(node, 3, &PODS);
        }
        world.await_ready(&PODS);
        for node in PODS {
            let quorum = world.cluster(node).view().quorum().unwrap();
            assert_eq!(quorum.majority_zone.as_deref(), expected, "{zones}");
        }
    }
}
