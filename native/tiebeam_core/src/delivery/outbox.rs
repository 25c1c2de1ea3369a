//! The messages that a sender keeps.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::order::Order;
use crate::time::{Duration, Instant};

/// The most copies that are kept, and the most numbers of one series between the oldest that is kept and the newest. A receiver remembers
/// at most as many of one sender.
pub const MAX_KEPT: u64 = 65_536;

/// The most bytes of all messages that are kept.
pub const MAX_KEPT_BYTES: usize = 64 * 1024 * 1024;

/// The first and the longest pause between two searches for a receiver. A process that restarts has its name again after a
/// moment.
const SEARCH: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// The first and the longest pause after a failed call. If the message itself makes its receiver crash, the receiver's supervisor
/// must bear the repetitions: it gives up after four ends within five seconds.
const REPEAT: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The most copies that one step looks after, so that it takes a fraction of a millisecond. The others are due at once.
const MAX_STEP: usize = 500;

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<T, R> {
    /// The deadline has come.
    Woke,
    /// The answer to [`Action::Look`]: the process with the name, or the members of the group. It comes before any other event.
    Found {
        /// The name or group.
        target: T,
        /// Its processes.
        receivers: Vec<R>,
    },
    /// A receiver replied to this copy.
    Answered(u64),
    /// The call with this copy failed: the receiver, its node or the connection is gone.
    Failed(u64),
}

/// What the host must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<T, R> {
    /// Look who has the name, or is in the group.
    Look(T),
    /// Call the receiver with a copy of a message. [`Event::Answered`] or [`Event::Failed`] tells the result.
    Send {
        /// The number of the copy. Its upper 32 bits are the series. Receivers must take each series for a sender of its own.
        copy: u64,
        /// The message.
        message: u64,
        /// The process.
        receiver: R,
        /// The number of the oldest copy of the same series that is still kept.
        oldest: u64,
    },
    /// Drop a message: all copies are answered, or its time is over.
    Forget {
        /// The message.
        message: u64,
        /// The number of copies without an answer.
        undelivered: usize,
    },
}

/// A message was not taken, because too many are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{MAX_KEPT} messages, or {MAX_KEPT_BYTES} bytes, wait for their receivers: send again when \
     some are delivered"
)]
pub struct Full;

/// The messages that a sender keeps. `T` is a name or a group, and `R` a process.
#[derive(Debug)]
pub struct Outbox<T, R> {
    /// The key of the next copy in `copies`. A message has the key of its first copy.
    next: u64,
    /// The other numbers, by which receivers know copies. A copy gets one when it is first sent.
    numbers: Numbers,
    bytes: usize,
    messages: BTreeMap<u64, Message<T, R>>,
    copies: BTreeMap<u64, Copy<R>>,
    /// The copies that need a receiver.
    lines: BTreeMap<T, TargetQueue<R>>,
    /// The unanswered copies of each target that has ordered messages.
    orders: BTreeMap<T, Order<R>>,
    /// When each line looks for receivers next.
    searches: BTreeSet<(Instant, T)>,
    /// When each copy whose call failed is in the line again.
    pauses: BTreeSet<(Instant, u64)>,
    /// When the time of each message is over.
    ends: BTreeSet<(Instant, u64)>,
}

/// The numbers that receivers know copies by.
#[derive(Debug, Default)]
struct Numbers {
    /// The number of the next copy that goes out for the first time.
    next: u64,
    /// The copies that were sent and are still kept, by their numbers.
    copies: BTreeMap<u64, u64>,
}

impl Numbers {
    /// Returns the oldest number that is kept of the series of this one.
    fn oldest(&self, number: u64) -> u64 {
        let series = number & !u64::from(u32::MAX);
        let oldest = self.copies.range(series..number).next();
        oldest.map_or(number, |(oldest, _)| *oldest)
    }

