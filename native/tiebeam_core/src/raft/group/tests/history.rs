//! Watches, reads and tokens in a Raft group that has absorbed another, or was forced.

use alloc::format;
use alloc::vec::Vec;

use super::super::{Answer, Command, Read, Report, Retention, Voters};
use super::net::{Net, Recorded, done, followers, get, put, text};
use super::ownership::{events, retain};
use super::stray::announce_yield;
use crate::raft::fsm::{Expect, Kind, WatchId};
use crate::time::Duration;

/// The tokens of the group that yields.
const STRAY_TOKEN: u64 = 1 << 50;

fn absorb_stray_node(net: &mut Net) {
    for name in net.names() {
        announce_yield(net, name, STRAY_TOKEN);
    }
}

fn watch(net: &mut Net, name: char, id: u64, prefix: &str) -> u64 {
    let (watch, prefix) = (WatchId(id), prefix.into());
    done(net.call(name, Command::Watch { watch, prefix }))
}

fn delete(key: &str) -> Command {
    Command::Delete {
        key: key.into(),
        expect: Expect::Anything,
    }
}

fn ended(net: &Net, name: char) -> Vec<u64> {
    let watch = |output: &Recorded| match output {
        Recorded::WatchEnded(watch) => Some(*watch),
        _ => None,
    };
    net.outputs(name).filter_map(watch).collect()
}

/// The key, whether it exists, and the revision of each change that a watch has reported.
fn changes(net: &Net, name: char, id: u64) -> Vec<(&str, bool, u64)> {
    let changes = net.outputs(name).filter_map(|output| match output {
        Recorded::Report(Report::Watched {
            watch,
            key,
            stored,
            revision,
        }) if watch.0 == id => Some((str::from_utf8(key).ok()?, stored.is_some(), *revision)),
        _ => None,
    });
    changes.collect()
}

/// The voters `a`, `b` and `c`, and the learner `d`.
fn group_with_learner() -> (Net, char) {
    let mut net = Net::new(1);
    for names in ["abc", "d"] {
        (names.chars()).for_each(|name| net.start(name, Voters::Expect(3)));
        net.until("all are ready", |net| {
            names.chars().all(|name| net.is_ready(name)).then_some(())
        });
    }
    let leader = net.until("there is a leader", Net::leader);
    (net, leader)
}

/// Crashes the other voters, forces a group on `survivor`, and waits for the learner to join.
fn force(net: &mut Net, survivor: char) {
    let others = "abc".chars().filter(|name| *name != survivor);
    others.for_each(|name| net.crash(name));
    net.pass(8_000);
    done(net.call(survivor, Command::ForceNewGroup));
    net.heal();
    net.pass(8_000);
    done(net.call('d', put("probe", "")));
}

#[test]
fn tokens_rise_even_if_the_stray_node_is_gone() {
    for loses_leader in [false, true] {
        let (mut net, leader) = Net::with_leader("abc");
        absorb_stray_node(&mut net);
        if loses_leader {
            net.crash(leader);
        }
        net.pass(10_000);
        let leader = net.until("there is a leader", Net::leader);
        let me = net.group(leader).state.member().unwrap();
        assert!(me.highest_tokens(&net.group(leader).cx).term > STRAY_TOKEN);
        assert!(done(net.call(leader, put("key", ""))) > STRAY_TOKEN);
    }
}

#[test]
fn watch_replies_with_a_revision_after_a_merge() {
    let (mut net, _) = Net::with_leader("abc");
    absorb_stray_node(&mut net);
    net.pass(10_000);
    for name in "abc".chars() {
        let before = done(net.call(name, put("key", "before")));
        let since = watch(&mut net, name, 1, "key");
        let after = done(net.call(name, put("key", "after")));
        assert!(STRAY_TOKEN < before && before <= since && since < after);
    }
}

#[test]
fn inherited_reads_see_earlier_writes_after_a_merge() {
    let (mut net, _) = Net::with_leader("abc");
    absorb_stray_node(&mut net);
    net.pass(10_000);
    let [name, _] = followers(net.leader().unwrap());
    retain(&mut net, name, "kept", Retention::Reacquire);
    done(net.call(name, put("key", "before")));
    net.pass(200);
    net.ephemeral.insert(name);
    net.restart_driver(name);
    let read = net.call(name, get("key", Read::AtLeast(0)));
    assert_eq!(text(read).as_deref(), Some("before"));
    done(net.call(name, put("key", "after")));
}

