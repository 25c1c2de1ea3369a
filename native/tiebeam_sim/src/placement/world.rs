//! The event loop: reconciler actions, events and property checks.

mod faults;
mod requests;

use std::collections::{BTreeMap, VecDeque};

use tiebeam_core::leadership::group::{self, Voters};
use tiebeam_core::placement::keeper::{
    Action, Event, Keeper, Limits, Order, Reason, Settings, Sharing,
};
use tiebeam_core::placement::{Participant, Policy, Rebalance};
use tiebeam_core::{Duration, Instant, Random, Timing};

use super::Counters;
use super::host::{Host, Runner};
use crate::{Conditions, Plan, node};

/// Durations of the fault phase and of two quiet phases: one for drains to complete, and one to
/// converge.
const FAULTS: Duration = Duration::from_secs(20);
const REST: Duration = Duration::from_secs(20);

/// Session TTLs in milliseconds. Most partitions expire the shortest, and the longest outlasts
/// requests.
const SESSIONS: [u64; 3] = [1_000, 3_000, 8_000];

#[derive(Debug, Clone)]
enum SimEvent {
    // Reconciler events, discarded once it has exited.
    Wake,
    Deliver(Event),
    /// A reply reaches the reconciler, unless this core generation has stopped.
    Reply(u64, Event),
    Ready(usize, u64),
    RunnerEnds(usize, u64),
    // Node events.
    Boot,
    Begin,
    /// The driver starts a new core in this generation.
    Renew(u64),
    /// The node exits after this core generation has left.
    Exit(u64),
    /// A write by this core generation completes.
    Written(u64),
    /// The partition with this ID heals.
    Heal(u64),
    Fault,
}

/// A cluster of slot reconcilers, determined by its seed.
pub struct World {
    now: Instant,
    random: Random,
    events: BTreeMap<(Instant, u64), (usize, u64, SimEvent)>,
    next: u64,
    /// The cores and the network between them.
    cluster: crate::World,
    hosts: Vec<Host>,
    /// All published descriptions. A node's registry metadata is an index into this list.
    descriptions: Vec<Participant>,
    voters: Voters,
    /// Whether the nodes have disks.
    durable: bool,
    timing: group::Timing,
    settings: Settings,
    counters: Counters,
    trace: bool,
}

impl World {
    /// Creates the world for a seed. `configure` adjusts the settings of all reconcilers.
    pub fn new(seed: u64, configure: impl FnOnce(&mut Settings)) -> Self {
        let mut random = Random::from_seed(seed);
        // One world in four has a singleton. Half of those are eventual, so their standbys do not
        // queue.
        let (slots, sharing) = match random.below(4) {
            0 => {
                let cooldown = Duration::from_millis(random.below(500));
                match random.below(2) {
                    0 => (1, Sharing::Standby { cooldown }),
                    _ => (1, Sharing::Eventual { cooldown }),
                }
            }
            _ => (1 + random.below(16) as usize, Sharing::Spread),
        };
        let most = if random.below(4) == 0 { 1 } else { slots };
        let hosts = 1 + random.below(5) as usize;
        let rebalance = Rebalance {
            threshold: random.below(3) as usize,
            max_concurrent: 1 + random.below(slots as u64) as usize,
            cooldown: Duration::from_millis(random.below(2) * 300),
        };
        let mut settings = Settings {
            sharing,
            most,
            policy: Policy {
                rebalance,
                ..Policy::default()
            },
            followers: random.below(2) as usize,
            settle: Duration::from_millis(random.below(3) * 100),
            limits: Limits {
                start: Some(Duration::from_millis(500)),
                release: Duration::from_millis(3_000),
                lost: Duration::from_millis(50),
            },
            restarts: (random.below(8) as u32, Duration::from_secs(5)),
            ends_drained: slots == 1 || random.below(2) == 0,
            ..Settings::new(node(0), b"ring".to_vec(), slots)
        };
        configure(&mut settings);
        let mut plan = Plan {
            conditions: Conditions {
                jitter: Duration::from_micros(random.below(10_000)),
                dial_timeout: Duration::from_secs(1),
                ..Conditions::lossy(random.below(6))
            },
            timing: Timing::fast(),
            samples: true,
            ..Plan::measured(seed, hosts)
        };
        for host in &mut plan.hosts {
            host.starts = None;
        }
        let mut world = Self {
            now: Instant::ZERO,
            events: BTreeMap::new(),
            next: 0,
            cluster: crate::World::with_application(plan),
            hosts: (0..hosts).map(|_| Host::default()).collect(),
            descriptions: Vec::new(),
            voters: match (hosts, random.below(2)) {
                (..3, _) => Voters::Named(vec![node(0)]),
                (_, 0) => Voters::Named((0..3).map(node).collect()),
                _ => Voters::Expect(3),
            },
            // A diskless Raft group is lost with its quorum, and only a single node bootstraps
            // again automatically.
            durable: hosts > 1 || random.below(2) == 0,
            timing: group::Timing {
                session: Duration::from_millis(SESSIONS[random.below(3) as usize]),
                ..group::Timing::LAN
            },
            settings,
            counters: Counters::default(),
            trace: false,
            random,
        };
        for at in 0..hosts {
            world.schedule_within(1_000, at, SimEvent::Boot);
        }
        world.after(1_000, 0, SimEvent::Fault);
        world
    }

