//! The slot reconciler: claims a node's slots, starts their work, hands them off and releases them.
//!
//! A driver on each node feeds timestamped events to a [`Reconciler`] and performs its actions. The
//! driver makes no decisions, so rings, pools and singletons behave the same on BEAM and Rust
//! nodes. For each slot, the driver starts a *runner*, which executes user code.
//!
//! # The driver's contract
//!
//! 1. A single owner steps the reconciler. `now` is monotonic, and actions are performed in order.
//! 2. Send [`Event::Woke`] once at startup, and at each [`Reconciler::deadline`].
//! 3. Send [`Event::Changed`] when a table changes. The reconciler decides when to read the tables.
//! 4. Reply to [`Action::ReadView`] and [`Action::Publish`] before sending any other event. Each
//!    [`Action::Claim`] results in [`Event::Granted`] or [`Event::Refused`], each
//!    [`Action::ReleaseClaim`] in [`Event::ClaimReleased`], and each [`Action::Start`] eventually
//!    in [`Event::Exited`].
//! 5. A driver that stays after [`Action::End`] keeps reporting grants and releases, and performs
//!    the resulting actions. When its process exits, all remaining claims are released.
//!
//! # Mutual exclusion
//!
//! A slot runs only under a claim, which is released only after the runner has exited. If the claim
//! is lost, the runner must exit within [`Limits::lost`], before another node can acquire it. A
//! driver that retains its claims suspends the work instead: see [`Reconciler::suspend`].
//!
//! # Graceful releases
//!
//! A runner that still has its claim follows the [release protocol](super::release), and takes as
//! long as that allows. The reconciler kills it only at the last deadline of a
//! [stop](Reconciler::stop).

mod action;
mod admin_request;
mod backoff;
mod decline;
mod drain;
mod event;
mod mutation;
mod settings;
mod slot;
mod suspension;
#[cfg(test)]
mod tests;
mod window;

pub use action::{Action, Reason, Warning};
pub use admin_request::{AdminRequest, Refusal};
pub use backoff::CordonReason;
pub use event::{Event, Refused, Snapshot};
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use mutation::Mutation;
pub use settings::{Limits, Settings, Sharing};

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::{MAX_SLOTS, Moves, Participant};
use crate::identity::NodeName;
use crate::shutdown::{Step, StopPlan};
use crate::time::{Duration, Instant};
use backoff::Backoff;
use decline::Declined;
use slot::{ClaimRequest, Slot};
use window::Window;

/// Debounce delay between a change and reading the tables. A leaving node causes one change per
/// slot.
const DEBOUNCE: Duration = Duration::from_millis(10);

/// Minimum interval between change-triggered table reads. A read covers all claims, so the interval
/// grows with their number, or else the time of a drain would grow with its square.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_PER_SLOT: Duration = Duration::from_micros(100);

/// Maximum interval between table reads: a fallback for missed change notifications.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Retry delay after a failed publish.
const PUBLISH: Duration = Duration::from_millis(100);

/// Retry delay after the Raft group failed to grant or release a claim that no other node holds.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a free slot waits, once the view has settled, for the node to which it is assigned.
const LEFTOVER_DELAY: Duration = Duration::from_secs(3);

/// Timeout of a claim request.
const CLAIM: Duration = Duration::from_secs(5);

/// How long a standby waits in the claim queue before retrying.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(60);

const MAX_PENDING_CLAIMS: usize = 256;

/// Timeout of a release request.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A partition that has lost its claim is killed after this many release timeouts.
const PARTITION_TIMEOUTS: u64 = 4;

