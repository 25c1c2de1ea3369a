//! The clock and the network.

use std::collections::BTreeMap;
use std::fmt;

use tiebeam_core::Random;
use tiebeam_core::{Duration, Instant};

use super::check::{Ledger, Rule, Violation};
use super::clients::{Client, ClientEvent};
use super::manager::{Message, Node};
use super::plan::{Mutant, Plan, Scenario};
use super::store::{Store, StoreEvent};
use super::tables::{Change, Tables};
use crate::ownership::Counters;

/// An index into [`World::nodes`], or one of the two constants. A restarted node gets a new one.
pub(super) type NodeId = usize;

/// The node of the clients. It does not participate.
pub(super) const GATEWAY: NodeId = usize::MAX - 1;

/// The voters, which run nothing else.
pub(super) const VOTERS: NodeId = usize::MAX;

#[derive(Debug)]
pub(super) enum Event {
    Scenario,
    Client(usize, ClientEvent),
    Store(StoreEvent),
    Table(NodeId, Change),
    Node(NodeId, Message),
}

/// One run of a ring.
pub struct World {
    pub(super) plan: Plan,
    pub(super) mutant: Option<Mutant>,
    pub(super) only_rule: Option<Rule>,
    pub(super) random: Random,
    pub(super) now: Instant,
    pub(super) step_began: Instant,
    pub(super) nodes: Vec<Node>,
    pub(super) gateway: Tables,
    pub(super) clients: Vec<Client>,
    pub(super) store: Store,
    /// The partitions whose state takes long to encode, or fails to.
    pub(super) encodings: BTreeMap<usize, Option<Duration>>,
    /// The node whose packets are or were dropped, and until when.
    pub(super) silence: Option<(NodeId, Instant)>,
    pub(super) ledger: Ledger,
    pub(super) violation: Option<Violation>,
    pub(super) counters: Counters,
    events: BTreeMap<(Instant, u64), Event>,
    /// When the latest message on each connection arrives.
    arrivals: BTreeMap<(NodeId, NodeId), Instant>,
    last_id: u64,
    is_traced: bool,
}

impl World {
    /// Creates the world of a seed, with up to 64 partitions.
    pub fn new(seed: u64) -> Self {
        Self::with_size(seed, false)
    }

    /// Creates one with 1,024 or 4,096 partitions.
    pub fn large(seed: u64) -> Self {
        Self::with_size(seed, true)
    }

    fn with_size(seed: u64, is_large: bool) -> Self {
        let mut random = Random::from_seed(seed);
        let plan = Plan::new(seed, is_large, &mut random);
        Self {
            mutant: None,
            only_rule: None,
            random,
            now: Instant::ZERO,
            step_began: Instant::ZERO,
            nodes: Vec::new(),
            gateway: Tables::new(plan.slots),
            clients: Vec::new(),
            store: Store::new(plan.slots),
            encodings: BTreeMap::new(),
            silence: None,
            ledger: Ledger::new(plan.slots),
            violation: None,
            counters: Counters::default(),
            events: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            last_id: 0,
            is_traced: false,
            plan,
        }
    }

    /// Runs a mutant, and checks only `rule`, because it may violate others first.
    #[must_use]
    pub fn with_mutant(mut self, mutant: Mutant, rule: Rule) -> Self {
        self.mutant = Some(mutant);
        self.only_rule = Some(rule);
        self
    }

    /// Prints what happens.
    #[must_use]
    pub fn traced(mut self) -> Self {
        self.is_traced = true;
        self
    }

    /// The scenario that the seed has selected.
    pub fn scenario(&self) -> Scenario {
        self.plan.scenario
    }

    /// Runs the scenario.
    ///
    /// # Errors
    /// The first violation.
    pub fn run(&mut self) -> Result<(), Violation> {
        self.trace(format_args!("{:?}", self.plan));
        self.after(Duration::ZERO, Event::Scenario);
        while self.violation.is_none()
            && !self.plan.steps.is_empty()
            && let Some(((at, _), event)) = self.events.pop_first()
        {
            self.now = at;
            match event {
                Event::Scenario => self.advance_scenario(),
                Event::Client(client, event) => self.on_client_event(client, event),
                Event::Store(event) => self.on_store_event(event),
                Event::Table(node, change) => self.on_change(node, change),
                Event::Node(node, message) => self.on_message(node, message),
            }
        }
        self.violation.take().map_or(Ok(()), Err)
    }

    /// Returns a number above all earlier ones.
    pub(super) fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn at(&mut self, at: Instant, event: Event) {
        let id = self.new_id();
        self.events.insert((at.max(self.now), id), event);
    }

    pub(super) fn after(&mut self, delay: Duration, event: Event) {
        self.at(self.now + delay, event);
    }

    /// Delivers an event after a random delay, in the order of its connection.
    pub(super) fn send(&mut self, from: NodeId, to: NodeId, event: Event) {
        let silence = self.silence.filter(|(node, _)| [from, to].contains(node));
        let sent = silence.map_or(self.now, |(_, end)| end.max(self.now));
        let at = sent + self.random.jitter(self.plan.max_latency);
        let arrival = self.arrivals.entry((from, to)).or_insert(at);
        *arrival = at.max(*arrival);
        let at = *arrival;
        self.at(at, event);
    }

    pub(super) fn send_message(&mut self, from: NodeId, to: NodeId, message: Message) {
        self.send(from, to, Event::Node(to, message));
    }

    pub(super) fn trace(&self, text: fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{} {text}", self.now);
        }
    }
}
