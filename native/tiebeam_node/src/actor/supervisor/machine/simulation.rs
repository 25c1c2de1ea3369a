//! Seeded property tests of the supervisor under random events.
//!
//! To replay a seed:
//!
//! ```sh
//! TIEBEAM_SEED=42 cargo test -p tiebeam_node supervisor::machine::simulation::manual_replay \
//!     -- --ignored --nocapture
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::resilience::Jitter;

/// A child process.
#[derive(Debug)]
struct Alive {
    ready: bool,
    /// Whether the process was sent an exit signal.
    signalled: bool,
}

/// A supervisor with its child processes and pending requests.
struct World {
    machine: Machine,
    settings: Settings,
    random: Random,
    now: Duration,
    verbose: bool,
    alive: BTreeMap<Key, Alive>,
    /// Children added to the state machine and not yet removed.
    specs: BTreeMap<Key, Rules>,
    /// Children allowed to be down, because they were terminated on request or completed.
    may_be_down: BTreeSet<Key>,
    next_key: u64,
    next_call: u64,
    unanswered: BTreeMap<CallId, ChildRequest>,
    /// The last child started and (next field) the last child stopped in the current plan.
    last_start: Option<Key>,
    last_signalled: Option<Key>,
    exited: Option<ExitCause>,
    /// Times of unrequested exits.
    crashes: Vec<Duration>,
    counts: Counts,
}

/// Event counts, to check that the runs exercised the properties.
#[derive(Debug, Default)]
struct Counts {
    crashes: usize,
    kills: usize,
    replies: usize,
    failed_starts: usize,
    exits: usize,
    settled: usize,
}

const STRATEGIES: [Strategy; 3] = [
    Strategy::OneForOne,
    Strategy::OneForAll,
    Strategy::RestForOne,
];

impl World {
    fn new(seed: u64, verbose: bool) -> Self {
        let mut random = Random::from_seed(seed);
        let backoff = match random.below(3) {
            0 => Backoff::none(),
            1 => Backoff::constant(Duration::from_millis(300)),
            _ => Backoff::exponential(Duration::from_millis(50), Duration::from_secs(2))
                .jitter(Jitter::Full),
        };
        let settings = Settings {
            strategy: STRATEGIES[random.below(3) as usize],
            // With these values, a minority of supervisors exceed their intensity.
            intensity: [2, 20, 1000][random.below(3) as usize],
            period: Duration::from_secs(5),
            backoff,
        };
        let count = random.below(6);
        let specs: BTreeMap<_, _> = (0..count)
            .map(|key| (Key(key), any_rules(&mut random)))
            .collect();
        let machine = Machine::new(
            settings,
            specs.iter().map(|(key, rules)| (*key, *rules)),
            Random::from_seed(seed),
        );
        let mut world = Self {
            machine,
            settings,
            random,
            now: Duration::ZERO,
            verbose,
            alive: BTreeMap::new(),
            specs,
            may_be_down: BTreeSet::new(),
            next_key: count,
            next_call: 0,
            unanswered: BTreeMap::new(),
            last_start: None,
            last_signalled: None,
            exited: None,
            crashes: Vec::new(),
            counts: Counts::default(),
        };
        world.step(Event::Woke);
        world
    }

    fn step(&mut self, event: Event) {
        if self.verbose {
            println!("{:?} {event:?}", self.now);
        }
        let mut actions = Vec::new();
        self.machine.step(self.now, event, &mut actions);
        for action in actions {
            if self.verbose {
                println!("    {action:?}");
            }
            self.on_action(action);
        }
    }

