//! A virtual clock, the machines, and the queue of future events.

mod application;
mod driver;
mod transport;

pub(crate) use application::Output;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::fmt::Write;

use tiebeam_core::{
    CallId, Cluster, Command, Config, Duration, Event, Health, Instant, Kind, Member, Metrics,
    NodeName, Random, Status, Timing,
};

use crate::check::{self, Evidence, Growth, Histories, Violation};
use crate::faults::Fault;
use crate::machine::{Core, Machine, State, Wedge};
use crate::network::{Link, Network};
use crate::plan::{Detail, Plan};
use crate::record::{Counters, Record, RecordKind};

/// A cluster in virtual time.
#[derive(Debug)]
pub struct World {
    plan: Plan,
    now: Instant,
    random: Random,
    network: Network,
    machines: Vec<Machine>,
    names: HashMap<NodeName, Vec<usize>>,
    queue: BinaryHeap<Due>,
    sequence: u64,
    /// Messages buffered on partitioned connections, by direction.
    held: BTreeMap<(usize, usize), Vec<InFlight>>,
    histories: Histories,
    growth: Growth,
    evidence: Evidence,
    records: Vec<Record>,
    counters: Counters,
    transcript: String,
    /// Sent messages, while recording is enabled.
    recorded: Option<Vec<(usize, usize, Vec<u8>)>>,
    /// Effects queued for the application, if there is one, with their host index.
    outputs: Option<VecDeque<(usize, Output)>>,
}

/// A message in flight.
#[derive(Debug)]
struct InFlight {
    link: Link,
    bytes: Vec<u8>,
    garbled: bool,
    /// Identifies a message of the application, which bypasses the cores.
    signal: Option<u64>,
}

#[derive(Debug)]
enum SimEvent {
    Fault(usize),
    Wake {
        node: usize,
        core: u64,
    },
    Dialled {
        from: usize,
        to: usize,
    },
    /// A connection attempt times out.
    Unanswered {
        from: usize,
        to: usize,
    },
    Arrive {
        from: usize,
        to: usize,
        packet: Box<InFlight>,
    },
    /// One side learns that a connection closed.
    Lost {
        node: usize,
        peer: usize,
        link: Link,
    },
    /// One side checks for traffic since the last check (OTP's net tick timeout).
    TickDue {
        node: usize,
        peer: usize,
        link: Link,
        since: Instant,
    },
    /// A host reports whether a node instance is still listening, or the check times out.
    HostReply {
        from: usize,
        event: Event,
    },
    /// A probe reaches a kernel.
    Probe {
        from: usize,
        to: usize,
        probe: u64,
    },
    /// The kernel's reply arrives.
    ProbeReply {
        from: usize,
        to: usize,
        probe: u64,
    },
    /// A plain node connects to the rest of its mesh.
    Mesh {
        node: usize,
        creation: u32,
    },
    Disconnect {
        at: usize,
        from: NodeName,
    },
    Thaw {
        node: usize,
        since: Instant,
    },
    Stall {
        node: usize,
        wedge: u64,
    },
    Unstall {
        node: usize,
        wedge: u64,
    },
    Start {
        node: usize,
    },
}

/// A queued event, ordered by time and then by insertion.
#[derive(Debug)]
struct Due {
    at: Instant,
    number: u64,
    event: SimEvent,
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Due {}

impl World {
    /// Creates all hosts of the plan, at time zero.
    pub fn new(plan: Plan) -> Self {
        let count = plan.hosts.len();
        let mut names: HashMap<NodeName, Vec<usize>> = HashMap::new();
        for (number, host) in plan.hosts.iter().enumerate() {
            names.entry(host.name.clone()).or_default().push(number);
        }
        let machines = plan.hosts.iter().cloned().enumerate();
        let mut world = Self {
            now: Instant::ZERO,
            random: Random::from_seed(plan.seed),
            network: Network::new(plan.conditions.clone(), count),
            machines: machines
                .map(|(number, host)| Machine::new(host, number, count))
                .collect(),
            names,
            queue: BinaryHeap::new(),
            sequence: 0,
            held: BTreeMap::new(),
            histories: Histories::default(),
            growth: Growth::default(),
            evidence: Evidence::default(),
            records: Vec::new(),
            counters: Counters::default(),
            transcript: String::new(),
            recorded: None,
            outputs: None,
            plan,
        };
        for number in 0..world.plan.script.faults().len() {
            let at = world.plan.script.faults()[number].0;
            world.schedule(at, SimEvent::Fault(number));
        }
        for node in 0..count {
            if let Some(at) = world.plan.hosts[node].starts {
                world.schedule(at, SimEvent::Start { node });
            }
        }
        world
    }

