//! Tests of writes and reads from any node.

use super::net::{Net, Recorded, done, get, put, text};
use crate::call_id::CallId;
use crate::raft::fsm::{Expect, WatchId};
use crate::raft::group::{Answer, Command, Read, Report, Request, Row};
use crate::time::Duration;
use alloc::string::ToString;

#[test]
fn any_member_reads_its_writes() {
    let (mut net, _) = Net::with_leader("abc");
    for name in ['a', 'b', 'c'] {
        let revision = done(net.call(name, put("k", &name.to_string())));
        for reader in ['a', 'b', 'c'] {
            assert_eq!(
                text(net.call(reader, get("k", Read::Linear))),
                Some(name.into())
            );
            assert_eq!(
                text(net.call(reader, get("k", Read::AtLeast(revision)))),
                Some(name.into())
            );
        }
    }
    done(net.call(
        'b',
        Command::Delete {
            key: b"k".to_vec(),
            expect: Expect::Anything,
        },
    ));
    assert_eq!(text(net.call('c', get("k", Read::Linear))), None);
}

#[test]
fn table_update_precedes_reply() {
    let (mut net, leader) = Net::with_leader("abc");
    let other = if leader == 'a' { 'b' } else { 'a' };
    net.call(other, put("k", "v"));
    let row = net
        .outputs(other)
        .position(|output| matches!(output, Recorded::Report(Report::Row(Row::Put { .. }))));
    let reply = net
        .outputs(other)
        .position(|output| matches!(output, Recorded::Reply { .. }));
    assert!(row.is_some() && row < reply);
}

#[test]
fn failed_precondition_prevents_write() {
    let (mut net, _) = Net::with_leader("abc");
    let first = done(net.call('a', put("k", "1")));
    let swap = |expect| Command::Put {
        key: b"k".to_vec(),
        value: b"2"[..].into(),
        expect,
    };
    assert_eq!(
        net.call('b', swap(Expect::Revision(0))),
        Answer::Differs { revision: first }
    );
    done(net.call('b', swap(Expect::Revision(first))));
    assert_eq!(
        text(net.call('c', get("k", Read::Linear))),
        Some("2".into())
    );
}

#[test]
fn writes_require_quorum() {
    let (mut net, leader) = Net::with_leader("abc");
    let others: alloc::vec::Vec<char> = ['a', 'b', 'c']
        .into_iter()
        .filter(|name| *name != leader)
        .collect();
    net.call(others[0], put("k", "1"));
    net.isolate(others[0]);
    let call = net.request_with_timeout(others[0], put("k", "2"), Duration::from_secs(2));
    let read = net.request_with_timeout(others[0], get("k", Read::Linear), Duration::from_secs(2));
    net.pass(2_100);
    assert_eq!(net.reply_to(call), Some(Answer::NoLeader));
    assert_eq!(net.reply_to(read), Some(Answer::NoLeader));
    assert_eq!(
        text(net.call(others[0], get("k", Read::Local))),
        Some("1".into())
    );
    net.heal();
    assert_eq!(
        text(net.call(others[0], get("k", Read::Linear))),
        Some("1".into())
    );
}

#[test]
fn isolated_leader_reports_unknown_outcome() {
    let (mut net, leader) = Net::with_leader("abc");
    net.call(leader, put("k", "1"));
    net.isolate(leader);
    let call = net.request_with_timeout(leader, put("k", "2"), Duration::from_secs(2));
    net.pass(2_100);
    assert_eq!(net.reply_to(call), Some(Answer::Unknown));
    assert_ne!(net.leader(), Some(leader), "and does not say that it leads");
}

#[test]
fn write_survives_leader_crash() {
    let (mut net, leader) = Net::with_leader("abc");
    let other = if leader == 'a' { 'b' } else { 'a' };
    net.call(other, put("k", "0"));
    let call = net.request(other, put("k", "1"));
    net.crash(leader);
    done(net.until("it is written", |net| net.reply_to(call)));
    assert_eq!(
        text(net.call(other, get("k", Read::Linear))),
        Some("1".into())
    );
}

#[test]
fn watch_reports_each_change_once() {
    let (mut net, _) = Net::with_leader("abc");
    net.call('b', put("k/1", "before"));
    let watch = Command::Watch {
        watch: WatchId(7),
        prefix: b"k/".to_vec(),
    };
    done(net.call('b', watch));
    let first = done(net.call('c', put("k/1", "v")));
    net.call('c', put("other", "v"));
    let last = done(net.call(
        'a',
        Command::Delete {
            key: b"k/1".to_vec(),
            expect: Expect::Anything,
        },
    ));
    net.pass(1_000);
    let received: alloc::vec::Vec<(u64, bool)> = net
        .outputs('b')
        .filter_map(|output| match output {
            Recorded::Report(Report::Watched {
                stored, revision, ..
            }) => Some((*revision, stored.is_some())),
            _ => None,
        })
        .collect();
    assert_eq!(received, [(first, true), (last, false)]);
}

#[test]
fn concurrent_writes_apply_in_order() {
    let (mut net, leader) = Net::with_leader("abc");
    let other = if leader == 'a' { 'b' } else { 'a' };
    let calls: alloc::vec::Vec<_> = (0..2_000)
        .map(|n| net.request(other, put("k", &n.to_string())))
        .collect();
    let mut before = 0;
    for call in calls {
        let revision = done(net.until("it is written", |net| net.reply_to(call)));
        assert!(before < revision);
        before = revision;
    }
    assert_eq!(
        text(net.call(other, get("k", Read::Linear))),
        Some("1999".into())
    );
}

#[test]
fn simultaneous_writes_share_a_disk_write_and_a_message() {
    let (mut net, leader) = Net::with_leader("abc");
    done(net.call(leader, put("session", "open")));
    net.with_group(leader, |group, now| {
        for call in 100..110 {
            let (command, timeout) = (put("k", "v"), Duration::from_secs(5));
            group.asked(now, CallId(call), Request { command, timeout });
        }
        let ready = group.ready();
        let batches = ready.writes.iter().map(|disk| disk.write.entries.len());
        assert_eq!(batches.collect::<alloc::vec::Vec<_>>(), [10]);
        assert_eq!(ready.messages.len(), 2);
    });
}
