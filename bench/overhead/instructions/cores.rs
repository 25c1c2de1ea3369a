//! The cluster core in isolation: members run in virtual time, with no network delay.

use std::collections::VecDeque;
use std::sync::Arc;

use tiebeam_core::raft::MemberId;
use tiebeam_core::raft::fsm::Expect;
use tiebeam_core::raft::group::{self, Stored, Timing, Voters};
use tiebeam_core::registry::{self, OnConflict};
use tiebeam_core::{
    Answer, CallId, Cluster, Command, Config, Duration, Event, Instant, Kind, NodeName, Question,
};

/// Registers names, which replicate to the two other members.
pub fn register(count: u32) {
    let mut cores = Cores::start(3);
    for number in 0..count {
        let command = registry::Command::Register {
            scope: "default".into(),
            name: format!("session/{number:012}").into_bytes().into(),
            pid: [&number.to_be_bytes()[..], &[88; 32]].concat().into(),
            meta: [][..].into(),
            on_conflict: OnConflict::Notify,
            resolve: false,
            claimed: false,
            replace: registry::Replace::No,
        };
        cores.request(0, Command::Registry(command));
        cores.pass(Duration::from_millis(1));
    }
    assert_eq!(cores.answers, count);
}

/// Writes keys through the Raft leader or a follower, with no disk latency.
pub fn write(count: u32) {
    let mut cores = Cores::start(3);
    for number in 0..count {
        let command = group::Command::Put {
            key: format!("key/{number:012}").into_bytes(),
            value: Arc::from([7; 100]),
            expect: Expect::Anything,
        };
        let timeout = Duration::from_secs(30);
        cores.request(0, Command::Raft(group::Request { command, timeout }));
        while cores.answers <= number {
            cores.pass(Duration::from_millis(1));
        }
    }
}

/// Runs twenty idle members for `count` seconds.
pub fn probe(count: u32) {
    let mut cores = Cores::start(20);
    cores.pass(Duration::from_secs(u64::from(count)));
}

struct Cores {
    names: Vec<NodeName>,
    members: Vec<Cluster>,
    now: Instant,
    /// Pending events, each with its member's index.
    events: VecDeque<(usize, Event)>,
    /// Number of completed calls.
    answers: u32,
}

impl Cores {
    /// Starts a fully connected cluster. The first three members are voters.
    fn start(count: usize) -> Self {
        let names: Vec<_> = (0..count)
            .map(|number| NodeName::parse(&format!("n{number:02}@host")).expect("valid name"))
            .collect();
        let members = (0..count).map(|number| {
            let mut config = Config::new(names[number].clone(), 1, Kind::Rust);
            config.seed = number as u64 + 1;
            config.leadership = (number < 3).then(|| group::Config {
                member: MemberId(number as u64 + 1),
                voters: Voters::Named(names[..3].to_vec()),
                timing: Timing::LAN,
                stored: Stored::default(),
            });
            Cluster::new(config).expect("valid configuration")
        });
        let mut cores = Self {
            members: members.collect(),
            names,
            now: Instant::from_millis(1),
            events: VecDeque::new(),
            answers: 0,
        };
        for a in 0..count {
            for b in (0..count).filter(|b| *b != a) {
                let to = cores.names[b].clone();
                cores
                    .events
                    .push_back((a, Event::Connected { to, visible: true }));
            }
        }
        // Let membership converge and the Raft group bootstrap.
        cores.pass(Duration::from_secs(5));
        cores
    }

    fn request(&mut self, member: usize, command: Command) {
        self.events.push_back((
            member,
            Event::Asked {
                call: CallId(0),
                command,
            },
        ));
    }

    /// Advances virtual time, processing all events that fall due.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            while let Some((member, event)) = self.events.pop_front() {
                self.step(member, event);
            }
            let due = self.members.iter().enumerate();
            let due = due
                .filter_map(|(member, core)| Some((core.deadline()?, member)))
                .min();
            match due {
                Some((at, member)) if at <= end => {
                    self.now = self.now.max(at);
                    self.events.push_back((member, Event::Woke));
                }
                _ => break,
            }
        }
        self.now = end;
    }

    fn step(&mut self, member: usize, event: Event) {
        let core = &mut self.members[member];
        core.handle(self.now, event);
        let ready = core.ready();
        for question in ready.questions {
            if let Question::Sample { node } = question {
                // Increasing samples indicate traffic on the connection.
                let received = Some(self.now.as_micros());
                self.events
                    .push_front((member, Event::Sampled { node, received }));
            }
        }
        for disk in ready.writes {
            let token = disk.write.token;
            self.events.push_back((member, Event::Persisted { token }));
        }
        for (to, bytes) in ready.messages {
            let from = self.names[member].clone();
            let to = self
                .names
                .iter()
                .position(|name| *name == to)
                .expect("known member");
            self.events.push_back((to, Event::Received { from, bytes }));
        }
        for (_, answer) in ready.answers {
            assert!(
                matches!(
                    answer,
                    Answer::Registry(registry::Answer::Done) | Answer::Raft(group::Answer::Done(_))
                ),
                "{answer}"
            );
            self.answers += 1;
        }
    }
}
