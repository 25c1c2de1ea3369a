//! Locks and names that are spelt with an atom on one node, and with a string on another.

use alloc::vec::Vec;

use super::names::of_name;
use super::net::{Net, Recorded, acquire, done, followers, holder, pid, release, wait_for};
use super::ownership::{expire, heal, reply, submit};
use crate::raft::group::{Answer, Command, Report, RequestOptions, Retention, Row};
use crate::time::Duration;

pub(super) const ATOM: &[u8] = b"\x83w\x01l";
pub(super) const STRING: &[u8] = b"\x83m\0\0\0\x01l";

pub(super) fn named(spelling: &[u8], mut command: Command) -> Command {
    if let Command::Acquire { name, .. }
    | Command::Release { name, .. }
    | Command::Holder { name, .. } = &mut command
    {
        *name = spelling.to_vec();
    }
    command
}

fn take(spelling: &[u8], process: &str) -> Command {
    named(spelling, acquire("", process))
}

fn held_by(process: &str, token: u64) -> Answer {
    let value = Some(pid(process));
    Answer::Held { value, token }
}

#[test]
fn second_spelling_finds_the_claim_held() {
    for of_kind in [|lock| lock, of_name] {
        for (first, second) in [(ATOM, STRING), (STRING, ATOM)] {
            let (mut net, _) = Net::with_leader("abc");
            let token = done(net.call('a', of_kind(take(first, "p"))));
            net.pass(200);
            for node in ['a', 'b'] {
                assert_eq!(
                    net.call(node, of_kind(take(second, "q"))),
                    held_by("p", token)
                );
            }
            let found = net.call('c', of_kind(named(second, holder(""))));
            assert!(matches!(found, Answer::Holder(Some(it)) if it.name == first));
            let shows_second = |seen: &Recorded| matches!(seen, Recorded::Report(Report::Row(Row::Claimed { name, .. })) if name == second);
            assert!(!net.outputs('c').any(shows_second));

            done(net.call('a', of_kind(named(first, release("", token)))));
            assert!(done(net.call('b', of_kind(take(second, "q")))) > token);
        }
    }
}

#[test]
fn one_of_two_simultaneous_requests_wins() {
    let (mut net, leader) = Net::with_leader("abc");
    let [a, b] = followers(leader);
    let calls = [(a, ATOM), (b, STRING)].map(|(node, name)| net.request(node, take(name, "p")));
    let mut replies = calls.map(|call| reply(&mut net, call));
    replies.sort_by_key(|reply| matches!(reply, Answer::Held { .. }));
    let [granted, refused] = replies;
    let token = done(granted);
    assert_eq!(refused, held_by("p", token));
    net.pass(200);
    for name in [ATOM, STRING] {
        let found = net.call(leader, named(name, holder("")));
        assert!(matches!(found, Answer::Holder(Some(it)) if it.token == token));
    }
}

#[test]
fn waiter_asks_once_for_each_holder() {
    let (mut net, leader) = Net::with_leader("abc");
    let token = done(net.call(leader, take(ATOM, "p")));
    let [a, b] = followers(leader);
    let calls = [a, b].map(|node| {
        let command = named(STRING, wait_for("", "q"));
        net.request_with_timeout(node, command, Duration::from_secs(2))
    });
    let replies = calls.map(|call| reply(&mut net, call));
    assert_eq!(replies, [held_by("p", token), held_by("p", token)]);
    let is_grant =
        |seen: &&Recorded| matches!(seen, Recorded::Report(Report::Row(Row::Claimed { .. })));
    assert!(net.outputs(leader).filter(is_grant).count() <= 3);
}

#[test]
fn process_may_register_both_spellings_but_not_lock_them() {
    let (mut net, _) = Net::with_leader("abc");
    let token = done(net.call('a', take(ATOM, "p")));
    assert_eq!(net.call('a', take(STRING, "p")), held_by("p", token));
    for name in [ATOM, STRING] {
        done(net.call('a', of_name(take(name, "p"))));
    }
}

#[test]
fn retained_claim_is_lost_after_an_owner_of_another_spelling() {
    for has_other_owner in [false, true] {
        let (mut net, leader) = Net::with_leader("abc");
        let [node, _] = followers(leader);
        let options = RequestOptions::default().retained(Retention::Reacquire);
        let call = submit(&mut net, node, take(ATOM, "p"), options);
        done(reply(&mut net, call));
        expire(&mut net, node);
        if has_other_owner {
            let token = done(net.call(leader, take(STRING, "q")));
            done(net.call(leader, named(STRING, release("", token))));
        }
        heal(&mut net);
        let is_loss = |seen: &&Recorded| matches!(seen, Recorded::Report(Report::Lost(_)));
        let losses: Vec<_> = net.outputs(node).filter(is_loss).collect();
        assert_eq!(losses.len(), usize::from(has_other_owner));
        let found = net.call(leader, named(ATOM, holder("")));
        assert_eq!(found == Answer::Holder(None), has_other_owner);
    }
}
