//! Platform simulations with a witness: random worlds satisfy every rule, and each rule of the core
//! has a mutant that they catch.

use tiebeam_core::Cluster;
use tiebeam_core::raft::Mutation;
use tiebeam_sim::platform::{CYCLE, Rule, World, run_witnessed_seeds};

/// A mutant's name and effect, and a seed on which it breaks a safety rule.
type Mutant = (&'static str, fn(&mut Cluster), u64);

macro_rules! mutant {
    ($name:ident, $seed:literal) => {
        (
            stringify!($name),
            |core| core.switch_off(Mutation::$name),
            $seed,
        )
    };
}

const MUTANTS: &[Mutant] = &[
    mutant!(PairChangesInOneStep, 961),
    mutant!(DeposedVoterTakesOver, 16),
    mutant!(TakesOverFromAnyNode, 934),
    mutant!(LostPeerBypassesWitness, 5),
    mutant!(ConflictCountsAsSwap, 2617),
    mutant!(BootstrapIgnoresWitness, 36),
    mutant!(ServesWithoutWitness, 20),
    mutant!(SessionOutlastsWitness, 132),
    mutant!(WitnessLeaseFromArrival, 692),
    mutant!(FirstVoterReleases, 1156),
    mutant!(WitnessForgetsTokens, 52),
    mutant!(ReadCountsAsSwap, 8),
    mutant!(ForkPersists, 11),
    mutant!(ForkDropsWrites, 123),
];

/// The events without which the runs would be vacuous.
const EVENTS: &[&str] = &[
    "conflicting swaps",
    "deploys without the database",
    "forced groups",
    "forks",
    "fresh starts",
    "graceful full stops",
    "group_yielded",
    "late swaps",
    "restored dumps",
    "took_over",
    "unacknowledged swaps",
    "witness_unavailable",
];

fn check_seeds(count: u64) {
    let (violations, counters) = run_witnessed_seeds(crate::seed::first(), count);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    for event in crate::seed::required(EVENTS) {
        assert!(counters.get(event) > 0, "no {event} in:\n{counters}");
    }
}

#[test]
fn rules_hold_for_few_seeds() {
    check_seeds(96);
}

#[test]
fn foreign_record_that_never_expires_is_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::ForeignRecordPersists);
    let violation = World::witnessed(13).mutated(mutant).run().unwrap_err();
    assert_eq!(violation.rule, Rule::Availability);
}

/// Both connect to the third voter before either has announced itself.
#[test]
fn voters_that_swap_their_names_are_recognized() {
    assert_eq!(run_witnessed_seeds(7074, 1).0, [""; 0]);
}

#[test]
#[ignore = "full tier"]
fn rules_hold_for_many_seeds() {
    check_seeds(2_000);
}

/// A mutant that escapes on its pinned seed is tried on the next seeds of the same scenario. Pin
/// the printed seed to keep the test fast.
#[test]
fn every_mutant_is_caught() {
    let mut escaped = Vec::new();
    for &(name, mutant, pinned) in MUTANTS {
        let is_caught = |seed: &u64| {
            let result = World::witnessed(*seed).mutated(mutant).run();
            result.is_err_and(|violation| {
                !matches!(violation.rule, Rule::Availability | Rule::Leadership)
            })
        };
        let Some(seed) = (0..999).map(|round| pinned + round * CYCLE).find(is_caught) else {
            escaped.push(name);
            continue;
        };
        assert_eq!(run_witnessed_seeds(seed, 1).0, [""; 0], "without a mutant");
        if seed != pinned {
            println!("pin {name} to seed {seed}");
        }
    }
    assert_eq!(escaped, [""; 0], "no safety rule catches these mutants");
}
