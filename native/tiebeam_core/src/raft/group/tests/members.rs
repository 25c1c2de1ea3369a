//! Membership tests: voters, learners and replacements.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::net::{
    Net, Recorded, acquire, done, followers, get, named_voters, node, put, text, wait_for,
};
use crate::raft::group::{Answer, Command, Condition, Read, Report};
use crate::time::Duration;

/// The voters and learners that a node reported last.
pub(super) fn members(net: &Net, name: char) -> (Vec<char>, Vec<char>) {
    let reported = net.outputs(name).filter_map(|output| match output {
        Recorded::Report(Report::Members { voters, learners }) => {
            Some((voters.clone(), learners.clone()))
        }
        _ => None,
    });
    let (voters, learners) = reported.last().unwrap_or_default();
    let initials = |nodes: Vec<crate::NodeName>| {
        nodes
            .iter()
            .map(|node| node.as_str().chars().next().unwrap())
            .collect()
    };
    (initials(voters), initials(learners))
}

pub(super) fn until_members(net: &mut Net, name: char, voters: &str, learners: &str) {
    let expected = (voters.chars().collect(), learners.chars().collect());
    net.until("the members are those", |net| {
        (members(net, name) == expected).then_some(())
    });
}

#[test]
fn unnamed_node_becomes_learner() {
    let (mut net, _) = Net::with_leader("abc");
    net.call('a', put("k", "v"));
    net.start('d', named_voters("abc"));
    until_members(&mut net, 'd', "abc", "d");
    assert_eq!(
        text(net.call('d', get("k", Read::Linear))),
        Some("v".into())
    );
    let revision = done(net.call('d', put("k", "w")));
    assert_eq!(
        text(net.call('b', get("k", Read::AtLeast(revision)))),
        Some("w".into())
    );
    // The learner is not needed for a quorum.
    net.crash('d');
    net.crash('a');
    done(net.call('b', put("k", "x")));
}

#[test]
fn full_group_defers_join() {
    let mut net = Net::with_voters("abc");
    for name in ['a', 'b', 'c'] {
        net.with_group(name, |group, _| group.cx.max_members = 4);
    }
    net.until("there is a leader", Net::leader);
    net.start('d', named_voters("abc"));
    until_members(&mut net, 'a', "abc", "d");
    net.start('e', named_voters("abc"));
    let refused = Answer::NoReplica { limit: 4 };
    net.until("it is told", |net| net.group('e').state.full());
    assert_eq!(net.call('e', put("k", "v")), refused);
    assert_eq!(net.call('e', get("k", Read::Local)), refused);
    let reported = Recorded::Report(Report::Condition(Condition::NoReplica { limit: 4 }));
    assert!(net.outputs('e').any(|output| *output == reported));
    net.crash('d');
    net.pass(70_000);
    until_members(&mut net, 'e', "abc", "e");
    done(net.call('e', put("k", "v")));
    assert!(!net.group('e').condition().is_trouble());
}

#[test]
fn absent_learner_is_removed() {
    let (mut net, _) = Net::with_leader("abc");
    net.start('d', named_voters("abc"));
    until_members(&mut net, 'a', "abc", "d");
    net.crash('d');
    net.pass(30_000);
    assert_eq!(members(&net, 'a').1, ['d']);
    until_members(&mut net, 'a', "abc", "");
    // A voter stays a member, however long it is down.
    let leader = net.until("there is a leader", Net::leader);
    let other = if leader == 'a' { 'b' } else { 'a' };
    net.crash(other);
    net.pass(150_000);
    assert_eq!(members(&net, leader).0, ['a', 'b', 'c']);
}

#[test]
fn diskless_members_survive_rolling_restart() {
    let mut net = Net::new(11);
    for name in "abc".chars() {
        net.diskless.insert(name);
        net.start(name, named_voters("abc"));
    }
    net.until("there is a leader", Net::leader);
    for n in 0..7 {
        let name = ['a', 'b', 'c'][n % 3];
        net.call(name, put("n", &n.to_string()));
        net.crash(name);
        net.restart(name);
        assert_eq!(
            text(net.call(name, get("n", Read::Linear))),
            Some(n.to_string())
        );
        // Wait for three live voters before crashing the next node.
        let member = net.group(name).cx.member;
        net.until("it votes", |net| {
            let leader = net.leader()?;
            let configuration = net.group(leader).state.member()?.configuration();
            (configuration.votes(member) && !configuration.is_joint()).then_some(())
        });
    }
}

