//! New nodes join a running Raft group, however late it replies, and never bootstrap another.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::name;
use super::world::World;
use crate::raft::group::{Condition, Readiness, Voters};
use crate::{Contact, Diagnostic, Duration, Event};

/// A world without disks in which `old@h` has a group of its own, and is frozen.
fn frozen_cluster() -> World {
    let mut world = World::default().diskless();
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
fn bootstrap_waits_for_silent_seed() {
    let mut world = frozen_cluster();
    world.start("new@h", 1, &["old@h"]);
    assert_joins(world, &["new@h"], |world| world.dial("new@h", "old@h"));
}

#[test]
fn bootstrap_waits_for_discovered_nodes() {
    for contact in [Contact::Searching(true), Contact::Found(name("old@h"))] {
        let mut world = frozen_cluster();
        world.start("new@h", 1, &[]);
        world.contact("new@h", contact);
        assert_joins(world, &["new@h"], |world| world.dial("new@h", "old@h"));
    }
}

#[test]
fn only_named_voters_give_up_on_silent_seeds_and_discovery() {
    for seeds in [&[][..], &["old@h"]] {
        for voters in [Voters::Expect(1), Voters::Named([name("new@h")].into())] {
            let mut world = frozen_cluster();
            world.start_with("new@h", Some(voters.clone()), seeds);
            world.contact("new@h", Contact::Searching(seeds.is_empty()));
            world.run(29_000);
            assert!(!world.is_ready("new@h"));
            world.run(600_000);
            assert_eq!(world.is_ready("new@h"), voters != Voters::Expect(1));
        }
    }
}

#[test]
fn bootstrap_waits_for_unresponsive_peer() {
    let mut world = frozen_cluster();
    world.start("new@h", 1, &[]);
    world.node("old@h").frozen = false;
    world.dial("new@h", "old@h");
    world.node("old@h").frozen = true;
    assert_joins(world, &["new@h"], |_| {});
}

#[test]
fn known_cluster_prevents_second_bootstrap() {
    let mut world = frozen_cluster();
    world.start("c@h", 2, &["old@h"]);
    world.start("a@h", 2, &["c@h"]);
    world.start("b@h", 2, &["c@h", "a@h"]);
    let thaw = |world: &mut World| world.dial("c@h", "old@h");
    assert_joins(world, &["a@h", "b@h", "c@h"], thaw);
}

#[test]
fn arriving_seeds_do_not_delay_a_bootstrap_again() {
    let nodes = ["a@h", "b@h", "c@h", "d@h", "e@h", "f@h", "g@h", "h@h"];
    let (first, late) = nodes.split_at(3);
    let voters = Voters::Named(first.iter().copied().map(name).collect());
    let mut world = World::default().diskless();
    for node in late {
        world.add(node, None);
        world.node(node).frozen = true;
    }
    for node in first {
        world.start_with(node, Some(voters.clone()), &nodes);
    }
    for node in &late[..3] {
        world.run(20_000);
        world.start_with(node, Some(voters.clone()), &nodes);
    }
    world.run(5_000);
    assert!(first.iter().all(|node| world.is_ready(node)));
}

/// Runs `test` with enough nodes to defer checks, once with each way to configure the voters.
fn with_many_nodes(test: impl Fn(&[&str], Voters)) {
    let nodes: Vec<String> = (10..26).map(|number| format!("n{number}@h")).collect();
    let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
    let named = nodes[..3].iter().copied().map(name).collect();
    test(&nodes, Voters::Named(named));
    test(&nodes, Voters::Expect(3));
}

#[test]
fn many_nodes_bootstrap_one_group_promptly() {
    with_many_nodes(|nodes, voters| {
        let mut world = World::default().diskless();
        world.add("plain@h", None);
        world.start("client@h", 0, &[]);
        let seeds = [nodes, &["plain@h", "client@h", "absent@h"]].concat();
        for node in nodes {
            world.start_with(node, Some(voters.clone()), &seeds);
        }
        let elapsed = world.await_ready(nodes);
        assert!(elapsed < 2000, "{elapsed} ms with {voters:?}");
        assert_eq!(world.node(nodes[0]).diagnostics, []);
        assert!(converge(world, nodes), "{voters:?}");
    });
}

#[test]
fn one_node_defers_large_bootstrap() {
    with_many_nodes(|nodes, voters| {
        let mut world = frozen_cluster();
        let (last, others) = nodes.split_last().unwrap();
        for node in others {
            world.start_with(node, Some(voters.clone()), &nodes[..1]);
        }
        world.start_with(last, Some(voters), &[nodes[0], "old@h"]);
        assert_joins(world, nodes, |world| world.dial(last, "old@h"));
    });
}

#[test]
fn non_raft_seed_reveals_existing_group() {
    let mut world = frozen_cluster();
    world.node("old@h").frozen = false;
    world.start("client@h", 0, &["old@h"]);
    world.run(1000);
    world.start("new@h", 1, &["client@h"]);
    world.run(10_000);
    assert_eq!(world.cluster("new@h").view().group(), Some(Condition::Led));
    assert_eq!(world.cluster("new@h").view().members().count(), 3);
}

/// Whether the nodes end up in one Raft group. Nodes of different groups are not ready.
fn converge(mut world: World, nodes: &[&str]) -> bool {
    world.run(5000);
    nodes.iter().all(|node| world.is_ready(node))
}

#[test]
fn node_joins_at_any_bootstrap_stage() {
    let (low, high) = (["a@h", "b@h", "c@h"], ["x@h", "y@h", "z@h"]);
    for (old, new) in [(low, high), (high, low)] {
        for (expect, disk_latency) in [(1, 0), (1, 40), (2, 40), (3, 0), (3, 40)] {
            for delay in (0..200).step_by(5) {
                let (old, new) = (&old[..expect], &new[..expect]);
                let all = [old, new].concat();
                let mut world = World::default();
                world.disk_latency = disk_latency;
                old.iter().for_each(|node| world.start(node, expect, old));
                world.run(delay);
                new.iter().for_each(|node| world.start(node, expect, &all));
                assert!(
                    converge(world, &all),
                    "{new:?} started {delay} ms after {old:?}; writes take {disk_latency} ms"
                );
            }
        }
    }
}

#[test]
fn voter_lost_during_bootstrap_is_replaced() {
    let old = ["b@h", "c@h", "d@h"];
    for new in ["a@h", "z@h"] {
        for delay in (0..150).step_by(10) {
            let mut world = World::default();
            (world.disk_latency, world.is_diskless) = (40, true);
            old.iter().for_each(|node| world.start(node, 3, &old));
            world.run(delay);
            world.kill("d@h");
            world.start(new, 3, &old);
            // If the group already exists, the dead voter keeps its vote for a minute.
            world.run_until(62_000, |world| world.is_ready(new));
            assert!(
                converge(world, &["b@h", "c@h", new]),
                "{new} replaced a voter after {delay} ms"
            );
        }
    }
}

#[test]
fn first_contact_survives_freeze() {
    for (old, new) in [("a@h", "z@h"), ("z@h", "a@h")] {
        for frozen in [old, new] {
            for delay in (0..40).step_by(5) {
                let mut world = World::default();
                world.start(old, 1, &[]);
                world.await_ready(&[old]);
                world.start(new, 1, &[old]);
                world.run(delay);
                world.node(frozen).frozen = true;
                world.run(20_000);
                world.node(frozen).frozen = false;
                world.dial(new, old);
                assert!(
                    converge(world, &[old, new]),
                    "{frozen} froze {delay} ms after {new} started"
                );
            }
        }
    }
}

#[test]
fn non_raft_member_does_not_delay_bootstrap() {
    let mut world = World::default();
    world.start("client@h", 0, &[]);
    world.start("new@h", 1, &["client@h"]);
    let elapsed = world.await_ready(&["new@h"]);
    assert!(elapsed < 1000, "{elapsed} ms");
}

#[test]
fn diskless_nodes_ignore_plain_and_absent_nodes() {
    let mut world = World::default().diskless();
    world.add("plain@h", None);
    let nodes = ["a@h", "b@h", "c@h"];
    for node in nodes {
        world.start(node, 3, &["a@h", "b@h", "c@h", "absent@h", "plain@h"]);
    }
    let elapsed = world.await_ready(&nodes);
    assert!(elapsed < 1000, "{elapsed} ms");
    assert_eq!(world.node("a@h").diagnostics, []);
}

#[test]
fn wait_for_seed_can_be_bounded_and_groups_merge() {
    let mut world = frozen_cluster();
    world.policy.bootstrap_timeout = Some(Duration::from_secs(30));
    world.start("new@h", 1, &["old@h"]);
    let elapsed = world.await_ready(&["new@h"]);
    assert!((30_000..31_000).contains(&elapsed), "{elapsed} ms");
    let logged = &world.node("new@h").diagnostics;
    let [
        delayed @ Diagnostic::BootstrapDelayed { .. },
        timed_out @ Diagnostic::BootstrapTimedOut { .. },
        bootstrapped @ Diagnostic::BootstrappedWithout(_),
    ] = &logged[..]
    else {
        panic!("{logged:?}");
    };
    assert!(delayed.to_string().contains("old@h") && timed_out.to_string().contains("old@h"));
    assert!(bootstrapped.is_error() && bootstrapped.to_string().contains("old@h"));

    world.node("old@h").frozen = false;
    world.dial("new@h", "old@h");
    world.run(5000);
    for node in ["new@h", "old@h"] {
        assert_eq!(world.cluster(node).view().group(), Some(Condition::Led));
        assert!(world.is_ready(node));
    }
}

#[test]
fn wait_for_listed_node_lasts_until_it_is_unlisted() {
    let mut world = frozen_cluster();
    world.start("new@h", 1, &[]);
    world.contact(
        "new@h",
        Contact::Listed([name("new@h"), name("old@h")].into()),
    );
    world.run(55_000);
    let logged = &world.node("new@h").diagnostics;
    assert!(matches!(&logged[..], [delayed] if !delayed.is_warning()));
    assert!(!logged[0].to_string().contains("check"));

    world.run(145_000);
    let reason = world.cluster("new@h").view().unavailable_reason().unwrap();
    assert!(reason.contains("no reply from old@h; check"), "{reason}");
    let warnings = &world.node("new@h").diagnostics[1..];
    assert_eq!(warnings, [Diagnostic::BootstrapStalled(reason)]);

    world.contact("new@h", Contact::Listed([name("new@h")].into()));
    assert!(world.await_ready(&["new@h"]) < 1000);
    assert_eq!(world.cluster("new@h").view().unavailable_reason(), None);
}

#[test]
fn empty_discovery_delays_a_lone_bootstrap() {
    let mut world = World::default().diskless();
    world.policy.ready_when_alone = true;
    world.start("new@h", 1, &[]);
    world.contact("new@h", Contact::Listed(Vec::new()));
    world.run(11_000);
    let view = world.cluster("new@h").view();
    assert_eq!(view.readiness(), Some(Readiness::Alone));
    assert_eq!(
        view.unavailable_reason(),
        Some(format!(
            "{:#}. Command: `tiebeam voters new@h --force-new-cluster`",
            Diagnostic::BootstrapUnlisted
        ))
    );
    world.run(100_000);
    assert!(!world.has_group("new@h"));
    world.list("new@h", &["new@h"]);
    world.run_until(1_000, |world| world.has_group("new@h"));
}

#[test]
fn failed_dial_counts_until_it_is_old_or_that_peer_is_down() {
    let mut world = World::default();
    world.policy.ready_when_alone = true;
    world.start("new@h", 2, &[]);
    let is_alone =
        |world: &mut World| world.cluster("new@h").view().readiness() == Some(Readiness::Alone);
    world.contact("new@h", Contact::Unreachable(name("a@h")));
    assert!(world.run_until(121_000, is_alone) >= 120_000);

    world.contact("new@h", Contact::Unreachable(name("a@h")));
    world.contact("new@h", Contact::NotRunning(name("b@h")));
    assert!(!is_alone(&mut world));
    world.contact("new@h", Contact::NotRunning(name("a@h")));
    assert!(is_alone(&mut world));
}

#[test]
fn listing_without_this_node_is_no_evidence() {
    for stale in [&[][..], &["gone@h"]] {
        let mut world = World::with_range();
        world.start("new@h", 1, &[]);
        world.list("new@h", stale);
        world.run(100_000);
        let view = world.cluster("new@h").view();
        assert_eq!(view.readiness(), Some(Readiness::Founding), "{stale:?}");
        assert_eq!(
            view.unavailable_reason(),
            Some(format!(
                "{:#}. Command: `tiebeam voters new@h --force-new-cluster`",
                Diagnostic::BootstrapUnlisted
            ))
        );

        world.list("new@h", &["new@h"]);
        assert!(world.await_ready(&["new@h"]) < 500);
    }
}

#[test]
fn nodes_that_only_list_each_other_bootstrap_one_group() {
    let mut world = World::with_range();
    world.start("a@h", 1, &[]);
    world.start("b@h", 1, &[]);
    world.list("a@h", &["b@h"]);
    world.list("b@h", &["a@h"]);
    assert!(world.await_ready(&["a@h", "b@h"]) < 2_000);
    assert_eq!(world.cluster("a@h").view().group(), Some(Condition::Led));
}

#[test]
fn ready_when_alone_bootstraps_from_any_listing() {
    let mut world = World::with_range();
    world.policy.ready_when_alone = true;
    world.start("new@h", 1, &[]);
    world.list("new@h", &["gone@h"]);
    assert!(world.await_ready(&["new@h"]) < 500);
}

#[test]
fn named_voters_are_dialled_although_they_are_unlisted() {
    let mut world = World::default();
    let voters = Voters::Named([name("a@h"), name("b@h")].into());
    for node in ["a@h", "b@h"] {
        world.start_with(node, Some(voters.clone()), &[]);
        world.list(node, &[node]);
    }
    assert!(world.await_ready(&["a@h", "b@h"]) < 2_000);
}

#[test]
fn vm_without_tiebeam_is_not_booting_it() {
    let mut world = World::with_range();
    world.add("stock@h", None);
    world.start("new@h", 1, &[]);
    world.list("new@h", &["new@h", "stock@h"]);
    world.run(2_000);
    assert!(!world.is_ready("new@h"));
    world.contact("new@h", Contact::WithoutTiebeam(name("stock@h")));
    assert!(world.await_ready(&["new@h"]) < 500);
}

#[test]
fn wait_for_a_node_that_rejects_connections_names_the_first_deploy() {
    let mut world = World::with_range();
    world.add("stock@h", None);
    world.isolate("stock@h");
    world.start("new@h", 1, &[]);
    world.list("new@h", &["new@h", "stock@h"]);
    world.run(3_000);
    let logged = world.node("new@h").diagnostics[0].to_string();
    assert!(logged.contains("The first deploy"), "{logged}");
    let observe = |world: &mut World| world.cluster("new@h").view().observation();
    assert_eq!(observe(&mut world).check_health(), Ok(()));
    world.run(120_000);
    assert!(observe(&mut world).check_health().is_err());
    assert!(observe(&mut world).check_serving().is_err());
}

/// A world in which `new@h` has met the group of `old@h`, and was cut off before it got the log.
fn cut_off_while_joining(mut world: World, join: &[&str]) -> World {
    world.start("old@h", 1, &[]);
    world.await_ready(&["old@h"]);
    world.start("new@h", 1, join);
    world.dial("new@h", "old@h");
    world.run_until(1_000, |world| !world.cluster("new@h").wants_contacts());
    world.isolate("new@h");
    world.run(200_000);
    assert!(world.cluster("new@h").wants_contacts(), "a second group");
    world
}

#[test]
fn node_that_has_seen_a_group_waits_for_it() {
    for join in [&["old@h"][..], &[]] {
        for world in [World::with_range(), World::default()] {
            let mut world = cut_off_while_joining(world, join);
            world.isolated.clear();
            assert!(world.await_ready(&["new@h"]) < 40_000);
            assert!(converge(world, &["old@h", "new@h"]));
        }
    }
}

#[test]
fn node_that_has_seen_a_group_starts_over_once_that_is_gone() {
    let exited = |world: &mut World| {
        let (node, creation) = (name("old@h"), 1);
        world.send("new@h", Event::Gone { node, creation });
    };
    let unlisted = |world: &mut World| world.list("new@h", &["new@h"]);
    for evidence in [exited, unlisted] {
        let mut world = cut_off_while_joining(World::with_range(), &[]);
        evidence(&mut world);
        assert!(world.await_ready(&["new@h"]) < 1_000);
    }
}
