//! Hellos, leaves, refusals, and invalid bytes.

use std::vec;

use super::node::*;
use super::*;
use crate::membership::message::{Body, Claim, Held, Hello, Message};
use crate::{Answer, CallId, Cluster, Command, Event, Status, Why};

/// Whether one of the messages to a node is a hello.
fn sends_hello(ready: &Ready, node: &str) -> bool {
    let mut bodies = bodies(ready, node).into_iter();
    bodies.any(|body| matches!(body, Body::Hello(_)))
}

#[test]
fn lone_node_lists_itself() {
    let node = Node::new(config("nonode@nohost"));
    assert_eq!(node.statuses(), [("nonode@nohost".into(), Status::Alive)]);
}

#[test]
fn hello_exchange_adds_member() {
    let mut a = Node::new(config("a@h"));
    let output = a.connected("b@h");
    assert!(matches!(&bodies(&output, "b@h")[..], [Body::Hello(_)]));
    assert_eq!(a.statuses().len(), 1, "a connection alone makes no member");

    let reply = a.received("b@h", hello("b@h", 7, 1));
    assert_eq!(notices(&reply), ["up b@h#7"]);
    let held = Some(Held {
        creation: 7,
        incarnation: 1,
        status: Status::Alive,
    });
    let bodies = bodies(&reply, "b@h");
    assert!(
        bodies
            .iter()
            .any(|body| matches!(body, Body::Welcome(hello) if hello.held == held)),
        "{bodies:?}"
    );
    assert_eq!(
        a.statuses(),
        [("a@h".into(), Status::Alive), ("b@h".into(), Status::Alive)]
    );
}

#[test]
fn welcome_adds_member_without_reply() {
    let mut a = Node::new(config("a@h"));
    a.connected("b@h");
    let ready = a.received("b@h", welcome("b@h", 1, 0));
    assert_eq!(notices(&ready), ["up b@h#1"]);
    assert!(
        matches!(&bodies(&ready, "b@h")[..], [Body::Digest { .. }]),
        "the first who is met is asked for its table: {ready:?}"
    );
}

#[test]
fn unanswered_hello_retries_with_backoff() {
    let mut a = Node::new(config("a@h"));
    a.connected("hidden@h");
    let mut times = vec![];
    while a.now < 300_000 {
        let next = a.now + 1;
        if !sent(&a.sleep_until(next)).is_empty() {
            times.push(next);
        }
    }
    let delays: vec::Vec<u64> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!((500..=1001).contains(&times[0]), "{times:?}");
    assert!((999..=2001).contains(&delays[0]), "{delays:?}");
    assert!(delays.iter().all(|&delay| delay <= 30_001), "{delays:?}");
    assert!(
        delays[6..].iter().all(|&delay| delay >= 14_999),
        "{delays:?}"
    );
}

/// `erl_call` sends a request, and treats the next message as the reply.
#[test]
fn hidden_client_receives_no_messages() {
    let mut a = Node::new(config("a@h"));
    let mut output = a.hidden("tool@h");
    output.append(a.sleep_until(120_000));
    assert_eq!(sent(&output), []);
    assert!(
        !notices(&output)
            .iter()
            .any(|notice| notice.contains("tool@h"))
    );
    a.disconnected("tool@h");
    assert_eq!(sent(&a.sleep_until(240_000)), [], "nor is it dialled");
}

#[test]
fn hidden_node_joins_by_hello() {
    let mut a = Node::new(config("a@h"));
    a.hidden("b@h");
    let reply = a.received("b@h", hello("b@h", 7, 1));
    assert_eq!(notices(&reply), ["up b@h#7"]);
    assert!(
        bodies(&reply, "b@h")
            .iter()
            .any(|body| matches!(body, Body::Welcome(_))),
        "{reply:?}"
    );
    a.disconnected("b@h");
    let repeated = a.hidden("b@h");
    assert!(sends_hello(&repeated, "b@h"), "a member is greeted");
}

