//! The sweep over the stops of nodes.

use tiebeam_core::Cluster;
use tiebeam_core::raft::Mutation;
use tiebeam_sim::platform::{Rule, World, critical_stops, run_stops, saving_stops, sweep_stops};

fn check_every(step: u64) {
    let (violations, _) = sweep_stops(crate::seed::first(), step);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn quorum_and_keys_survive_the_critical_stop_times() {
    let (violations, _) = run_stops(&critical_stops(crate::seed::first()));
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn quorum_and_keys_survive_some_stop_times() {
    check_every(997);
}

/// A voter that never learns that its removal is committed.
#[test]
fn rules_hold_for_rare_seeds() {
    assert_eq!(run_stops(&[10_043]).0, [""; 0]);
}

#[test]
#[ignore = "full tier"]
fn quorum_and_keys_survive_every_stop_time() {
    check_every(1);
}

fn is_caught(mutant: fn(&mut Cluster), mut seeds: impl Iterator<Item = u64>) -> bool {
    seeds.any(|seed| {
        let result = World::stopping(seed).mutated(mutant).run();
        result.is_err_and(|violation| violation.rule == Rule::Availability)
    })
}

#[test]
fn voters_wait_for_a_member_that_is_saving() {
    let (violations, _) = run_stops(&saving_stops(crate::seed::first()));
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn voters_that_leave_before_a_member_has_saved_are_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::SavingMembersIgnored);
    assert!(saving_stops(0).into_iter().any(|seed| {
        let result = World::stopping(seed).mutated(mutant).run();
        result.is_err_and(|violation| violation.rule == Rule::Durability)
    }));
}

#[test]
fn votes_that_stay_until_the_kill_are_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::SlowStopIgnored);
    // The full stops come first.
    assert!(is_caught(mutant, critical_stops(0).into_iter().rev()));
}
