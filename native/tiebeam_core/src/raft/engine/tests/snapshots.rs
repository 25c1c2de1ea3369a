//! Tests of chapter 5: log compaction and snapshot transfer.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::{format, vec, vec::Vec};

use super::group::Group;
use crate::raft::engine::chunks::{CHUNK_BYTES, Chunk, MAX_SNAPSHOT_BYTES};
use crate::raft::engine::message::Message;
use crate::raft::{
    Configuration, Consensus, Effect, Entry, HardState, MemberId, Payload, Replica, RequestId,
    RestoreError, Restored, Role, Settings, Snapshot,
};
use crate::time::Instant;

/// Proposes commands that produce a snapshot of about `parts` chunks.
fn propose_parts(group: &mut Group, id: u64, parts: usize) -> Vec<String> {
    let long = "x".repeat(CHUNK_BYTES / 4);
    let texts: Vec<String> = (0..4 * parts).map(|at| format!("{at}{long}")).collect();
    for text in &texts {
        group.propose(id, text).unwrap();
        group.settle();
    }
    texts
}

/// Three members, of which member 3 was isolated while the others compacted their logs.
fn with_lagging_member(parts: usize) -> (Group, Vec<String>) {
    let mut group = Group::with_leader(3);
    group.isolate(3);
    let texts = propose_parts(&mut group, 1, parts);
    group.pass(100);
    group.compact(1);
    group.compact(2);
    group.sent.clear();
    (group, texts)
}

fn chunks(group: &Group) -> Vec<(u64, &Chunk)> {
    let sent = group.sent.iter();
    sent.filter_map(|packet| match &packet.message {
        Message::Chunk { chunk, .. } => Some((packet.from.0, chunk)),
        _ => None,
    })
    .collect()
}

#[test]
fn restart_restores_snapshot_and_log() {
    let mut group = Group::with_leader(3);
    for text in ["a", "b"] {
        group.propose(1, text).unwrap();
    }
    group.settle();
    group.compact(1);
    assert_eq!(group.disks[&1].snapshot.as_ref().unwrap().index, 3);
    assert_eq!(group.disks[&1].entries, []);
    group.propose(1, "c").unwrap();
    group.pass(100);
    assert_eq!(group.disks[&1].entries.len(), 1);
    group.crash(1);
    group.start(1);
    group.settle();
    let restored = group.disks[&1].snapshot.clone().unwrap();
    assert_eq!(group.seen[&1][0], Effect::Restore(restored));
    // Member 1 knows its commit index, and applies the entries immediately.
    assert_eq!(group.applied(1), ["a", "b", "c"]);
    let status = group.members[&1].status();
    assert_eq!((status.commit, status.last), (4, 4));
}

#[test]
fn compaction_step_is_long() {
    let mut group = Group::with_leader(3);
    group.propose(1, "a").unwrap();
    group.settle();
    assert!(!group.replica(1).is_long());
    let now = group.now;
    group.replica(1).compact(now, Arc::from(*b"a"));
    assert!(group.replica(1).is_long());
    group.settle();
    assert!(!group.replica(1).is_long());
}

#[test]
fn entries_count_as_unapplied_until_their_commit() {
    let mut group = Group::with_leader(3);
    for number in 0..64 {
        group.propose(1, &number.to_string()).unwrap();
    }
    assert_eq!(group.replica(1).unapplied(), 64);
    group.settle();
    assert_eq!(group.replica(1).unapplied(), 0);
}

#[test]
fn only_responsive_lagging_member_lengthens_steps() {
    let mut group = Group::with_leader(3);
    group.pass(100);
    group.isolate(3);
    for number in 0..1_000 {
        group.propose(1, &number.to_string()).unwrap();
        group.settle();
    }
    assert!(group.replica(1).is_long(), "member 3 may answer any moment");
    group.pass(5_000);
    assert!(!group.replica(1).is_long(), "member 3 is away");
}

