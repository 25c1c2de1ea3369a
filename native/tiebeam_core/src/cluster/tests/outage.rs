//! Nodes with disks bootstrap no Raft group during an outage of the listed nodes, and nodes without
//! disks do. See also [`disks`](super::disks).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::name;
use super::world::World;
use crate::{Contact, Diagnostic, Duration};

const OLD: [&str; 3] = ["app@old1", "app@old2", "app@old3"];
const NEW: [&str; 4] = ["app@new1", "app@new2", "app@new3", "app@new4"];

/// Starts the last `added` of the `running` nodes. All of those then list each other, and `down`.
fn add(world: &mut World, added: usize, running: &[&str], down: &[&str]) {
    for node in &running[running.len() - added..] {
        world.start(node, 1, &[]);
    }
    for node in running {
        world.list(node, &[running, down].concat());
    }
}

#[test]
fn diskless_nodes_await_no_node_that_is_down_or_booting() {
    for (running, down) in [(1, 1), (1, 2), (2, 1), (2, 2), (3, 3)] {
        for (has_vms, are_seeds) in [(false, false), (false, true), (true, false), (true, true)] {
            let (running, down) = (&NEW[..running], &OLD[..down]);
            let mut world = World::with_range().diskless();
            for node in down.iter().filter(|_| has_vms) {
                world.add(node, None);
            }
            match are_seeds {
                true => {
                    (running.iter()).for_each(|it| world.start(it, 1, &[running, down].concat()))
                }
                false => add(&mut world, running.len(), running, down),
            }
            let context = format!("{running:?}, {down:?}, VMs: {has_vms}, seeds: {are_seeds}");
            assert!(world.await_ready(running) < 2_000, "{context}");
            for node in running {
                assert_eq!(world.node(node).diagnostics, [], "{context}");
            }
        }
    }
}

#[test]
fn rollback_takes_one_minute_and_ends_with_the_bootstrap() {
    let mut world = World::with_range();
    for count in 1..=3 {
        let new = NEW[count - 1];
        add(&mut world, 1, &NEW[..count], &OLD[count - 1..]);
        let elapsed = world.run_until(61_000, |world| world.serves(new));
        let expected = if count == 1 { 59_000..61_000 } else { 0..6_000 };
        assert!(expected.contains(&elapsed), "{new} after {elapsed} ms");
    }
    world.run(120_000);
    for node in &NEW[..3] {
        let reason = world.cluster(node).view().unavailable_reason().unwrap();
        assert!(reason.contains("may hold the data: app@old3"), "{reason}");
        let observation = world.cluster(node).view().observation();
        assert!(observation.check_health().is_err());
    }

    add(&mut world, 0, &NEW[..3], &[]);
    world.run_until(2_000, |world| world.is_ready(NEW[0]));
    let errors: Vec<String> = (NEW[..3].iter())
        .flat_map(|node| world.node(node).diagnostics.clone())
        .filter(Diagnostic::is_error)
        .map(|error| format!("{error}"))
        .collect();
    assert!(matches!(&errors[..], [error] if error.contains(OLD[2])));
}

#[test]
fn nodes_that_have_waited_together_bootstrap_one_group() {
    for (down, millis) in [
        (&OLD[..], 45_000),
        (&OLD[..], 100_000),
        (&OLD[..1], 100_000),
    ] {
        for is_diskless in [false, true] {
            let mut world = World::with_range();
            world.is_diskless = is_diskless;
            // Nodes without disks await only those that they cannot reach.
            for node in down.iter().filter(|_| is_diskless) {
                world.add(node, None);
                world.isolate(node);
            }
            add(&mut world, 3, &NEW[..3], down);
            world.run(millis);
            assert!(!world.has_group(NEW[0]));
            add(&mut world, 0, &NEW[..3], &[]);
            world.await_ready(&NEW[..3]);
            for node in &NEW[..3] {
                let logged = &world.node(node).diagnostics;
                let has_yielded = |it: &Diagnostic| matches!(it, Diagnostic::GroupYielded { .. });
                assert!(!logged.iter().any(has_yielded), "{down:?}, {millis} ms");
            }
        }
    }
}

#[test]
fn added_nodes_do_not_outvote_an_outage_that_has_lasted() {
    let mut world = World::with_range();
    add(&mut world, 1, &NEW[..1], &OLD);
    world.run(61_000);
    add(&mut world, 3, &NEW, &OLD);
    world.run(100_000);
    assert!(NEW.iter().all(|node| !world.has_group(node)));
}

#[test]
fn vm_that_hangs_in_its_boot_is_down_unless_it_lacks_tiebeam() {
    for has_code in [true, false] {
        let mut world = World::with_range();
        OLD.iter().for_each(|node| world.add(node, None));
        add(&mut world, 1, &NEW[..1], &OLD);
        world.run(2_000);
        for node in OLD.iter().filter(|_| !has_code) {
            world.contact(NEW[0], Contact::WithoutTiebeam(name(node)));
        }
        world.run(70_000);
        assert_eq!(world.has_group(NEW[0]), !has_code);
        assert!(world.serves(NEW[0]));
    }
}