/// The slot reconciler for one ring, pool or singleton on this node. See the [module](self) for the
/// driver contract.
#[derive(Debug)]
#[doc(alias = "SlotReconciler")]
pub struct Reconciler {
    settings: Settings,
    /// This node's current and last published properties.
    participant: Participant,
    published: Option<Participant>,
    /// Why `participant` is cordoned, and what was last published about that.
    cordon_reason: Option<CordonReason>,
    published_reason: Option<CordonReason>,
    next_publish: Instant,
    /// Whether an operator cordoned this node.
    cordoned: bool,
    /// Whether that cordon was set for an earlier instance, whose slots were lost with it.
    is_cordon_inherited: bool,
    /// Whether an uncordon waits for the drain to complete, and then undoes it.
    undoes_drain: bool,
    /// The current or most recent backoff after a slot's work failed.
    backoff: Option<Backoff>,
    /// The last snapshot of the tables, and when it changed.
    snapshot: Option<Snapshot>,
    since: Instant,
    /// When anything last changed, except the holders and the departure of participants.
    members_since: Instant,
    /// Since when a slot has been free.
    free_since: Option<Instant>,
    /// Whether a snapshot has shown a leader. Until then this node may be outside the Raft group.
    has_seen_leader: bool,
    /// Whether free slots are claimed while holders still change.
    is_eager: bool,
    /// See [`Reconciler::eager_without_voters`].
    is_racing: bool,
    /// See [`Reconciler::supervising`].
    is_supervising: bool,
    last_poll: Instant,
    next_poll: Instant,
    /// Whether a turn has run for the current snapshot. `moves` and `again` are the state and time
    /// of the next turn.
    planned: bool,
    /// For an eventual singleton, whether the initial view has settled.
    settled: bool,
    moves: Moves,
    replan_at: Option<Instant>,
    /// No claims are requested before this time.
    backoff_until: Option<Instant>,
    slots: BTreeMap<usize, Slot>,
    /// Per-slot deadlines for runners and claims.
    timers: BTreeSet<(Instant, usize)>,
    /// The slots that are still to be claimed.
    queue: VecDeque<usize>,
    pending_claims: BTreeMap<usize, ClaimRequest>,
    /// When an exiting participant last repeated the release of each claim.
    repeated_releases: BTreeMap<usize, Instant>,
    declined: Declined,
    window: Window,
    /// The time of the previous step, which bounds the length of a stall.
    last_step: Instant,
    /// The times at which runners failed.
    failures: VecDeque<Instant>,
    /// Whether user code was notified of the followed slots for the current snapshot.
    followed: bool,
    /// Callers waiting for all slots to be released.
    callers: Vec<u64>,
    /// The shutdown deadline.
    stop: Option<Instant>,
    /// How long a shutdown awaits a killed runner. It leaves time for the vote.
    kill_timeout: Duration,
    stopped: bool,
    /// Conditions that were already reported and still persist.
    warned_mismatch: bool,
    /// Whether a drain waits for a successor that keeps its states.
    is_drain_held: bool,
    warned_denied: bool,
}

impl Reconciler {
    /// Creates the reconciler for a new participant.
    pub fn new(settings: Settings) -> Self {
        let settings = Settings {
            slots: settings.slots.min(MAX_SLOTS),
            ..settings
        };
        Self {
            participant: settings.participant.clone(),
            cordoned: settings.participant.cordoned,
            is_cordon_inherited: settings.participant.cordoned,
            settings,
            undoes_drain: false,
            backoff: None,
            published: None,
            cordon_reason: None,
            published_reason: None,
            next_publish: Instant::ZERO,
            snapshot: None,
            since: Instant::ZERO,
            members_since: Instant::ZERO,
            free_since: None,
            has_seen_leader: false,
            is_eager: false,
            is_racing: false,
            is_supervising: false,
            last_poll: Instant::ZERO,
            next_poll: Instant::ZERO,
            planned: false,
            settled: false,
            moves: Moves::default(),
            replan_at: None,
            backoff_until: None,
            slots: BTreeMap::new(),
            timers: BTreeSet::new(),
            queue: VecDeque::new(),
            pending_claims: BTreeMap::new(),
            repeated_releases: BTreeMap::new(),
            declined: Declined::default(),
            window: Window::default(),
            last_step: Instant::ZERO,
            failures: VecDeque::new(),
            followed: false,
            callers: Vec::new(),
            stop: None,
            kill_timeout: Duration::ZERO,
            stopped: false,
            warned_mismatch: false,
            is_drain_held: false,
            warned_denied: false,
        }
    }

