//! Nodes with and without disks.

use alloc::string::String;

use super::members::{members, until_members};
use super::net::{Net, Recorded, done, get, put, text};
use crate::diagnostic::Diagnostic;
use crate::raft::group::{Phase, Read, Voters};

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
fn rolling_deploy_gives_a_cluster_its_disks() {
    let mut net = cluster('x', "yz");
    for (old, new) in [('x', "a"), ('y', "b"), ('z', "c")] {
        join(&mut net, new);
        net.pass(11_000);
        let is_warning = |it: &&Recorded| matches!(it, Recorded::Log(Diagnostic::DisklessVoter(_)));
        assert_eq!(net.outputs(old).filter(is_warning).count(), 1);
        assert_works(&mut net, old);
        net.stop(old);
    }
    until_members(&mut net, 'a', "abc", "");
    "abc".chars().for_each(|name| net.crash(name));
    "abc".chars().for_each(|name| net.restart(name));
    assert_works(&mut net, 'a');
}

#[test]
fn that_deploy_rolls_back_once_the_nodes_with_disks_have_stopped() {
    let mut net = cluster('x', "yz");
    for (old, new) in [('x', "a"), ('y', "b")] {
        join(&mut net, new);
        net.stop(old);
    }
    net.start_beside_group('x');
    net.until("it is refused", |net| {
        net.group('x').is_stopped().then_some(())
    });
    net.crash('x');
    "ab".chars().for_each(|name| net.stop(name));
    join(&mut net, "xy");
    until_members(&mut net, 'x', "xyz", "");
    assert_works(&mut net, 'x');
}

#[test]
fn handover_takes_no_long_steps() {
    let mut net = cluster('a', "bc");
    for name in ['a', 'b'] {
        net.with_group(name, |group, now| group.leave(now));
    }
    net.pass(1_000);
    assert!(!net.group('a').is_stopped() && !net.group('a').is_long());
}

#[test]
fn only_a_failed_handover_is_logged() {
    for fails in [false, true] {
        let mut net = cluster('a', "b");
        if fails {
            net.pause('b');
        }
        net.stop('a');
        let warning = Recorded::Log(Diagnostic::HandoverFailed);
        assert_eq!(net.outputs('a').any(|output| *output == warning), fails);
    }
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
