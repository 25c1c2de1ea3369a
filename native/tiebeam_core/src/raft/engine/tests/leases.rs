//! Tests of section 6.4.1, and of the hint that a leader is gone.

use super::group::Group;
use crate::raft::engine::message::Message;
use crate::raft::{Consensus, MemberId, Role};

#[test]
fn token_requires_quorum_confirmation() {
    let mut group = Group::with_leader(3);
    assert_eq!(group.token(1), Some(group.term(1)));
    assert_eq!((group.token(2), group.token(3)), (None, None));
    group.isolate(1);
    group.stall(99);
    assert!(
        group.token(1).is_some(),
        "the last heartbeat was sent less than 150 ms ago"
    );
    group.stall(51);
    assert_eq!(group.token(1), None);
}

#[test]
fn lease_starts_at_send_time() {
    let mut group = Group::with_leader(3);
    group.sent.clear();
    group.pass(50);
    let replies = group.sent_to(1);
    group.isolate(1);
    group.stall(149);
    for packet in replies {
        group.deliver(packet.from.0, 1, packet.term, packet.message);
    }
    group.stall(1);
    assert_eq!(
        group.token(1),
        None,
        "the answers came a millisecond ago, the question is old"
    );
}

/// Rounds restart in each term, and a member may lead in several terms. A reply to a message from
/// its earlier term must not count for a round of this one.
#[test]
fn stale_term_reply_renews_no_lease() {
    let mut group = Group::with_leader(3);
    let old_term = group.term(1);
    for (from, to) in [(1, 2), (2, 1)] {
        let now = group.now;
        let successor = Some(MemberId(to));
        group.replica(from).transfer(now, successor).unwrap();
        group.pass(1000);
    }
    assert_eq!(group.role(1), Role::Leader);
    group.isolate(1);
    group.sent.clear();
    group.pass(50);
    let lost = group
        .sent
        .iter()
        .find_map(|packet| match &packet.message {
            Message::Append { round, .. } => Some(*round),
            _ => None,
        })
        .unwrap();
    let late = Message::Append {
        round: lost,
        previous: 0,
        previous_term: 0,
        commit: 0,
        entries: alloc::vec::Vec::new(),
    };
    group.sent.clear();
    group.deliver(1, 3, old_term, late);
    let reply = group.sent.pop().unwrap();
    group.deliver(3, 1, reply.term, reply.message);
    assert!(group.token(1).is_some());
    group.stall(110);
    assert_eq!(group.token(1), None);
}

#[test]
fn timeout_election_grants_token_immediately() {
    let mut group = Group::with_leader(3);
    group.isolate(1);
    group.stall(200);
    group.elect(2);
    assert_eq!(group.role(2), Role::Leader);
    assert_eq!(
        (group.token(1), group.token(2)),
        (None, Some(group.term(2)))
    );
}

#[test]
fn hinted_election_waits_for_old_lease() {
    let mut group = Group::with_leader(3);
    group.isolate(1);
    for id in [2, 3] {
        group.replica(id).forget(MemberId(1));
    }
    group.elect(2);
    assert_eq!(group.role(2), Role::Leader);
    group.propose(2, "a").unwrap();
    group.settle();
    assert_eq!(group.applied(2), ["a"], "it leads at once");
    assert!(group.token(1).is_some() && group.token(2).is_none());
    group.pass(199);
    assert!(group.token(1).is_none() && group.token(2).is_none());
    group.pass(1);
    assert_eq!(group.token(2), Some(group.term(2)));
}

#[test]
pub(super) fn restarted_voter_honors_earlier_lease() {
    let mut group = Group::with_leader(3);
    group.isolate(1);
    group.crash(2);
    group.start(2);
    group.replica(3).forget(MemberId(1));
    group.elect(3);
    assert_ne!(
        group.role(3),
        Role::Leader,
        "2 does not vote in its first 200 ms"
    );
    assert!(group.token(1).is_some());
    group.stall(200);
    group.elect(3);
    assert_eq!(group.role(3), Role::Leader);
    assert!(group.token(1).is_none() && group.token(3).is_some());
}

#[test]
fn tokens_increase_monotonically() {
    let mut group = Group::with_leader(3);
    let first = group.token(1).unwrap();
    group.isolate(1);
    group.pass(2000);
    let second = [2, 3].into_iter().find_map(|id| group.token(id)).unwrap();
    assert!(second > first);
}

#[test]
fn transfer_without_release_waits_for_lease() {
    let mut group = Group::with_leader(3);
    let term = group.term(1);
    group.deliver(1, 2, term, Message::TimeoutNow { released: false });
    assert_eq!((group.role(2), group.token(2)), (Role::Leader, None));
    group.pass(200);
    assert!(group.token(2).is_some());
}