    /// Claims free slots as soon as the participants have settled, even while other slots are
    /// moving or nodes depart. Saves callers up to one [`Settings::settle`] per move.
    ///
    /// Nodes may then race for a slot, so use this only where at most one claim is granted.
    #[must_use]
    pub fn eager(mut self) -> Self {
        self.is_eager = true;
        self
    }

    /// Like [`eager`](Self::eager), where each node that claims a slot is granted it. Two rules
    /// keep the nodes from claiming the same one:
    ///
    /// - After a join, turns wait for a settled view until the slots are balanced, because the nodes
    ///   may not have seen each other or the same releases yet.
    /// - The slots of a node that leaves are assigned all at once, and not as they become free.
    #[must_use]
    pub fn eager_without_voters(mut self) -> Self {
        self.is_racing = true;
        self
    }

    /// Declares that the runners are [partitions](crate::dynamic_supervisor::partition).
    ///
    /// - One that fails is restarted under a new claim. Under the same token, its successor could
    ///   load the children before its last write is applied.
    /// - One that has lost its claim reports the states that it drops. A kill would preempt that,
    ///   so it comes only after several release timeouts.
    #[must_use]
    pub fn supervising(mut self) -> Self {
        let limits = &mut self.settings.limits;
        // Without voters, a loss is a graceful release.
        if limits.lost == limits.release {
            limits.lost = limits.lost.times(PARTITION_TIMEOUTS);
        }
        limits.release = limits.release.times(PARTITION_TIMEOUTS);
        self.is_supervising = true;
        self
    }

    /// Sets [`Settings::ends_drained`], for an [`AdminRequest::Drain`] that must not be undone.
    pub fn end_when_drained(&mut self) {
        self.settings.ends_drained = true;
    }

    /// Replaces [`Settings::name`], the key by which nodes are ranked. Call it before
    /// [`Event::Snapshot`].
    pub fn rank_by(&mut self, key: &[u8]) {
        if self.settings.name != key {
            self.settings.name = key.to_vec();
            self.planned = false;
        }
    }

