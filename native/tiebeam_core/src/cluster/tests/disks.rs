//! In a cluster with disks, no Raft group is bootstrapped while a listed node could hold the data.

use alloc::format;
use alloc::string::ToString;

use super::name;
use super::world::World;
use crate::raft::group::Voters;
use crate::{CallId, Command, Contact, Diagnostic, Duration, Event};

const NEW: [&str; 3] = ["app@new1", "app@new2", "app@new3"];
const OLD: &str = "app@old";
const ALL: [&str; 4] = [NEW[0], NEW[1], NEW[2], OLD];

/// How the nodes know of each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Seeds,
    StaticList,
    Discovery,
}

/// Why [`OLD`] does not say whether it has data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Down,
    Booting,
    Frozen,
    OtherClusterId,
}

fn start(world: &mut World, node: &str, voters: &Voters, source: Source) {
    let seeds = if source == Source::Seeds {
        &ALL[..]
    } else {
        &[]
    };
    world.start_with(node, Some(voters.clone()), seeds);
    if source == Source::StaticList {
        world.contact(node, Contact::Static(ALL.map(name).into()));
    }
    if source != Source::Seeds {
        world.list(node, &ALL);
    }
}

/// Runs `test` with each way to set the voters and to list the nodes.
fn with_any_settings(test: impl Fn(World, Voters, Source)) {
    for source in [Source::Seeds, Source::StaticList, Source::Discovery] {
        test(World::with_range(), Voters::Expect(1), source);
        let named = Voters::Named(NEW.map(name).into());
        for voters in [Voters::Expect(1), Voters::Expect(3), named] {
            test(World::default(), voters, source);
        }
    }
}

fn has_logged(world: &mut World, node: &str, is_match: impl Fn(&Diagnostic) -> bool) -> bool {
    world.node(node).diagnostics.iter().any(is_match)
}

fn check_wait_for(fault: Fault) {
    with_any_settings(|mut world, voters, source| {
        let context = format!("{voters:?}, {source:?}");
        match fault {
            Fault::Down => {}
            Fault::Booting | Fault::Frozen => {
                world.add(OLD, None);
                world.node(OLD).frozen = fault == Fault::Frozen;
            }
            Fault::OtherClusterId => {
                world.cluster_id = Some("other");
                world.start(OLD, 1, &[]);
                world.cluster_id = None;
            }
        }
        for node in NEW {
            start(&mut world, node, &voters, source);
        }
        world.run(100_000);
        let is_advice = |text: &str| text.contains(OLD) && text.contains("force_new_cluster");
        for node in NEW {
            assert!(!world.has_group(node), "{context}");
            let reason = world.reason(node);
            assert!(is_advice(&reason), "{context}: {reason}");
            assert!(has_logged(&mut world, node, |it| is_advice(
                &it.to_string()
            )));
            // A rollout must not stop a node that runs.
            let is_down = matches!(fault, Fault::Down | Fault::Booting);
            assert_eq!(world.serves(node), is_down, "{context}");
        }

        world.kill(OLD);
        start(&mut world, OLD, &voters, source);
        world.await_ready(&ALL);
        for node in ALL {
            let is_bad =
                |it: &Diagnostic| it.is_error() || matches!(it, Diagnostic::GroupYielded { .. });
            assert!(!has_logged(&mut world, node, is_bad), "{context}");
        }
    });
}

#[test]
fn node_that_is_down_is_awaited() {
    check_wait_for(Fault::Down);
}

#[test]
fn node_that_has_not_started_tiebeam_is_awaited() {
    check_wait_for(Fault::Booting);
}

#[test]
fn node_that_cannot_be_reached_is_awaited() {
    check_wait_for(Fault::Frozen);
}

#[test]
fn node_with_another_cluster_id_is_awaited() {
    check_wait_for(Fault::OtherClusterId);
}

#[test]
fn vm_without_the_code_is_not_awaited() {
    with_any_settings(|mut world, voters, source| {
        world.add(OLD, None);
        for node in NEW {
            start(&mut world, node, &voters, source);
        }
        world.run(2_000);
        for node in NEW {
            world.contact(node, Contact::WithoutTiebeam(name(OLD)));
        }
        assert!(world.await_ready(&NEW) < 3_000, "{voters:?}, {source:?}");
    });
}

#[test]
fn servers_that_start_once_the_previous_one_serves_need_one_minute() {
    with_any_settings(|mut world, voters, source| {
        for node in ALL {
            start(&mut world, node, &voters, source);
            world.run_until(62_000, |world| world.serves(node));
        }
        world.await_ready(&ALL);
        assert!(world.now < 80_000, "{voters:?}, {source:?}");
    });
}

