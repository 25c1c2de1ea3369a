//! Tests of chapter 4.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use super::group::Group;
use crate::identity::NodeName;
use crate::raft::engine::message::{Cause, Message};
use crate::raft::{
    Configuration, Consensus, Effect, Entry, MemberId, Payload, Refusal, RequestId, Role,
};

/// A Raft group with voters 1 to `voters`, led by member 1, and `learners` caught-up learners.
fn learned(voters: u64, learners: u64) -> Group {
    let mut group = Group::with_leader(voters);
    let all: Vec<u64> = (1..=voters).collect();
    let extra: Vec<u64> = (voters + 1..=voters + learners).collect();
    for &id in &extra {
        group.start(id);
    }
    group.change(1, &all, &extra).unwrap();
    group.pass(300);
    group
}

fn leaders(group: &Group) -> Vec<u64> {
    let ids = group.members.keys().copied();
    ids.filter(|&id| group.role(id) == Role::Leader).collect()
}

#[test]
pub(super) fn learner_replicates_without_voting() {
    let mut group = learned(3, 2);
    group.propose(1, "a").unwrap();
    group.pass(100);
    assert_eq!((group.applied(4), group.applied(5)), (vec!["a"], vec!["a"]));
    for id in 1..=5 {
        assert_eq!(group.members_of(id), (vec![1, 2, 3], vec![], vec![4, 5]));
    }
    group.isolate(2);
    group.isolate(3);
    group.propose(1, "b").unwrap();
    group.settle();
    assert_eq!(group.applied(1), ["a"], "4 and 5 have it, and do not count");
    group.pass(5000);
    assert_eq!(leaders(&group), [], "learners do not stand");
}

#[test]
fn lagging_learner_receives_snapshot() {
    let mut group = Group::with_leader(3);
    for text in ["a", "b"] {
        group.propose(1, text).unwrap();
    }
    group.pass(100);
    group.compact(1);
    group.start(4);
    let request = group.change(1, &[1, 2, 3], &[4]).unwrap();
    group.pass(200);
    assert!(group.applied_request(1, request));
    assert_eq!(group.applied(4), ["a", "b"]);
    assert_eq!(group.members_of(4).2, [4]);
}

#[test]
fn promotion_requires_caught_up_learner() {
    let mut group = learned(3, 1);
    let learn = "the new voter is not a member; add it as a learner first";
    assert_eq!(
        group.change(1, &[1, 2, 3, 9], &[4]),
        Err(Refusal::Change(learn))
    );
    let lag = Refusal::Change("the learner to promote has not caught up; retry later");
    group.slow.insert(4);
    for _ in 0..300 {
        group.propose(1, "x").unwrap();
    }
    group.pass(100);
    assert_eq!(group.change(1, &[1, 2, 3, 4], &[]), Err(lag), "not on disk");
    group.slow.clear();
    group.sync(4);
    group.isolate(4);
    group.pass(400);
    assert_eq!(group.change(1, &[1, 2, 3, 4], &[]), Err(lag), "not heard");
    group.cut.clear();
    group.pass(200);
    let request = group.change(1, &[1, 2, 3, 4], &[]).unwrap();
    group.pass(100);
    assert!(group.applied_request(1, request));
    assert_eq!(group.members_of(4), (vec![1, 2, 3, 4], vec![], vec![]));
    // Member 4 votes now, and four voters tolerate only one failure.
    group.crash(1);
    group.crash(2);
    group.pass(2000);
    assert_eq!(leaders(&group), []);
    group.start(2);
    group.pass(2000);
    assert_eq!(leaders(&group).len(), 1);
}

#[test]
fn configuration_applies_on_append() {
    let mut group = Group::with_leader(3);
    group.isolate(1);
    group.change(1, &[1, 2], &[]).unwrap();
    group.settle();
    assert_eq!(group.members_of(1).0, [1, 2]);
    let two = Configuration::new([1, 2].map(MemberId), []).unwrap();
    assert!(group.has_effect(1, &Effect::Configured(two)));
}