    /// Gives a copy its number.
    fn give(&mut self, copy: u64) -> u64 {
        // Receivers take a copy for handled if its number is more than `MAX_KEPT` below a later one. So while such an old copy is
        // kept, later ones get the numbers of a new series.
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
    end: Instant,
    /// The copies that are left.
    left: BTreeSet<u64>,
    /// The processes that have a copy, or had one and replied.
    served: BTreeSet<R>,
}

#[derive(Debug)]
struct Copy<R> {
    message: u64,
    /// The number that receivers know the copy by. A copy without a receiver has none, so it takes no place between others.
    number: Option<u64>,
    place: Place<R>,
    failures: u32,
}

#[derive(Debug)]
enum Place<R> {
    /// The copy is in the line of its target.
    Line,
    /// The copy was sent to this receiver.
    Sent(R),
    /// The call failed, and the copy is in the line again from this time on.
    Pause(Instant),
}

/// The copies of one target that need a receiver. They leave the line in their order, so no message overtakes those that wait.
#[derive(Debug)]
struct TargetQueue<R> {
    /// The receivers that the last search found.
    receivers: Vec<R>,
    /// The copies that were not offered to these receivers yet.
    new: BTreeSet<u64>,
    /// The copies that none of these receivers can take, because each has another copy of the message. They wait for other receivers.
    left: BTreeSet<u64>,
    /// The time in `searches`.
    due: Option<Instant>,
    /// The searches in a row that served nobody.
    vain: u32,
}

impl<T, R> Default for Outbox<T, R> {
    fn default() -> Self {
        Self {
            next: 0,
            numbers: Numbers::default(),
            bytes: 0,
            messages: BTreeMap::new(),
            copies: BTreeMap::new(),
            lines: BTreeMap::new(),
            orders: BTreeMap::new(),
            searches: BTreeSet::new(),
            pauses: BTreeSet::new(),
            ends: BTreeSet::new(),
        }
    }
}

impl<R> Default for TargetQueue<R> {
    fn default() -> Self {
        Self {
            receivers: Vec::new(),
            new: BTreeSet::new(),
            left: BTreeSet::new(),
            due: None,
            vain: 0,
        }
    }
}

impl<T: Clone + Ord, R: Clone + Ord> Outbox<T, R> {
    /// Takes a message of so many bytes for a target, in so many copies, at least one. It is kept for this time at most. Returns
    /// its number.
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
        // A single message may be longer than the limit, as long as it is alone.
        let long = self.bytes > 0 && self.bytes.saturating_add(bytes) > MAX_KEPT_BYTES;
        if long || self.copies.len() as u64 + copies > MAX_KEPT {
            return Err(Full);
        }
        self.next = next;
        self.bytes += bytes;
        for copy in message..next {
            let fresh = Copy {
                message,
                number: None,
                place: Place::Line,
                failures: 0,
            };
            self.copies.insert(copy, fresh);
        }
        self.line_up(now, &target, message..next);
        let end = now + time;
        self.ends.insert((end, message));
        let kept = Message {
            target,
            ordered: false,
            bytes,
            end,
            left: (message..next).collect(),
            served: BTreeSet::new(),
        };
        self.messages.insert(message, kept);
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

    /// Returns the number of copies that are kept.
    pub fn len(&self) -> usize {
        self.copies.len()
    }

    /// Returns whether nothing is kept.
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Returns when [`Event::Woke`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        let search = self.searches.first().map(|(at, _)| *at);
        let times = [self.pauses.first(), self.ends.first()];
        let times = times.into_iter().flatten().map(|(at, _)| *at);
        times.chain(search).min()
    }

    /// Takes an event, and adds what must be done to `actions`.
    pub fn step(&mut self, now: Instant, event: Event<T, R>, actions: &mut Vec<Action<T, R>>) {
        match event {
            Event::Woke => {
                for _ in 0..MAX_STEP {
                    let Some(message) = pop_due(&mut self.ends, now) else {
                        break;
                    };
                    self.forget(now, message, actions);
                }
                self.search(now, actions);
            }
            Event::Found { target, receivers } => self.found(now, &target, receivers, actions),
            Event::Answered(copy) => self.answered(now, copy, actions),
            Event::Failed(copy) => self.failed(now, copy),
        }
    }

