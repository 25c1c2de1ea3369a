//! Platform simulations: random worlds satisfy every rule, and each rule of the core has a mutant
//! that they catch.

use tiebeam_core::Cluster;
use tiebeam_core::raft::Mutation;
use tiebeam_sim::platform::{CYCLE, Rule, World, run_mixed_seeds, run_seeds};

/// A mutant's name and effect, and the rule that it violates on a pinned seed.
type Mutant = (&'static str, fn(&mut Cluster), Rule, u64);

macro_rules! mutant {
    ($name:ident, $rule:ident, $seed:literal) => {
        (
            stringify!($name),
            |core| core.switch_off(Mutation::$name),
            Rule::$rule,
            $seed,
        )
    };
}

const MUTANTS: &[Mutant] = &[
    mutant!(NameIsMember, Availability, 80),
    mutant!(CopyAccepted, Identity, 248),
    mutant!(BootstrapsUnlisted, OneGroup, 22),
    mutant!(BootstrapsBesideBooting, OneGroup, 12),
    mutant!(ReadyWithoutGroup, Availability, 201),
    mutant!(NoProbation, Availability, 26),
    mutant!(ZonesBeforeLiveness, Voters, 15),
    mutant!(ShrinksDuringFullStop, Availability, 125),
    mutant!(DialsUnlisted, Isolation, 91),
    mutant!(YieldsToStranger, Isolation, 315),
    mutant!(BootstrapsUnasked, OneGroup, 6),
    mutant!(NeverYields, OneGroup, 3),
    mutant!(YieldDropsKeys, Durability, 163),
    mutant!(MergeKeepsTokens, Fencing, 35),
    mutant!(LearnerLeavesSilently, Availability, 15792),
    mutant!(VoteTakenAlong, Availability, 24),
    mutant!(GroupOutlivesLog, Availability, 5),
    mutant!(TokensRestart, Fencing, 37),
    mutant!(ZonesIgnored, Availability, 305),
    mutant!(DeclineIgnored, Voters, 1),
    mutant!(LeaseIgnoresTimeouts, Exclusion, 615),
    mutant!(VoteOutlastedByLease, Exclusion, 5271),
];

/// The events without which the runs would be vacuous.
const EVENTS: &[&str] = &[
    "DNS outages",
    "bad releases",
    "bootstrap_delayed",
    "bootstrap_unlisted",
    "container restarts",
    "copied volumes",
    "crashes",
    "dead voters",
    "full restarts",
    "full stops",
    "group_ended",
    "group_yielded",
    "groups_split",
    "late volumes",
    "lost pods",
    "overlapping deploys",
    "reused addresses",
    "rolling deploys",
    "scale-downs",
];

fn check_seeds(count: u64) {
    let (violations, counters) = run_seeds(crate::seed::first(), count);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    for event in crate::seed::required(EVENTS) {
        assert!(counters.get(event) > 0, "no {event} in:\n{counters}");
    }
}

#[test]
fn rules_hold_for_few_seeds() {
    check_seeds(96);
}

#[test]
#[ignore = "full tier"]
fn rules_hold_for_many_seeds() {
    check_seeds(2_000);
}

fn check_mixed_seeds(count: u64) {
    let (violations, counters) = run_mixed_seeds(crate::seed::first(), count);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    for event in crate::seed::required(&[
        "changes to disks",
        "crashed applications",
        "rollbacks",
        "rollouts",
        "scales to zero",
    ]) {
        assert!(counters.get(event) > 0, "no {event} in:\n{counters}");
    }
}

#[test]
fn two_applications_are_independent_for_few_seeds() {
    check_mixed_seeds(8);
}

#[test]
#[ignore = "full tier"]
fn two_applications_are_independent_for_many_seeds() {
    check_mixed_seeds(500);
}

/// Three starting nodes beside two voters, and a new node that joins a neighbour's Raft group.
#[test]
fn rules_hold_for_rare_seeds() {
    for seed in [538, 731, 9818] {
        assert_eq!(run_seeds(seed, 1).0, [""; 0]);
    }
}

#[test]
fn seed_determines_its_run() {
    assert_eq!(run_seeds(0, 4), run_seeds(0, 4));
}

/// A mutant that escapes on its pinned seed is tried on the next seeds of the same scenario. Pin
/// the printed seed to keep the test fast.
#[test]
fn every_mutant_is_caught() {
    for &(name, mutant, rule, pinned) in MUTANTS {
        let is_caught = |seed: &u64| {
            let result = World::new(*seed).mutated(mutant).run();
            result.is_err_and(|violation| violation.rule == rule)
        };
        let Some(seed) = (0..999).map(|round| pinned + round * CYCLE).find(is_caught) else {
            panic!("{rule:?} does not catch {name}");
        };
        assert_eq!(run_seeds(seed, 1).0, [""; 0], "without a mutant");
        if seed != pinned {
            println!("pin {name} to seed {seed}");
        }
    }
}
