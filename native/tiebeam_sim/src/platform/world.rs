//! The clock, the machines and their volumes.

use std::collections::BTreeMap;
use std::fmt;

use tiebeam_core::raft::MemberId;
use tiebeam_core::raft::group::{Disk, Phase, Stored, WitnessCall, WitnessReply};
use tiebeam_core::{Cluster, Contact, Duration, Event, Instant, Random};

use super::check::{History, Violation};
use super::machines::{Input, Ledger, MachineReplica};
use super::network::Network;
use super::node::Node;
use super::plan::Plan;
use super::witness::Database;
use crate::ownership::Counters;

/// The index of a node instance. A restart creates a new one.
pub(super) type Id = usize;

pub(super) type Outcome = Result<(), Violation>;

/// A data directory.
#[derive(Debug, Clone)]
pub(super) struct Volume {
    pub(super) member: MemberId,
    pub(super) stored: Stored,
}

/// Something that happens to a node at a scheduled time.
#[derive(Debug)]
pub(super) enum Due {
    Event(Event),
    Contact(Contact),
    Wake,
    Written(Box<Disk>),
    /// Bytes arrive on the connection from this instance.
    Arrive(Id, Vec<u8>),
    /// The node's attempt to connect to this instance completes.
    Connect(Id),
    /// The node notices that its connection to this instance has closed.
    Close(Id),
    /// The database executes a call of the node.
    WitnessCall(Box<WitnessCall>),
    WitnessReply(u64, WitnessReply),
    /// The VM starts Tiebeam.
    Boot,
    Phase(Phase),
    Discover,
    Work,
    Replica(Input),
    /// The application has stopped, and the node leaves the cluster.
    Leave,
    Kill,
    Thaw,
}

/// One simulated platform.
pub struct World {
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) now: Instant,
    pub(super) nodes: Vec<Node>,
    pub(super) volumes: Vec<Volume>,
    pub(super) network: Network,
    pub(super) database: Database,
    pub(super) history: History,
    pub(super) ledger: Ledger,
    pub(super) counters: Counters,
    pub(super) mutant: fn(&mut Cluster),
    pub(super) replica_mutant: Box<dyn Fn(&mut MachineReplica)>,
    queue: BTreeMap<(Instant, u64), (Id, Due)>,
    scheduled: u64,
    is_traced: bool,
}

impl World {
    /// Creates the world that a seed selects.
    pub fn new(seed: u64) -> Self {
        Self::with_plan(seed, Plan::new)
    }

    /// Creates the world with a witness that a seed selects.
    pub fn witnessed(seed: u64) -> Self {
        Self::with_plan(seed, Plan::witnessed)
    }

    /// Creates the world with two applications that a seed selects.
    pub fn mixed(seed: u64) -> Self {
        Self::with_plan(seed, Plan::mixed)
    }

    /// Creates the world with an accident that a seed selects.
    pub fn accident(seed: u64) -> Self {
        Self::with_plan(seed, Plan::accident)
    }

    /// Creates the world with a replicated state machine that a seed selects.
    pub fn machines(seed: u64) -> Self {
        Self::with_plan(seed, Plan::machines)
    }

    /// Creates the world with a StatefulSet or a Deployment that a seed selects.
    pub fn kubernetes(seed: u64) -> Self {
        Self::with_plan(seed, Plan::kubernetes)
    }

    /// Creates the start with empty disks that a seed selects. See [`STARTS`](super::STARTS).
    pub fn first_start(seed: u64) -> Self {
        Self::with_plan(seed, Plan::first_start)
    }

    /// Creates a first start in which two initiators meet before either has agreed.
    pub fn rivals(seed: u64) -> Self {
        Self::with_plan(seed, Plan::rivals)
    }

    /// Creates the stop that a seed selects. See [`stop_count`](super::stop_count).
    pub fn stopping(seed: u64) -> Self {
        Self::with_plan(seed, Plan::stop)
    }

    fn with_plan(seed: u64, plan: fn(u64, &mut Random) -> Plan) -> Self {
        let mut random = Random::from_seed(seed);
        Self {
            plan: plan(seed, &mut random),
            random,
            now: Instant::ZERO,
            nodes: Vec::new(),
            volumes: Vec::new(),
            network: Network::default(),
            database: Database::default(),
            history: History::default(),
            ledger: Ledger::default(),
            counters: Counters::default(),
            mutant: |_| {},
            replica_mutant: Box::new(|_| {}),
            queue: BTreeMap::new(),
            scheduled: 0,
            is_traced: false,
        }
    }

