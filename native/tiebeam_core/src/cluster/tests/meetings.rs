//! Raft groups that meet more than once, and what a group that has yielded leaves behind.

use alloc::string::ToString;
use alloc::sync::Arc;

use super::name;
use super::world::World;
use crate::raft::fsm::Expect;
use crate::raft::group::{self, Request};
use crate::{CallId, Command, Contact, Diagnostic, Duration, Event};

/// Starts nodes that each bootstrap alone, the oldest first.
fn separate_groups(nodes: &[&str]) -> World {
    let mut world = World::with_range();
    for node in nodes {
        world.start(node, 1, &[]);
        world.await_ready(&[node]);
        world.run(5_000);
    }
    world
}

fn put(world: &mut World, node: &str, key: &str) {
    let command = Command::Raft(Request {
        command: group::Command::Put {
            key: key.into(),
            value: Arc::default(),
            expect: Expect::Anything,
        },
        timeout: Duration::from_secs(1),
    });
    let call = CallId(world.now);
    world.send(node, Event::Asked { call, command });
    world.run(1_000);
}

fn meet(world: &mut World, from: &str, to: &str) {
    world.isolated.clear();
    world.dial(from, to);
    world.run(3_000);
}

fn has_yielded(world: &mut World, node: &str) -> bool {
    let logged = &world.node(node).diagnostics;
    (logged.iter()).any(|it| matches!(it, Diagnostic::GroupYielded { .. }))
}

#[test]
fn group_is_not_judged_by_its_rank_in_an_earlier_meeting() {
    for key in ["order", "tiebeam/child/game"] {
        let mut world = separate_groups(&["laptop@h", "server@h", "stray@h"]);
        // A group's age ends at its last write.
        put(&mut world, "server@h", "tiebeam/other");
        meet(&mut world, "stray@h", "server@h");
        assert!(has_yielded(&mut world, "stray@h"));
        world.run(10_000);
        put(&mut world, "server@h", key);
        put(&mut world, "laptop@h", "tiebeam/other");

        meet(&mut world, "laptop@h", "server@h");
        assert!(!has_yielded(&mut world, "server@h"), "{key}");
        assert!(has_yielded(&mut world, "laptop@h"), "{key}");
    }
}

#[test]
fn decision_does_not_bind_a_group_that_has_got_keys_since() {
    let both = ["laptop@h", "server@h"];
    for (unlisting, disconnects) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut world = separate_groups(&both);
        for node in both {
            world.contact(node, Contact::Listed(both.map(name).into()));
        }
        // One side's discovery keeps the groups from merging, although the older would prevail.
        world.list(both[unlisting], &[both[unlisting]]);
        put(&mut world, "laptop@h", "tiebeam/other");
        meet(&mut world, "laptop@h", "server@h");
        if disconnects {
            world.isolate("laptop@h");
        }
        put(&mut world, "server@h", "order");
        world.run(2_000);

        world.contact(both[unlisting], Contact::Listed(both.map(name).into()));
        meet(&mut world, "laptop@h", "server@h");
        let yielded = both.map(|node| has_yielded(&mut world, node));
        assert_eq!(yielded, [true, false], "{unlisting}, {disconnects}");
    }
}

#[test]
fn group_with_a_node_list_yields_only_to_a_group_that_it_names() {
    let (a, b, laptop) = ("a@h", "b@h", "laptop@h");
    for (join_a, join_b, yields) in [
        (&[a][..], &[a][..], false),
        (&[], &[a], false),
        (&[], &[a, laptop], true),
        (&[a], &[a, laptop], true),
        (&[], &[], true),
    ] {
        let mut world = separate_groups(&[laptop]);
        world.run(30_000);
        put(&mut world, laptop, "test");
        world.isolate(laptop);
        world.start(a, 1, join_a);
        world.await_ready(&[a]);
        world.start(b, 1, join_b);
        world.dial(b, a);
        world.await_ready(&[b]);
        put(&mut world, a, "order");

        meet(&mut world, laptop, a);
        world.run(20_000);
        let yielded = [a, b, laptop].map(|node| has_yielded(&mut world, node));
        assert_eq!(yielded, [yields, yields, false], "{join_a:?}, {join_b:?}");
    }
}

#[test]
fn nodes_that_list_only_themselves_merge() {
    let (old, new) = ("old@h", "new@h");
    for (from, to) in [(old, new), (new, old)] {
        let mut world = World::with_range();
        for node in [old, new] {
            world.start(node, 1, &[node]);
            world.await_ready(&[node]);
        }
        put(&mut world, old, "order");

        meet(&mut world, from, to);
        let yielded = [old, new].map(|node| has_yielded(&mut world, node));
        assert_eq!(yielded, [false, true]);
        world.await_ready(&[old, new]);
    }
}

/// A world in which `old@h` has yielded with a key, and the other group has gone.
fn with_yielded_keys() -> World {
    let mut world = separate_groups(&["laptop@h", "old@h"]);
    put(&mut world, "old@h", "order");
    put(&mut world, "laptop@h", "test");
    meet(&mut world, "laptop@h", "old@h");
    assert!(has_yielded(&mut world, "old@h"));
    world.kill("laptop@h");
    world
}

#[test]
fn new_node_waits_until_a_listed_peer_with_yielded_keys_is_reset() {
    for (max_voters, is_seed) in [(Some(3), true), (Some(3), false), (None, true)] {
        let mut world = with_yielded_keys();
        world.policy.max_voters = max_voters;
        world.start("new@h", 1, if is_seed { &["old@h"] } else { &[] });
        if !is_seed {
            world.list("new@h", &["new@h", "old@h"]);
        }
        world.run(200_000);
        assert!(world.cluster("new@h").wants_contacts() && !world.serves("new@h"));
        let mut warnings = (world.node("new@h").diagnostics.iter()).filter(|it| it.is_warning());
        let warning = warnings.next().unwrap().to_string();
        for part in ["old@h", "export", "reset"] {
            assert!(warning.contains(part), "{warning}");
        }

        world.kill("old@h");
        world.start("old@h", 1, &["new@h"]);
        world.await_ready(&["new@h", "old@h"]);
    }
}

#[test]
fn wait_for_yielded_keys_is_limited_if_they_are_unlisted_or_with_a_bootstrap_timeout() {
    for (join, timeout, seconds) in [(&[][..], None, 30), (&["old@h"], Some(45), 45)] {
        let mut world = with_yielded_keys();
        world.policy.bootstrap_timeout = timeout.map(Duration::from_secs);
        world.start("new@h", 1, join);
        world.dial("new@h", "old@h");
        assert_eq!(world.await_ready(&["new@h"]) / 1_000, seconds);
    }
}

#[test]
fn yielded_keys_do_not_keep_another_application_from_traffic() {
    for (declines_vote, limit) in [(true, 35_000), (false, 65_000)] {
        let mut world = with_yielded_keys();
        world.is_beam = true;
        world.policy.declines_vote = declines_vote;
        world.start("web@h", 1, &["old@h"]);
        world.run_until(limit, |world| world.serves("web@h"));
        assert!(world.cluster("web@h").wants_contacts());
    }
}
