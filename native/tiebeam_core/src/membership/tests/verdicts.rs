//! Tests of suspicion outcomes (eviction, contested verdict, death), and of plain nodes.

use std::vec;

use super::node::*;
use super::*;
use crate::membership::message::{Body, Claim, Update};
use crate::{Event, Question, Status, Task};

const OTHERS: [&str; 3] = ["b@h", "d@h", "e@h"];

fn evicting() -> Config {
    Config {
        evict: true,
        ..config("a@h")
    }
}

/// Creates a node with peers b, c, d and e that has received a suspicion of c. `received` is its
/// baseline sample.
fn suspecting(config: Config, received: Option<u64>) -> Node {
    let mut a = Node::with_members(config, &["b@h", "c@h", "d@h", "e@h"]);
    a.live_until(1_000, &["b@h", "c@h", "d@h", "e@h"]);
    let output = a.received("b@h", gossip([update("c@h", 1, 0, suspect("b@h"))]));
    let node = name("c@h");
    assert!(
        output
            .questions
            .contains(&Question::Sample { node: node.clone() })
    );
    assert_eq!(
        observed(&output).len(),
        1,
        "its kernel is asked, after the first sample"
    );
    a.step(Event::Sampled { node, received });
    for reporter in ["d@h", "e@h"] {
        a.received("b@h", gossip([update("c@h", 1, 0, suspect(reporter))]));
    }
    a
}

/// Sleeps until the verdict requests a sample, supplies it, and returns the resulting effects.
fn run_verdict(a: &mut Node, responsive: &[&str], received: Option<u64>) -> Ready {
    let node = name("c@h");
    for _ in 0..20_000 {
        let next = a.now + 1;
        let ready = a.live_until(next, responsive);
        if ready
            .questions
            .contains(&Question::Sample { node: node.clone() })
        {
            return a.step(Event::Sampled { node, received });
        }
    }
    panic!("no trial");
}

fn evictions(ready: &Ready) -> usize {
    let evicts = |task: &&Task| matches!(task, Task::Evict { .. } | Task::EvictAt { .. });
    ready.tasks.iter().filter(evicts).count()
}

#[test]
fn silent_member_is_evicted() {
    for silence in [Some(7), None] {
        let mut a = suspecting(evicting(), silence);
        let verdict = run_verdict(&mut a, &OTHERS, silence);
        assert_eq!(notices(&verdict), ["down c@h#1"]);
        assert!(verdict.tasks.contains(&Task::Evict { node: name("c@h") }));
        assert_eq!(a.cluster.view().metrics().evictions, 1);
        assert_eq!(
            notices(&a.disconnected("c@h")),
            [] as [&str; 0],
            "one Down per life"
        );
    }
}

#[test]
fn connection_traffic_vetoes_eviction() {
    let mut a = suspecting(evicting(), Some(7));
    let verdict = run_verdict(&mut a, &OTHERS, Some(8));
    assert_eq!(
        notices(&verdict),
        ["contested c@h: its connection has received traffic since the suspicion began"]
    );
    assert_eq!(a.status("c@h"), Some((0, Status::Suspect)));
    let repeated = run_verdict(&mut a, &OTHERS, Some(9));
    assert_eq!(
        (notices(&repeated).len(), evictions(&repeated)),
        (0, 0),
        "told once: {repeated:?}"
    );
    let silent = run_verdict(&mut a, &OTHERS, Some(9));
    assert_eq!(
        (notices(&silent), evictions(&silent)),
        (vec!["down c@h#1".into()], 1)
    );
}

#[test]
fn contested_verdict_ends_by_refutation_or_disconnect() {
    let mut a = suspecting(evicting(), Some(7));
    run_verdict(&mut a, &OTHERS, Some(8));
    let recovered = a.received("c@h", message_of(1, 1, Body::Gossip));
    assert_eq!(notices(&recovered), ["recovered c@h#1"]);

    let mut a = suspecting(evicting(), Some(7));
    run_verdict(&mut a, &OTHERS, Some(8));
    assert_eq!(notices(&a.disconnected("c@h")), ["down c@h#1"]);
}

#[test]
fn eviction_can_be_disabled() {
    let mut a = suspecting(config("a@h"), Some(7));
    let verdict = run_verdict(&mut a, &OTHERS, Some(7));
    assert_eq!(notices(&verdict), ["contested c@h: eviction is disabled"]);
    assert_eq!(evictions(&verdict), 0);
}

#[test]
fn minority_never_evicts() {
    let mut a = suspecting(evicting(), Some(7));
    let verdict = run_verdict(&mut a, &["b@h"], Some(7));
    assert_eq!(
        notices(&verdict),
        ["contested c@h: this node sees no majority of the members"]
    );
    let until = a.now + 30_000;
    a.live_until(until, &[]);
    assert!(a.cluster.view().health().minority);
}

