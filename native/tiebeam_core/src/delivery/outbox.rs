//! Sender-side retention and retries.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::sequencer::Sequencer;
use crate::time::{Duration, Instant};

/// Maximum number of retained copies, and maximum span of their sequence numbers within a series.
/// Also bounds a receiver's state per sender.
pub const MAX_KEPT: u64 = 65_536;

/// Maximum total size of retained messages, in bytes.
pub const MAX_KEPT_BYTES: usize = 64 * 1024 * 1024;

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
    /// A receiver acknowledged this copy.
    Answered(u64),
    /// The call with this copy failed: the receiver, its node or the connection is gone.
    Failed(u64),
}

/// An effect for the driver to perform, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<T, R> {
    /// Look up the name's holder, or the group's members.
    Look(T),
    /// Call the receiver with a copy of a message. Report the result as [`Event::Answered`] or
    /// [`Event::Failed`].
    Send {
        /// The copy's sequence number. The upper 32 bits are the series, which receivers must treat
        /// as a separate sender.
        copy: u64,
        /// The message.
        message: u64,
        /// The process.
        receiver: R,
        /// Sequence number of the oldest retained copy in the same series.
        oldest: u64,
    },
    /// Drop a message that is fully acknowledged or has expired.
    Forget {
        /// The message.
        message: u64,
        /// Number of unacknowledged copies.
        undelivered: usize,
    },
}

/// The outbox is full, so the message was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "outbox full: the limit is {MAX_KEPT} messages or {MAX_KEPT_BYTES} bytes; retry after some \
     are delivered"
)]
pub struct Full;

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
}

/// The sequence numbers that identify copies to receivers.
#[derive(Debug, Default)]
struct Numbers {
    /// The next sequence number to assign.
    next: u64,
    /// Sent and still retained copies, by sequence number.
    copies: BTreeMap<u64, u64>,
}

impl Numbers {
    /// Returns the oldest retained sequence number in the series of `number`.
    fn oldest(&self, number: u64) -> u64 {
        let series = number & !u64::from(u32::MAX);
        let oldest = self.copies.range(series..number).next();
        oldest.map_or(number, |(oldest, _)| *oldest)
    }

    fn assign_sequence(&mut self, copy: u64) -> u64 {
        // Receivers treat a copy as handled if it is more than `MAX_KEPT` behind a later one. Start
        // a new series while such an old copy is retained.
        if self.next - self.oldest(self.next) >= MAX_KEPT {
            self.next = (self.next | u64::from(u32::MAX)) + 1;
        }
        let number = self.next;
        self.next += 1;
        self.copies.insert(number, copy);
        number
    }
}

#[derive(Debug)]
struct Message<T, R> {
    target: T,
    ordered: bool,
    bytes: usize,
    expires_at: Instant,
    unacked: BTreeSet<u64>,
    /// Processes with an in-flight or acknowledged copy.
    served: BTreeSet<R>,
}

#[derive(Debug)]
struct Delivery<R> {
    message: u64,
    /// The sequence number. Unsent copies have none, so they do not hold back the window.
    number: Option<u64>,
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

impl<T, R> Default for Outbox<T, R> {
    fn default() -> Self {
        Self {
            next: 0,
            numbers: Numbers::default(),
            bytes: 0,
            messages: BTreeMap::new(),
            copies: BTreeMap::new(),
            queues: BTreeMap::new(),
            sequencers: BTreeMap::new(),
            searches: BTreeSet::new(),
            retries: BTreeSet::new(),
            expiries: BTreeSet::new(),
        }
    }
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
    /// Enqueues `copies` copies (at least one) of a message of size `bytes`, to be retained for at
    /// most `time`. Returns the message ID.
    #[doc(alias = "enqueue")]
    pub fn keep(
        &mut self,
        now: Instant,
        target: T,
        copies: u32,
        bytes: usize,
        time: Duration,
    ) -> Result<u64, Full> {
        let copies = u64::from(copies.max(1));
        let (message, next) = (self.next, self.next + copies);
        // An empty outbox accepts one oversized message.
        let long = self.bytes > 0 && self.bytes.saturating_add(bytes) > MAX_KEPT_BYTES;
        if long || self.copies.len() as u64 + copies > MAX_KEPT {
            return Err(Full);
        }
        self.next = next;
        self.bytes += bytes;
        for copy in message..next {
            let fresh = Delivery {
                message,
                number: None,
                state: DeliveryState::Queued,
                failures: 0,
            };
            self.copies.insert(copy, fresh);
        }
        self.enqueue(now, &target, message..next);
        let expires_at = now + time;
        self.expiries.insert((expires_at, message));
        let stored = Message {
            target,
            ordered: false,
            bytes,
            expires_at,
            unacked: (message..next).collect(),
            served: BTreeSet::new(),
        };
        self.messages.insert(message, stored);
        Ok(message)
    }

