//! Cluster simulations, which check invariants under arbitrary event orderings.

use std::cell::Cell;
use std::collections::BTreeSet;

use tiebeam_wire::Term;

use super::registrar::Outcome;
use super::simulation::{Fault, World};

/// Time for a cluster to settle, in milliseconds. Exceeds the maximum lock retry delay.
const SETTLED: u64 = 120_000;

/// Runs `body` for `count` seeds, or a tenth outside the full tier, and returns the number of
/// runs. `TIEBEAM_SEED` selects one seed; `TIEBEAM_SEEDS` sets their number.
fn seeds(count: u64, body: impl Fn(u64, &str)) -> u64 {
    let full = std::env::var_os("TIEBEAM_FULL").is_some();
    let chosen = std::env::var("TIEBEAM_SEED").ok();
    let chosen: Option<u64> = chosen.and_then(|seed| seed.parse().ok());
    let count = std::env::var("TIEBEAM_SEEDS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(if full { count } else { count / 10 });
    let range = chosen.map_or(0..count, |seed| seed..seed + 1);
    for seed in range {
        body(seed, &format!("replay with TIEBEAM_SEED={seed}"));
    }
    chosen.map_or(count, |_| 1)
}

fn name(text: &str) -> Term {
    Term::from(text)
}

/// Schedules dials that connect all nodes, at random times.
fn dial_all(world: &mut World, count: usize, window: u64) {
    for at in 1..count {
        let to = world.below(at as u64) as usize;
        let time = world.below(window);
        let (from, to) = if world.below(2) == 0 {
            (at, to)
        } else {
            (to, at)
        };
        world.fault(time, Fault::Dial(from, to));
    }
    // Further dials, like those of nodes with a list of peers.
    for _ in 0..count {
        let (from, to) = (world.below(count as u64), world.below(count as u64));
        let at = world.below(window);
        world.fault(at, Fault::Dial(from as usize, to as usize));
    }
}

fn register_some(world: &mut World, count: usize, window: u64) {
    for at in 0..count {
        world.fault(0, Fault::Register(at, name(&format!("own {at}"))));
        world.fault(0, Fault::Register(at, name("same for all")));
        let time = world.below(window);
        world.fault(time, Fault::Register(at, name(&format!("late {at}"))));
    }
}

#[test]
fn two_nodes_share_their_names() {
    let mut world = World::new(1, 2, false);
    world.fault(0, Fault::Register(0, name("a")));
    world.fault(0, Fault::Register(1, name("b")));
    world.fault(10, Fault::Dial(0, 1));
    world.run(1000);
    world.assert_at_rest("");
    assert_eq!(world.groups("").len(), 1);
    assert_eq!(world.names(0).len(), 2);
    assert_eq!(world.outcomes(0), [Outcome::Done]);
}

#[test]
fn simultaneous_dials_converge() {
    seeds(400, |seed, context| {
        let count = 2 + (seed % 6) as usize;
        let mut world = World::new(seed, count, false);
        register_some(&mut world, count, 3000);
        dial_all(&mut world, count, 60);
        world.run(SETTLED);
        world.assert_at_rest(context);
        assert_eq!(world.groups(context).len(), 1, "{context}");
        // Exactly one of the processes with the conflicting name survives.
        assert_eq!(
            world.names(0).len(),
            2 * count + 1,
            "{context}: {:?}",
            world.names(0)
        );
    });
}

#[test]
fn two_clusters_merge() {
    seeds(200, |seed, context| {
        let count = 4 + (seed % 4) as usize;
        let half = count / 2;
        let mut world = World::new(seed, count, false);
        register_some(&mut world, count, 3000);
        for at in 1..count {
            let first = if at < half { 0 } else { half };
            if at != first {
                let time = world.below(50);
                world.fault(time, Fault::Dial(at, first));
            }
        }
        world.run(20_000);
        world.assert_at_rest(context);
        let groups = world.groups(context);
        assert_eq!(groups.len(), 2, "{context}");
        // Several pairs connect concurrently.
        let now = world.now;
        for _ in 0..1 + world.below(3) {
            let (a, b) = (world.below(half as u64), world.below((count - half) as u64));
            let at = now + world.below(20);
            world.fault(at, Fault::Dial(a as usize, half + b as usize));
        }
        world.run(now + SETTLED);
        world.assert_at_rest(context);
        assert_eq!(world.groups(context).len(), 1, "{context}");
        assert_eq!(world.names(0).len(), 2 * count + 1, "{context}");
    });
}

/// The protocol has a race, in OTP as well. A node may die in the milliseconds after its peer has
/// announced the new nodes to the other partition, but before its own partition is notified. Some
/// nodes then know others that do not know them, until a connection between them closes. No
/// one-sided message can fix this. It occurs in a handful of 20,000 seeds.
#[test]
fn crash_during_merge_leaks_no_lock() {
    let gaps = Cell::new(0);
    let runs = seeds(400, |seed, context| {
        let count = 3 + (seed % 4) as usize;
        let mut world = World::new(seed, count, false);
        register_some(&mut world, count, 3000);
        dial_all(&mut world, count, 60);
        let dies = world.below(count as u64) as usize;
        let at = 150 + world.below(1500);
        world.fault(at, Fault::Kill(dies));
        world.run(SETTLED);
        world.assert_no_locks(context);
        if world.half_known() {
            gaps.set(gaps.get() + 1);
        } else {
            world.assert_at_rest(context);
            world.groups(context);
        }
    });
    let gaps: u64 = gaps.get();
    println!("{gaps} of {runs} runs have left nodes half known");
    assert!(
        gaps * 100 <= runs.max(100),
        "{gaps} of {runs} runs have left nodes half known"
    );
}

#[test]
fn nodes_converge_after_late_hello() {
    seeds(400, |seed, context| {
        let count = 2 + (seed % 3) as usize;
        let mut world = World::new(seed, count, false);
        register_some(&mut world, count, 3000);
        dial_all(&mut world, count, 60);
        for _ in 0..1 + world.below(4) {
            let (from, to) = (world.below(count as u64), world.below(count as u64));
            let at = 10 + world.below(1000);
            world.fault(at, Fault::LateHello(from as usize, to as usize));
        }
        world.run(SETTLED);
        world.assert_at_rest(context);
        assert_eq!(world.groups(context).len(), 1, "{context}");
    });
}

#[test]
fn graceful_stop_keeps_peers_connected() {
    seeds(200, |seed, context| {
        let count = 3 + (seed % 4) as usize;
        let mut world = World::new(seed, count, false);
        register_some(&mut world, count, 3000);
        dial_all(&mut world, count, 60);
        world.run(30_000);
        let stops = world.below(count as u64) as usize;
        world.fault(30_000, Fault::Stop(stops));
        world.run(30_000 + SETTLED);
        world.assert_at_rest(context);
        let groups = world.groups(context);
        let others: BTreeSet<usize> = (0..count).filter(|&at| at != stops).collect();
        assert!(groups.contains(&others), "{context}: {groups:?}");
    });
}

#[test]
fn partitions_never_overlap() {
    seeds(400, |seed, context| {
        let count = 3 + (seed % 4) as usize;
        let mut world = World::new(seed, count, false);
        register_some(&mut world, count, 3000);
        dial_all(&mut world, count, 60);
        world.run(30_000);
        assert_eq!(world.groups(context).len(), 1, "{context}");
        for _ in 0..1 + world.below(2) {
            let (a, b) = (world.below(count as u64), world.below(count as u64));
            let at = 30_000 + world.below(100);
            world.fault(at, Fault::Cut(a as usize, b as usize));
        }
        world.run(30_000 + SETTLED);
        world.assert_at_rest(context);
        world.groups(context);
    });
}

#[test]
fn isolated_nodes_rejoin() {
    seeds(200, |seed, context| {
        let count = 3 + (seed % 4) as usize;
        let mut world = World::new(seed, count, true);
        register_some(&mut world, count, 3000);
        dial_all(&mut world, count, 60);
        world.run(30_000);
        let a = world.below(count as u64) as usize;
        let b = (a + 1 + world.below(count as u64 - 1) as usize) % count;
        world.fault(30_000, Fault::Cut(a, b));
        world.run(30_000 + 5 * SETTLED);
        world.assert_at_rest(context);
        // Both ends of the cut were alone at first, and each has found another node.
        let groups = world.groups(context);
        assert!(
            groups.iter().all(|group| group.len() > 1),
            "{context}: {groups:?}"
        );
    });
}

#[test]
fn process_exit_unregisters_name_everywhere() {
    seeds(50, |seed, context| {
        let count = 2 + (seed % 4) as usize;
        let mut world = World::new(seed, count, false);
        register_some(&mut world, count, 3000);
        dial_all(&mut world, count, 60);
        // The processes exit during or after the merge.
        for (own, deadline) in [("own 0", 600), ("own 1", 20_000)] {
            let at = world.below(deadline);
            world.fault(at, Fault::KillNamed(name(own)));
        }
        world.run(SETTLED);
        world.assert_at_rest(context);
        assert_eq!(world.groups(context).len(), 1, "{context}");
        let remaining = world
            .names(0)
            .into_keys()
            .filter(|name| name.contains("own"))
            .count();
        assert_eq!(remaining, count - 2, "{context}: {:?}", world.names(0));
    });
}