#[test]
fn compaction_retains_log_tail() {
    let mut group = Group::new(3);
    group.tail = 10;
    for id in 1..=3 {
        group.crash(id);
        group.start(id);
    }
    group.elect(1);
    group.isolate(3);
    for at in 0..20 {
        group.propose(1, &at.to_string()).unwrap();
    }
    group.pass(100);
    group.compact(1);
    let disk = &group.disks[&1];
    assert_eq!(disk.snapshot.as_ref().unwrap().index, 21);
    assert_eq!(disk.entries.first().unwrap().index, 12);
    // Member 3 has 1 entry and needs 20, which is more than the others keep.
    group.cut.clear();
    group.pass(300);
    assert!(!chunks(&group).is_empty());
    assert_eq!(group.applied(3).len(), 20);
    group.sent.clear();
    group.isolate(3);
    for at in 0..5 {
        group.propose(1, &at.to_string()).unwrap();
    }
    group.pass(100);
    group.compact(1);
    group.cut.clear();
    group.pass(300);
    assert_eq!((chunks(&group).len(), group.applied(3).len()), (0, 25));
    // The same holds after a restart, when the term of the entry before the first one is not known.
    group.crash(1);
    group.start(1);
    group.pass(2000);
    assert_eq!(group.applied(1).len(), 25);
}

#[test]
fn lagging_follower_gets_snapshot_then_entries() {
    let (mut group, mut texts) = with_lagging_member(5);
    group.propose(1, "after").unwrap();
    group.settle();
    texts.push("after".to_string());
    group.cut.clear();
    group.pass(200);
    assert_eq!(group.applied(3), texts);
    assert!(group.disks[&3].snapshot.is_some());
    let sent = chunks(&group);
    assert_eq!(sent.len(), 6, "the state has a little more than five parts");
    assert!(
        sent.iter()
            .all(|(_, chunk)| chunk.bytes.len() <= CHUNK_BYTES)
    );
    group.propose(1, "more").unwrap();
    group.pass(100);
    assert_eq!(group.applied(3).last(), Some(&"more"));
    assert_eq!(group.role(1), Role::Leader);
}

#[test]
fn empty_snapshot_installs() {
    let mut group = Group::with_leader(3);
    group.isolate(3);
    group.propose(1, "x").unwrap();
    group.settle();
    let now = group.now;
    group.replica(1).compact(now, Arc::from([]));
    group.cut.clear();
    group.pass(200);
    assert_eq!(chunks(&group).len(), 1);
    assert_eq!(group.members[&3].status().commit, 2);
}

/// Every third message is lost, and all others arrive twice.
#[test]
fn transfer_tolerates_lost_and_duplicate_chunks() {
    let (mut group, texts) = with_lagging_member(12);
    group.cut.clear();
    let mut count = 0;
    group.filter = Some(Box::new(move |packet| {
        let part = matches!(
            packet.message,
            Message::Chunk { .. } | Message::Received { .. }
        );
        count += usize::from(part);
        match (part, count % 3) {
            (false, _) => 1,
            (true, 0) => 0,
            (true, _) => 2,
        }
    }));
    group.pass(3000);
    assert_eq!(group.applied(3), texts);
    assert_eq!(group.role(1), Role::Leader, "heartbeats went on");
    assert_eq!(group.term(1), 1);
}

#[test]
fn only_lost_chunk_is_resent() {
    let (mut group, texts) = with_lagging_member(20);
    group.cut.clear();
    let mut lost = false;
    group.filter = Some(Box::new(move |packet| match &packet.message {
        Message::Chunk { chunk, .. } if !lost && chunk.offset == 10 * CHUNK_BYTES as u32 => {
            lost = true;
            0
        }
        _ => 1,
    }));
    group.pass(500);
    assert_eq!(group.applied(3), texts);
    let sent = chunks(&group).len();
    assert!(sent <= 21 + 9, "{sent} parts of 21");
}

#[test]
fn silent_member_gets_only_heartbeats() {
    let mut probing = Group::with_leader(3);
    probing.isolate(3);
    let texts = propose_parts(&mut probing, 1, 1);
    probing.crash(1);
    probing.start(1);
    for (mut group, texts) in [(probing, texts), with_lagging_member(2)] {
        group.pass(2_000);
        group.sent.clear();
        group.pass(1_000);
        let sent = group.sent_to(3);
        let is_heartbeat = |message: &Message| matches!(message, Message::Append { entries, .. } if entries.is_empty());
        assert!(!sent.is_empty() && sent.iter().all(|packet| is_heartbeat(&packet.message)));
        group.cut.clear();
        group.pass(500);
        assert_eq!(group.applied(3), texts);
    }
}

