//! The names of a hung node leave the tables long before its connection closes.

use alloc::vec::Vec;

use super::world::World;
use super::{name, register};
use crate::raft::fsm::Kind;
use crate::raft::group;
use crate::{CallId, Command, Diagnostic, Duration, Event, Task};

const NODES: [&str; 3] = ["a@h", "b@h", "c@h"];

/// Three connected nodes. `hung` has the name "child".
fn cluster(expect: usize, hung: &str) -> World {
    let mut world = World::default();
    for node in NODES {
        world.start(node, expect, &NODES);
    }
    world.send(hung, register("child", "old"));
    world.run(3000);
    world
}

fn claim(world: &mut World, node: &str) {
    claim_name(world, node, b"slot");
}

/// Makes `node` hold a claim, with a value as the drivers write it.
pub(super) fn claim_name(world: &mut World, node: &str, name: &[u8]) {
    let mut value = Vec::from([131, 104, 2, 88, 119, node.len() as u8]);
    value.extend(node.bytes());
    value.extend([0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 1, 106]);
    let command = group::Command::Acquire {
        kind: Kind::Singleton,
        name: name.to_vec(),
        value: value.into(),
        ttl: None,
        pid: b"manager"[..].into(),
        wait: false,
    };
    let timeout = Duration::from_secs(5);
    let command = Command::Raft(group::Request { command, timeout });
    let call = CallId(2);
    world.send(node, Event::Asked { call, command });
}

fn holder(world: &mut World, node: &str) -> Option<Vec<u8>> {
    let mut entries = world.cluster(node).view().entries();
    let entry = entries.find(|entry| entry.key.name() == b"child")?;
    Some(entry.pid.to_vec())
}

fn await_hidden(world: &mut World, hung: &str, limit: u64) -> u64 {
    let others = || NODES.into_iter().filter(|node| *node != hung);
    world.run_until(limit, |world| {
        others().all(|node| holder(world, node).is_none())
    })
}

fn is_led_without(world: &mut World, hung: &str) -> bool {
    NODES.into_iter().filter(|node| *node != hung).all(|node| {
        let group = world.cluster(node).group.as_ref().unwrap();
        group.leader().is_some_and(|leader| leader.as_str() != hung)
    })
}

#[test]
fn session_expiry_hides_names() {
    // Each node in turn, so one is the leader, at each phase of the probes and keep-alives.
    for hung in NODES {
        for phase in (500..2500).step_by(250) {
            let mut world = cluster(3, hung);
            claim(&mut world, hung);
            world.run(phase);
            world.node(hung).frozen = true;
            // A session's 3 s count only while there is a leader. An election takes 700 to 1100 ms,
            // so a hung leader is a suspect by the expiry. A follower may need the probe's 500 ms.
            let election = world.run_until(1150, |world| is_led_without(world, hung));
            let limit = if election > 0 { 3050 } else { 3550 };
            let elapsed = await_hidden(&mut world, hung, limit);
            assert!(
                elapsed >= 2000,
                "hidden after {elapsed} ms, within the session"
            );
        }
    }
}

#[test]
fn thawed_node_cannot_reclaim_replaced_names() {
    let mut world = cluster(3, "c@h");
    claim(&mut world, "c@h");
    world.send("c@h", register("other", "survivor"));
    world.run(500);
    world.node("c@h").frozen = true;
    await_hidden(&mut world, "c@h", 4000);
    world.send("a@h", register("child", "new"));
    world.run(1000);

    world.node("c@h").frozen = false;
    world.run(1000);
    let pid = b"old"[..].into();
    world.send("c@h", Event::Exited { pid });
    world.run(2000);
    for node in NODES {
        assert_eq!(holder(&mut world, node), Some(b"new".to_vec()));
        assert_eq!(world.cluster(node).view().entries().count(), 2);
    }
    let a = world.node("a@h");
    assert!(!a.tasks.iter().any(|task| matches!(task, Task::Lost(_))));
    let hung = name("c@h");
    let logged = [
        Diagnostic::Unresponsive(hung.clone()),
        Diagnostic::Responsive(hung),
    ];
    assert_eq!(a.diagnostics, logged);
}

#[test]
fn suspicion_timeout_hides_names_without_claims() {
    for expect in [0, 3] {
        let mut world = cluster(expect, "c@h");
        world.node("c@h").frozen = true;
        let elapsed = await_hidden(&mut world, "c@h", 10_000);
        assert!(
            elapsed >= 4000,
            "hidden after {elapsed} ms, within the suspicion"
        );
        world.node("c@h").frozen = false;
        world.run_until(1000, |world| holder(world, "a@h").is_some());
    }
}

#[test]
fn short_pause_hides_nothing() {
    let mut world = cluster(3, "c@h");
    claim(&mut world, "c@h");
    world.run(500);
    world.node("c@h").frozen = true;
    world.run(1800);
    world.node("c@h").frozen = false;
    world.run(10_000);
    assert_eq!(world.node("a@h").diagnostics, []);
}
