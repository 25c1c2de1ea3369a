use std::collections::{BTreeMap, VecDeque};
use std::format;
use std::vec::Vec;

use super::super::{Action, Event, Id, Inbox, MAX_KEPT_BYTES, Outbox};
use crate::shutdown::StopPlan;
use crate::{Duration, Instant, NodeName, Random};

/// An outbox and its messages' payloads.
struct Node {
    outbox: Outbox<&'static str, u32>,
    payloads: BTreeMap<u64, u32>,
    /// Whether its replies to offers are lost.
    is_silent: bool,
    stopped_at: Option<Instant>,
    stalled: Duration,
}

/// Nodes with outboxes, and receivers that share one inbox and read their mailboxes on demand.
#[derive(Default)]
struct World {
    now: Instant,
    nodes: Vec<Node>,
    receivers: Vec<u32>,
    /// The sending node, its call, the receiver, the ID and the payload.
    in_flight: VecDeque<(usize, u64, u32, Id, u32)>,
    inbox: Inbox<[u8; 16]>,
    /// Receivers and payloads.
    handled: Vec<(u32, u32)>,
}

fn name(node: usize) -> NodeName {
    NodeName::parse(&format!("n{node}@host")).unwrap()
}

impl World {
    fn new(nodes: u8) -> Self {
        let node = |id| Node {
            outbox: Outbox::new([id; 12]),
            payloads: BTreeMap::new(),
            is_silent: false,
            stopped_at: None,
            stalled: Duration::ZERO,
        };
        Self {
            nodes: (0..nodes).map(node).collect(),
            ..Self::default()
        }
    }

    fn send(&mut self, node: usize, payload: u32, bytes: usize) {
        let sender = &mut self.nodes[node];
        let message = sender.outbox.keep_ordered(self.now, "name", bytes, None);
        sender.payloads.insert(message.unwrap(), payload);
    }

    fn step(&mut self, node: usize, event: Event<&'static str, u32>) {
        if self.nodes[node].stopped_at.is_some() {
            return;
        }
        let mut actions = Vec::new();
        self.nodes[node].outbox.step(self.now, event, &mut actions);
        for action in actions {
            self.perform(node, action);
        }
    }

    fn perform(&mut self, node: usize, action: Action<&'static str, u32>) {
        match action {
            Action::Look(target) => {
                let receivers = self.receivers.clone();
                self.step(node, Event::Found { target, receivers });
            }
            Action::Send {
                copy,
                message,
                receiver,
                id,
            } => {
                let payload = self.nodes[node].payloads[&message];
                self.in_flight
                    .push_back((node, copy, receiver, id, payload));
            }
            Action::FindPeers => {
                let peers = (0..self.nodes.len()).rev().filter(|peer| *peer != node);
                self.step(node, Event::Peers(peers.map(name).collect()));
            }
            Action::Offer {
                offer,
                peer,
                is_continued,
                parcels,
            } => {
                let peer = (0..self.nodes.len()).find(|it| name(*it) == peer).unwrap();
                let payloads = self.nodes[node].payloads.clone();
                let peer = &mut self.nodes[peer];
                let is_open = peer.stopped_at.is_none() && peer.outbox.accepts(is_continued);
                let count = is_open.then(|| {
                    let adopted = parcels.into_iter().map_while(|(message, parcel)| {
                        let ordered = parcel.served.is_empty();
                        let key = peer
                            .outbox
                            .adopt(self.now, "name", ordered, 1, parcel)
                            .ok()?;
                        peer.payloads.insert(key, payloads[&message]);
                        Some(())
                    });
                    adopted.count()
                });
                if !peer.is_silent {
                    self.step(node, Event::Taken { offer, count });
                }
            }
            Action::Stopped => self.nodes[node].stopped_at = Some(self.now),
            Action::Stalled(total) => self.nodes[node].stalled = total,
            Action::Forget { loss, .. } => assert_eq!(loss, None),
            Action::Cancel(_) | Action::Overdue { .. } => {}
        }
    }

    /// Runs for some seconds, in each of which the receivers read up to `rate` calls.
    fn run(&mut self, seconds: u64, rate: usize) {
        for _ in 0..seconds {
            for node in 0..self.nodes.len() {
                while self.nodes[node].stopped_at.is_none()
                    && self.nodes[node]
                        .outbox
                        .deadline()
                        .is_some_and(|at| at <= self.now)
                {
                    self.step(node, Event::Woke);
                }
            }
            for _ in 0..rate.min(self.in_flight.len()) {
                let (node, copy, receiver, id, payload) = self.in_flight.pop_front().unwrap();
                if self.inbox.is_new(id.sender, id.copy, id.oldest) {
                    self.inbox.handled(&id.sender, id.copy);
                    self.handled.push((receiver, payload));
                }
                self.step(node, Event::Answered(copy));
            }
            self.now = self.now + Duration::from_secs(1);
        }
    }

