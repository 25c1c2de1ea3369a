//! Tests of the activity log.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::unresponsive::claim_name;
use super::world::World;
use super::{cluster, exchange, name, step};
use crate::health::HealthError;
use crate::{Activity, CallId, Cluster, Command, Config, Diagnostic, Event, Instant, Kind};

const NODES: [&str; 3] = ["a@h", "b@h", "c@h"];

fn three_voters() -> World {
    let mut world = World::default();
    for node in NODES {
        world.start(node, 3, &NODES);
    }
    world.await_ready(&NODES);
    world.run(1000);
    world
}

/// The messages of a node for events whose name starts with `prefix`.
fn lines(world: &mut World, node: &str, prefix: &str) -> Vec<String> {
    let logged = world.node(node).activity.iter();
    let logged = logged.filter(|activity| activity.event().starts_with(prefix));
    logged.map(ToString::to_string).collect()
}

#[test]
fn start_and_leave_log_no_warning() {
    let mut world = three_voters();
    assert_eq!(lines(&mut world, "a@h", "leader").len(), 1);
    let (call, command) = (CallId(1), Command::Leave);
    world.send("c@h", Event::Asked { call, command });
    world.run(20_000);
    let expected =
        ["b@h joined", "c@h joined", "c@h left"].map(|text| format!("{text} the cluster"));
    assert_eq!(lines(&mut world, "a@h", "member"), expected);
    for node in NODES {
        assert!(!world.node(node).activity.iter().any(Activity::is_warning));
    }
}

#[test]
fn voter_or_learner_that_leaves_reports_no_lost_quorum() {
    for node in ["a@h", "b@h", "c@h", "learner@h"] {
        let mut world = three_voters();
        world.start("learner@h", 3, &NODES);
        world.await_ready(&["learner@h"]);
        let (call, command) = (CallId(1), Command::Leave);
        world.send(node, Event::Asked { call, command });
        for _ in 0..200 {
            world.run(5);
            let view = world.cluster(node).view();
            let health = view.observation().check_health();
            assert!(
                matches!(health, Ok(()) | Err(HealthError::ShuttingDown)),
                "{health:?}"
            );
            assert!(view.quorum().is_none_or(|it| it.alive >= it.needed));
        }
    }
}

#[test]
fn broken_link_is_reported_at_both_ends_until_it_heals() {
    let mut world = World::default();
    world.broken_link = Some(["b@h", "c@h"].map(name));
    for node in NODES {
        world.start(node, 0, &NODES);
    }
    let unlinked = |world: &mut World| NODES.map(|node| world.cluster(node).view().unlinked());
    world.run(8_000);
    assert!(unlinked(&mut world).iter().all(Vec::is_empty));
    world.run(30_000);
    let expected = [&[][..], &[name("c@h")], &[name("b@h")]];
    assert_eq!(unlinked(&mut world), expected);
    let logged = NODES.map(|node| lines(&mut world, node, "link"));
    assert_eq!(logged.each_ref().map(Vec::len), [0, 1, 1]);
    assert!(logged[1][0].starts_with("the link between b@h and c@h is down"));
    for node in NODES {
        let observation = world.cluster(node).view().observation();
        assert_eq!(observation.check_health(), Ok(()));
    }
    world.broken_link = None;
    world.run_until(60_000, |world| unlinked(world).iter().all(Vec::is_empty));
}

#[test]
fn only_a_member_that_is_listed_and_has_crashed_is_missed() {
    let mut world = World::default();
    world.start("a@h", 0, &["seed@h", "leaves@h"]);
    for node in ["seed@h", "leaves@h", "found@h", "unlisted@h"] {
        world.start(node, 0, &["a@h"]);
    }
    world.list("a@h", &["a@h", "found@h"]);
    world.run(5_000);
    let (call, command) = (CallId(1), Command::Leave);
    world.send("leaves@h", Event::Asked { call, command });
    world.run(1_000);
    for node in ["seed@h", "leaves@h", "found@h", "unlisted@h"] {
        world.kill(node);
    }
    world.run(60_000);
    let dead = |world: &mut World| world.cluster("a@h").view().dead_listed();
    assert_eq!(dead(&mut world), ["found@h", "seed@h"].map(name));
    assert!(lines(&mut world, "a@h", "link").is_empty());
    world.list("a@h", &["a@h"]);
    world.start("seed@h", 0, &["a@h"]);
    world.run_until(10_000, |world| dead(world).is_empty());
}

