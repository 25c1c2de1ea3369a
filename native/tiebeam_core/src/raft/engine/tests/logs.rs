//! Tests of sections 3.5, 3.6.2, 3.8 and 10.2.

use alloc::vec;
use alloc::vec::Vec;

use super::group::Group;
use crate::raft::engine::message::Message;
use crate::raft::{
    Configuration, Consensus, Effect, Entry, Fault, HardState, MAX_COMMAND_BYTES, MemberId,
    Payload, Refusal, Replica, RestoreError, Restored, Role, Settings,
};
use crate::time::Instant;

#[test]
fn proposals_apply_in_same_order_everywhere() {
    let mut group = Group::with_leader(3);
    let request = group.propose(1, "a").unwrap();
    group.propose(1, "b").unwrap();
    group.pass(100);
    for id in 1..=3 {
        assert_eq!(group.applied(id), ["a", "b"]);
    }
    assert!(group.applied_request(1, request) && !group.applied_request(2, request));
}

#[test]
fn concurrent_proposals_share_one_append() {
    let mut group = Group::with_leader(3);
    group.sent.clear();
    for _ in 0..100 {
        group.propose(1, "x").unwrap();
    }
    group.settle();
    assert_eq!(group.applied(1).len(), 100);
    assert!(
        group.sent.len() <= 12,
        "{} messages for 100 commands",
        group.sent.len()
    );
}

#[test]
fn busy_leader_batches_proposals() {
    let mut group = Group::with_leader(3);
    group.slow.extend([2, 3]);
    group.sent.clear();
    for text in ["a", "b", "c", "d"] {
        group.propose(1, text).unwrap();
        group.settle();
    }
    let batches = |group: &Group| -> Vec<usize> {
        let sent = group.sent.iter().filter(|packet| packet.to == MemberId(2));
        let entries = sent.filter_map(|packet| match &packet.message {
            Message::Append { entries, .. } => Some(entries.len()),
            _ => None,
        });
        entries.filter(|&count| count > 0).collect()
    };
    assert_eq!(batches(&group), [1, 1, 2], "as many as are under way");
    group.propose(1, "e").unwrap();
    group.settle();
    group.pass(5);
    assert_eq!(batches(&group), [1, 1, 2, 1], "or a moment later");
    group.propose(1, "f").unwrap();
    group.settle();
    assert_eq!(batches(&group), [1, 1, 2, 1]);
    group.sync(2);
    assert_eq!(group.applied(1), ["a", "b", "c", "d", "e"]);
    assert_eq!(
        batches(&group),
        [1, 1, 2, 1, 1],
        "or once they are committed"
    );
}

/// The leader uses the new configuration for quorums immediately, so it must not exist only in that
/// leader's memory.
#[test]
fn configuration_change_bypasses_batching() {
    let mut group = Group::with_leader(3);
    group.slow.extend([2, 3]);
    for text in ["a", "b"] {
        group.propose(1, text).unwrap();
        group.settle();
    }
    group.sent.clear();
    group.change(1, &[1, 2], &[3]).unwrap();
    group.settle();
    let sent = group.sent.iter().any(|packet| match &packet.message {
        Message::Append { entries, .. } => entries
            .iter()
            .any(|entry| matches!(entry.payload, Payload::Configuration(_))),
        _ => false,
    });
    assert!(sent);
}

#[test]
fn commit_index_is_not_acknowledged() {
    let mut group = Group::with_leader(3);
    group.sent.clear();
    group.propose(1, "a").unwrap();
    group.settle();
    assert_eq!(group.applied(2), ["a"]);
    let replies = group.sent.iter().filter(|sent| sent.from == MemberId(2));
    assert_eq!(replies.count(), 1);
}

#[test]
fn follower_acknowledges_only_persisted_entries() {
    let mut group = Group::with_leader(3);
    group.isolate(3);
    group.slow.insert(2);
    group.propose(1, "a").unwrap();
    group.pass(1000);
    assert_eq!(group.role(1), Role::Leader, "a slow disk is no lost leader");
    assert!(group.applied(1).is_empty());
    group.sync(2);
    assert_eq!(group.applied(1), ["a"]);
}

#[test]
fn leader_may_commit_before_local_sync() {
    let mut group = Group::with_leader(3);
    group.slow.insert(1);
    group.propose(1, "a").unwrap();
    group.settle();
    assert_eq!(group.applied(1), ["a"], "10.2.1: the other two have it");
    group.isolate(3);
    group.propose(1, "b").unwrap();
    group.settle();
    assert_eq!(group.applied(1), ["a"], "one of three has it");
    group.sync(1);
    assert_eq!(group.applied(1), ["a", "b"]);
}

