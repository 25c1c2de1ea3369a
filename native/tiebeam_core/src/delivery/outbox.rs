//! Sender-side retention and retries.

mod numbers;
mod shutdown;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::sequencer::Sequencer;
use crate::NodeName;
use crate::shutdown::StopPlan;
use crate::time::{Duration, Instant};
use numbers::Numbers;
use shutdown::Shutdown;

pub use numbers::Id;
pub use shutdown::Parcel;

/// Maximum number of retained copies, and maximum span of their sequence numbers within a series.
/// Also bounds a receiver's state per sender.
pub const MAX_KEPT: u64 = 65_536;

/// Maximum total size of retained messages, in bytes.
pub const MAX_KEPT_BYTES: usize = 64 * 1024 * 1024;

/// How long a message without a retention time must have waited before a full outbox evicts it.
/// Messages whose receiver never returns would otherwise fill the outbox for good.
const EVICTION_AGE: Duration = Duration::from_secs(3600);

/// When the oldest message is first reported as overdue, and the interval between such reports.
const OVERDUE: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(600));

/// Initial and maximum backoff between receiver lookups. A restarting process regains its name
/// quickly.
const LOOKUP_BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// Initial and maximum backoff after a failed call. If the message crashes its receiver, retries
/// must stay within the supervisor's restart intensity: it gives up after four exits in five
/// seconds.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// Maximum number of copies processed per step, which keeps it well under a millisecond. The rest
/// are due immediately.
const MAX_STEP: usize = 500;

/// An input to the outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<T, R> {
    /// The deadline was reached.
    Woke,
    /// The reply to [`Action::Look`]: the name's holder, or the group's members. Must precede any
    /// other event.
    Found {
        /// The name or group.
        target: T,
        /// Its processes.
        receivers: Vec<R>,
    },
    /// A receiver acknowledged this copy, or rejected it for good.
    Answered(u64),
    /// A receiver replied to this copy with an error. It is retried under a new [`Id`], because an
    /// Elixir inbox records an attempt whose function does not return the error.
    Declined(u64),
    /// The outcome of the call with this copy is unknown: the receiver, its node or the connection
    /// is gone, or the reply has no meaning.
    Failed(u64),
    /// Begins a graceful stop, which ends with [`Action::Stopped`] within the plan.
    Stop(StopPlan),
    /// The reply to [`Action::FindPeers`].
    Peers(Vec<NodeName>),
    /// The result of an [`Action::Offer`].
    Taken {
        /// The offer.
        offer: u64,
        /// How many of its first messages the peer has adopted. `None` if it has no outbox, is
        /// stopping, or is gone.
        count: Option<usize>,
    },
}

/// An effect for the driver to perform, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<T, R> {
    /// Look up the name's holder, or the group's members.
    Look(T),
    /// Call the receiver with a copy of a message. Report the result as [`Event::Answered`],
    /// [`Event::Declined`] or [`Event::Failed`].
    Send {
        /// Identifies the call in events. Abandon an earlier call with the same number.
        copy: u64,
        /// The message.
        message: u64,
        /// The process.
        receiver: R,
        /// Identifies the copy to the receiver.
        id: Id,
    },
    /// Abandon the call with this copy.
    Cancel(u64),
    /// Drop a message.
    Forget {
        /// The message.
        message: u64,
        /// Why it is lost, unless it was acknowledged or a peer has adopted it.
        loss: Option<Loss>,
    },
    /// Warn that the oldest message is still waiting.
    Overdue {
        /// The message.
        message: u64,
        /// How long it has waited.
        age: Duration,
    },
    /// List the other members that are alive and connected.
    FindPeers,
    /// Ask a peer's outbox to [adopt](Outbox::adopt) these messages, in order. Report the result as
    /// [`Event::Taken`].
    Offer {
        /// Identifies the offer.
        offer: u64,
        /// The peer.
        peer: NodeName,
        /// Whether this peer has adopted the previous batch; see [`Outbox::accepts`].
        is_continued: bool,
        /// The messages.
        parcels: Vec<(u64, Parcel<R>)>,
    },
    /// The time that the node's stop has wasted in all, for its later steps.
    Stalled(Duration),
    /// The stop has ended. Any remaining messages are delivered for as long as the outbox runs.
    Stopped,
}

