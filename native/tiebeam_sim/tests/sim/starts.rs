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

/// Three or more groups meet, and a node joins one whose last member has just yielded.
#[test]
fn rules_hold_for_rare_seeds() {
    for seed in [100_644, 200_204] {
        let violation = World::first_start(seed).run().err();
        assert!(violation.is_none(), "seed {seed}: {violation:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn connected_nodes_bootstrap_one_group_at_every_delay() {
    check_every(1);
}