#[test]
fn hidden_node_sends_hello_first() {
    let mut a = Node::new(config("a@h"));
    assert_eq!(bodies(&a.hidden("b@h"), "b@h"), []);
    let applies = a.step(Event::Hidden { from: name("b@h") });
    assert!(matches!(&bodies(&applies, "b@h")[..], [Body::Hello(_)]));
    let repeated = a.sleep_until(20_000);
    assert!(
        !bodies(&repeated, "b@h").is_empty(),
        "until it is answered, as any other node"
    );
    a.received("b@h", welcome("b@h", 1, 0));
    assert_eq!(a.statuses().len(), 2);
}

#[test]
fn discovered_hidden_node_receives_hello() {
    let mut a = Node::new(Config {
        join: vec![name("b@h")],
        ..config("a@h")
    });
    let output = a.hidden("b@h");
    assert!(matches!(&bodies(&output, "b@h")[..], [Body::Hello(_)]));
}

/// Two hidden members may be connected before either learns that the other is in its cluster.
#[test]
fn gossiped_hidden_member_receives_hello() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    a.hidden("c@h");
    a.received("b@h", gossip([update("c@h", 1, 0, Claim::Alive)]));
    let output = a.live_until(5_000, &["b@h", "c@h"]);
    assert!(sends_hello(&output, "c@h"), "{output:?}");
}

/// This node's core has restarted without the peer noticing.
#[test]
fn hidden_sender_receives_hello() {
    let mut a = Node::new(config("a@h"));
    a.hidden("b@h");
    let reply = a.received("b@h", message_of(1, 0, Body::Ping { number: 1 }));
    assert!(sends_hello(&reply, "b@h"), "{reply:?}");
}

#[test]
fn startup_contacts_seeds_except_self() {
    let join = vec![name("a@h"), name("b@h")];
    let mut cluster = Cluster::new(Config {
        join,
        ..config("a@h")
    })
    .unwrap();
    assert_eq!(cluster.deadline(), Some(Instant::ZERO));
    cluster.handle(Instant::from_millis(50), Event::Woke);
    let ready = cluster.ready();
    assert!(matches!(&bodies(&ready, "b@h")[..], [Body::Hello(_)]));
    assert_eq!(sent(&ready).len(), 1);
}

#[test]
fn gossiped_member_is_dialled() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let received = a.received("b@h", gossip([update("c@h", 1, 0, Claim::Alive)]));
    assert_eq!(notices(&received), ["up c@h#1"]);
    let later = a.live_until(1_000, &["b@h"]);
    assert!(sends_hello(&later, "c@h"));
}

#[test]
fn new_instance_supersedes_old_incarnation() {
    let mut a = Node::new(config("a@h"));
    a.connected("b@h");
    let held = Some(Held {
        creation: 9,
        incarnation: 6,
        status: Status::Alive,
    });
    let held = Body::Welcome(Hello {
        held,
        ..introduction("b@h", 0)
    });
    let ready = a.received("b@h", message_of(1, 0, held));
    assert_eq!(notices(&ready), ["up b@h#1", "refreshed a@h#1"]);
    let repeated = sent(&ready)
        .into_iter()
        .find(|(_, message)| matches!(message.body, Body::Hello(_)));
    assert_eq!(repeated.unwrap().1.incarnation, 7);
}

#[test]
fn restart_requires_higher_incarnation() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    a.received("b@h", hello("b@h", 1, 9));
    a.disconnected("b@h");
    a.connected("b@h");
    let stale = a.received("b@h", hello("b@h", 2, 0));
    assert_eq!(
        notices(&stale),
        ["ignored b@h: stale: older than the sender's known state"]
    );
    let held = Some(Held {
        creation: 1,
        incarnation: 9,
        status: Status::Alive,
    });
    assert!(
        bodies(&stale, "b@h")
            .iter()
            .any(|body| matches!(body, Body::Welcome(hello) if hello.held == held))
    );
    let restarted = a.received("b@h", hello("b@h", 2, 10));
    assert_eq!(notices(&restarted), ["down b@h#1", "up b@h#2"]);
    assert_eq!(
        notices(&a.received("b@h", hello("b@h", 2, 10))),
        [] as [&str; 0]
    );
}