    /// Enables printing of events.
    pub fn trace(&mut self) {
        self.trace = true;
    }

    /// Event counters so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Runs the world to completion.
    ///
    /// # Errors
    ///
    /// Returns the first property violation and its time.
    pub fn run(&mut self) -> Result<(), String> {
        self.run_until(Instant::ZERO + FAULTS)?;
        for at in 0..self.hosts.len() {
            self.heal(at)?;
            self.admin_request(at, Order::Cordon(false))?;
        }
        self.run_until(Instant::ZERO + FAULTS + REST)?;
        if let Some(at) = self.hosts.iter().position(|host| !host.drains.is_empty()) {
            return Err(format!("a drain of n{at} never completes"));
        }
        self.apply(crate::Fault::SetConditions(Conditions::lan()))?;
        // A drained node participates again once its reconciler restarts.
        for at in 0..self.hosts.len() {
            if self.hosts[at].drained {
                self.stop_reconciler(at)?;
            }
        }
        self.run_until(Instant::ZERO + FAULTS + REST + REST)?;
        self.check_rest()
            .map_err(|violation| format!("at the end: {violation}"))
    }

    fn run_until(&mut self, end: Instant) -> Result<(), String> {
        while self.now < end {
            self.step(end)
                .map_err(|violation| format!("at {}: {violation}", self.now))?;
        }
        Ok(())
    }

    /// Advances to the next cluster or reconciler event, but not beyond `end`.
    fn step(&mut self, end: Instant) -> Result<(), String> {
        let own = self.events.first_key_value().map(|((at, _), _)| *at);
        let due = [own, self.cluster.next_due()].into_iter().flatten();
        self.now = due.fold(end, Instant::min);
        self.cluster.run_until(self.now)?;
        self.serve_cores()?;
        if own == Some(self.now)
            && let Some((_, (at, generation, event))) = self.events.pop_first()
        {
            self.handle_event(at, generation, event)?;
        }
        self.serve_cores()
    }

    /// Whether claims are granted by Raft. Otherwise they are registry names, which both sides of a
    /// partition may hold.
    fn has_claims(&self) -> bool {
        !matches!(self.settings.sharing, Sharing::Eventual { .. })
    }

    fn has_faults(&self) -> bool {
        self.now < Instant::ZERO + FAULTS
    }