#[test]
fn operator_adds_and_removes_voters() {
    let (mut net, _) = Net::with_leader("abc");
    let unknown_node = Command::AddVoter(node('x'));
    assert_eq!(net.call('a', unknown_node), Answer::NoMember(node('x')));
    for name in ['d', 'e'] {
        net.start(name, named_voters("abc"));
        net.pass(10); // Let its announcement reach the leader.
        done(net.call('b', Command::AddVoter(node(name))));
    }
    until_members(&mut net, 'e', "abcde", "");
    // Adding a voter is idempotent.
    done(net.call('c', Command::AddVoter(node('d'))));
    for name in ['a', 'b', 'c', 'd'] {
        // Any node accepts the request, including the one being removed.
        done(net.call(name, Command::RemoveVoter(node(name))));
    }
    until_members(&mut net, 'e', "e", "abcd");
    let last = net.call('a', Command::RemoveVoter(node('e')));
    assert!(matches!(last, Answer::Refused(_)), "{last:?}");
    done(net.call('a', put("k", "v")));
}

#[test]
fn voter_change_survives_failover() {
    let (mut net, leader) = Net::with_leader("abc");
    net.start('d', named_voters("abc"));
    let other = if leader == 'a' { 'b' } else { 'a' };
    net.pass(10);
    let call = net.request(other, Command::AddVoter(node('d')));
    net.crash(leader);
    done(net.until("it is a voter", |net| net.reply_to(call)));
    until_members(&mut net, 'd', "abcd", "");
}

#[test]
fn operator_removes_dead_voter() {
    let (mut net, leader) = Net::with_leader("abc");
    let other = if leader == 'a' { 'b' } else { 'a' };
    net.crash(other);
    done(net.call(leader, Command::RemoveVoter(node(other))));
    net.pass(61_000);
    let (voters, learners) = members(&net, leader);
    assert_eq!((voters.len(), learners.len()), (2, 0));
}

#[test]
fn member_lists_group() {
    let (mut net, leader) = Net::with_leader("abc");
    net.pass(1_000);
    let Answer::Members(statuses) = net.call(leader, Command::Members) else {
        panic!("no members");
    };
    assert_eq!(statuses.len(), 3);
    assert!(
        statuses
            .iter()
            .all(|status| status.voter && status.heard == Some(true) && status.matched.is_some()),
        "{statuses:?}"
    );
}

/// After quorum loss, operators compare the logs of the surviving nodes.
#[test]
fn member_reports_last_index_without_leader() {
    let (mut net, leader) = Net::with_leader("abc");
    done(net.call(leader, put("k", "v")));
    let index = net.group(leader).cx.copy.applied.0;
    let [departed, other] = followers(leader);
    net.crash(leader);
    net.crash(other);
    net.pass(1_000);
    let Answer::Members(statuses) = net.call(departed, Command::Members) else {
        panic!("no members");
    };
    for status in statuses {
        let own = status.node == node(departed);
        assert_eq!(status.matched.is_some_and(|last| last >= index), own);
        assert_eq!(status.heard, None);
    }
}

/// The write was acknowledged to the caller, but the survivor never learned that it was committed.
#[test]
fn forced_bootstrap_keeps_persisted_data() {
    let (mut net, leader) = Net::with_leader("abc");
    let [departed, other] = followers(leader);
    net.pass(1_000);
    done(net.call(leader, put("k", "v")));
    let index = net.group(leader).cx.copy.applied.0;
    net.until("it is on disk", |net| {
        let last = net.stored(departed).restored.entries.last();
        last.is_some_and(|entry| entry.index >= index).then_some(())
    });
    assert!(net.stored(departed).restored.committed < index);
    for name in [leader, other, departed] {
        net.crash(name);
    }
    // The leader's messages in flight are lost too.
    net.pass(1_000);
    net.restart(departed);
    done(net.call(departed, Command::ForceNewGroup));
    let value = text(net.call(departed, get("k", Read::Linear)));
    assert_eq!(value, Some("v".into()));
}

