//! One command ends the wait of a first start, and never starts a second Raft group.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::name;
use super::world::World;
use crate::raft::group::{self, Answer, Request, Voters, WitnessReply};
use crate::{CallId, Command, Diagnostic, Duration, Event, Instant};

const NODES: [&str; 3] = ["a@h1", "b@h2", "c@h3"];
const SEEDS: [&str; 4] = ["a@h1", "b@h2", "c@h3", "gone@h4"];

/// Starts [`NODES`], which then wait for a seed that is down.
fn waiting(mut world: World, voters: &Voters) -> World {
    world.disk_latency = 20;
    for node in NODES {
        world.start_with(node, Some(voters.clone()), &SEEDS);
    }
    world.run(5_000);
    world
}

fn force(world: &mut World, node: &str) {
    let request = Request {
        command: group::Command::ForceNewGroup,
        timeout: Duration::from_secs(4),
    };
    let (call, command) = (CallId(world.now), Command::Raft(request));
    world.send(node, Event::Asked { call, command });
}

#[track_caller]
fn reply(world: &mut World, node: &str) -> Answer {
    world.run_until(5_000, |world| !world.node(node).answers.is_empty());
    match world.node(node).answers.remove(0) {
        (_, crate::Answer::Raft(answer)) => answer,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_refused(world: &mut World, node: &str, text: &str) {
    force(world, node);
    let reply = reply(world, node);
    let is_expected = matches!(&reply, Answer::Refused(reason) if reason.contains(text));
    assert!(is_expected, "{reply:?}");
}

fn logged(world: &mut World, is_match: fn(&Diagnostic) -> bool) -> Vec<String> {
    let all = NODES
        .iter()
        .flat_map(|it| world.node(it).diagnostics.clone());
    all.filter(is_match).map(|it| it.to_string()).collect()
}

#[test]
fn any_voter_starts_the_group_and_the_others_get_their_votes() {
    let named = Voters::Named(NODES.map(name).into());
    for node in NODES {
        for (world, voters) in [
            (World::with_range(), &Voters::Expect(1)),
            (World::default(), &Voters::Expect(3)),
            (World::default(), &named),
        ] {
            let mut world = waiting(world, voters);
            force(&mut world, node);
            assert!(matches!(reply(&mut world, node), Answer::Done(_)));
            world.await_ready(&NODES);
            world.run_until(30_000, |world| {
                let quorum = world.cluster(node).view().quorum();
                quorum.is_some_and(|quorum| quorum.voters.len() == 3)
            });
            let errors = logged(&mut world, Diagnostic::is_error);
            let names_seed = matches!(&errors[..], [error] if error.contains("on gone@h4."));
            assert!(names_seed, "{voters:?}: {errors:?}");
        }
    }
}

#[test]
fn commands_on_two_nodes_start_one_group() {
    for [first, second] in [[NODES[0], NODES[2]], [NODES[2], NODES[0]]] {
        for delay in (0..60).chain(480..560).step_by(5) {
            let context = format!("{second} {delay} ms after {first}");
            let mut world = waiting(World::with_range(), &Voters::Expect(1));
            force(&mut world, first);
            world.run(delay);
            force(&mut world, second);
            let replies = [first, second].map(|node| reply(&mut world, node));
            let done = replies.iter().filter(|it| matches!(it, Answer::Done(_)));
            assert_eq!(done.count(), 1, "{context}: {replies:?}");
            world.await_ready(&NODES);
            let yields = logged(&mut world, |it| it.event() == "group_yielded");
            assert_eq!(yields, [""; 0], "{context}");
        }
    }
}

#[test]
fn node_with_data_that_arrives_in_time_is_joined_instead() {
    let mut world = waiting(World::with_range(), &Voters::Expect(1));
    world.start(SEEDS[3], 1, &[]);
    world.isolate(SEEDS[3]);
    world.await_ready(&SEEDS[3..]);
    force(&mut world, NODES[0]);
    world.run(100);
    world.isolated.clear();
    world.dial(NODES[0], SEEDS[3]);
    assert!(matches!(reply(&mut world, NODES[0]), Answer::Refused(_)));
    world.await_ready(&SEEDS);
    assert_eq!(logged(&mut world, Diagnostic::is_error), [""; 0]);
}

#[test]
fn node_without_a_vote_refuses() {
    let mut world = World::with_range();
    world.policy.declines_vote = true;
    world.start(NODES[0], 1, &SEEDS);
    assert_refused(&mut world, NODES[0], "not to vote");
}

#[test]
fn node_that_stops_replies() {
    let mut world = waiting(World::with_range(), &Voters::Expect(1));
    force(&mut world, NODES[0]);
    let why = "disk full".into();
    world.send(NODES[0], Event::Unpersisted { why });
    assert_eq!(reply(&mut world, NODES[0]), Answer::Stopped);
}

#[test]
fn group_must_win_the_record_of_the_witness() {
    let mut world = World::with_range();
    world.policy.witness_timeout = Some(group::DEFAULT_WITNESS_TIMEOUT);
    world.start(NODES[0], 1, &SEEDS);
    world.run(100);
    assert_refused(&mut world, NODES[0], "witness");

    let mut record = None;
    let mut serve_witness = |world: &mut World, millis: u64| {
        for _ in 0..millis / 10 {
            world.run(10);
            let now = Instant::from_millis(world.now);
            if let Some(call) = world.node(NODES[0]).witness_call.take() {
                let reply = match (call.swap, record.clone()) {
                    (Some(swap), _) => {
                        record = Some(swap.record);
                        WitnessReply::Swapped
                    }
                    (None, Some(record)) => WitnessReply::Found(record, Duration::ZERO),
                    (None, None) => WitnessReply::Empty,
                };
                world.cluster(NODES[0]).witness_replied(now, call.id, reply);
            }
        }
    };
    serve_witness(&mut world, 10_000);
    force(&mut world, NODES[0]);
    serve_witness(&mut world, 3_000);
    assert!(matches!(reply(&mut world, NODES[0]), Answer::Done(_)));
    assert!(world.is_ready(NODES[0]) && record.is_some());
}
