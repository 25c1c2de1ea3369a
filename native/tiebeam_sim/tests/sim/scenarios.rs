//! Scripted membership scenarios, with full transcripts.

use tiebeam_core::{Duration, Instant, NodeName, Status};
use tiebeam_sim::{Fault, Plan, World, node};

fn at(secs: u64) -> Instant {
    Instant::from_millis(secs * 1000)
}

/// A converged cluster of `count` nodes on a lossless network.
fn settled(count: usize) -> World {
    let mut world = World::new(Plan::quiet(1, count));
    world.run_until(at(60)).unwrap();
    world.check_agreement().unwrap();
    world
}

/// Returns the notices that `observer` received about `subject`, in order: `["up", "down"]`.
fn notices<'a>(world: &'a World, observer: &NodeName, subject: &NodeName) -> Vec<&'a str> {
    let (observer, subject) = (format!("{observer}:"), format!("{subject}#"));
    let lines = world
        .transcript()
        .lines()
        .map(|line| line.split_whitespace().skip(2).collect::<Vec<_>>());
    lines
        .filter(|words| words[0] == observer && words[2].starts_with(&subject))
        .map(|words| words[1])
        .collect()
}

fn alive(world: &World, node: &NodeName) -> Vec<NodeName> {
    let view = world.view(node).unwrap();
    view.into_iter()
        .filter(|member| member.status == Status::Alive)
        .map(|member| member.node)
        .collect()
}

#[test]
fn ten_nodes_converge_through_two_seeds() {
    let mut world = World::new(Plan::quiet(1, 10));
    world.run_until(at(10)).unwrap();
    world.check_agreement().unwrap();
}

#[test]
fn restart_emits_one_down_then_up() {
    for downtime in [
        Duration::ZERO,
        Duration::from_millis(5),
        Duration::from_secs(10),
        Duration::from_secs(300),
    ] {
        let mut world = settled(5);
        if downtime == Duration::ZERO {
            // The node restarts before any peer can notice.
            world.apply(Fault::Restart(node(3))).unwrap();
        } else {
            world.apply(Fault::Crash(node(3))).unwrap();
            world.run_until(world.now() + downtime).unwrap();
            world.apply(Fault::Restart(node(3))).unwrap();
        }
        world
            .run_until(world.now() + Duration::from_secs(120))
            .unwrap();
        world.check_agreement().unwrap();
        for observer in [0, 1, 2, 4].map(node) {
            // A suspicion may precede `down`.
            let received = notices(&world, &observer, &node(3));
            let received: Vec<&str> = received
                .into_iter()
                .filter(|word| *word != "suspect")
                .collect();
            assert_eq!(
                received,
                ["up", "down", "up"],
                "{observer} after {downtime}"
            );
        }
    }
}

#[test]
fn partition_heals_by_itself() {
    let mut world = settled(5);
    let sides = ([0, 1].map(node), [2, 3, 4].map(node));
    for a in &sides.0 {
        for b in &sides.1 {
            world.apply(Fault::Cut(a.clone(), b.clone())).unwrap();
        }
    }
    world
        .run_until(world.now() + Duration::from_secs(60))
        .unwrap();
    assert_eq!(alive(&world, &node(0)), sides.0);
    assert_eq!(alive(&world, &node(4)), sides.1);

    world.apply(Fault::Stabilize).unwrap();
    world
        .run_until(world.now() + Duration::from_secs(60))
        .unwrap();
    world.check_agreement().unwrap();
}

#[test]
fn core_reset_is_not_node_restart() {
    let mut world = settled(4);
    world.apply(Fault::Renew(node(2))).unwrap();
    world
        .run_until(world.now() + Duration::from_secs(60))
        .unwrap();
    world.check_agreement().unwrap();
    for observer in [0, 1, 3].map(node) {
        assert_eq!(notices(&world, &observer, &node(2)), ["up", "refreshed"]);
    }
}

#[test]
fn two_clusters_on_one_mesh_stay_apart() {
    let mut plan = Plan::quiet(3, 6);
    for number in [1, 3, 5] {
        plan.hosts[number].cluster = "blue".to_owned();
    }
    plan.seeds = [0, 1].map(node).to_vec();
    let mut world = World::new(plan);
    world.run().unwrap();
    assert_eq!(alive(&world, &node(0)), [0, 2, 4].map(node));
    assert_eq!(alive(&world, &node(5)), [1, 3, 5].map(node));
    assert!(
        world
            .transcript()
            .contains("n0@sim: refused n1@sim of \"blue\"")
    );
    assert!(
        world
            .transcript()
            .contains("n1@sim: refused n0@sim of \"default\"")
    );
}

#[test]
fn garbage_is_reported_and_harmless() {
    let mut world = settled(3);
    for _ in 0..100 {
        world
            .apply(Fault::Garble {
                from: node(0),
                to: node(1),
            })
            .unwrap();
        world
            .run_until(world.now() + Duration::from_secs(1))
            .unwrap();
    }
    assert_eq!(
        world
            .transcript()
            .matches("n1@sim: ignored n0@sim: malformed")
            .count(),
        100
    );
    world.check_agreement().unwrap();
}
