//! Claim tests: each claim has one holder, which is notified when it expires.

use alloc::vec::Vec;

use super::net::{
    Net, Recorded, acquire, acquire_for, done, holder, named_voters, pid, put, release, wait_for,
};
use crate::call_id::CallId;
use crate::raft::fsm::Kind;
use crate::raft::group::{Answer, Command, Lost, Report, Row, Timing};
use crate::time::{Duration, Instant};

fn others(leader: char) -> [char; 2] {
    match leader {
        'a' => ['b', 'c'],
        'b' => ['a', 'c'],
        _ => ['a', 'b'],
    }
}

/// The claims lost by a node's processes, with the times of notification.
fn lost(net: &Net, name: char) -> Vec<(Instant, Lost)> {
    let losses = net.seen.iter().filter(|(_, member, _)| *member == name);
    losses
        .filter_map(|(at, _, output)| match output {
            Recorded::Report(Report::Lost(lost)) => Some((*at, lost.clone())),
            _ => None,
        })
        .collect()
}

fn replied_at(net: &Net, call_id: CallId) -> Option<Instant> {
    net.seen.iter().find_map(|(at, _, output)| match output {
        Recorded::Reply { call, .. } if *call == call_id => Some(*at),
        _ => None,
    })
}

#[test]
fn leaving_node_notifies_its_holders_first() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    done(net.call(a, acquire("l", "p")));
    let waiting = net.request(b, wait_for("l", "q"));
    net.with_group(a, |group, now| group.leave(now));
    done(net.until("the lock is free", |net| net.reply_to(waiting)));
    let position_of = |predicate: fn(&Recorded) -> bool| {
        net.seen.iter().position(|(_, _, output)| predicate(output))
    };
    let lost = position_of(|output| matches!(output, Recorded::Report(Report::Lost(_))))
        .expect("its holder is told");
    let freed =
        position_of(|output| matches!(output, Recorded::Report(Report::Row(Row::Freed { .. }))));
    let freed = freed.expect("it was freed");
    assert!(lost < freed);
    // The holder has an eighth of the session TTL to stop its work.
    let elapsed = net.seen[freed].0.since(net.seen[lost].0);
    let session = Timing::LAN.session.as_micros();
    assert!(elapsed.as_micros() >= session / 8, "{elapsed:?}");
    assert_eq!(self::lost(&net, a).len(), 1, "once");
}

#[test]
fn lock_is_acquired_and_released() {
    let (mut net, _) = Net::with_leader("abc");
    let token = done(net.call('a', acquire("l", "p")));
    let held = Answer::Held {
        value: Some(pid("p")),
        token,
    };
    assert_eq!(net.call('b', acquire("l", "q")), held);
    assert_eq!(
        net.call('b', release("l", token)),
        Answer::NotHeld,
        "only its holder can"
    );
    done(net.call('a', release("l", token)));
    assert_eq!(net.call('c', holder("l")), Answer::Holder(None));
    assert!(done(net.call('b', acquire("l", "q"))) > token);
    assert!(lost(&net, 'a').is_empty(), "it was given back, not lost");
}

#[test]
fn value_update_keeps_claim() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    let token = done(net.call(a, acquire("l", "p")));
    let update = |token| Command::Update {
        kind: Kind::Lock,
        name: b"l".to_vec(),
        token,
        value: pid("p, busy"),
    };
    assert_eq!(net.call(a, update(token + 1)), Answer::NotHeld);
    assert_eq!(net.call(b, update(token)), Answer::NotHeld, "it is not b's");
    assert_eq!(done(net.call(a, update(token))), token);
    let held = Answer::Held {
        value: Some(pid("p, busy")),
        token,
    };
    assert_eq!(net.call(b, acquire("l", "q")), held);
    assert!(lost(&net, a).is_empty());
    net.with_group(a, |group, now| group.exited(now, &pid("p")));
    done(net.call(b, wait_for("l", "q")));
}