    /// Like [`Outbox::keep`], for a target with a single receiver: a name. The message does not
    /// overtake earlier ones that have to be sent again, unless one of them keeps failing.
    ///
    /// If a process that lost the name does not reply for five seconds, its copies are sent to the
    /// new holder. The host should abandon the earlier call of such a copy.
    pub fn keep_ordered(
        &mut self,
        now: Instant,
        target: T,
        bytes: usize,
        time: Duration,
    ) -> Result<u64, Full> {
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
        let times = [self.retries.first(), self.expiries.first()];
        let times = times.into_iter().flatten().map(|(at, _)| *at);
        times.chain(search).min()
    }

    /// Handles an event, and appends its effects to `actions`.
    pub fn step(&mut self, now: Instant, event: Event<T, R>, actions: &mut Vec<Action<T, R>>) {
        match event {
            Event::Woke => {
                for _ in 0..MAX_STEP {
                    let Some(message) = pop_due(&mut self.expiries, now) else {
                        break;
                    };
                    self.forget(now, message, actions);
                }
                self.search(now, actions);
            }
            Event::Found { target, receivers } => self.on_lookup(now, &target, receivers, actions),
            Event::Answered(copy) => self.on_ack(now, copy, actions),
            Event::Failed(copy) => self.failed(now, copy),
        }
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
            let Some(paused) = self.copies.get_mut(&copy) else {
                continue;
            };
            paused.state = DeliveryState::Queued;
            if let Some(message) = self.messages.get(&paused.message) {
                let target = message.target.clone();
                self.enqueue(now, &target, [copy]);
                self.unblock(now, &target, copy);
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
            if let Some(receiver) = free.1.find(|candidate| !message.served.contains(candidate)) {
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
                message.served.insert(receiver.clone());
                found.state = DeliveryState::Sent(receiver.clone());
                queue.empty_lookups = 0;
                let number = *found
                    .number
                    .get_or_insert_with(|| self.numbers.assign_sequence(copy));
                actions.push(Action::Send {
                    copy: number,
                    message: found.message,
                    receiver: receiver.clone(),
                    oldest: self.numbers.oldest(number),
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
        let (target, end, done) = (
            message.target.clone(),
            message.expires_at,
            message.unacked.is_empty(),
        );
        self.drop_copy(now, &target, copy);
        if done {
            self.expiries.remove(&(end, key));
            self.forget(now, key, actions);
        }
    }

    fn failed(&mut self, now: Instant, number: u64) {
        let Some(&copy) = self.numbers.copies.get(&number) else {
            return;
        };
        let Some(failed) = self.copies.get_mut(&copy) else {
            return;
        };
        // The receiver may still be alive behind a broken connection.
        if let (DeliveryState::Sent(receiver), Some(message)) =
            (&failed.state, self.messages.get_mut(&failed.message))
        {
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
        }
    }

    fn forget(&mut self, now: Instant, message: u64, actions: &mut Vec<Action<T, R>>) {
        let Some(forgotten) = self.messages.remove(&message) else {
            return;
        };
        self.bytes -= forgotten.bytes;
        for copy in &forgotten.unacked {
            self.drop_copy(now, &forgotten.target, *copy);
        }
        actions.push(Action::Forget {
            message,
            undelivered: forgotten.unacked.len(),
        });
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
