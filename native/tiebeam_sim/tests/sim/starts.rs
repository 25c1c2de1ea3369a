//! The sweep over the first starts of a cluster.

use tiebeam_sim::platform::{World, sweep_starts};

fn check_every(step: u64) {
    let (violations, _) = sweep_starts(crate::seed::first(), step);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn connected_nodes_bootstrap_one_group_at_some_delays() {
    // Most combinations of settings get one delay, and the next one gets another.
    check_every(199);
}

#[test]
fn rules_hold_for_rare_seeds() {
    let joins_an_abandoned_group = 100_644;
    let keeps_a_proposal_from_an_incomplete_listing = 57_363;
    let connects_just_before_it_decides = 33_690;
    for seed in [
        joins_an_abandoned_group,
        keeps_a_proposal_from_an_incomplete_listing,
        connects_just_before_it_decides,
    ] {
        let violation = World::first_start(seed).run().err();
        assert!(violation.is_none(), "seed {seed}: {violation:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn connected_nodes_bootstrap_one_group_at_every_delay() {
    check_every(1);
}