    fn on_action(&mut self, action: Action) {
        assert!(self.exited.is_none(), "nothing is done after the end");
        match action {
            Action::Start(key) => {
                assert!(self.specs.contains_key(&key), "only children are started");
                let process = Alive {
                    ready: false,
                    signalled: false,
                };
                assert!(
                    self.alive.insert(key, process).is_none(),
                    "a child has one process at most"
                );
                let unready = self.alive.values().filter(|process| !process.ready);
                assert_eq!(unready.count(), 1, "one child is started at a time");
                if self.settings.strategy != Strategy::OneForOne {
                    let is_match = |request: &ChildRequest| *request == ChildRequest::Restart(key);
                    if self.unanswered.values().any(is_match) {
                        self.reset_plan();
                    }
                    let before = self.last_start.replace(key);
                    assert!(before < Some(key), "a group is started in order");
                }
                self.last_signalled = None;
                self.may_be_down.remove(&key);
            }
            Action::Shutdown(key) => {
                let process = self.alive.get_mut(&key).expect("only who runs is ended");
                assert!(!process.signalled, "nobody is told twice");
                process.signalled = true;
                let signalled = self.alive.values().filter(|process| process.signalled);
                assert_eq!(signalled.count(), 1, "one child is ended at a time");
                self.check_stop_order(key);
            }
            Action::Kill(key) => {
                self.counts.kills += 1;
                assert!(self.alive.contains_key(&key), "only who runs is ended");
                let signalled = self.alive.get_mut(&key).is_some_and(|process| {
                    // A child that ignored `shutdown` gets a second signal.
                    std::mem::replace(&mut process.signalled, true)
                });
                if !signalled {
                    self.check_stop_order(key);
                }
            }
            Action::Forget(key) => {
                assert!(!self.alive.contains_key(&key), "who runs is a child");
                self.specs
                    .remove(&key)
                    .expect("children are forgotten once");
                self.may_be_down.remove(&key);
            }
            Action::Reply(call, reply) => {
                self.counts.replies += 1;
                self.reset_plan();
                let request = self.unanswered.remove(&call).expect("one answer a request");
                match (request, reply) {
                    (ChildRequest::Terminate(key), Reply::Done) => {
                        assert!(!self.alive.contains_key(&key), "it has ended");
                        self.may_be_down.insert(key);
                    }
                    (ChildRequest::Restart(key), Reply::Failed(_)) => {
                        self.may_be_down.insert(key);
                    }
                    (ChildRequest::Delete(key), Reply::Done) => {
                        assert!(!self.specs.contains_key(&key), "it is forgotten");
                    }
                    _ => {}
                }
            }
            Action::Ready => {}
            Action::Exit(end) => {
                assert!(self.alive.is_empty(), "no child outlives its supervisor");
                if end == ExitCause::Intensity {
                    let recent = self.crashes.iter().rev();
                    let recent = recent
                        .take_while(|at| self.now.saturating_sub(**at) <= self.settings.period * 2);
                    assert!(
                        recent.count() > self.settings.intensity as usize,
                        "it gives up after too many restarts only"
                    );
                }
                self.counts.exits += 1;
                self.exited = Some(end);
            }
        }
    }

    fn check_stop_order(&mut self, key: Key) {
        let before = self.last_signalled.replace(key);
        assert!(
            before.is_none_or(|before| before > key),
            "the last one is ended first"
        );
        self.last_start = None;
    }

    /// Resets the ordering checks for a new plan.
    fn reset_plan(&mut self) {
        self.last_start = None;
        self.last_signalled = None;
    }

    /// Applies one random event.
    fn anything(&mut self) {
        self.now += Duration::from_micros(self.random.below(200_000));
        let alive: Vec<Key> = self.alive.keys().copied().collect();
        let specs: Vec<Key> = self.specs.keys().copied().collect();
        match self.random.below(12) {
            0..=3 => self.complete_pending(),
            4..=6 => self.step(Event::Woke),
            7..=8 if !alive.is_empty() => {
                let key = alive[self.random.below(alive.len() as u64) as usize];
                self.dies(key);
            }
            9 => {
                let key = Key(self.next_key);
                self.next_key += 1;
                let rules = any_rules(&mut self.random);
                self.specs.insert(key, rules);
                self.request(ChildRequest::Add(key, rules));
            }
            10..=11 if !specs.is_empty() => {
                let key = specs[self.random.below(specs.len() as u64) as usize];
                let request = match self.random.below(3) {
                    0 => ChildRequest::Terminate(key),
                    1 => ChildRequest::Restart(key),
                    _ => ChildRequest::Delete(key),
                };
                self.request(request);
            }
            _ => {}
        }
    }

    fn request(&mut self, request: ChildRequest) {
        let call = CallId(self.next_call);
        self.next_call += 1;
        self.unanswered.insert(call, request);
        self.step(Event::Request(call, request));
    }

    /// Exits a process, spontaneously unless it was sent an exit signal.
    fn dies(&mut self, key: Key) {
        let process = self.alive.remove(&key).expect("it runs");
        let abnormal = self.random.below(3) > 0;
        let reason = Term::atom(if process.signalled {
            "shutdown"
        } else if abnormal {
            "crash"
        } else {
            "normal"
        });
        if !process.ready {
            self.counts.failed_starts += 1;
        }
        if !process.signalled {
            self.reset_plan();
            self.counts.crashes += 1;
            self.crashes.push(self.now);
        }
        let transient = self
            .specs
            .get(&key)
            .is_some_and(|rules| rules.restart == Restart::Transient);
        if process.ready && transient && !abnormal {
            self.may_be_down.insert(key);
        }
        self.step(Event::Exited(key, reason));
    }

