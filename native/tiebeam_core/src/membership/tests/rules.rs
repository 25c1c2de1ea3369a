//! Single-node tests of the SWIM and Lifeguard rules.

use alloc::sync::Arc;
use std::collections::BTreeMap;
use std::vec;

use super::node::*;
use super::verdicts::connect_plain;
use super::*;
use crate::membership::message::{
    BUCKETS, Body, Claim, MAX_DATAGRAM_BYTES, Message, Metadata, Update,
};
use crate::{Answer, CallId, Command, Event, Status};

const OTHERS: [&str; 4] = ["b@h", "c@h", "d@h", "e@h"];

fn pings(ready: &Ready) -> Vec<(String, u64)> {
    let number = |(to, message): (String, Message)| match message.body {
        Body::Ping { number } => Some((to, number)),
        _ => None,
    };
    sent(ready).into_iter().filter_map(number).collect()
}

/// Sleeps until the next periodic ping. Returns its target and its number.
fn next_ping(node: &mut Node) -> (String, u64) {
    loop {
        let next = node.now + 1;
        if let Some(ping) = pings(&node.sleep_until(next)).pop() {
            return ping;
        }
    }
}

fn ack(creation: u32, incarnation: u64, number: u64) -> Message {
    let body = Body::Ack {
        number,
        creation,
        incarnation,
    };
    message_of(creation, incarnation, body)
}

/// SWIM, section 4.3: a member is probed once per round, so within 2n - 1 periods.
#[test]
fn every_member_is_probed_once_per_round() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    let rounds = pings(&a.live_until(21_000, &OTHERS));
    assert!(rounds.len() >= 16);
    for round in rounds[..16].chunks(4) {
        let mut targets: Vec<&str> = round.iter().map(|(to, _)| &**to).collect();
        targets.sort_unstable();
        assert_eq!(targets, OTHERS, "{rounds:?}");
    }
}

/// SWIM, section 3.1: a direct probe, then indirect probes, then a suspicion.
#[test]
fn indirect_probes_precede_suspicion() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    let (target, number) = next_ping(&mut a);
    let start = a.now;
    let quiet = a.sleep_until(start + 499);
    assert!(
        sent(&quiet)
            .iter()
            .all(|(_, message)| !matches!(message.body, Body::PingReq { .. }))
    );
    let requested = a.sleep_until(start + 501);
    let node = name(&target);
    let request = Body::PingReq { number, node };
    let helpers: Vec<String> = sent(&requested)
        .into_iter()
        .filter(|(_, message)| message.body == request)
        .map(|(to, _)| to)
        .collect();
    assert_eq!(helpers.len(), 3, "k = 3: {requested:?}");
    assert!(!helpers.contains(&target));
    let timed_out = a.sleep_until(start + 1_001);
    assert_eq!(notices(&timed_out), [std::format!("suspect {target}#1")]);
    assert_eq!(a.cluster.view().metrics().suspicions, 1);
}

#[test]
fn stale_ack_does_not_complete_probe() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let (_, first) = next_ping(&mut a);
    a.received("b@h", ack(1, 0, first));
    let (_, second) = next_ping(&mut a);
    assert_ne!(first, second);
    a.received("b@h", ack(1, 0, first));
    let until = a.now + 1_001;
    assert_eq!(notices(&a.sleep_until(until)), ["suspect b@h#1"]);
}

#[test]
fn ack_from_other_instance_is_ignored() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    let (target, number) = next_ping(&mut a);
    let helper = OTHERS.into_iter().find(|other| *other != target).unwrap();
    let start = a.now;
    a.sleep_until(start + 501);
    let foreign = Body::Ack {
        number,
        creation: 2,
        incarnation: 0,
    };
    a.received(helper, message_of(1, 0, foreign));
    assert_eq!(
        notices(&a.sleep_until(start + 1_001)),
        [std::format!("suspect {target}#1")]
    );
}

