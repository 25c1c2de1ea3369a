//! Voter selection tests: the voter set tracks the live nodes.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::members::{members, until_members};
use super::net::{Net, Recorded, done, followers, get, named_voters, node, put, text};
use crate::identity::NodeName;
#[cfg(feature = "mutants")]
use crate::raft::Mutation;
use crate::raft::group::{Answer, Command, Read, Readiness, Report, Timing, Voters};
use crate::time::Duration;

/// Starts diskless nodes with `Voters::Expect`, and waits until all are ready.
fn expecting(names: &str) -> Net {
    let mut net = Net::new(3);
    start_diskless(&mut net, names, &Voters::Expect(names.len()));
    net
}

/// Starts nodes without disks, and waits until all are ready.
fn start_diskless(net: &mut Net, names: &str, voters: &Voters) {
    for name in names.chars() {
        net.diskless.insert(name);
        net.start(name, voters.clone());
    }
    until_ready(net, names);
}

/// Starts three named diskless voters and crashes a follower. Returns the leader and the crashed
/// node.
fn one_crashed(seed: u64) -> (Net, char, char) {
    let mut net = Net::new(seed);
    start_diskless(&mut net, "abc", &named_voters("abc"));
    let leader = net.leader().unwrap();
    let name = if leader == 'a' { 'b' } else { 'a' };
    net.crash(name);
    (net, leader, name)
}

fn until_ready(net: &mut Net, names: &str) {
    net.until("they are ready", |net| {
        names.chars().all(|name| net.is_ready(name)).then_some(())
    });
}

/// The value of a key, read linearizably through a node.
fn read(net: &mut Net, name: char, key: &str) -> Option<alloc::string::String> {
    text(net.call(name, get(key, Read::Linear)))
}

#[test]
fn group_survives_rolling_replacement() {
    let mut net = expecting("abc");
    done(net.call('a', put("k", "v")));
    for (old, new) in "abcdef".chars().zip("defghi".chars()) {
        net.stop(old);
        net.diskless.insert(new);
        net.start(new, Voters::Expect(3));
        until_ready(&mut net, &new.to_string());
        done(net.call(new, put("last", &new.to_string())));
    }
    until_members(&mut net, 'g', "ghi", "");
    assert_eq!(read(&mut net, 'h', "k"), Some("v".into()));
}

#[test]
fn leaving_voter_promotes_learner_immediately() {
    let mut net = expecting("abc");
    start_diskless(&mut net, "d", &Voters::Expect(3));
    assert_eq!(
        members(&net, 'd').1,
        ['d'],
        "it learns, for all places are taken"
    );
    let leader = net.leader().unwrap();
    net.stop(leader);
    let others: Vec<char> = "abcd".chars().filter(|name| *name != leader).collect();
    net.pass(200);
    assert_eq!(members(&net, 'd'), (others, Vec::new()));
}

/// The voters shortly before one of three nodes has been down for a minute.
fn voters_before_replacement(net: &mut Net) -> Vec<char> {
    for name in "abc".chars() {
        net.start(name, Voters::Expect(3));
    }
    until_ready(net, "abc");
    net.crash('b');
    net.start('d', Voters::Expect(3));
    net.pass(55_000);
    members(net, 'a').0
}

#[test]
fn absent_voter_is_replaced() {
    let mut net = Net::new(3);
    assert_eq!(voters_before_replacement(&mut net), ['a', 'b', 'c']);
    assert_eq!(
        net.group('d').readiness(),
        Readiness::Joining,
        "it shall vote"
    );
    until_members(&mut net, 'a', "acd", "");
    until_ready(&mut net, "d");
}