/// Why a message was dropped undelivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// Its retention time has passed.
    #[error("retention time expired")]
    Expired,
    /// It made room for a newer message.
    #[error("evicted from the full outbox after more than an hour")]
    Evicted,
}

/// The outbox is full, so the message was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "outbox full: the limit is {MAX_KEPT} messages or {MAX_KEPT_BYTES} bytes; retry after some \
     are delivered"
)]
pub struct Full;

/// Why an outbox rejected a new message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// There is no room now.
    #[error(transparent)]
    Full(#[from] Full),
    /// The message alone exceeds [`MAX_KEPT_BYTES`].
    #[error("message too large: {bytes} bytes, the limit of an outbox is {MAX_KEPT_BYTES}")]
    TooLong {
        /// Its size.
        bytes: usize,
    },
}

/// A sender's unacknowledged messages. `T` is a name or a group, and `R` a process.
#[derive(Debug)]
pub struct Outbox<T, R> {
    /// The key of the next copy in `copies`. A message has the key of its first copy.
    next: u64,
    /// Sequence numbers seen by receivers, assigned when a copy is first sent.
    numbers: Numbers,
    bytes: usize,
    messages: BTreeMap<u64, Message<T, R>>,
    copies: BTreeMap<u64, Delivery<R>>,
    /// Copies that need a receiver, queued per target.
    queues: BTreeMap<T, TargetQueue<R>>,
    /// Unacknowledged copies of each target with ordered messages.
    sequencers: BTreeMap<T, Sequencer<R>>,
    /// Time of each queue's next receiver lookup.
    searches: BTreeSet<(Instant, T)>,
    /// When each failed copy is requeued.
    retries: BTreeSet<(Instant, u64)>,
    /// When each message expires.
    expiries: BTreeSet<(Instant, u64)>,
    /// From when each message that does not expire can be evicted.
    evictions: BTreeSet<(Instant, u64)>,
    /// The effects of evictions, until the next step.
    evicted: Vec<Action<T, R>>,
    /// The earliest time for the next [`Action::Overdue`].
    quiet_until: Instant,
    shutdown: Option<Shutdown>,
    /// The number of the latest offer.
    offers: u64,
}

#[derive(Debug)]
struct Message<T, R> {
    target: T,
    ordered: bool,
    bytes: usize,
    inserted_at: Instant,
    /// How long it had waited in other outboxes.
    earlier_age: Duration,
    expires_at: Option<Instant>,
    unacked: BTreeSet<u64>,
    /// Processes with an in-flight or acknowledged copy.
    served: BTreeSet<R>,
}

impl<T, R> Message<T, R> {
    fn age(&self, now: Instant) -> Duration {
        self.earlier_age.plus(now.since(self.inserted_at))
    }

    fn evictable_at(&self) -> Instant {
        let waited = self.earlier_age.as_micros();
        self.inserted_at + Duration::from_micros(EVICTION_AGE.as_micros().saturating_sub(waited))
    }
}

#[derive(Debug)]
struct Delivery<R> {
    message: u64,
    /// The sequence number. Unsent copies have none, so they do not hold back the window.
    number: Option<u64>,
    /// The ID that a peer has given the copy.
    adopted: Option<Id>,
    /// The group member that a peer has sent the copy to. Only that one can recognize it.
    reserved: Option<R>,
    state: DeliveryState<R>,
    failures: u32,
}

#[derive(Debug)]
enum DeliveryState<R> {
    /// The copy is in its target's queue.
    Queued,
    /// The copy was sent to this receiver.
    Sent(R),
    /// The call failed, and the copy is requeued at this time.
    Backoff(Instant),
}

/// One target's copies that need a receiver. They are dequeued in order, so no message overtakes a
/// waiting one.
#[derive(Debug)]
struct TargetQueue<R> {
    /// The receivers found by the last lookup.
    receivers: Vec<R>,
    /// The copies that were not offered to these receivers yet.
    new: BTreeSet<u64>,
    /// Copies waiting for new receivers, because each current one already has a copy of the
    /// message.
    deferred: BTreeSet<u64>,
    /// The time in `searches`.
    due: Option<Instant>,
    /// Number of consecutive lookups that sent nothing.
    empty_lookups: u32,
}