#[test]
fn suspect_without_cluster_process_has_left() {
    let mut a = suspecting(evicting(), Some(7));
    let node = name("c@h");
    let output = a.step(Event::NoProcess { node: node.clone() });
    assert_eq!(notices(&output), ["left c@h#1"]);
    assert_eq!(evictions(&output), 0, "its node has other work to do");
    assert_eq!(a.step(Event::NoProcess { node }), Ready::default());

    // A responsive member is not observed, so a stale result changes nothing.
    let node = name("b@h");
    assert_eq!(a.step(Event::NoProcess { node }), Ready::default());
}

#[test]
fn stalled_node_never_evicts() {
    let mut a = suspecting(evicting(), Some(7));
    a.now += 3_000;
    a.step(Event::Woke);
    let verdict = run_verdict(&mut a, &OTHERS, Some(7));
    assert_eq!(
        notices(&verdict),
        ["contested c@h: this node's local health is degraded"]
    );
}

#[test]
fn two_member_cluster_never_evicts() {
    let mut a = Node::with_members(evicting(), &["c@h"]);
    let mut all = Ready::default();
    let node = name("c@h");
    while a.now < 60_000 {
        let next = a.now + 1;
        let ready = a.sleep_until(next);
        if ready
            .questions
            .contains(&Question::Sample { node: node.clone() })
        {
            let node = node.clone();
            let received = Some(0);
            all.append(a.step(Event::Sampled { node, received }));
        }
        all.append(ready);
    }
    let expected = [
        "suspect c@h#1",
        "contested c@h: this node sees no majority of the members",
    ];
    assert_eq!(
        (notices(&all), evictions(&all)),
        (expected.map(String::from).into(), 0)
    );
}

#[test]
fn gossiped_death_follows_eviction_rules() {
    let mut a = suspecting(evicting(), Some(7));
    let dead = || gossip([update("c@h", 1, 0, Claim::Dead)]);
    a.received("b@h", dead());
    let verdict = run_verdict(&mut a, &OTHERS, Some(8));
    assert_eq!(evictions(&verdict), 0);
    let repeated = a.received("b@h", dead());
    assert_eq!(repeated, Ready::default(), "told again, it is no news");

    // This node did not suspect the member before, so it first collects evidence of its own.
    let mut a = Node::with_members(evicting(), &["b@h", "c@h", "d@h", "e@h"]);
    let output = a.received("b@h", dead());
    assert_eq!(notices(&output), ["suspect c@h#1"]);
    let node = name("c@h");
    let received = Some(7);
    a.step(Event::Sampled { node, received });
    let verdict = run_verdict(&mut a, &OTHERS, Some(7));
    assert_eq!(
        (notices(&verdict), evictions(&verdict)),
        (vec!["down c@h#1".into()], 1)
    );
}

fn observed(ready: &Ready) -> Vec<u64> {
    let probe = |task: &Task| match task {
        Task::Observe { probe, .. } => Some(*probe),
        _ => None,
    };
    ready.tasks.iter().filter_map(probe).collect()
}

/// Connects a plain node, and replies to the first `net_kernel` probe.
pub(super) fn connect_plain(a: &mut Node, node: &str) {
    a.connected(node);
    let start = a.now;
    while a.now < start + 30_000 {
        let next = a.now + 1;
        if let Some(probe) = observed(&a.live_until(next, &OTHERS)).pop() {
            let observed = a.step(Event::Observed {
                node: name(node),
                probe,
            });
            assert_eq!(notices(&observed), [std::format!("up {node}#0")]);
            return;
        }
    }
    panic!("never observed");
}

#[test]
fn only_visible_plain_nodes_are_observed() {
    let mut a = Node::new(config("a@h"));
    connect_plain(&mut a, "p@h");
    let p = a.member("p@h");
    assert_eq!(
        (p.kind, p.creation, p.status),
        (Kind::Plain, 0, Status::Alive)
    );

    let to = name("hidden@h");
    a.step(Event::Connected { to, visible: false });
    let all = a.sleep_until(120_000);
    let hidden =
        |task: &Task| matches!(task, Task::Observe { node, .. } if *node == name("hidden@h"));
    assert!(!all.tasks.iter().any(hidden));
}

#[test]
fn plain_node_upgrades_to_full_member() {
    let mut a = Node::new(config("a@h"));
    connect_plain(&mut a, "p@h");
    let after_hello = a.received("p@h", hello("p@h", 5, 0));
    assert_eq!(notices(&after_hello), ["updated p@h#5"]);
    let p = a.member("p@h");
    assert_eq!(p.kind, Kind::Beam);
    let plain = Update {
        kind: Kind::Plain,
        ..update("p@h", 0, 9, Claim::Dead)
    };
    a.connected("b@h");
    assert_eq!(
        notices(&a.received("b@h", gossip([plain]))),
        [] as [&str; 0]
    );
}