    /// Completes one pending start or shutdown. Starts occasionally fail.
    fn complete_pending(&mut self) {
        let signalled = self
            .alive
            .iter()
            .find(|(_, process)| process.signalled || !process.ready);
        let Some((key, process)) = signalled.map(|(key, process)| (*key, process.signalled)) else {
            return;
        };
        if process || self.random.below(8) == 0 {
            self.dies(key);
        } else if let Some(process) = self.alive.get_mut(&key) {
            process.ready = true;
            self.step(Event::Started(key));
        }
    }

    /// Runs without further failures until the supervisor is idle.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            if self.exited.is_some() {
                return;
            }
            let signalled = self
                .alive
                .iter()
                .find(|(_, process)| process.signalled || !process.ready)
                .map(|(key, process)| (*key, process.signalled));
            match signalled {
                Some((key, true)) => self.dies(key),
                Some((key, false)) => {
                    if let Some(process) = self.alive.get_mut(&key) {
                        process.ready = true;
                    }
                    self.step(Event::Started(key));
                }
                None => match self.machine.deadline() {
                    Some(at) => {
                        self.now = self.now.max(at);
                        self.step(Event::Woke);
                    }
                    None => return self.check_settled(),
                },
            }
        }
        panic!("it does not come to rest");
    }

    fn check_settled(&mut self) {
        self.counts.settled += 1;
        assert_eq!(
            self.unanswered,
            BTreeMap::new(),
            "all requests are answered"
        );
        for (key, rules) in &self.specs {
            let runs = self.alive.contains_key(key);
            let state = self.machine.state(*key);
            let expected = if runs { State::Up } else { State::Down };
            assert_eq!(state, Some(expected), "{key:?}");
            assert!(
                runs || self.may_be_down.contains(key),
                "{key:?} ({:?}) is down without a reason",
                rules.restart
            );
            assert!(
                runs || rules.restart != Restart::Temporary,
                "temporary children are forgotten"
            );
        }
        for key in self.alive.keys() {
            assert!(self.specs.contains_key(key), "{key:?} runs and is no child");
        }
    }
}

impl PartialEq for ChildRequest {
    fn eq(&self, other: &Self) -> bool {
        format!("{self:?}") == format!("{other:?}")
    }
}

fn any_rules(random: &mut Random) -> Rules {
    Rules {
        is_replaceable: false,
        restart: match random.below(4) {
            0..=1 => Restart::Permanent,
            2 => Restart::Transient,
            _ => Restart::Temporary,
        },
        shutdown: match random.below(4) {
            0 => Shutdown::Brutal,
            1 => Shutdown::Infinity,
            _ => Shutdown::Timeout(Duration::from_millis(200)),
        },
    }
}

fn run(seed: u64, verbose: bool) -> Counts {
    let mut world = World::new(seed, verbose);
    for round in 0..3 {
        for _ in 0..100 {
            if world.exited.is_none() {
                world.anything();
            }
        }
        if round == 2 && world.exited.is_none() {
            world.reset_plan();
            world.step(Event::Stop);
        }
        world.settle();
    }
    assert!(world.exited.is_some(), "it ends when it is told to");
    world.counts
}

#[test]
fn invariants_hold_for_many_seeds() {
    let mut total = Counts::default();
    for seed in 0..3_000 {
        let result = std::panic::catch_unwind(|| run(seed, false));
        let Ok(counts) = result else {
            panic!(
                "seed {seed} breaks a property. Replay: TIEBEAM_SEED={seed} \
                 cargo test -p tiebeam_node \
                 supervisor::machine::simulation::manual_replay -- --ignored --nocapture"
            );
        };
        total.crashes += counts.crashes;
        total.kills += counts.kills;
        total.replies += counts.replies;
        total.failed_starts += counts.failed_starts;
        total.exits += counts.exits;
        total.settled += counts.settled;
    }
    // Check that the runs exercised the properties.
    assert!(total.crashes > 10_000, "{total:?}");
    assert!(total.kills > 1_000, "{total:?}");
    assert!(total.replies > 10_000, "{total:?}");
    assert!(total.failed_starts > 1_000, "{total:?}");
    assert!(total.settled > 1_000, "{total:?}");
    assert_eq!(total.exits, 3_000, "{total:?}");
}

#[test]
#[ignore = "replays the seed in TIEBEAM_SEED"]
fn manual_replay() {
    let seed = std::env::var("TIEBEAM_SEED").expect("TIEBEAM_SEED is set");
    let seed = seed.parse().expect("TIEBEAM_SEED is a number");
    println!("{:#?}", run(seed, true));
}
