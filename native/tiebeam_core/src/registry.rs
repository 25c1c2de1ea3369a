//! The registry: names and groups, known on every node.
//!
//! Each node is the authority for the processes that run on it. Each change to its entries is an operation with a
//! number. Its peers apply the operations in order, and ask for those that they missed. No other node ever changes an
//! owner's entries, so there are no tombstones, no clocks to agree on, and no conflict within an owner.
//!
//! ```text
//! command ─► own ──► log ──► exchange ── messages ──► the same on the other nodes
//!             │                  │
//!             └──► contest ◄─────┘     decides between registrations of one name
//!                     │
//!                     └──► Ready::names: the rows that callers read
//! ```
//!
//! - `own`: this node's entries, local commands, and the ends of processes. `question` asks whether the process that has a
//!   name still runs.
//! - `exchange`, with `owner` and `reader`: operations, gaps, and comparisons of tables by digests of ranges ([Merkle's
//!   idea, one level at a time]).
//! - `contest`: the rule that a name has one process. The older registration stays, or the user decides, once (`dispute`). The
//!   process that lost may wait for the name (`standby`). Ages are compared by hybrid logical clocks: the wall
//!   clock of each node, and Lamport's rule that a registration is younger than all that its node knew of.
//! - `table`: the rows, which follow the items of all nodes.
//!
//! # The driver's contract, beside that of [`Cluster`](crate::Cluster)
//!
//! [`Ready::names`] changes the driver's table, which is all that callers read. Operations are sent together when the
//! registry is woken: a driver ends each turn with a wake-up if [`Registry::deadline`] is due, so that all commands of a
//! turn travel in one message. Answers do not wait for that.
//!
//! Names, pids and metadata are bytes, compared byte for byte. One term must therefore have one encoding on all nodes:
//! drivers use the external term format and check names with [`name::check`].
//!
//! # Guarantees
//!
//! - A registered name is in the table of its node before the answer.
//! - A name has one row. While nodes cannot reach each other, each side may have its own. Afterwards, the older
//!   registration has the name everywhere, and the other process is told once.
//! - The entries of a node leave the table as soon as it is known to be down. They return, with their changes, as soon
//!   as the node is back and none of its operations are missing.
//!
//! [Merkle's idea, one level at a time]: https://en.wikipedia.org/wiki/Merkle_tree

mod change;
mod command;
mod contest;
mod dispute;
mod entry;
mod exchange;
mod items;
mod key;
mod log;
mod message;
pub mod name;
mod output;
mod own;
mod question;
mod registrations;
mod replica;
#[cfg(test)]
mod simulation;
mod standby;
mod table;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::command::CallId;
use crate::identity::NodeName;
use crate::notice::{Notice, Why};
use crate::random::Random;
use crate::ready::Ready;
#[cfg(doc)]
use crate::ready::Task;
use crate::time::{Duration, Instant};
use crate::timers::Timers;

use dispute::Dispute;
use entry::Life;
use exchange::Peer;
use items::Items;
use log::Log;
use question::{CheckOrigin, LivenessQuery};
use registrations::NameRegistrations;
use replica::{OWN, Replica, Shown, Slot};
use standby::Waiting;

pub use change::{Change, Departure, Gone, Loss};
pub use command::{Answer, Command, Limits, MAX_QUESTIONS, MAX_SCOPES, Refusal};
pub use dispute::Keep;
pub use entry::{Entry, OnConflict};
pub use items::MAX_ENTRIES;
pub use key::{Key, MAX_META_BYTES, MAX_NAME_BYTES, MAX_PID_BYTES, MAX_SCOPE_BYTES, What};
pub use log::MAX_LOG;
pub use message::Malformed;
#[allow(deprecated)]
pub use output::{Output, Outputs};

pub(crate) use message::PREFIX;

/// How long a receiver gathers operations before it acknowledges them.
const ACKNOWLEDGE_AFTER: Duration = Duration::from_millis(100);

/// How long an owner waits for an acknowledgement before it announces its head again. Doubles up to [`PATIENCE`].
const REMIND_AFTER: Duration = Duration::from_millis(500);

/// How long a receiver waits for missing operations or ranges before it asks again. Doubles up to [`PATIENCE`].
const ASK_AFTER: Duration = Duration::from_millis(250);

/// The base of the random pause before a waiting process gets its name again. The longest pause doubles with each
/// attempt, up to [`PATIENCE`].
const PROMOTE_AFTER: Duration = Duration::from_millis(20);

/// The longest pause between two attempts to reach a peer that is up and silent.
const PATIENCE: Duration = Duration::from_secs(8);

/// The settings of a [`Registry`].
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's name.
    pub node: NodeName,
    /// The node's creation, which tells two starts of its name apart.
    pub creation: u32,
    /// The number of this registry within the creation: a later one must have a greater number.
    pub epoch: u64,
    /// The limits of this registry.
    pub limits: Limits,
}