#[test]
fn uncommitted_configuration_is_reverted() {
    let mut group = Group::with_leader(3);
    group.isolate(1);
    let request = group.change(1, &[1, 2], &[]).unwrap();
    group.pass(1000);
    group.cut.clear();
    group.pass(1000);
    for id in 1..=3 {
        assert_eq!(group.members_of(id).0, [1, 2, 3]);
    }
    assert!(group.has_effect(1, &Effect::Unknown { request }));
}

#[test]
pub(super) fn concurrent_change_is_rejected() {
    let mut group = learned(3, 2);
    group.isolate(1);
    group.change(1, &[1, 2, 3, 4], &[5]).unwrap();
    assert_eq!(
        group.change(1, &[1, 2, 3, 5], &[4]),
        Err(Refusal::Changing),
        "the other operator"
    );
    group.settle();
    assert_eq!(group.change(1, &[1, 2], &[]), Err(Refusal::Changing));
    group.cut.clear();
    group.pass(150);
    assert_eq!(leaders(&group), [1]);
    group.change(1, &[1, 2, 3, 4, 5], &[]).unwrap();
    group.pass(100);
    assert_eq!(group.members_of(5).0, [1, 2, 3, 4, 5]);
}

#[test]
pub(super) fn changes_await_first_commit_of_term() {
    let mut group = Group::with_leader(3);
    group.crash(1);
    group.stall(200);
    group.slow.extend([2, 3]);
    group.elect(2);
    group.sync(2);
    group.sync(3);
    assert_eq!(group.role(2), Role::Leader);
    assert_eq!(group.change(2, &[2, 3], &[]), Err(Refusal::Changing));
    group.sync(3);
    group.sync(2);
    assert!(group.change(2, &[2, 3], &[]).is_ok());
}

#[test]
fn invalid_configuration_change_is_rejected() {
    let mut group = Group::with_leader(3);
    let not_leader = Refusal::NotLeader {
        leader: Some(MemberId(1)),
        term: group.term(1),
    };
    assert_eq!(group.change(2, &[1, 2], &[]), Err(not_leader));
    let refused = |group: &mut Group, to| {
        let now = group.now;
        group.replica(1).change(now, RequestId(99), to).unwrap_err()
    };
    let joint = Configuration::joint([MemberId(1)], [MemberId(2)], []).unwrap();
    let reason = "the target configuration must not have outgoing voters";
    assert_eq!(refused(&mut group, joint), Refusal::Change(reason));
    let swapped = Configuration::new([MemberId(1)], [MemberId(2)]).unwrap();
    let reason = "cannot demote a voter in a joint change; use a separate change";
    assert_eq!(refused(&mut group, swapped), Refusal::Change(reason));
    group.crash(3);
    group.pass(300);
    let reduced = Configuration::new([1, 3].map(MemberId), []).unwrap();
    let reason = "no quorum of the requested voters is responding";
    assert_eq!(refused(&mut group, reduced), Refusal::Change(reason));
    assert_eq!(group.members_of(1).0, [1, 2, 3]);
}

#[test]
fn voter_may_become_learner() {
    let mut group = Group::with_leader(3);
    group.change(1, &[1, 2], &[3]).unwrap();
    group.pass(100);
    group.propose(1, "a").unwrap();
    group.pass(100);
    assert_eq!(group.members_of(3), (vec![1, 2], vec![], vec![3]));
    assert_eq!(group.applied(3), ["a"]);
}

#[test]
pub(super) fn joint_consensus_replaces_several_voters() {
    let mut group = learned(3, 2);
    let request = group.change(1, &[1, 4, 5], &[]).unwrap();
    assert_eq!(group.members_of(1), (vec![1, 4, 5], vec![1, 2, 3], vec![]));
    group.pass(150);
    assert_eq!(group.members_of(1), (vec![1, 4, 5], vec![], vec![]));
    assert!(group.applied_request(1, request));
    let applied = group.seen[&1].iter().filter(|effect| {
        matches!(effect, Effect::Apply { entry: Entry { payload: Payload::Configuration(next), .. }, request: Some(_) } if !next.is_joint())
    });
    assert_eq!(applied.count(), 2, "learners, and the end of the change");
    group.crash(2);
    group.crash(3);
    group.propose(1, "a").unwrap();
    group.pass(100);
    assert_eq!(group.applied(5), ["a"]);
}