#[test]
fn quorum_loss_is_logged_once() {
    for survivor in NODES {
        let mut world = three_voters();
        let others = NODES.into_iter().filter(|node| *node != survivor);
        others
            .clone()
            .for_each(|node| world.node(node).frozen = true);
        world.run(20_000);
        assert_eq!(lines(&mut world, survivor, "quorum").len(), 1);
        assert_eq!(lines(&mut world, survivor, "quorum_lost").len(), 1);
        others.for_each(|node| world.node(node).frozen = false);
        world.run(20_000);
        assert_eq!(
            lines(&mut world, survivor, "quorum")[1..],
            ["quorum restored"]
        );
    }
}

#[test]
fn failover_logs_no_quorum_loss() {
    for (failed, other) in [("a@h", "b@h"), ("b@h", "c@h"), ("c@h", "a@h")] {
        let mut world = three_voters();
        world.node(failed).frozen = true;
        world.run(20_000);
        assert_eq!(lines(&mut world, other, "quorum"), [""; 0]);
    }
}

#[test]
fn singletons_are_logged_and_slots_are_not() {
    let mut world = three_voters();
    claim_name(&mut world, "c@h", b"\x83w\x03job");
    claim_name(&mut world, "a@h", b"\x83h\x03w\x04ringw\x01ra\x01");
    world.run(500);
    world.node("c@h").frozen = true;
    world.run(10_000);
    claim_name(&mut world, "b@h", b"\x83w\x03job");
    world.run(500);
    let logged = lines(&mut world, "a@h", "singleton");
    assert_eq!(logged, ["is active on c@h", "moved from c@h to b@h"]);
    world.node("c@h").frozen = false;
    world.run(500);
    assert_eq!(lines(&mut world, "c@h", "singleton_lost").len(), 1);
}

#[test]
fn new_node_logs_only_current_singletons() {
    let mut world = three_voters();
    claim_name(&mut world, "c@h", b"\x83w\x03job");
    claim_name(&mut world, "c@h", b"\x83w\x05ended");
    world.run(500);
    world.node("c@h").frozen = true;
    world.run(10_000);
    claim_name(&mut world, "b@h", b"\x83w\x03job");
    world.node("c@h").frozen = false;
    world.run(500);
    world.start("d@h", 3, &NODES);
    world.await_ready(&["d@h"]);
    assert_eq!(lines(&mut world, "d@h", "singleton"), ["is active on b@h"]);
}

/// Counts the warnings of a node to which instances of `x@h` connect in the given order, which
/// indexes `instances`. Each instance is a creation and an initial incarnation.
fn duplicate_warnings(instances: &[(u32, u64)], order: &[usize]) -> usize {
    let (mut observer, a, x) = (cluster("a@h", Kind::Beam), name("a@h"), name("x@h"));
    let start = |&(creation, incarnation)| {
        let mut config = Config::new(x.clone(), creation, Kind::Beam);
        config.incarnation = incarnation;
        Cluster::new(config).unwrap()
    };
    let mut instances: Vec<Cluster> = instances.iter().map(start).collect();
    let connected = |to| Event::Connected { to, visible: true };
    let disconnected = |from| Event::Disconnected { from };
    let mut logged = Vec::new();
    for (millis, index) in (100..).step_by(100).zip(order) {
        let instance = &mut instances[*index];
        let hello = step(instance, millis, connected(a.clone()));
        observer.handle(Instant::from_millis(millis), connected(x.clone()));
        let [_, mut ready] = exchange(instance, &mut observer, millis, hello);
        step(instance, millis, disconnected(a.clone()));
        ready.append(step(&mut observer, millis, disconnected(x.clone())));
        logged.append(&mut ready.diagnostics);
    }
    let warning = Diagnostic::Activity(Activity::DuplicateName(x));
    logged.iter().filter(|line| **line == warning).count()
}

#[test]
fn duplicate_node_name_is_logged_once() {
    for instances in [[(7, 0), (9, 0)], [(7, 100), (7, 200)], [(7, 200), (7, 100)]] {
        let warnings = duplicate_warnings(&instances, &[0, 1, 0, 1, 0, 1]);
        assert_eq!(warnings, 1, "{instances:?}");
    }
}

#[test]
fn restarts_are_not_logged_as_duplicates() {
    for instances in [
        [(7, 0), (8, 0), (9, 0), (10, 0)],
        // A custom epmd module may always assign the same creation.
        [(1, 0), (1, 0), (1, 0), (1, 0)],
        [(1, 300), (1, 100), (1, 200), (1, 150)],
        [(1, 100), (1, 300), (1, 200), (1, 250)],
    ] {
        let warnings = duplicate_warnings(&instances, &[0, 0, 1, 1, 2, 3]);
        assert_eq!(warnings, 0, "{instances:?}");
    }
}
