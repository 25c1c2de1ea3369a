//! A node whose Raft group has yielded keeps its data, and stays out of work across restarts.

use alloc::vec::Vec;

use super::super::state::State;
use super::super::{Answer, Command, Read, Voters};
use super::net::{Net, acquire, done, get, node, put, text};
use super::stray::{announce, stray};
use crate::raft::engine::entry::{Entry, Payload};
use crate::raft::group::protocol::message::{Activity, Details};

/// Starts these nodes, writes `key`, and makes their group yield to `x`, which stays connected.
fn yielded(names: &str, key: &str) -> Net {
    let mut net = Net::new(1);
    for name in names.chars() {
        net.start(name, Voters::Expect(names.len()));
    }
    done(net.call('a', put(key, "kept")));
    net.pass(1_000);
    names.chars().for_each(|name| meet(&mut net, name));
    net.pass(1_000);
    net
}

fn meet(net: &mut Net, name: char) {
    let details = Details {
        has_log: true,
        activity: Activity::Leading,
        prevails: true,
        ..Details::default()
    };
    announce(net, 'x', name, stray(7, details));
}

fn has_yielded(net: &Net, name: char) -> bool {
    matches!(net.group(name).state, State::Yielded(_))
}

fn restart_all(net: &mut Net) {
    let names = net.names();
    names.iter().for_each(|&name| net.crash(name));
    names.iter().for_each(|&name| net.restart(name));
    net.pass(10_000);
}

#[test]
fn only_a_node_without_keys_and_children_joins() {
    for (key, stays) in [
        ("order", true),
        ("tiebeam/child/game", true),
        ("tiebeam/other", false),
    ] {
        assert_eq!(has_yielded(&yielded("a", key), 'a'), stays, "{key}");
    }
}

#[test]
fn yield_outlasts_restarts() {
    for (names, key) in [
        ("a", "order"),
        ("abc", "order"),
        ("abc", "tiebeam/child/game"),
    ] {
        let mut net = yielded(names, key);
        let backup = net.group('a').export();
        assert!(backup.is_some());
        for _ in 0..2 {
            restart_all(&mut net);
            assert_eq!(net.call('a', acquire("l", "p")), Answer::NoLeader);
            assert_eq!(net.call('a', put("k", "v")), Answer::NoLeader);
            meet(&mut net, 'a');
            net.pass(1_000);
            assert!(names.chars().all(|name| has_yielded(&net, name)));
            assert_eq!(net.group('a').export(), backup);
            assert!(net.group('a').unavailable_reason().unwrap().contains("x@h"));
        }
    }
}

#[test]
fn forced_group_undoes_the_yield_once_the_other_group_is_stopped() {
    for restarts in [false, true] {
        let mut net = yielded("abc", "order");
        let refusal = net.call('b', Command::ForceNewGroup);
        assert!(matches!(refusal, Answer::Unsafe(reason) if reason.starts_with("x@h")));
        for name in net.names() {
            net.with_group(name, |group, now| group.down(now, &node('x')));
        }
        if restarts {
            restart_all(&mut net);
        }
        done(net.call('b', Command::ForceNewGroup));
        for _ in 0..2 {
            net.pass(10_000);
            let read = |name| text(net.call(name, get("order", Read::Linear)));
            let values: Vec<_> = "abc".chars().filter_map(read).collect();
            assert_eq!(values, ["kept"; 3]);
            restart_all(&mut net);
        }
    }
}

#[test]
fn yield_is_void_if_a_rolled_back_release_has_resumed_the_group() {
    let mut net = yielded("a", "order");
    net.crash('a');
    let restored = &mut net.stored_mut('a').restored;
    restored.entries.push(Entry {
        index: restored.entries.last().unwrap().index + 1,
        term: restored.hard.term,
        payload: Payload::Noop,
    });
    net.restart('a');
    done(net.call('a', put("k", "v")));
}