/// A member receives the entry that leaves the joint configuration together with the joint entry's
/// commit, and nothing afterwards.
#[test]
pub(super) fn latest_logged_configuration_applies() {
    let mut group = learned(3, 2);
    let mut has_left = false;
    group.filter = Some(Box::new(move |packet| {
        let Message::Append { entries, .. } = &packet.message else {
            return 1;
        };
        if packet.to.0 != 4 {
            return 1;
        }
        let is_reachable = !has_left;
        has_left |= entries.iter().any(
            |entry| matches!(&entry.payload, Payload::Configuration(next) if !next.is_joint()),
        );
        usize::from(is_reachable)
    }));
    group.change(1, &[1, 4, 5], &[]).unwrap();
    group.pass(100);
    assert_eq!(group.members_of(4), (vec![1, 4, 5], vec![], vec![]));
}

#[test]
fn voter_is_swapped_in_one_change() {
    let mut group = learned(3, 1);
    group.crash(3);
    group.pass(100);
    let request = group.change(1, &[1, 2, 4], &[]).unwrap();
    group.pass(100);
    assert!(group.applied_request(1, request));
    assert_eq!(group.members_of(4), (vec![1, 2, 4], vec![], vec![]));
}

#[test]
pub(super) fn joint_commit_requires_outgoing_majority() {
    let mut group = learned(3, 2);
    group.isolate(2);
    group.isolate(3);
    let request = group.change(1, &[1, 4, 5], &[]).unwrap();
    group.pass(100);
    assert!(!group.applied_request(1, request));
    assert!(group.members[&1].configuration().is_joint());
    assert_eq!(group.token(1).is_some(), group.role(1) == Role::Leader);
    group.pass(300);
    assert_ne!(group.role(1), Role::Leader, "nor does it lead on");
    assert_eq!(group.token(1), None);
    group.cut.clear();
    group.pass(3000);
    let leader = leaders(&group)[0];
    assert!(!group.members[&leader].configuration().is_joint());
}

#[test]
fn new_leader_completes_joint_configuration() {
    let mut group = learned(3, 2);
    // All members get the joint entry; the entries after it stay with member 1.
    let request = group.change(1, &[1, 4, 5], &[]).unwrap();
    let mut joint = None;
    group.filter = Some(Box::new(move |packet| match &packet.message {
        Message::Append { entries, .. } if packet.from.0 == 1 => {
            let first = *joint.get_or_insert(entries.last().map_or(0, |entry| entry.index));
            usize::from(entries.iter().all(|entry| entry.index <= first))
        }
        _ => 1,
    }));
    group.settle();
    assert!(group.members[&4].configuration().is_joint());
    group.crash(1);
    group.pass(3000);
    let leader = leaders(&group)[0];
    assert_eq!(group.members_of(leader), (vec![1, 4, 5], vec![], vec![]));
    assert!(!group.applied_request(leader, request));
    assert!([4, 5].contains(&leader) || group.role(leader) == Role::Leader);
    group.pass(1000);
    assert!(leaders(&group).iter().all(|id| [4, 5].contains(id)));
}

#[test]
fn leadership_loss_fails_pending_change() {
    let mut group = learned(3, 2);
    group.isolate(1);
    let request = group.change(1, &[1, 4, 5], &[]).unwrap();
    group.pass(1000);
    assert!(group.has_effect(1, &Effect::Unknown { request }));
}

#[test]
pub(super) fn removed_leader_transfers_leadership() {
    let mut group = Group::with_leader(3);
    let request = group.change(1, &[2, 3], &[]).unwrap();
    group.settle();
    assert!(group.applied_request(1, request));
    assert_eq!(group.role(1), Role::Follower);
    let leader = leaders(&group);
    assert_eq!(leader.len(), 1, "at once: it handed over");
    assert!(group.token(leader[0]).is_some());
    let term = group.term(leader[0]);
    group.pass(10_000);
    assert_eq!(leaders(&group), leader);
    assert_eq!(group.term(leader[0]), term, "1 disturbs nobody");
}

