//! Platform simulations of replicated state machines.

use tiebeam_core::raft;
use tiebeam_core::state_machine::Mutation;
use tiebeam_sim::platform::{MACHINE_CYCLE, Rule, World, run_machine_seeds};

/// Each mutant, the rule that catches it, and a seed on which it does.
const MUTANTS: &[(Mutant, Rule, u64)] = &[
    (Mutant::WatchesFromLogIndex, Rule::Replication, 2),
    (
        Mutant::Replica(Mutation::KeepsLeftovers),
        Rule::Availability,
        4,
    ),
    (
        Mutant::Replica(Mutation::DiscardsInDoubt),
        Rule::Durability,
        56,
    ),
    (
        Mutant::Replica(Mutation::IgnoresGaps),
        Rule::Replication,
        17,
    ),
    (
        Mutant::Replica(Mutation::IgnoresResets),
        Rule::Replication,
        99,
    ),
    (
        Mutant::Replica(Mutation::IgnoresDivergence),
        Rule::Replication,
        0,
    ),
    (
        Mutant::Replica(Mutation::WritesUnverified),
        Rule::Durability,
        21,
    ),
    (Mutant::Replica(Mutation::WritesLossy), Rule::Durability, 13),
    (
        Mutant::Replica(Mutation::QueriesLocally),
        Rule::Replication,
        1,
    ),
    (
        Mutant::Replica(Mutation::WithdrawsForeign),
        Rule::Replication,
        7,
    ),
    (
        Mutant::Replica(Mutation::IgnoresWithdrawals),
        Rule::Replication,
        7,
    ),
    (
        Mutant::Replica(Mutation::IgnoresWriters),
        Rule::Replication,
        87,
    ),
];

#[derive(Debug, Clone, Copy)]
enum Mutant {
    /// A fault of the Raft group, after which a restarted replica forgets commands.
    WatchesFromLogIndex,
    Replica(Mutation),
}

impl Mutant {
    fn world(self, seed: u64) -> World {
        let world = World::machines(seed);
        match self {
            Self::WatchesFromLogIndex => {
                world.mutated(|core| core.switch_off(raft::Mutation::WatchesFromLogIndex))
            }
            Self::Replica(mutation) => world.with_replicas(move |it| it.switch_off(mutation)),
        }
    }
}

fn check_seeds(count: u64) {
    let (violations, counters) = run_machine_seeds(0, count);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    for event in [
        "acknowledged commands",
        "commands in doubt",
        "crashes",
        "crashes in a snapshot",
        "crashes in a withdrawal",
        "ended watches",
        "failed batches",
        "forced groups",
        "halts",
        "linearizable queries",
        "loaded snapshots",
        "merges",
        "reloads after a withdrawal",
        "splits",
        "withdrawals by an operator",
        "writes to a full store",
    ] {
        assert!(counters.get(event) > 0, "no {event}:\n{counters}");
    }
}

#[test]
fn rules_hold_for_few_seeds() {
    check_seeds(4 * MACHINE_CYCLE);
}

#[test]
#[ignore = "full tier"]
fn rules_hold_for_many_seeds() {
    check_seeds(50 * MACHINE_CYCLE);
}

/// A mutant that escapes on its pinned seed is tried on the next seeds of the same scenario. Pin
/// the printed seed to keep the test fast.
#[test]
fn every_mutant_is_caught() {
    for &(mutant, rule, pinned) in MUTANTS {
        let is_caught = |seed: &u64| mutant.world(*seed).run().is_err_and(|it| it.rule == rule);
        let mut seeds = (0..100).map(|round| pinned + round * MACHINE_CYCLE);
        let Some(seed) = seeds.find(is_caught) else {
            panic!("{rule:?} does not catch {mutant:?}");
        };
        assert_eq!(run_machine_seeds(seed, 1).0, [""; 0], "without a mutant");
        if seed != pinned {
            println!("pin {mutant:?} to seed {seed}");
        }
    }
}
