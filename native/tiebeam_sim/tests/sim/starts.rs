//! The sweep over the first starts of a cluster.

use tiebeam_core::Cluster;
use tiebeam_core::raft::Mutation;
use tiebeam_sim::platform::{Rule, STARTS, World, sweep_starts};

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
    let join_an_abandoned_group = [100_644, 200_204];
    let returns_to_its_first_group = 199_478;
    let keeps_a_proposal_from_an_incomplete_listing = 57_363;
    let connects_just_before_it_decides = 33_690;
    for seed in join_an_abandoned_group.into_iter().chain([
        returns_to_its_first_group,
        keeps_a_proposal_from_an_incomplete_listing,
        connects_just_before_it_decides,
    ]) {
        let violation = World::first_start(seed).run().err();
        assert!(violation.is_none(), "seed {seed}: {violation:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn connected_nodes_bootstrap_one_group_at_every_delay() {
    check_every(1);
}

/// Requires that `world` satisfies all rules, and breaks `rule` with the mutant.
#[track_caller]
fn assert_caught(world: impl Fn() -> World, mutant: fn(&mut Cluster), rule: Rule) {
    assert_eq!(world().run(), Ok(()));
    let violation = world().mutated(mutant).run().err();
    assert_eq!(violation.map(|violation| violation.rule), Some(rule));
}

#[test]
fn initiators_that_meet_bootstrap_one_group() {
    for seed in 0..16 {
        assert_eq!(World::rivals(seed).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn rival_proposal_that_is_kept_is_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::RivalProposalKept);
    assert_caught(|| World::rivals(0), mutant, Rule::OneGroup);
}

#[test]
fn bootstrap_on_a_replaced_disk_is_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::BootstrapsInOutage);
    assert_caught(|| World::first_start(203_858), mutant, Rule::EmptyStore);
}

#[test]
fn bootstrap_with_a_changed_cluster_id_is_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::BootstrapsBesideOtherCluster);
    assert_caught(|| World::first_start(203_925), mutant, Rule::EmptyStore);
}

#[test]
fn bootstrap_behind_a_firewall_is_caught() {
    let mutant = |core: &mut Cluster| core.switch_off(Mutation::BootstrapsBehindFirewall);
    assert_caught(|| World::first_start(203_938), mutant, Rule::EmptyStore);
}

#[test]
fn server_starts_beside_any_workers() {
    for seed in (STARTS - 288..STARTS).step_by(5) {
        assert_eq!(World::first_start(seed).run(), Ok(()), "seed {seed}");
    }
}