/// Its write queue would grow without bound.
#[test]
fn disk_stall_transfers_leadership() {
    let mut group = Group::with_leader(3);
    group.slow.insert(1);
    group.propose(1, "a").unwrap();
    group.pass(1000);
    assert_eq!(group.role(1), Role::Leader, "a slow disk does no harm");
    group.pass(5000);
    assert_eq!(group.role(1), Role::Leader, "nothing more waits for it");
    group.propose(1, "b").unwrap();
    group.pass(1000);
    let leader = [2, 3]
        .into_iter()
        .find(|&id| group.role(id) == Role::Leader)
        .unwrap();
    group.propose(leader, "c").unwrap();
    group.pass(100);
    assert_eq!(group.applied(leader), ["a", "b", "c"]);
}

/// The others committed without its disk until one of them failed. Now they need its vote.
#[test]
fn stalled_leader_stays_when_vote_is_needed() {
    for (lost, stalled) in [(Some(3), None), (None, Some(3))] {
        let mut group = Group::with_leader(3);
        group.slow.insert(1);
        group.propose(1, "a").unwrap();
        group.pass(100);
        lost.into_iter().for_each(|id| group.isolate(id));
        group.slow.extend(stalled);
        group.propose(1, "b").unwrap();
        group.pass(10_000);
        assert_eq!(group.role(1), Role::Leader);
    }
}

#[test]
fn stalled_leader_stays_when_disk_is_needed() {
    let mut group = Group::with_leader(3);
    group.isolate(3);
    group.slow.insert(1);
    group.propose(1, "a").unwrap();
    group.pass(10_000);
    assert_eq!(group.role(1), Role::Leader, "2 would find no majority");
    group.sync(1);
    assert_eq!(group.applied(1), ["a"]);
}

#[test]
fn uncommitted_entries_are_overwritten() {
    let mut group = Group::with_leader(3);
    group.isolate(1);
    let lost = group.propose(1, "lost").unwrap();
    group.pass(1000);
    let leader = [2, 3]
        .into_iter()
        .find(|&id| group.role(id) == Role::Leader)
        .unwrap();
    group.propose(leader, "kept").unwrap();
    group.settle();
    group.cut.clear();
    group.pass(1000);
    for id in 1..=3 {
        assert_eq!(group.applied(id), ["kept"]);
    }
    assert!(group.has_effect(1, &Effect::Unknown { request: lost }));
}

/// Figure 3.7 of the dissertation: an entry of an old term is on a majority, and may still be
/// replaced.
#[test]
pub(super) fn old_term_entry_is_not_committed_by_count() {
    let mut group = Group::new(5);
    let entry = |index, term| Entry {
        index,
        term,
        payload: Payload::Noop,
    };
    let disks: [&[Entry]; 5] = [
        &[entry(1, 1), entry(2, 2)],
        &[entry(1, 1), entry(2, 2)],
        &[entry(1, 1), entry(2, 2)],
        &[entry(1, 1)],
        &[entry(1, 1), entry(2, 3)],
    ];
    for (id, entries) in (1..).zip(disks) {
        let hard = HardState {
            term: 3,
            vote: None,
        };
        group.disks.insert(
            id,
            Restored {
                hard,
                entries: entries.to_vec(),
                committed: 0,
                snapshot: None,
            },
        );
        group.crash(id);
        group.start(id);
    }
    group.stall(200);
    group.isolate(5);
    group.slow.extend([1, 2, 3, 4]);
    group.elect(1);
    for id in 1..=4 {
        group.sync(id);
    }
    assert_eq!((group.role(1), group.term(1)), (Role::Leader, 4));
    for id in [2, 3] {
        group.deliver(
            id,
            1,
            4,
            Message::Accepted {
                round: 1,
                matched: 2,
            },
        );
    }
    assert_eq!(
        group.members[&1].status().commit,
        0,
        "5 may still replace entry 2"
    );
    for id in [2, 3, 4] {
        group.deliver(
            id,
            1,
            4,
            Message::Accepted {
                round: 1,
                matched: 3,
            },
        );
    }
    assert_eq!(
        group.members[&1].status().commit,
        3,
        "with the entry of term 4 all are committed"
    );
}

