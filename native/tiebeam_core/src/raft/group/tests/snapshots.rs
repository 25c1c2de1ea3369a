//! Snapshot tests: log compaction is invisible to callers.

use alloc::format;
use alloc::vec::Vec;

use super::net::{
    Net, Recorded, acquire, done, followers, get, named_voters, pid, put, release, text, wait_for,
};
use crate::raft::fsm::{Expect, WatchId};
use crate::raft::group::{Answer, Command, Read, Report, Row};

/// Writes enough data to trigger log compaction.
fn fill(net: &mut Net, name: char, keys: u32) {
    let value = "x".repeat(100_000);
    let calls: Vec<_> = (0..60)
        .map(|n| net.request(name, put(&format!("fill/{}", n % keys), &value)))
        .collect();
    for call in calls {
        done(net.until("it is written", |net| net.reply_to(call)));
    }
}

#[test]
fn compaction_bounds_disk_usage() {
    let (mut net, _) = Net::with_leader("abc");
    for _ in 0..3 {
        fill(&mut net, 'a', 4);
    }
    net.pass(1_000);
    for name in ['a', 'b', 'c'] {
        let stored = net.stored(name);
        assert!(stored.restored.snapshot.is_some(), "{name}");
        net.crash(name);
    }
    for name in ['a', 'b', 'c'] {
        net.restart(name);
    }
    let value = text(net.call('b', get("fill/3", Read::Linear))).unwrap();
    assert_eq!(value.len(), 100_000);
}

#[test]
fn write_backlog_marks_steps_long() {
    let (mut net, leader) = Net::with_leader("abc");
    let mut keys = 0;
    let mut is_large_with = |writers: u32| {
        let calls: Vec<_> = (keys..keys + writers)
            .map(|key| net.request(leader, put(&format!("{key}"), "")))
            .collect();
        keys += writers;
        let is_long = net.group(leader).is_long();
        for call in calls {
            done(net.until("it is written", |net| net.reply_to(call)));
        }
        is_long
    };
    assert!(!is_large_with(64));
    assert!(is_large_with(128));
    for _ in 0..32 {
        is_large_with(128);
    }
    assert!(is_large_with(64));
    assert!(!is_large_with(16));
    assert!(!is_large_with(0));
}

#[test]
fn pending_snapshot_marks_steps_long() {
    for (writers, bytes) in [(1, 2_000), (4, 10_000), (8, 100_000)] {
        let (mut net, leader) = Net::with_leader("abc");
        for key in 0..300 {
            done(net.call(leader, put(&format!("{key}"), "")));
        }
        let value = "x".repeat(bytes);
        let mut long = Vec::new();
        while net.stored(leader).restored.snapshot.is_none() {
            let calls: Vec<_> = (0..writers)
                .map(|_| net.request(leader, put("key", &value)))
                .collect();
            long.push(net.group(leader).is_long());
            for call in calls {
                done(net.until("it is written", |net| net.reply_to(call)));
            }
            net.pass(20);
        }
        assert_eq!(long.pop(), Some(true), "values of {bytes} bytes");
        let redundant = long.iter().filter(|&&long| long).count();
        assert!(
            redundant * 20 <= long.len(),
            "values of {bytes} bytes: {redundant} of {} steps",
            long.len()
        );
    }
}

#[test]
fn snapshot_install_reports_changes() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    for (key, value) in [("k/gone", "1"), ("k/new", "1"), ("k/same", "1")] {
        net.call(a, put(key, value));
    }
    let token = done(net.call(b, acquire("l", "p")));
    let (watch, prefix) = (WatchId(1), b"k/".to_vec());
    done(net.call(a, Command::Watch { watch, prefix }));
    net.pass(500);
    net.isolate(a);
    done(net.call(
        b,
        Command::Delete {
            key: b"k/gone".to_vec(),
            expect: Expect::Anything,
        },
    ));
    let new = done(net.call(b, put("k/new", "2")));
    done(net.call(b, release("l", token)));
    let reacquired = done(net.call(b, acquire("l", "q")));
    for _ in 0..3 {
        fill(&mut net, b, 2);
    }
    let offset = net.seen.len();
    net.heal();
    assert_eq!(
        text(net.call(a, get("k/new", Read::Linear))),
        Some("2".into())
    );
    let received: Vec<&Recorded> = net.seen[offset..]
        .iter()
        .filter(|(_, name, _)| *name == a)
        .map(|(_, _, output)| output)
        .collect();
    let watched: Vec<(&[u8], bool)> = received
        .iter()
        .filter_map(|output| match output {
            Recorded::Report(Report::Watched { key, stored, .. }) => {
                Some((&key[..], stored.is_some()))
            }
            _ => None,
        })
        .collect();
    assert_eq!(watched, [(&b"k/new"[..], true), (&b"k/gone"[..], false)]);
    let rows = |predicate: &dyn Fn(&Row) -> bool| {
        received
            .iter()
            .any(|output| matches!(output, Recorded::Report(Report::Row(row)) if predicate(row)))
    };
    assert!(rows(
        &|row| matches!(row, Row::Deleted { key } if key == b"k/gone")
    ));
    assert!(rows(
        &|row| matches!(row, Row::Put { key, stored } if key == b"k/new" && stored.revision == new)
    ));
    assert!(rows(
        &|row| matches!(row, Row::Freed { claim, .. } if claim.token == token)
    ));
    assert!(rows(
        &|row| matches!(row, Row::Claimed { claim, .. } if claim.token == reacquired && claim.value == pid("q"))
    ));
    assert!(!rows(
        &|row| matches!(row, Row::Put { key, .. } if key == b"k/same")
    ));
}

