//! Tests of locks that many callers want.

use alloc::vec::Vec;
use std::format;

use super::net::{
    Net, Recorded, acquire, acquire_for, done, followers, pid, put, release, wait_for,
};
use super::spellings::{ATOM, STRING, named};
use crate::call_id::CallId;
use crate::raft::engine::entry::Index;
use crate::raft::fsm::Kind;
use crate::raft::group::client::MAX_WAITING;
use crate::raft::group::{Answer, Command};
use crate::time::{Duration, Instant};

/// A caller that takes the lock again and again.
struct Caller {
    node: char,
    lock: &'static [u8],
    hold: Duration,
    timeout: Duration,
    state: State,
    grants: usize,
    longest_wait: Duration,
    errors: Vec<Answer>,
}

#[derive(Clone, Copy)]
enum State {
    Idle,
    Waiting(CallId, Instant),
    Holding(Index, Instant),
    Releasing(CallId),
}

fn caller(node: char, hold: u64, timeout: u64) -> Caller {
    Caller {
        node,
        lock: b"l",
        hold: Duration::from_millis(hold),
        timeout: Duration::from_millis(timeout),
        state: State::Idle,
        grants: 0,
        longest_wait: Duration::ZERO,
        errors: Vec::new(),
    }
}

impl Caller {
    fn step(&mut self, net: &mut Net, name: &str, replies: &[(CallId, Answer)]) {
        let reply_to = |call| replies.iter().find(|(id, _)| *id == call);
        if let State::Waiting(call, since) = self.state {
            self.longest_wait = self.longest_wait.max(net.now.since(since));
            match reply_to(call) {
                Some(&(_, Answer::Done(token))) => {
                    self.grants += 1;
                    self.state = State::Holding(token, net.now + self.hold);
                }
                Some((_, error)) => {
                    self.errors.push(error.clone());
                    self.state = State::Idle;
                }
                None => {}
            }
        }
        self.state = match self.state {
            State::Holding(token, until) if until <= net.now => {
                State::Releasing(net.request(self.node, named(self.lock, release("l", token))))
            }
            State::Releasing(call) if reply_to(call).is_none() => self.state,
            State::Idle | State::Releasing(_) => {
                let command = named(self.lock, wait_for("l", name));
                let call = net.request_with_timeout(self.node, command, self.timeout);
                State::Waiting(call, net.now)
            }
            state => state,
        };
    }
}

/// Runs the callers for `millis`. They react to a reply at once, so no other node can slip in.
fn run(net: &mut Net, callers: &mut [Caller], millis: u64, mut each_tick: impl FnMut(&mut Net)) {
    let end = net.now + Duration::from_millis(millis);
    let mut seen = net.seen.len();
    while net.now < end {
        let reply = |(_, _, output): &(Instant, char, Recorded)| match output {
            Recorded::Reply { call, reply } => Some((*call, reply.clone())),
            _ => None,
        };
        let replies: Vec<_> = net.seen[seen..].iter().filter_map(reply).collect();
        seen = net.seen.len();
        for (number, caller) in callers.iter_mut().enumerate() {
            caller.step(net, &format!("p{number}"), &replies);
        }
        let holders = callers
            .iter()
            .filter(|it| matches!(it.state, State::Holding(..)));
        assert!(holders.count() <= 1, "the lock has one holder");
        each_tick(net);
        let (tick, outputs) = (net.now + Duration::from_millis(1), net.seen.len());
        net.until("something has happened", |net| {
            (net.seen.len() > outputs || net.now >= tick).then_some(())
        });
    }
}

/// A group whose nodes have sessions, with its leader and its followers.
fn group() -> (Net, char, [char; 2]) {
    let (mut net, leader) = Net::with_leader("abc");
    for node in net.names() {
        done(net.call(node, put("k", "a session")));
    }
    (net, leader, followers(leader))
}

#[test]
fn nodes_take_turns() {
    for hold in [0, 20, 300] {
        for slow_disk in [0, 15] {
            let (mut net, leader, [a, b]) = group();
            net.slow
                .extend([leader, b].map(|node| (node, Duration::from_millis(slow_disk))));
            let mut callers = [leader, leader, a, b].map(|node| caller(node, hold, 5_000));
            let millis = 300 + 40 * (hold + 2 * slow_disk);
            run(&mut net, &mut callers, millis, |_| {});
            for caller in &callers {
                let story = format!("{}, holding {hold} ms, disk {slow_disk} ms", caller.node);
                assert!(caller.errors.is_empty() && caller.grants > 1, "{story}");
                let bound = Duration::from_millis(100 + 12 * (hold + 4 * slow_disk));
                let waited = caller.longest_wait;
                assert!(waited < bound, "{story}: {waited}");
            }
        }
    }
}

