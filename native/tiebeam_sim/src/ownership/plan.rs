//! The settings that a seed selects. Timeouts are the product's defaults.

use tiebeam_core::leadership::group::Voters;
use tiebeam_core::placement::supervision::{Restart, partition, replica};
use tiebeam_core::{Cluster, Duration, Random};

use super::scenario::Scenario;
use crate::node;

/// Three nodes start together, and a fourth may join.
pub(super) const NODES: usize = 4;
pub(super) const SPARE_NODE: usize = NODES - 1;

pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Capacity of the Raft store, in bytes. Small, so that it is cheap to fill.
pub(super) const STORE_BYTES: usize = 64 * 1024;

/// A child's id, and its index in [`Plan::children`].
pub(super) type Id = u8;

/// Disables a rule in one kind of state machine, on all nodes.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Mutant {
    /// Changes each new cluster member.
    Cluster(fn(&mut Cluster)),
    /// Changes the settings of each partition.
    Partition(fn(&mut partition::Settings)),
    /// Changes each new replica.
    Replica(fn(&mut replica::Replica)),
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
    /// Crashes, and fails to start, while the database is down.
    DatabaseClient,
    /// Is started and terminated repeatedly.
    Session,
    /// A transient child that finishes after a call, and is started repeatedly.
    Job,
    /// A transient child that never finishes.
    Transient,
    /// A transient child that never finishes, and is linked to a `Server` or to another like it.
    Linked,
    /// A temporary child that hands off its state.
    Temporary,
    /// A temporary child that cannot move.
    Immovable,
    /// Is written to the store by an import.
    Imported,
}

impl Role {
    pub(super) fn restart(self) -> Restart {
        match self {
            Self::Job | Self::Transient | Self::Linked => Restart::Transient,
            Self::Temporary | Self::Immovable => Restart::Temporary,
            _ => Restart::Permanent,
        }
    }

    pub(super) fn has_handoff(self) -> bool {
        !matches!(self, Self::Job | Self::Immovable | Self::Linked)
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) scenario: Scenario,
    pub(super) promise: Promise,
    pub(super) voters: Voters,
    pub(super) partitions: usize,
    pub(super) children: Vec<Role>,
    pub(super) state_bytes: usize,
    /// Log growth between snapshots, in bytes.
    pub(super) log_bytes: usize,
    /// Maximum time that a message spends in a mailbox.
    pub(super) mailbox_delay: Duration,
    /// Maximum duration of a disk write.
    pub(super) disk_delay: Duration,
    /// Maximum duration of a child's start or stop.
    pub(super) child_delay: Duration,
    pub(super) mutant: Option<Mutant>,
}

impl Plan {
    pub(super) fn new(seed: u64, random: &mut Random) -> Self {
        use Role::*;
        let (scenario, promise) = Scenario::from_seed(seed);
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
        Self {
            scenario,
            promise,
            voters: match random.below(2) {
                0 => Voters::Named((0..SPARE_NODE).map(node).collect()),
                _ => Voters::Expect(SPARE_NODE),
            },
            partitions: pick(random, &[4, 4, 5, 8]),
            children,
            state_bytes: match scenario {
                Scenario::FullStore => 4_000,
                _ => 8,
            },
            log_bytes: pick(random, &[2_000, 1 << 20]),
            mailbox_delay: Duration::from_micros(pick(random, &[50, 500, 3_000])),
            disk_delay: Duration::from_millis(pick(random, &[1, 5, 20])),
            child_delay: Duration::from_millis(pick(random, &[1, 20, 200])),
            mutant: None,
        }
    }

    pub(super) fn is_strong(&self) -> bool {
        self.promise == Promise::Strong
    }

    pub(super) fn role(&self, id: Id) -> Role {
        self.children[usize::from(id)]
    }

    pub(super) fn slot(&self, id: Id) -> usize {
        usize::from(id) % self.partitions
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
