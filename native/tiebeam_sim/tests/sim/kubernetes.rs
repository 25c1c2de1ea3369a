//! Platform simulations of what operators do to a StatefulSet and to a Deployment.

use tiebeam_core::Cluster;
use tiebeam_core::raft::Mutation;
use tiebeam_sim::ownership::Counters;
use tiebeam_sim::platform::{Rule, World, run_kubernetes_seeds};

/// The events without which the runs would be vacuous.
const EVENTS: &[&str] = &[
    "bootstrapped_without",
    "crash loops",
    "deploys",
    "old volumes",
    "resizes",
    "rollbacks",
    "stranded pods",
    "stray nodes",
];

fn check_seeds(count: u64) -> Counters {
    let (violations, counters) = run_kubernetes_seeds(crate::seed::first(), count);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    for event in crate::seed::required(EVENTS) {
        assert!(counters.get(event) > 0, "no {event} in:\n{counters}");
    }
    counters
}

#[test]
fn rules_hold_for_few_seeds() {
    check_seeds(24);
}

#[test]
#[ignore = "full tier"]
fn rules_hold_for_many_seeds() {
    let counters = check_seeds(500);
    // The rules exempt this outcome, so it must stay rare.
    assert!(
        counters.get("blocked rollbacks") <= counters.get("rollbacks") / 6,
        "too many blocked rollbacks in:\n{counters}"
    );
}

fn is_caught(mutant: fn(&mut Cluster), rule: Rule) -> bool {
    (0..100).any(|seed| {
        let result = World::kubernetes(seed).mutated(mutant).run();
        result.is_err_and(|violation| violation.rule == rule)
    })
}

#[test]
fn bootstrap_in_a_crash_loop_is_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::BootstrapsInOutage);
    assert!(is_caught(mutant, Rule::EmptyStore));
}

#[test]
fn tokens_that_restart_in_a_new_group_are_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::TokensRestart);
    assert!(is_caught(mutant, Rule::Fencing));
}

#[test]
fn traffic_for_a_stranded_pod_is_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::StrandedNodeServes);
    assert!(is_caught(mutant, Rule::Stranded));
}

#[test]
fn keys_that_yield_to_the_children_of_a_stray_node_are_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::ChildrenOutrankKeys);
    assert!(is_caught(mutant, Rule::Availability));
}