#[test]
fn forced_recovery_ends_only_the_watches_of_undone_keys() {
    let (mut net, leader) = group_with_learner();
    let [survivor, _] = followers(leader);
    for key in ["changed/key", "deleted/key", "kept/key"] {
        done(net.call(leader, put(key, "old")));
    }
    net.pass(200);
    let prefixes = ["changed/", "deleted/", "created/", "", "kept/", "unused/"];
    for (id, prefix) in (0..).zip(prefixes) {
        watch(&mut net, 'd', id, prefix);
        watch(&mut net, survivor, id, prefix);
    }
    net.isolate(survivor);
    done(net.call('d', put("changed/key", "lost")));
    done(net.call('d', delete("deleted/key")));
    done(net.call('d', put("created/key", "lost")));
    force(&mut net, survivor);

    assert_eq!(ended(&net, 'd'), [0, 1, 2, 3]);
    assert_eq!(ended(&net, survivor), []);
    for id in 0..3 {
        assert_eq!(changes(&net, 'd', id).len(), 1, "only the lost change");
    }
    let revision = done(net.call('d', put("kept/key", "new")));
    assert_eq!(changes(&net, 'd', 4), [("kept/key", true, revision)]);
}

#[test]
fn learner_that_was_behind_keeps_its_watches_in_a_forced_group() {
    let (mut net, leader) = group_with_learner();
    done(net.call('d', put("key/deleted", "")));
    let since = watch(&mut net, 'd', 1, "key/");
    net.partition('d', leader);
    let created = done(net.call(leader, put("key/created", "")));
    done(net.call(leader, delete("key/deleted")));
    force(&mut net, leader);

    assert_eq!(ended(&net, 'd'), []);
    let seen = changes(&net, 'd', 1);
    assert_eq!(seen[0], ("key/created", true, created));
    assert!(matches!(seen[1..], [("key/deleted", false, at)] if at > created && created > since));
}

#[test]
fn state_machine_reloads_if_a_forced_recovery_undoes_a_command() {
    let (mut net, leader) = group_with_learner();
    let [survivor, _] = followers(leader);
    let machine = "tiebeam/machine/seats/";
    done(net.call(survivor, put("tiebeam/machine/seats/c/0", "")));
    watch(&mut net, 'd', 1, machine);
    watch(&mut net, survivor, 1, machine);
    net.isolate(survivor);
    let lost = done(net.call('d', put("tiebeam/machine/seats/c/1", "")));
    force(&mut net, survivor);

    for name in [survivor, 'd'] {
        assert_eq!(ended(&net, name), []);
    }
    assert_eq!(changes(&net, survivor, 1), []);
    let mut resets = changes(&net, 'd', 1);
    resets.retain(|(key, ..)| key.ends_with("/reset"));
    assert!(matches!(resets[..], [(_, false, at)] if at > lost));
}

#[test]
fn partition_is_lost_only_if_a_forced_recovery_undoes_a_child() {
    let writes = [
        (put("tiebeam/child/new", ""), true),
        (put("tiebeam/child/old", "replaced"), true),
        (delete("tiebeam/child/old"), true),
        (put("key", ""), false),
    ];
    for (write, is_lost) in writes {
        let (mut net, leader) = group_with_learner();
        let [survivor, other] = followers(leader);
        let partition = Command::Acquire {
            kind: Kind::Singleton,
            name: b"\x83h\x03w\x04ringa\0a\0".to_vec(),
            value: [&b"\x83h\x02Xw\x03d@h"[..], &[0; 12], b"j"].concat().into(),
            ttl: None,
            pid: b"p"[..].into(),
            wait: false,
        };
        done(net.call('d', partition));
        let token = retain(&mut net, 'd', "x", Retention::Session);
        done(net.call('d', put("tiebeam/child/old", "")));
        net.pass(200);
        net.isolate(survivor);
        done(net.call('d', write));
        // The learner's lease outlasts this recovery.
        net.pass(2_000);
        net.crash(leader);
        net.crash(other);
        done(net.call(survivor, Command::ForceNewGroup));
        net.heal();
        net.pass(8_000);
        let has_lost = events(&net, 'd', "x").contains(&("lost", token));
        assert_eq!(has_lost, is_lost);
    }
}

#[test]
fn compaction_does_not_carry_over_into_a_forced_group() {
    let (mut net, leader) = group_with_learner();
    let [survivor, other] = followers(leader);
    let [batch, snapshot] = ["c/1", "snapshot"].map(|key| format!("tiebeam/machine/seats/{key}"));
    done(net.call('d', put(&batch, "command")));
    net.pass(200);
    net.crash(leader);
    net.crash(other);
    net.pass(5_000);
    let writes = [delete(&batch), put(&snapshot, ""), put("key", "")];
    let calls = writes.map(|write| net.request_with_timeout('d', write, Duration::from_secs(60)));
    force(&mut net, survivor);

    let replies = calls.map(|call| net.reply_to(call).unwrap());
    assert!(matches!(
        replies,
        [Answer::NoLeader, Answer::NoLeader, Answer::Done(_)]
    ));
    let stored = text(net.call(survivor, get(&batch, Read::Linear)));
    assert_eq!(stored.as_deref(), Some("command"));
}