/// Lifeguard, section 3.1: a helper sends a nack at 80% of the timeout, and still forwards a late
/// ack.
#[test]
fn relay_nacks_then_forwards_late_ack() {
    let mut a = Node::with_members(config("a@h"), &["b@h", "c@h"]);
    let node = name("c@h");
    let requested = a.received("b@h", message_of(1, 0, Body::PingReq { number: 77, node }));
    let [(_, number)] = pings(&requested)[..] else {
        panic!("{requested:?}")
    };
    let nacks = |ready: &Ready| {
        let nack = Body::Nack { number: 77 };
        bodies(ready, "b@h")
            .iter()
            .filter(|body| **body == nack)
            .count()
    };
    assert_eq!(nacks(&a.sleep_until(399)), 0);
    assert_eq!(nacks(&a.sleep_until(400)), 1);
    let late = a.received("c@h", ack(1, 3, number));
    let reply = Body::Ack {
        number: 77,
        creation: 1,
        incarnation: 3,
    };
    assert_eq!(bodies(&late, "b@h"), [reply]);
    assert_eq!(
        bodies(&a.received("c@h", ack(1, 3, number)), "b@h"),
        [],
        "once"
    );
}

#[test]
fn non_member_update_triggers_no_dial() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let node = name("x@h");
    let requested = a.received("b@h", message_of(1, 0, Body::PingReq { number: 1, node }));
    assert_eq!(sent(&requested), []);
}

/// Lifeguard, section 3.1: only missing nacks count against local health.
#[test]
fn missing_nacks_lower_local_health() {
    for (nacks, multiplier) in [(true, 1), (false, 4)] {
        let mut a = Node::with_members(config("a@h"), &OTHERS);
        let (target, number) = next_ping(&mut a);
        let start = a.now;
        a.sleep_until(start + 501);
        for helper in OTHERS.into_iter().filter(|other| nacks && *other != target) {
            a.received(helper, message_of(1, 0, Body::Nack { number }));
        }
        a.sleep_until(start + 1_001);
        assert_eq!(
            a.cluster.view().health().multiplier,
            multiplier,
            "nacks: {nacks}"
        );
    }
}

/// The survivor of two nodes must not report itself as overloaded.
#[test]
fn only_peer_lowers_local_health_once() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let start = a.now;
    a.sleep_until(start + 60_000);
    assert!(a.cluster.view().metrics().probes_failed > 4);
    assert_eq!(a.cluster.view().health().multiplier, 2);
}

/// Lifeguard, section 3.1: the period and the timeout scale with the multiplier, and each ack
/// lowers it.
#[test]
fn poor_local_health_extends_timeouts_temporarily() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    next_ping(&mut a);
    let start = a.now;
    a.sleep_until(start + 1_001);
    assert_eq!(a.cluster.view().health().multiplier, 4);
    let times: Vec<u64> = (0..3)
        .map(|_| {
            next_ping(&mut a);
            a.now
        })
        .collect();
    assert!(times[1] - times[0] >= 4_000, "{times:?}");
    let now = a.now;
    a.live_until(now + 60_000, &OTHERS);
    assert_eq!(a.cluster.view().health().multiplier, 1);
}

/// SWIM, section 4.2: a node refutes a wrong update about itself with a higher incarnation.
#[test]
fn node_refutes_own_suspicion() {
    for claim in [suspect("c@h"), Claim::Dead, Claim::Left] {
        let mut a = Node::with_members(config("a@h"), &OTHERS);
        let ready = a.received("b@h", gossip([update("a@h", 1, 4, claim.clone())]));
        assert_eq!(notices(&ready), ["refreshed a@h#1"], "{claim:?}");
        assert_eq!(a.cluster.view().me().incarnation, 5);
        let reported = a.live_until(400, &OTHERS);
        let alive = sent(&reported)
            .into_iter()
            .flat_map(|(_, message)| message.updates);
        assert!(
            alive
                .into_iter()
                .any(|update| update.incarnation == 5 && update.claim == Claim::Alive)
        );
    }
    let mut a = Node::with_members(
        Config {
            incarnation: 5,
            ..config("a@h")
        },
        &OTHERS,
    );
    let old = a.received("b@h", gossip([update("a@h", 1, 4, Claim::Dead)]));
    assert_eq!(
        notices(&old),
        [] as [&str; 0],
        "an old update is outdone already"
    );
}

/// Any message refutes a suspicion of its sender, because it carries the sender's incarnation.
#[test]
fn any_message_header_refutes_suspicion() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.received("b@h", gossip([update("c@h", 1, 0, suspect("b@h"))]));
    assert_eq!(a.status("c@h"), Some((0, Status::Suspect)));
    let ready = a.received("c@h", message_of(1, 1, Body::Nack { number: 0 }));
    assert_eq!(notices(&ready), ["recovered c@h#1"]);
    assert_eq!(a.status("c@h"), Some((1, Status::Alive)));
}