    /// Checks convergence: in every node's tables, each slot is held and runs on its holder.
    fn check_rest(&self) -> Result<(), String> {
        let eligible: Vec<usize> = (0..self.hosts.len())
            .filter(|at| !self.hosts[*at].stopped)
            .collect();
        let expected = self.settings.slots.min(self.settings.most * eligible.len());
        for observer in eligible {
            let holders = self.seen(observer).unwrap_or_default().holders;
            let held = holders.iter().flatten().count();
            if held != expected {
                return Err(format!("n{observer} sees {held} of {expected} slots held"));
            }
            for (slot, holder) in holders.iter().enumerate() {
                for (at, host) in self.hosts.iter().enumerate() {
                    let holds = *holder == Some(node(at));
                    let runs = host.runners.get(&slot).is_some_and(|runner| runner.ready);
                    if holds != runs {
                        return Err(format!("slot {slot}, n{at}: holds {holds}, runs {runs}"));
                    }
                }
            }
        }
        Ok(())
    }

    // ---- time

    fn at(&mut self, time: Instant, at: usize, event: SimEvent) {
        self.next += 1;
        let generation = self.hosts[at].generation;
        self.events
            .insert((time, self.next), (at, generation, event));
    }

    fn after(&mut self, millis: u64, at: usize, event: SimEvent) {
        // Add jitter, so that otherwise simultaneous events are randomly ordered.
        let micros = millis * 1000 + self.random.below(1000);
        self.at(self.now + Duration::from_micros(micros), at, event);
    }

    fn schedule_within(&mut self, millis: u64, at: usize, event: SimEvent) {
        let delay = self.random.below(millis);
        self.after(delay, at, event);
    }

    // ---- events

    fn handle_event(&mut self, at: usize, generation: u64, event: SimEvent) -> Result<(), String> {
        if self.trace
            && !matches!(
                event,
                SimEvent::Wake | SimEvent::Written(_) | SimEvent::Fault
            )
        {
            println!("{} n{at} {event:?}", self.now);
        }
        let host = &self.hosts[at];
        match event {
            SimEvent::Fault if self.has_faults() => {
                self.fault()?;
                self.schedule_within(800, 0, SimEvent::Fault);
            }
            SimEvent::Boot if !host.runs => self.boot(at)?,
            SimEvent::Begin if host.runs && host.reconciler.is_none() => self.begin(at)?,
            SimEvent::Renew(core) if host.core == core => self.renew(at)?,
            SimEvent::Exit(core) if host.core == core => self.crash(at)?,
            SimEvent::Written(core) if host.core == core => self.written(at)?,
            SimEvent::Heal(cuts) if host.cuts == cuts => self.heal(at)?,
            SimEvent::Fault
            | SimEvent::Boot
            | SimEvent::Begin
            | SimEvent::Renew(_)
            | SimEvent::Exit(_)
            | SimEvent::Written(_)
            | SimEvent::Heal(_) => {}
            _ if host.generation != generation => {}
            SimEvent::Wake => {
                if self.hosts[at].wakes.is_some_and(|wakes| wakes <= self.now) {
                    self.hosts[at].wakes = None;
                    self.dispatch(at, Event::Woke)?;
                }
            }
            SimEvent::Deliver(event) => self.dispatch(at, event)?,
            SimEvent::Reply(core, event) => {
                if host.core == core {
                    self.dispatch(at, event)?;
                }
            }
            SimEvent::Ready(slot, number) => {
                if let Some(runner) = self.hosts[at].runners.get_mut(&slot)
                    && runner.number == number
                {
                    runner.ready = true;
                    self.dispatch(at, Event::Started(slot))?;
                }
            }
            SimEvent::RunnerEnds(slot, number) => {
                let runner = self.hosts[at].runners.get(&slot);
                if runner.is_some_and(|runner| runner.number == number) {
                    self.hosts[at].runners.remove(&slot);
                    self.dispatch(at, Event::Ended(slot))?;
                }
            }
        }
        Ok(())
    }

