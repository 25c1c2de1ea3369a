//! Randomized Raft simulations, on the core's engine and, with the `judge` feature, on TiKV's
//! `raft`.
//!
//! To run more seeds: `RAFT_SEEDS=1000 cargo test --release -p tiebeam_sim raft:: --
//! --include-ignored`

#[cfg(feature = "judge")]
use tiebeam_sim::raft::ReferenceEngine;
use tiebeam_sim::raft::figures::{FailoverCause, failover, percentile};
use tiebeam_sim::raft::{Counters, Engine, Kind, Plan, World, run_seeds};

use tiebeam_core::raft::Replica;

fn seeds() -> u64 {
    let selected = std::env::var("RAFT_SEEDS").ok();
    selected.map_or(24, |count| count.parse().expect("RAFT_SEEDS is a number"))
}

/// Checks all properties under one fault profile. Returns the event counters.
fn check_properties_in<E: Engine>(kind: Kind, members: usize) -> Counters {
    check_properties_in_all::<E>(kind, members, seeds())
}

fn check_properties_in_all<E: Engine>(kind: Kind, members: usize, worlds: u64) -> Counters {
    let (violation, counters) =
        run_seeds::<E>(crate::seed::first(), worlds, 2, |seed| kind(seed, members));
    let failures: Vec<String> = violation
        .iter()
        .map(|(seed, violation)| format!("seed {seed} of {members} members: {violation}"))
        .collect();
    assert!(violation.is_empty(), "{}: {}", E::NAME, failures.join("\n"));
    counters
}

fn check_properties<E: Engine>(members: usize) {
    for kind in [Plan::random, Plan::elections, Plan::changing] {
        let counters = check_properties_in::<E>(kind, members);
        // An idle world satisfies every property, so check that events occurred.
        assert!(
            counters.elections > seeds() && counters.commits > 100 * seeds(),
            "{counters:?}"
        );
        assert!(
            counters.crashes > seeds() && counters.leased > counters.time / 4,
            "{counters:?}"
        );
        if kind(0, members).operators.is_some() {
            assert_change_coverage(&counters);
        }
    }
}

/// The targeted faults occur, and no property is violated.
fn check_targeted_faults(members: usize) {
    let counters = check_properties_in::<Replica>(Plan::targeted, members);
    let worlds = seeds();
    let minimums = [
        (counters.targeted, worlds, "leaders were struck"),
        (counters.uninstalled, worlds / 8, "snapshots were lost"),
        (counters.held, worlds, "messages met a busy link"),
        (
            counters.newer_version,
            worlds,
            "messages of a later version came",
        ),
    ];
    for (count, min, description) in minimums {
        assert!(
            count >= min,
            "{description}: {count} of {min}, {counters:?}"
        );
    }
}