/// As in memberlist, and unlike in the paper, a death at an older incarnation is ignored, and a
/// dead member may refute.
#[test]
fn death_yields_to_newer_incarnation() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.received("c@h", hello("c@h", 1, 3));
    assert_eq!(
        notices(&a.received("b@h", gossip([update("c@h", 1, 2, Claim::Dead)]))),
        [] as [&str; 0]
    );

    a.disconnected("c@h");
    let died = a.received("b@h", gossip([update("c@h", 1, 3, Claim::Dead)]));
    assert_eq!(notices(&died), ["down c@h#1"]);
    let recovered = a.received("b@h", gossip([update("c@h", 1, 4, Claim::Alive)]));
    assert_eq!(notices(&recovered), ["up c@h#1"]);
}

/// A refuted suspicion must not act at its old deadline, as it did in foca up to 2.0.
#[test]
fn refutation_cancels_suspicion_deadline() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.received("b@h", gossip([update("c@h", 1, 0, suspect("b@h"))]));
    a.received("b@h", gossip([update("c@h", 1, 1, Claim::Alive)]));
    let later = a.live_until(60_000, &OTHERS);
    assert_eq!(notices(&later), [] as [&str; 0]);
    assert_eq!(a.status("c@h"), Some((1, Status::Alive)));
}

/// Lifeguard, section 3.3, but in every message and in both directions.
#[test]
fn suspect_is_notified_on_every_exchange() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.received("b@h", gossip([update("c@h", 1, 0, suspect("b@h"))]));
    let count_updates = |ready: &Ready| -> usize {
        let to_c = sent(ready).into_iter().filter(|(to, _)| to == "c@h");
        to_c.flat_map(|(_, message)| message.updates)
            .filter(|update| update.node == name("c@h") && update.claim == suspect("b@h"))
            .count()
    };
    let reply = a.received("c@h", message_of(1, 0, Body::Ping { number: 1 }));
    assert_eq!(count_updates(&reply), 1, "in the ack: {reply:?}");
    let nack = || message_of(1, 0, Body::Nack { number: 0 });
    assert_eq!(count_updates(&a.received("c@h", nack())), 1, "unasked");
    assert_eq!(
        count_updates(&a.received("c@h", nack())),
        0,
        "once per round of gossip"
    );
    a.sleep_until(200);
    assert_eq!(count_updates(&a.received("c@h", nack())), 1);
}

/// Most messages to the suspect may be lost.
#[test]
fn sole_suspect_is_notified_each_gossip_round() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    while a.status("b@h") == Some((0, Status::Alive)) {
        a.sleep_until(a.now + 100);
    }
    let rounds = a.sleep_until(a.now + 1_000);
    let reported = sent(&rounds).into_iter().filter(|(_, message)| {
        message
            .updates
            .contains(&update("b@h", 1, 0, suspect("a@h")))
    });
    assert!(reported.count() >= 5, "{rounds:?}");
}

/// A node sends one last ping before its own timer declares a member dead.
#[test]
fn suspect_is_contacted_before_verdict() {
    let others = ["b@h", "d@h", "e@h"];
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.received("b@h", gossip([update("c@h", 1, 0, suspect("b@h"))]));
    a.disconnected("c@h");
    for reporter in others {
        a.received("b@h", gossip([update("c@h", 1, 0, suspect(reporter))]));
    }
    let mut calls = vec![];
    let death = loop {
        let next = a.now + 1;
        let ready = a.live_until(next, &others);
        calls.extend(
            pings(&ready)
                .into_iter()
                .filter(|(to, _)| to == "c@h")
                .map(|_| next),
        );
        if notices(&ready).contains(&"down c@h#1".into()) {
            break next;
        }
        assert!(next < 10_000);
    };
    assert!((4_000..4_010).contains(&death), "{death}");
    for before in [1_500, 800] {
        let near = |at: &&u64| death - **at <= before && death - **at + 5 >= before;
        assert!(
            calls.iter().any(|at| near(&at)),
            "{before} ms before {death}: {calls:?}"
        );
    }
}

