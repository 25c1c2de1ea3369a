//! Keeps the messages to one name in order while the name moves to another process.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::time::{Duration, Instant};

/// How long later messages wait for the replies of a process that lost the name. Its unanswered
/// messages then go to the new holder: a call to a hung node fails only when the connection closes.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of failed attempts for which a message holds back later ones. Beyond that, the
/// message itself probably crashes its receiver.
const MAX_BLOCKING_FAILURES: u32 = 3;

/// The copies to one name that later copies must not overtake.
#[derive(Debug)]
pub(super) struct Sequencer<R> {
    /// The process that has all copies in `in_flight`.
    receiver: R,
    in_flight: BTreeSet<u64>,
    /// Copies that wait for a retry.
    retrying: BTreeSet<u64>,
    /// Copies that hold back no others, and whose last attempt got an error reply.
    declined: BTreeSet<u64>,
    /// When the name was first seen with another process.
    moved_at: Option<Instant>,
}

impl<R: Clone + Eq> Sequencer<R> {
    pub(super) const fn new(receiver: R) -> Self {
        Self {
            receiver,
            in_flight: BTreeSet::new(),
            retrying: BTreeSet::new(),
            declined: BTreeSet::new(),
            moved_at: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.retrying.is_empty() && self.declined.is_empty()
    }

    /// Whether `copy` must not be sent to `receiver` yet.
    pub(super) fn blocks(&self, copy: u64, receiver: &R) -> bool {
        self.awaits_other_than(receiver) || self.retrying.range(..copy).next().is_some()
    }

    fn awaits_other_than(&self, receiver: &R) -> bool {
        !self.in_flight.is_empty() && self.receiver != *receiver
    }

    /// Notes the current holder of the name. Returns when to stop waiting for the previous one.
    pub(super) fn set_holder(&mut self, now: Instant, holder: &R) -> Option<Instant> {
        let moved_at = self.awaits_other_than(holder);
        self.moved_at = moved_at.then(|| self.moved_at.unwrap_or(now));
        self.moved_at.map(|since| since + REPLY_TIMEOUT)
    }

    /// Stops waiting for the previous holder. Returns its unacknowledged copies.
    pub(super) fn recall(&mut self) -> BTreeSet<u64> {
        self.moved_at = None;
        core::mem::take(&mut self.in_flight)
    }

    pub(super) fn sent(&mut self, copy: u64, receiver: &R) {
        self.receiver.clone_from(receiver);
        self.in_flight.insert(copy);
    }

    /// Whether an earlier copy is unacknowledged. If so, a failure is not attributed to `copy`.
    pub(super) fn has_predecessor(&self, copy: u64) -> bool {
        let has_predecessor = |copies: &BTreeSet<u64>| copies.range(..copy).next().is_some();
        has_predecessor(&self.in_flight) || has_predecessor(&self.retrying)
    }

    /// Notes that `copy` has now failed `failures` times.
    pub(super) fn failed(&mut self, copy: u64, failures: u32) {
        self.in_flight.remove(&copy);
        if failures <= MAX_BLOCKING_FAILURES {
            self.retrying.insert(copy);
        }
    }

    /// Notes that the latest failure of `copy` was an error reply.
    pub(super) fn declined(&mut self, copy: u64) {
        if !self.retrying.contains(&copy) {
            self.declined.insert(copy);
        }
    }

    /// Returns up to `limit` copies to retry ahead of `copy`. They do not crash their receiver, and
    /// if it declines every message for a while, they must not end up behind the later ones.
    pub(super) fn declined_before(&self, copy: u64, limit: usize) -> Vec<u64> {
        self.declined.range(..copy).take(limit).copied().collect()
    }

    /// Records that `copy` was acknowledged, expired or requeued.
    pub(super) fn remove(&mut self, copy: u64) {
        self.in_flight.remove(&copy);
        self.retrying.remove(&copy);
        self.declined.remove(&copy);
    }
}
