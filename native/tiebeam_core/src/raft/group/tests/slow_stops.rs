//! Applications that are slow to stop. The simulator sweeps their times, also with a witness.

use super::disks::{assert_works, cluster, join, voters};
use super::net::{Net, done, put};
use crate::raft::Consensus;
use crate::raft::group::Phase;
use crate::time::Duration;

/// The applications of these nodes begin to stop.
fn signal(net: &mut Net, names: &str) {
    for name in names.chars() {
        net.with_group(name, |group, now| group.set_phase(now, Phase::Stopping));
    }
}

/// These nodes leave together. Returns how long the last one took to exit.
fn leave(net: &mut Net, names: &str) -> Duration {
    let since = net.now;
    for name in names.chars() {
        net.with_group(name, |group, now| group.leave(now));
    }
    for _ in names.chars() {
        let has_left =
            |net: &Net| (net.names().into_iter()).find(|&name| net.group(name).is_stopped());
        let name = net.until("one has left", has_left);
        net.crash(name);
    }
    net.now.since(since)
}

fn kill(net: &mut Net, names: &str) {
    names.chars().for_each(|name| net.crash(name));
}

fn assert_restarts(net: &mut Net, names: &str) {
    names.chars().for_each(|name| net.restart(name));
    names.chars().for_each(|name| assert_works(net, name));
}

#[test]
fn any_majority_restarts_after_slow_stop_of_two_servers() {
    for returning in ["ab", "ac", "bc"] {
        let mut net = cluster('a', "bc");
        signal(&mut net, "abc");
        leave(&mut net, "a");
        net.pass(90_000);
        leave(&mut net, "bc");
        assert_restarts(&mut net, returning);
    }
}

#[test]
fn much_slower_server_keeps_a_quorum() {
    let mut net = cluster('a', "bc");
    signal(&mut net, "abc");
    leave(&mut net, "ab");
    assert_works(&mut net, 'c');
}

#[test]
fn two_much_slower_servers_keep_a_third_voter() {
    let mut net = cluster('a', "bcde");
    signal(&mut net, "abcde");
    leave(&mut net, "abc");
    assert_works(&mut net, 'd');
    leave(&mut net, "de");
    assert_restarts(&mut net, "abcd");
}

#[test]
fn quorum_survives_the_kill_of_stopping_nodes() {
    let stories = [
        ("a", "d"),
        ("ab", "de"),
        ("abc", "def"),
        ("abc", "de"),
        ("x", "yz"),
    ];
    for (old, new) in stories {
        let mut net = cluster(old.chars().next().unwrap(), &old[1..]);
        join(&mut net, new);
        signal(&mut net, old);
        net.pass(11_000);
        kill(&mut net, old);
        new.chars().for_each(|name| assert_works(&mut net, name));
    }
}

#[test]
fn quorum_survives_a_rollout_that_kills_each_node_in_turn() {
    for interval in [1, 3, 5, 8] {
        for grace_period in [7, 12, 20] {
            let mut net = cluster('a', "bc");
            for second in 0..=2 * interval + grace_period {
                for (turn, (old, new)) in (0..).zip([("a", "d"), ("b", "e"), ("c", "f")]) {
                    if second == turn * interval {
                        join(&mut net, new);
                        signal(&mut net, old);
                    } else if second == turn * interval + grace_period {
                        kill(&mut net, old);
                    }
                }
                net.pass(1_000);
            }
            assert_works(&mut net, 'f');
        }
    }
}

#[test]
fn last_running_voter_outlasts_a_dead_and_a_stopping_one() {
    let mut net = cluster('a', "bc");
    net.crash('c');
    signal(&mut net, "a");
    net.pass(4_000);
    net.crash('a');
    assert_works(&mut net, 'b');
}

#[test]
fn only_node_keeps_its_quorum_if_its_successor_crashes_on_probation() {
    let mut net = cluster('a', "");
    join(&mut net, "d");
    signal(&mut net, "a");
    net.pass(8_000);
    net.crash('d');
    net.pass(5_000);
    done(net.call('a', put("last", "batch")));
}

#[test]
fn only_diskless_successor_may_crash_during_a_slow_stop() {
    let mut net = cluster('x', "");
    join(&mut net, "y");
    signal(&mut net, "x");
    net.pass(20_000);
    net.crash('y');
    join(&mut net, "y");
    assert_works(&mut net, 'x');
    leave(&mut net, "x");
    assert_works(&mut net, 'y');
}

#[test]
fn stopping_leader_leads_until_it_leaves() {
    // The last story is a scale-down to one node, for which the voters linger.
    for (old, new, seconds) in [
        ("a", "d", 1),
        ("abc", "de", 1),
        ("abc", "def", 1),
        ("abc", "d", 3),
    ] {
        let mut net = cluster('a', &old[1..]);
        join(&mut net, new);
        signal(&mut net, old);
        for _ in 0..600 {
            net.pass(100);
            assert_eq!(net.leader(), Some('a'));
        }
        done(net.call('a', put("last", "batch")));
        assert!(leave(&mut net, old) < Duration::from_secs(seconds));
        assert_works(&mut net, 'd');
    }
}

#[test]
fn leader_without_a_vote_loses_its_lease_before_the_voter_gets_one() {
    let mut net = cluster('a', "d");
    signal(&mut net, "a");
    net.pass(4_000);
    assert_eq!(voters(&net, 'a'), "d");
    net.isolate('a');
    let leads = |net: &Net, name| {
        let member = net.group(name).state.member().unwrap();
        member.engine.token(net.now).is_some()
    };
    assert!(leads(&net, 'a'));
    net.until("the voter leads", |net| leads(net, 'd').then_some(()));
    assert!(!leads(&net, 'a'));
}

#[test]
fn stopping_voter_keeps_a_vote_that_the_quorum_can_spare() {
    let mut net = cluster('a', "bcd");
    signal(&mut net, "b");
    net.pass(30_000);
    assert_eq!(voters(&net, 'a'), "abc");
}

#[test]
fn stopping_server_gives_way_to_no_starting_node() {
    let mut net = cluster('a', "");
    net.start_beside_group('d');
    net.with_group('d', |group, now| group.set_phase(now, Phase::Starting));
    signal(&mut net, "a");
    net.pass(30_000);
    assert_eq!(voters(&net, 'a'), "a");
}

#[test]
fn last_running_node_may_crash_during_the_slow_stop_of_the_others() {
    let mut net = cluster('a', "bc");
    signal(&mut net, "ab");
    net.pass(30_000);
    net.crash('c');
    done(net.call('a', put("last", "batch")));
    leave(&mut net, "ab");
    assert_restarts(&mut net, "ab");
}

#[test]
fn any_majority_restarts_if_the_last_node_stops_late() {
    let mut net = cluster('a', "bc");
    signal(&mut net, "ab");
    net.pass(5_000);
    assert_eq!(voters(&net, 'c'), "abc");
    signal(&mut net, "c");
    net.pass(2_000);
    kill(&mut net, "abc");
    assert_restarts(&mut net, "ac");
}