/// The voter's node keeps running and stays connected.
#[test]
fn voter_with_failed_disk_is_replaced() {
    let mut net = Net::new(3);
    for name in "abcde".chars() {
        net.start(name, Voters::Expect(3));
    }
    until_ready(&mut net, "abcde");
    let leader = net.leader().unwrap();
    let (voters, _) = members(&net, leader);
    let failed = voters.into_iter().find(|&name| name != leader).unwrap();
    net.with_group(failed, |group, now| group.failed(now, "no space left"));
    net.start('f', Voters::Expect(3));
    net.pass(5_000);
    assert!(!net.is_ready('f'), "the group cannot bear another loss yet");
    net.pass(65_000);
    let (voters, _) = members(&net, leader);
    assert!(voters.len() == 3 && !voters.contains(&failed), "{voters:?}");
    assert!(net.is_ready('f'));
    let other = voters.into_iter().find(|&name| name != leader).unwrap();
    net.crash(other);
    done(net.call(leader, put("k", "v")));
}

#[test]
fn minority_replaces_no_voters() {
    let mut net = expecting("abc");
    start_diskless(&mut net, "d", &Voters::Expect(3));
    for (minority, majority) in [('a', 'b'), ('a', 'c'), ('d', 'b'), ('d', 'c')] {
        net.partition(minority, majority);
    }
    net.pass(59_000);
    assert_eq!(net.call('a', put("k", "v")), Answer::NoLeader);
    net.pass(60_000);
    // Each side has two nodes. The voters `b` and `c` keep a quorum, but have no replica to replace
    // `a` with.
    assert_eq!(members(&net, 'a').0, ['a', 'b', 'c']);
    assert_eq!(members(&net, 'b').0, ['a', 'b', 'c']);
    net.heal();
    until_members(&mut net, 'a', "abc", "d");
}

#[test]
fn two_node_group_survives_one_restart() {
    let mut net = expecting("ab");
    done(net.call('a', put("k", "v")));
    net.stop('b');
    done(net.call('a', put("k", "w")));
    net.restart('b');
    until_ready(&mut net, "b");
    until_members(&mut net, 'a', "ab", "");
    // After a crash, the other node waits, and resumes when the crashed node returns, even without
    // its state.
    net.crash('b');
    net.pass(2_000);
    assert_eq!(net.call('a', put("k", "x")), Answer::NoLeader);
    net.restart('b');
    until_ready(&mut net, "b");
    assert_eq!(read(&mut net, 'b', "k"), Some("w".into()));
    until_members(&mut net, 'b', "ab", "");
}

#[test]
fn dead_learner_does_not_delay_readiness() {
    let (mut net, voters) = (Net::new(3), Voters::Expect(1));
    for name in ["a", "b"] {
        start_diskless(&mut net, name, &voters);
    }
    net.crash('b');
    let start = net.now;
    start_diskless(&mut net, "c", &voters);
    assert!(net.now.since(start) < Duration::from_secs(3));
}

#[test]
fn last_voter_waits_for_lagging_learner() {
    let mut net = expecting("ab");
    done(net.call('a', put("k", "v")));
    net.stop('b');
    net.start('c', Voters::Expect(2));
    net.pass(2);
    net.stop('a');
    assert_eq!(read(&mut net, 'c', "k"), Some("v".into()));
}

#[test]
fn absent_diskless_voter_loses_vote() {
    let mut net = Net::new(5);
    start_diskless(&mut net, "abc", &named_voters("abc"));
    // A replica that is not named does not replace it.
    start_diskless(&mut net, "d", &named_voters("abc"));
    until_ready(&mut net, "d");
    net.stop('b');
    net.pass(500);
    assert_eq!(
        members(&net, 'd'),
        (Vec::from(['a', 'c']), Vec::from(['d']))
    );
    net.crash('c');
    net.restart('c');
    net.restart('b');
    until_ready(&mut net, "bc");
    until_members(&mut net, 'd', "abc", "d");
}

/// A leader with named voters fills no slots.
#[test]
fn node_requests_unfilled_voter_slot() {
    let mut net = Net::new(5);
    start_diskless(&mut net, "ab", &named_voters("ab"));
    net.start('c', Voters::Expect(3));
    until_ready(&mut net, "c");
    until_members(&mut net, 'a', "abc", "");
}

