//! Mutation tests for membership. Each rule must prove necessary: it has a scenario and seed that
//! fail with the rule disabled, and pass with it enabled.

use tiebeam_core::Mutation;
use tiebeam_sim::ConfigHook;

use crate::stories::{self, Scenario};

/// Each mutation, with the scenario and seed that catch it.
const CAUGHT: &[(Mutation, Scenario, u64)] = &[
    (
        Mutation::NoSenderIncarnation,
        stories::inbound_cut_except_one,
        0,
    ),
    (Mutation::NoBuddy, stories::loss, 0),
    (Mutation::NoLastCall, stories::inbound_cut_until_timeout, 9),
    (Mutation::StaleDeadWins, stories::stale_death, 0),
    (Mutation::DeadCannotRefute, stories::dead_member_rejoins, 0),
    (Mutation::NoNack, stories::survivor_health, 0),
    (Mutation::NoLocalHealth, stories::slow_member, 0),
    (Mutation::NoDynamicSuspicion, stories::long_inbound_cut, 0),
    (Mutation::NoConfirmation, stories::timely_detection, 0),
    (Mutation::NoPushPull, stories::missed_change, 0),
    (Mutation::NoReconnect, stories::healed_partition, 0),
    (Mutation::NoStallGuard, stories::unhealthy_observer, 1),
    (Mutation::CreationIgnored, stories::restart, 0),
    (Mutation::NoRetransmitGrowth, stories::many_changes, 0),
    (
        Mutation::OneGuardian,
        stories::plain_with_isolated_guardian,
        0,
    ),
    (
        Mutation::PositiveEvidenceLoses,
        stories::plain_under_loss,
        0,
    ),
    (Mutation::EvictWithoutMajority, stories::minority, 0),
    (Mutation::EvictHeard, stories::hung_driver, 0),
    (Mutation::EvictUnhealthy, stories::unhealthy_observer, 0),
    (Mutation::NodedownIsDeath, stories::closed_link, 0),
    (Mutation::NodedownIsDeath, stories::cut_off, 0),
    (
        Mutation::ContestedDeathSpreads,
        stories::minority_rejoins,
        0,
    ),
    (Mutation::NoHostAsked, stories::crash, 0),
    (Mutation::NoIndirectProbe, stories::cut_link, 0),
    (Mutation::SilentLeave, stories::leave, 0),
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
    for (name, scenario) in stories::ALL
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
