//! The registry: names and process groups, replicated to every node.
//!
//! Each node owns the entries of its processes. Every change to them is an operation with a
//! sequence number. Peers apply the operations in order, and request any that they missed. Only the
//! owner changes its entries, so replication needs no tombstones or synchronized clocks, and one
//! owner's operations never conflict.
//!
//! ```text
//! command ─► own ──► log ──► exchange ── messages ──► the same on the other nodes
//!             │                  │
//!             └──► contest ◄─────┘     resolves name conflicts
//!                     │
//!                     └──► Ready::names: the rows that callers read
//! ```
//!
//! - `local`: local entries, commands and process exits. `liveness` checks whether a name's holder
//!   is still alive.
//! - `exchange`, with `owner` and `reader`: replication, gap repair, and anti-entropy using range
//!   digests (a [Merkle tree], compared one level at a time).
//! - `conflict`: conflict resolution. The older registration wins, or a user resolver decides once
//!   (`resolver`), after both processes are known to be alive (`rivals`). The loser may wait for
//!   the name (`standby`). Registrations are ordered by hybrid logical clocks: each node's wall
//!   clock, plus Lamport's rule that a registration is newer than any that its node has seen.
//! - `replacement`: registrations that take a name from its holder. `successor` keeps the name's
//!   row meanwhile.
//! - `table`: the visible rows, derived from the items of all nodes. `purge` removes those of a
//!   departed node.
//! - `items` and `registrations`: the entries by owner and by name, both stored in a `packed_map`.
//!
//! # Additions to the driver contract of [`Cluster`](crate::Cluster)
//!
//! [`Ready::names`] updates the driver's table, which serves all reads. Operations are batched
//! until the registry is woken. The driver ends each turn with a wake-up if [`Registry::deadline`]
//! is due, so the commands of one turn share a message. A sustained stream shares fewer: see
//! `pacer`. Only the reply to a join never precedes its operation.
//!
//! Names, pids and metadata are compared as bytes, so a term must have the same encoding on all
//! nodes. Drivers use the external term format and validate names with [`name::check`].
//!
//! # Guarantees
//!
//! - A registered name is in the local table before the caller gets the reply.
//! - A name has one row. During a netsplit, each side may have its own. After it heals, the older
//!   registration wins everywhere, and the loser is notified once.
//! - A replacing registration outranks all plain ones, and older replacing ones.
//! - A process keeps its name against one that had exited before it registered.
//! - A node's entries are removed from the table as soon as it is reported down. They reappear,
//!   updated, once the node is back and its replica has caught up.
//!
//! [Merkle tree]: https://en.wikipedia.org/wiki/Merkle_tree

mod change;
mod command;
mod conflict;
mod entry;
mod exchange;
mod items;
mod key;
mod liveness;
mod local;
mod log;
mod message;
mod mutation;
pub mod name;
mod pacer;
mod packed_map;
mod prefixes;
mod processes;
mod purge;
mod registrations;
mod replacement;
mod replica;
mod resolver;
mod rivals;
#[cfg(test)]
mod simulation;
mod standby;
mod successor;
mod table;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::call_id::CallId;
use crate::identity::NodeName;
use crate::notice::{Notice, Why};
use crate::random::Random;
use crate::ready::Ready;
#[cfg(doc)]
use crate::ready::Task;
use crate::time::{Duration, Instant};
use crate::timers::Timers;

use entry::InstanceId;
use exchange::Peer;
use items::Items;
use liveness::{CheckOrigin, LivenessQuery};
use log::Log;
use pacer::Pacer;
use processes::Processes;
use purge::Purges;
use registrations::Registrations;
use replica::{LOCAL, Replica, Slot, Visibility};
use resolver::Dispute;
use standby::Waiting;
use successor::Vacated;

pub use change::{Change, Departure, Gone, Loss};
pub use command::{Answer, Command, Limits, MAX_QUESTIONS, MAX_SCOPES, Refusal, Replace};
pub use entry::{Entry, OnConflict};
pub use items::MAX_ENTRIES;
pub use key::{Key, MAX_META_BYTES, MAX_NAME_BYTES, MAX_PID_BYTES, MAX_SCOPE_BYTES, What};
pub use log::MAX_LOG;
pub use message::Malformed;
pub use purge::PurgeBatch;
pub use resolver::Keep;

pub(crate) use message::PREFIX;

/// Delay for batching acknowledgements.
const ACKNOWLEDGE_AFTER: Duration = Duration::from_millis(100);