#[test]
fn any_ack_clears_plain_node_suspicion() {
    let mut a = Node::with_members(evicting(), &OTHERS);
    connect_plain(&mut a, "p@h");
    let suspicion = Update {
        kind: Kind::Plain,
        ..update("p@h", 0, 1, suspect("b@h"))
    };
    let output = a.received("b@h", gossip([suspicion]));
    assert_eq!(notices(&output), ["suspect p@h#0"]);
    let [probe] = observed(&output)[..] else {
        panic!("whoever is connected asks at once: {output:?}")
    };
    let node = name("p@h");
    assert_eq!(
        notices(&a.step(Event::Observed { node, probe })),
        ["recovered p@h#0"]
    );
    assert_eq!(
        a.status("p@h"),
        Some((2, Status::Alive)),
        "a witness is a new incarnation"
    );
}

#[test]
fn relay_probes_plain_node() {
    let mut a = Node::with_members(config("a@h"), &OTHERS);
    connect_plain(&mut a, "p@h");
    let node = name("p@h");
    let request = Body::PingReq {
        number: 9,
        node: node.clone(),
    };
    let request = a.received("b@h", message_of(1, 0, request));
    let [probe] = observed(&request)[..] else {
        panic!("{request:?}")
    };
    let reply = Body::Ack {
        number: 9,
        creation: 0,
        incarnation: 1,
    };
    let reported = a.step(Event::Observed { node, probe });
    assert!(bodies(&reported, "b@h").contains(&reply), "{reported:?}");
}

#[test]
fn plain_node_verdict_needs_multiple_guardians() {
    let mut a = Node::with_members(evicting(), &OTHERS);
    connect_plain(&mut a, "p@h");
    let suspicion = Update {
        kind: Kind::Plain,
        ..update("p@h", 0, 1, suspect("b@h"))
    };
    a.received("b@h", gossip([suspicion]));
    let mut all = Ready::default();
    let until = a.now + 60_000;
    while a.now < until
        && !notices(&all)
            .iter()
            .any(|notice| notice.starts_with("contested"))
    {
        let next = a.now + 1;
        let ready = a.live_until(next, &OTHERS);
        for query in &ready.questions {
            if let Question::Sample { node } = query {
                let (node, received) = (node.clone(), Some(3));
                all.append(a.step(Event::Sampled { node, received }));
            }
        }
        all.append(ready);
        assert_eq!(evictions(&all), 0);
    }
    let unconfirmed = "contested p@h: fewer than two members found it unresponsive";
    assert_eq!(
        notices(&all).last().map(String::as_str),
        Some(unconfirmed),
        "{:?}",
        notices(&all)
    );
}

#[test]
fn unreachable_plain_node_blocks_eviction() {
    let mut a = Node::with_members(evicting(), &["b@h", "c@h", "d@h", "e@h"]);
    let plain = Update {
        kind: Kind::Plain,
        ..update("p@h", 0, 1, Claim::Alive)
    };
    a.received("b@h", gossip([plain]));
    a.received("b@h", gossip([update("c@h", 1, 0, suspect("b@h"))]));
    let node = name("c@h");
    let received = Some(7);
    a.step(Event::Sampled { node, received });
    let verdict = run_verdict(&mut a, &OTHERS, Some(7));
    assert_eq!(
        notices(&verdict),
        ["contested c@h: not all members can be notified"]
    );
}

#[test]
fn guardians_make_plain_node_disconnect() {
    let mut reported = 0;
    for me in ["a@h", "b@h", "d@h", "e@h"] {
        let all_nodes = ["a@h", "b@h", "c@h", "d@h", "e@h"];
        let others: Vec<&str> = all_nodes.into_iter().filter(|other| *other != me).collect();
        let survivors: Vec<&str> = others
            .iter()
            .copied()
            .filter(|other| *other != "c@h")
            .collect();
        let mut node = Node::with_members(
            Config {
                evict: true,
                ..config(me)
            },
            &others,
        );
        node.connected("p@h");
        let plain = Update {
            kind: Kind::Plain,
            ..update("p@h", 0, 1, Claim::Alive)
        };
        node.received(survivors[0], gossip([plain]));
        node.received(survivors[0], gossip([update("c@h", 1, 0, Claim::Dead)]));
        let received = Some(7);
        let c = name("c@h");
        node.step(Event::Sampled { node: c, received });
        let verdict = run_verdict(&mut node, &survivors, Some(7));
        let expected = Task::EvictAt {
            at: name("p@h"),
            node: name("c@h"),
        };
        assert!(
            verdict.tasks.contains(&Task::Evict { node: name("c@h") }),
            "{verdict:?}"
        );
        reported += usize::from(verdict.tasks.contains(&expected));
    }
    assert_eq!(reported, 3, "three of four");
}