#[test]
fn vacant_slot_gets_one_voter() {
    let mut net = expecting("abc");
    for name in "de".chars() {
        net.start(name, Voters::Expect(3));
    }
    until_ready(&mut net, "de");
    net.pass(15_000);
    let out = if net.leader() == Some('c') { 'b' } else { 'c' };
    done(net.call('a', Command::RemoveVoter(node(out))));
    net.pass(60_000);
    assert_eq!(members(&net, 'a').0.len(), 3);
}

#[test]
fn removed_leader_stays_learner() {
    let mut net = expecting("abc");
    net.pass(6_000);
    let leader = net.leader().unwrap();
    let other = if leader == 'a' { 'b' } else { 'a' };
    done(net.call(other, Command::RemoveVoter(node(leader))));
    net.pass(60_000);
    assert_eq!(members(&net, other).1, [leader]);
}

#[test]
fn impossible_admin_request_blocks_nothing() {
    let mut net = expecting("abc");
    start_diskless(&mut net, "d", &Voters::Expect(3));
    let leader = net.leader().unwrap();
    let [dead, out] = followers(leader);
    net.crash(dead);
    net.pass(1_000);
    let refused = net.call(out, Command::RemoveVoter(node(out)));
    assert_eq!(refused, Answer::Unknown);
    net.pass(120_000);
    assert!(!members(&net, leader).0.contains(&dead));
}

#[test]
fn abandoned_admin_request_spares_later_one() {
    let (mut net, leader) = Net::with_leader("abc");
    let [other, _] = followers(leader);
    net.start('d', named_voters("abc"));
    until_members(&mut net, leader, "abc", "d");
    net.pause('d');
    net.pass(1_000);
    let refused = net.call(other, Command::AddVoter(node('d')));
    assert_eq!(refused, Answer::Unknown);
    done(net.call(other, Command::RemoveVoter(node('d'))));
    net.pass(3_000);
    net.thaw('d');
    net.pass(1_000);
    assert_eq!(members(&net, leader).0, ['a', 'b', 'c']);
}

#[test]
fn voter_replaced_during_partition_may_return() {
    let mut net = expecting("abz");
    net.start('c', Voters::Expect(3));
    until_ready(&mut net, "c");
    net.isolate('z');
    net.pass(70_000);
    net.heal();
    until_members(&mut net, 'a', "abc", "z");
    net.start('d', Voters::Expect(3));
    until_ready(&mut net, "d");
    net.stop('a');
    done(net.call(
        'd',
        Command::StepDown {
            to: Some(node('d')),
        },
    ));
    net.stop('b');
    until_members(&mut net, 'd', "cdz", "");
}

#[test]
fn voter_removed_after_startup_stays_learner() {
    let (mut net, leader) = Net::with_leader("abc");
    until_ready(&mut net, "abc");
    let [_, out] = followers(leader);
    done(net.call(leader, Command::RemoveVoter(node(out))));
    net.pass(1_000);
    assert_eq!(members(&net, leader).1, [out]);
}

#[test]
fn removed_voter_stays_learner_after_restart() {
    for removed_while_down in [false, true] {
        let (mut net, leader) = Net::with_leader("abc");
        until_ready(&mut net, "abc");
        let [_, out] = followers(leader);
        if removed_while_down {
            net.crash(out);
        }
        done(net.call(leader, Command::RemoveVoter(node(out))));
        net.pass(1_000);
        net.crash(out);
        net.restart(out);
        until_ready(&mut net, &out.to_string());
        net.pass(20_000);
        assert_eq!(members(&net, leader).1, [out]);
    }
}

#[test]
fn removed_voter_stays_learner_after_disconnect() {
    let mut net = expecting("abc");
    net.pass(6_000);
    let leader = net.leader().unwrap();
    let out = if leader == 'c' { 'b' } else { 'c' };
    done(net.call(leader, Command::RemoveVoter(node(out))));
    net.pass(1_000);
    net.partition(leader, out);
    net.pass(1_000);
    net.heal();
    net.pass(5_000);
    assert_eq!(members(&net, leader).1, [out]);
}

