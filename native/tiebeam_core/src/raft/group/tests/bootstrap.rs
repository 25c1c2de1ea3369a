//! Bootstrap tests: a Raft group is created exactly once.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::net::{Net, Recorded, get, named_voters, node, put, text};
use super::stray::{announce, send, stray};
use crate::notice::Notice;
use crate::raft::group::protocol::message::{Activity, Details, Message};
use crate::raft::group::state::Departure;
use crate::raft::group::{Answer, Command, Condition, Missing, Read, Report, Voters};
use crate::time::Duration;

fn groups(net: &Net) -> Vec<u64> {
    let mut groups: Vec<u64> = net
        .names()
        .into_iter()
        .filter_map(|name| net.group(name).state.group())
        .collect();
    groups.dedup();
    groups
}

#[test]
fn sole_voter_elects_itself() {
    let (mut net, leader) = Net::with_leader("a");
    assert_eq!(leader, 'a');
    let revision = super::net::done(net.call('a', put("k", "v")));
    assert_eq!(
        text(net.call('a', get("k", Read::Linear))),
        Some("v".into())
    );
    assert_eq!(
        text(net.call('a', get("k", Read::AtLeast(revision)))),
        Some("v".into())
    );
}

#[test]
fn named_voters_bootstrap_one_group() {
    let (net, _) = Net::with_leader("abc");
    assert_eq!(groups(&net).len(), 1);
    let members = Recorded::Report(Report::Members {
        voters: Vec::from(["a", "b", "c"].map(|name| node(name.chars().next().unwrap()))),
        learners: Vec::new(),
    });
    for name in ['a', 'b', 'c'] {
        assert!(net.outputs(name).any(|output| *output == members), "{name}");
        assert!(
            net.stored(name)
                .bootstrap
                .as_ref()
                .is_some_and(|record| record.agreed)
        );
    }
}

/// The condition that a node reported last.
fn condition(net: &Net, name: char) -> Option<Condition> {
    let reported = net.outputs(name).filter_map(|output| match output {
        Recorded::Report(Report::Condition(condition)) => Some(condition.clone()),
        _ => None,
    });
    reported.last()
}

#[test]
fn missing_voters_are_reported() {
    let mut net = Net::new(3);
    net.start('a', named_voters("abc"));
    net.start('b', named_voters("abc"));
    net.start('d', named_voters("abc"));
    let missing = Missing::Voters(Vec::from([node('c')]));
    for command in [
        put("k", "v"),
        get("k", Read::Linear),
        Command::StepDown { to: None },
    ] {
        assert_eq!(net.call('b', command), Answer::Unfounded(missing.clone()));
    }
    for name in ['a', 'b', 'd'] {
        assert_eq!(
            condition(&net, name),
            Some(Condition::Unfounded(missing.clone()))
        );
    }
    let reported = net
        .outputs('a')
        .filter(|output| matches!(output, Recorded::Report(Report::Condition(_))));
    assert_eq!(reported.count(), 1);
    net.pass(60_000);
    let reported = net
        .outputs('a')
        .filter(|output| matches!(output, Recorded::Report(Report::Condition(_))));
    assert_eq!(
        reported.count(),
        1,
        "an unchanged condition is not repeated"
    );
    net.start('c', named_voters("abc"));
    net.until("there is a leader", Net::leader);
    for name in ['a', 'b', 'd'] {
        assert!(!condition(&net, name).unwrap().is_trouble());
    }
    assert_eq!(condition(&net, 'c'), None, "nothing was ever wrong there");
}

#[test]
fn missing_voter_count_is_reported() {
    let mut net = Net::new(3);
    net.start('a', Voters::Expect(3));
    net.pass(6_000);
    let missing = Condition::Unfounded(Missing::Count(2));
    assert_eq!(condition(&net, 'a'), Some(missing));
    net.start('b', Voters::Expect(3));
    let reply = net.call('b', put("k", "v"));
    assert_eq!(reply, Answer::Unfounded(Missing::Count(1)));
}

#[test]
fn bootstrap_requires_all_named_voters() {
    let mut net = Net::new(3);
    net.start('a', named_voters("abc"));
    net.start('b', named_voters("abc"));
    net.pass(10_000);
    assert_eq!(net.leader(), None);
    net.start('c', named_voters("abc"));
    net.until("there is a leader", Net::leader);
}

#[test]
fn mismatched_voter_list_is_reported_once() {
    let mut net = Net::new(3);
    net.start('a', named_voters("abc"));
    net.start('b', named_voters("ab"));
    net.start('c', named_voters("abc"));
    net.pass(20_000);
    let reported = net.outputs('b').filter_map(|seen| match seen {
        Recorded::Notice(Notice::Ignored { why, .. }) => Some(why.to_string()),
        _ => None,
    });
    let reason = "voter mismatch: the peer bootstraps with a@h, b@h, c@h, but this node expects \
                  a@h, b@h; start all nodes with the same voters";
    assert_eq!(reported.collect::<Vec<_>>(), [reason]);
    let missing = Condition::Unfounded(Missing::Voters([node('b')].into()));
    assert_eq!(condition(&net, 'a'), Some(missing));
}

#[test]
fn bootstrap_uses_exactly_expected_voters() {
    let mut net = Net::new(4);
    for name in "dcab".chars() {
        net.start(name, Voters::Expect(3));
    }
    net.until("there is a leader", Net::leader);
    net.pass(5_000);
    assert_eq!(groups(&net).len(), 1, "{:?}", groups(&net));
}