    /// Prints what the platform does, and what the nodes report.
    #[must_use]
    pub fn traced(mut self) -> Self {
        println!("{:?}", self.plan);
        self.is_traced = true;
        self
    }

    /// Applies `mutant` to every core when it starts.
    #[must_use]
    pub fn mutated(mut self, mutant: fn(&mut Cluster)) -> Self {
        self.mutant = mutant;
        self
    }

    /// Applies `mutant` to every replica of the state machine when it starts.
    #[must_use]
    pub fn with_replicas(mut self, mutant: impl Fn(&mut MachineReplica) + 'static) -> Self {
        self.replica_mutant = Box::new(mutant);
        self
    }

    pub(super) fn trace(&self, id: Id, text: fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{} {id} {}: {text}", self.now, self.nodes[id].name);
        }
    }

    pub(super) fn schedule(&mut self, at: Instant, id: Id, due: Due) {
        self.scheduled += 1;
        self.queue.insert((at, self.scheduled), (id, due));
    }

    /// A random duration of up to `max`.
    pub(super) fn up_to(&mut self, max: Duration) -> Duration {
        Duration::from_micros(self.random.below(max.as_micros() + 1))
    }

    pub(super) fn pick(&mut self, range: std::ops::RangeInclusive<usize>) -> usize {
        range.start() + self.random.below((range.end() - range.start() + 1) as u64) as usize
    }

    pub(super) fn chance(&mut self) -> bool {
        self.random.below(2) == 0
    }

    /// The nodes whose processes exist, oldest first.
    pub(super) fn running(&self) -> Vec<Id> {
        (0..self.nodes.len())
            .filter(|&id| self.nodes[id].is_running())
            .collect()
    }

    pub(super) fn any_node(&mut self) -> Id {
        let running = self.running();
        running[self.pick(0..=running.len() - 1)]
    }

    pub(super) fn pass(&mut self, span: Duration) -> Outcome {
        let end = self.now + span;
        while let Some(entry) = self
            .queue
            .first_entry()
            .filter(|entry| entry.key().0 <= end)
        {
            let ((at, _), (id, due)) = entry.remove_entry();
            self.now = self.now.max(at);
            self.deliver(id, due)?;
        }
        self.now = end;
        Ok(())
    }

    /// Runs until `done` holds. Returns whether it did within `limit`.
    pub(super) fn until(
        &mut self,
        limit: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Result<bool, Violation> {
        let end = self.now + limit;
        while !done(self) {
            if self.now >= end {
                return Ok(false);
            }
            self.pass(Duration::from_millis(20))?;
        }
        Ok(true)
    }

    fn deliver(&mut self, id: Id, due: Due) -> Outcome {
        let node = &mut self.nodes[id];
        match (due, &mut node.backlog) {
            (Due::WitnessCall(call), _) => self.serve_witness_call(id, *call),
            _ if node.core.is_none() => {}
            (Due::Kill, _) => {
                self.counters.count("stops cut short");
                self.kill(id);
            }
            (Due::Thaw, backlog) => {
                for due in backlog.take().unwrap_or_default() {
                    self.deliver(id, due)?;
                }
            }
            (due, Some(backlog)) => backlog.push(due),
            (Due::Event(event), _) => self.step(id, event)?,
            (Due::Contact(contact), _) => self.contact(id, [contact])?,
            (Due::Wake, _) => self.wake(id)?,
            (Due::Written(disk), _) => self.written(id, *disk)?,
            (Due::Arrive(from, bytes), _) => self.arrive(id, from, bytes)?,
            (Due::Connect(to), _) => self.connect(id, to),
            (Due::Close(from), _) => self.closed(id, from)?,
            (Due::WitnessReply(call, reply), _) => self.witness_replied(id, call, reply)?,
            (Due::Boot, _) => self.boot(id)?,
            (Due::Phase(phase), _) => self.set_phase(id, phase)?,
            (Due::Discover, _) => self.discover(id)?,
            (Due::Work, _) => self.work(id)?,
            (Due::Replica(input), _) => self.deliver_to_replica(id, input)?,
            (Due::Leave, _) => self.leave(id)?,
        }
        Ok(())
    }
}
