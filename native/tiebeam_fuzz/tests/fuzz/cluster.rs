//! Three cores exercise all cluster features while their messages are corrupted. The sequences are
//! long, so that the corruption also hits states that take time to reach.

use std::sync::Arc;

use tiebeam_core::raft::MemberId;
use tiebeam_core::raft::fsm::{Expect, Kind as ClaimKind};
use tiebeam_core::raft::group::{self, Read, Report, Stored, Voters};
use tiebeam_core::registry::{self, OnConflict};
use tiebeam_core::{
    CallId, Cluster, Command, Config, Duration, Event, Instant, Kind, MAX_PEERS, NodeName,
    Question, Random, Task, Timing,
};
use tiebeam_fuzz::{choose, damaged, repeat};

/// Number of events per sequence.
const STEPS: usize = 3_000;

/// Number of messages kept for corruption or replay.
const MAX_RECORDED: usize = 64;

/// Maximum number of messages, notices and reports per event, in a cluster with three nodes and a
/// few names.
const ITEMS_MAX: usize = 10_000;

const NAMES: [&str; 3] = ["a@h", "b@h", "c@h"];

struct World {
    now: Instant,
    cores: Vec<Cluster>,
    /// Messages in flight: sender, receiver, bytes.
    in_flight: Vec<(usize, usize, Vec<u8>)>,
    recorded: Vec<Vec<u8>>,
    calls: u64,
    /// Whether a leader was ever elected.
    had_leader: bool,
}

fn name(node: usize) -> NodeName {
    NodeName::parse(NAMES[node]).unwrap()
}

impl World {
    fn new(random: &mut Random) -> Self {
        let cores = (0..NAMES.len()).map(|own| {
            let member = MemberId(own as u64 + 1);
            let voters = Voters::Named((0..NAMES.len()).map(name).collect());
            let leadership = group::Config {
                member,
                voters,
                timing: group::Timing::LAN,
                stored: Stored::default(),
            };
            Cluster::new(Config {
                join: (0..NAMES.len()).map(name).collect(),
                seed: random.bits(),
                timing: Timing::fast(),
                leadership: Some(leadership),
                evict: true,
                ..Config::new(name(own), 1, Kind::Rust)
            })
            .unwrap()
        });
        let cores = cores.collect();
        let mut world = Self {
            now: Instant::ZERO,
            cores,
            in_flight: Vec::new(),
            recorded: vec![vec![1]],
            calls: 0,
            had_leader: false,
        };
        for (one, other) in [(0, 1), (1, 2), (2, 0)] {
            world.connect(one, other, random);
        }
        world
    }

    fn connect(&mut self, one: usize, other: usize, random: &mut Random) {
        for (at, to) in [(one, other), (other, one)] {
            let (to, visible) = (name(to), true);
            self.step(at, Event::Connected { to, visible }, random);
        }
    }

    /// Steps a core and performs its effects, like a driver.
    fn step(&mut self, at: usize, event: Event, random: &mut Random) {
        let mut events = vec![event];
        let mut count = 0;
        while let Some(event) = events.pop() {
            self.cores[at].handle(self.now, event);
            let ready = self.cores[at].ready();
            count += ready.messages.len() + ready.notices.len() + ready.reports.len();
            assert!(count < ITEMS_MAX, "one event, {count} items");
            for query in ready.questions {
                events.push(match query {
                    Question::Sample { node } => Event::Sampled {
                        node,
                        received: (random.below(4) > 0).then(|| random.below(1_000_000)),
                    },
                    Question::Check { id, .. } => Event::Checked {
                        id,
                        alive: random.below(2) == 0,
                    },
                });
            }
            for report in ready.reports {
                if let Report::Led(leadership) = report {
                    self.had_leader |= leadership.leader.is_some();
                }
            }
            events.extend(ready.writes.into_iter().map(|disk| Event::Persisted {
                token: disk.write.token,
            }));
            for (to, bytes) in ready.messages {
                // Corrupt messages can make a core send to a node that does not exist.
                let Some(to) = NAMES.iter().position(|name| *name == to.as_str()) else {
                    continue;
                };
                if self.recorded.len() == MAX_RECORDED {
                    self.recorded
                        .swap_remove(random.below(MAX_RECORDED as u64) as usize);
                }
                self.recorded.push(bytes.clone());
                self.in_flight.push((at, to, bytes));
            }
            for task in ready.tasks {
                if let Task::Observe { node, probe } = task {
                    events.push(Event::Observed { node, probe });
                }
            }
        }
        assert!(self.cores[at].view().members().count() <= MAX_PEERS + 1);
    }