#[test]
fn removed_leader_may_continue_without_a_vote() {
    let mut group = Group::with_leader(3);
    group.replica(1).lead_without_vote(true);
    group.change(1, &[2, 3], &[]).unwrap();
    group.pass(5000);
    group.propose(1, "a").unwrap();
    group.pass(100);
    assert!(group.token(1).is_some());
    assert_eq!(group.applied(3), ["a"]);

    group.replica(1).lead_without_vote(false);
    group.pass(100);
    assert!(matches!(leaders(&group)[..], [2 | 3]));
}

/// 4.2.2: no other member has the entry that removes member 1, so no other member can be elected.
#[test]
fn removed_voter_campaigns_until_removal_commits() {
    let mut group = Group::with_leader(2);
    group.isolate(1);
    group.change(1, &[2], &[]).unwrap();
    group.pass(1000);
    assert_eq!(leaders(&group), []);
    group.cut.clear();
    group.pass(3000);
    assert_eq!(leaders(&group), [2]);
    assert_eq!(
        (group.members_of(1).0, group.members_of(2).0),
        (vec![2], vec![2])
    );
    group.pass(10_000);
    assert_eq!((leaders(&group), group.role(1)), (vec![2], Role::Follower));
}

/// Removing the leader needs a quorum that excludes it.
#[test]
fn removed_leader_excludes_itself_from_quorum() {
    let mut group = Group::with_leader(4);
    group.change(1, &[2, 3, 4], &[]).unwrap();
    group.isolate(3);
    group.isolate(4);
    group.settle();
    let status = group.members[&1].status();
    assert_eq!(
        (status.role, status.commit + 1),
        (Role::Leader, status.last)
    );
    group.pass(1000);
    assert_ne!(group.role(1), Role::Leader);
}

#[test]
fn removed_leader_steps_down_without_successor() {
    let mut group = Group::with_leader(3);
    group.change(1, &[2, 3], &[]).unwrap();
    group.filter = Some(Box::new(|packet| {
        usize::from(!matches!(packet.message, Message::TimeoutNow { .. }))
    }));
    group.pass(190);
    assert_eq!(group.role(1), Role::Leader);
    group.pass(120);
    assert_ne!(group.role(1), Role::Leader);
    group.pass(2000);
    assert!(matches!(leaders(&group)[..], [2 | 3]));
}

#[test]
fn removed_member_learns_of_removal() {
    let mut group = Group::with_leader(3);
    let term = group.term(1);
    group.change(1, &[1, 2], &[]).unwrap();
    group.pass(200);
    assert_eq!(group.members_of(3).0, [1, 2]);
    group.sent.clear();
    group.pass(5000);
    let is_member_3 = |id: MemberId| id == MemberId(3);
    let sent = group.sent.iter();
    let extra = sent.filter(|packet| is_member_3(packet.to) || is_member_3(packet.from));
    assert_eq!(extra.count(), 0);
    assert_eq!((leaders(&group), group.term(1)), (vec![1], term));
}

/// 4.2.3: the removed member never learned of its removal, and requests votes.
#[test]
fn unaware_removed_member_is_not_disruptive() {
    let mut group = Group::with_leader(3);
    let term = group.term(1);
    group.cut.insert((1, 3));
    group.change(1, &[1, 2], &[]).unwrap();
    group.pass(10_000);
    assert_eq!(group.members_of(3).0, [1, 2, 3]);
    assert_eq!((leaders(&group), group.term(1)), (vec![1], term));
    assert_eq!(group.term(3), term);
}