#[test]
fn departed_member_is_not_redialled() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let leave = || message_of(1, 4, Body::Leave);
    assert_eq!(notices(&a.received("b@h", leave())), ["left b@h#1"]);
    assert_eq!(
        notices(&a.disconnected("b@h")),
        [] as [&str; 0],
        "who left cannot die"
    );
    assert!(sent(&a.sleep_until(600_000)).is_empty());

    a.connected("b@h");
    let stale = a.received("b@h", hello("b@h", 1, 4));
    assert_eq!(
        notices(&stale),
        ["ignored b@h: stale: older than the sender's known state"]
    );
    assert_eq!(
        notices(&a.received("b@h", hello("b@h", 1, 5))),
        ["up b@h#1"]
    );
}

#[test]
fn foreign_cluster_is_rejected_once_per_connection() {
    let mut a = Node::new(config("a@h"));
    a.connected("b@h");
    let foreign = || {
        message_of(
            1,
            0,
            Body::Hello(Hello {
                cluster: "blue".into(),
                ..introduction("b@h", 0)
            }),
        )
    };
    let ready = a.received("b@h", foreign());
    assert_eq!(notices(&ready), ["refused b@h of blue"]);
    let cluster = "default".into();
    assert_eq!(bodies(&ready, "b@h"), [Body::Refused { cluster }]);
    assert_eq!(a.statuses().len(), 1);
    assert!(
        sent(&a.sleep_until(600_000)).is_empty(),
        "it is not greeted again"
    );

    assert_eq!(notices(&a.received("b@h", foreign())), [] as [&str; 0]);
    a.disconnected("b@h");
    a.connected("b@h");
    assert_eq!(
        notices(&a.received("b@h", foreign())),
        ["refused b@h of blue"]
    );
}

#[test]
fn rejection_by_peer_is_reported() {
    let mut a = Node::new(Config {
        join: vec![name("b@h")],
        ..config("a@h")
    });
    a.connected("b@h");
    let refused = Body::Refused {
        cluster: "blue".into(),
    };
    let ready = a.received("b@h", message_of(1, 0, refused));
    assert_eq!(notices(&ready), ["refused b@h of blue"]);
    assert_eq!(sent(&ready), []);
}

#[test]
fn member_restarted_in_other_cluster_is_rejected() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let ping = Message {
        cluster: 77,
        ..message_of(2, 0, Body::Ping { number: 1 })
    };
    let ready = a.received("b@h", ping);
    assert!(
        matches!(&bodies(&ready, "b@h")[..], [Body::Hello(_)]),
        "a hello, and no ack: {ready:?}"
    );
    let refused = Body::Refused {
        cluster: "blue".into(),
    };
    let ready = a.received("b@h", message_of(2, 0, refused));
    assert_eq!(notices(&ready), ["down b@h#1", "refused b@h of blue"]);
}

#[test]
fn malformed_message_emits_one_notice() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    let before = a.statuses();
    let mut cases = vec![vec![], vec![0], vec![1, 99], vec![0xFF; 1000]];
    cases.push(crate::membership::message::encode(&hello("c@h", 1, 0)));
    for bytes in cases {
        let from = name("b@h");
        let ready = a.step(Event::Received { from, bytes });
        assert!(
            matches!(&ready.notices[..], [Notice::Ignored { .. }]),
            "{ready:?}"
        );
    }
    let unknown_node = a.received("c@h", hello("c@h", 1, 0));
    assert!(matches!(
        &unknown_node.notices[..],
        [Notice::Ignored {
            why: Why::NotConnected,
            ..
        }]
    ));
    assert_eq!(a.statuses(), before);
    assert_eq!(a.cluster.view().metrics().ignored, 6);
}

fn leave() -> Event {
    Event::Asked {
        call: CallId(7),
        command: Command::Leave,
    }
}

#[test]
fn leave_notifies_all_and_stops() {
    let mut a = Node::with_members(config("a@h"), &["b@h", "c@h"]);
    a.connected("hidden@h");
    let ready = a.step(leave());
    for member in ["b@h", "c@h"] {
        assert_eq!(bodies(&ready, member), [Body::Leave]);
    }
    assert_eq!(sent(&ready).len(), 2);
    assert_eq!(notices(&ready), ["left a@h#1"]);
    let replies = [(CallId(7), Answer::Left)];
    assert_eq!(ready.answers, replies);
    assert_eq!(a.statuses(), [("a@h".into(), Status::Left)]);
    assert_eq!(a.cluster.deadline(), None);
    assert_eq!(a.connected("d@h"), Ready::default());
    assert_eq!(a.step(leave()).answers, replies);
}