    /// Puts copies into the line of their target, which looks for receivers at once.
    fn line_up(&mut self, now: Instant, target: &T, copies: impl IntoIterator<Item = u64>) {
        let line = self.lines.entry(target.clone()).or_default();
        line.new.extend(copies);
        line.vain = 0;
        self.search_at(now, target);
    }

    /// Makes the line of a target look for receivers at this time, unless it does so before.
    fn search_at(&mut self, at: Instant, target: &T) {
        let Some(line) = self.lines.get_mut(target) else {
            return;
        };
        if line.due.is_none_or(|due| at < due) {
            if let Some(due) = line.due.replace(at) {
                self.searches.remove(&(due, target.clone()));
            }
            self.searches.insert((at, target.clone()));
        }
    }

    fn search(&mut self, now: Instant, actions: &mut Vec<Action<T, R>>) {
        for _ in 0..MAX_STEP {
            let Some(copy) = pop_due(&mut self.pauses, now) else {
                break;
            };
            let Some(paused) = self.copies.get_mut(&copy) else {
                continue;
            };
            paused.place = Place::Line;
            if let Some(message) = self.messages.get(&paused.message) {
                let target = message.target.clone();
                self.line_up(now, &target, [copy]);
                self.unblock(now, &target, copy);
            }
        }
        let mut room = MAX_STEP;
        while room > 0
            && let Some(target) = pop_due(&mut self.searches, now)
        {
            if let Some(line) = self.lines.get_mut(&target) {
                line.due = None;
                room = room.saturating_sub(line.new.len() + line.left.len());
                actions.push(Action::Look(target));
            }
        }
    }

    fn found(
        &mut self,
        now: Instant,
        target: &T,
        receivers: Vec<R>,
        actions: &mut Vec<Action<T, R>>,
    ) {
        let recall_at = self.check_move(now, target, receivers.first());
        let Some(line) = self.lines.get_mut(target) else {
            return;
        };
        if line.receivers != receivers {
            line.receivers = receivers;
            line.new.append(&mut line.left);
        }
        let mut free = (None, line.receivers.iter());
        for _ in 0..MAX_STEP {
            let Some(copy) = line.new.pop_first() else {
                break;
            };
            let Some(found) = self.copies.get_mut(&copy) else {
                continue;
            };
            let Some(message) = self.messages.get_mut(&found.message) else {
                continue;
            };
            if free.0 != Some(found.message) {
                free = (Some(found.message), line.receivers.iter());
            }
            if let Some(receiver) = free.1.find(|one| !message.served.contains(one)) {
                if message.ordered {
                    let order = self.orders.entry(target.clone());
                    let order = order.or_insert_with(|| Order::new(receiver.clone()));
                    if order.blocks(copy, receiver) {
                        line.new.insert(copy);
                        if let Some(at) = recall_at {
                            self.search_at(at, target);
                        }
                        return;
                    }
                    order.sent(copy, receiver);
                }
                message.served.insert(receiver.clone());
                found.place = Place::Sent(receiver.clone());
                line.vain = 0;
                let number = *found.number.get_or_insert_with(|| self.numbers.give(copy));
                actions.push(Action::Send {
                    copy: number,
                    message: found.message,
                    receiver: receiver.clone(),
                    oldest: self.numbers.oldest(number),
                });
            } else {
                line.left.insert(copy);
            }
        }
        if !line.new.is_empty() {
            self.search_at(now, target);
        } else if !line.left.is_empty() {
            let pause = SEARCH.0.doubled(line.vain, SEARCH.1);
            line.vain = line.vain.saturating_add(1);
            self.search_at(now + pause, target);
        } else {
            self.lines.remove(target);
        }
    }