#[test]
fn voter_with_new_disk_survives_two_restarts() {
    let mut net = Net::new(5);
    start_diskless(&mut net, "abc", &named_voters("abc"));
    net.stop('b');
    net.diskless.remove(&'b');
    net.wipe('b');
    net.partition('a', 'c');
    net.restart('b');
    net.pass(2_000);
    net.crash('b');
    net.restart('b');
    net.heal();
    until_members(&mut net, 'a', "abc", "");
}

/// A rolling restart gives each of them a `data_dir`.
#[test]
fn adding_disks_preserves_votes() {
    let mut net = Net::new(5);
    start_diskless(&mut net, "abc", &named_voters("abc"));
    for name in "abc".chars() {
        net.stop(name);
        net.diskless.remove(&name);
        net.wipe(name);
        net.restart(name);
        until_ready(&mut net, &name.to_string());
    }
    until_members(&mut net, 'a', "abc", "");
}

/// They gave up their votes when they stopped, and return as the same members.
#[test]
fn switching_to_named_voters_preserves_votes() {
    let mut net = Net::new(5);
    for name in "abc".chars() {
        net.start(name, Voters::Expect(3));
    }
    until_ready(&mut net, "abc");
    for name in "abc".chars() {
        net.stop(name);
        net.start(name, named_voters("abc"));
        until_ready(&mut net, &name.to_string());
    }
    until_members(&mut net, 'a', "abc", "");
}

#[test]
fn durable_named_voter_keeps_vote() {
    let (mut net, _) = Net::with_leader("abc");
    net.stop('b');
    net.pass(500);
    assert_eq!(members(&net, 'a').0, ['a', 'b', 'c']);
    net.restart('b');
    until_ready(&mut net, "b");
}

#[test]
fn removed_voter_stays_learner() {
    let mut net = expecting("abc");
    done(net.call('a', Command::RemoveVoter(node('c'))));
    net.pass(5_000);
    assert_eq!(
        members(&net, 'a'),
        (Vec::from(['a', 'b']), Vec::from(['c']))
    );
    // Another node may take its place.
    net.start('d', Voters::Expect(3));
    until_members(&mut net, 'a', "abd", "c");
}

#[test]
fn readiness_requires_vote_and_acknowledged_writes() {
    let mut net = Net::new(8);
    net.start('a', Voters::Expect(3));
    net.start('b', Voters::Expect(3));
    net.pass(30_000);
    assert_eq!(net.group('a').readiness(), Readiness::Founding);
    net.start('c', Voters::Expect(3));
    until_ready(&mut net, "abc");
    let reported = |name| -> Vec<Readiness> {
        let reported = net.outputs(name).filter_map(|output| match output {
            Recorded::Report(Report::Readiness(readiness)) => Some(*readiness),
            _ => None,
        });
        reported.collect()
    };
    assert_eq!(reported('a'), [Readiness::Joining, Readiness::Ready]);
    // An election does not make a node unready.
    let leader = net.leader().unwrap();
    net.crash(leader);
    let other = if leader == 'a' { 'b' } else { 'a' };
    assert!(net.is_ready(other));
}

/// Crashes three diskless nodes in turn, each as soon as the previous one is ready again. Returns
/// whether the Raft group stays available.
fn rolling_crashes(net: &mut Net, voters: &Voters) -> bool {
    start_diskless(net, "abc", voters);
    "abcabc".chars().all(|name| {
        net.crash(name);
        net.restart(name);
        let recovered = (0..10_000).any(|_| {
            net.pass(1);
            net.is_ready(name)
        });
        recovered && matches!(net.call(name, put("k", "v")), Answer::Done(_))
    })
}

#[test]
fn wiped_node_is_ready_once_voting() {
    for voters in [named_voters("abc"), Voters::Expect(3)] {
        for seed in 10..20 {
            assert!(rolling_crashes(&mut Net::new(seed), &voters), "seed {seed}");
        }
    }
}

