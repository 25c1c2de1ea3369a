//! Tests of leader leases and leadership transfer.

use alloc::vec::Vec;

use super::net::{Net, Recorded, acquire, done, followers, get, node, put, text, wait_for};
use crate::raft::group::{Answer, Command, Condition, Read, Report, Stopped};
use crate::time::Instant;

/// Each node's leases, as time intervals.
fn leases(net: &Net) -> Vec<(char, u64, Instant, Instant)> {
    let mut spans: Vec<(char, u64, Instant, Instant)> = Vec::new();
    for (at, name, output) in &net.seen {
        let Recorded::Report(Report::Lease { term, until }) = output else {
            continue;
        };
        let open = spans
            .iter_mut()
            .rev()
            .find(|span| span.0 == *name && span.1 == *term);
        match (open, until) {
            (Some(span), Some(until)) if span.3 >= *at => span.3 = *until,
            (Some(span), None) => span.3 = span.3.min(*at),
            (_, Some(until)) => spans.push((*name, *term, *at, *until)),
            (None, None) => {}
        }
    }
    // A lease ends at the latest when its node crashes.
    for span in &mut spans {
        let end = net
            .crashes
            .iter()
            .find(|(at, name)| *name == span.0 && *at >= span.2);
        span.3 = span.3.min(end.map_or(span.3, |&(at, _)| at));
    }
    spans
}

/// Asserts that no two nodes held a lease at the same time.
pub(super) fn assert_one_leader(net: &Net) {
    let spans = leases(net);
    for (n, a) in spans.iter().enumerate() {
        for b in &spans[n + 1..] {
            let disjoint = a.3 <= b.2 || b.3 <= a.2;
            assert!(a.0 == b.0 || disjoint, "both lead: {a:?} and {b:?}");
        }
    }
}

#[test]
fn leader_leases_never_overlap() {
    let (mut net, first) = Net::with_leader("abc");
    net.isolate(first);
    let second = net.until("another leads", |net| {
        net.leader().filter(|name| *name != first)
    });
    net.heal();
    net.pass(1_000);
    net.crash(second);
    net.until("a third one leads", |net| {
        net.leader().filter(|name| *name != second)
    });
    net.pass(1_000);
    assert_one_leader(&net);
}

#[test]
fn leader_steps_down_on_request() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    done(net.call(leader, Command::StepDown { to: Some(node(a)) }));
    net.pass(100);
    assert_eq!(net.leader(), Some(a));
    // Any member accepts the request.
    done(net.call(b, Command::StepDown { to: None }));
    net.pass(100);
    assert!(net.leader().is_some_and(|leader| leader != a));
    let unknown_node = Command::StepDown {
        to: Some(node('x')),
    };
    assert_eq!(net.call(b, unknown_node), Answer::NoMember(node('x')));
    assert_one_leader(&net);
}

#[test]
fn leaving_leader_transfers_and_releases_claims() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    net.call(a, put("k", "v"));
    done(net.call(leader, acquire("l", "p")));
    let before = net.now;
    let waiting = net.request(b, wait_for("l", "q"));
    net.with_group(leader, |group, now| group.leave(now));
    net.until("it has left", |net| {
        net.group(leader).is_stopped().then_some(())
    });
    assert!(
        net.now.since(before) < net.timing.election,
        "it is not waited for in vain"
    );
    done(net.until("the lock is free", |net| net.reply_to(waiting)));
    assert!(
        net.outputs(leader)
            .any(|output| *output == Recorded::Report(Report::Stopped(Stopped::Left)))
    );
    assert!(net.leader().is_some_and(|now| now != leader));
    assert_eq!(net.call(leader, put("k", "w")), Answer::Stopped);
    assert_eq!(text(net.call(b, get("k", Read::Linear))), Some("v".into()));
    assert_one_leader(&net);
}

#[test]
fn last_member_can_leave() {
    let (mut net, _) = Net::with_leader("a");
    done(net.call('a', acquire("l", "p")));
    net.with_group('a', |group, now| group.leave(now));
    net.until("it has left", |net| {
        net.group('a').is_stopped().then_some(())
    });
}

#[test]
fn leader_events_follow_term_order() {
    let (mut net, _) = Net::with_leader("abc");
    for _ in 0..5 {
        let Some(leader) = net.leader() else { continue };
        net.isolate(leader);
        net.pass(1_000);
        net.heal();
        net.pass(1_000);
    }
    for name in ['a', 'b', 'c'] {
        let terms: Vec<u64> = net
            .outputs(name)
            .filter_map(|output| match output {
                Recorded::Report(Report::Led(leadership)) => Some(leadership.term),
                _ => None,
            })
            .collect();
        assert!(terms.is_sorted() && terms.len() > 5, "{terms:?}");
    }
}

#[test]
fn disk_failure_stops_only_its_member() {
    let (mut net, leader) = Net::with_leader("abc");
    let other = if leader == 'a' { 'b' } else { 'a' };
    net.with_group(leader, |group, now| group.failed(now, "no space left"));
    assert!(
        net.outputs(leader)
            .any(|output| matches!(output, Recorded::Report(Report::Stopped(Stopped::Disk(_)))))
    );
    let condition = net.group(leader).condition();
    assert!(matches!(
        condition,
        Condition::Stopped(Stopped::Disk(reason)) if reason == "no space left"
    ));
    done(net.call(other, put("k", "v")));
}