/// A watcher that tracks the highest revision seen would permanently drop any change with a lower
/// one.
#[test]
fn snapshot_changes_follow_revision_order() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    done(net.call(a, put("k/gone", "1")));
    let (watch, prefix) = (WatchId(1), b"k/".to_vec());
    done(net.call(a, Command::Watch { watch, prefix }));
    net.pass(500);
    net.isolate(a);
    let delete = Command::Delete {
        key: b"k/gone".to_vec(),
        expect: Expect::Anything,
    };
    done(net.call(b, delete));
    // The write order matches neither ascending nor descending key order.
    let revisions = ["k/m", "k/z", "k/a"].map(|key| done(net.call(b, put(key, "2"))));
    for _ in 0..3 {
        fill(&mut net, b, 2);
    }
    let offset = net.seen.len();
    net.heal();
    let last = done(net.call(b, put("k/last", "3")));
    net.pass(500);
    let watched: Vec<(&[u8], u64)> = net.seen[offset..]
        .iter()
        .filter(|(_, name, _)| *name == a)
        .filter_map(|(_, _, output)| match output {
            Recorded::Report(Report::Watched { key, revision, .. }) => Some((&key[..], *revision)),
            _ => None,
        })
        .collect();
    let [m, z, a] = revisions;
    let removed = watched[3].1;
    assert_eq!(
        watched,
        [
            (&b"k/m"[..], m),
            (b"k/z", z),
            (b"k/a", a),
            (b"k/gone", removed),
            (b"k/last", last),
        ]
    );
    assert!(a < removed && removed < last, "{watched:?}");
}

#[test]
fn snapshot_deletions_get_distinct_revisions() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    let keys = ["k/1", "k/2", "k/3"];
    let written = keys.map(|key| done(net.call(a, put(key, "1"))));
    // Watching all keys includes the put that ends the snapshot.
    let (watch, prefix) = (WatchId(1), Vec::new());
    done(net.call(a, Command::Watch { watch, prefix }));
    net.pass(500);
    net.isolate(a);
    for key in keys {
        let (key, expect) = (key.into(), Expect::Anything);
        done(net.call(b, Command::Delete { key, expect }));
    }
    for _ in 0..3 {
        fill(&mut net, b, 2);
    }
    let offset = net.seen.len();
    net.heal();
    net.pass(3000);
    let (mut seen, mut deleted) = (written[2], 0);
    for (_, node, output) in &net.seen[offset..] {
        if let Recorded::Report(Report::Watched {
            stored, revision, ..
        }) = output
            && *node == a
        {
            assert!(*revision > seen, "revision {revision} after {seen}");
            seen = *revision;
            deleted += usize::from(stored.is_none());
        }
    }
    assert_eq!(deleted, keys.len());
}

#[test]
fn late_joiner_receives_snapshot() {
    let (mut net, _) = Net::with_leader("abc");
    net.call('a', put("k", "v"));
    for _ in 0..3 {
        fill(&mut net, 'a', 2);
    }
    net.start('d', named_voters("abc"));
    assert_eq!(
        text(net.call('d', get("k", Read::Linear))),
        Some("v".into())
    );
}

#[test]
fn snapshot_completes_pending_requests() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    net.timing.session = crate::time::Duration::from_secs(3);
    let first = done(net.call(a, put("k", "0")));
    // Messages to the leader arrive, but its replies do not.
    net.cut.insert((leader, a));
    let call = net.request_with_timeout(a, put("k", "1"), crate::time::Duration::from_secs(30));
    let claim =
        net.request_with_timeout(a, acquire("l", "p"), crate::time::Duration::from_secs(30));
    net.pass(20);
    for _ in 0..2 {
        fill(&mut net, b, 2);
    }
    net.cut.clear();
    let revision = done(net.until("it is answered", |net| net.reply_to(call)));
    let token = done(net.until("it is answered", |net| net.reply_to(claim)));
    assert!(
        revision < token && token < first + 100,
        "it was done once, before the rest: {revision} {token}"
    );
    let held = net.call(b, acquire("l", "q"));
    assert_eq!(
        held,
        Answer::Held {
            value: Some(pid("p")),
            token
        }
    );
}

/// A process releases a lock, and another on the same node acquires it. The exit of the first must
/// not release it.
#[test]
fn stale_holder_exit_keeps_reassigned_lock() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    let before = done(net.call(a, acquire("l", "p")));
    net.cut.insert((leader, a));
    let released = net.request(a, release("l", before));
    let claim = net.request(a, acquire("l", "q"));
    net.pass(20);
    for _ in 0..2 {
        fill(&mut net, b, 2);
    }
    net.cut.clear();
    done(net.until("it is given back", |net| net.reply_to(released)));
    let token = done(net.until("the next one has it", |net| net.reply_to(claim)));
    net.with_group(a, |group, now| group.exited(now, &pid("p")));
    net.pass(1_000);
    let held = Answer::Held {
        value: Some(pid("q")),
        token,
    };
    assert_eq!(net.call(b, acquire("l", "r")), held);
    net.with_group(a, |group, now| group.exited(now, &pid("q")));
    done(net.call(b, wait_for("l", "r")));
}

/// The lock was held when the request reached the leader, and is free in the snapshot.
#[test]
fn waiter_acquires_lock_freed_in_snapshot() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    net.call(a, put("k", "a session"));
    net.cut.insert((leader, a));
    let token = done(net.call(b, acquire("l", "p")));
    let call =
        net.request_with_timeout(a, wait_for("l", "q"), crate::time::Duration::from_secs(30));
    net.pass(20);
    done(net.call(b, release("l", token)));
    for _ in 0..2 {
        fill(&mut net, b, 2);
    }
    net.cut.clear();
    done(net.until("it is granted", |net| net.reply_to(call)));
}
