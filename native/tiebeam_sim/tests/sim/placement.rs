//! Clusters of keepers: many random worlds keep every property, and break one as soon as a rule of the keeper is switched
//! off.

use tiebeam_core::placement::keeper::Mutation;
use tiebeam_sim::placement::{Tally, World, run_seeds};

/// The number of worlds. In one of them each rule must be missed when it is off.
const WORLDS: u64 = 1_200;

#[test]
fn a_few_random_worlds_keep_every_property() {
    let (broken, tally) = run_seeds(0, 40, |_| {});
    assert_eq!(broken, [""; 0]);
    assert!(tally.rebalanced > 0 && tally.crashed > 0, "{tally:#?}");
}

#[test]
#[ignore = "full tier"]
fn slots_have_one_runner_and_come_to_rest() {
    let (broken, tally) = run_seeds(0, WORLDS, |_| {});
    assert!(
        broken.is_empty(),
        "{} broke:\n{}",
        broken.len(),
        broken.join("\n")
    );
    // Without these events the worlds prove nothing.
    let Tally {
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
    } = tally;
    let counts = [
        starts, rebalanced, lost, killed, failed, gave_up, refused, unanswered, drained, crashed,
        elections, conflicts,
    ];
    assert!(counts.iter().all(|count| *count >= 100), "{tally:#?}");
}

#[test]
#[ignore = "full tier"]
fn every_rule_is_missed_when_it_is_off() {
    for mutation in Mutation::ALL {
        let caught = (0..WORLDS).find_map(|seed| {
            let mut world = World::new(seed, |settings| settings.mutation = Some(mutation));
            Some((seed, world.run().err()?))
        });
        println!("{mutation:?}: {caught:?}");
        assert!(caught.is_some(), "{mutation:?}: nobody misses the rule");
    }
}
