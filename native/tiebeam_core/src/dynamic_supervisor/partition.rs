//! The life of one partition and its children on their owner, as a pure state machine.
//!
//! A host creates a [`Partition`] as the runner of a [slot](crate::placement::reconciler), feeds it
//! timestamped [events](Event), and performs its [effects](Effect) in order. Specifications and
//! states are opaque bytes.
//!
//! | file | rules |
//! |---|---|
//! | `load` | adopting stored children and states, and waiting for a previous owner |
//! | `requests` | a caller's requests for a child |
//! | `ticket` | refusing a late request |
//! | `lifecycle` | a child's next step, and its start |
//! | `exits` | restarts, backoff and deletion |
//! | `casts` | restarting a child for the casts that it left unhandled |
//! | `release` | paced handoff, reservations, children that stay, and the partition's exit |
//! | `queue` | the order, batching and retries of store requests |
//!
//! # Invariants
//!
//! 1. A start or a termination is acknowledged only after it is stored.
//! 2. A state stays in the store until its child has started with it, or the application discards
//!    it. Every state that is dropped gets a [`Notice::StateDropped`].
//! 3. A suspended partition starts, drains and stops nothing.
//! 4. After [`Effect::Detach`], the partition touches only the children that it has reserved, and
//!    the next owner only the others.
//! 5. A release for balance stops no child that would lose its state, unless
//!    [`Settings::moves_stateless`] is set.
//! 6. Only a stop has a deadline.

mod casts;
mod child;
mod effect;
mod event;
mod exits;
mod lifecycle;
mod load;
mod mutation;
mod queue;
mod release;
mod requests;
mod store;
mod stored_states;
#[cfg(test)]
mod tests;
mod ticket;

pub use effect::{DropCause, Effect, Notice, Reply};
pub use event::{Event, Handoff, Request, RequestId};
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use mutation::Mutation;
pub use store::{Batch, ChildId, Spec, State, StoreReply, StoreRequest};
pub use ticket::Ticket;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::Limits;
use crate::identity::NodeName;
use crate::random::Random;
use crate::time::{Duration, Instant};
use crate::timers::Timers;
use child::Child;
use queue::{Job, StoreQueue};
use release::{ReleaseTimer, Releasing};
use stored_states::StoredStates;

/// A deadline that is missed by this much indicates that the node has stalled.
const STALL: Duration = Duration::from_secs(1);

/// The settings of a [`Partition`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Settings {
    /// This node.
    pub me: NodeName,
    /// The restart intensity of each child.
    pub limits: Limits,
    /// The release timeout, if the user has set one. It limits a stop's time without progress, and
    /// a child's shutdown in any release.
    pub release_timeout: Option<Duration>,
    /// Seeds jitter, batch keys and tickets. Must differ between the successive owners of a partition.
    pub seed: u64,
    /// Whether the supervisor runs without voters. Default: `false`.
    pub eventual: bool,
    /// Whether a child that has failed on every node is deleted, unless it has a state. Default: `false`.
    pub delete_failing: bool,
    /// Whether children without a handoff move for balance. Default: `false`.
    pub moves_stateless: bool,
    /// Whether a release [waits for its turn](Effect::RequestTurn) among the node's partitions.
    /// Default: `false`.
    pub takes_turns: bool,
    /// The rule disabled by a mutation test.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub mutation: Option<Mutation>,
}

impl Settings {
    /// Creates the settings of a partition with voters.
    pub fn new(me: NodeName, limits: Limits, release_timeout: Option<Duration>, seed: u64) -> Self {
        Self {
            me,
            limits,
            release_timeout,
            seed,
            eventual: false,
            delete_failing: false,
            moves_stateless: false,
            takes_turns: false,
            #[cfg(feature = "mutants")]
            mutation: None,
        }
    }
}

/// One partition of a supervisor, from the grant of its claim until its last child has left. See
/// the [module](self).
#[derive(Debug)]
pub struct Partition {
    settings: Settings,
    now: Instant,
    random: Random,
    timers: Timers<Timer>,
    effects: Vec<Effect>,
    /// During a release, only the children that have not left yet.
    children: BTreeMap<ChildId, Child>,
    /// The children that a previous owner still runs, or whose local copy awaits confirmation.
    reserved: BTreeSet<ChildId>,
    /// Requests that wait for a child's start, write or move.
    waiting: BTreeMap<ChildId, Vec<(RequestId, Request)>>,
    /// Those among them that a previous owner has yet to answer.
    forwarded: BTreeSet<RequestId>,
    /// The number of reads of the reservation since anything suggested a change.
    idle_polls: u64,
    start_queue: VecDeque<ChildId>,
    starting: BTreeSet<ChildId>,
    store: StoreQueue,
    states: StoredStates,
    /// The children that the next load must read. `None` stands for all.
    stale: Option<BTreeSet<ChildId>>,
    peers: Vec<NodeName>,
    release: Option<Releasing>,
    is_loaded: bool,
    is_complete: bool,
    is_suspended: bool,
    has_exited: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// A child's backoff ends.
    Backoff(ChildId),
    /// A child that was failing has run for the restart period.
    Healthy(ChildId),
    /// A child that was in a crash loop has had a stable run.
    Stable(ChildId),
    RetryStore,
    /// A write has waited long enough for further changes.
    Flush(Job),
    ReadReservation,
    /// Checks whether a partition that declined a release can move again.
    Movable,
    Release(ReleaseTimer),
}