impl<R> Default for TargetQueue<R> {
    fn default() -> Self {
        Self {
            receivers: Vec::new(),
            new: BTreeSet::new(),
            deferred: BTreeSet::new(),
            due: None,
            empty_lookups: 0,
        }
    }
}

impl<T: Clone + Ord, R: Clone + Ord> Outbox<T, R> {
    /// Creates an empty outbox. `id` must be random: receivers tell outboxes apart by it.
    pub const fn new(id: [u8; 12]) -> Self {
        Self {
            next: 0,
            numbers: Numbers::new(id),
            bytes: 0,
            messages: BTreeMap::new(),
            copies: BTreeMap::new(),
            queues: BTreeMap::new(),
            sequencers: BTreeMap::new(),
            searches: BTreeSet::new(),
            retries: BTreeSet::new(),
            expiries: BTreeSet::new(),
            evictions: BTreeSet::new(),
            evicted: Vec::new(),
            quiet_until: Instant::ZERO,
            shutdown: None,
            offers: 0,
        }
    }

    /// Enqueues `copies` copies (at least one) of a message of size `bytes`, which expires after
    /// `time`, if given. Returns the message ID. [`Event::Woke`] is then due, whatever the result.
    #[doc(alias = "enqueue")]
    pub fn keep(
        &mut self,
        now: Instant,
        target: T,
        copies: u32,
        bytes: usize,
        time: Option<Duration>,
    ) -> Result<u64, Rejection> {
        if bytes > MAX_KEPT_BYTES {
            return Err(Rejection::TooLong { bytes });
        }
        Ok(self.insert(now, target, copies, bytes, time, Duration::ZERO)?)
    }

    fn insert(
        &mut self,
        now: Instant,
        target: T,
        copies: u32,
        bytes: usize,
        time: Option<Duration>,
        earlier_age: Duration,
    ) -> Result<u64, Full> {
        let copies = u64::from(copies.max(1));
        self.make_room(now, copies, bytes)?;
        let (message, next) = (self.next, self.next + copies);
        self.next = next;
        self.bytes += bytes;
        for copy in message..next {
            let fresh = Delivery {
                message,
                number: None,
                adopted: None,
                reserved: None,
                state: DeliveryState::Queued,
                failures: 0,
            };
            self.copies.insert(copy, fresh);
        }
        self.enqueue(now, &target, message..next);
        let stored = Message {
            target,
            ordered: false,
            bytes,
            inserted_at: now,
            earlier_age,
            expires_at: time.map(|time| now + time),
            unacked: (message..next).collect(),
            served: BTreeSet::new(),
        };
        match stored.expires_at {
            Some(at) => self.expiries.insert((at, message)),
            None => self.evictions.insert((stored.evictable_at(), message)),
        };
        self.messages.insert(message, stored);
        Ok(message)
    }

    fn make_room(&mut self, now: Instant, copies: u64, bytes: usize) -> Result<(), Full> {
        for _ in 0..MAX_STEP {
            // An empty outbox adopts an oversized message, which a peer has already accepted.
            let long = self.bytes > 0 && self.bytes.saturating_add(bytes) > MAX_KEPT_BYTES;
            if !long && self.copies.len() as u64 + copies <= MAX_KEPT {
                return Ok(());
            }
            let message = pop_due(&mut self.evictions, now).ok_or(Full)?;
            let mut evicted = core::mem::take(&mut self.evicted);
            self.forget(now, message, Some(Loss::Evicted), &mut evicted);
            self.evicted = evicted;
        }
        Err(Full)
    }

    /// Like [`Outbox::keep`], for a target with a single receiver: a name. The message does not
    /// overtake earlier ones that have to be sent again, unless one of them keeps failing.
    ///
    /// If a process that lost the name does not reply for five seconds, its copies are sent to the
    /// new holder.
    pub fn keep_ordered(
        &mut self,
        now: Instant,
        target: T,
        bytes: usize,
        time: Option<Duration>,
    ) -> Result<u64, Rejection> {
        let number = self.keep(now, target, 1, bytes, time)?;
        if let Some(message) = self.messages.get_mut(&number) {
            message.ordered = true;
        }
        Ok(number)
    }

    /// Returns the number of retained copies.
    pub fn len(&self) -> usize {
        self.copies.len()
    }

