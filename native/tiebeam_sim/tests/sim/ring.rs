//! Ring simulations: random worlds satisfy every rule, and the rules catch each mutant.

use tiebeam_core::placement::MAX_SLOTS;
use tiebeam_core::placement::reconciler::Mutation;
use tiebeam_sim::ring::{Mutant, Rule, Scenario, World, run_seeds};

use crate::seed;

macro_rules! reconciler {
    ($name:ident) => {
        Mutant::Reconciler(|it| it.mutation = Some(Mutation::$name))
    };
}

/// A mutant that also lacks the default limit on the moves of one turn, which would mask it.
macro_rules! unlimited {
    ($name:ident) => {
        Mutant::Reconciler(|it| {
            it.mutation = Some(Mutation::$name);
            it.policy.rebalance.max_concurrent = MAX_SLOTS - 1;
        })
    };
}

#[track_caller]
fn assert_caught(world: World, mutant: Mutant, scenario: Scenario, rule: Rule) {
    assert_eq!(world.scenario(), scenario);
    let result = world.with_mutant(mutant, rule).run();
    assert_eq!(result.map_err(|violation| violation.rule), Err(rule));
}

#[test]
fn small_rings_follow_the_rules() {
    let (violations, counters) = run_seeds(false, seed::first(), 440);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    for event in seed::required(&[
        "cast dropped after a lost lease",
        "cast fetched",
        "deferred reply abandoned",
        "move declined",
        "requests admitted again",
        "slot reclaimed",
        "state given up",
        "state lost in a crash",
        "state restored",
        "state unreadable",
        "stop stalled",
    ]) {
        assert!(counters.get(event) > 0, "no {event}:\n{counters}");
    }
}

#[test]
fn large_rings_follow_the_rules() {
    let (violations, _) = run_seeds(true, seed::first(), 3);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
#[ignore = "full tier"]
fn rules_hold_for_many_seeds() {
    for (is_large, count) in [(false, 1100), (true, 11)] {
        let (violations, _) = run_seeds(is_large, seed::first(), count);
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}

#[test]
fn seed_determines_the_run() {
    assert_eq!(run_seeds(false, 0, 11), run_seeds(false, 0, 11));
}

#[test]
fn node_without_a_handoff_must_get_no_states() {
    let mutant = reconciler!(StatesGoAnywhere);
    assert_caught(
        World::new(9),
        mutant,
        Scenario::StatelessCanary,
        Rule::States,
    );
}

#[test]
fn slow_release_must_not_be_killed() {
    let mutant = reconciler!(KillsSlowRelease);
    assert_caught(
        World::new(1),
        mutant,
        Scenario::RollingRestart,
        Rule::States,
    );
}

#[test]
fn join_must_not_kill_the_partitions_of_a_large_ring() {
    let mutant = unlimited!(KillsSlowRelease);
    assert_caught(World::large(242), mutant, Scenario::Join, Rule::States);
}

#[test]
fn large_ring_must_release_in_turns() {
    let mutant = unlimited!(ReleasesAllAtOnce);
    assert_caught(World::large(0), mutant, Scenario::Join, Rule::Availability);
}

#[test]
fn last_owner_must_stop_its_senders() {
    let mutant = Mutant::LastOwnerAcceptsCasts;
    assert_caught(World::new(3), mutant, Scenario::OnlyOwner, Rule::Casts);
}

#[test]
fn casts_must_outlast_the_stop_of_all_successors() {
    let mutant = Mutant::NeverReclaims;
    assert_caught(World::new(15), mutant, Scenario::StopAll, Rule::Casts);
}

#[test]
fn cast_for_a_dead_owner_must_fail() {
    let mutant = Mutant::SendsToDeadOwner;
    assert_caught(World::new(5), mutant, Scenario::Crash, Rule::Casts);
}

#[test]
fn casts_of_a_lost_partition_must_not_be_passed_on() {
    let mutant = Mutant::PassesOnLostCasts;
    assert_caught(World::new(16), mutant, Scenario::Silence, Rule::Order);
}