    fn payloads(&self) -> Vec<u32> {
        self.handled.iter().map(|(_, payload)| *payload).collect()
    }
}

/// The receiver is absent, slow or hung, and one of the peers may never reply.
#[test]
fn rolling_stops_keep_each_message_once_and_in_order() {
    for seed in 0..30 {
        let mut random = Random::from_seed(seed);
        let mut world = World::new(4);
        let count = 1 + random.below(1200) as u32;
        for payload in 0..count {
            world.send(0, payload, 1);
        }
        world.nodes[2].is_silent = random.below(2) == 0;
        for node in 0..3 {
            if random.below(2) == 0 {
                world.receivers = Vec::from([7]);
            }
            world.step(node, Event::Stop(StopPlan::default()));
            world.run(16, random.below(3) as usize * 10);
            assert!(world.nodes[node].stopped_at.is_some(), "seed {seed}");
            assert!(world.nodes[node].outbox.is_empty(), "seed {seed}");
        }
        world.receivers = Vec::from([7]);
        world.run(5, usize::MAX);
        assert_eq!(world.payloads(), Vec::from_iter(0..count), "seed {seed}");
        assert!(world.nodes[3].outbox.is_empty(), "seed {seed}");
    }
}

#[test]
fn stopping_or_full_peers_are_skipped() {
    let mut world = World::new(4);
    world.send(0, 0, 1);
    world.send(1, 1, 1);
    world.send(2, 2, MAX_KEPT_BYTES);
    world.step(0, Event::Stop(StopPlan::default()));
    world.step(1, Event::Stop(StopPlan::default()));
    world.run(6, 0);
    let lengths = world.nodes.iter().map(|node| node.outbox.len());
    assert_eq!(Vec::from_iter(lengths), [0, 0, 1, 2]);
}

#[test]
fn stop_without_a_peer_lasts_while_it_progresses_up_to_the_limit() {
    // An absent receiver, a hung one, and a slow one.
    for (receivers, rate, seconds, stalled) in [(0, 0, 5, 5), (1, 0, 18, 18), (1, 1, 70, 2)] {
        let mut world = World::new(1);
        world.receivers = Vec::from_iter(0..receivers);
        for payload in 0..100 {
            world.send(0, payload, 1);
        }
        world.step(0, Event::Stop(StopPlan::default()));
        world.run(120, rate);
        let end = Instant::ZERO + Duration::from_secs(seconds);
        assert_eq!(world.nodes[0].stopped_at, Some(end));
        assert_eq!(world.nodes[0].stalled, Duration::from_secs(stalled));
    }
}

#[test]
fn late_stop_still_reaches_a_peer() {
    let mut world = World::new(2);
    world.send(0, 0, 1);
    let plan = StopPlan {
        stalled: Duration::from_secs(18),
        ..StopPlan::default()
    };
    world.step(0, Event::Stop(plan));
    world.run(3, 0);
    assert_eq!(world.nodes[1].outbox.len(), 1);
}

/// The peer has room for the first message only, and sends it after the second was handled.
#[test]
fn split_backlog_is_not_mistaken_for_duplicates() {
    let mut world = World::new(2);
    let filler = &mut world.nodes[1].outbox;
    let time = Some(Duration::MAX);
    filler
        .keep(Instant::ZERO, "nobody", 1, MAX_KEPT_BYTES - 1, time)
        .unwrap();
    world.nodes[1].payloads.insert(0, 9);
    world.send(0, 0, 1);
    world.send(0, 1, 1);
    world.step(0, Event::Stop(StopPlan::default()));
    world.run(9, 0);
    assert_eq!(world.nodes[0].outbox.len(), 1);
    world.receivers = Vec::from([7]);
    world.run(5, 0);
    world.in_flight.make_contiguous().sort_by_key(|call| call.0);
    world.run(1, usize::MAX);
    assert!(world.payloads().starts_with(&[1]) && world.payloads().contains(&0));
}

/// Member 7 has acknowledged its copy, 8 has exited, and 9 is slow.
#[test]
fn group_members_get_one_copy_each() {
    let mut world = World::new(2);
    world.receivers = Vec::from([7, 8, 9]);
    let message = world.nodes[0]
        .outbox
        .keep(Instant::ZERO, "name", 3, 1, None);
    world.nodes[0].payloads.insert(message.unwrap(), 0);
    world.run(1, 1);
    world.in_flight.pop_front();
    world.step(0, Event::Stop(StopPlan::default()));
    world.run(5, 0);
    world.receivers = Vec::from([7, 9]);
    world.run(5, 0);
    world.receivers = Vec::from([7, 9, 10]);
    world.run(5, usize::MAX);
    assert_eq!(world.handled, [(7, 0), (9, 0), (10, 0)]);
    assert!(world.nodes[1].outbox.is_empty());
}