/// The leader sees the connection to a restarted node first, so its announcement arrives before
/// that node's connection event.
#[test]
fn leader_message_before_nodeup_triggers_join() {
    let (mut net, leader, name) = one_crashed(13);
    net.partition(name, leader);
    net.restart(name);
    net.pass(1_000);
    assert_eq!(net.group(name).readiness(), Readiness::Joining);
    net.cut.clear();
    net.with_group(leader, |group, now| group.up(now, &node(name)));
    net.pass(5);
    net.with_group(name, |group, now| group.up(now, &node(leader)));
    net.pass(500);
    assert!(net.is_ready(name));
}

#[test]
fn late_restart_notice_barely_delays_join() {
    let (mut net, leader, name) = one_crashed(14);
    net.restart(name);
    net.pass(5);
    net.with_group(leader, |group, now| group.down(now, &node(name)));
    assert_eq!(net.group(name).readiness(), Readiness::Joining);
    net.pass(1_000);
    assert!(net.is_ready(name));
}

#[test]
fn isolated_node_warns_then_joins() {
    let mut net = Net::new(9);
    net.start('a', Voters::Expect(2));
    net.pass(9_000);
    net.with_group('a', |group, _| group.cx.policy.ready_when_alone = true);
    assert_eq!(net.group('a').readiness(), Readiness::Founding);
    net.pass(2_000);
    assert_eq!(net.group('a').readiness(), Readiness::Alone);
    net.start('b', Voters::Expect(2));
    net.pass(3);
    assert_ne!(net.group('a').readiness(), Readiness::Alone);
    until_ready(&mut net, "ab");
}

#[test]
fn node_joins_after_heavy_churn() {
    let mut net = expecting("abc");
    let leader = net.leader().unwrap();
    let absent = if leader == 'a' { 'b' } else { 'a' };
    net.crash(absent);
    net.pass(1);
    for number in 0..1_100 {
        let worker = NodeName::parse(&std::format!("worker{number}@h")).unwrap();
        for name in net.names() {
            net.with_group(name, |group, now| group.up(now, &worker));
            net.with_group(name, |group, now| group.down(now, &worker));
        }
    }
    assert!(
        net.group(leader).cx.peers.get(&node(absent)).is_some(),
        "a voter is not forgotten"
    );
    net.diskless.insert('d');
    net.start('d', Voters::Expect(3));
    net.restart(absent);
    until_ready(&mut net, "abcd");
}

/// A distant follower always lags behind the leader, here by more than one batch.
#[test]
fn wiped_voter_recovers_under_writes() {
    let mut net = Net::new(1);
    net.delay = Duration::from_millis(150);
    net.timing = Timing::WAN;
    start_diskless(&mut net, "abc", &named_voters("abc"));
    let leader = net.leader().unwrap();
    let name = if leader == 'a' { 'b' } else { 'a' };
    net.crash(name);
    net.restart(name);
    let votes = (0..10_000).any(|_| {
        net.request(leader, put("k", "v"));
        net.request(leader, put("k", "v"));
        net.pass(1);
        net.is_ready(name)
    });
    assert!(votes);
}

#[test]
fn survivors_follow_successor_group() {
    let mut net = Net::new(12);
    for name in "abcde".chars() {
        net.start(name, named_voters("abcde"));
    }
    net.start('f', named_voters("abcde"));
    until_ready(&mut net, "abcdef");
    done(net.call('a', put("k", "v")));
    for name in ['c', 'd', 'e'] {
        net.crash(name);
        net.ephemeral.insert(name);
    }
    // Two of the lost nodes have already restarted, with empty disks.
    net.restart('c');
    net.restart('d');
    net.pass(5_000);
    assert_eq!(net.call('a', put("k", "w")), Answer::NoLeader);
    done(net.call('a', Command::ForceNewGroup));
    for name in "bcdf".chars() {
        assert_eq!(read(&mut net, name, "k"), Some("v".into()));
    }
    for name in "bcd".chars() {
        done(net.call('a', Command::AddVoter(node(name))));
    }
    until_members(&mut net, 'f', "abcd", "f");
    assert!(!net.group('a').condition().is_trouble());
}