/// The names and groups of a cluster, as one node knows them. It does no I/O: the driver reports events, and each call
/// writes what must be done into a [`Ready`].
#[derive(Debug)]
pub struct Registry {
    me: NodeName,
    life: Life,
    limits: Limits,
    /// The greatest time seen.
    now: Instant,
    /// The greatest stamp so far, of this node's registrations and of those that it heard of.
    clock: u64,
    /// The wall clock at [`Instant::ZERO`], in microseconds since 1970.
    began: u64,
    timers: Timers<Timer>,
    last_id: u64,
    random: Random,

    // The following fields are about this node's own entries.
    items: Items,
    log: Log,
    /// The last operation that was sent to the peers that listen.
    flushed: u64,
    /// The approximate size of the operations that are not sent yet.
    unflushed_bytes: usize,
    /// The names and memberships that each process has or waits for, by its [place](own::place_of).
    processes: BTreeSet<(u64, Key)>,
    /// Processes that have ended but still have entries.
    ended: BTreeSet<Arc<[u8]>>,
    /// The number of entries in each scope.
    scopes: BTreeMap<Box<[u8]>, usize>,
    waiting: BTreeMap<Key, Waiting>,
    /// Names that both this node and another one registered, until a verdict or a withdrawal arrives.
    contested: BTreeSet<Key>,
    /// Names of this node that can only be settled when all operations of another owner have arrived.
    deferred: BTreeSet<(Slot, Key)>,
    disputes: BTreeMap<u64, Dispute>,
    dispute_of: BTreeMap<Key, u64>,
    questions: BTreeMap<u64, LivenessQuery>,
    question_of: BTreeMap<Key, u64>,
    /// The number of commands that wait in all questions.
    asking: usize,
    checks: BTreeMap<u64, CheckOrigin>,

    // The following fields are about the entries of other nodes.
    peers: BTreeMap<NodeName, Peer>,
    replicas: BTreeMap<Slot, Replica>,
    last_slot: u32,
    /// Replicas whose items are being shown or hidden.
    moving: BTreeSet<Slot>,
    /// The items left of replicas of earlier lives, which names still refer to.
    remains: Vec<(Slot, Items)>,

    // Names have registrations of this node and of others.
    names: BTreeMap<Key, NameRegistrations>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Acknowledge(NodeName),
    Remind(NodeName),
    Ask(NodeName),
    Forget(NodeName),
    Question(u64),
    Verdict(u64),
    Promote(Key),
}

