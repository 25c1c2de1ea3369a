//! Mutation tests for membership. Each rule must prove necessary: it has a scenario and seed that
//! fail with the rule disabled, and pass with it enabled.

use tiebeam_core::Mutation;
use tiebeam_sim::ConfigHook;

use crate::mutant_scenarios::{self, Scenario};

/// Each mutation, with the scenario and seed that catch it.
const CAUGHT: &[(Mutation, Scenario, u64)] = &[
    (
        Mutation::NoSenderIncarnation,
        mutant_scenarios::inbound_cut_except_one,
        0,
    ),
    (Mutation::NoBuddy, mutant_scenarios::loss, 0),
    (
        Mutation::NoLastCall,
        mutant_scenarios::inbound_cut_until_timeout,
        9,
    ),
    (Mutation::StaleDeadWins, mutant_scenarios::stale_death, 0),
    (
        Mutation::DeadCannotRefute,
        mutant_scenarios::dead_member_rejoins,
        0,
    ),
    (Mutation::NoNack, mutant_scenarios::survivor_health, 0),
    (Mutation::NoLocalHealth, mutant_scenarios::slow_member, 0),
    (
        Mutation::NoDynamicSuspicion,
        mutant_scenarios::long_inbound_cut,
        0,
    ),
    (
        Mutation::NoConfirmation,
        mutant_scenarios::timely_detection,
        0,
    ),
    (Mutation::NoPushPull, mutant_scenarios::missed_change, 0),
    (Mutation::NoReconnect, mutant_scenarios::healed_partition, 0),
    (
        Mutation::NoStallGuard,
        mutant_scenarios::unhealthy_observer,
        1,
    ),
    (Mutation::CreationIgnored, mutant_scenarios::restart, 0),
    (
        Mutation::NoRetransmitGrowth,
        mutant_scenarios::many_changes,
        0,
    ),
    (
        Mutation::OneGuardian,
        mutant_scenarios::plain_with_isolated_guardian,
        0,
    ),
    (
        Mutation::PositiveEvidenceLoses,
        mutant_scenarios::plain_under_loss,
        0,
    ),
    (
        Mutation::EvictWithoutMajority,
        mutant_scenarios::minority,
        0,
    ),
    (Mutation::EvictHeard, mutant_scenarios::hung_driver, 0),
    (
        Mutation::EvictUnhealthy,
        mutant_scenarios::unhealthy_observer,
        0,
    ),
    (Mutation::NodedownIsDeath, mutant_scenarios::closed_link, 0),
    (Mutation::NodedownIsDeath, mutant_scenarios::cut_off, 0),
    (
        Mutation::ContestedDeathSpreads,
        mutant_scenarios::minority_rejoins,
        0,
    ),
    (Mutation::NoHostAsked, mutant_scenarios::crash, 0),
    (Mutation::NoIndirectProbe, mutant_scenarios::cut_link, 0),
    (Mutation::SilentLeave, mutant_scenarios::leave, 0),
];

fn configure(mutation: Option<Mutation>) -> ConfigHook {
    ConfigHook::new(move |config| config.mutation = mutation)
}

#[test]
fn every_mutant_is_caught() {
    std::thread::scope(|scope| {
        for &(mutation, scenario, seed) in CAUGHT {
            scope.spawn(move || {
                if let Err(seen) = scenario(seed, configure(None)) {
                    panic!("{mutation:?}, seed {seed}: fails without the mutation: {seen}");
                }
                let off = scenario(seed, configure(Some(mutation)));
                assert!(
                    off.is_err(),
                    "{mutation:?}, seed {seed}: the mutation is not caught"
                );
            });
        }
    });
}

#[test]
fn every_mutant_has_scenario() {
    for mutation in Mutation::ALL {
        assert!(
            CAUGHT.iter().any(|caught| caught.0 == mutation),
            "{mutation:?}"
        );
    }
}

/// Prints which scenarios catch which mutations, to help find one for a new rule.
#[test]
#[ignore = "prints a table, and takes minutes"]
fn manual_matrix() {
    let selected = std::env::var("SCENARIO").unwrap_or_default();
    for (name, scenario) in mutant_scenarios::ALL
        .into_iter()
        .filter(|scenario| scenario.0.contains(&selected))
    {
        let mut missed = String::new();
        for mutation in std::iter::once(None).chain(Mutation::ALL.into_iter().map(Some)) {
            let seeds: Vec<u64> = std::thread::scope(|scope| {
                let runs: Vec<_> = (0..4)
                    .map(|seed| scope.spawn(move || scenario(seed, configure(mutation)).is_err()))
                    .collect();
                let runs = runs.into_iter().enumerate();
                runs.filter_map(|(seed, run)| run.join().unwrap().then_some(seed as u64))
                    .collect()
            });
            if !seeds.is_empty() {
                missed += &format!(
                    " {}{seeds:?}",
                    mutation.map_or("SOUND".to_owned(), |one| format!("{one:?}"))
                );
            }
        }
        println!("{name}:{missed}");
    }
}
