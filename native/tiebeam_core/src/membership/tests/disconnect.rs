//! Tests of lost connections.

use super::node::*;
use super::*;
use crate::membership::message::{Body, Claim};
use crate::{Event, Status, Task};

const OTHERS: [&str; 4] = ["b@h", "c@h", "d@h", "e@h"];

/// The nodes and creations for which host checks were requested.
fn host_checks(ready: &Ready) -> Vec<(String, u32)> {
    let checks = ready.tasks.iter().filter_map(|task| match task {
        Task::AskHost { node, creation, .. } => Some((node.as_str().into(), *creation)),
        _ => None,
    });
    checks.collect()
}

fn host_refused(node: &str, creation: u32) -> Event {
    let node = name(node);
    Event::Gone { node, creation }
}

#[test]
fn refused_connection_declares_member_dead() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    let lost = a.disconnected("b@h");
    assert_eq!(host_checks(&lost), [("b@h".into(), 1)]);
    assert_eq!(notices(&lost), [] as [&str; 0]);
    assert_eq!(notices(&a.step(host_refused("b@h", 1))), ["down b@h#1"]);
    let reported = sent(&a.live_until(400, &OTHERS[1..]));
    let updates = reported
        .into_iter()
        .flat_map(|(_, message)| message.updates);
    assert!(
        updates
            .into_iter()
            .any(|update| update.node == name("b@h") && update.claim == Claim::Dead)
    );
}

#[test]
fn false_death_is_refuted() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.disconnected("b@h");
    a.step(host_refused("b@h", 1));
    assert_eq!(a.status("b@h"), Some((0, Status::Dead)));
    let alive = gossip([update("b@h", 1, 1, Claim::Alive)]);
    assert_eq!(notices(&a.received("c@h", alive)), ["up b@h#1"]);
}

#[test]
fn stale_connection_refusal_is_ignored() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.disconnected("b@h");
    a.connected("b@h");
    assert_eq!(notices(&a.step(host_refused("b@h", 1))), [] as [&str; 0]);

    a.disconnected("c@h");
    let restarted = gossip([update("c@h", 2, 1, Claim::Alive)]);
    assert_eq!(
        notices(&a.received("d@h", restarted)),
        ["down c@h#1", "up c@h#2"]
    );
    assert_eq!(notices(&a.step(host_refused("c@h", 1))), [] as [&str; 0]);
}

#[test]
fn disconnect_affects_only_its_instance() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.disconnected("b@h");
    a.connected("b@h");
    // The briefly connected node may have had a duplicate name.
    assert_eq!(host_checks(&a.disconnected("b@h")), []);
}

#[test]
fn reachable_host_triggers_redial() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.disconnected("b@h");
    a.live_until(600_000, &OTHERS[1..]);
    assert_eq!(a.status("b@h"), Some((0, Status::Dead)));
    let hellos = bodies(&a.step(Event::Reachable { node: name("b@h") }), "b@h");
    assert!(matches!(&hellos[..], [Body::Hello(_)]), "{hellos:?}");
}

#[test]
fn only_first_host_check_lingers() {
    let lingers = |ready: Ready| -> Vec<u64> {
        let lingers = ready.tasks.iter().filter_map(|task| match task {
            Task::AskHost { linger, .. } => Some(linger.as_micros() / 1_000),
            _ => None,
        });
        lingers.collect()
    };
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    assert_eq!(lingers(a.disconnected("b@h")), [500]);
    a.step(Event::Silent { node: name("b@h") });
    assert_eq!(lingers(a.live_until(a.now + 1_000, &OTHERS[1..])), [20]);
}

#[test]
fn silent_host_checks_back_off() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    let mut lost = a.disconnected("b@h");
    let mut times = Vec::new();
    while a.now < 3_000_000 {
        if host_checks(&lost) == [("b@h".into(), 1)] {
            times.push(a.now);
            a.live_until(a.now + 1_000, &OTHERS[1..]);
            lost = a.step(Event::Silent { node: name("b@h") });
        } else {
            lost = a.live_until(a.now + 100, &OTHERS[1..]);
        }
    }
    let delays: Vec<u64> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!((1_500..=1_600).contains(&delays[0]), "{delays:?}");
    assert!(delays.is_sorted(), "{delays:?}");
    assert!(
        (31_000..=31_100).contains(&delays[delays.len() - 1]),
        "{delays:?}"
    );

    a.connected("b@h");
    assert_eq!(
        host_checks(&a.step(Event::Silent { node: name("b@h") })),
        []
    );
    assert_eq!(host_checks(&a.live_until(a.now + 60_000, &OTHERS)), []);
}

#[test]
fn immediate_host_reply_triggers_no_dial() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.disconnected("b@h");
    a.now += 10;
    assert_eq!(sent(&a.step(Event::Reachable { node: name("b@h") })), []);
}

#[test]
fn departed_member_gets_no_host_check() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.received("b@h", message_of(1, 0, Body::Leave));
    assert_eq!(host_checks(&a.disconnected("b@h")), []);
    assert_eq!(notices(&a.step(host_refused("b@h", 1))), [] as [&str; 0]);
}

/// Two nodes with the same name replace each other's connections. The first redial is immediate,
/// and later ones back off.
#[test]
fn flapping_connection_redials_with_backoff() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.now = 60_000;
    a.step(Event::Woke);
    let mut dials = Vec::new();
    while a.now < 180_000 {
        let mut ready = a.disconnected("b@h");
        let lost = a.now;
        while bodies(&ready, "b@h").is_empty() {
            a.now += 10;
            ready = a.live_until(a.now, &OTHERS[1..]);
        }
        dials.push(a.now - lost);
        a.connected("b@h");
        // The node refutes any suspicion raised meanwhile.
        let (incarnation, _) = a.status("b@h").unwrap();
        a.received("b@h", hello("b@h", 1, incarnation + 1));
        a.now += 10;
    }
    assert_eq!(dials[0], 0, "{dials:?}");
    assert!(dials.len() < 16, "{dials:?}");
    assert!(dials[7..].iter().all(|delay| *delay >= 15_000), "{dials:?}");

    // A stable connection resets the backoff.
    a.live_until(a.now + 600_000, &OTHERS);
    let lost = a.disconnected("b@h");
    assert!(
        !bodies(&lost, "b@h").is_empty(),
        "{lost:?} {:?}",
        a.statuses()
    );
}