#[test]
fn spellings_take_turns() {
    for hold in [0, 20, 300] {
        for (slow_disk, spellings) in [0, 15]
            .into_iter()
            .flat_map(|it| [(it, 0b0011), (it, 0b0101), (it, 0b0110)])
        {
            let (mut net, leader, [a, b]) = group();
            net.slow
                .extend([leader, b].map(|node| (node, Duration::from_millis(slow_disk))));
            let mut callers = [leader, leader, a, b].map(|node| caller(node, hold, 10_000));
            for (index, caller) in callers.iter_mut().enumerate() {
                caller.lock = [ATOM, STRING][spellings >> index & 1];
            }
            run(
                &mut net,
                &mut callers,
                600 + 40 * (hold + 4 * slow_disk),
                |_| {},
            );
            for caller in &callers {
                let story = format!(
                    "{}: {spellings:b}, {hold} ms, disk {slow_disk}",
                    caller.node
                );
                assert!(caller.errors.is_empty() && caller.grants > 1, "{story}");
                let bound = Duration::from_millis(200 + 12 * (hold + 8 * slow_disk));
                let waited = caller.longest_wait;
                assert!(waited < bound, "{story}: {waited}");
            }
        }
    }
}

#[test]
fn node_yields_once_to_a_waiter_that_is_gone() {
    let (mut net, leader, [a, _]) = group();
    let mut token = done(net.call(leader, acquire("l", "p")));
    net.request(a, wait_for("l", "q"));
    net.pass(10);
    net.with_group(a, |group, now| group.exited(now, &pid("q")));
    for limit in [55, 5, 5] {
        done(net.call(leader, release("l", token)));
        let since = net.now;
        token = done(net.call(leader, wait_for("l", "p")));
        assert!(net.now.since(since) <= Duration::from_millis(limit));
    }
}

#[test]
fn caller_that_cannot_wait_does_not_yield() {
    for request in [acquire("l", "p"), wait_for("l", "p")] {
        let (mut net, leader, [a, _]) = group();
        let token = done(net.call(leader, acquire("l", "p")));
        assert!(matches!(
            net.call(a, acquire("l", "q")),
            Answer::Held { .. }
        ));
        done(net.call(leader, release("l", token)));
        let call = net.request_with_timeout(leader, request, Duration::from_millis(20));
        done(net.until("it is answered", |net| net.reply_to(call)));
    }
}

#[test]
fn queue_with_a_short_timeout_does_not_yield() {
    for arrives_during_yield in [false, true] {
        let (mut net, leader, [a, _]) = group();
        let token = done(net.call(leader, acquire("l", "p")));
        net.call(a, acquire("l", "tries once"));
        let wait = |net: &mut Net, name, millis| {
            net.request_with_timeout(leader, wait_for("l", name), Duration::from_millis(millis))
        };
        let first = wait(&mut net, "q", if arrives_during_yield { 5_000 } else { 40 });
        net.pass(5);
        done(net.call(leader, release("l", token)));
        if arrives_during_yield {
            wait(&mut net, "r", 40);
        }
        net.pass(20);
        assert!(matches!(net.reply_to(first), Some(Answer::Done(_))));
    }
}

#[test]
fn rival_that_asks_while_it_holds_the_lock_has_had_its_turn() {
    let (mut net, leader, [a, _]) = group();
    let token = done(net.call(leader, acquire("l", "p")));
    let rival = net.request(a, wait_for("l", "first worker"));
    net.pass(10);
    done(net.call(leader, release("l", token)));
    let own = net.request(leader, wait_for("l", "p"));
    let token = done(net.until("the rival has the lock", |net| net.reply_to(rival)));
    net.request(a, wait_for("l", "second worker"));
    net.pass(10);
    done(net.call(a, release("l", token)));
    net.pass(20);
    assert!(matches!(net.reply_to(own), Some(Answer::Done(_))));
}