    fn random_step(&mut self, random: &mut Random) {
        let at = random.below(NAMES.len() as u64) as usize;
        let other = (at + 1 + random.below(2) as usize) % NAMES.len();
        match random.below(100) {
            0..70 if !self.in_flight.is_empty() => {
                let index = random.below(self.in_flight.len().min(8) as u64) as usize;
                let (from, to, bytes) = self.in_flight.remove(index);
                let from = name(from);
                self.step(to, Event::Received { from, bytes }, random);
            }
            70..82 => {
                let bytes = damaged(random, &self.recorded);
                let from = name(other);
                self.step(at, Event::Received { from, bytes }, random);
            }
            82 => {
                for (at, from) in [(at, other), (other, at)] {
                    let from = name(from);
                    self.step(at, Event::Disconnected { from }, random);
                }
                self.in_flight.clear();
            }
            83..86 => self.connect(at, other, random),
            86..94 => {
                let call = CallId(self.calls);
                self.calls += 1;
                let command = command(random);
                self.step(at, Event::Asked { call, command }, random);
            }
            _ => {
                let span = Duration::from_millis(random.below(300));
                self.now = self.now + span;
                for at in 0..NAMES.len() {
                    self.step(at, Event::Woke, random);
                }
            }
        }
        // A slow network loses messages.
        if self.in_flight.len() > 1_000 {
            self.in_flight.drain(..500);
        }
    }
}

fn command(random: &mut Random) -> Command {
    let text = |random: &mut Random| format!("n{}", random.below(20));
    let bytes = |random: &mut Random| Arc::<[u8]>::from(text(random).as_bytes());
    let leadership = |command| {
        Command::Raft(group::Request {
            command,
            timeout: Duration::from_millis(500),
        })
    };
    let scope = "default".to_owned();
    match random.below(10) {
        0 => Command::SetMetadata(text(random).into_bytes()),
        1 => Command::Broadcast(text(random).into_bytes()),
        2 | 3 => Command::Registry(registry::Command::Register {
            scope,
            name: bytes(random),
            pid: bytes(random),
            meta: bytes(random),
            on_conflict: OnConflict::Notify,
            resolve: random.below(2) == 0,
            claimed: random.below(2) == 0,
            replace: match random.below(4) {
                0 => registry::Replace::Yes,
                _ => registry::Replace::No,
            },
        }),
        4 => Command::Registry(registry::Command::Unregister {
            scope,
            name: bytes(random),
            pid: None,
        }),
        5 => Command::Registry(registry::Command::Join {
            scope,
            group: bytes(random),
            pid: bytes(random),
            meta: bytes(random),
        }),
        6 => leadership(group::Command::Put {
            key: text(random).into_bytes(),
            value: bytes(random),
            expect: Expect::Anything,
        }),
        7 => leadership(group::Command::Get {
            key: text(random).into_bytes(),
            read: Read::Linear,
        }),
        8 => leadership(group::Command::Acquire {
            kind: *choose(random, &[ClaimKind::Lock, ClaimKind::Singleton]),
            name: text(random).into_bytes(),
            value: bytes(random),
            ttl: None,
            pid: bytes(random),
            wait: random.below(2) == 0,
        }),
        _ => leadership(group::Command::StepDown { to: None }),
    }
}

#[test]
fn fuzz_cluster() {
    let mut elections = 0;
    repeat("cluster", 16, |random| {
        let mut world = World::new(random);
        for _ in 0..STEPS {
            world.random_step(random);
        }
        elections += usize::from(world.had_leader);
    });
    assert!(elections > 0, "the damage never met a leader");
}
