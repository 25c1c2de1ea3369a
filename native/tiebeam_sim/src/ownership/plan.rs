//! The settings that a seed selects. Except in [`Scenario::Churn`], timeouts are the product's
//! defaults.

use tiebeam_core::dynamic_supervisor::parts::PART_BYTES;
use tiebeam_core::dynamic_supervisor::{Restart, partition, replica};
use tiebeam_core::placement::reconciler::{Reconciler, Settings, Sharing};
use tiebeam_core::raft::group::{Policy, Timing, Voters};
use tiebeam_core::{Cluster, Duration, Random};

use super::scenario::{LivesScenario, Scenario};
use crate::node;

/// In most scenarios, three nodes start together, and a fourth may join.
pub(super) const NODES: usize = 4;
pub(super) const SPARE_NODE: usize = NODES - 1;

/// The number of node names on a platform. Their numbers have one digit.
pub(super) const MAX_HOSTS: usize = 10;

/// How long the cleanup of a worker, or of a partition that is lost, may take.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long children without voters wait for a silent node, once its names are hidden.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Capacity of the Raft store, in bytes. Small, so that it is cheap to fill.
const STORE_BYTES: usize = 64 * 1024;

/// A child's id, and its index in [`Plan::children`].
pub(super) type Id = u8;

/// Disables a rule in one kind of state machine, on all nodes.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Mutant {
    /// Changes each new cluster member.
    Cluster(fn(&mut Cluster)),
    /// Changes the settings of each slot reconciler.
    Reconciler(fn(&mut Settings)),
    /// Changes the settings of each partition.
    Partition(fn(&mut partition::Settings)),
    /// Changes each new replica.
    Replica(fn(&mut replica::Replica)),
}

/// The kind of placed work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Pattern {
    /// Each slot is a partition with children.
    Supervisor,
    /// One slot, for which the other nodes stand by.
    Singleton,
    /// A limited number of workers per node. Without voters, one on each node.
    Pool,
    /// Slots that are spread over the nodes.
    Ring,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    Strong,
    Eventual,
}

/// What a child does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Replies to calls immediately.
    Server,
    /// Calls a `Server` before it replies.
    Nested,
    /// Takes seconds to reply.
    Slow,
    /// Defers its replies for seconds.
    Polled,
    /// Like `Server`, with a state that is stored in parts.
    Large,
    /// Like `Server`, without a handoff.
    Stateless,
    /// Crashes, and fails to start, while the database is down.
    DatabaseClient,
    /// Is started and terminated repeatedly.
    Session,
    /// A transient child that finishes after a call, and is started repeatedly.
    Job,
    /// A transient child that finishes only in a scenario about its copies.
    Transient,
    /// A transient child that never finishes, and is linked to a `Server` or to another like it.
    Linked,
    /// A temporary child that hands off its state.
    Temporary,
    /// A temporary child that cannot move.
    Immovable,
    /// Is written to the store by an import.
    Imported,
    /// Starts on demand, takes writes, ends, and starts again.
    Cart(Restart),
}

impl Role {
    pub(super) fn restart(self) -> Restart {
        match self {
            Self::Job | Self::Transient | Self::Linked => Restart::Transient,
            Self::Temporary | Self::Immovable => Restart::Temporary,
            Self::Cart(restart) => restart,
            _ => Restart::Permanent,
        }
    }

    pub(super) fn has_handoff(self) -> bool {
        !matches!(
            self,
            Self::Job | Self::Immovable | Self::Linked | Self::Stateless
        )
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) pattern: Pattern,
    pub(super) scenario: Scenario,
    pub(super) promise: Promise,
    pub(super) voters: Voters,
    pub(super) policy: Policy,
    pub(super) timing: Timing,
    /// The number of node names.
    pub(super) hosts: usize,
    /// The number of nodes that start together.
    pub(super) initial_nodes: usize,
    pub(super) has_disks: bool,
    /// Maximum difference between the wall clocks of two nodes.
    pub(super) clock_skew: Duration,
    pub(super) reconciler: Settings,
    /// Whether the end of a lease suspends the work. Otherwise its claim is lost.
    pub(super) retains_claims: bool,
    pub(super) children: Vec<Role>,
    /// Whether children without a handoff move for balance.
    pub(super) moves_stateless: bool,
    pub(super) state_bytes: usize,
    pub(super) store_bytes: usize,
    /// Maximum time to take a child's state.
    pub(super) encode_delay: Duration,
    /// Log growth between snapshots, in bytes.
    pub(super) log_bytes: usize,
    /// Maximum time that a message spends in a mailbox.
    pub(super) mailbox_delay: Duration,
    /// Maximum duration of a disk write.
    pub(super) disk_delay: Duration,
    /// Maximum duration of the start or stop of a child or a worker.
    pub(super) child_delay: Duration,
    pub(super) mutant: Option<Mutant>,
}