impl Partition {
    /// Creates a partition whose claim has been granted. Its first event is [`Event::Timer`].
    pub fn new(settings: Settings) -> Self {
        let mut store = StoreQueue::default();
        store.push_once(Job::Load);
        Self {
            random: Random::from_seed(settings.seed),
            settings,
            now: Instant::ZERO,
            timers: Timers::new(),
            effects: Vec::new(),
            children: BTreeMap::new(),
            reserved: BTreeSet::new(),
            waiting: BTreeMap::new(),
            forwarded: BTreeSet::new(),
            idle_polls: 0,
            start_queue: VecDeque::new(),
            starting: BTreeSet::new(),
            store,
            states: StoredStates::default(),
            stale: None,
            peers: Vec::new(),
            release: None,
            is_loaded: false,
            is_complete: true,
            is_suspended: false,
            has_exited: false,
        }
    }

    /// Handles an event that occurred at `now`, and appends its effects to `effects`. Events after
    /// [`Effect::Exit`] are ignored.
    pub fn handle(&mut self, now: Instant, event: Event, effects: &mut Vec<Effect>) {
        if self.has_exited {
            return;
        }
        self.now = self.now.max(now);
        if self.deadline().is_some_and(|due| now.since(due) >= STALL) {
            self.restart_release_timers();
        }
        self.dispatch(event);
        while let Some(timer) = self.timers.take_due(self.now) {
            self.on_timer(timer);
        }
        if !self.has_exited {
            self.start_queued();
            self.prune_consumed_states();
            self.continue_release();
            self.send_store_request();
            self.exit_if_released();
        }
        effects.append(&mut self.effects);
    }

    /// When [`Event::Timer`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        // A timeout may be infinite.
        let never = Instant::from_micros(u64::MAX);
        self.timers.next().filter(|due| *due < never)
    }

    /// The number of children, including reserved ones. An event that names no child can take time
    /// in proportion to it.
    pub fn child_count(&self) -> usize {
        self.children.len() + self.reserved.len()
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Timer => {}
            Event::Request(request, id, kind) => self.on_request(request, &id, kind),
            Event::Store(reply) => self.on_store_reply(reply),
            Event::Changed(ids) => self.reload(ids),
            Event::Peers(nodes) => self.peers = nodes,
            Event::Forwarded(request, id, is_answered) => {
                self.on_forwarded(request, &id, is_answered)
            }
            Event::Progress(_) => self.record_progress(),
            Event::StoreProgress => self.on_store_progress(),
            Event::Started { id, hands_off } => self.on_started(&id, hands_off),
            Event::RunsElsewhere(id) => self.on_runs_elsewhere(&id),
            Event::Drained(id, handoff) => self.on_drained(&id, handoff),
            Event::Stopping(id, timeout) => self.on_stopping(&id, timeout),
            Event::CastsLeft { id, made_progress } => self.on_casts_left(&id, made_progress),
            Event::Exited(id, exit) => self.on_exited(&id, exit),
            Event::Suspend => self.suspend(),
            Event::Resume => self.resume(),
            Event::Lost => self.on_lost(),
            Event::Release(mode) => self.on_release(mode),
            Event::Turn => self.on_turn(),
            Event::Complete(is_complete) => self.is_complete = is_complete,
        }
    }

    fn on_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Backoff(id) => self.on_backoff(&id),
            Timer::Healthy(id) => self.on_healthy(&id),
            Timer::Stable(id) => self.end_crash_loop(&id),
            Timer::RetryStore => self.retry_store_request(),
            Timer::Flush(job) => self.store.push_once(job),
            Timer::ReadReservation => self.store.push_once(Job::ReadReservation),
            Timer::Movable => self.check_movable(),
            Timer::Release(timer) => self.on_release_timer(timer),
        }
    }

    fn suspend(&mut self) {
        if !self.is_suspended && !self.has_mutation(mutation::Mutation::IgnoresSuspend) {
            self.is_suspended = true;
            self.effects.push(Effect::Suspend);
        }
    }

    fn resume(&mut self) {
        if core::mem::take(&mut self.is_suspended) {
            self.effects.push(Effect::Resume);
            self.restart_release_timers();
            self.advance_all();
        }
    }

    /// Whether the partition accepts requests and starts children.
    fn is_active(&self) -> bool {
        self.is_loaded && !self.is_suspended && self.release.is_none()
    }

    fn set_timer(&mut self, timer: Timer, delay: Duration) {
        self.timers.set(timer, self.now + delay);
    }

    fn notify(&mut self, id: &ChildId, notice: Notice) {
        self.effects.push(Effect::Notify(id.clone(), notice));
    }

    fn reply(&mut self, request: RequestId, id: &ChildId, reply: Reply) {
        self.forwarded.remove(&request);
        self.effects.push(Effect::Reply(request, id.clone(), reply));
    }
}
