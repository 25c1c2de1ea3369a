//! A node without voters accepts traffic once it has joined.

use super::name;
use super::world::World;
use crate::health::HealthError::NoPeers;
use crate::{Cluster, Config, Contact, Diagnostic, Duration, Kind};

fn start(world: &mut World, nodes: &[&str], listed: &[&str]) {
    nodes.iter().for_each(|node| world.start(node, 0, &[]));
    nodes.iter().for_each(|node| world.list(node, listed));
}

/// A world in which `old@h` serves, and `bad@h` and `worse@h` would have another cookie.
fn running() -> World {
    let mut world = World::default();
    world.other_cookie = ["bad@h", "worse@h"].map(name).into();
    start(&mut world, &["old@h"], &["old@h"]);
    world.run_until(10, |world| world.serves("old@h"));
    world
}

#[test]
fn first_node_serves_immediately() {
    let mut world = World::default();
    world.start("only@h", 0, &[]);
    world.start("seeded@h", 0, &["absent@h"]);
    start(&mut world, &["listed@h"], &["listed@h", "absent@h"]);
    world.run(20);
    for node in ["only@h", "seeded@h", "listed@h"] {
        assert!(world.serves(node), "{node}");
    }
}

#[test]
fn nodes_that_start_together_serve() {
    let names = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10].map(|n| alloc::format!("n{n}@h"));
    let all = names.each_ref().map(|name| name.as_str());
    for nodes in [&all[..2], &all] {
        let mut world = World::default();
        start(&mut world, nodes, nodes);
        world.run_until(1_000, |world| nodes.iter().all(|node| world.serves(node)));
    }
}

#[test]
fn nodes_with_a_wrong_cookie_do_not_serve_beside_each_other() {
    let mut world = running();
    let all = ["bad@h", "worse@h", "old@h"];
    start(&mut world, &all[..2], &all);
    world.run(65_000);
    for node in &all[..2] {
        let observation = world.cluster(node).view().observation();
        assert_eq!(observation.check_serving(), Err(NoPeers));
        assert_eq!(observation.check_ready(1, false), Err(NoPeers));
        assert_eq!(observation.check_health(), Err(NoPeers));
        let [
            Diagnostic::JoinDelayed { .. },
            Diagnostic::JoinStalled(reason),
        ] = &world.node(node).diagnostics[..]
        else {
            panic!("{:?}", world.node(node).diagnostics);
        };
        assert!(reason.contains("waiting for old@h; check the cookie"));
    }

    world.list("bad@h", &all[..2]);
    world.run_until(500, |world| {
        world.serves("bad@h") && world.serves("worse@h")
    });
    let observation = world.cluster("bad@h").view().observation();
    assert_eq!(observation.check_health(), Ok(()));
}

#[test]
fn unlisted_client_does_not_end_the_wait() {
    let mut world = running();
    world.start("bad@h", 0, &["old@h"]);
    world.start("worse@h", 0, &["bad@h"]);
    world.run(40_000);
    assert!(world.serves("worse@h") && !world.serves("bad@h"));
}

#[test]
fn unreachable_node_does_not_delay_one_that_has_found_the_cluster() {
    let mut world = running();
    start(
        &mut world,
        &["bad@h", "new@h"],
        &["bad@h", "new@h", "old@h"],
    );
    world.run_until(300, |world| world.serves("new@h"));
}

#[test]
fn node_waits_for_a_current_listing() {
    for contact in [
        Contact::Searching(true),
        Contact::Listed([].into()),
        Contact::Listed([name("gone@h")].into()),
    ] {
        let mut world = running();
        world.start("new@h", 0, &[]);
        world.contact("new@h", contact);
        world.dial("new@h", "gone@h");
        world.run(40_000);
        assert!(!world.serves("new@h"));
        world.list("new@h", &["old@h"]);
        world.run_until(300, |world| world.serves("new@h"));
    }
}

#[test]
fn node_waits_for_a_peer_that_was_down_only_briefly() {
    let mut world = running();
    start(&mut world, &["bad@h"], &["bad@h", "old@h", "late@h"]);
    world.start("late@h", 0, &[]);
    world.kill("old@h");
    world.list("bad@h", &["bad@h", "late@h"]);
    world.run(5_000);
    assert!(!world.serves("bad@h"));
}

#[test]
fn seed_without_tiebeam_ends_the_wait_but_one_of_another_cluster_does_not() {
    let mut world = World::default();
    let config = Config {
        cluster: "other".into(),
        ..Config::new(name("foreign@h"), 1, Kind::Beam)
    };
    world.add("foreign@h", Cluster::new(config).ok());
    world.add("plain@h", None);
    world.start("a@h", 0, &["plain@h"]);
    world.start("b@h", 0, &["foreign@h"]);
    world.run_until(500, |world| world.serves("a@h"));
    world.run(40_000);
    assert!(!world.serves("b@h"));
}

#[test]
fn options_end_the_wait() {
    let mut world = running();
    world.policy.bootstrap_timeout = Some(Duration::from_secs(15));
    world.start("bad@h", 0, &["old@h"]);
    let waited = world.run_until(16_000, |world| world.serves("bad@h"));
    assert_eq!(waited / 1_000, 15);
    let last = world.node("bad@h").diagnostics.last();
    assert!(matches!(last, Some(Diagnostic::JoinTimedOut { .. })));

    world.policy.ready_when_alone = true;
    world.start("worse@h", 0, &["old@h"]);
    assert!(world.serves("worse@h"));
}