/// A late timer is evidence that this node stalled.
#[test]
fn stall_defers_verdicts_until_inbox_is_drained() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    a.received("b@h", gossip([update("c@h", 1, 0, suspect("b@h"))]));
    next_ping(&mut a);
    a.now += 60_000;
    let woke = a.step(Event::Woke);
    assert!(notices(&woke).contains(&"stalled".into()));
    assert!(
        !notices(&woke)
            .iter()
            .any(|notice| notice.starts_with("down") || notice.starts_with("suspect"))
    );
    assert_eq!(a.cluster.view().health().stalls, 1);
    assert_eq!(a.cluster.view().health().multiplier, 3);
    let waited = a.received("b@h", gossip([update("c@h", 1, 1, Claim::Alive)]));
    assert_eq!(notices(&waited), ["recovered c@h#1"]);
}

/// Without peers to ack probes, time without a stall must restore local health.
#[test]
fn lone_node_recovers_local_health() {
    let mut a = Node::new(config("a@h"));
    for _ in 0..2 {
        a.now += 60_000;
        a.step(Event::Woke);
    }
    assert_eq!(a.cluster.view().health().multiplier, 5);
    a.sleep_until(a.now + 60_000);
    assert_eq!(a.cluster.view().health().multiplier, 1);
}

#[test]
fn disconnect_triggers_probe_without_verdict() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    let ready = a.disconnected("b@h");
    assert_eq!(notices(&ready), [] as [&str; 0]);
    let bodies: Vec<Body> = sent(&ready)
        .into_iter()
        .map(|(_, message)| message.body)
        .collect();
    let direct = bodies
        .iter()
        .filter(|body| matches!(body, Body::Ping { .. }))
        .count();
    let indirect = bodies
        .iter()
        .filter(|body| matches!(body, Body::PingReq { .. }))
        .count();
    assert_eq!((direct, indirect), (1, 3), "{bodies:?}");
    let recovered = a.connected("b@h");
    assert_eq!(
        pings(&recovered).len(),
        1,
        "what was in flight was lost: {recovered:?}"
    );
}

#[test]
fn duplicate_name_keeps_known_member() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let received = a.received("b@h", hello("b@h", 2, 1));
    assert_eq!(
        notices(&received),
        [] as [&str; 0],
        "the known one is asked first"
    );
    assert_eq!(pings(&received).len(), 1);
    let reply = a.received("b@h", ack(1, 0, pings(&received)[0].1));
    assert_eq!(notices(&reply), [] as [&str; 0]);
    // The other instance refutes the known one.
    let received = a.received("b@h", hello("b@h", 2, 3));
    let reply = a.received("b@h", ack(1, 0, pings(&received)[0].1));
    assert_eq!(notices(&reply), ["conflict b@h#1 2"]);
    for incarnation in 4..7 {
        assert_eq!(
            notices(&a.received("b@h", hello("b@h", 2, incarnation))),
            [] as [&str; 0]
        );
    }
    assert_eq!(a.status("b@h"), Some((0, Status::Alive)));

    let mut b = Node::with_members(config("a@h"), &["b@h"]);
    b.received("b@h", hello("b@h", 2, 1));
    assert_eq!(
        notices(&b.sleep_until(501)),
        ["down b@h#1", "up b@h#2"],
        "the known one does not answer"
    );
}

/// Peers may know a previous instance in different states.
#[test]
fn gossip_about_a_previous_instance_is_no_conflict() {
    let reporter = NodeName::parse("c@h").unwrap();
    let claims = [Claim::Alive, Claim::Suspect { reporter }, Claim::Dead];
    for claim in claims {
        for subject in ["a@h", "b@h"] {
            let mut a = Node::with_members(config("a@h"), &["b@h", "c@h"]);
            a.received("c@h", gossip([update("a@h", 1, 0, Claim::Alive)]));
            let mut all = vec![];
            for incarnation in [4, 4, 5, 4] {
                let stale = update(subject, 2, incarnation, claim.clone());
                let received = a.received("c@h", gossip([stale]));
                all.extend(notices(&received));
                for (_, number) in pings(&received) {
                    all.extend(notices(&a.received("b@h", ack(1, 0, number))));
                }
            }
            all.retain(|notice| !notice.starts_with("refreshed"));
            assert_eq!(all, [] as [&str; 0], "{subject} {claim:?}");
        }
    }
}