#[test]
fn new_leader_restarts_snapshot_transfer() {
    let (mut group, texts) = with_lagging_member(12);
    group.cut.clear();
    let mut allowed = 5;
    group.filter = Some(Box::new(move |packet| {
        if matches!(packet.message, Message::Chunk { .. }) && packet.from.0 == 1 {
            allowed -= 1;
            return usize::from(allowed >= 0);
        }
        1
    }));
    group.pass(300);
    assert!(group.applied(3).is_empty());
    group.crash(1);
    group.pass(2000);
    assert_eq!(group.role(2), Role::Leader);
    assert_eq!(group.applied(3), texts);
    let from_2: Vec<u32> = chunks(&group)
        .iter()
        .filter(|(from, _)| *from == 2)
        .map(|(_, chunk)| chunk.offset)
        .collect();
    assert_eq!((from_2[0], from_2.len()), (0, 13));
}

#[test]
fn follower_restart_restarts_snapshot_transfer() {
    let (mut group, texts) = with_lagging_member(12);
    group.cut.clear();
    let mut allowed = 7;
    group.filter = Some(Box::new(move |packet| {
        if matches!(packet.message, Message::Chunk { .. }) {
            allowed -= 1;
            return usize::from(allowed >= 0);
        }
        1
    }));
    group.pass(300);
    group.crash(3);
    group.start(3);
    group.filter = None;
    group.pass(1000);
    assert_eq!(group.applied(3), texts);
}

#[test]
pub(super) fn snapshot_is_persisted_before_ack() {
    let (mut group, texts) = with_lagging_member(2);
    group.slow.insert(3);
    group.cut.clear();
    group.pass(400);
    let install = group.disks[&3].clone();
    assert_eq!(install.snapshot, None);
    assert_eq!(group.applied(3), texts, "the machine has it already");
    let matched = group.members[&1].progress(MemberId(3)).unwrap().matched;
    assert!(matched <= 1, "it is not on the disk of 3: {matched}");
    // The other voter is gone, so only entries on the disk of member 3 may be committed.
    group.isolate(2);
    group.propose(1, "after").unwrap();
    group.settle();
    assert_ne!(group.applied(1).last(), Some(&"after"));
    // Member 3 crashes during the write, and restarts without the snapshot.
    group.crash(3);
    group.slow.remove(&3);
    group.start(3);
    group.pass(1000);
    assert_eq!(group.applied(3).len(), texts.len() + 1);
    assert_eq!(group.applied(1).last(), Some(&"after"));
}

/// Each snapshot may be hundreds of megabytes.
#[test]
fn snapshots_persist_one_at_a_time() {
    let (mut group, mut texts) = with_lagging_member(1);
    group.slow.insert(3);
    group.cut.clear();
    group.pass(400);
    for _ in 0..3 {
        texts.extend(propose_parts(&mut group, 1, 1));
        group.compact(1);
        group.pass(400);
    }
    let waiting = group.unsynced[&3].iter();
    let snapshots = waiting
        .filter(|effect| matches!(effect, Effect::Persist(write) if write.snapshot.is_some()));
    assert_eq!(snapshots.count(), 1);
    group.slow.remove(&3);
    group.sync(3);
    group.pass(1000);
    assert_eq!(group.applied(3), texts);
}

#[test]
fn newer_snapshot_replaces_stalled_transfer() {
    let (mut group, mut texts) = with_lagging_member(6);
    group.cut.clear();
    group.filter = Some(Box::new(|packet| {
        usize::from(!matches!(&packet.message, Message::Chunk { chunk, .. } if chunk.offset > 0))
    }));
    group.pass(200);
    texts.extend(propose_parts(&mut group, 1, 1));
    group.compact(1);
    group.pass(200);
    group.filter = None;
    group.pass(500);
    assert_eq!(group.applied(3), texts);
    let newer = group.disks[&3].snapshot.as_ref().unwrap().index;
    assert_eq!(newer, group.disks[&1].snapshot.as_ref().unwrap().index);
}

