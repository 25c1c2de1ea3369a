//! Mutation tests for the rules whose absence randomized runs rarely detect.

use std::cell::Cell;
use std::panic::catch_unwind;
use std::thread_local;

use super::{elections, leases, logs, members, reads, snapshots, stale_disks};
use crate::raft::Mutation;

thread_local! {
    /// The rule disabled for Raft groups on this thread.
    pub(super) static SWITCHED: Cell<Option<Mutation>> = const { Cell::new(None) };
}

const CAUGHT: [(Mutation, fn()); 21] = [
    (
        Mutation::FirstWordCounts,
        stale_disks::disk_rollback_is_detected_and_repaired,
    ),
    (
        Mutation::RestartForgetsCommit,
        stale_disks::restarted_member_reports_entries_others_lost,
    ),
    (
        Mutation::VoteNotPersisted,
        elections::one_vote_per_term_survives_restart,
    ),
    (
        Mutation::VoteBeforePersist,
        elections::vote_is_persisted_before_reply,
    ),
    (Mutation::ReadReusesRound, reads::stale_ack_confirms_no_read),
    (
        Mutation::ReadIgnoresTerm,
        reads::request_from_later_term_confirms_no_read,
    ),
    (
        Mutation::AnyRequesterIsQuorum,
        reads::request_from_minority_confirms_no_read,
    ),
    (
        Mutation::RestartForgetsLease,
        leases::restarted_voter_honors_earlier_lease,
    ),
    (
        Mutation::CommitsOldTerms,
        logs::old_term_entry_is_not_committed_by_count,
    ),
    (
        Mutation::CommitBeyondVerified,
        logs::follower_commits_only_matched_entries,
    ),
    (
        Mutation::SnapshotBeforePersist,
        snapshots::snapshot_is_persisted_before_ack,
    ),
    (
        Mutation::SnapshotKeepsConflicts,
        snapshots::snapshot_discards_conflicting_log,
    ),
    (
        Mutation::SnapshotOfCommitted,
        snapshots::snapshot_excludes_unapplied_entries,
    ),
    (
        Mutation::SnapshotForgetsMembers,
        members::snapshot_carries_configuration,
    ),
    (
        Mutation::ChangeWithoutNoop,
        members::changes_await_first_commit_of_term,
    ),
    (
        Mutation::TwoChangesAtOnce,
        members::concurrent_change_is_rejected,
    ),
    (
        Mutation::ChangeWithoutJoint,
        members::joint_consensus_replaces_several_voters,
    ),
    (
        Mutation::JointNeedsOneMajority,
        members::joint_commit_requires_outgoing_majority,
    ),
    (
        Mutation::LearnersCount,
        members::learner_replicates_without_voting,
    ),
    (
        Mutation::RemovedLeaderStays,
        members::removed_leader_transfers_leadership,
    ),
    (
        Mutation::ChangeAppliedTwice,
        members::latest_logged_configuration_applies,
    ),
];

#[test]
fn every_mutant_is_caught() {
    for (mutation, test) in CAUGHT {
        SWITCHED.set(Some(mutation));
        let missed = catch_unwind(test).is_err();
        SWITCHED.set(None);
        assert!(missed, "{mutation:?}: its test passes without the rule");
        test();
    }
}