#[test]
fn empty_node_is_not_forced_beside_a_copy_of_the_log() {
    let (mut net, survivor) = Net::with_leader("abc");
    let [replaced, lost] = followers(survivor);
    done(net.call(survivor, put("k", "v")));
    net.crash(lost);
    net.crash(replaced);
    net.wipe(replaced);
    net.pass(5_000);
    net.restart(replaced);
    net.pass(5_000);
    let refusal = net.call(replaced, Command::ForceNewGroup);
    assert!(matches!(refusal, Answer::Unsafe(_)), "{refusal:?}");
    done(net.call(survivor, Command::ForceNewGroup));
    net.pass(5_000);
    let value = text(net.call(replaced, get("k", Read::Linear)));
    assert_eq!(value, Some("v".into()));
}

#[test]
fn newcomer_does_not_keep_a_survivor_from_the_forced_group() {
    let (mut net, survivor) = Net::with_leader("abc");
    net.start('d', named_voters("abc"));
    done(net.call('d', put("k", "v")));
    // The voters stay connected, so no other node follows the new group yet.
    let lost = followers(survivor);
    for name in lost {
        net.cut.extend(followers(name).map(|other| (name, other)));
        net.partition(name, 'd');
    }
    net.pass(2_000);
    net.start('e', named_voters("abc"));
    net.pass(1_000);
    done(net.call('d', Command::ForceNewGroup));
    net.pass(15_000);
    let has_yielded = |output: &Recorded| {
        matches!(
            output,
            Recorded::Log(crate::Diagnostic::GroupYielded { .. })
        )
    };
    assert!(net.outputs('e').any(has_yielded));

    lost.into_iter().for_each(|name| net.crash(name));
    net.pass(5_000);
    let value = text(net.call(survivor, get("k", Read::Linear)));
    assert_eq!(value, Some("v".into()));
}

/// Each survivor knows nothing of the tokens and terms that followed its crash.
#[test]
fn tokens_rise_across_groups_forced_from_old_disks() {
    let (mut net, leader) = Net::with_leader("abc");
    net.pass(1_000);
    let mut highest = (0, 0);
    "abc".chars().for_each(|name| net.crash(name));
    for name in [leader].into_iter().chain(followers(leader)) {
        net.pass(1_000);
        net.restart(name);
        net.with_group(name, |group, now| {
            group.set_wall_clock(now, (1 << 50) + now.as_micros());
        });
        let term = done(net.call(name, Command::ForceNewGroup));
        let token = done(net.call(name, acquire("l", "p")));
        assert!(term > highest.0 && token > highest.1);
        highest = (term, token);
        net.crash(name);
    }
}

#[test]
fn forced_bootstrap_recovers_minority() {
    let (mut net, leader) = Net::with_leader("abc");
    let other = if leader == 'a' { 'b' } else { 'a' };
    net.call(other, put("k", "v"));
    let token = done(net.call(leader, acquire("l", "p")));
    for name in ['a', 'b', 'c'] {
        if name != other {
            net.crash(name);
        }
    }
    assert_eq!(net.call(other, put("k", "w")), Answer::NoLeader);
    done(net.call(other, Command::ForceNewGroup));
    assert_eq!(
        text(net.call(other, get("k", Read::Linear))),
        Some("v".into())
    );
    // The holder's session expired, and the next token exceeds any that the lost quorum could have
    // granted.
    let call = net.request_with_timeout(other, wait_for("l", "q"), Duration::from_secs(20));
    assert!(done(net.until("it is free", |net| net.reply_to(call))) > token + 1_000_000);
    net.crash(other);
    net.restart(other);
    assert_eq!(
        text(net.call(other, get("k", Read::Linear))),
        Some("v".into())
    );
    // A node of the old Raft group is rejected if it returns with its disk, and joins with an empty
    // one.
    net.restart(leader);
    net.pass(3_000);
    assert!(
        net.outputs(other)
            .any(|output| *output == Recorded::Report(Report::Foreign { node: node(leader) }))
    );
    let foreign = Condition::Foreign(Vec::from([node(leader)]));
    assert_eq!(net.group(other).condition(), foreign);
    net.crash(leader);
    assert!(!net.group(other).condition().is_trouble(), "it is gone");
    net.ephemeral.insert(leader);
    net.restart(leader);
    assert_eq!(
        text(net.call(leader, get("k", Read::Linear))),
        Some("v".into())
    );
}