/// How long an owner waits for an acknowledgement before it announces its head again. Doubles up to
/// [`MAX_BACKOFF`].
const ANNOUNCE_DELAY: Duration = Duration::from_millis(500);

/// Retry delay for requests for missing operations or ranges. Doubles up to [`MAX_BACKOFF`].
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Base of the random backoff before a standby process reclaims its name. The upper bound doubles
/// with each attempt, up to [`MAX_BACKOFF`].
const PROMOTE_AFTER: Duration = Duration::from_millis(20);

/// Maximum backoff between retries to a peer that is up but unresponsive.
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// The settings of a [`Registry`].
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's name.
    pub node: NodeName,
    /// The node's creation, which distinguishes instances with the same name.
    pub creation: u32,
    /// Distinguishes registries within one creation. Must increase with each restart.
    pub epoch: u64,
    /// The limits of this registry.
    pub limits: Limits,
}

/// One node's copy of the cluster's names and groups. A pure state machine: the driver reports
/// events, and each call appends its effects to a [`Ready`].
#[derive(Debug)]
pub struct Registry {
    me: NodeName,
    instance_id: InstanceId,
    limits: Limits,
    /// Latest time seen.
    now: Instant,
    /// Hybrid logical clock: the highest timestamp of any local or received registration.
    clock: u64,
    /// Wall-clock time at [`Instant::ZERO`], in microseconds since the Unix epoch.
    wall_clock_origin: u64,
    timers: Timers<Timer>,
    last_id: u64,
    random: Random,

    // Local entries.
    items: Items,
    log: Log,
    /// Sequence number of the last operation flushed to up-to-date peers.
    flushed: u64,
    /// Approximate size of the unflushed operations.
    unflushed_bytes: usize,
    /// Whether a join is among them.
    has_unflushed_join: bool,
    pacer: Pacer,
    processes: Processes,
    /// Exited processes that still have entries.
    exited: BTreeSet<Arc<[u8]>>,
    /// The number of entries in each scope.
    scopes: BTreeMap<Box<[u8]>, usize>,
    waiting: BTreeMap<Key, Waiting>,
    /// Names registered both locally and remotely, pending a verdict or a withdrawal.
    contested: BTreeSet<Key>,
    /// Local names whose conflicts cannot be resolved until another owner's replica catches up.
    deferred: BTreeSet<(Slot, Key)>,
    disputes: BTreeMap<u64, Dispute>,
    dispute_of: BTreeMap<Key, u64>,
    queries: BTreeMap<u64, LivenessQuery>,
    query_by_key: BTreeMap<Key, u64>,
    /// Total number of commands waiting on liveness queries.
    waiting_commands: usize,
    checks: BTreeMap<u64, CheckOrigin>,

    // Remote entries.
    peers: BTreeMap<NodeName, Peer>,
    replicas: BTreeMap<Slot, Replica>,
    last_slot: u32,
    /// Replicas whose items are being shown or hidden.
    moving: BTreeSet<Slot>,
    /// Remaining items of retired replicas, which `names` still references.
    retired: Vec<(Slot, Items)>,
    purges: Purges,
    /// Memberships that have been visible through several owners at once.
    shared: BTreeSet<Key>,

    // Local and remote registrations, by name.
    names: Registrations,
    vacated: BTreeMap<Key, Vacated>,
    /// Whether this registry has seen a replacing registration. Until then, none is searched for.
    has_replacements: bool,
    /// How often a local process has lost a name in a conflict, and to a replacing registration.
    pub(crate) conflicts: u64,
    pub(crate) replacements: u64,
    #[cfg(test)]
    mutation: Option<mutation::Mutation>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Acknowledge(NodeName),
    Announce(NodeName),
    Retry(NodeName),
    Forget(NodeName),
    Query(u64),
    Rivals(Slot),
    Verdict(u64),
    Promote(Key),
    Successor(Key),
}