    /// Requeues the copies that a previous holder of the name has left unanswered for too long.
    /// Until then, returns the time at which that happens.
    fn check_move(&mut self, now: Instant, target: &T, holder: Option<&R>) -> Option<Instant> {
        let order = self.orders.get_mut(target)?;
        let deadline = order.found(now, holder?)?;
        if now < deadline {
            return Some(deadline);
        }
        let recalled = order.recall();
        for copy in &recalled {
            if let Some(copy) = self.copies.get_mut(copy)
                && let Some(message) = self.messages.get_mut(&copy.message)
            {
                copy.place = Place::Line;
                message.served.clear();
            }
        }
        let line = self.lines.entry(target.clone()).or_default();
        line.new.extend(recalled);
        None
    }

    /// Notes that `copy` no longer holds back later copies to `target`.
    fn unblock(&mut self, now: Instant, target: &T, copy: u64) {
        let Some(order) = self.orders.get_mut(target) else {
            return;
        };
        order.remove(copy);
        if order.is_empty() {
            self.orders.remove(target);
        }
        self.search_at(now, target);
    }

    fn answered(&mut self, now: Instant, number: u64, actions: &mut Vec<Action<T, R>>) {
        // The time of the message may be over.
        let Some(&copy) = self.numbers.copies.get(&number) else {
            return;
        };
        let Some(key) = self.copies.get(&copy).map(|copy| copy.message) else {
            return;
        };
        let Some(message) = self.messages.get_mut(&key) else {
            return;
        };
        message.left.remove(&copy);
        let (target, end, done) = (message.target.clone(), message.end, message.left.is_empty());
        self.drop_copy(now, &target, copy);
        if done {
            self.ends.remove(&(end, key));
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
        // The receiver may still be there, behind a connection that was cut.
        if let (Place::Sent(receiver), Some(message)) =
            (&failed.place, self.messages.get_mut(&failed.message))
        {
            message.served.remove(receiver);
            let again = now + REPEAT.0.doubled(failed.failures, REPEAT.1);
            let order = self.orders.get_mut(&message.target);
            let order = order.filter(|_| message.ordered);
            if order.as_ref().is_none_or(|order| !order.has_earlier(copy)) {
                failed.failures = failed.failures.saturating_add(1);
            }
            failed.place = Place::Pause(again);
            self.pauses.insert((again, copy));
            if let Some(order) = order {
                order.failed(copy, failed.failures);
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
        for copy in &forgotten.left {
            self.drop_copy(now, &forgotten.target, *copy);
        }
        actions.push(Action::Forget {
            message,
            undelivered: forgotten.left.len(),
        });
    }

    fn drop_copy(&mut self, now: Instant, target: &T, copy: u64) {
        let Some(dropped) = self.copies.remove(&copy) else {
            return;
        };
        if let Some(number) = dropped.number {
            self.numbers.copies.remove(&number);
        }
        match dropped.place {
            Place::Pause(until) => drop(self.pauses.remove(&(until, copy))),
            Place::Line => self.leave_line(target, &copy),
            Place::Sent(_) => {}
        }
        self.unblock(now, target, copy);
    }

    fn leave_line(&mut self, target: &T, copy: &u64) {
        let Some(line) = self.lines.get_mut(target) else {
            return;
        };
        line.new.remove(copy);
        line.left.remove(copy);
        if line.new.is_empty() && line.left.is_empty() {
            let due = self.lines.remove(target).and_then(|line| line.due);
            due.map(|due| self.searches.remove(&(due, target.clone())));
        }
    }
}

/// Removes the first entry whose time has come.
fn pop_due<T: Ord>(times: &mut BTreeSet<(Instant, T)>, now: Instant) -> Option<T> {
    let (at, _) = times.first()?;
    (*at <= now).then(|| times.pop_first().map(|(_, entry)| entry))?
}
