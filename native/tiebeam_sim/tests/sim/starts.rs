//! The sweep over the first starts of a cluster.

use tiebeam_sim::platform::sweep_starts;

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
#[ignore = "full tier"]
fn connected_nodes_bootstrap_one_group_at_every_delay() {
    check_every(1);
}