#[test]
fn node_that_was_seen_with_data_on_its_disk_is_awaited() {
    for is_diskless in [false, true] {
        let mut world = World::with_range();
        world.is_diskless = is_diskless;
        add(&mut world, 1, &OLD[..1], &[]);
        world.await_ready(&OLD[..1]);
        world.start(NEW[0], 1, &[]);
        world.list(NEW[0], &[NEW[0], OLD[0]]);
        world.run_until(1_000, |world| world.has_group(NEW[0]));
        world.kill(OLD[0]);
        // A driver repeats its dials.
        for round in 0..25 {
            add(
                &mut world,
                2 * usize::from(round == 0),
                &NEW[..3],
                &OLD[..1],
            );
            world.run(10_000);
        }
        for node in &NEW[..3] {
            assert_eq!(world.has_group(node), is_diskless, "{node}");
            assert!(world.serves(node), "{node}");
        }
    }
}

#[test]
fn bootstrap_timeout_limits_the_wait() {
    let mut world = World::with_range();
    world.policy.bootstrap_timeout = Some(Duration::from_secs(90));
    add(&mut world, 1, &NEW[..1], &OLD);
    let elapsed = world.run_until(100_000, |world| world.is_ready(NEW[0]));
    assert_eq!(elapsed / 1_000, 90);
}

#[test]
fn outage_excuses_neither_an_unreachable_node_nor_a_stale_listing() {
    let all = [NEW[0], "api@silent", OLD[0], OLD[1], OLD[2]];
    for listed in [&all[..], &OLD[..]] {
        let mut world = World::with_range();
        world.add("api@silent", None);
        world.isolate("api@silent");
        world.start(NEW[0], 1, &[]);
        world.list(NEW[0], listed);
        world.run(100_000);
        assert!(!world.serves(NEW[0]), "{listed:?}");
    }
}

fn with_down_node_timeout(seconds: u64) -> World {
    let mut world = World::with_range();
    world.policy.down_node_timeout = Some(Duration::from_secs(seconds));
    world
}

#[test]
fn down_node_timeout_limits_the_wait_for_nodes_without_tiebeam_running() {
    for seconds in [5, 60, 90] {
        // Pods in a crash loop, or web nodes that never start Tiebeam.
        for has_vms in [false, true] {
            let context = format!("{seconds} s, VMs: {has_vms}");
            let mut world = with_down_node_timeout(seconds);
            for node in OLD.iter().filter(|_| has_vms) {
                world.add(node, None);
            }
            add(&mut world, 2, &NEW[..2], &OLD);
            let elapsed = world.run_until(100_000, |world| world.has_group(NEW[0]));
            assert_eq!(elapsed / 1_000, seconds, "{context}");
            world.await_ready(&NEW[..2]);

            // One node bootstraps, and says that data may be missing.
            let errors: Vec<String> = (NEW[..2].iter())
                .flat_map(|node| world.node(node).diagnostics.clone())
                .filter(Diagnostic::is_error)
                .map(|error| format!("{error}"))
                .collect();
            let names_them = matches!(&errors[..], [error] if error.contains(OLD[0]));
            assert!(names_them, "{context}: {errors:?}");
        }
    }
}

#[test]
fn down_node_timeout_applies_beside_a_peer_that_has_none() {
    for seconds in [60, 90] {
        let mut world = World::with_range();
        add(&mut world, 1, &NEW[..1], &OLD);
        world.run(70_000);
        world.policy.down_node_timeout = Some(Duration::from_secs(seconds));
        add(&mut world, 1, &NEW[..2], &OLD);
        // The peer gets 30 s to finish its own wait.
        let elapsed = world.run_until(130_000, |world| world.has_group(NEW[1]));
        assert!((seconds..=seconds + 30).contains(&(elapsed / 1_000)));
        world.await_ready(&NEW[..2]);
    }
}

#[test]
fn down_node_timeout_excuses_neither_a_wrong_cookie_nor_a_stale_listing() {
    for listed in [&[NEW[0], OLD[0], OLD[1], OLD[2]][..], &OLD[1..]] {
        let mut world = with_down_node_timeout(1);
        add(&mut world, 1, &OLD[..1], &[]);
        world.other_cookie.insert(name(NEW[0]));
        world.start(NEW[0], 1, &[]);
        world.list(NEW[0], listed);
        world.run(100_000);
        assert!(!world.has_group(NEW[0]), "{listed:?}");
        assert!(!world.serves(NEW[0]), "{listed:?}");
    }
}

#[test]
fn waiting_node_names_the_remedies_and_a_narrower_listing_ends_the_wait() {
    let mut world = World::with_range();
    OLD.iter().for_each(|node| world.add(node, None));
    add(&mut world, 2, &NEW[..2], &OLD);
    world.run(65_000);
    let logged = world.node(NEW[0]).diagnostics.iter();
    let warnings: String = (logged.filter(|it| it.is_warning()))
        .map(|warning| format!("{warning}"))
        .collect();
    for remedy in ["endpoint first", "DNS name", "down_node_timeout", "risk"] {
        assert!(warnings.contains(remedy), "{warnings}");
    }

    add(&mut world, 0, &NEW[..2], &[]);
    world.await_ready(&NEW[..2]);
}
