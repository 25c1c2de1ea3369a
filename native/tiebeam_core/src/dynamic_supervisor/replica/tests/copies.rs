//! A child that runs twice: node 0 has run it for 60 s, and node 1 for 10 s.

use super::*;

const AGES: [u64; 2] = [60, 10];

fn split() -> (Network, Spec) {
    let mut net = Network::connected();
    net.request(0, create(1));
    net.run(60_000);
    net.isolated = Some(0);
    let spec = net.load(1).0.remove(0).1;
    (net, spec)
}

fn finish(net: &mut Network, at: usize) {
    net.request(at, Finish(id(1), Duration::from_secs(AGES[at])));
}

fn heal(net: &mut Network) {
    net.isolated = None;
    net.run(1_000);
}

#[test]
fn exit_ends_only_younger_copy() {
    for (exits, runs, remaining) in [(1, 0, 1), (0, 1, 0)] {
        let (mut net, spec) = split();
        finish(&mut net, exits);
        // By then, the younger copy has run for longer than the older one ever did.
        net.run(99_000);
        heal(&mut net);
        let age = Duration::from_secs(AGES[runs] + 100);
        net.request(runs, RestoreCopy(id(1), spec, age));
        net.run(10);
        assert_eq!(net.ids(2).len(), remaining);
    }
}

#[test]
fn abandonment_keeps_handed_off_state() {
    // The orders of the abandonment, the save and the end of the netsplit.
    for order in ["ash", "ahs", "sha"] {
        let (mut net, _) = split();
        for step in order.chars() {
            match step {
                'a' => drop(net.request(1, Abandon(id(1)))),
                's' => drop(net.request(0, save(1, 60))),
                _ => heal(&mut net),
            }
        }
        net.run(1_000);
        assert_eq!(net.ages(2), [60], "{order}");
    }
}

#[test]
fn exit_drops_only_younger_state() {
    for (exits, moves, ages) in [(1, 0, vec![60]), (0, 1, vec![])] {
        // The orders of the finish, the save and the end of the netsplit.
        for order in ["fsh", "fhs", "shf"] {
            let (mut net, _) = split();
            for step in order.chars() {
                match step {
                    'f' => finish(&mut net, exits),
                    's' => drop(net.request(moves, save(1, AGES[moves]))),
                    _ => heal(&mut net),
                }
            }
            net.run(10);
            assert_eq!(net.ages(2), ages, "{order}");
            assert_eq!(net.ids(2).len(), ages.len(), "{order}");
        }
    }
}

#[test]
fn start_after_exit_does_not_replace_older_copy() {
    let (mut net, spec) = split();
    finish(&mut net, 1);
    net.request(1, create(1));
    heal(&mut net);
    assert!(net.load(0).0[0].1.supersedes < spec.generation);
}

/// The copy on a node exits, and its id has this many further lives there. The last one runs.
fn start_again(net: &mut Network, at: usize, lives: usize) {
    finish(net, at);
    for _ in 1..lives {
        net.request(at, create(1));
        net.request(at, Finish(id(1), Duration::from_millis(1)));
    }
    net.request(at, create(1));
}

#[test]
fn later_lives_yield_only_to_older_copy() {
    for (exits, moves, ages) in [(1, 0, vec![60]), (0, 1, vec![])] {
        for (lives, saves_first) in [(1, true), (1, false), (30, true), (30, false)] {
            let (mut net, _) = split();
            start_again(&mut net, exits, lives);
            if !saves_first {
                heal(&mut net);
            }
            net.request(moves, save(1, AGES[moves]));
            heal(&mut net);
            assert_eq!(net.ages(2), ages, "{lives} lives");
            assert!(
                net.replicas[2]
                    .entries(7)
                    .all(|entry| entry.exits.len() <= 8)
            );
        }
    }
}

#[test]
fn copy_of_ended_life_changes_nothing_after_a_load() {
    let age = Duration::from_secs(11);
    for request in [save(1, 11), Finish(id(1), age), Abandon(id(1))] {
        let (mut net, spec) = split();
        start_again(&mut net, 0, 1);
        heal(&mut net);
        let before = net.load(1);
        let reply = net.request(1, RestoreCopy(id(1), spec, age));
        assert_eq!(reply, Some(StoreReply::Rejected));
        net.request(1, request);
        net.run(10);
        assert_eq!(net.load(2), before);
    }
}

#[test]
fn handoff_undoes_abandonment() {
    let (mut net, _) = split();
    net.request(1, Abandon(id(1)));
    heal(&mut net);
    net.request(0, save(1, 61));
    net.run(10);
    assert_eq!(net.ages(2), [61]);
}

#[test]
fn termination_ends_older_copy() {
    let (mut net, spec) = split();
    net.request(1, Delete(id(1)));
    heal(&mut net);
    let restore = RestoreCopy(id(1), spec, Duration::from_secs(61));
    assert_eq!(net.request(0, restore), Some(StoreReply::Rejected));
}

#[test]
fn owner_without_process_does_not_undo_exit() {
    let (mut net, spec) = split();
    finish(&mut net, 1);
    heal(&mut net);
    let reply = net.request(0, Restore(id(1), spec));
    assert_eq!(reply, Some(StoreReply::Rejected));
}

fn with_silent_peer() -> Network {
    let (mut net, _) = split();
    net.handle(2, Event::PeerSilent(node(0), Duration::from_secs(20)));
    net
}

#[test]
fn silent_peer_reserves_children_until_timeout() {
    let mut net = with_silent_peer();
    net.run(19_900);
    assert_eq!(net.reserved(Some(true)), [id(1)]);
    net.run(100);
    assert_eq!(net.reserved(Some(true)), []);
}

#[test]
fn silent_peer_that_disconnects_or_exits_reserves_nothing() {
    assert_eq!(with_silent_peer().reserved(Some(false)), []);
    assert_eq!(with_silent_peer().reserved(None), []);
    let mut net = with_silent_peer();
    net.handle(2, Event::PeerDown(node(0)));
    assert_eq!(net.reserved(Some(true)), []);
}
