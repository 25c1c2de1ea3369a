//! Mutation tests for Raft. Each rule must prove necessary: it has a pinned seed that violates a
//! property with the rule disabled, and passes with it enabled.

use tiebeam_core::raft::{Mutation, Replica};
use tiebeam_sim::raft::{ConfigHook, Kind, Plan, Violation, World};

/// Number of seeds that the search tries per fault profile.
const BUDGET: u64 = 300;

/// Each mutation, with the fault profile, member count and seed that catch it.
const CAUGHT: &[(Mutation, Kind, usize, u64)] = &[
    (Mutation::AckBeforePersist, Plan::random, 3, 0),
    (Mutation::LocalReads, Plan::changing, 3, 1),
    (Mutation::ReadIgnoresTerm, Plan::snapshots, 3, 20),
    (Mutation::AnyRequesterIsQuorum, Plan::snapshots, 4, 3),
    (Mutation::RoleIsLease, Plan::leases, 4, 0),
    (Mutation::LeaseFromArrival, Plan::stalls, 3, 2),
    (Mutation::NoLeaseWait, Plan::hints, 4, 4),
    (Mutation::HalfIsMajority, Plan::random, 4, 0),
    (Mutation::MinorityCommits, Plan::random, 3, 0),
    (Mutation::VoteIgnoresLog, Plan::random, 3, 0),
    (Mutation::VotesTwice, Plan::stalls, 5, 0),
    (Mutation::AppendIgnoresPrevious, Plan::votes, 3, 0),
    (Mutation::KeepsConflicts, Plan::random, 3, 0),
    (Mutation::VoteBeforePersist, Plan::votes, 3, 15),
    (Mutation::SnapshotKeepsConflicts, Plan::snapshots, 5, 15),
    (Mutation::SnapshotForgetsMembers, Plan::snapshots, 4, 62),
    (Mutation::TwoChangesAtOnce, Plan::snapshots, 4, 0),
    (Mutation::ChangeWithoutJoint, Plan::changing, 3, 0),
    (Mutation::JointNeedsOneMajority, Plan::changing, 3, 0),
    (Mutation::LearnersCount, Plan::changing, 4, 0),
    (Mutation::VoteNotPersisted, Plan::votes, 3, 71),
    (Mutation::RestartForgetsLease, Plan::leases, 3, 0),
    (Mutation::ReadReusesRound, Plan::snapshots, 3, 3),
    (Mutation::CommitsOldTerms, Plan::changing, 5, 0),
    (Mutation::ChangeWithoutNoop, Plan::churn, 5, 1),
    (Mutation::SnapshotOfCommitted, Plan::snapshots, 3, 0),
    (Mutation::SnapshotBeforePersist, Plan::snapshots, 3, 0),
    (Mutation::CommitBeyondVerified, Plan::snapshots, 3, 0),
    (Mutation::RemovedLeaderStays, Plan::changing, 4, 4),
    (Mutation::ChangeAppliedTwice, Plan::changing, 3, 0),
];

fn run(mutation: Option<Mutation>, kind: Kind, members: usize, seed: u64) -> Result<(), Violation> {
    let configure = ConfigHook::new(move |settings| settings.mutation = mutation);
    let plan = Plan {
        configure,
        ..kind(seed, members)
    };
    World::<Replica>::new(plan).run()
}

#[test]
fn every_mutant_is_caught() {
    let mut unneeded = Vec::new();
    for &(mutation, kind, members, seed) in CAUGHT {
        let baseline = run(None, kind, members, seed);
        assert_eq!(
            baseline,
            Ok(()),
            "{mutation:?}: seed {seed} breaks with the rule as well"
        );
        match run(Some(mutation), kind, members, seed) {
            Ok(()) => unneeded.push(format!("{mutation:?}")),
            Err(violation) => println!("{mutation:?}: {members} members, seed {seed}: {violation}"),
        }
    }
    assert!(
        unneeded.is_empty(),
        "the pinned seeds do not catch these mutations; the test `manual_search` finds others: \
         MUTATION={}",
        unneeded.join(",")
    );
}

#[test]
fn every_mutant_has_pinned_seed() {
    for mutation in Mutation::ENGINE {
        assert!(
            CAUGHT.iter().any(|caught| caught.0 == mutation),
            "{mutation:?}"
        );
    }
}

/// Returns the first seed that catches a mutation, and the violated property.
fn search_for(mutation: Mutation, kinds: &str) -> String {
    for seed in 0..BUDGET {
        for name in kinds.split(',') {
            let kind = Plan::kind(name).expect("KIND names kinds of worlds");
            for members in [3, 4, 5] {
                let outcome = std::panic::catch_unwind(|| run(Some(mutation), kind, members, seed));
                let seen = match outcome {
                    Ok(Ok(())) => continue,
                    Ok(Err(violation)) => violation.to_string(),
                    Err(_) => "a panic".to_owned(),
                };
                return format!(
                    "(Mutation::{mutation:?}, Plan::{name}, {members}, {seed}), // {seen}"
                );
            }
        }
    }
    format!("{mutation:?}: none in {BUDGET} seeds")
}

/// Finds seeds for new mutations. `MUTATION` selects mutations and `KIND` fault profiles, both as
/// comma-separated names.
#[test]
#[ignore = "searches, and takes minutes"]
fn manual_search() {
    let selected = std::env::var("MUTATION").unwrap_or_default();
    let kinds = std::env::var("KIND");
    let kinds = kinds.as_deref().unwrap_or("changing,random,elections");
    std::thread::scope(|scope| {
        for mutation in Mutation::ENGINE {
            let name = format!("{mutation:?}");
            if selected.split(',').any(|part| name.contains(part)) {
                scope.spawn(move || println!("    {}", search_for(mutation, kinds)));
            }
        }
    });
}