    /// Returns whether the outbox is empty.
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Returns when [`Event::Woke`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        let search = self.searches.first().map(|(at, _)| *at);
        let retry = self.retries.first().map(|(at, _)| *at);
        let sends = search.into_iter().chain(retry);
        let others = [
            self.expiries.first().map(|(at, _)| *at),
            self.overdue_at(),
            self.shutdown.as_ref().map(Shutdown::deadline),
        ];
        let sends = sends.filter(|_| !self.is_handing_off());
        sends.chain(others.into_iter().flatten()).min()
    }

    /// Handles an event, and appends its effects to `actions`.
    pub fn step(&mut self, now: Instant, event: Event<T, R>, actions: &mut Vec<Action<T, R>>) {
        actions.append(&mut self.evicted);
        match event {
            Event::Woke => self.on_timer(now, actions),
            Event::Found { target, receivers } => self.on_lookup(now, &target, receivers, actions),
            Event::Answered(copy) => self.on_ack(now, copy, actions),
            Event::Declined(copy) => self.declined(now, copy),
            Event::Failed(copy) => _ = self.failed(now, copy),
            Event::Stop(plan) => _ = self.shutdown.get_or_insert(Shutdown::new(now, plan)),
            Event::Peers(peers) => self.on_peers(now, peers, actions),
            Event::Taken { offer, count } => self.on_taken(now, offer, count, actions),
        }
        if self.is_empty() {
            self.end_shutdown(actions);
        }
    }

    fn on_timer(&mut self, now: Instant, actions: &mut Vec<Action<T, R>>) {
        for _ in 0..MAX_STEP {
            let Some(message) = pop_due(&mut self.expiries, now) else {
                break;
            };
            self.forget(now, message, Some(Loss::Expired), actions);
        }
        if self.overdue_at().is_some_and(|at| at <= now)
            && let Some((&message, oldest)) = self.messages.first_key_value()
        {
            self.quiet_until = now + OVERDUE.1;
            let age = oldest.age(now);
            actions.push(Action::Overdue { message, age });
        }
        self.on_shutdown_timer(now, actions);
        if !self.is_handing_off() {
            self.search(now, actions);
        }
    }

    fn overdue_at(&self) -> Option<Instant> {
        let (_, oldest) = self.messages.first_key_value()?;
        Some((oldest.inserted_at + OVERDUE.0).max(self.quiet_until))
    }

    /// Queues copies for their target, and schedules an immediate lookup.
    fn enqueue(&mut self, now: Instant, target: &T, copies: impl IntoIterator<Item = u64>) {
        let queue = self.queues.entry(target.clone()).or_default();
        queue.new.extend(copies);
        queue.empty_lookups = 0;
        self.search_at(now, target);
    }

    /// Schedules a receiver lookup for a target, unless an earlier one is pending.
    fn search_at(&mut self, at: Instant, target: &T) {
        let Some(queue) = self.queues.get_mut(target) else {
            return;
        };
        if queue.due.is_none_or(|due| at < due) {
            if let Some(due) = queue.due.replace(at) {
                self.searches.remove(&(due, target.clone()));
            }
            self.searches.insert((at, target.clone()));
        }
    }

    fn search(&mut self, now: Instant, actions: &mut Vec<Action<T, R>>) {
        for _ in 0..MAX_STEP {
            let Some(copy) = pop_due(&mut self.retries, now) else {
                break;
            };
            let Some(message) = self.copies.get(&copy).map(|copy| copy.message) else {
                continue;
            };
            let Some(target) = self.messages.get(&message).map(|it| it.target.clone()) else {
                continue;
            };
            let earlier = self.sequencers.get(&target);
            let earlier = earlier.map(|sequencer| sequencer.declined_before(copy, MAX_STEP));
            for copy in earlier.into_iter().flatten().chain([copy]) {
                self.requeue(now, &target, copy);
            }
        }
        let mut budget = MAX_STEP;
        while budget > 0
            && let Some(target) = pop_due(&mut self.searches, now)
        {
            if let Some(queue) = self.queues.get_mut(&target) {
                queue.due = None;
                budget = budget.saturating_sub(queue.new.len() + queue.deferred.len());
                actions.push(Action::Look(target));
            }
        }
    }