impl Registry {
    /// Creates an empty registry.
    pub fn new(config: Config) -> Self {
        // Seed per node, so that nodes waiting for the same name choose different backoffs.
        let seed = crate::hash::siphash(config.node.as_str().as_bytes()) ^ config.epoch;
        Self {
            me: config.node,
            instance_id: InstanceId {
                creation: config.creation,
                epoch: config.epoch,
            },
            limits: Limits {
                entries_per_scope: config.limits.entries_per_scope.min(MAX_ENTRIES),
                work_per_step: config.limits.work_per_step.max(1),
                ..config.limits
            },
            now: Instant::ZERO,
            clock: 0,
            wall_clock_origin: 0,
            timers: Timers::new(),
            last_id: 0,
            random: Random::from_seed(seed),
            items: Items::default(),
            log: Log::new(config.limits.log.min(MAX_LOG)),
            flushed: 0,
            unflushed_bytes: 0,
            has_unflushed_join: false,
            pacer: Pacer::new(),
            processes: Processes::default(),
            exited: BTreeSet::new(),
            scopes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            contested: BTreeSet::new(),
            deferred: BTreeSet::new(),
            disputes: BTreeMap::new(),
            dispute_of: BTreeMap::new(),
            queries: BTreeMap::new(),
            query_by_key: BTreeMap::new(),
            waiting_commands: 0,
            checks: BTreeMap::new(),
            peers: BTreeMap::new(),
            replicas: BTreeMap::new(),
            last_slot: LOCAL.0,
            moving: BTreeSet::new(),
            retired: Vec::new(),
            purges: Purges::default(),
            shared: BTreeSet::new(),
            names: Registrations::default(),
            vacated: BTreeMap::new(),
            has_replacements: false,
            conflicts: 0,
            replacements: 0,
            #[cfg(test)]
            mutation: None,
        }
    }

    /// Sets the wall-clock time at `now`, in microseconds since the Unix epoch.
    ///
    /// It determines which of two conflicting registrations is older. Without it, a registry that
    /// has seen no remote registrations stamps its own as the oldest. Drivers call this
    /// periodically to follow clock corrections. Existing registrations keep their timestamps.
    pub fn set_wall_clock(&mut self, now: Instant, micros: u64) {
        self.wall_clock_origin = micros
            .saturating_sub(now.as_micros())
            .min(message::MAX_NUMBER / 2);
    }

    /// Returns the timestamp for a new registration: local time, but later than any timestamp seen.
    /// Clamping keeps it below [`message::MAX_NUMBER`], above which peers reject it.
    fn tick(&mut self) -> u64 {
        let time = self.wall_clock_origin + self.now.as_micros().min(message::MAX_NUMBER / 4);
        self.clock = time.max(self.clock + 1);
        self.clock
    }

    /// Makes later registrations newer than this timestamp. It can push the clock only to half of
    /// its range, so that the other half remains for this node.
    fn observe_stamp(&mut self, stamp: u64) {
        self.clock = self.clock.max(stamp.min(message::MAX_NUMBER / 2));
    }

    /// Reports that a node with a registry is alive and reachable. A different creation retires the
    /// previous instance.
    pub fn up(&mut self, now: Instant, node: &NodeName, creation: u32, ready: &mut Ready) {
        self.now = self.now.max(now);
        if *node != self.me {
            self.peer_up(node, creation, ready);
        }
    }

    /// Number of names and memberships replicated from `node`.
    pub fn entries_of(&self, node: &NodeName) -> usize {
        let slot = self.peers.get(node).and_then(|peer| peer.slot);
        let replica = slot.and_then(|slot| self.replicas.get(&slot));
        replica.map_or(0, |replica| replica.items.len())
    }

    /// Reports that a node has departed. Its rows are removed from the table immediately.
    pub fn down(&mut self, now: Instant, node: &NodeName, departure: Departure, ready: &mut Ready) {
        self.now = self.now.max(now);
        self.peer_down(node, departure, ready);
    }

    /// Reports a new connection to a node. If the node was never reported down, the registry
    /// immediately requests any missed operations.
    pub fn connected(&mut self, now: Instant, node: &NodeName, ready: &mut Ready) {
        self.now = self.now.max(now);
        self.peer_connected(node, ready);
    }

    /// Handles a message from a peer's registry. Ignored unless that peer is up.
    pub fn received(&mut self, now: Instant, from: &NodeName, bytes: &[u8], ready: &mut Ready) {
        self.now = self.now.max(now);
        match message::decode(bytes) {
            Ok(message) => self.handle_message(from, message, ready),
            Err(reason) => ready.notices.push(Notice::Ignored {
                from: from.clone(),
                why: Why::MalformedEntry(reason),
            }),
        }
    }

    /// Handles a local command. It gets exactly one reply, possibly in a later step.
    pub fn asked(&mut self, now: Instant, call: CallId, command: Command, ready: &mut Ready) {
        self.now = self.now.max(now);
        self.command(call, command, ready);
    }