#[test]
fn polling_node_costs_a_batch_little() {
    let grants = |interval: u64| {
        let (mut net, leader, [a, _]) = group();
        let mut batch = [caller(leader, 0, 5_000)];
        let mut next = net.now + Duration::from_millis(interval);
        run(&mut net, &mut batch, 1_500, |net| {
            if net.now >= next {
                next = net.now + Duration::from_millis(interval);
                net.request(a, acquire("l", "q"));
            }
            if net.group(a).client.holds_claims() {
                net.with_group(a, |group, now| group.exited(now, &pid("q")));
            }
        });
        batch[0].grants
    };
    let alone = grants(10_000);
    for interval in [30, 100] {
        let polled = grants(interval);
        assert!(polled > alone * 3 / 4, "{polled} of {alone}");
    }
}

#[test]
fn waiters_that_time_out_on_a_healthy_group_get_held() {
    for (hold, timeout) in [(2_000, 200), (5, 7), (0, 3)] {
        let (mut net, leader, [a, b]) = group();
        let nodes = [leader, a, b].repeat(5).into_iter();
        let mut callers: Vec<_> = nodes.map(|node| caller(node, hold, timeout)).collect();
        run(&mut net, &mut callers, 30 * timeout, |_| {});
        let errors: Vec<_> = callers.iter().flat_map(|caller| &caller.errors).collect();
        assert!(errors.len() > 10);
        for error in errors {
            assert!(matches!(error, Answer::Held { .. }), "{error:?}");
        }
    }
}

#[test]
fn waiters_for_a_free_lock_learn_of_real_trouble() {
    let faults: [fn(&mut Net, char, [char; 2]); 4] = [
        |net, leader, _| net.isolate(leader),
        |net, leader, _| net.pause(leader),
        |net, _, others| others.into_iter().for_each(|node| net.pause(node)),
        |net, _, _| {
            let stalled = |node| (node, Duration::from_secs(100));
            net.slow.extend(['a', 'b', 'c'].map(stalled));
        },
    ];
    let faults = faults.into_iter().enumerate();
    for ((number, fault), millis) in faults.flat_map(|fault| [(fault, 200), (fault, 1_000)]) {
        let (mut net, leader, others) = group();
        let node = if number == 1 { others[0] } else { leader };
        if number == 1 {
            net.pause(others[1]);
        }
        fault(&mut net, leader, others);
        let timeout = Duration::from_millis(millis);
        let calls =
            ["p", "q", "r"].map(|pid| net.request_with_timeout(node, wait_for("l", pid), timeout));
        for call in calls {
            let reply = net.until("it is answered", |net| net.reply_to(call));
            let is_trouble = matches!(reply, Answer::Unknown | Answer::NoLeader);
            assert!(is_trouble, "fault {number}, {millis} ms: {reply:?}");
        }
    }
}

#[test]
fn holder_renews_and_releases_behind_a_full_queue() {
    let (mut net, leader, _) = group();
    let token = done(net.call(leader, acquire_for("l", "p", 10_000)));
    let first = net.next_call();
    for _ in 0..2 * MAX_WAITING {
        net.request(leader, wait_for("l", "q"));
    }
    let refused = net.call(leader, wait_for("l", "q"));
    assert_eq!(refused, Answer::Busy { limit: MAX_WAITING });
    let renew = Command::Renew {
        kind: Kind::Lock,
        name: b"l".to_vec(),
        token,
        ttl: Duration::from_secs(20),
    };
    done(net.call(leader, renew));
    assert_eq!(net.call(leader, release("l", token + 1)), Answer::NotHeld);
    done(net.call(leader, release("l", token)));
    done(net.until("the next one has it", |net| net.reply_to(first)));
}

#[test]
fn ttl_is_granted_or_refused() {
    let (mut net, leader, _) = group();
    for ttl in [500, 64_800_000] {
        let token = done(net.call(leader, acquire_for("l", "p", ttl)));
        done(net.call(leader, release("l", token)));
    }
    let token = done(net.call(leader, acquire_for("held", "p", 60_000)));
    for ttl in [0, 499, 64_800_001, 86_400_000, u64::MAX] {
        let renew = Command::Renew {
            kind: Kind::Lock,
            name: b"held".to_vec(),
            token,
            ttl: Duration::from_millis(ttl),
        };
        for command in [acquire_for("l", "p", ttl), renew] {
            assert!(
                matches!(net.call(leader, command), Answer::Refused(_)),
                "{ttl}"
            );
        }
    }
    done(net.call(leader, release("held", token)));
}
