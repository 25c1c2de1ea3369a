//! Voter selection with a range, where not every node has a disk.

use alloc::string::String;

use super::members::{members, until_members};
use super::net::{Net, Recorded, done, get, node, put, text};
use crate::diagnostic::Diagnostic;
use crate::raft::group::{Command, Phase, Read, Voters};

/// Starts nodes in turn, each once the previous one is ready.
pub(super) fn join(net: &mut Net, names: &str) {
    for name in names.chars() {
        net.start_beside_group(name);
        net.until("it is ready", |net| net.is_ready(name).then_some(()));
    }
}

/// A group with `expect: 1..3` and a key, after all probations. Nodes from `x` on have no disk.
pub(super) fn cluster(first: char, others: &str) -> Net {
    let mut net = Net::new(1);
    net.max_voters = Some(3);
    net.diskless.extend('x'..='z');
    net.start(first, Voters::Expect(1));
    done(net.call(first, put("k", "v")));
    join(&mut net, others);
    net.pass(30_000);
    net
}

pub(super) fn voters(net: &Net, name: char) -> String {
    members(net, name).0.into_iter().collect()
}

pub(super) fn assert_works(net: &mut Net, name: char) {
    net.until("there is a leader", Net::leader);
    assert_eq!(
        text(net.call(name, get("k", Read::Linear))),
        Some("v".into())
    );
}

#[test]
fn durable_nodes_get_their_votes_back() {
    let mut net = cluster('a', "bcxy");
    for (name, remaining) in [('a', "bcx"), ('b', "c"), ('c', "xy")] {
        net.stop(name);
        net.pass(1_000);
        assert_eq!(voters(&net, 'x'), remaining);
    }
    join(&mut net, "def");
    until_members(&mut net, 'd', "def", "xy");
    assert_works(&mut net, 'd');
}

#[test]
fn sole_durable_node_restarts_without_the_diskless_ones() {
    let mut net = cluster('a', "xy");
    "axy".chars().for_each(|name| net.crash(name));
    net.restart('a');
    assert_works(&mut net, 'a');
}

#[test]
fn last_durable_voter_keeps_its_vote_in_a_full_stop() {
    let mut net = cluster('a', "x");
    net.with_group('x', |group, now| group.set_phase(now, Phase::Stopping));
    net.with_group('a', |group, now| {
        group.set_phase(now, Phase::Stopping);
        group.leave(now);
    });
    net.pass(10_000);
    net.stop('x');
    net.stop('a');
    net.restart('a');
    assert_works(&mut net, 'a');
}

#[test]
fn handover_takes_no_long_steps() {
    let mut net = cluster('a', "x");
    net.with_group('a', |group, now| group.leave(now));
    net.pass(1_000);
    assert!(!net.group('a').is_stopped() && !net.group('a').is_long());
}

#[test]
fn only_a_failed_handover_is_logged() {
    for fails in [false, true] {
        let mut net = cluster('a', "x");
        if fails {
            net.pause('x');
        }
        net.stop('a');
        let warning = Recorded::Log(Diagnostic::HandoverFailed);
        assert_eq!(net.outputs('a').any(|output| *output == warning), fails);
    }
}

#[test]
fn durable_node_proves_itself_before_it_takes_all_votes() {
    let mut net = cluster('x', "yz");
    join(&mut net, "a");
    net.pass(5_000);
    assert_eq!(voters(&net, 'x'), "xyz");
    until_members(&mut net, 'x', "a", "xyz");
}

#[test]
fn lost_durable_voter_leaves_no_quorum_that_needs_a_diskless_one() {
    let mut net = cluster('a', "bxy");
    net.crash('b');
    net.pass(65_000);
    assert_eq!(voters(&net, 'a'), "a");
}

#[test]
fn diskless_node_keeps_a_requested_vote_until_it_restarts() {
    let mut net = cluster('a', "x");
    done(net.call('x', Command::AddVoter(node('x'))));
    net.pass(30_000);
    assert_eq!(voters(&net, 'a'), "ax");
    net.crash('x');
    join(&mut net, "x");
    until_members(&mut net, 'a', "a", "x");
}

#[test]
fn diskless_pair_survives_restarts_in_turn() {
    let mut net = cluster('x', "y");
    for name in "xyxy".chars() {
        net.crash(name);
        net.pass(1_000);
        net.start_beside_group(name);
        assert_works(&mut net, name);
        net.pass(500);
    }
}

#[test]
fn node_that_never_got_its_vote_reports_the_lost_voters_and_the_command() {
    let mut net = cluster('x', "y");
    net.crash('x');
    net.start_beside_group('x');
    net.with_group('x', |group, now| group.set_phase(now, Phase::Starting));
    assert_works(&mut net, 'x');
    net.crash('y');
    net.start_beside_group('y');
    net.pass(5_000);
    let quorum = net.group('x').quorum(|_| true).unwrap();
    assert_eq!((quorum.alive, quorum.lost.len()), (0, 2));
    let reason = net.group('x').unavailable_reason().unwrap();
    assert!(reason.contains("force_new_cluster"), "{reason}");
}