    /// Reports that a local process exited. Has no effect if the process has no entries.
    pub fn exited(&mut self, now: Instant, pid: &Arc<[u8]>, ready: &mut Ready) {
        self.now = self.now.max(now);
        self.on_process_exit(pid, ready);
    }

    /// Handles the reply to [`Question::Check`](crate::Question::Check).
    pub fn checked(&mut self, now: Instant, id: u64, alive: bool, ready: &mut Ready) {
        self.now = self.now.max(now);
        self.process_checked(id, alive, ready);
    }

    /// Handles the result of [`Task::Resolve`]. A late result is ignored.
    pub fn resolved(&mut self, now: Instant, id: u64, keep: Keep, ready: &mut Ready) {
        self.now = self.now.max(now);
        self.verdict(id, keep, ready);
    }

    /// Fires due timers, and flushes pending work at the end of the driver's turn.
    pub fn wake(&mut self, now: Instant, ready: &mut Ready) {
        self.now = self.now.max(now);
        while let Some(timer) = self.timers.take_due(self.now) {
            self.due(timer, ready);
        }
        self.purge_exited(ready);
        self.continue_purge();
        self.sweep(ready);
        if self.flush_at() == Some(self.now) {
            self.pacer.sent(self.now, self.log.head() - self.flushed);
            self.flush(ready);
        }
    }

    /// Flushes the joins whose replies the driver is about to get. A new member often triggers a
    /// broadcast on another node, which its membership must reach first.
    pub(crate) fn flush_joins(&mut self, ready: &mut Ready) {
        if self.has_unflushed_join {
            self.flush(ready);
        }
    }

    /// When the unflushed operations are sent, if there are any.
    fn flush_at(&self) -> Option<Instant> {
        (self.flushed < self.log.head()).then(|| self.pacer.due_at(self.now))
    }

    fn due(&mut self, timer: Timer, ready: &mut Ready) {
        match timer {
            Timer::Acknowledge(node) => self.acknowledge(&node, ready),
            Timer::Announce(node) => self.announce_head(&node, ready),
            Timer::Retry(node) => self.retry_request(&node, ready),
            Timer::Forget(node) => self.forget(&node),
            Timer::Query(id) => self.query_timed_out(id, ready),
            Timer::Rivals(slot) => self.resend_rival_queries(slot, ready),
            Timer::Verdict(id) => self.verdict(id, Keep::Older, ready),
            Timer::Promote(key) => self.promote_now(&key, ready),
            Timer::Successor(key) => self.remove_vacated(key, ready),
        }
    }

    /// When to wake the registry if no other event occurs first. Due immediately while a purge
    /// or sweep is pending.
    pub fn deadline(&self) -> Option<Instant> {
        let busy = !self.exited.is_empty()
            || !self.moving.is_empty()
            || !self.retired.is_empty()
            || !self.purges.is_empty();
        if busy {
            return Some(self.now);
        }
        [self.flush_at(), self.timers.next()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether the next step may take much longer than others.
    pub(crate) fn is_long(&self) -> bool {
        self.log.may_reallocate()
    }

    /// Whether the replicas of all live peers have caught up, and no flush or table update is
    /// pending.
    pub fn is_quiet(&self) -> bool {
        let lagging = self.peers.values().filter(|peer| peer.up).any(|peer| {
            peer.slot
                .and_then(|slot| self.replicas.get(&slot))
                .is_none_or(|replica| !replica.caught_up() || replica.visibility != Visibility::Yes)
        });
        let busy =
            self.flushed < self.log.head() || !self.exited.is_empty() || !self.moving.is_empty();
        !lagging
            && !busy
            && self.deferred.is_empty()
            && self.vacated.is_empty()
            && self.retired.is_empty()
            && self.purges.is_empty()
            && self.queries.is_empty()
            && self
                .replicas
                .values()
                .all(|replica| replica.rivals.is_empty())
    }

    /// Panics if an invariant is violated. The cost grows with the table size.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        self.check_names();
        let counted = self
            .items
            .keys_after(None)
            .fold(BTreeMap::new(), |mut counts, key| {
                *counts.entry(key.scope_bytes().into()).or_insert(0) += 1;
                counts
            });
        assert_eq!(
            counted, self.scopes,
            "entries of the scopes are counted wrongly"
        );
        self.check_processes();
        assert_eq!(self.queries.len(), self.query_by_key.len());
        assert_eq!(self.disputes.len(), self.dispute_of.len());
        self.timers.check();
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}
