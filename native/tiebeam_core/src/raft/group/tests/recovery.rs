//! Forcing loses nothing that a connected node has, and an operator can advance the tokens.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::super::{Answer, Command, Read, Report};
use super::net::{Net, Recorded, acquire, done, followers, get, named_voters, node, put, text};
use crate::identity::NodeName;

#[track_caller]
fn refusal(net: &mut Net, name: char) -> String {
    match net.call(name, Command::ForceNewGroup) {
        Answer::Unsafe(reason) => reason,
        other => panic!("not refused: {other:?}"),
    }
}

fn latest_log(net: &mut Net, name: char) -> Vec<NodeName> {
    match net.call(name, Command::LatestLog) {
        Answer::Members(members) => members.into_iter().map(|it| it.node).collect(),
        other => panic!("no members: {other:?}"),
    }
}

#[test]
fn only_the_survivor_with_the_latest_log_is_advised_and_forced() {
    for was_leader in [false, true] {
        let (mut net, leader) = Net::with_leader("abcde");
        let mut others: Vec<char> = "abcde".chars().filter(|name| *name != leader).collect();
        others.insert(if was_leader { 0 } else { 4 }, leader);
        let behind = others[0];
        done(net.call(behind, put("early", "")));
        net.isolate(behind);
        // A leader that is cut off gets a longer log, which is never committed.
        for number in 0..50 {
            net.request(behind, put(&format!("timed out {number}"), ""));
        }
        net.pass(6_000);
        // A leader among the survivors would bring the other one up to date.
        if net.leader() == Some(others[1]) {
            others.swap(1, 2);
        }
        let current = others[1];
        done(net.call(current, put("order", "acknowledged")));
        net.heal();
        others[2..].iter().for_each(|&name| net.crash(name));
        let last = |name| net.group(name).state.member().unwrap().last_entry().index;
        assert_eq!(last(behind) > last(current), was_leader);

        let reason = refusal(&mut net, behind);
        assert!(
            reason.starts_with(&format!("{current}@h has a later")),
            "{reason}"
        );
        for name in [behind, current] {
            assert_eq!(latest_log(&mut net, name), [node(current)]);
            let status = net.group(name).unavailable_reason().unwrap();
            assert!(
                status.contains(&format!("{current}@h has the latest log"))
                    && status
                        .ends_with(&format!("`tiebeam voters {current}@h --force-new-cluster`")),
                "{status}"
            );
        }
        done(net.call(current, Command::ForceNewGroup));
        let order = text(net.call(behind, get("order", Read::Linear)));
        assert_eq!(order.as_deref(), Some("acknowledged"));
    }
}

#[test]
fn learner_with_a_later_log_counts_although_its_last_announcement_is_older() {
    let (mut net, leader) = Net::with_leader("abc");
    let [behind, lost] = followers(leader);
    net.start('d', named_voters("abc"));
    net.until("it is ready", |net| net.is_ready('d').then_some(()));
    net.cut.insert((leader, behind));
    done(net.call('d', put("order", "")));
    net.crash(leader);
    net.crash(lost);
    assert!(refusal(&mut net, behind).starts_with("d@h has a later"));
}

#[test]
fn no_group_is_forced_while_this_node_or_a_peer_hears_a_leader() {
    let (mut net, leader) = Net::with_leader("abc");
    let [cut_off, other] = followers(leader);
    for name in [leader, cut_off] {
        assert!(refusal(&mut net, name).starts_with(&format!("{name}@h still hears")));
    }
    net.partition(leader, cut_off);
    net.pass(5_000);
    assert!(refusal(&mut net, cut_off).starts_with(&format!("{other}@h still hears")));
    assert_eq!(net.leader(), Some(leader));
}

#[test]
fn leader_that_has_just_lost_its_quorum_is_forced() {
    let (mut net, leader) = Net::with_leader("abc");
    followers(leader)
        .into_iter()
        .for_each(|name| net.crash(name));
    done(net.call(leader, Command::ForceNewGroup));
}

#[test]
fn silent_peer_must_be_stopped_first() {
    let (mut net, leader) = Net::with_leader("abc");
    let [survivor, peer] = followers(leader);
    net.pass(1_000);
    net.pause(peer);
    net.crash(leader);
    let call = net.request(survivor, Command::ForceNewGroup);
    let reply = net.until("it is refused", |net| net.reply_to(call));
    assert!(
        format!("{reply}").starts_with(&format!("{peer}@h is connected")),
        "{reply}"
    );
    net.crash(peer);
    done(net.call(survivor, Command::ForceNewGroup));
}

#[test]
fn advance_raises_claims_and_terms_above_the_clock() {
    for is_leader in [false, true] {
        let (mut net, leader) = Net::with_leader("abc");
        let [follower, holder] = followers(leader);
        done(net.call(holder, put("k", "v")));
        done(net.call(holder, acquire("l", "p")));
        net.pass(60_000);
        let stray_token = net.now.as_micros() - 1;

        let caller = if is_leader { leader } else { follower };
        assert!(done(net.call(caller, Command::AdvanceTokens)) > stray_token);
        net.pass(1_000);
        let is_lost = |output: &Recorded| matches!(output, Recorded::Report(Report::Lost(_)));
        assert!(net.outputs(holder).any(is_lost));
        assert!(done(net.call(holder, acquire("l", "p"))) > stray_token);
        assert_eq!(
            text(net.call(holder, get("k", Read::Linear))).as_deref(),
            Some("v")
        );

        net.isolate(holder);
        assert_eq!(net.call(holder, Command::AdvanceTokens), Answer::NoLeader);
    }
}

#[test]
fn voter_is_advised_before_a_learner_with_the_same_log() {
    let (mut net, leader) = Net::with_leader("abc");
    let [survivor, lost] = followers(leader);
    net.start('d', named_voters("abc"));
    net.until("it is ready", |net| net.is_ready('d').then_some(()));
    net.pass(1_000);
    net.crash(leader);
    net.crash(lost);
    net.pass(6_000);
    for name in [survivor, 'd'] {
        assert_eq!(latest_log(&mut net, name), [node(survivor)]);
    }
}

#[test]
fn old_voter_and_survivor_both_call_for_its_reset() {
    let (mut net, leader) = Net::with_leader("abc");
    let [survivor, old] = followers(leader);
    done(net.call(old, put("order", "")));
    net.pass(1_000);
    net.crash(leader);
    net.crash(old);
    net.pass(6_000);
    done(net.call(survivor, Command::ForceNewGroup));
    assert_eq!(net.group(survivor).outdated_nodes(), []);
    net.start(old, named_voters("abc"));
    for wait in [2_000, 30_000] {
        net.pass(wait);
        for name in [survivor, old] {
            assert_eq!(net.group(name).outdated_nodes(), [node(old)], "{name}");
        }
        let reason = net.group(old).unavailable_reason().unwrap();
        assert!(reason.contains("Reset this node"), "{reason}");
    }
}