#[test]
fn own_name_conflict_limits_refutations() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    a.received("b@h", gossip([update("a@h", 1, 0, Claim::Alive)]));
    let mut all = vec![];
    for round in 1..20 {
        all.extend(notices(&a.received(
            "b@h",
            gossip([update("a@h", 2, round * 10, Claim::Alive)]),
        )));
    }
    assert_eq!(
        all.iter()
            .filter(|notice| notice.starts_with("conflict"))
            .count(),
        1,
        "{all:?}"
    );
    assert_eq!(
        all.iter()
            .filter(|notice| notice.starts_with("refreshed"))
            .count(),
        3,
        "{all:?}"
    );
}

#[test]
fn second_instance_refutation_reports_conflict() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let alive = |incarnation| gossip([update("a@h", 2, incarnation, Claim::Alive)]);
    assert_eq!(notices(&a.received("b@h", alive(5))), ["refreshed a@h#1"]);
    assert_eq!(notices(&a.received("b@h", alive(5))), [] as [&str; 0]);
    assert_eq!(
        notices(&a.received("b@h", alive(7))),
        ["conflict a@h#1 2", "refreshed a@h#1"]
    );
}

#[test]
fn maximum_incarnation_saturates() {
    let mut a = Node::with_members(config("a@h"), &["b@h", "c@h"]);
    a.received("b@h", gossip([update("a@h", 1, u64::MAX, Claim::Dead)]));
    a.received("b@h", gossip([update("c@h", 1, u64::MAX, suspect("b@h"))]));
    assert_eq!(a.cluster.view().me().incarnation, u64::MAX);
    for _ in 0..100 {
        let last = message_of(1, u64::MAX, Body::Gossip);
        let reported = a.received("c@h", last);
        assert!(sent(&reported).len() <= 1);
    }
    a.live_until(30_000, &["b@h"]);
}

/// An update is retransmitted λ log n times (SWIM, section 4.1), and twice as often under message
/// loss.
#[test]
fn retransmits_are_bounded_and_double_when_unhealthy() {
    for (degraded, expected) in [(false, 4), (true, 8)] {
        let mut a = Node::with_members(config("a@h"), &OTHERS);
        a.live_until(10_000, &OTHERS);
        if degraded {
            next_ping(&mut a);
            let until = a.now + 1_001;
            a.sleep_until(until);
            assert!(a.cluster.view().health().multiplier > 1);
        }
        a.received("b@h", gossip([update("x@h", 1, 0, Claim::Alive)]));
        let until = a.now + 2_500;
        let reported = sent(&a.sleep_until(until))
            .into_iter()
            .flat_map(|(_, message)| message.updates);
        let copies = reported
            .filter(|update| update.node == name("x@h") && update.claim == Claim::Alive)
            .count();
        assert_eq!(copies, expected, "in doubt: {degraded}");
    }
}

#[test]
fn lone_node_stays_idle() {
    let mut a = Node::new(config("a@h"));
    run_command(&mut a, Command::SetMetadata(b"x".to_vec()));
    run_command(&mut a, Command::Broadcast(b"x".to_vec()));
    let mut woken = 0;
    while a.now < 60_000 {
        a.now = a
            .cluster
            .deadline()
            .unwrap()
            .as_micros()
            .div_ceil(1000)
            .max(a.now);
        a.step(Event::Woke);
        woken += 1;
    }
    assert!(
        woken < 80,
        "one period per second, and the exchange of tables: {woken}"
    );
}

fn run_command(node: &mut Node, command: Command) -> Answer {
    let call = CallId(1);
    let ready = node.step(Event::Asked { call, command });
    let (_, reply) = ready.answers[0].clone();
    reply
}

#[test]
fn commands_enforce_limits() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let too_long = Answer::TooLong {
        bytes: 513,
        limit: 512,
    };
    assert_eq!(
        run_command(&mut a, Command::SetMetadata(vec![0; 513])),
        too_long
    );
    assert_eq!(
        run_command(&mut a, Command::Broadcast(vec![0; 513])),
        too_long
    );
    for _ in 0..broadcast::MAX_BROADCASTS {
        assert_eq!(
            run_command(&mut a, Command::Broadcast(vec![0; 512])),
            Answer::Done
        );
    }
    let busy = Answer::Busy {
        limit: broadcast::MAX_BROADCASTS,
    };
    assert_eq!(run_command(&mut a, Command::Broadcast(vec![])), busy);
    a.live_until(60_000, &["b@h"]);
    assert_eq!(
        run_command(&mut a, Command::Broadcast(vec![])),
        Answer::Done
    );
    run_command(&mut a, Command::Leave);
    assert_eq!(
        run_command(&mut a, Command::Broadcast(vec![])),
        Answer::Left
    );
}