#[test]
fn process_exit_releases_claims() {
    let (mut net, _) = Net::with_leader("abc");
    done(net.call('a', acquire("l", "p")));
    done(net.call('a', acquire("m", "p")));
    let retained = done(net.call('a', acquire("n", "other")));
    net.with_group('a', |group, now| group.exited(now, &pid("p")));
    done(net.call('b', wait_for("l", "q")));
    done(net.call('b', wait_for("m", "q")));
    let held = Answer::Held {
        value: Some(pid("other")),
        token: retained,
    };
    assert_eq!(net.call('b', acquire("n", "q")), held);
}

/// The state machine caches 1,024 replies per session, and rejects more concurrent commands.
#[test]
fn process_exit_releases_many_locks() {
    let (mut net, _) = Net::with_leader("abc");
    for number in 0..1_100 {
        net.request('a', acquire(&std::format!("l{number}"), "p"));
    }
    let held = |net: &Net| net.group('b').cx.copy.machine.claims().iter().count();
    net.until("it has all", |net| (held(net) == 1_100).then_some(()));
    net.with_group('a', |group, now| group.exited(now, &pid("p")));
    net.until("all are free", |net| (held(net) == 0).then_some(()));
}

#[test]
fn waiters_acquire_in_order() {
    let (mut net, _) = Net::with_leader("abc");
    let mut token = done(net.call('a', acquire("l", "p")));
    let waiting: Vec<CallId> = (0..5)
        .map(|n| {
            net.request_with_timeout(
                'b',
                wait_for("l", &std::format!("q{n}")),
                Duration::from_secs(50),
            )
        })
        .collect();
    net.pass(500);
    let mut holder = 'a';
    for (n, call) in waiting.iter().enumerate() {
        assert!(
            waiting[n..]
                .iter()
                .all(|call| net.reply_to(*call).is_none())
        );
        let released = net.call(holder, release("l", token));
        done(released);
        holder = 'b';
        token = done(net.until("the next one has it", |net| net.reply_to(*call)));
    }
}

#[test]
fn wait_timeout_reports_holder() {
    let (mut net, _) = Net::with_leader("abc");
    let token = done(net.call('a', acquire("l", "p")));
    let call = net.request_with_timeout('b', wait_for("l", "q"), Duration::from_secs(2));
    net.pass(2_100);
    let held = Answer::Held {
        value: Some(pid("p")),
        token,
    };
    assert_eq!(net.reply_to(call), Some(held));
}

/// The request was already rejected once, so the lock was definitely not granted.
#[test]
fn wait_without_quorum_reports_no_quorum() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    done(net.call(a, acquire("l", "p")));
    let call = net.request_with_timeout(b, wait_for("l", "q"), Duration::from_secs(2));
    net.pass(100);
    net.isolate(b);
    let reply = net.until("it is answered", |net| net.reply_to(call));
    assert_eq!(reply, Answer::NoLeader);
}

#[test]
fn exited_waiter_is_skipped() {
    let (mut net, _) = Net::with_leader("abc");
    let token = done(net.call('a', acquire("l", "p")));
    net.request_with_timeout('b', wait_for("l", "q"), Duration::from_secs(50));
    let next = net.request_with_timeout('b', wait_for("l", "r"), Duration::from_secs(50));
    net.pass(200);
    net.with_group('b', |group, now| group.exited(now, &pid("q")));
    done(net.call('a', release("l", token)));
    done(net.until("the next one has it", |net| net.reply_to(next)));
}

#[test]
fn session_expiry_notifies_holder_before_release() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    let token = done(net.call(a, acquire("l", "p")));
    net.pass(5_000);
    assert!(lost(&net, a).is_empty(), "a session is kept alive");
    net.isolate(a);
    let call = net.request_with_timeout(b, wait_for("l", "q"), Duration::from_secs(50));
    done(net.until("another one has it", |net| net.reply_to(call)));
    let losses = lost(&net, a);
    assert!(
        matches!(&losses[..], [(_, lost)] if lost.token == token && lost.pid == pid("p")),
        "{losses:?}"
    );
    assert!(losses[0].0 < replied_at(&net, call).unwrap());
}

