//! Tests of section 6.4.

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
