//! Bursts of linearizable reads.

use alloc::vec::Vec;

use super::net::{Net, done, followers, get, put, text};
use super::ownership::reply;
use crate::call_id::CallId;
use crate::raft::group::{Answer, Command, MAX_LIST, Read, Request};
use crate::time::Duration;

#[test]
fn burst_of_reads_is_served_on_any_member() {
    let (mut net, leader) = Net::with_leader("abc");
    done(net.call(leader, put("key", "value")));
    for name in [leader, followers(leader)[0]] {
        let calls: Vec<_> = (0..5000)
            .map(|_| net.request(name, get("key", Read::Linear)))
            .collect();
        for call in [calls[0], calls[100], calls[4999]] {
            assert_eq!(text(reply(&mut net, call)).as_deref(), Some("value"));
        }
    }
}

#[test]
fn simultaneous_reads_share_a_request() {
    let (mut net, leader) = Net::with_leader("abc");
    done(net.call(leader, put("key", "value")));
    net.with_group(followers(leader)[0], |group, now| {
        for turn in 0..3 {
            for call in 0..10 {
                let (command, timeout) = (get("key", Read::Linear), Duration::from_secs(5));
                group.asked(
                    now,
                    CallId(100 + 10 * turn + call),
                    Request { command, timeout },
                );
            }
            assert_eq!(group.ready().messages.len(), 2);
        }
    });
}

#[test]
fn reads_in_a_burst_see_every_earlier_write() {
    let (mut net, leader) = Net::with_leader("abc");
    let [name, _] = followers(leader);
    let mut calls = Vec::new();
    for round in 0..10 {
        let value = alloc::format!("{round}");
        done(net.call(leader, put("key", &value)));
        for _ in 0..100 {
            calls.push((net.request(name, get("key", Read::Linear)), value.clone()));
        }
    }
    for (call, written) in calls {
        assert!(text(reply(&mut net, call)).unwrap() >= written);
    }
}

#[test]
fn reads_recover_after_a_burst_has_timed_out() {
    let (mut net, leader) = Net::with_leader("abc");
    let [name, _] = followers(leader);
    done(net.call(leader, put("key", "value")));
    net.isolate(name);
    let calls: Vec<_> = (0..200)
        .map(|_| net.request(name, get("key", Read::Linear)))
        .collect();
    assert_eq!(reply(&mut net, calls[199]), Answer::NoLeader);
    net.heal();
    let value = text(net.call(name, get("key", Read::Linear)));
    assert_eq!(value.as_deref(), Some("value"));
}

fn list(read: Read) -> Command {
    Command::List {
        prefix: Vec::new(),
        read,
    }
}

/// A single voter whose keys fill a slice of reads with one short list.
fn with_large_keys() -> (Net, char) {
    let (mut net, leader) = Net::with_leader("a");
    let value = "x".repeat(102_000);
    for number in 0..41 {
        done(net.call(leader, put(&alloc::format!("{number}"), &value)));
    }
    (net, leader)
}

fn count_replies(net: &Net, calls: &[CallId]) -> usize {
    let replies = calls.iter().filter_map(|&call| net.reply_to(call));
    replies.count()
}

#[test]
fn burst_of_lists_is_served_in_slices_even_without_a_timeout() {
    let (mut net, name) = with_large_keys();
    let mut request = |command| net.request_with_timeout(name, command, Duration::ZERO);
    let lists: Vec<_> = (0..50).map(|_| request(list(Read::AtLeast(0)))).collect();
    let single = request(get("0", Read::AtLeast(0)));
    assert_eq!(count_replies(&net, &lists), 1);
    assert_eq!(count_replies(&net, &[single]), 1);
    for call in lists {
        let Answer::Values { rows, .. } = reply(&mut net, call) else {
            panic!("a list failed");
        };
        assert_eq!(rows.len(), 41);
    }
}

#[test]
fn reads_that_become_due_together_are_served_in_slices() {
    let (mut net, name) = with_large_keys();
    let next = done(net.call(name, put("key", "old"))) + 1;
    let lists: Vec<_> = (0..50)
        .map(|_| net.request(name, list(Read::AtLeast(next))))
        .collect();
    done(net.call(name, put("key", "new")));
    assert!(count_replies(&net, &lists) < 5);
    net.pass(100);
    assert_eq!(count_replies(&net, &lists), 50);
}

#[test]
fn long_list_is_copied_whole_in_a_step_that_is_known_to_be_long() {
    for (count, size) in [(MAX_LIST + 1, 1), (50, 100_000)] {
        let (mut net, name) = Net::with_leader("a");
        for number in 0..count {
            done(net.call(name, put(&alloc::format!("{number}"), &"x".repeat(size))));
        }
        for read in [Read::Linear, Read::Local, Read::AtLeast(0)] {
            net.pass(100);
            let long = net.request(name, list(read));
            assert!(net.reply_to(long).is_none());
            net.with_group(name, |group, _| assert!(group.is_long()));
            let prefix = b"49".to_vec();
            let short = net.request(name, Command::List { prefix, read });
            assert!(net.reply_to(short).is_some());
            let Answer::Values { rows } = reply(&mut net, long) else {
                panic!("the list failed");
            };
            assert_eq!(rows.len(), count);
        }
    }
}

#[test]
fn read_that_gets_no_slice_in_time_is_busy() {
    let (mut net, name) = with_large_keys();
    let lists: Vec<_> = (0..50)
        .map(|_| net.request_with_timeout(name, list(Read::AtLeast(0)), Duration::ZERO))
        .collect();
    // The driver stalls beyond the grace period.
    net.with_group(name, |group, now| group.wake(now));
    net.with_group(name, |group, now| group.wake(now + Duration::from_secs(5)));
    assert!(matches!(net.reply_to(lists[49]), Some(Answer::Busy { .. })));
}