impl Plan {
    pub(super) fn new(
        pattern: Pattern,
        scenario: Scenario,
        promise: Promise,
        random: &mut Random,
    ) -> Self {
        use Role::*;
        let mut children = vec![
            Server, Server, Server, Nested, Nested, Slow, Transient, Temporary, Linked, Linked,
        ];
        children.extend([
            DatabaseClient,
            DatabaseClient,
            Session,
            Session,
            Session,
            Job,
            Imported,
        ]);
        children.push(pick(random, &[Immovable, Server]));
        for last in 1..children.len() {
            children.swap(last, random.below(last as u64 + 1) as usize);
        }
        let mut plan = Self {
            pattern,
            scenario,
            promise,
            voters: match random.below(2) {
                0 => Voters::Named((0..SPARE_NODE).map(node).collect()),
                _ => Voters::Expect(SPARE_NODE),
            },
            policy: Policy::default(),
            timing: Timing::LAN,
            hosts: NODES,
            initial_nodes: SPARE_NODE,
            has_disks: true,
            clock_skew: Duration::ZERO,
            reconciler: Settings::new(node(0), b"supervisor".to_vec(), pick(random, &[4, 4, 5, 8])),
            retains_claims: true,
            children,
            state_bytes: match scenario {
                Scenario::FullStore => 4_000,
                _ => 8,
            },
            moves_stateless: pick(random, &[false, false, true]),
            store_bytes: STORE_BYTES,
            encode_delay: Duration::from_millis(1),
            log_bytes: pick(random, &[2_000, 1 << 20]),
            mailbox_delay: Duration::from_micros(pick(random, &[50, 500, 3_000])),
            disk_delay: Duration::from_millis(pick(random, &[1, 5, 20])),
            child_delay: Duration::from_millis(pick(random, &[1, 20, 200])),
            mutant: None,
        };
        if !plan.is_supervisor() {
            plan.use_workers(random);
        }
        let limits = &mut plan.reconciler.limits;
        limits.release = RELEASE_TIMEOUT;
        if promise == Promise::Eventual {
            limits.lost = RELEASE_TIMEOUT;
        }
        match scenario {
            Scenario::Churn => plan.vary_settings(random),
            Scenario::Platform(scenario) => plan.use_platform(scenario, random),
            Scenario::Links(_) => plan.initial_nodes = NODES,
            Scenario::Lives(_) if plan.is_supervisor() => plan.use_carts(),
            Scenario::Releases(_) => plan.use_hard_children(random),
            _ => {}
        }
        plan
    }

    fn use_carts(&mut self) {
        let kinds = [Restart::Permanent, Restart::Transient, Restart::Temporary];
        self.children = kinds.map(Role::Cart).repeat(6);
        if self.keeps_in_place() {
            self.reconciler.policy.rebalance.threshold = 2 * self.reconciler.slots;
        }
    }

    fn use_hard_children(&mut self, random: &mut Random) {
        use Role::*;
        self.children = [Server, Server, Slow, Polled, Large, Stateless, Session, Job].repeat(2);
        self.children.push(Temporary);
        self.children.rotate_left(random.below(8) as usize);
        self.reconciler.slots = 5;
        self.reconciler.most = 5;
        (self.store_bytes, self.log_bytes) = (16 * PART_BYTES, 1 << 24);
        self.encode_delay = Duration::from_millis(pick(random, &[1, 100, 1_000]));
    }