    /// Ends the backoff of a copy.
    fn requeue(&mut self, now: Instant, target: &T, copy: u64) {
        if let Some(paused) = self.copies.get_mut(&copy)
            && let DeliveryState::Backoff(until) = paused.state
        {
            paused.state = DeliveryState::Queued;
            self.retries.remove(&(until, copy));
            self.enqueue(now, target, [copy]);
            self.unblock(now, target, copy);
        }
    }

    fn on_lookup(
        &mut self,
        now: Instant,
        target: &T,
        receivers: Vec<R>,
        actions: &mut Vec<Action<T, R>>,
    ) {
        let recall_at = self.check_move(now, target, receivers.first());
        let Some(queue) = self.queues.get_mut(target) else {
            return;
        };
        if queue.receivers != receivers {
            queue.receivers = receivers;
            queue.new.append(&mut queue.deferred);
        }
        let mut free = (None, queue.receivers.iter());
        for _ in 0..MAX_STEP {
            let Some(copy) = queue.new.pop_first() else {
                break;
            };
            let Some(found) = self.copies.get_mut(&copy) else {
                continue;
            };
            let Some(message) = self.messages.get_mut(&found.message) else {
                continue;
            };
            if free.0 != Some(found.message) {
                free = (Some(found.message), queue.receivers.iter());
            }
            let reserved = found.reserved.as_ref();
            let receiver = reserved
                .and_then(|reserved| queue.receivers.iter().find(|member| *member == reserved))
                .or_else(|| free.1.find(|candidate| !message.served.contains(candidate)));
            if let Some(receiver) = receiver {
                if message.ordered {
                    let sequencer = self.sequencers.entry(target.clone());
                    let sequencer = sequencer.or_insert_with(|| Sequencer::new(receiver.clone()));
                    if sequencer.blocks(copy, receiver) {
                        queue.new.insert(copy);
                        if let Some(at) = recall_at {
                            self.search_at(at, target);
                        }
                        return;
                    }
                    sequencer.sent(copy, receiver);
                }
                if let Some(reserved) = found.reserved.take() {
                    message.served.remove(&reserved);
                }
                message.served.insert(receiver.clone());
                found.state = DeliveryState::Sent(receiver.clone());
                queue.empty_lookups = 0;
                let (number, id) = self.numbers.identify(copy, found);
                actions.push(Action::Send {
                    copy: number,
                    message: found.message,
                    receiver: receiver.clone(),
                    id,
                });
            } else {
                queue.deferred.insert(copy);
            }
        }
        if !queue.new.is_empty() {
            self.search_at(now, target);
        } else if !queue.deferred.is_empty() {
            let delay = LOOKUP_BACKOFF
                .0
                .doubled(queue.empty_lookups, LOOKUP_BACKOFF.1);
            queue.empty_lookups = queue.empty_lookups.saturating_add(1);
            self.search_at(now + delay, target);
        } else {
            self.queues.remove(target);
        }
    }

    /// Requeues the copies that a previous holder of the name has left unanswered for too long.
    /// Until then, returns the time at which that happens.
    fn check_move(&mut self, now: Instant, target: &T, holder: Option<&R>) -> Option<Instant> {
        let sequencer = self.sequencers.get_mut(target)?;
        let deadline = sequencer.set_holder(now, holder?)?;
        if now < deadline {
            return Some(deadline);
        }
        let recalled = sequencer.recall();
        for copy in &recalled {
            if let Some(copy) = self.copies.get_mut(copy)
                && let Some(message) = self.messages.get_mut(&copy.message)
            {
                copy.state = DeliveryState::Queued;
                message.served.clear();
            }
        }
        let queue = self.queues.entry(target.clone()).or_default();
        queue.new.extend(recalled);
        None
    }

    /// Notes that `copy` no longer holds back later copies to `target`.
    fn unblock(&mut self, now: Instant, target: &T, copy: u64) {
        let Some(sequencer) = self.sequencers.get_mut(target) else {
            return;
        };
        sequencer.remove(copy);
        if sequencer.is_empty() {
            self.sequencers.remove(target);
        }
        self.search_at(now, target);
    }