#[test]
fn invariants_hold_for_each_profile() {
    let kinds = [
        Plan::random,
        Plan::elections,
        Plan::changing,
        Plan::targeted,
        Plan::copies,
        Plan::churn,
    ];
    for kind in kinds {
        for members in [3, 5] {
            let counters = check_properties_in_all::<Replica>(kind, members, 2);
            assert!(counters.elections > 0, "{counters:?}");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn three_members_survive_targeted_faults() {
    check_targeted_faults(3);
}

#[test]
#[ignore = "full tier"]
fn five_members_survive_targeted_faults() {
    check_targeted_faults(5);
}

/// The leader detects a member restored from a stale disk, and the member catches up.
#[test]
#[ignore = "full tier"]
fn group_survives_disk_rollbacks() {
    for members in [3, 5] {
        let counters = check_properties_in::<Replica>(Plan::copies, members);
        assert!(counters.restored > seeds(), "{counters:?}");
        assert!(counters.stale_disks > seeds() / 4, "{counters:?}");
    }
}

/// Checks that each kind of event occurs often enough for the number of worlds.
fn assert_change_coverage(counters: &Counters) {
    let worlds = seeds();
    let minimums = [
        (counters.installed, worlds, "snapshots were installed"),
        (counters.resumed, worlds, "members began with a snapshot"),
        (counters.changed, 2 * worlds, "changes were committed"),
        (counters.collided, worlds / 4, "changes collided"),
        (counters.removed_leaders, worlds / 4, "leaders were removed"),
        (counters.wiped, worlds / 4, "disks were lost"),
        (counters.misdirected, worlds, "messages to lost members"),
        (counters.failed_writes, worlds / 4, "writes failed"),
        (
            counters.unconfirmed,
            worlds / 24,
            "writes completed but were not reported",
        ),
        (
            counters.left_by_others,
            worlds / 100,
            "joint configurations were left by a new leader",
        ),
    ];
    for (count, min, description) in minimums {
        assert!(
            count >= min,
            "{description}: {count} of {min}, {counters:?}"
        );
    }
}

/// Election worlds are cheap: a thousand run in seconds.
#[test]
#[ignore = "full tier"]
fn invariants_hold_across_many_elections() {
    for members in [3, 5] {
        let counters = check_properties_in_all::<Replica>(Plan::elections, members, 1000);
        assert!(
            counters.elections > 1000 && counters.crashes > 1000,
            "{members} members: {counters:?}"
        );
    }
}

/// Leaders fail soon after their election, so many logs end in uncommitted entries.
#[test]
#[ignore = "full tier"]
fn invariants_hold_under_leader_churn() {
    for members in [3, 4, 5] {
        let counters = check_properties_in_all::<Replica>(Plan::churn, members, 100);
        assert!(counters.targeted > 100, "{members} members: {counters:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn invariants_hold_with_three_members() {
    check_properties::<Replica>(3);
}

#[test]
#[ignore = "full tier"]
fn invariants_hold_with_five_members() {
    check_properties::<Replica>(5);
}

#[cfg(feature = "judge")]
#[test]
fn invariants_hold_for_reference_implementation() {
    for kind in [Plan::random, Plan::changing, Plan::targeted] {
        let (violation, counters) =
            run_seeds::<ReferenceEngine>(crate::seed::first(), seeds(), 2, |seed| kind(seed, 3));
        assert_eq!(violation, []);
        let compacts = kind(0, 3).compact.is_some();
        assert!(
            !compacts || counters.installed > seeds() / 2,
            "{counters:?}"
        );
        if kind(0, 3).operators.is_some() {
            assert_change_coverage(&counters);
        }
    }
}

/// Raft cannot tolerate a disk that loses synced data, so a real store must refuse to start on one.
/// Here the member does start, and the checks detect the damage.
#[test]
#[ignore = "full tier"]
fn lost_synced_writes_are_detected() {
    let (violation, _) = run_seeds::<Replica>(0, seeds(), 2, |seed| Plan {
        data_loss_rate: 600,
        ..Plan::random(seed, 3)
    });
    println!(
        "{} of {} seeds: {:?}",
        violation.len(),
        seeds(),
        violation.first()
    );
    assert!(!violation.is_empty());
}

#[test]
fn seed_determines_run() {
    let trace = |seed| {
        let mut world = World::<Replica>::new(Plan::random(seed, 3));
        world.run().unwrap();
        (world.trace(), *world.counters())
    };
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}

/// Failover time on a fault-free network with LAN settings: election timeouts of 200 to 400 ms.
#[test]
fn leaderless_periods_are_short() {
    let count = 40;
    for (end, limit) in [
        (FailoverCause::Killed, 800),
        (FailoverCause::KilledWithHint, 800),
        (FailoverCause::SteppedDown, 30),
    ] {
        let (elected, served) = failover::<Replica>(end, 3, count);
        assert_eq!(
            (elected.len() as u64, served.len() as u64),
            (count, count),
            "{end:?}"
        );
        assert!(
            percentile(&served, 99) < limit * 1000,
            "{end:?}: {served:?}"
        );
    }
    let (elected, _) = failover::<Replica>(FailoverCause::KilledWithHint, 3, count);
    assert!(percentile(&elected, 50) < 60_000, "{elected:?}");
}