#[test]
fn ttl_expiry_notifies_holder_before_release() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    let token = done(net.call(a, acquire_for("l", "p", 1_000)));
    let renew = Command::Renew {
        kind: Kind::Lock,
        name: b"l".to_vec(),
        token,
        ttl: Duration::from_secs(2),
    };
    net.pass(500);
    done(net.call(a, renew));
    let renewed = net.now;
    let call = net.request_with_timeout(b, wait_for("l", "q"), Duration::from_secs(50));
    done(net.until("another one has it", |net| net.reply_to(call)));
    let losses = lost(&net, a);
    assert!(
        matches!(&losses[..], [(_, lost)] if lost.token == token),
        "{losses:?}"
    );
    assert!(losses[0].0 < replied_at(&net, call).unwrap());
    assert!(
        losses[0].0.since(renewed) > Duration::from_millis(1_900),
        "it was prolonged"
    );
}

#[test]
fn lock_lasts_its_full_ttl() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, _] = others(leader);
    let requested_at = net.now;
    done(net.call(a, acquire_for("l", "p", 4_000)));
    let (lost_at, _) = net.until("it is over", |net| lost(net, a).pop());
    let elapsed = lost_at.since(requested_at).as_micros();
    assert!((4_000_000..4_100_000).contains(&elapsed), "{elapsed}");
}

/// The holder reconnects just as its session expires locally. The session is still open in the
/// state machine, so the holder's node releases the claim itself.
#[test]
fn holder_keeps_grace_period_after_reconnect() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    let token = done(net.call(a, acquire("l", "p")));
    let next = net.request_with_timeout(b, wait_for("l", "q"), Duration::from_secs(50));
    net.isolate(a);
    let (lost_at, _) = net.until("it is lost", |net| lost(net, a).pop());
    net.heal();
    net.pass(200);
    let renew = Command::Renew {
        kind: Kind::Lock,
        name: b"l".to_vec(),
        token,
        ttl: Duration::from_secs(1),
    };
    assert_eq!(net.call(a, renew), Answer::NotHeld);
    done(net.until("another one has it", |net| net.reply_to(next)));
    let waited = net.now.since(lost_at).as_micros();
    assert!((750_000..800_000).contains(&waited), "{waited}");
    assert_eq!(lost(&net, a).len(), 1);
}

/// The holder renews while no leader is reachable, and its session expires before the request can
/// be sent.
#[test]
fn claim_loss_rejects_pending_renewal() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, _] = others(leader);
    let token = done(net.call(a, acquire_for("l", "p", 10_000)));
    net.isolate(a);
    let renew = Command::Renew {
        kind: Kind::Lock,
        name: b"l".to_vec(),
        token,
        ttl: Duration::from_secs(10),
    };
    let call = net.request(a, renew);
    net.until("it is lost", |net| lost(net, a).pop());
    net.heal();
    let reply = net.until("it is answered", |net| net.reply_to(call));
    assert_eq!(reply, Answer::NotHeld);
}

/// The renewal is committed in time, but its node is paused before it sees that.
#[test]
fn claim_loss_rejects_renewal_in_flight() {
    for pause in (100..2_000).step_by(200) {
        let (mut net, leader) = Net::with_leader("abc");
        let [a, _] = others(leader);
        let token = done(net.call(a, acquire_for("l", "p", 1_000)));
        let renew = Command::Renew {
            kind: Kind::Lock,
            name: b"l".to_vec(),
            token,
            ttl: Duration::from_secs(10),
        };
        let call = net.request_with_timeout(a, renew, Duration::from_secs(50));
        net.pause(a);
        net.pass(pause);
        net.thaw(a);
        let reply = net.until("it is answered", |net| net.reply_to(call));
        net.pass(100);
        let expected = match pause {
            ..1_000 => (Answer::Done(token), 0),
            _ => (Answer::NotHeld, 1),
        };
        assert_eq!((reply, lost(&net, a).len()), expected, "after {pause} ms");
    }
}

