//! Tests of section 6.4.

use alloc::vec::Vec;

use super::group::Group;
use crate::raft::{Effect, Refusal, RequestId};

fn is_read(group: &Group, id: u64, request: RequestId) -> bool {
    group.has_effect(id, &Effect::Read { request })
}

#[test]
fn read_awaits_quorum_and_prior_commits() {
    let mut group = Group::with_leader(3);
    group.propose(1, "a").unwrap();
    let read = group.read(1).unwrap();
    assert!(!is_read(&group, 1, read));
    group.settle();
    assert!(is_read(&group, 1, read));
    assert_eq!(group.applied(1), ["a"]);
    assert!(matches!(group.read(2), Err(Refusal::NotLeader { .. })));
}

#[test]
fn deposed_leader_serves_no_reads() {
    let mut group = Group::with_leader(3);
    group.isolate(1);
    let read = group.read(1).unwrap();
    group.pass(1000);
    assert!(!is_read(&group, 1, read));
    assert!(group.has_effect(1, &Effect::Unread { request: read }));
}

/// The leader was paused, so all replies that it receives predate the read.
#[test]
pub(super) fn stale_ack_confirms_no_read() {
    let mut group = Group::with_leader(3);
    group.sent.clear();
    group.pass(60);
    let replies = group.sent_to(1);
    assert!(!replies.is_empty());
    group.isolate(1);
    let read = group.read(1).unwrap();
    for packet in replies {
        group.deliver(packet.from.0, 1, packet.term, packet.message);
    }
    assert!(!is_read(&group, 1, read));
}

#[test]
fn reads_await_first_commit_of_term() {
    let mut group = Group::with_leader(3);
    group.propose(1, "a").unwrap();
    group.settle();
    group.crash(1);
    group.slow.extend([2, 3]);
    group.pass(200);
    group.elect(2);
    group.sync(3);
    group.sync(2);
    group.sync(3);
    let read = group.read(2).unwrap();
    group.settle();
    assert!(
        !is_read(&group, 2, read),
        "the noop of its term is on no disk but one"
    );
    group.sync(2);
    group.sync(3);
    group.pass(100);
    assert!(is_read(&group, 2, read));
}

/// Member 1 leads these voters, and the others up to `count` are learners.
fn with_learners(voters: u64, count: u64) -> Group {
    let mut group = Group::with_leader(voters);
    let ids: Vec<u64> = (1..=count).collect();
    let (voters, learners) = ids.split_at(voters as usize);
    learners.iter().for_each(|&id| group.start(id));
    group.change(1, voters, learners).unwrap();
    group.pass(1010);
    group
}

/// The members that a read on member 1 sends a message to, without any timer.
fn woken(group: &mut Group, read: impl FnOnce(&mut Group) -> RequestId) -> Vec<u64> {
    group.sent.clear();
    let read = read(group);
    group.settle();
    assert!(is_read(group, 1, read));
    let sent = group.sent.iter().filter(|packet| packet.from.0 == 1);
    sent.map(|packet| packet.to.0).collect()
}

#[test]
fn read_wakes_only_a_quorum() {
    for voters in 1..=5 {
        let mut group = with_learners(voters, 8);
        let quorum: Vec<u64> = (2..=voters / 2 + 1).collect();
        assert_eq!(woken(&mut group, |it| it.read(1).unwrap()), quorum);
        assert_eq!(woken(&mut group, |it| it.read_for(1, 8)), quorum);
        group.sent.clear();
        group.pass(10);
        assert_eq!(group.sent, []);
    }
}

#[test]
fn request_that_completes_a_quorum_wakes_nobody() {
    for voters in [2, 3] {
        let mut group = with_learners(voters, 5);
        assert_eq!(woken(&mut group, |it| it.read_for(1, voters)), []);
    }
}

#[test]
fn silent_voter_delays_one_read_briefly() {
    for silent in [2, 3] {
        let mut group = with_learners(3, 4);
        group.isolate(silent);
        group.sent.clear();
        let read = group.read(1).unwrap();
        group.pass(5);
        assert!(is_read(&group, 1, read));
        assert_eq!(group.sent_to(4), []);
        assert_eq!(woken(&mut group, |it| it.read(1).unwrap()), [5 - silent]);
    }
}

#[test]
fn read_in_joint_configuration_asks_both_majorities() {
    let mut group = with_learners(3, 5);
    group.slow.extend(2..=5);
    group.change(1, &[1, 4, 5], &[]).unwrap();
    group.settle();
    assert!(group.replica(1).configuration().is_joint());
    let woken = woken(&mut group, |it| it.read(1).unwrap());
    assert!(woken.iter().any(|&id| id <= 3) && woken.iter().any(|&id| id >= 4));
}

#[test]
fn requester_with_slow_disk_learns_commit_index() {
    for requester in [3, 4] {
        let mut group = with_learners(3, 4);
        group.slow.insert(requester);
        group.propose(1, "a").unwrap();
        group.settle();
        group.read_for(1, requester);
        group.settle();
        assert_eq!(group.applied(requester), ["a"]);
    }
}

/// Member 1 still leads its term, in which it reaches only `minority`. The last member has since
/// been elected, and has committed an entry.
fn with_stale_leader(count: u64, minority: &[u64]) -> Group {
    let mut group = Group::with_leader(count);
    for &id in minority {
        for other in (1..=count).filter(|other| !minority.contains(other)) {
            group.cut.extend([(id, other), (other, id)]);
        }
    }
    group.stall(1000);
    group.elect(count);
    group.propose(count, "a").unwrap();
    group.settle();
    assert_eq!(group.applied(count), ["a"]);
    group
}

#[test]
pub(super) fn request_from_later_term_confirms_no_read() {
    let mut group = with_stale_leader(3, &[1]);
    let read = group.read_for(1, 2);
    group.settle();
    assert!(!is_read(&group, 1, read));
}

#[test]
pub(super) fn request_from_minority_confirms_no_read() {
    let mut group = with_stale_leader(5, &[1, 2]);
    let read = group.read_for(1, 2);
    group.settle();
    assert!(!is_read(&group, 1, read));
}