fn chunk(index: u64, term: u64, text: &str) -> Message {
    let configuration = Configuration::new([1, 2, 3].map(MemberId), []).unwrap();
    let chunk = Chunk {
        index,
        term,
        total: text.len() as u32,
        offset: 0,
        configuration: Some(configuration),
        bytes: text.as_bytes().to_vec(),
    };
    Message::Chunk { round: 1, chunk }
}

#[test]
fn stale_term_chunk_is_rejected() {
    let mut group = Group::with_leader(3);
    group.deliver(
        1,
        3,
        5,
        Message::Append {
            round: 1,
            previous: 0,
            previous_term: 0,
            commit: 0,
            entries: vec![],
        },
    );
    group.sent.clear();
    group.deliver(2, 3, 4, chunk(9, 4, "old"));
    assert!(group.applied(3).is_empty());
    assert!(matches!(
        (group.sent[0].term, &group.sent[0].message),
        (5, Message::Rejected { .. })
    ));
}

#[test]
fn obsolete_snapshot_is_not_installed() {
    let mut group = Group::with_leader(3);
    group.propose(1, "a").unwrap();
    group.pass(100);
    let term = group.term(1);
    group.sent.clear();
    group.deliver(1, 3, term, chunk(2, term, "other"));
    assert_eq!(group.applied(3), ["a"]);
    assert!(matches!(
        group.sent[0].message,
        Message::Accepted { matched: 2, .. }
    ));
    let restored = |effect: &Effect| matches!(effect, Effect::Restore(_));
    assert!(!group.seen[&3].iter().any(restored));
}

/// Gives member 3 a log with the given terms, in which no entry is known to be committed.
fn uncommitted(group: &mut Group, terms: &[u64]) {
    let payload = |index| Payload::Command(format!("{index}").into_bytes().into());
    let entries = terms.iter().zip(1..).map(|(&term, index)| Entry {
        index,
        term,
        payload: payload(index),
    });
    let hard = HardState {
        term: 2,
        vote: None,
    };
    let disk = Restored {
        hard,
        committed: 0,
        snapshot: None,
        entries: entries.collect(),
    };
    group.crash(3);
    group.disks.insert(3, disk);
    group.start(3);
}

#[test]
fn matching_log_survives_snapshot() {
    let mut group = Group::new(3);
    uncommitted(&mut group, &[1, 1, 2, 2]);
    group.deliver(1, 3, 3, chunk(3, 2, "never read"));
    let status = group.members[&3].status();
    assert_eq!((status.commit, status.last), (3, 4));
    assert_eq!(group.applied(3), ["1", "2", "3"]);
    let reply = &group.sent.last().unwrap().message;
    assert!(matches!(reply, Message::Accepted { matched: 3, .. }));
}

#[test]
pub(super) fn snapshot_discards_conflicting_log() {
    let mut group = Group::new(3);
    uncommitted(&mut group, &[1, 1, 1, 1, 1]);
    group.deliver(1, 3, 3, chunk(3, 2, "x\ny"));
    let status = group.members[&3].status();
    assert_eq!((status.commit, status.last), (3, 3));
    assert_eq!(group.applied(3), ["x", "y"]);
    assert_eq!(group.disks[&3].entries, []);
    let entries = vec![Entry {
        index: 4,
        term: 3,
        payload: Payload::Noop,
    }];
    group.deliver(
        1,
        3,
        3,
        Message::Append {
            round: 2,
            previous: 3,
            previous_term: 2,
            commit: 4,
            entries,
        },
    );
    assert_eq!(group.members[&3].status().commit, 4);
    group.crash(3);
    group.start(3);
    group.settle();
    assert_eq!(group.applied(3), ["x", "y"]);
}

#[test]
fn snapshot_waits_for_log_sync() {
    let mut group = Group::with_leader(3);
    group.slow.insert(1);
    for _ in 0..3 {
        propose_parts(&mut group, 1, 1);
    }
    assert_eq!(group.applied(1).len(), 12, "the others have it on disk");
    group.compact(1);
    // The test disk rejects a snapshot that extends beyond its log.
    group.sync(1);
    assert!(group.disks[&1].snapshot.is_some());
}