#[test]
fn missed_leave_is_resent_on_contact() {
    let mut a = Node::new(config("a@h"));
    a.step(leave());
    for body in [
        Body::Hello(introduction("b@h", 0)),
        Body::Ping { number: 1 },
    ] {
        let reply = a.received("b@h", message_of(1, 0, body));
        assert_eq!(bodies(&reply, "b@h"), [Body::Leave]);
        assert_eq!(notices(&reply), [] as [&str; 0]);
    }
    let foreign = Message {
        cluster: 77,
        ..hello("b@h", 1, 0)
    };
    assert_eq!(a.received("b@h", foreign), Ready::default());
    let late = a.received("b@h", welcome("b@h", 1, 0));
    assert_eq!(late, Ready::default());
}

#[test]
fn leave_supersedes_previous_instance() {
    let mut a = Node::new(config("a@h"));
    a.step(leave());
    let held = Some(Held {
        creation: 9,
        incarnation: 6,
        status: Status::Alive,
    });
    let hello_body = Body::Hello(Hello {
        held,
        ..introduction("b@h", 0)
    });
    for expected in [7, 7] {
        let reply = a.received("b@h", message_of(1, 0, hello_body.clone()));
        assert_eq!(sent(&reply)[0].1.incarnation, expected, "once");
    }
    let suspected = Message {
        updates: vec![update("a@h", 1, 8, suspect("b@h"))],
        ..message_of(1, 0, Body::Ping { number: 1 })
    };
    assert_eq!(sent(&a.received("b@h", suspected))[0].1.incarnation, 9);
}

#[test]
fn dead_and_departed_members_expire() {
    let timing = Timing {
        forget_after: crate::Duration::from_secs(60),
        ..Timing::default()
    };
    let mut a = Node::with_members(
        Config {
            timing,
            join: vec![name("b@h")],
            ..config("a@h")
        },
        &["b@h", "c@h"],
    );
    a.disconnected("b@h");
    a.received("c@h", message_of(1, 0, Body::Leave));
    let mut forgotten = notices(&a.sleep_until(90_000));
    forgotten.retain(|notice| notice.starts_with("forgotten"));
    assert_eq!(forgotten, ["forgotten c@h#1", "forgotten b@h#1"]);
    assert_eq!(a.statuses().len(), 1);
    let later = a.sleep_until(180_000);
    assert!(
        !bodies(&later, "b@h").is_empty(),
        "a seed is dialled for ever"
    );
}

#[test]
fn unknown_member_updates_are_bounded() {
    let mut a = Node::with_members(config("a@h"), &["b@h"]);
    for round in 0..100 {
        let updates = (0..64).map(|n| update(&std::format!("n{round}-{n}@h"), 1, 0, Claim::Alive));
        a.received("b@h", gossip(updates));
    }
    // `Cluster::handle` checks the limit.
    assert_eq!(a.statuses().len(), MAX_PEERS + 1);
}

#[test]
fn timer_burst_spans_steps_without_stall() {
    let mut a = Node::new(config("a@h"));
    for number in 0..MAX_DUE_PER_STEP * 3 {
        a.connected(&std::format!("n{number}@h"));
    }
    a.now = 60_000;
    let first = a.step(Event::Woke);
    assert!(sent(&first).len() <= MAX_DUE_PER_STEP);
    assert!(notices(&first).contains(&"stalled".into()));
    assert!(
        a.cluster.deadline().unwrap() <= Instant::from_millis(60_000),
        "the rest is due at once"
    );
    a.now = 60_001;
    assert!(!notices(&a.step(Event::Woke)).contains(&"stalled".into()));
}

#[test]
fn backward_time_is_clamped() {
    let mut a = Node::new(config("a@h"));
    a.now = 50_000;
    a.step(Event::Woke);
    a.now = 10;
    a.connected("b@h");
    assert!(a.cluster.deadline().unwrap() >= Instant::from_millis(50_000));
    a.cluster
        .handle(Instant::from_micros(u64::MAX), Event::Woke);
}
