//! Ownership simulations: random worlds satisfy every rule, and each rule catches a mutant.

use std::collections::BTreeSet;

use tiebeam_core::dynamic_supervisor::{partition, replica};
use tiebeam_core::placement::reconciler;
use tiebeam_core::raft;
use tiebeam_sim::ownership::Pattern::{self, Pool, Ring, Singleton, Supervisor};
use tiebeam_sim::ownership::{
    CYCLE, Counters, Mutant, Rule, World, run_latency_seeds, run_link_seeds, run_lives_seeds,
    run_platform_seeds, run_release_seeds, run_seeds,
};

macro_rules! mutant {
    (raft, $name:ident) => {
        (
            stringify!($name),
            Mutant::Cluster(|it| it.switch_off(raft::Mutation::$name)),
        )
    };
    (slots, $name:ident) => {
        (
            stringify!($name),
            Mutant::Reconciler(|it| it.mutation = Some(reconciler::Mutation::$name)),
        )
    };
    (partition, $name:ident) => {
        (
            stringify!($name),
            Mutant::Partition(|it| it.mutation = Some(partition::Mutation::$name)),
        )
    };
    (replica, $name:ident) => {
        (
            stringify!($name),
            Mutant::Replica(|it| it.switch_off(replica::Mutation::$name)),
        )
    };
}