    /// Passes an event to a reconciler and performs its actions.
    fn dispatch(&mut self, at: usize, event: Event) -> Result<(), String> {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut actions = Vec::new();
            let Some(reconciler) = &mut self.hosts[at].reconciler else {
                return Ok(());
            };
            reconciler.step(self.now, event, &mut actions);
            for action in actions {
                if self.trace && !matches!(action, Action::Look) {
                    println!("{}     n{at}: {action:?}", self.now);
                }
                events.extend(self.execute(at, action)?);
            }
        }
        let host = &mut self.hosts[at];
        let deadline = host.reconciler.as_ref().and_then(Keeper::deadline);
        if let Some(deadline) = deadline.map(|deadline| deadline.max(self.now))
            && host.wakes.is_none_or(|wakes| deadline < wakes)
        {
            host.wakes = Some(deadline);
            self.at(deadline, at, SimEvent::Wake);
        }
        Ok(())
    }

    fn execute(&mut self, at: usize, action: Action) -> Result<Option<Event>, String> {
        match action {
            Action::Look => return Ok(self.seen(at).map(Event::Seen)),
            Action::Publish(description) => {
                return Ok(Some(Event::Published(self.publish(at, description)?)));
            }
            Action::Claim {
                slot,
                wait,
                in_line,
            } => self.claim(at, slot, wait, in_line)?,
            Action::GiveBack { slot, token, wait } => {
                if self.hosts[at].runners.contains_key(&slot) {
                    return Err(format!("n{at} releases slot {slot} while it runs"));
                }
                self.release_claim(at, slot, token, wait)?;
            }
            Action::Start { slot, token } => self.start(at, slot, token)?,
            Action::Release { slot, reason } => self.release(at, slot, reason),
            Action::Kill { slot, .. } => {
                self.counters.killed += 1;
                if let Some(runner) = self.hosts[at].runners.get(&slot) {
                    let number = runner.number;
                    self.after(0, at, SimEvent::RunnerEnds(slot, number));
                }
            }
            Action::Answer { call, .. } => {
                let host = &mut self.hosts[at];
                if host.drains.remove(&call) {
                    self.counters.drained += 1;
                    if !host.runners.is_empty() {
                        return Err(format!("n{at} is drained, and runs {:?}", host.runners));
                    }
                }
            }
            Action::GiveUp => self.counters.gave_up += 1,
            Action::Withdraw => self.withdraw(at)?,
            Action::End => self.stop_reconciler(at)?,
            Action::Follow(_) | Action::Warn(_) => {}
        }
        Ok(None)
    }

    // ---- runners

    fn start(&mut self, at: usize, slot: usize, token: Option<u64>) -> Result<(), String> {
        self.counters.starts += 1;
        for (other, host) in self.hosts.iter().enumerate() {
            if host.runners.contains_key(&slot) && (self.has_claims() || other == at) {
                return Err(format!("n{at} starts slot {slot}, which n{other} runs"));
            }
        }
        self.next += 1;
        let number = self.next;
        let runner = Runner {
            number,
            token,
            ready: false,
        };
        self.hosts[at].runners.insert(slot, runner);
        // Once the faults are over, nothing fails or hangs.
        let faults = self.has_faults();
        match self.random.below(40) {
            // The runner hangs.
            0 if faults => {}
            1 if faults => {
                self.counters.failed += 1;
                self.schedule_within(3_000, at, SimEvent::RunnerEnds(slot, number));
            }
            _ => self.schedule_within(30, at, SimEvent::Ready(slot, number)),
        }
        Ok(())
    }

    fn release(&mut self, at: usize, slot: usize, reason: Reason) {
        let Some(runner) = self.hosts[at].runners.get(&slot) else {
            return;
        };
        self.counters.rebalanced += u64::from(reason == Reason::Rebalance);
        self.counters.lost += u64::from(reason == Reason::Lost);
        let number = runner.number;
        // Some runners never exit by themselves.
        if self.random.below(4) != 0 {
            let max = if reason == Reason::Lost { 100 } else { 1_000 };
            self.schedule_within(max, at, SimEvent::RunnerEnds(slot, number));
        }
    }
}