#[test]
fn partitioned_initiators_converge() {
    let mut net = Net::new(5);
    net.cut.extend([('a', 'b'), ('b', 'a')]);
    for name in "abcd".chars() {
        net.start(name, Voters::Expect(3));
    }
    net.until("there is a leader", Net::leader);
    net.heal();
    net.pass(10_000);
    assert_eq!(groups(&net).len(), 1);
}

#[test]
fn bootstrap_promise_survives_crash() {
    for at in 0..40 {
        let mut net = Net::new(100 + at);
        for name in "abc".chars() {
            net.slow.insert(name, Duration::from_millis(3));
            net.start(name, named_voters("abc"));
        }
        net.pass(at / 2);
        let victim = ['a', 'b', 'c'][(at % 3) as usize];
        net.crash(victim);
        net.pass(20);
        net.restart(victim);
        net.until("there is a leader", Net::leader);
        net.pass(2_000);
        assert_eq!(
            groups(&net).len(),
            1,
            "crash of {victim} after {} ms",
            at / 2
        );
    }
}

#[test]
fn forgotten_promise_does_not_block_bootstrap() {
    for at in 0..20 {
        let mut net = Net::new(200 + at);
        for name in "abc".chars() {
            net.diskless.insert(name);
            net.start(name, named_voters("abc"));
        }
        net.pass(at / 4);
        let victim = ['a', 'b', 'c'][(at % 3) as usize];
        net.crash(victim);
        net.pass(20);
        net.restart(victim);
        net.until("there is a leader", Net::leader);
        net.pass(2_000);
        assert_eq!(
            groups(&net).len(),
            1,
            "crash of {victim} after {} quarters of a ms",
            at
        );
    }
}

/// Two nodes gave their promise to an initiator that crashes before the bootstrap completes.
#[test]
fn nodes_report_lost_initiator_and_join_elsewhere() {
    let mut net = Net::new(1);
    net.slow.insert('c', Duration::from_secs(1));
    for name in "abc".chars() {
        net.start(name, Voters::Expect(3));
    }
    net.pass(500);
    net.crash('a');
    for name in "de".chars() {
        net.start(name, Voters::Expect(3));
    }
    net.pass(10_000);
    let missing = Condition::Unfounded(Missing::Voters(Vec::from([node('a')])));
    for name in "bcde".chars() {
        assert_eq!(condition(&net, name).as_ref(), Some(&missing), "{name}");
    }
    net.start('f', Voters::Expect(3));
    net.until("all know the leader", |net| {
        let has_leader = |name: char| net.group(name).condition() == Condition::Led;
        "bcdef".chars().all(has_leader).then_some(())
    });
}

#[test]
fn separate_groups_without_keys_merge() {
    let mut net = Net::new(6);
    for (a, b) in [('a', 'c'), ('a', 'd'), ('b', 'c'), ('b', 'd')] {
        net.cut.extend([(a, b), (b, a)]);
    }
    for name in "abcd".chars() {
        net.start(name, Voters::Expect(2));
    }
    net.pass(5_000);
    assert_eq!(groups(&net).len(), 2);
    net.heal();
    net.pass(20_000);
    assert_eq!(groups(&net).len(), 1);
    assert!(net.names().into_iter().all(|name| net.is_ready(name)));

    // The nodes that joined keep their new member IDs.
    let members = |net: &Net| {
        net.names()
            .into_iter()
            .map(|name| net.group(name).cx.member)
            .collect::<Vec<_>>()
    };
    let before = members(&net);
    for name in net.names() {
        net.crash(name);
        net.restart(name);
    }
    assert_eq!(members(&net), before);
    super::net::done(net.call('a', put("k", "v")));
}

#[test]
fn group_survives_full_restart() {
    let (mut net, _) = Net::with_leader("abc");
    net.call('b', put("k", "v"));
    for name in ['a', 'b', 'c'] {
        net.crash(name);
    }
    for name in ['a', 'b', 'c'] {
        net.restart(name);
    }
    assert_eq!(
        text(net.call('c', get("k", Read::Linear))),
        Some("v".into())
    );
}

/// Its log and its vote in the first group were deleted when it entered the second.
#[test]
fn initial_voter_returns_from_another_group_as_a_new_member() {
    let (mut net, leader) = Net::with_leader("abc");
    let [voter, _] = super::net::followers(leader);
    let first_id = net.group(voter).cx.member;
    net.isolate(voter);
    for voters in [Voters::Expect(1), named_voters("abc")] {
        net.with_group(voter, |group, _| {
            group.cx.voters = voters;
            group.leave_group(Departure::Ended);
        });
        net.pass(2_000);
    }
    net.heal();
    net.until("it has joined", |net| {
        net.group(voter).hears_leader().then_some(())
    });
    assert_eq!(groups(&net).len(), 1);
    assert_ne!(net.group(voter).cx.member, first_id);
}

#[test]
fn forced_start_is_refused_beside_a_node_that_may_have_data() {
    let mut yielded = Details {
        activity: Activity::Yielded,
        ..Details::default()
    };
    yielded.rank.has_keys = true;
    for (details, text) in [(Some(yielded), "has data"), (None, "too old")] {
        let mut net = Net::new(1);
        net.start('a', Voters::Expect(3));
        match details {
            Some(details) => announce(&mut net, 'x', 'a', stray(7, details)),
            None => send(&mut net, 'x', 'a', Message::ShortAnnounce),
        }
        let reply = net.call('a', Command::ForceNewGroup);
        let is_refused = matches!(&reply, Answer::Refused(reason) if reason.contains(text));
        assert!(is_refused && groups(&net).is_empty(), "{reply:?}");

        net.with_group('a', |group, now| group.down(now, &node('x')));
        super::net::done(net.call('a', Command::ForceNewGroup));
        super::net::done(net.call('a', put("k", "v")));
    }
}