/// A node is paused while it is granted a lock, and isolated as soon as it sees the grant.
fn check_late_grant_expires(mut net: Net) {
    for name in ['a', 'b', 'c'] {
        net.start(name, named_voters("abc"));
    }
    let leader = net.until("there is a leader", Net::leader);
    let [a, b] = others(leader);
    net.call(a, put("k", "a session"));
    let call = net.request(a, acquire_for("l", "p", 1_000));
    net.pause(a);
    net.pass(700);
    net.thaw(a);
    let token = done(net.until("it is granted", |net| net.reply_to(call)));
    net.isolate(a);
    let call = net.request_with_timeout(b, wait_for("l", "q"), Duration::from_secs(50));
    done(net.until("another one has it", |net| net.reply_to(call)));
    let losses = lost(&net, a);
    assert!(
        matches!(&losses[..], [(at, lost)] if lost.token == token && *at < net.now),
        "{losses:?}"
    );
}

#[test]
fn ttl_starts_at_request() {
    check_late_grant_expires(Net::new(1));
}

#[cfg(feature = "mutants")]
#[test]
fn ttl_from_arrival_mutant_is_caught() {
    let mut net = Net::new(1);
    net.mutation = Some(crate::raft::Mutation::ClaimFromArrival);
    let run = || check_late_grant_expires(net);
    assert!(std::panic::catch_unwind(run).is_err());
}

/// The holder's clock is 10% slow and all others are 10% fast, so a margin of one eighth would be
/// too small.
#[test]
fn clock_drift_preserves_mutual_exclusion() {
    let mut net = Net::new(1);
    net.rates.extend([('a', 900), ('b', 1100), ('c', 1100)]);
    for name in ['a', 'b', 'c'] {
        net.start(name, named_voters("abc"));
    }
    if net.until("there is a leader", Net::leader) == 'a' {
        done(net.call('a', Command::StepDown { to: None }));
    }
    let session = done(net.call('a', acquire("l", "p")));
    let timed = done(net.call('a', acquire_for("m", "p", 10_000)));
    net.isolate('a');
    for (name, token) in [("m", timed), ("l", session)] {
        let call = net.request_with_timeout('b', wait_for(name, "q"), Duration::from_secs(50));
        done(net.until("another one has it", |net| net.reply_to(call)));
        let losses = lost(&net, 'a');
        assert!(
            losses
                .iter()
                .any(|(at, lost)| lost.token == token && *at < net.now),
            "{name}: {losses:?}"
        );
    }
}

#[test]
fn late_grant_is_released() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    net.call(a, put("k", "a session"));
    // The command arrives, but no reply returns in time.
    net.cut.insert((leader, a));
    let call = net.request_with_timeout(a, acquire("l", "p"), Duration::from_millis(100));
    net.pass(150);
    assert_eq!(net.reply_to(call), Some(Answer::Unknown));
    net.cut.clear();
    done(net.call(b, wait_for("l", "q")));
}

/// The outage delays the grant until the claim has expired by the local clock. The lock has no
/// other holder, so a second grant gives it to the caller.
#[test]
fn lock_requested_during_outage_is_granted() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    done(net.call(a, put("k", "a session")));
    // Only messages from `a` to the leader are delivered.
    net.cut
        .extend([(leader, a), (leader, b), (a, b), (b, a), (b, leader)]);
    let call = net.request_with_timeout(a, acquire("l", "p"), Duration::from_secs(10));
    net.pass(2_500);
    net.cut.clear();
    done(net.until("it is answered", |net| net.reply_to(call)));
    assert!(lost(&net, a).is_empty());
}

#[test]
fn failover_does_not_shorten_claims() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = others(leader);
    let token = done(net.call(a, acquire("l", "p")));
    net.crash(leader);
    net.pass(10_000);
    let held = Answer::Held {
        value: Some(pid("p")),
        token,
    };
    assert_eq!(net.call(b, acquire("l", "q")), held);
    assert!(lost(&net, a).is_empty());
}

#[test]
fn idle_session_resumes_keepalives() {
    for idle in [59_000, 60_500, 62_000, 70_000] {
        let (mut net, leader) = Net::with_leader("abc");
        let [a, _] = others(leader);
        net.call(a, put("k", "v"));
        net.pass(idle);
        done(net.call(a, acquire("l", "p")));
        net.pass(10_000);
        assert!(lost(&net, a).is_empty(), "after {idle} ms");
    }
}