/// A named mutant, with the rule that it violates on a pinned seed.
type Pinned = ((&'static str, Mutant), Rule, u64);

const SUPERVISOR_MUTANTS: &[Pinned] = &[
    (mutant!(raft, LapseDestroys), Rule::Suspension, 21),
    (mutant!(raft, StallCounted), Rule::Suspension, 10681),
    (mutant!(partition, IgnoresSuspend), Rule::Suspension, 61),
    (mutant!(raft, UnfencedWrite), Rule::Fencing, 708),
    (mutant!(raft, ResumeAfterOtherOwner), Rule::Fencing, 6789),
    (mutant!(partition, IgnoresReservation), Rule::Fencing, 60),
    (mutant!(partition, DeletesFailing), Rule::Retention, 6),
    (mutant!(partition, NeverWarnsLinks), Rule::Retention, 60),
    (mutant!(replica, ExitEndsOlderCopy), Rule::Retention, 75),
    (mutant!(partition, AcceptsLateRequests), Rule::Fencing, 134),
    (mutant!(replica, DatesStartsLate), Rule::Durability, 694),
    (mutant!(partition, MovesTemporary), Rule::Join, 1480),
    (mutant!(replica, NoSync), Rule::Handoff, 4015),
    (mutant!(replica, RepliesEarly), Rule::Durability, 1194),
    (mutant!(replica, LaterStartWins), Rule::Durability, 436),
    (mutant!(partition, NeverDetaches), Rule::Handoff, 2060),
    (mutant!(raft, UnpacedBulk), Rule::Handoff, 305),
    (
        mutant!(partition, ExitsWithoutReplies),
        Rule::Liveness,
        1003,
    ),
    (mutant!(raft, StalledDiskIgnored), Rule::Liveness, 4),
];

const LIVES_MUTANTS: &[Pinned] = &[
    (mutant!(replica, ForgetsExits), Rule::Lives, 202),
    (mutant!(replica, ExitEndsOlderCopy), Rule::Lives, 42),
    (mutant!(replica, DeniesEarly), Rule::Lives, 242),
    (mutant!(partition, IgnoresReservation), Rule::Lives, 2440),
    (mutant!(replica, StartsBesideSilentOwner), Rule::Lives, 21),
];

const RELEASE_MUTANTS: &[Pinned] = &[
    (mutant!(partition, DrainHasDeadline), Rule::Handoff, 2),
    (mutant!(partition, IgnoresProgress), Rule::Handoff, 123),
    (mutant!(partition, IgnoresStalls), Rule::Liveness, 5),
    (mutant!(partition, DropsUnreadable), Rule::Retention, 6),
    (mutant!(partition, SkipsParts), Rule::Durability, 0),
    (mutant!(partition, NeverForwards), Rule::Handoff, 61),
    (mutant!(partition, ForgetsCasts), Rule::Handoff, 2),
];

const SINGLETON_MUTANTS: &[Pinned] = &[(mutant!(raft, LapseDestroys), Rule::Suspension, 161)];

const RING_MUTANTS: &[Pinned] = &[
    (mutant!(slots, RunsUnclaimed), Rule::Fencing, 265),
    (mutant!(slots, ReleasesBeforeExit), Rule::Fencing, 5),
    (mutant!(slots, EarlyLossForgotten), Rule::Fencing, 13049),
    (mutant!(slots, LossWithoutHurry), Rule::Suspension, 25),
    (mutant!(slots, LossWhileEndingIgnored), Rule::Suspension, 25),
    (mutant!(slots, ServerNotNeeded), Rule::Suspension, 106),
    (mutant!(slots, NoKill), Rule::Suspension, 25),
    (mutant!(slots, ReleasesOnce), Rule::Liveness, 529),
    (mutant!(slots, AskedOnce), Rule::Liveness, 1825),
    (mutant!(slots, DrainTakesGrants), Rule::Liveness, 11725),
    (mutant!(slots, UnableKeepsShare), Rule::Liveness, 1089),
];

const RING_LINK_MUTANTS: &[Pinned] = &[(mutant!(raft, UnreachedKeepsShare), Rule::Liveness, 0)];

/// Other work gives up its claims with the lease, whether or not the session lasts.
const SUPERVISOR_LINK_MUTANTS: &[Pinned] = &[(mutant!(raft, DeafNodeRenews), Rule::Liveness, 178)];

const PLATFORM_MUTANTS: &[Pinned] = &[
    (mutant!(raft, ClaimUntilFreed), Rule::Suspension, 34),
    (mutant!(raft, TokensRestart), Rule::Fencing, 7),
    (mutant!(raft, WitnessForgetsTokens), Rule::Fencing, 47),
    (mutant!(raft, ForceKeepsSession), Rule::Fencing, 344),
];

/// The events without which the runs would be vacuous.
const SUPERVISOR_EVENTS: &[&str] = &[
    "children given up",
    "claims lost",
    "declined moves",
    "exits beside a copy",
    "exits through links",
    "first syncs",
    "imports",
    "late writes",
    "name conflicts",
    "nested calls",
    "reservations",
    "resumptions",
    "starts with a state",
    "writes fenced off",
    "writes to a full store",
];

const LIVES_EVENTS: &[&str] = &[
    "exits beside a copy",
    "lives",
    "requests for reused ids",
    "reservations",
    "writes to carts",
];

const RELEASE_EVENTS: &[&str] = &[
    "casts handled",
    "casts left behind",
    "deferred replies",
    "discards",
    "drains declined",
    "holds lifted",
    "parts stored",
    "requests forwarded",
    "stops that gave up",
];

const LINK_EVENTS: &[&str] = &["half links to learners", "half links to voters"];

const LATENCY_EVENTS: &[&str] = &["graceful stops", "node crashes", "starts with a state"];

const WORKER_EVENTS: &[&str] = &[
    "claims refused",
    "claims unanswered",
    "disk failures",
    "drains",
    "elections",
    "managers that gave up",
    "name conflicts",
    "node crashes",
    "resumptions",
    "runners killed",
    "slots lost",
    "slots moved",
    "suspensions",
    "worker crashes",
    "workers started",
];

const PLATFORM_EVENTS: &[&str] = &[
    "claims lost",
    "empty replacements",
    "forced groups",
    "forced groups that lack entries",
    "moved disks",
    "names restored",
    "names resumed",
    "took_over",
    "total losses",
    "witness_unavailable",
];

type NewWorld = fn(Pattern, u64) -> World;
type RunSeeds = fn(Pattern, u64, u64) -> (Vec<String>, Counters);

/// Runs `count` seeds of each pattern, in which each event must occur at least `min` times.
fn check_seeds(
    run: RunSeeds,
    patterns: &[Pattern],
    count: u64,
    events: &[&str],
    min: u64,
) -> Counters {
    let mut sum = Counters::default();
    for pattern in patterns {
        let (violations, counters) = run(*pattern, crate::seed::first(), count);
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        sum.merge(&counters);
    }
    for event in crate::seed::required(events) {
        assert!(sum.get(event) >= min, "too few {event} in:\n{sum}");
    }
    sum
}

fn violated_rule(mutant: Mutant, world: World) -> Option<Rule> {
    let result = world.mutated(mutant).run();
    result.err().map(|violation| violation.rule)
}

#[test]
fn invariants_hold_for_few_seeds() {
    check_seeds(run_seeds, &[Supervisor], 160, SUPERVISOR_EVENTS, 1);
    check_seeds(
        run_seeds,
        &[Singleton, Pool, Ring],
        2 * CYCLE,
        WORKER_EVENTS,
        1,
    );
}

#[test]
#[ignore = "full tier"]
fn invariants_hold_for_many_seeds() {
    check_seeds(run_seeds, &[Supervisor], 3_000, SUPERVISOR_EVENTS, 1);
    check_seeds(
        run_seeds,
        &[Singleton, Pool, Ring],
        2_000,
        WORKER_EVENTS,
        100,
    );
}

#[test]
fn invariants_hold_for_few_platform_seeds() {
    let patterns = [Supervisor, Singleton, Pool, Ring];
    check_seeds(run_platform_seeds, &patterns, CYCLE, PLATFORM_EVENTS, 1);
}

#[test]
#[ignore = "full tier"]
fn invariants_hold_for_many_platform_seeds() {
    let patterns = [Supervisor, Singleton, Pool, Ring];
    check_seeds(run_platform_seeds, &patterns, 500, PLATFORM_EVENTS, 20);
}

#[test]
fn lives_hold_for_few_seeds() {
    check_seeds(run_lives_seeds, &[Supervisor], 100, LIVES_EVENTS, 10);
    check_mutants(World::with_lives, Supervisor, LIVES_MUTANTS);
}

#[test]
#[ignore = "full tier"]
fn lives_hold_for_many_seeds() {
    let counters = check_seeds(run_lives_seeds, &[Supervisor], 2_000, LIVES_EVENTS, 100);
    // The rule exempts these copies, so they must stay rare.
    assert!(
        counters.get("copies behind a late link") <= counters.get("netsplits") / 20,
        "too many copies behind a late link in:\n{counters}"
    );
}

#[test]
fn releases_lose_nothing_for_few_seeds() {
    check_seeds(
        run_release_seeds,
        &[Supervisor],
        5 * CYCLE,
        RELEASE_EVENTS,
        1,
    );
    check_mutants(World::with_releases, Supervisor, RELEASE_MUTANTS);
}

#[test]
#[ignore = "full tier"]
fn releases_lose_nothing_for_many_seeds() {
    check_seeds(run_release_seeds, &[Supervisor], 600, RELEASE_EVENTS, 10);
}

#[test]
fn work_leaves_half_links_for_few_seeds() {
    let patterns = [Supervisor, Singleton, Pool, Ring];
    check_seeds(run_link_seeds, &patterns, CYCLE / 2, LINK_EVENTS, 1);
    check_mutants(World::with_half_links, Ring, RING_LINK_MUTANTS);
    check_mutants(World::with_half_links, Supervisor, SUPERVISOR_LINK_MUTANTS);
}

#[test]
#[ignore = "full tier"]
fn work_leaves_half_links_for_many_seeds() {
    let patterns = [Supervisor, Singleton, Pool, Ring];
    check_seeds(run_link_seeds, &patterns, 200, LINK_EVENTS, 20);
}

#[test]
fn slow_network_converges_for_few_seeds() {
    check_seeds(run_latency_seeds, &[Supervisor], CYCLE, LATENCY_EVENTS, 1);
}

#[test]
#[ignore = "full tier"]
fn copies_on_a_slow_network_are_rare() {
    const RUNS: u64 = 1_000;
    let counters = check_seeds(run_latency_seeds, &[Supervisor], RUNS, LATENCY_EVENTS, 100);
    assert!(
        counters.get("copies") <= RUNS / 25,
        "too many copies in:\n{counters}"
    );
}

#[test]
fn seed_determines_its_run() {
    for pattern in [Supervisor, Ring] {
        assert_eq!(run_seeds(pattern, 8, 4), run_seeds(pattern, 8, 4));
    }
    let run = || run_platform_seeds(Singleton, 3, 4);
    assert_eq!(run(), run());
}

#[test]
fn every_rule_catches_its_mutants() {
    let rules: BTreeSet<_> = SUPERVISOR_MUTANTS.iter().map(|(_, rule, _)| rule).collect();
    assert_eq!(rules.len(), 7);
    let names: Vec<_> = RING_MUTANTS.iter().map(|((name, _), ..)| *name).collect();
    assert_eq!(names, reconciler::Mutation::ALL.map(|it| format!("{it:?}")));
    check_mutants(World::new, Supervisor, SUPERVISOR_MUTANTS);
}

#[test]
fn every_rule_catches_the_mutants_of_workers() {
    check_mutants(World::new, Singleton, SINGLETON_MUTANTS);
    check_mutants(World::new, Ring, RING_MUTANTS);
    check_mutants(World::on_platform, Singleton, PLATFORM_MUTANTS);
}

/// Any change of timing in the core changes all runs, so a mutant that escapes on its pinned seed
/// is tried on the next seeds of the same scenario. Pin the printed seed to keep the test fast.
fn check_mutants(world: NewWorld, pattern: Pattern, mutants: &[Pinned]) {
    let mut escaped = Vec::new();
    for &((name, mutant), rule, pinned) in mutants {
        let mut seeds = (0..1_000).map(|round| pinned + round * CYCLE);
        let Some(seed) =
            seeds.find(|seed| violated_rule(mutant, world(pattern, *seed)) == Some(rule))
        else {
            escaped.push(format!("{rule:?} does not catch {name}"));
            continue;
        };
        assert_eq!(
            world(pattern, seed).run(),
            Ok(()),
            "seed {seed} without {name}"
        );
        if seed != pinned {
            println!("pin {name} of {pattern:?} to seed {seed}");
        }
    }
    assert!(escaped.is_empty(), "{}", escaped.join("\n"));
}
