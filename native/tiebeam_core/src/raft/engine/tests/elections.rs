//! Tests of sections 3.4, 3.6.1, 3.8, 6.2 and 9.6.

use alloc::vec::Vec;

use super::group::Group;
use crate::raft::engine::message::{Cause, Message};
use crate::raft::{Effect, HardState, MemberId, Role};

#[test]
fn group_elects_stable_leader() {
    for count in [1, 2, 3, 5] {
        let mut group = Group::new(count);
        group.pass(2000);
        let leaders: Vec<u64> = (1..=count)
            .filter(|&id| group.role(id) == Role::Leader)
            .collect();
        assert_eq!(leaders.len(), 1, "{count} members");
        let term = group.term(leaders[0]);
        group.pass(60_000);
        assert_eq!(
            (group.role(leaders[0]), group.term(leaders[0])),
            (Role::Leader, term)
        );
    }
}

#[test]
pub(super) fn vote_is_persisted_before_reply() {
    let mut group = Group::new(3);
    group.slow.insert(2);
    group.isolate(3);
    group.elect(1);
    assert_eq!(
        group.role(1),
        Role::Candidate,
        "the vote of 2 waits for its disk"
    );
    assert_eq!(group.disks[&2].hard, HardState::default());
    group.sync(2);
    assert_eq!(
        group.disks[&2].hard,
        HardState {
            term: 1,
            vote: Some(MemberId(1))
        }
    );
    assert_eq!(group.role(1), Role::Leader);
}

#[test]
fn self_vote_counts_only_once_persisted() {
    let mut group = Group::new(1);
    group.slow.insert(1);
    group.elect(1);
    assert_eq!(group.role(1), Role::Candidate);
    group.sync(1);
    assert_eq!(group.role(1), Role::Leader);
}

#[test]
pub(super) fn one_vote_per_term_survives_restart() {
    let mut group = Group::new(5);
    let poll = || Message::RequestVote {
        pre: false,
        last: 0,
        last_term: 0,
        cause: Cause::Silence,
    };
    group.deliver(1, 3, 1, poll());
    group.deliver(2, 3, 1, poll());
    group.crash(3);
    group.start(3);
    group.pass(200);
    group.deliver(2, 3, 1, poll());
    group.deliver(1, 3, 1, poll());
    let votes: Vec<(u64, bool)> = group
        .sent
        .iter()
        .filter(|packet| packet.from == MemberId(3))
        .filter_map(|packet| match packet.message {
            Message::Vote {
                pre: false,
                granted,
                ..
            } => Some((packet.to.0, granted)),
            _ => None,
        })
        .collect();
    assert_eq!(votes, [(1, true), (2, false), (2, false), (1, true)]);
}

#[test]
fn stale_candidate_is_not_elected() {
    let mut group = Group::with_leader(3);
    group.isolate(3);
    group.propose(1, "a").unwrap();
    group.settle();
    assert_eq!(group.applied(1), ["a"]);
    group.cut.clear();
    group.isolate(1);
    group.pass(200);
    group.elect(3);
    assert_ne!(group.role(3), Role::Leader);
    group.pass(2000);
    assert_eq!(group.role(2), Role::Leader);
}

#[test]
fn isolated_member_keeps_its_term() {
    let mut group = Group::with_leader(3);
    let term = group.term(1);
    group.isolate(3);
    group.pass(10_000);
    assert_eq!(group.term(3), term, "it only asks (9.6)");
    group.cut.clear();
    group.pass(1000);
    assert_eq!((group.role(1), group.term(1)), (Role::Leader, term));
    assert_eq!(group.role(3), Role::Follower);
}

#[test]
fn follower_with_live_leader_denies_votes() {
    let mut group = Group::with_leader(3);
    group.cut.extend([(1, 3)]);
    group.pass(5000);
    assert_eq!(
        group.role(1),
        Role::Leader,
        "2 hears 1, so 3 is not elected"
    );
}

#[test]
fn leader_without_quorum_steps_down() {
    let mut group = Group::with_leader(5);
    group.isolate(1);
    group.pass(199 + 50);
    assert_ne!(group.role(1), Role::Leader);
    group.pass(2000);
    assert_eq!(
        (2..=5).filter(|&id| group.role(id) == Role::Leader).count(),
        1
    );
}

#[test]
fn send_only_leader_steps_down() {
    let mut group = Group::with_leader(3);
    group.cut.extend([(2, 1), (3, 1)]);
    group.pass(2000);
    assert_ne!(group.role(1), Role::Leader);
    assert_eq!(
        [2, 3]
            .iter()
            .filter(|&&id| group.role(id) == Role::Leader)
            .count(),
        1
    );
}

#[test]
fn leader_down_hint_triggers_election() {
    let mut group = Group::with_leader(3);
    group.crash(1);
    let now = group.now;
    for id in [2, 3] {
        group.replica(id).forget(MemberId(1));
    }
    group.pass(60);
    let has_leader = |group: &Group| [2, 3].iter().any(|&id| group.role(id) == Role::Leader);
    assert!(
        has_leader(&group),
        "{} ms",
        group.now.since(now).as_micros() / 1000
    );
}

#[test]
fn single_hint_keeps_leader() {
    let mut group = Group::with_leader(3);
    let term = group.term(1);
    group.replica(3).forget(MemberId(1));
    group.pass(2000);
    assert_eq!((group.role(1), group.term(1)), (Role::Leader, term));
}

#[test]
fn stale_leader_learns_newer_term() {
    let mut group = Group::with_leader(3);
    let term = group.term(1);
    group.deliver(
        2,
        3,
        term + 5,
        Message::Vote {
            pre: false,
            granted: false,
            early: false,
        },
    );
    assert_eq!(group.term(3), term + 5);
    group.pass(3000);
    let leader = (1..=3).find(|&id| group.role(id) == Role::Leader).unwrap();
    assert!(group.term(leader) > term + 5);
    let leadership = Effect::Leader {
        term: group.term(leader),
        leader: Some(MemberId(leader)),
    };
    assert!((1..=3).all(|id| group.has_effect(id, &leadership)));
}