    pub(super) fn state_size(&self, id: Id) -> usize {
        match self.role(id) {
            Role::Large => 2 * PART_BYTES + 1,
            _ => self.state_bytes,
        }
    }

    pub(super) fn has_casts(&self) -> bool {
        matches!(self.scenario, Scenario::Releases(_))
    }

    /// Whether the supervisor has `rebalance: false`.
    pub(super) fn keeps_in_place(&self) -> bool {
        self.scenario == Scenario::Lives(LivesScenario::Pause)
    }

    /// Replaces the partitions and their children with one worker per slot.
    fn use_workers(&mut self, random: &mut Random) {
        let cooldown = Duration::from_millis(random.below(500));
        let slots = 1 + random.below(16) as usize;
        let (sharing, slots, most) = match (self.pattern, self.promise) {
            (Pattern::Singleton, Promise::Strong) => (Sharing::Standby { cooldown }, 1, 1),
            (Pattern::Singleton, Promise::Eventual) => (Sharing::Eventual { cooldown }, 1, 1),
            (Pattern::Pool, Promise::Strong) => (Sharing::Spread, slots, pick(random, &[1, slots])),
            (Pattern::Pool, Promise::Eventual) => (Sharing::Local, 1, 1),
            _ => (Sharing::Spread, slots, slots),
        };
        self.reconciler = Settings {
            sharing,
            most,
            ..Settings::new(node(0), b"workers".to_vec(), slots)
        };
        // A singleton with an `on_passive` callback is not suspended.
        self.retains_claims = self.pattern == Pattern::Singleton && random.below(2) == 0;
        self.children.clear();
    }

    pub(super) fn new_reconciler(&self, on: usize) -> Reconciler {
        let mut settings = self.reconciler.clone();
        settings.me = node(on);
        if let Some(Mutant::Reconciler(mutate)) = self.mutant {
            mutate(&mut settings);
        }
        let mut reconciler = Reconciler::new(settings);
        if matches!(self.pattern, Pattern::Supervisor | Pattern::Ring) {
            reconciler = match self.promise {
                Promise::Strong => reconciler.eager(),
                Promise::Eventual => reconciler.eager_without_voters(),
            };
        }
        match self.is_supervisor() {
            true => reconciler.supervising(),
            false => reconciler,
        }
    }

    pub(super) fn is_supervisor(&self) -> bool {
        self.pattern == Pattern::Supervisor
    }

    pub(super) fn is_on_platform(&self) -> bool {
        matches!(self.scenario, Scenario::Platform(_))
    }

    pub(super) fn has_witness(&self) -> bool {
        self.policy.witness_timeout.is_some()
    }

    /// Whether the nodes queue for a claim, instead of reading their tables.
    pub(super) fn has_standbys(&self) -> bool {
        matches!(self.reconciler.sharing, Sharing::Standby { .. })
    }

    /// Whether each node has a slot of its own, without a claim.
    pub(super) fn is_local(&self) -> bool {
        self.reconciler.sharing == Sharing::Local
    }

    /// The number of slots that run when this many nodes participate.
    pub(super) fn capacity(&self, nodes: usize) -> usize {
        match self.is_local() {
            true => nodes,
            false => self.reconciler.slots.min(self.reconciler.most * nodes),
        }
    }

    pub(super) fn is_strong(&self) -> bool {
        self.promise == Promise::Strong
    }

    pub(super) fn role(&self, id: Id) -> Role {
        self.children[usize::from(id)]
    }

    pub(super) fn slot(&self, id: Id) -> usize {
        usize::from(id) % self.reconciler.slots
    }

    /// The child that a `Linked` one links to. They form a chain that ends in a `Server`.
    pub(super) fn link_target(&self, id: Id) -> Id {
        let mut earlier = self.ids(|role| role == Role::Linked).into_iter().rev();
        let previous = earlier.find(|other| *other < id);
        previous.unwrap_or_else(|| self.ids(|role| role == Role::Server)[0])
    }

    /// The children whose role matches.
    pub(super) fn ids(&self, matches: impl Fn(Role) -> bool) -> Vec<Id> {
        let all = 0..self.children.len() as Id;
        all.filter(|id| matches(self.role(*id))).collect()
    }
}

pub(super) fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}