    /// Runs the whole plan: faults, healing, a quiet period and the final checks. In a world with
    /// only message loss, the fault phase lasts five minutes.
    ///
    /// # Errors
    ///
    /// Returns the first property violation.
    pub fn run(&mut self) -> Result<(), Violation> {
        let last = self.plan.script.faults().last();
        let mut end = last.map_or(Instant::ZERO, |&(at, _)| at);
        if self.plan.accurate {
            end = end.max(Instant::from_millis(300_000));
        }
        self.run_until(end)?;
        self.apply(Fault::Stabilize)?;
        self.run_until(self.now + self.settling())?;
        self.check_agreement()?;
        self.check_growth()
    }

    /// Runs until `end`, checking properties after each step if the plan enables it.
    ///
    /// # Errors
    ///
    /// Returns the first property violation.
    pub fn run_until(&mut self, end: Instant) -> Result<(), Violation> {
        while self.queue.peek().is_some_and(|due| due.at <= end) {
            let Some(Due { at, event, .. }) = self.queue.pop() else {
                break;
            };
            self.now = at;
            self.handle_event(event)?;
        }
        self.now = self.now.max(end);
        Ok(())
    }

    /// Runs for `span`.
    ///
    /// # Errors
    ///
    /// Returns the first property violation.
    pub fn run_for(&mut self, span: Duration) -> Result<(), Violation> {
        self.run_until(self.now + span)
    }