#[test]
fn seed_that_has_replied_and_exited_is_awaited_again() {
    for is_graceful in [false, true] {
        let mut world = World::with_range();
        for node in &NEW[..2] {
            world.start(node, 1, &NEW);
        }
        world.run(5_000);
        if is_graceful {
            let (call, command) = (CallId(1), Command::Leave);
            world.send(NEW[1], Event::Asked { call, command });
            world.run(1_000);
        }
        world.kill(NEW[1]);
        let (node, creation) = (name(NEW[1]), 1);
        world.send(NEW[0], Event::Gone { node, creation });
        world.start(NEW[2], 1, &[NEW[0]]);
        world.run(100_000);
        for node in [NEW[0], NEW[2]] {
            assert!(!world.has_group(node) && world.serves(node), "{node}");
        }
        assert!(world.reason(NEW[0]).contains(NEW[1]));
    }
}

#[test]
fn diskless_voter_is_refused_beside_a_disk() {
    // The worker's name decides who would propose the Raft group.
    for (worker, expect) in [("a@w", 1), ("z@w", 1), ("a@w", 2), ("z@w", 2)] {
        for has_group in [false, true] {
            let mut world = World::default();
            let servers = &NEW[..expect];
            for server in servers {
                world.start(server, expect, servers);
            }
            if has_group {
                world.await_ready(servers);
            }
            world.is_diskless = true;
            world.start(worker, expect, servers);
            world.run(5_000);
            assert!(servers.iter().all(|server| world.is_ready(server)));
            assert!(!world.is_ready(worker) && !world.serves(worker));
            assert!(world.reason(worker).contains("`voter: false`"));

            world.kill(worker);
            world.policy.declines_vote = true;
            world.start(worker, expect, servers);
            world.await_ready(&[worker]);
        }
    }
}

#[test]
fn diskless_voter_restarts_beside_a_learner_with_a_disk() {
    let named = Voters::Named(NEW.map(name).into());
    for (voters, declines_vote) in [(Voters::Expect(3), true), (named, false)] {
        let mut world = World::default();
        world.policy.declines_vote = declines_vote;
        start(&mut world, OLD, &voters, Source::Seeds);
        (world.policy.declines_vote, world.is_diskless) = (false, true);
        for node in NEW {
            start(&mut world, node, &voters, Source::Seeds);
        }
        world.await_ready(&ALL);

        world.kill(NEW[0]);
        start(&mut world, NEW[0], &voters, Source::Seeds);
        world.await_ready(&ALL);
        for node in NEW {
            let is_warned = |it: &Diagnostic| matches!(it, Diagnostic::DisklessVoter(_));
            assert!(!has_logged(&mut world, node, is_warned), "{voters:?}");
        }
    }
}

#[test]
fn diskless_voter_is_refused_beside_an_initial_voter_that_it_does_not_name() {
    let mut world = World::default();
    world.start_with(OLD, Some(Voters::Named([name(OLD)].into())), &[]);
    world.await_ready(&[OLD]);
    world.is_diskless = true;
    world.start_with(NEW[0], Some(Voters::Named([name(NEW[0])].into())), &[OLD]);
    world.run(5_000);
    assert!(world.reason(NEW[0]).contains("`voter: false`"));
}

#[test]
fn listed_members_without_raft_are_a_current_listing() {
    for mut world in [World::default(), World::with_range()] {
        let policy = core::mem::take(&mut world.policy);
        world.start("worker@w", 0, &[]);
        world.policy = policy;
        world.start(NEW[0], 1, &[]);
        world.list(NEW[0], &["worker@w"]);
        assert!(world.await_ready(&NEW[..1]) < 2_000);
    }
}

#[test]
fn diskless_nodes_bootstrap_beside_another_cluster() {
    let mut world = World::with_range().diskless();
    world.start(OLD, 1, &[]);
    world.cluster_id = Some("other");
    world.start(NEW[0], 1, &[]);
    world.list(NEW[0], &[NEW[0], OLD]);
    assert!(world.await_ready(&NEW[..1]) < 1_000);
}

#[test]
fn guessed_name_on_a_host_in_use_gets_only_its_time_to_boot() {
    let mut world = World::with_range();
    world.start("api@a", 1, &[]);
    world.list("api@a", &["api@a", "app@a"]);
    let elapsed = world.run_until(62_000, |world| world.is_ready("api@a"));
    assert!(elapsed >= 60_000);
}

#[test]
fn fixed_count_needs_a_listing_with_this_node() {
    let mut world = World::default();
    world.start(NEW[0], 1, &[]);
    world.list(NEW[0], &[]);
    world.run(100_000);
    assert!(world.reason(NEW[0]).contains("force_new_cluster"));
    world.list(NEW[0], &NEW[..1]);
    assert!(world.await_ready(&NEW[..1]) < 1_000);
}

#[test]
fn down_node_timeout_limits_the_wait_for_a_seed() {
    with_any_settings(|mut world, voters, source| {
        world.policy.down_node_timeout = Some(Duration::from_secs(5));
        for node in NEW {
            start(&mut world, node, &voters, source);
        }
        let elapsed = world.await_ready(&NEW);
        assert!((5_000..8_000).contains(&elapsed), "{voters:?}, {source:?}");
    });
}
