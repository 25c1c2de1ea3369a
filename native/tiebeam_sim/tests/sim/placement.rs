//! Placement simulations: random worlds satisfy every property, and disabling any reconciler rule
//! violates one.

use tiebeam_core::placement::keeper::Mutation;
use tiebeam_sim::placement::{Counters, World, run_seeds};

const WORLDS: u64 = 1_200;

/// Each mutation, with a seed that catches it. `manual_search` finds new seeds.
const CAUGHT: [(Mutation, u64); Mutation::ALL.len()] = [
    (Mutation::RunsUnclaimed, 2),
    (Mutation::GiveBackBeforeEnd, 0),
    (Mutation::EarlyLossForgotten, 45),
    (Mutation::LossWithoutHurry, 10),
    (Mutation::LossWhileEndingIgnored, 34),
    (Mutation::ServerNotNeeded, 0),
    (Mutation::NoKill, 3),
    (Mutation::GivenBackOnce, 31),
    (Mutation::AskedOnce, 1),
    (Mutation::DrainTakesGrants, 26),
    (Mutation::UnableKeepsShare, 25),
];

fn breaks(mutation: Option<Mutation>, seed: u64) -> bool {
    let mut world = World::new(seed, |settings| settings.mutation = mutation);
    world.run().is_err()
}

#[test]
fn invariants_hold_for_few_seeds() {
    let (violation, counters) = run_seeds(0, 40, |_| {});
    assert_eq!(violation, [""; 0]);
    assert!(
        counters.rebalanced > 0 && counters.crashed > 0,
        "{counters:#?}"
    );
}

#[test]
#[ignore = "full tier"]
fn slots_are_exclusive_and_converge() {
    let (violation, counters) = run_seeds(0, WORLDS, |_| {});
    assert!(
        violation.is_empty(),
        "{} broke:\n{}",
        violation.len(),
        violation.join("\n")
    );
    // Check that the runs are not vacuous.
    let Counters {
        starts,
        rebalanced,
        lost,
        killed,
        failed,
        gave_up,
        refused,
        unanswered,
        drained,
        crashed,
        elections,
        conflicts,
    } = counters;
    let counts = [
        starts, rebalanced, lost, killed, failed, gave_up, refused, unanswered, drained, crashed,
        elections, conflicts,
    ];
    assert!(counts.iter().all(|count| *count >= 100), "{counters:#?}");
}

#[test]
fn every_mutant_is_caught() {
    assert_eq!(CAUGHT.map(|(mutation, _)| mutation), Mutation::ALL);
    for (mutation, seed) in CAUGHT {
        assert!(!breaks(None, seed), "seed {seed} breaks with all rules");
        assert!(
            breaks(Some(mutation), seed),
            "seed {seed} does not need {mutation:?}"
        );
    }
}

/// Prints a seed for each mutation that its pinned seed no longer catches.
#[test]
#[ignore = "searches, and takes minutes"]
fn manual_search() {
    for (mutation, pinned) in CAUGHT.into_iter().rev() {
        if !breaks(Some(mutation), pinned) {
            let seed = (0..20_000).find(|seed| breaks(Some(mutation), *seed));
            println!("{mutation:?}: {seed:?}");
        }
    }
}