/// A member outside every configuration follows any leader, and never campaigns.
#[test]
fn non_member_follows_without_campaigning() {
    let mut group = Group::with_leader(3);
    group.start(9);
    group.pass(3000);
    assert_eq!((group.role(9), group.term(9)), (Role::Follower, 0));
    group.deliver(
        1,
        9,
        1,
        Message::Append {
            round: 1,
            previous: 0,
            previous_term: 0,
            commit: 0,
            entries: vec![],
        },
    );
    assert_eq!(group.members[&9].status().leader, Some(MemberId(1)));
    group.pass(3000);
    assert_eq!(group.term(9), 1);
}

/// The learner's vote counts in the candidate's configuration, whether the learner knows that or
/// not.
#[test]
fn unaware_promoted_learner_grants_votes() {
    let mut group = learned(3, 1);
    let (last, last_term) = (group.members[&1].status().last, group.term(1));
    group.stall(500);
    group.sent.clear();
    let poll = Message::RequestVote {
        pre: false,
        last,
        last_term,
        cause: Cause::Silence,
    };
    group.deliver(2, 4, last_term + 1, poll);
    assert!(matches!(
        group.sent[0].message,
        Message::Vote { granted: true, .. }
    ));
}

#[test]
pub(super) fn snapshot_carries_configuration() {
    let mut group = learned(3, 1);
    group.isolate(3);
    group.change(1, &[1, 2, 3, 4], &[]).unwrap();
    group.pass(100);
    group.compact(1);
    group.cut.clear();
    group.pass(300);
    assert_eq!(group.members_of(3).0, [1, 2, 3, 4]);
    for id in [1, 3] {
        group.crash(id);
        group.start(id);
        assert_eq!(group.members_of(id).0, [1, 2, 3, 4]);
    }
}

#[test]
fn truncation_restores_snapshot_configuration() {
    let mut group = learned(3, 1);
    group.compact(1);
    group.isolate(1);
    group.change(1, &[1, 2, 3, 4], &[]).unwrap();
    group.settle();
    assert_eq!(group.members_of(1).0, [1, 2, 3, 4]);
    group.pass(1000);
    group.cut.clear();
    group.pass(2000);
    assert_eq!(group.members_of(1), (vec![1, 2, 3], vec![], vec![4]));
}

#[test]
fn configuration_replicates_node_names() {
    let mut group = learned(3, 2);
    let node = |name: &str| NodeName::parse(name).unwrap();
    let ids = |numbers: &[u64]| numbers.iter().copied().map(MemberId).collect::<Vec<_>>();
    let mut change = |voters: &[u64], learners: &[u64], names: &[(u64, &str)]| {
        let names = names.iter().map(|&(id, name)| (MemberId(id), node(name)));
        let to = Configuration::new(ids(voters), ids(learners))
            .unwrap()
            .on_nodes(names);
        let now = group.now;
        group.replica(1).change(now, RequestId(90), to).unwrap();
        let immediate = group.members[&1].configuration().clone();
        group.pass(150);
        (immediate, group.members[&5].configuration().clone())
    };
    let (_, named) = change(&[1, 2, 3], &[4, 5], &[(1, "a@h"), (2, "b@h"), (4, "d@h")]);
    assert_eq!(named.node(MemberId(4)), Some(&node("d@h")));
    let (joint, named) = change(&[1, 4, 5], &[], &[(4, "d2@h")]);
    assert_eq!(
        joint.node(MemberId(2)),
        Some(&node("b@h")),
        "it is there yet"
    );
    assert_eq!(named.node(MemberId(2)), None);
    assert_eq!(named.member_on(&node("d2@h")), Some(MemberId(4)));
    assert_eq!(named.node(MemberId(1)), Some(&node("a@h")), "said before");
}

#[test]
fn leader_tracks_follower_progress() {
    let group = learned(3, 1);
    let last = group.members[&1].status().last;
    let progress = group.members[&1].progress(MemberId(4)).unwrap();
    assert_eq!(progress.matched, last);
    assert!(group.now.since(progress.heard.unwrap()).as_micros() < 60_000);
    assert_eq!(group.members[&1].progress(MemberId(9)), None);
    assert_eq!(group.members[&2].progress(MemberId(3)), None);
}
