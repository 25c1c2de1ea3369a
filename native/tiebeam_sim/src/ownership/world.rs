//! The event loop: the clock, the processes and their mailboxes.

use std::collections::BTreeMap;
use std::fmt;

use tiebeam_core::dynamic_supervisor::partition::ChildId;
use tiebeam_core::placement::Participant;
use tiebeam_core::{Duration, Instant, Random};

use super::check::{History, Violation};
use super::faults::Faults;
use super::host::{Message, Node, Pid, Process};
use super::plan::{Mutant, Pattern, Plan, Promise};
use super::platform::PlatformScenario;
use super::scenario::{LinkScenario, LivesScenario, ReleaseScenario, Scenario};
use super::workload::Workload;
use super::{Counters, Rule};
use crate::Conditions;
use crate::platform::witness::Database;
use crate::world::Output;

/// Mean interval of the application's requests, and of the periodic checks.
const TICK: Duration = Duration::from_millis(100);

/// Maximum number of events in a run, about a hundred times the average. Detects busy loops.
const MAX_STEPS: u64 = 2_000_000;

/// Placed work on a few nodes, determined by its pattern and its seed.
pub struct World {
    pub(super) now: Instant,
    pub(super) random: Random,
    pub(super) plan: Plan,
    /// The cores and the network between them.
    pub(super) cluster: crate::World,
    pub(super) nodes: Vec<Node>,
    /// The nodes that a platform keeps running, oldest first.
    pub(super) deployment: Vec<usize>,
    pub(super) witness: Database,
    /// All live processes, except the one that is handling a message.
    pub(super) processes: BTreeMap<Pid, Process>,
    /// All published properties. A manager's registry metadata is an index into this list.
    pub(super) participants: Vec<Participant>,
    /// Without voters, the children that each detached partition has reserved.
    pub(super) reservations: BTreeMap<Pid, Vec<ChildId>>,
    pub(super) faults: Faults,
    pub(super) workload: Workload,
    pub(super) history: History,
    pub(super) counters: Counters,
    queue: BTreeMap<(Instant, u64), (Pid, Box<Message>)>,
    /// The latest delivery time of each mailbox, which keeps its messages in order.
    mailboxes: BTreeMap<Pid, Instant>,
    /// Messages between nodes, by the signal that stands for them on the network.
    in_flight: BTreeMap<u64, (Pid, Message)>,
    /// Messages for paused nodes.
    deferred: Vec<Vec<(Pid, Message)>>,
    next_tick: Instant,
    last_id: u64,
    steps: u64,
    violation: Option<Violation>,
    is_traced: bool,
}

impl World {
    /// Creates the world for a seed.
    pub fn new(pattern: Pattern, seed: u64) -> Self {
        let (scenario, promise) = Scenario::from_seed(pattern, seed);
        Self::with_scenario(pattern, scenario, promise, seed)
    }

    /// Like [`World::new`], on a platform that replaces nodes. Processes also hold strong names,
    /// and the Raft group may have a witness, or be lost and forced.
    pub fn on_platform(pattern: Pattern, seed: u64) -> Self {
        let scenario = Scenario::Platform(PlatformScenario::from_seed(seed));
        Self::with_scenario(pattern, scenario, Promise::Strong, seed)
    }

    /// Like [`World::new`], with children that start on demand, take writes, finish, and start
    /// again under the same id. There are no voters.
    pub fn with_lives(pattern: Pattern, seed: u64) -> Self {
        let scenario = Scenario::Lives(LivesScenario::from_seed(seed));
        Self::with_scenario(pattern, scenario, Promise::Eventual, seed)
    }

    /// Like [`World::new`], with a learner beside the voters, and a link that half works.
    pub fn with_half_links(pattern: Pattern, seed: u64) -> Self {
        let scenario = Scenario::Links(LinkScenario::from_seed(seed));
        Self::with_scenario(pattern, scenario, Promise::Strong, seed)
    }

    /// Like [`World::new`], with children that are hard to move: they are slow or hung, or have
    /// long polls, casts, or large or unreadable states.
    pub fn with_releases(pattern: Pattern, seed: u64) -> Self {
        let (scenario, promise) = ReleaseScenario::from_seed(seed);
        Self::with_scenario(pattern, Scenario::Releases(scenario), promise, seed)
    }

    /// Like [`World::new`], without voters, on a slow network that never fails.
    pub fn with_latency(pattern: Pattern, seed: u64) -> Self {
        Self::with_scenario(pattern, Scenario::Latency, Promise::Eventual, seed)
    }

