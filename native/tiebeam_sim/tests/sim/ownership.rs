//! Ownership simulations: random worlds satisfy every rule, and each rule catches a mutant.

use std::collections::BTreeSet;

use tiebeam_core::leadership;
use tiebeam_core::placement::supervision::{partition, replica};
use tiebeam_sim::ownership::{CYCLE, Mutant, Rule, World, run_seeds};

macro_rules! mutant {
    (raft, $name:ident) => {
        (
            stringify!($name),
            Mutant::Cluster(|it| it.switch_off(leadership::Mutation::$name)),
        )
    };
    (partition, $name:ident) => {
        (
            stringify!($name),
            Mutant::Partition(|it| it.mutation = Some(partition::Mutation::$name)),
        )
    };
    (replica, $name:ident) => {
        (
            stringify!($name),
            Mutant::Replica(|it| it.switch_off(replica::Mutation::$name)),
        )
    };
}

/// Each mutant, with the rule that it violates on a pinned seed.
const MUTANTS: &[((&str, Mutant), Rule, u64)] = &[
    (mutant!(raft, LapseDestroys), Rule::Suspension, 1),
    (mutant!(raft, StallCounted), Rule::Suspension, 1301),
    (mutant!(partition, IgnoresSuspend), Rule::Suspension, 1),
    (mutant!(raft, UnfencedWrite), Rule::Fencing, 488),
    (mutant!(raft, ResumeAfterOtherOwner), Rule::Fencing, 1529),
    (mutant!(partition, IgnoresReservation), Rule::Fencing, 40),
    (mutant!(partition, DeletesFailing), Rule::Retention, 6),
    (mutant!(partition, NeverWarnsLinks), Rule::Retention, 60),
    (mutant!(partition, AcceptsLateRequests), Rule::Fencing, 34),
    (mutant!(replica, DatesStartsLate), Rule::Durability, 114),
    (mutant!(partition, MovesTemporary), Rule::Join, 1480),
    (mutant!(replica, NoSync), Rule::Durability, 2095),
    (mutant!(replica, RepliesEarly), Rule::Durability, 3454),
    (mutant!(replica, LaterStartWins), Rule::Durability, 416),
    (mutant!(partition, NeverDetaches), Rule::Handoff, 640),
    (mutant!(raft, UnpacedBulk), Rule::Handoff, 145),
    (mutant!(partition, ExitsWithoutReplies), Rule::Liveness, 403),
    (mutant!(raft, StalledDiskIgnored), Rule::Liveness, 4),
];

/// The events without which the runs would be vacuous.
const EVENTS: &[&str] = &[
    "children given up",
    "claims lost",
    "declined moves",
    "exits through links",
    "imports",
    "late writes",
    "name conflicts",
    "nested calls",
    "reservations",
    "resumptions",
    "starts with a state",
    "writes fenced off",
    "writes to a full store",
];

fn check_seeds(count: u64) {
    let (violations, counters) = run_seeds(0, count);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    for event in EVENTS {
        assert!(counters.get(event) > 0, "no {event} in:\n{counters}");
    }
}

fn violated_rule(mutant: Mutant, seed: u64) -> Option<Rule> {
    let result = World::new(seed).mutated(mutant).run();
    result.err().map(|violation| violation.rule)
}

#[test]
fn invariants_hold_for_few_seeds() {
    check_seeds(160);
}

#[test]
#[ignore = "full tier"]
fn invariants_hold_for_many_seeds() {
    check_seeds(3_000);
}

#[test]
fn seed_determines_its_run() {
    assert_eq!(run_seeds(8, 4), run_seeds(8, 4));
}

/// Any change of timing in the core changes all runs, so a mutant that escapes on its pinned seed
/// is tried on the next seeds of the same scenario. Pin the printed seed to keep the test fast.
#[test]
fn every_rule_catches_its_mutants() {
    let rules: BTreeSet<_> = MUTANTS.iter().map(|(_, rule, _)| rule).collect();
    assert_eq!(rules.len(), 7);
    for &((name, mutant), rule, pinned) in MUTANTS {
        let mut seeds = (0..1_000).map(|round| pinned + round * CYCLE);
        let Some(seed) = seeds.find(|seed| violated_rule(mutant, *seed) == Some(rule)) else {
            panic!("{rule:?} does not catch {name}");
        };
        assert_eq!(run_seeds(seed, 1).0, [""; 0], "without a mutant");
        if seed != pinned {
            println!("pin {name} to seed {seed}");
        }
    }
}