#[test]
fn compacted_entries_count_as_matching() {
    let (mut group, texts) = with_lagging_member(1);
    let term = group.term(1);
    group.deliver(
        1,
        2,
        term,
        Message::Append {
            round: 1,
            previous: 1,
            previous_term: term,
            commit: 2,
            entries: vec![Entry {
                index: 2,
                term,
                payload: Payload::Noop,
            }],
        },
    );
    assert_eq!(group.role(2), Role::Follower);
    assert_eq!(group.applied(2), texts);
}

#[test]
fn oversized_snapshot_is_rejected() {
    let mut group = Group::with_leader(1);
    group.propose(1, "a").unwrap();
    group.settle();
    let now = group.now;
    let state = vec![0; MAX_SNAPSHOT_BYTES + 1];
    group.replica(1).compact(now, state.into());
    group.settle();
    assert_eq!(group.disks[&1].snapshot, None);
}

#[test]
fn inconsistent_disk_fails_startup() {
    let start = |index, term, entries: &[(u64, u64)]| {
        let configuration = Configuration::new([MemberId(1)], []).unwrap();
        let snapshot = Snapshot {
            index,
            term,
            configuration: configuration.clone(),
            state: Arc::from([]),
        };
        let entries = entries.iter().map(|&(index, term)| Entry {
            index,
            term,
            payload: Payload::Noop,
        });
        let disk = Restored {
            hard: HardState {
                term: 2,
                vote: None,
            },
            committed: 0,
            snapshot: Some(snapshot),
            entries: entries.collect(),
        };
        let settings = Settings::lan(MemberId(1), 7, 1);
        Replica::new(Instant::ZERO, settings, configuration, disk).map(|replica| {
            let status = replica.status();
            (status.commit, status.last)
        })
    };
    assert_eq!(start(5, 1, &[]), Ok((5, 5)));
    assert_eq!(start(5, 1, &[(6, 2)]), Ok((5, 6)));
    assert_eq!(start(5, 1, &[(4, 1), (5, 1), (6, 2)]), Ok((5, 6)));
    assert_eq!(start(2, 1, &[(1, 1), (2, 1), (3, 2)]), Ok((2, 3)));
    let gap = |expected, found| Err(RestoreError::Gap { expected, found });
    assert_eq!(start(5, 1, &[(7, 2)]), gap(6, 7));
    assert_eq!(start(5, 1, &[(4, 1), (6, 2)]), gap(5, 6));
    assert_eq!(start(5, 3, &[]), Err(RestoreError::Terms { index: 5 }));
    assert_eq!(
        start(5, 2, &[(6, 1)]),
        Err(RestoreError::Terms { index: 6 })
    );
    assert_eq!(
        start(5, 2, &[(5, 1)]),
        Err(RestoreError::Terms { index: 5 })
    );
    let (last, snapshot) = (4, 5);
    let short = Err(RestoreError::Short { last, snapshot });
    assert_eq!(start(5, 1, &[(4, 1)]), short);
}

/// The driver has not drained all effects, so the state machine lacks some committed entries.
#[test]
pub(super) fn snapshot_excludes_unapplied_entries() {
    let mut group = Group::with_leader(1);
    group.propose(1, "a").unwrap();
    group.settle();
    let now = group.now;
    let replica = group.replica(1);
    for text in ["b", "c"] {
        let request = RequestId(100);
        replica.propose(now, request, text.into()).unwrap();
    }
    let mut disk = Restored::default();
    while let Some(effect) = replica.poll() {
        match effect {
            Effect::Persist(write) => {
                disk.snapshot = write.snapshot.or(disk.snapshot);
                replica.persisted(now, write.token);
            }
            Effect::Apply { entry, .. } if entry.index == 3 => {
                replica.compact(now, Arc::from(*b"a\nb"));
            }
            _ => {}
        }
    }
    assert_eq!(replica.status().commit, 4);
    assert_eq!(disk.snapshot.unwrap().index, 3);
}