    fn with_scenario(pattern: Pattern, scenario: Scenario, promise: Promise, seed: u64) -> Self {
        let mut random = Random::from_seed(seed);
        let plan = Plan::new(pattern, scenario, promise, &mut random);
        // Children without voters wait for a silent node only while it stays connected.
        let keeps_connections = plan.is_supervisor()
            && !plan.is_strong()
            && (scenario == Scenario::Pause || plan.keeps_in_place() || random.below(2) == 0);
        let max_jitter = match scenario {
            Scenario::Latency => 100_000,
            _ => 3_000,
        };
        let mut network = crate::Plan {
            evict: !keeps_connections,
            conditions: Conditions {
                jitter: Duration::from_micros(random.below(max_jitter)),
                ..Conditions::lan()
            },
            seeds: (0..plan.hosts).map(crate::node).collect(),
            samples: true,
            ..crate::Plan::measured(seed, plan.hosts)
        };
        network.hosts.iter_mut().for_each(|host| host.starts = None);
        Self {
            now: Instant::ZERO,
            nodes: (0..plan.hosts).map(|_| Node::new(&mut random)).collect(),
            deployment: (0..plan.initial_nodes).collect(),
            witness: Database::default(),
            deferred: (0..plan.hosts).map(|_| Vec::new()).collect(),
            random,
            plan,
            cluster: crate::World::with_application(network),
            processes: BTreeMap::new(),
            participants: Vec::new(),
            reservations: BTreeMap::new(),
            faults: Faults::default(),
            workload: Workload::default(),
            history: History::default(),
            counters: Counters::default(),
            queue: BTreeMap::new(),
            mailboxes: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            next_tick: Instant::ZERO,
            last_id: 0,
            steps: 0,
            violation: None,
            is_traced: false,
        }
    }

    /// Enables printing of events.
    #[must_use]
    pub fn traced(mut self) -> Self {
        self.is_traced = true;
        self.trace(format_args!("{:?}", self.plan));
        self
    }

    /// Disables a rule.
    #[must_use]
    pub fn mutated(mut self, mutant: Mutant) -> Self {
        self.plan.mutant = Some(mutant);
        self
    }

    pub(super) fn trace(&self, line: fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{} {line}", self.now);
        }
    }

    /// Records a violation, which ends the run after the current step. Returns the first one.
    pub(super) fn violate(&mut self, rule: Rule, details: String) -> Violation {
        let at = self.now;
        let violation = Violation { rule, at, details };
        self.violation.get_or_insert(violation).clone()
    }

    pub(super) fn result(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    /// Returns a number greater than all earlier ones.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    pub(super) fn up_to(&mut self, max: Duration) -> Duration {
        Duration::from_micros(self.random.below(max.as_micros() + 1))
    }

    // ---- messages

    /// Sends a message to a process on the same node.
    pub(super) fn send(&mut self, to: Pid, message: Message) {
        let at = self.now + self.up_to(self.plan.mailbox_delay);
        let latest = self.mailboxes.entry(to).or_default();
        *latest = at.max(*latest);
        let delay = latest.since(self.now);
        self.send_after(delay, to, message);
    }

    /// Sends a message to a process on any node.
    pub(super) fn send_from(&mut self, node: usize, to: Pid, message: Message) {
        if node == to.node {
            return self.send(to, message);
        }
        let signal = self.next_id();
        self.in_flight.insert(signal, (to, message));
        self.cluster.send_signal(node, to.node, signal);
    }

    pub(super) fn send_after(&mut self, delay: Duration, to: Pid, message: Message) {
        let key = (self.now + delay, self.next_id());
        self.queue.insert(key, (to, Box::new(message)));
    }

    // ---- time

    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), Violation> {
        let end = self.now + duration;
        while self.now < end {
            self.step(end)?;
        }
        Ok(())
    }

    /// Advances to the next event, but not beyond `end`.
    pub(super) fn step(&mut self, end: Instant) -> Result<(), Violation> {
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return Err(self.violate(Rule::Liveness, "a process is in a busy loop".to_owned()));
        }
        self.handle_outputs();
        let next = self.queue.first_key_value().map(|((at, _), _)| *at);
        let due = [next, self.cluster.next_due()].into_iter().flatten();
        self.now = due.fold(end.min(self.next_tick), Instant::min);
        let result = self.cluster.run_until(self.now);
        result.expect("membership checks are disabled");
        for node in 0..self.plan.hosts {
            if !self.deferred[node].is_empty() && !self.cluster.is_paused(node) {
                for (to, message) in std::mem::take(&mut self.deferred[node]) {
                    self.send(to, message);
                }
            }
        }
        self.handle_outputs();
        if next == Some(self.now)
            && let Some((_, (to, message))) = self.queue.pop_first()
        {
            match *message {
                Message::WitnessCall(call) => self.serve_witness_call(to, *call),
                message if self.cluster.is_paused(to.node) => {
                    self.deferred[to.node].push((to, message))
                }
                message => self.deliver(to, message),
            }
            self.handle_outputs();
        }
        if self.now >= self.next_tick {
            self.next_tick = self.now + self.up_to(TICK.times(2));
            self.check_leases();
            self.issue_request();
        }
        self.result()
    }

    fn handle_outputs(&mut self) {
        while let Some((node, output)) = self.cluster.next_output() {
            match output {
                Output::Ready(ready) => self.on_ready(node, *ready),
                Output::Signal(signal) => {
                    let (to, message) = self.in_flight.remove(&signal).expect("it was sent");
                    self.send(to, message);
                }
                Output::Connected(peer) => self.on_connection(node, peer, true),
                Output::Disconnected(peer) => self.on_connection(node, peer, false),
            }
        }
    }
}