    /// Handles an event that occurred at `now`, and appends the resulting actions to `actions`.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        if self.stopped {
            match event {
                Event::Granted { slot, token } => self.granted_after_stop(slot, token, actions),
                Event::ClaimReleased { slot, token, done } if !done => {
                    self.release_again(now, slot, token, actions);
                }
                _ => {}
            }
            return;
        }
        match event {
            Event::Woke => {}
            Event::Changed => self.schedule_poll(now),
            Event::Snapshot(snapshot) => self.on_view(now, snapshot, actions),
            Event::Published(true) => {
                self.published = Some(self.participant.clone());
                self.published_reason = self.cordon_reason;
                self.next_poll = now;
                if self.settings.is_eventual() {
                    // Nodes that become ready together must see each other first, or each would
                    // select itself.
                    self.next_poll = now + DEBOUNCE;
                }
            }
            Event::Published(false) => {
                self.published = None;
                self.next_publish = now + PUBLISH;
            }
            Event::Granted { slot, token } => self.granted(now, slot, token, actions),
            Event::Refused { slot, why } => self.refused(now, slot, why, actions),
            Event::ClaimReleased { slot, token, done } => {
                self.on_released(now, slot, token, done);
                if !done && self.is_exiting() {
                    self.release_again(now, slot, token, actions);
                }
            }
            Event::Lost { slot, token } => self.lost(now, slot, token, actions),
            Event::ServerGone => self.on_server_down(now, actions),
            Event::Started(slot) => self.started(now, slot, actions),
            Event::Exited(slot) => self.on_runner_exit(now, slot, actions),
            Event::FollowerExited => self.on_follower_exit(now, actions),
            Event::AdminRequest { request, call } => {
                self.on_admin_request(now, request, call, actions)
            }
        }
        self.advance(now, actions);
    }

    /// When [`Event::Woke`] is due; `None` if only other events can change anything.
    pub fn deadline(&self) -> Option<Instant> {
        if self.stopped {
            return None;
        }
        let timer = self.timers.first().map(|(at, _)| *at);
        let publish = (!self.is_published()).then_some(self.next_publish);
        let poll_at = (self.should_poll() || self.is_drain_held).then_some(self.next_poll);
        let queue_at = self.backoff_until.filter(|_| self.should_queue());
        [
            timer,
            publish,
            poll_at,
            queue_at,
            self.declined.retry_at,
            self.window.deadline(),
            self.stop,
        ]
        .into_iter()
        .flatten()
        .min()
        // A timeout may be infinite.
        .filter(|at| *at < Instant::from_micros(u64::MAX))
    }

    /// Whether this node's slots are moving, or may need to.
    pub fn is_moving(&self) -> bool {
        let plans = self.settings.sharing == Sharing::Spread && !self.participant.draining;
        !self.is_idle() || (plans && !self.planned)
    }

    /// Whether all work from earlier turns has completed.
    fn is_idle(&self) -> bool {
        !self.is_claiming()
            && self.window.waiting.is_empty()
            && !self.slots.values().any(Slot::is_released)
    }

    fn is_claiming(&self) -> bool {
        !(self.pending_claims.is_empty() && self.queue.is_empty())
    }

    fn is_published(&self) -> bool {
        self.settings.has_claim_queue()
            || (self.published.as_ref() == Some(&self.participant)
                && self.published_reason == self.cordon_reason)
    }

    /// Whether this node reads the tables, to take its share of the slots.
    fn should_poll(&self) -> bool {
        let shares = self.settings.sharing == Sharing::Spread || self.settings.is_eventual();
        shares && self.published.is_some() && !self.participant.draining
    }

    /// Whether this node needs to queue for the singleton's slot.
    fn should_queue(&self) -> bool {
        let free = self.slots.is_empty() && self.is_idle();
        self.settings.has_claim_queue() && free && !self.participant.draining
    }

    /// Runs due work after every event.
    fn advance(&mut self, now: Instant, actions: &mut Vec<Action>) {
        while let Some(&(at, slot)) = self.timers.first()
            && at <= now
        {
            if !self.extend_after_stall(now, slot) {
                self.expired(now, slot, actions);
            }
        }
        self.release_next(now, actions);
        self.kill_overdue(now, actions);
        self.last_step = now;
        self.retry_declined(now);
        self.pin_declined();
        self.review_backoff(now);
        self.update_cordon(now);
        if now >= self.next_publish {
            self.publish(now, actions);
        }
        let accepts_slots = !(self.participant.draining || self.participant.cordoned);
        if self.settings.sharing == Sharing::Local
            && accepts_slots
            && self.published.is_some()
            && self.slots.is_empty()
        {
            self.hold(now, 0, None, actions);
        }
        if self.should_queue() && !self.in_backoff(now) {
            self.backoff_until = None;
            self.queue.push_back(0);
        }
        if (self.should_poll() || self.is_drain_held) && now >= self.next_poll {
            self.last_poll = now;
            self.next_poll = now + MAX_POLL_INTERVAL;
            actions.push(Action::ReadView);
        }
        self.claim_next(actions);
        self.finish_pending(now, actions);
    }

    // ---- published properties

    /// Why this node accepts no new slots. A driver publishes it with [`Action::Publish`], for
    /// operators.
    pub fn cordon_reason(&self) -> Option<CordonReason> {
        self.cordon_reason
    }

    /// Decides whether this node accepts new slots. Peers must know, or they would reserve slots
    /// for a node that cannot claim them, such as one that has yet to join the Raft group, or has
    /// left it after a disk failure.
    fn update_cordon(&mut self, now: Instant) {
        if self.settings.is_eventual() {
            let is_waiting = !self.settled || self.in_backoff(now);
            self.participant.cordoned = self.slots.is_empty() && is_waiting;
            return;
        }
        let is_joining =
            |snapshot: &Snapshot| !self.has_seen_leader && snapshot.participants.len() > 1;
        let is_unable = (self.snapshot.as_ref())
            .is_some_and(|snapshot| !snapshot.able || is_joining(snapshot))
            && !self
                .settings
                .has_mutation(mutation::Mutation::UnableKeepsShare);
        self.cordon_reason = if self.cordoned && !self.must_reclaim() {
            Some(CordonReason::Operator)
        } else if is_unable {
            Some(CordonReason::Unable)
        } else {
            self.backs_off(now).then_some(CordonReason::Failing)
        };
        self.participant.cordoned = self.cordon_reason.is_some();
    }

    /// Whether an inherited cordon must let this node claim slots. A cordoned node keeps its work,
    /// so a crash must not leave that work without an owner.
    fn must_reclaim(&self) -> bool {
        let has_room = !self.participant.draining && self.slots.len() < self.settings.most;
        if !(self.is_cordon_inherited && has_room) {
            return false;
        }
        if self.settings.sharing == Sharing::Local {
            return self.slots.is_empty();
        }
        self.snapshot.as_ref().is_some_and(|snapshot| {
            let free = snapshot.holders.iter().filter(|holder| holder.is_none());
            let free = free.count();
            free > 0 && free > self.room_elsewhere(snapshot)
        })
    }

    /// The number of further slots that the other nodes can hold.
    fn room_elsewhere(&self, snapshot: &Snapshot) -> usize {
        let room = |node: &NodeName| {
            let held = snapshot.holders.iter().flatten().filter(|at| *at == node);
            self.settings.most.saturating_sub(held.count())
        };
        let rooms = self.open_peers(snapshot).map(room);
        rooms.fold(0, usize::saturating_add)
    }

    /// Publishes this node's properties if they have changed.
    fn publish(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if !self.is_published() {
            self.next_publish = now + PUBLISH;
            actions.push(Action::Publish(self.participant.clone()));
        }
    }

    // ---- reading and planning

    fn schedule_poll(&mut self, now: Instant) {
        // Reading one slot is cheap, and callers may be waiting for its work.
        let shortest = match self.settings.is_eventual() {
            true => DEBOUNCE,
            false => {
                MIN_POLL_INTERVAL.max(POLL_INTERVAL_PER_SLOT.times(self.settings.slots as u64))
            }
        };
        let poll_at = (now + DEBOUNCE).max(self.last_poll + shortest);
        self.next_poll = self.next_poll.min(poll_at);
    }

    /// Schedules another turn, because an operation from the last one has completed.
    fn replan(&mut self, now: Instant) {
        self.planned = false;
        self.schedule_poll(now);
    }

    fn on_view(&mut self, now: Instant, mut snapshot: Snapshot, actions: &mut Vec<Action>) {
        // The tables may lag behind this node's own properties and claims.
        if let Some(published) = snapshot.participants.get_mut(&self.settings.me) {
            published.clone_from(&self.participant);
        }
        snapshot.holders.resize(self.settings.slots, None);
        for slot in self.slots.keys() {
            snapshot.holders[*slot] = Some(self.settings.me.clone());
        }
        self.has_seen_leader |= snapshot.led;
        let has_free = snapshot.holders.contains(&None);
        self.free_since = has_free.then(|| self.free_since.unwrap_or(now));
        if !snapshot.alike && !self.warned_mismatch {
            actions.push(Action::Warn(Warning::Unlike));
        }
        self.warned_mismatch = !snapshot.alike;
        if self
            .settings
            .has_mutation(mutation::Mutation::StatesGoAnywhere)
        {
            let participants = snapshot.participants.values_mut();
            participants.for_each(|it| it.keeps_states = false);
        }
        // Callers wait for the slots of a node that drains or leaves, so that restarts no delay.
        // Neither do pins, which change with each move that is declined.
        let has_same_members = |last: &Snapshot| {
            let mut staying = snapshot.participants.iter().filter(|(_, at)| !at.draining);
            staying.all(|(node, at)| last.participants.get(node).is_some_and(|it| it.is_like(at)))
                && (last.led, last.able, last.alike)
                    == (snapshot.led, snapshot.able, snapshot.alike)
        };
        if !self.snapshot.as_ref().is_some_and(has_same_members) {
            self.members_since = now;
            self.is_eager &= !self.is_racing;
        }
        let staying = |snapshot: &Snapshot| self.settings.view(snapshot).eligible().count();
        if self.members_since == now
            || self.snapshot.as_ref().map(staying) != Some(staying(&snapshot))
        {
            self.cancel_optional_releases();
        }
        if self.snapshot.as_ref() != Some(&snapshot) {
            self.snapshot = Some(snapshot);
            self.since = now;
            self.planned = false;
            self.followed = false;
        }
        self.review_drain(now, actions);
        if self.should_poll() {
            self.release_if_unable(now, actions);
            self.plan(now, actions);
            self.claim_leftovers(now);
            self.follow(now, actions);
        }
        let settled = self.since + self.settings.settle;
        let due = [
            Some(settled),
            self.eager_claim_at(),
            self.backoff_until,
            self.replan_at,
        ]
        .into_iter()
        .flatten();
        // Past deadlines were either handled or are waiting for a change.
        let due = due.filter(|at| *at > now).min();
        self.next_poll = due.map_or(now + MAX_POLL_INTERVAL, |at| {
            at.min(now + MAX_POLL_INTERVAL)
        });
    }

    fn is_quiet(&self, now: Instant) -> bool {
        now >= self.since + self.settings.settle
    }

    /// When an eager node may claim free slots. Once the task runs, members that keep changing
    /// must not leave its callers without an owner.
    fn eager_claim_at(&self) -> Option<Instant> {
        let free_since = self.free_since.filter(|_| !self.slots.is_empty());
        let since = free_since.map_or(self.members_since, |at| at.min(self.members_since));
        self.is_eager.then_some(since + self.settings.settle)
    }

    /// Whether claim requests are in backoff.
    fn in_backoff(&self, now: Instant) -> bool {
        self.backoff_until
            .is_some_and(|backoff_until| now < backoff_until)
    }

    fn plan(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(snapshot) = self
            .snapshot
            .as_ref()
            .filter(|snapshot| snapshot.led && snapshot.alike)
        else {
            return;
        };
        let due = !self.planned || self.replan_at.is_some_and(|replan_at| now >= replan_at);
        let quiet = self.settled || self.moves.manual || self.is_quiet(now);
        let eager = self
            .eager_claim_at()
            .is_some_and(|eager_at| now >= eager_at);
        // A release may take any time, so the callers of a free slot must not wait for it.
        let quiet = quiet && self.is_idle();
        if !due
            || !(quiet || eager)
            || self.in_backoff(now)
            || self.is_claiming()
            || self.has_suspended()
        {
            return;
        }
        if self.settings.is_eventual() && !snapshot.able {
            return;
        }
        if self.settings.is_eventual() && !self.settled {
            // Publish readiness before running a turn.
            self.settled = true;
            return;
        }
        let view = self.settings.view(snapshot);
        let (me, declined) = (&self.settings.me, &self.declined.slots);
        if !quiet {
            // Releases wait for a view in which nothing moves.
            let free = view.free_slots_of(me, self.moves.manual, self.is_racing);
            return self.queue.extend(free);
        }
        let (turn, optional) = view.turn_excluding(me, now, &self.moves, false, declined);
        self.is_eager |= self.is_racing && view.unsettled() == 0;
        (self.moves, self.replan_at) = (turn.moves, turn.again);
        (self.planned, self.backoff_until) = (true, None);
        // Release first, because other nodes are waiting. The slots to claim have no holder.
        let optional = BTreeSet::from_iter(optional);
        for slot in turn.release {
            let reason = (!optional.contains(&slot)).then_some(Reason::Rebalance);
            self.release(now, slot, reason, actions);
        }
        self.queue.extend(turn.acquire);
    }

    /// Claims slots that stay free, up to this node's quota. Two nodes that cannot see each other
    /// compute other quotas than the rest, so each node may assign a slot to another.
    fn claim_leftovers(&mut self, now: Instant) {
        let is_overdue = now.since(self.since) >= self.settings.settle.plus(LEFTOVER_DELAY);
        if self.is_eager
            && is_overdue
            && !self.is_claiming()
            && !self.in_backoff(now)
            && !self.has_suspended()
            && !self.settings.has_mutation(mutation::Mutation::AskedOnce)
            && let Some(snapshot) = self
                .snapshot
                .as_ref()
                .filter(|snapshot| snapshot.led && snapshot.alike)
            && snapshot.holders.contains(&None)
        {
            let leftovers = self.settings.view(snapshot).leftovers(&self.settings.me);
            self.queue.extend(leftovers);
        }
    }

    // ---- followers

    /// Computes which slots this node follows. Followers need neither claims nor a leader.
    fn follow(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(snapshot) = self.snapshot.as_ref().filter(|snapshot| snapshot.alike) else {
            return;
        };
        if self.settings.followers == 0 || self.followed || !self.is_quiet(now) {
            return;
        }
        let (view, me) = (self.settings.view(snapshot), &self.settings.me);
        let follows = |slot: &usize| view.followers(*slot, self.settings.followers).contains(me);
        let followed: BTreeSet<usize> = (0..self.settings.slots).filter(follows).collect();
        self.followed = true;
        actions.push(Action::Follow(followed));
    }

    fn on_follower_exit(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.may_fail(now) {
            self.followed = false;
            self.schedule_poll(now);
        } else {
            self.give_up(now, actions);
        }
    }

    // ---- shutdown

    /// Releases all slots, and stops accepting new ones.
    fn leave(&mut self, now: Instant, reason: Reason, actions: &mut Vec<Action>) {
        self.participant.draining = true;
        (self.undoes_drain, self.is_drain_held) = (false, false);
        self.publish(now, actions);
        self.queue.clear();
        if self.settings.followers > 0 {
            actions.push(Action::Follow(BTreeSet::new()));
        }
        let slots: Vec<usize> = self.slots.keys().copied().collect();
        for slot in slots {
            self.release(now, slot, Some(reason), actions);
        }
    }

    /// Shuts down this participant. [`Action::End`] follows once everything is released. Runners
    /// that outlast the plan are killed.
    pub fn stop(&mut self, now: Instant, plan: StopPlan, actions: &mut Vec<Action>) {
        if !self.stopped {
            self.begin_stop(now, plan, actions);
            self.advance(now, actions);
        }
    }

    fn begin_stop(&mut self, now: Instant, plan: StopPlan, actions: &mut Vec<Action>) {
        let progress = plan.watch(now, Step::Exit, None);
        if let Some(stop) = &mut self.stop {
            *stop = progress.limit().min(*stop);
            return;
        }
        self.stop = Some(progress.limit());
        self.kill_timeout = RELEASE_TIMEOUT.min(plan.grace_period.divided(50));
        self.window.stop(now, &progress, self.slots.len());
        self.leave(now, Reason::Shutdown, actions);
    }

    /// Claims a slot although this participant exits, to handle [casts](super::casts) that no other
    /// node would fetch. Its runner is released as soon as it has started, and [`Action::End`]
    /// follows again.
    pub fn reclaim(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        if !self.is_exiting() || slot >= self.settings.slots || self.slots.contains_key(&slot) {
            return;
        }
        self.stopped = false;
        match self.pending_claims.get_mut(&slot) {
            Some(request) => request.is_reclaim = true,
            None => self.claim(slot, true, actions),
        }
        self.advance(now, actions);
    }

    fn give_up(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.stop.is_none() {
            actions.push(Action::GiveUp);
            self.begin_stop(now, StopPlan::default(), actions);
        }
    }

    /// Whether the driver's process exits after releasing its slots, which also frees any remaining
    /// claims.
    fn is_exiting(&self) -> bool {
        self.stop.is_some() || (self.settings.ends_drained && self.participant.draining)
    }

    /// Completes operations that wait for the last slot to be released.
    fn finish_pending(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let (draining, exiting) = (self.participant.draining, self.is_exiting());
        let overdue = self.stop.is_some_and(|stop| now >= stop);
        // A shutdown must not wait for a quorum, or for a standby's turn.
        let mut pending = self.pending_claims.values();
        let awaits_claims = draining && pending.any(|request| request.is_reclaim || !exiting);
        if !overdue && (awaits_claims || self.is_drain_held || !self.slots.is_empty()) {
            return;
        }
        self.stopped = exiting;
        if exiting && !self.settings.has_claim_queue() {
            actions.push(Action::Withdraw);
        }
        let callers = self.callers.drain(..);
        actions.extend(callers.map(|call| Action::Answer {
            call,
            result: Ok(()),
        }));
        if self.stopped {
            actions.push(Action::End);
        }
        self.undo_drain(now);
    }
}
