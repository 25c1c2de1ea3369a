//! New nodes join a running Raft group, however late it replies, and never bootstrap another.

use alloc::string::ToString;

use super::name;
use super::world::World;
use crate::leadership::group::{Condition, Readiness};
use crate::{Contact, Diagnostic};

/// A world in which `old@h` has a group of its own, and is frozen.
fn frozen_cluster() -> World {
    let mut world = World::default();
    world.start("old@h", 1, &[]);
    world.await_ready(&["old@h"]);
    world.node("old@h").frozen = true;
    world
}

/// Asserts that the nodes wait for `old@h`, and join its group once `thaw` has run.
#[track_caller]
fn assert_joins(mut world: World, nodes: &[&str], thaw: impl FnOnce(&mut World)) {
    world.run(20_000);
    for node in nodes {
        assert!(world.cluster(node).wants_contacts(), "{node} has a group");
        let readiness = world.cluster(node).view().readiness();
        assert_eq!(readiness, Some(Readiness::Founding));
    }
    world.node("old@h").frozen = false;
    thaw(&mut world);
    world.run(40_000);
    for node in nodes.iter().chain(&["old@h"]) {
        assert_eq!(world.cluster(node).view().group(), Some(Condition::Led));
        assert_eq!(world.cluster(node).view().members().count(), world.len());
    }
}

#[test]
fn waits_for_a_silent_seed() {
    let mut world = frozen_cluster();
    world.start("new@h", 1, &["old@h"]);
    assert_joins(world, &["new@h"], |world| world.dial("new@h", "old@h"));
}

#[test]
fn waits_for_discovery_and_for_the_nodes_that_it_finds() {
    for contact in [Contact::Searching(true), Contact::Found(name("old@h"))] {
        let mut world = frozen_cluster();
        world.start("new@h", 1, &[]);
        world.contact("new@h", contact);
        assert_joins(world, &["new@h"], |world| world.dial("new@h", "old@h"));
    }
}

#[test]
fn waits_for_a_connected_node_that_does_not_reply() {
    let mut world = frozen_cluster();
    world.start("new@h", 1, &[]);
    world.node("old@h").frozen = false;
    world.dial("new@h", "old@h");
    world.node("old@h").frozen = true;
    assert_joins(world, &["new@h"], |_| {});
}

#[test]
fn one_new_node_that_knows_the_cluster_holds_back_the_others() {
    let mut world = frozen_cluster();
    world.start("c@h", 2, &["old@h"]);
    world.start("a@h", 2, &["c@h"]);
    world.start("b@h", 2, &["c@h", "a@h"]);
    let thaw = |world: &mut World| world.dial("c@h", "old@h");
    assert_joins(world, &["a@h", "b@h", "c@h"], thaw);
}

#[test]
fn finds_the_group_through_a_seed_that_takes_no_part_in_it() {
    let mut world = frozen_cluster();
    world.node("old@h").frozen = false;
    world.start("client@h", 0, &["old@h"]);
    world.run(1000);
    world.start("new@h", 1, &["client@h"]);
    world.run(10_000);
    assert_eq!(world.cluster("new@h").view().group(), Some(Condition::Led));
    assert_eq!(world.cluster("new@h").view().members().count(), 3);
}

#[test]
fn a_first_start_does_not_wait_for_nodes_that_run_no_tiebeam_or_not_at_all() {
    let mut world = World::default();
    world.add("plain@h", None);
    let nodes = ["a@h", "b@h", "c@h"];
    for node in nodes {
        world.start(node, 3, &["a@h", "b@h", "c@h", "absent@h", "plain@h"]);
    }
    let took = world.await_ready(&nodes);
    assert!(took < 1000, "{took} ms");
    assert_eq!(world.node("a@h").diagnostics, []);
}

#[test]
fn the_wait_is_bounded_and_logged_and_a_foreign_group_makes_nodes_unready() {
    let mut world = frozen_cluster();
    world.start("new@h", 1, &["old@h"]);
    let took = world.await_ready(&["new@h"]);
    assert!((30_000..31_000).contains(&took), "{took} ms");
    let logged = &world.node("new@h").diagnostics;
    let [
        delayed @ Diagnostic::BootstrapDelayed { .. },
        over @ Diagnostic::BootstrapTimedOut { .. },
    ] = &logged[..]
    else {
        panic!("{logged:?}");
    };
    assert!(delayed.to_string().contains("old@h") && over.to_string().contains("old@h"));

    world.node("old@h").frozen = false;
    world.dial("new@h", "old@h");
    world.run(1000);
    assert!(!world.is_ready("new@h") && !world.is_ready("old@h"));
}