#[test]
fn lone_node_never_fills_broadcast_queue() {
    let mut a = Node::new(config("a@h"));
    let broadcasts = |a: &mut Node| {
        for _ in 0..=broadcast::MAX_BROADCASTS {
            assert_eq!(run_command(a, Command::Broadcast(vec![])), Answer::Done);
            a.step(Event::Woke);
        }
    };
    broadcasts(&mut a);
    // A plain node receives no broadcasts, so it makes no difference.
    connect_plain(&mut a, "p@h");
    broadcasts(&mut a);
}

#[test]
fn metadata_update_only_bumps_incarnation() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    assert_eq!(
        run_command(&mut a, Command::SetMetadata(b"x".to_vec())),
        Answer::Done
    );
    assert_eq!(a.cluster.view().me().incarnation, 1);
    assert_eq!(
        run_command(&mut a, Command::SetMetadata(b"x".to_vec())),
        Answer::Done
    );
    assert_eq!(a.cluster.view().me().incarnation, 1, "the same again");

    let reported = |version: u64, bytes: &[u8]| Update {
        metadata: Some(Metadata {
            version,
            bytes: Arc::from(bytes),
        }),
        ..update("b@h", 1, 7, Claim::Alive)
    };
    assert_eq!(
        notices(&a.received("b@h", gossip([reported(7, b"new")]))),
        ["updated b@h#1"]
    );
    assert_eq!(
        notices(&a.received("b@h", gossip([reported(6, b"old")]))),
        [] as [&str; 0]
    );
    assert_eq!(*a.member("b@h").metadata, *b"new");
}

/// RFC 6298, section 2: the first sample has full weight, and each later one 1/8.
#[test]
fn round_trips_are_smoothed() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let mut measured = vec![];
    for round_trip in [80, 80, 160] {
        let (_, number) = next_ping(&mut a);
        a.now += round_trip;
        a.received("b@h", ack(1, 0, number));
        let b = a
            .cluster
            .view()
            .members()
            .find_map(|member| member.round_trip);
        measured.push(b.unwrap().as_micros() / 1000);
    }
    assert_eq!(measured, [80, 80, 90]);
}

#[test]
fn messages_respect_size_limits() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    for number in 0..1000 {
        let member = Update {
            metadata: Some(Metadata {
                version: 0,
                bytes: Arc::from([7; 512]),
            }),
            ..update(
                &std::format!("{}{number}@h", "x".repeat(200)),
                1,
                0,
                Claim::Alive,
            )
        };
        a.received("b@h", gossip([member]));
    }
    let digest = Body::Digest {
        members: [0; BUCKETS],
        broadcasts: 0,
    };
    let first = a.received("b@h", message_of(1, 0, digest));
    let parts = |ready: &Ready| {
        bodies(ready, "b@h")
            .iter()
            .filter(|body| matches!(body, Body::Table { .. }))
            .count()
    };
    assert!(parts(&first) <= 4, "a few per step");
    let mut all = first;
    all.append(a.live_until(30_000, &OTHERS));
    let mut sizes: BTreeMap<bool, usize> = BTreeMap::new();
    let mut listed = std::collections::BTreeSet::new();
    for (_, bytes) in &all.messages {
        if bytes.starts_with(&crate::registry::PREFIX) {
            continue;
        }
        let message = crate::membership::message::decode(bytes).unwrap();
        let table = matches!(message.body, Body::Table { .. });
        let small = !table && !matches!(message.body, Body::Hello(_) | Body::Welcome(_));
        if table {
            listed.extend(message.updates.iter().map(|update| update.node.clone()));
        }
        if table || small {
            let largest = sizes.entry(table).or_default();
            *largest = bytes.len().max(*largest);
        }
    }
    assert!(
        (900..=MAX_DATAGRAM_BYTES).contains(&sizes[&false]),
        "{sizes:?}"
    );
    assert!((15_000..=16 * 1024).contains(&sizes[&true]), "{sizes:?}");
    assert_eq!(listed.len(), 1005, "everybody, this node included");
}