    /// Runs in steps of 10 ms while `condition` holds. Returns the elapsed time, or `None` if it
    /// still holds after `span`.
    ///
    /// # Errors
    ///
    /// Returns the first property violation.
    pub fn run_while(
        &mut self,
        span: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Result<Option<Duration>, Violation> {
        let start = self.now;
        while condition(self) {
            if self.now >= start + span {
                return Ok(None);
            }
            self.run_for(Duration::from_millis(10))?;
        }
        Ok(Some(self.now.since(start)))
    }

    fn handle_event(&mut self, event: SimEvent) -> Result<(), Violation> {
        match event {
            SimEvent::Fault(number) => {
                let fault = self.plan.script.faults()[number].1.clone();
                self.apply(fault)
            }
            SimEvent::Start { node } => {
                self.start(node);
                Ok(())
            }
            SimEvent::Wake { node, core } => self.wake(node, core),
            SimEvent::Dialled { from, to } => self.dialled(from, to),
            SimEvent::Unanswered { from, to } => {
                self.machines[from].dials.remove(&to);
                Ok(())
            }
            SimEvent::Arrive { from, to, packet } => self.arrive(from, to, *packet),
            SimEvent::Lost { node, peer, link } => self.lost(node, peer, link),
            SimEvent::TickDue {
                node,
                peer,
                link,
                since,
            } => self.tick_due(node, peer, link, since),
            SimEvent::HostReply { from, event } => {
                match event {
                    Event::Gone { .. } => self.counters.host_refusals += 1,
                    Event::Reachable { .. } => self.counters.reachable += 1,
                    _ => {}
                }
                self.dispatch(from, event, false)
            }
            SimEvent::Probe { from, to, probe } => {
                self.on_probe(from, to, probe);
                Ok(())
            }
            SimEvent::ProbeReply { from, to, probe } => self.on_probe_reply(from, to, probe),
            SimEvent::Mesh { node, creation } => {
                self.mesh(node, creation);
                Ok(())
            }
            SimEvent::Disconnect { at, from } => match self.linked(at, &from) {
                Some(peer) if self.machines[at].runs() => self.close(at, peer),
                Some(_) | None => Ok(()),
            },
            SimEvent::Thaw { node, since } => self.thaw(node, since),
            SimEvent::Stall { node, wedge } => {
                self.stall(node, wedge);
                Ok(())
            }
            SimEvent::Unstall { node, wedge } => self.unstall(node, wedge),
        }
    }

    /// Applies a fault immediately.
    ///
    /// # Errors
    ///
    /// Returns a property violation caused by the fault.
    pub fn apply(&mut self, fault: Fault) -> Result<(), Violation> {
        if self.plan.detail == Detail::Full {
            self.note(format_args!("! {fault}"));
        }
        let all = 0..self.machines.len();
        match fault {
            Fault::Cut(a, b) => {
                for (a, b) in self.pairs(&a, &b) {
                    self.cut(a, b);
                    self.cut(b, a);
                }
                Ok(())
            }
            Fault::CutOneWay { from, to } => {
                for (from, to) in self.pairs(&from, &to) {
                    self.cut(from, to);
                }
                Ok(())
            }
            Fault::DropLarge { from, to, limit } => {
                for (from, to) in self.pairs(&from, &to) {
                    self.network.limit_size(from, to, limit);
                }
                Ok(())
            }
            Fault::Heal(a, b) => {
                for (a, b) in self.pairs(&a, &b) {
                    self.heal(a, b);
                }
                Ok(())
            }
            Fault::Split(side) => {
                let on_side: Vec<bool> = self
                    .machines
                    .iter()
                    .map(|machine| side.contains(&machine.name))
                    .collect();
                for a in all.clone() {
                    for b in all.clone().filter(|&b| on_side[a] != on_side[b]) {
                        self.cut(a, b);
                    }
                }
                Ok(())
            }
            Fault::HealAll => {
                self.heal_all();
                Ok(())
            }
            Fault::SetConditions(conditions) => {
                self.network.set(conditions);
                Ok(())
            }
            Fault::Disconnect(a, b) => {
                let (Some(a), Some(b)) = (self.number(&a), self.number(&b)) else {
                    return Ok(());
                };
                for (node, peer) in [(a, b), (b, a)] {
                    if let Some(link) = self.machines[node].ports[peer].link {
                        self.lost(node, peer, link)?;
                    }
                }
                Ok(())
            }
            Fault::Crash(node) => {
                self.for_each_named(&node, |world, node| world.stop(node, State::Crashed));
                Ok(())
            }
            Fault::Vanish(node) => {
                self.for_each_named(&node, |world, node| world.stop(node, State::Vanished));
                Ok(())
            }
            Fault::Restart(node) => {
                self.for_each_named(&node, |world, node| {
                    world.stop(node, State::Crashed);
                    world.start(node);
                });
                Ok(())
            }
            Fault::Renew(node) => match self.number(&node) {
                Some(node) if self.machines[node].core.is_some() => self.renew(node),
                Some(_) | None => Ok(()),
            },
            Fault::Pause(node, span) => {
                self.for_each_named(&node, |world, node| world.pause(node, span));
                Ok(())
            }
            Fault::Wedge {
                node,
                stalled,
                awake,
            } => {
                self.for_each_named(&node, |world, node| world.wedge(node, stalled, awake));
                Ok(())
            }
            Fault::Unwedge(node) => match self.number(&node) {
                Some(node) => self.unwedge(node),
                None => Ok(()),
            },
            Fault::Leave(node) => self.submit(&node, Command::Leave),
            Fault::SetMetadata(node, bytes) => {
                if let Some(node) = self.number(&node) {
                    self.growth.may_grow(node);
                }
                self.submit(&node, Command::SetMetadata(bytes))
            }
            Fault::Broadcast(node, bytes) => self.submit(&node, Command::Broadcast(bytes)),
            Fault::Garble { from, to } => {
                self.garble(&from, &to);
                Ok(())
            }
            Fault::Stabilize => self.stabilize(),
        }
    }

    fn stabilize(&mut self) -> Result<(), Violation> {
        let conditions = crate::Conditions {
            loss: 0,
            burst: None,
            // A message delayed beyond the probe timeout is effectively lost.
            jitter: self.network.conditions.jitter.min(Duration::from_millis(5)),
            delay_rate: 0,
            duplicate: 0,
            ..self.network.conditions.clone()
        };
        self.network.set(conditions);
        self.heal_all();
        for node in 0..self.machines.len() {
            self.unwedge(node)?;
            // Nodes that restart need a seed to find the others.
            let seed = self.plan.seeds.contains(&self.machines[node].name);
            let machine = &self.machines[node];
            if (!machine.runs() && self.plan.revive) || (seed && !self.is_active(node)) {
                self.stop(node, State::Crashed);
                self.start(node);
            }
        }
        Ok(())
    }

    /// Checks the properties that must hold after a quiet period.
    ///
    /// # Errors
    ///
    /// Fails if the views disagree.
    pub fn check_agreement(&self) -> Result<(), Violation> {
        let running: Vec<check::Running<'_>> = (0..self.machines.len())
            .filter(|&node| self.machines[node].runs())
            .map(|node| {
                let machine = &self.machines[node];
                let has_left = !self.is_active(node);
                let core = machine.core.as_ref().filter(|_| !has_left);
                check::Running {
                    node: &machine.name,
                    cluster: &machine.cluster,
                    kind: machine.kind,
                    has_left,
                    creation: machine.creation,
                    view: core.map(|core| core.cluster.view().members().collect()),
                }
            })
            .collect();
        check::completeness(&running)?;
        check::agreement(&running)
    }

    /// Checks incarnation growth.
    ///
    /// # Errors
    ///
    /// Fails if an incarnation increased more than the suspicions explain.
    pub fn check_growth(&self) -> Result<(), Violation> {
        let latest = self
            .machines
            .iter()
            .enumerate()
            .filter_map(|(node, machine)| {
                let me = machine.core.as_ref()?.cluster.view().me();
                Some((node, &machine.name, me.incarnation))
            });
        self.growth.check(latest)
    }

    /// Maximum convergence time after healing. Covers the longest pause, the slowest partition
    /// detection, and a few rounds of reconnects and push-pull syncs.
    fn settling(&self) -> Duration {
        let Timing {
            greet_max,
            sync_interval,
            ..
        } = self.plan.timing;
        let parts = [
            Duration::from_secs(20),
            self.plan.conditions.tick_timeout.times(2),
            self.plan.conditions.dial_timeout,
            greet_max.times(4),
            sync_interval.times(4),
        ];
        Duration::from_micros(parts.iter().map(|part| part.as_micros()).sum())
    }

    /// Transcript of faults and notices, one per line. Empty unless the plan records full detail.
    pub fn transcript(&self) -> &str {
        &self.transcript
    }

    /// The records so far.
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Event counters so far.
    pub fn counters(&self) -> Counters {
        let mut counters = self.counters;
        for machine in &self.machines {
            if let Some(core) = &machine.core {
                counters.core.add(&core.cluster.view().metrics());
            }
        }
        counters
    }

    /// Clears all records and counters, except those of running cores.
    pub fn forget_records(&mut self) {
        self.records.clear();
        self.counters = Counters::default();
        for machine in &mut self.machines {
            (machine.sent, machine.sent_bytes, machine.received_bytes) = (0, 0, 0);
        }
    }

    /// Returns the membership view of `node`; `None` while it has no core.
    pub fn view(&self, node: &NodeName) -> Option<Vec<Member>> {
        let core = self.machines[self.number(node)?].core.as_ref()?;
        Some(core.cluster.view().members().cloned().collect())
    }

    /// Returns the health of `node`; `None` while it has no core.
    pub fn health(&self, node: &NodeName) -> Option<Health> {
        let core = self.machines[self.number(node)?].core.as_ref()?;
        Some(core.cluster.view().health())
    }

    /// Returns the metrics of `node`; `None` while it has no core.
    pub fn metrics(&self, node: &NodeName) -> Option<Metrics> {
        let core = self.machines[self.number(node)?].core.as_ref()?;
        Some(core.cluster.view().metrics())
    }

    /// Whether at least one core is running, and each has reported exactly `count` members as up,
    /// including itself.
    pub fn all_see(&self, count: usize) -> bool {
        let mut cores = self
            .machines
            .iter()
            .filter(|machine| machine.core.is_some())
            .peekable();
        cores.peek().is_some() && cores.all(|machine| machine.up == count)
    }

    /// The number of hosts.
    pub fn hosts(&self) -> usize {
        self.machines.len()
    }

    /// Returns the number of messages and bytes that host `number` sent.
    pub fn traffic(&self, number: usize) -> (u64, u64) {
        (self.machines[number].sent, self.machines[number].sent_bytes)
    }

    /// Returns the number of bytes that host `number` received.
    pub fn received_bytes(&self, number: usize) -> u64 {
        self.machines[number].received_bytes
    }

    /// Whether two hosts are connected, as the first sees it.
    pub fn connected(&self, node: &NodeName, peer: &NodeName) -> bool {
        let (Some(node), Some(peer)) = (self.number(node), self.number(peer)) else {
            return false;
        };
        self.machines[node].ports[peer].link.is_some()
    }

    /// The current time.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Starts recording all messages.
    pub fn start_recording(&mut self) {
        self.recorded = Some(Vec::new());
    }

    /// Stops recording, and returns the messages with their senders and receivers.
    pub fn stop_recording(&mut self) -> Vec<(usize, usize, Vec<u8>)> {
        self.recorded.take().unwrap_or_default()
    }

    /// Sends `bytes` over the connection of two hosts, as if the core of the first host had sent
    /// them.
    pub fn inject(&mut self, from: usize, to: usize, bytes: Vec<u8>) {
        if let Some(link) = self.machines[from].ports[to].link {
            self.send(link, from, to, bytes, false);
        }
    }

    /// Returns the index of the first host with this name.
    fn number(&self, name: &NodeName) -> Option<usize> {
        self.names.get(name)?.first().copied()
    }

    fn for_each_named(&mut self, name: &NodeName, mut action: impl FnMut(&mut Self, usize)) {
        for node in self.names.get(name).cloned().unwrap_or_default() {
            action(self, node);
        }
    }

    fn pairs(&self, a: &NodeName, b: &NodeName) -> Vec<(usize, usize)> {
        let numbers = |name| self.names.get(name).into_iter().flatten().copied();
        numbers(a)
            .flat_map(|a| numbers(b).map(move |b| (a, b)))
            .collect()
    }

    /// Returns the host with this name that `node` is connected to.
    fn linked(&self, node: usize, name: &NodeName) -> Option<usize> {
        let hosts = self.names.get(name)?;
        hosts
            .iter()
            .copied()
            .find(|&peer| self.machines[node].ports[peer].link.is_some())
    }

    /// Whether the node is running and has not left.
    fn is_active(&self, node: usize) -> bool {
        let machine = &self.machines[node];
        machine.runs()
            && machine
                .core
                .as_ref()
                .is_none_or(|core| core.cluster.view().me().status == Status::Alive)
    }

    fn start(&mut self, node: usize) {
        let now = self.now;
        let machine = &mut self.machines[node];
        if machine.runs() {
            return;
        }
        // Creations are distinct but not monotonic.
        machine.creation = 1 + (machine.creation + 0x5555_5655) % 0x7FFF_FFFF;
        machine.state = State::Running;
        machine.since = now;
        let creation = machine.creation;
        if machine.kind == Kind::Plain {
            self.schedule(now, SimEvent::Mesh { node, creation });
        } else {
            self.make_core(node, 0);
        }
    }

    /// Replaces the node's core, as after a driver crash. The new core only knows the open
    /// connections.
    fn renew(&mut self, node: usize) -> Result<(), Violation> {
        if self.machines[node].is_stalled() {
            return Ok(());
        }
        self.replace_core(node);
        self.report_connections(node)
    }

    pub(crate) fn replace_core(&mut self, node: usize) {
        let uptime = self.machines[node].age(self.now).as_micros() / 1000;
        self.stop_core(node);
        self.make_core(node, uptime.max(1));
    }

    /// Reports the open connections to a new core.
    pub(crate) fn report_connections(&mut self, node: usize) -> Result<(), Violation> {
        for peer in 0..self.machines.len() {
            if self.machines[node].ports[peer].link.is_some() {
                let to = self.machines[peer].name.clone();
                self.dispatch(node, Event::Connected { to, visible: true }, false)?;
            }
        }
        Ok(())
    }

    fn make_core(&mut self, node: usize, incarnation: u64) {
        let machine = &self.machines[node];
        let mut config = Config {
            incarnation,
            cluster: machine.cluster.clone(),
            join: self.plan.seeds.clone(),
            seed: self.random.bits(),
            evict: self.plan.evict,
            timing: self.plan.timing.clone(),
            ..Config::new(machine.name.clone(), machine.creation, machine.kind)
        };
        if let Some(configure) = &self.plan.configure {
            configure.apply(&mut config);
        }
        let cluster = Cluster::new(config).expect("the simulator's settings are within the limits");
        self.sequence += 1;
        let number = self.sequence;
        self.histories.begin(&self.machines[node].name);
        self.evidence.begin(node);
        self.growth.begin(node, incarnation);
        let machine = &mut self.machines[node];
        machine.up = 0;
        machine.core = Some(Core {
            cluster,
            started: self.now,
            number,
            wakes: Some(self.now),
        });
        self.schedule(self.now, SimEvent::Wake { node, core: number });
    }

    /// Stops only the core. The node and its connections stay up.
    pub(crate) fn stop_core(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        if let Some(core) = machine.core.take() {
            self.counters.core.add(&core.cluster.view().metrics());
        }
        machine.forget_waiting();
    }

    /// Kills the node or its whole host.
    fn stop(&mut self, node: usize, state: State) {
        let now = self.now;
        self.stop_core(node);
        let machine = &mut self.machines[node];
        if machine.runs() {
            machine.stop_age(now);
        }
        machine.state = state;
        machine.paused = None;
        machine.wedge = None;
        machine.dials.clear();
        for peer in 0..self.machines.len() {
            self.held.remove(&(node, peer));
            let Some(link) = self.machines[node].ports[peer].link.take() else {
                continue;
            };
            match state {
                State::Running | State::Crashed if !self.network.is_cut(node, peer) => {
                    let at = now + self.network.delay(&mut self.random);
                    self.schedule(
                        at,
                        SimEvent::Lost {
                            node: peer,
                            peer: node,
                            link,
                        },
                    );
                }
                State::Running | State::Crashed | State::Vanished => {
                    self.expect_ticks(peer, node, link)
                }
            }
        }
    }

    fn pause(&mut self, node: usize, span: Duration) {
        let now = self.now;
        let machine = &mut self.machines[node];
        if !machine.runs() || machine.paused.is_some() {
            return;
        }
        machine.stop_age(now);
        machine.paused = Some(now);
        self.schedule(now + span, SimEvent::Thaw { node, since: now });
        for peer in 0..self.machines.len() {
            if let Some(link) = self.machines[node].ports[peer].link {
                self.expect_ticks(peer, node, link);
            }
        }
    }

    fn thaw(&mut self, node: usize, since: Instant) -> Result<(), Violation> {
        let machine = &mut self.machines[node];
        if machine.paused != Some(since) {
            return Ok(());
        }
        machine.paused = None;
        machine.since = self.now;
        for (from, probe) in std::mem::take(&mut self.machines[node].queued_probes) {
            self.on_probe(from, node, probe);
        }
        self.resume(node)
    }

    fn wedge(&mut self, node: usize, stalled: Duration, awake: Duration) {
        self.sequence += 1;
        let number = self.sequence;
        let machine = &mut self.machines[node];
        if machine.core.is_none() {
            return;
        }
        machine.wedge = Some(Wedge {
            number,
            stalled,
            awake,
            now: false,
        });
        self.stall(node, number);
    }

    fn stall(&mut self, node: usize, number: u64) {
        if let Some(wedge) = &mut self.machines[node].wedge
            && wedge.number == number
        {
            wedge.now = true;
            let at = self.now + wedge.stalled;
            self.schedule(
                at,
                SimEvent::Unstall {
                    node,
                    wedge: number,
                },
            );
        }
    }

    fn unstall(&mut self, node: usize, number: u64) -> Result<(), Violation> {
        match &mut self.machines[node].wedge {
            Some(wedge) if wedge.number == number => {
                wedge.now = false;
                let at = self.now + wedge.awake;
                self.schedule(
                    at,
                    SimEvent::Stall {
                        node,
                        wedge: number,
                    },
                );
                self.resume(node)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn unwedge(&mut self, node: usize) -> Result<(), Violation> {
        match self.machines[node].wedge.take() {
            Some(wedge) if wedge.now => self.resume(node),
            Some(_) | None => Ok(()),
        }
    }

    fn schedule(&mut self, at: Instant, event: SimEvent) {
        self.sequence += 1;
        self.queue.push(Due {
            at,
            number: self.sequence,
            event,
        });
    }

    fn submit(&mut self, name: &NodeName, command: Command) -> Result<(), Violation> {
        for node in self.names.get(name).cloned().unwrap_or_default() {
            if self.machines[node].core.is_some() {
                let event = Event::Asked {
                    call: CallId(0),
                    command: command.clone(),
                };
                self.dispatch(node, event, false)?;
            }
        }
        Ok(())
    }

    fn record(&mut self, node: usize, subject: usize, kind: RecordKind, running: bool) {
        self.records.push(Record {
            at: self.now,
            node,
            subject,
            kind,
            running,
        });
    }

    fn note(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.transcript, "{:>14}  {line}", self.now.to_string())
            .expect("writing to a string cannot fail");
    }
}