#[test]
fn returning_follower_catches_up() {
    let mut group = Group::with_leader(3);
    group.isolate(3);
    let long = "x".repeat(10_000);
    for _ in 0..2000 {
        group.propose(1, &long).unwrap();
        group.settle();
    }
    group.cut.clear();
    group.pass(1000);
    assert_eq!(group.applied(3).len(), 2000);
    assert_eq!(group.members[&1].probing(), 0);
}

#[test]
fn duplicate_and_late_messages_are_harmless() {
    let mut group = Group::with_leader(3);
    for text in ["a", "b", "c"] {
        group.propose(1, text).unwrap();
        group.settle();
    }
    let all = core::mem::take(&mut group.sent);
    for packet in all.iter().rev().chain(&all) {
        let (from, to) = (packet.from.0, packet.to.0);
        group.deliver(from, to, packet.term, packet.message.clone());
    }
    group.pass(1000);
    assert_eq!(
        (group.role(1), group.applied(2), group.applied(3).len()),
        (Role::Leader, vec!["a", "b", "c"], 3)
    );
}

#[test]
fn conflict_with_committed_entry_halts_member() {
    let mut group = Group::with_leader(3);
    group.propose(1, "a").unwrap();
    group.pass(100);
    let (index, term) = (2, group.term(1) + 1);
    let entries = vec![Entry {
        index,
        term,
        payload: Payload::Noop,
    }];
    let forged = Message::Append {
        round: 1,
        previous: 1,
        previous_term: 1,
        commit: 0,
        entries,
    };
    group.deliver(3, 2, term, forged);
    assert_eq!(group.role(2), Role::Stopped);
    assert!(group.has_effect(
        2,
        &Effect::Stopped(Fault::Diverged {
            index,
            leader: MemberId(3)
        })
    ));
    assert_eq!(group.propose(2, "b"), Err(Refusal::Stopped));
}

#[test]
fn invalid_proposals_are_rejected() {
    let mut group = Group::with_leader(3);
    let (leader, term) = (Some(MemberId(1)), group.term(1));
    assert_eq!(
        group.propose(2, "a"),
        Err(Refusal::NotLeader { leader, term })
    );
    let long = "x".repeat(MAX_COMMAND_BYTES + 1);
    let bytes = long.len();
    assert_eq!(group.propose(1, &long), Err(Refusal::TooLong { bytes }));
    group.isolate(1);
    let refused = (0..).find_map(|_| group.propose(1, "a").err());
    assert_eq!(refused, Some(Refusal::Busy { waiting: 8192 }));
}

#[test]
fn inconsistent_log_fails_startup() {
    let start = |hard, entries| {
        let settings = Settings::lan(MemberId(1), 7, 1);
        let bootstrap = Configuration::new([MemberId(1)], []).unwrap();
        Replica::new(
            Instant::ZERO,
            settings,
            bootstrap,
            Restored {
                hard,
                entries,
                committed: 0,
                snapshot: None,
            },
        )
        .unwrap_err()
    };
    let entry = |index, term| Entry {
        index,
        term,
        payload: Payload::Noop,
    };
    let hard_state = HardState {
        term: 2,
        vote: None,
    };
    let gap = RestoreError::Gap {
        expected: 2,
        found: 3,
    };
    assert_eq!(start(hard_state, vec![entry(1, 1), entry(3, 1)]), gap);
    let term_regression = RestoreError::Terms { index: 2 };
    assert_eq!(
        start(hard_state, vec![entry(1, 2), entry(2, 1)]),
        term_regression
    );
    assert_eq!(
        start(hard_state, vec![entry(1, 1), entry(2, 3)]),
        term_regression
    );
}

/// The follower has an entry from an earlier leader: the new leader's commit index does not commit
/// that entry.
#[test]
pub(super) fn follower_commits_only_matched_entries() {
    let mut group = Group::new(3);
    let entry = |index, term| Entry {
        index,
        term,
        payload: Payload::Noop,
    };
    let hard = HardState {
        term: 1,
        vote: None,
    };
    let entries = vec![entry(1, 1), entry(2, 1)];
    group.disks.insert(
        3,
        Restored {
            hard,
            entries,
            committed: 0,
            snapshot: None,
        },
    );
    group.crash(3);
    group.start(3);
    let heartbeat = |previous, previous_term| Message::Append {
        round: 1,
        previous,
        previous_term,
        commit: 2,
        entries: vec![],
    };
    group.deliver(1, 3, 2, heartbeat(1, 1));
    assert_eq!(
        group.members[&3].status().commit,
        1,
        "entry 2 of the leader may be another one"
    );
}