impl Registry {
    /// Makes an empty registry.
    pub fn new(config: Config) -> Self {
        // The seed differs between nodes, so that nodes that wait for the same name pause for different times.
        let seed = crate::hash::siphash(config.node.as_str().as_bytes()) ^ config.epoch;
        Self {
            me: config.node,
            life: Life {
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
            began: 0,
            timers: Timers::new(),
            last_id: 0,
            random: Random::from_seed(seed),
            items: Items::default(),
            log: Log::new(config.limits.log.min(MAX_LOG)),
            flushed: 0,
            unflushed_bytes: 0,
            processes: BTreeSet::new(),
            ended: BTreeSet::new(),
            scopes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            contested: BTreeSet::new(),
            deferred: BTreeSet::new(),
            disputes: BTreeMap::new(),
            dispute_of: BTreeMap::new(),
            questions: BTreeMap::new(),
            question_of: BTreeMap::new(),
            asking: 0,
            checks: BTreeMap::new(),
            peers: BTreeMap::new(),
            replicas: BTreeMap::new(),
            last_slot: OWN.0,
            moving: BTreeSet::new(),
            remains: Vec::new(),
            names: BTreeMap::new(),
        }
    }

    /// Tells the wall clock at `now`, in microseconds since 1970. It tells which registration of a name is the older one when nodes
    /// meet: a registry that does not know it, and has not heard of any other one, takes its registrations for the oldest of all.
    /// Drivers tell it again and again, because clocks are corrected. Names that are registered already stay as old as they are.
    pub fn set_wall_clock(&mut self, now: Instant, micros: u64) {
        self.began = micros
            .saturating_sub(now.as_micros())
            .min(message::MAX_NUMBER / 2);
    }

    /// The stamp of a new registration: the time of its node, and later than all that this node knows of. The limits keep it
    /// below [`message::MAX_NUMBER`], beyond which peers refuse a stamp.
    fn tick(&mut self) -> u64 {
        let time = self.began + self.now.as_micros().min(message::MAX_NUMBER / 4);
        self.clock = time.max(self.clock + 1);
        self.clock
    }

    /// Reports that a node with a registry is alive and can be sent to. A call with another creation ends the earlier
    /// one.
    pub fn up(&mut self, now: Instant, node: &NodeName, creation: u32, ready: &mut impl Outputs) {
        self.now = self.now.max(now);
        if *node != self.me {
            ready.with(|ready| self.peer_up(node, creation, ready));
        }
    }

    /// The number of names and memberships that this node knows of another.
    pub fn entries_of(&self, node: &NodeName) -> usize {
        let slot = self.peers.get(node).and_then(|peer| peer.slot);
        let replica = slot.and_then(|slot| self.replicas.get(&slot));
        replica.map_or(0, |replica| replica.items.len())
    }

    /// Reports that a node is gone. Its rows leave the table at once.
    pub fn down(
        &mut self,
        now: Instant,
        node: &NodeName,
        departure: Departure,
        ready: &mut impl Outputs,
    ) {
        self.now = self.now.max(now);
        ready.with(|ready| self.peer_down(node, departure, ready));
    }

    /// Reports a new connection to a node. If the node was considered up all the time, the registry asks at once for
    /// what was lost meanwhile.
    pub fn connected(&mut self, now: Instant, node: &NodeName, ready: &mut impl Outputs) {
        self.now = self.now.max(now);
        ready.with(|ready| self.peer_connected(node, ready));
    }

    /// Handles bytes from another node's registry. They have no effect if that node is not up.
    pub fn received(
        &mut self,
        now: Instant,
        from: &NodeName,
        bytes: &[u8],
        ready: &mut impl Outputs,
    ) {
        self.now = self.now.max(now);
        ready.with(|ready| match message::decode(bytes) {
            Ok(message) => self.hear(from, message, ready),
            Err(why) => ready.notices.push(Notice::Ignored {
                from: from.clone(),
                why: Why::MalformedEntry(why),
            }),
        });
    }

    /// Handles a command of a local caller. The answer comes exactly once, maybe later.
    pub fn asked(
        &mut self,
        now: Instant,
        call: CallId,
        command: Command,
        ready: &mut impl Outputs,
    ) {
        self.now = self.now.max(now);
        ready.with(|ready| self.command(call, command, ready));
    }

    /// Reports that a process of this node has ended. It has no effect if the process has no entries.
    pub fn exited(&mut self, now: Instant, pid: &Arc<[u8]>, ready: &mut impl Outputs) {
        self.now = self.now.max(now);
        ready.with(|ready| self.process_ended(pid, ready));
    }

    /// Takes the answer to [`Question::Check`](crate::Question::Check).
    pub fn checked(&mut self, now: Instant, id: u64, alive: bool, ready: &mut impl Outputs) {
        self.now = self.now.max(now);
        ready.with(|ready| self.process_checked(id, alive, ready));
    }

    /// Takes the answer to [`Task::Resolve`]. A late one has no effect.
    pub fn resolved(&mut self, now: Instant, id: u64, keep: Keep, ready: &mut impl Outputs) {
        self.now = self.now.max(now);
        ready.with(|ready| self.verdict(id, keep, ready));
    }

    /// Handles the passing of time, and the end of the driver's turn.
    pub fn wake(&mut self, now: Instant, ready: &mut impl Outputs) {
        self.now = self.now.max(now);
        ready.with(|ready| {
            while let Some(timer) = self.timers.take_due(self.now) {
                self.due(timer, ready);
            }
            self.bury(ready);
            self.sweep(ready);
            self.flush(ready);
        });
    }

    fn due(&mut self, timer: Timer, ready: &mut Ready) {
        match timer {
            Timer::Acknowledge(node) => self.acknowledge(&node, ready),
            Timer::Remind(node) => self.remind(&node, ready),
            Timer::Ask(node) => self.ask_again(&node, ready),
            Timer::Forget(node) => self.forget(&node),
            Timer::Question(id) => self.answer_question(id, ready),
            Timer::Verdict(id) => self.verdict(id, Keep::Older, ready),
            Timer::Promote(key) => self.promote_now(&key, ready),
        }
    }

    /// When to wake the registry if nothing happens before: at once, while something waits to be sent or swept.
    pub fn deadline(&self) -> Option<Instant> {
        let busy = self.flushed < self.log.head()
            || !self.ended.is_empty()
            || !self.moving.is_empty()
            || !self.remains.is_empty();
        if busy {
            return Some(self.now);
        }
        self.timers.next()
    }

    /// Whether the next step may take much longer than others.
    pub(crate) fn is_long(&self) -> bool {
        self.log.grows()
    }

    /// Whether this node has all it knows of from the nodes that are up, and nothing waits to be sent or shown.
    pub fn is_quiet(&self) -> bool {
        let behind = self.peers.values().filter(|peer| peer.up).any(|peer| {
            peer.slot
                .and_then(|slot| self.replicas.get(&slot))
                .is_none_or(|replica| !replica.caught_up() || replica.shown != Shown::Yes)
        });
        let busy =
            self.flushed < self.log.head() || !self.ended.is_empty() || !self.moving.is_empty();
        !behind
            && !busy
            && self.deferred.is_empty()
            && self.remains.is_empty()
            && self.questions.is_empty()
    }

    /// Panics if the state contradicts itself. The time it takes grows with the tables.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        self.check_names();
        let counted = self
            .items
            .iter()
            .fold(BTreeMap::new(), |mut counts, (key, _)| {
                *counts.entry(key.scope_bytes().into()).or_insert(0) += 1;
                counts
            });
        assert_eq!(
            counted, self.scopes,
            "entries of the scopes are counted wrongly"
        );
        for (_, key) in &self.processes {
            let known = self.items.get(key).is_some() || self.waiting.contains_key(key);
            assert!(known, "{key:?} of a process is nowhere");
        }
        assert_eq!(self.questions.len(), self.question_of.len());
        assert_eq!(self.disputes.len(), self.dispute_of.len());
        self.timers.check();
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}