/// Reads a key on the majority side, after the third node forced a new Raft group while it was
/// merely isolated.
fn read_after_forced_bootstrap(net: &mut Net) -> Answer {
    for name in "abc".chars() {
        net.start(name, named_voters("abc"));
    }
    until_ready(net, "abc");
    net.isolate('a');
    net.pass(1_000);
    done(net.call('a', Command::ForceNewGroup));
    done(net.call('b', put("k", "w")));
    net.heal();
    net.pass(20_000);
    net.call('c', get("k", Read::Linear))
}

#[test]
fn group_forced_beside_quorum_yields() {
    let mut net = Net::new(1);
    assert_eq!(
        text(read_after_forced_bootstrap(&mut net)),
        Some("w".into())
    );
    assert_eq!(read(&mut net, 'a', "k"), Some("w".into()));
    assert!(!net.group('a').condition().is_trouble());
}

/// Two of three nodes return with empty disks, and the third missed the entry that they had
/// committed.
fn majority_lost(net: &mut Net) -> Answer {
    start_diskless(net, "abc", &Voters::Expect(3));
    net.isolate('a');
    let call = net.request_with_timeout('b', put("k", "v"), Duration::from_secs(5));
    done(net.until("it is written", |net| net.reply_to(call)));
    for name in ['b', 'c'] {
        net.crash(name);
        net.restart(name);
    }
    net.heal();
    net.pass(5_000);
    net.call('a', put("k", "w"))
}

#[test]
fn quorum_loss_halts_progress() {
    assert_eq!(majority_lost(&mut Net::new(2)), Answer::NoLeader);
}

#[cfg(feature = "mutants")]
#[test]
fn every_mutant_is_caught() {
    let mut net = Net::new(3);
    net.mutation = Some(Mutation::GoneAtOnce);
    assert_eq!(voters_before_replacement(&mut net), ['a', 'c', 'd']);
    let mut net = Net::new(2);
    net.mutation = Some(Mutation::AnyNumberLost);
    assert!(matches!(majority_lost(&mut net), Answer::Done(_)));
    let mut net = Net::new(1);
    net.mutation = Some(Mutation::SuccessorBesideMajority);
    assert_eq!(text(read_after_forced_bootstrap(&mut net)), None);
    let loses_quorum = |seed| {
        let mut net = Net::new(seed);
        net.mutation = Some(Mutation::ReadyWithoutPlace);
        !rolling_crashes(&mut net, &named_voters("abc"))
    };
    assert!((10..20).any(loses_quorum));
}

#[test]
fn graceful_leave_waits_for_slow_survivor() {
    for (leaver, survivor, paused) in [
        ('a', 'b', true),
        ('a', 'b', false),
        ('b', 'a', true),
        ('b', 'a', false),
    ] {
        let mut net = Net::new(1);
        for name in ['a', 'b'] {
            net.start(name, Voters::Expect(2));
        }
        done(net.call(leaver, put("k", "v")));
        if paused {
            net.pause(survivor);
            net.pass(500);
        } else {
            net.slow.insert(survivor, crate::Duration::from_secs(4));
        }
        // More entries than the leader keeps in flight.
        for _ in 0..100 {
            net.request(leaver, put("k", "v"));
            net.pass(6);
        }
        net.with_group(leaver, |group, now| group.leave(now));
        net.pass(6000);
        net.thaw(survivor);
        net.slow.clear();
        net.stop(leaver);
        done(net.call(survivor, put("k", "w")));
    }
}

#[test]
fn graceful_leave_times_out_if_survivor_hangs() {
    let mut net = Net::new(1);
    for name in ['a', 'b'] {
        net.start(name, Voters::Expect(2));
    }
    done(net.call('a', put("k", "v")));
    net.pause('b');
    net.with_group('a', |group, now| group.leave(now));
    net.pass(20_100);
    assert!(net.group('a').is_stopped());
}