    fn on_ack(&mut self, now: Instant, number: u64, actions: &mut Vec<Action<T, R>>) {
        // The message may have expired.
        let Some(&copy) = self.numbers.copies.get(&number) else {
            return;
        };
        let Some(key) = self.copies.get(&copy).map(|copy| copy.message) else {
            return;
        };
        let Some(message) = self.messages.get_mut(&key) else {
            return;
        };
        message.unacked.remove(&copy);
        let target = message.target.clone();
        let is_done = message.unacked.is_empty();
        self.drop_copy(now, &target, copy);
        if is_done {
            self.forget(now, key, None, actions);
        }
        if let Some(shutdown) = &mut self.shutdown {
            shutdown.on_ack(now);
        }
    }

    /// Schedules the retry of a copy that is in flight, and returns its key.
    fn failed(&mut self, now: Instant, number: u64) -> Option<u64> {
        let copy = *self.numbers.copies.get(&number)?;
        let failed = self.copies.get_mut(&copy)?;
        let message = self.messages.get_mut(&failed.message)?;
        let DeliveryState::Sent(receiver) = &failed.state else {
            return None;
        };
        // The receiver may still be alive behind a broken connection.
        message.served.remove(receiver);
        let retry_at = now + RETRY_BACKOFF.0.doubled(failed.failures, RETRY_BACKOFF.1);
        let sequencer = self.sequencers.get_mut(&message.target);
        let sequencer = sequencer.filter(|_| message.ordered);
        if sequencer
            .as_ref()
            .is_none_or(|sequencer| !sequencer.has_predecessor(copy))
        {
            failed.failures = failed.failures.saturating_add(1);
        }
        failed.state = DeliveryState::Backoff(retry_at);
        self.retries.insert((retry_at, copy));
        if let Some(sequencer) = sequencer {
            sequencer.failed(copy, failed.failures);
            let target = message.target.clone();
            self.search_at(now, &target);
        }
        Some(copy)
    }

    fn declined(&mut self, now: Instant, number: u64) {
        let Some(key) = self.failed(now, number) else {
            return;
        };
        let Some(copy) = self.copies.get_mut(&key) else {
            return;
        };
        self.numbers.copies.remove(&number);
        copy.number = None;
        copy.adopted = None;
        if let Some(message) = self.messages.get(&copy.message)
            && let Some(sequencer) = self.sequencers.get_mut(&message.target)
        {
            sequencer.declined(key);
        }
    }

    fn forget(
        &mut self,
        now: Instant,
        message: u64,
        loss: Option<Loss>,
        actions: &mut Vec<Action<T, R>>,
    ) {
        let Some(forgotten) = self.messages.remove(&message) else {
            return;
        };
        self.bytes -= forgotten.bytes;
        match forgotten.expires_at {
            Some(at) => self.expiries.remove(&(at, message)),
            None => self.evictions.remove(&(forgotten.evictable_at(), message)),
        };
        for copy in &forgotten.unacked {
            let number = self.copies.get(copy).and_then(|copy| copy.number);
            actions.extend(number.map(Action::Cancel));
            self.drop_copy(now, &forgotten.target, *copy);
        }
        actions.push(Action::Forget { message, loss });
    }

    fn drop_copy(&mut self, now: Instant, target: &T, copy: u64) {
        let Some(dropped) = self.copies.remove(&copy) else {
            return;
        };
        if let Some(number) = dropped.number {
            self.numbers.copies.remove(&number);
        }
        match dropped.state {
            DeliveryState::Backoff(until) => drop(self.retries.remove(&(until, copy))),
            DeliveryState::Queued => self.dequeue(target, &copy),
            DeliveryState::Sent(_) => {}
        }
        self.unblock(now, target, copy);
    }

    fn dequeue(&mut self, target: &T, copy: &u64) {
        let Some(queue) = self.queues.get_mut(target) else {
            return;
        };
        queue.new.remove(copy);
        queue.deferred.remove(copy);
        if queue.new.is_empty() && queue.deferred.is_empty() {
            let due = self.queues.remove(target).and_then(|queue| queue.due);
            due.map(|due| self.searches.remove(&(due, target.clone())));
        }
    }
}

/// Pops the first entry that is due.
fn pop_due<T: Ord>(times: &mut BTreeSet<(Instant, T)>, now: Instant) -> Option<T> {
    let (at, _) = times.first()?;
    (*at <= now).then(|| times.pop_first().map(|(_, entry)| entry))?
}
