//! A timer queue with at most one deadline per key.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::time::Instant;

/// Deadlines by key. Ties fire in key order, for determinism.
#[derive(Debug)]
pub(crate) struct Timers<K> {
    at: BTreeMap<K, Instant>,
    by_deadline: BTreeSet<(Instant, K)>,
}

impl<K: Ord + Clone> Timers<K> {
    pub(crate) const fn new() -> Self {
        Self {
            at: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
        }
    }

    /// Sets or replaces the deadline of `key`.
    pub(crate) fn set(&mut self, key: K, at: Instant) {
        self.cancel(&key);
        self.at.insert(key.clone(), at);
        self.by_deadline.insert((at, key));
    }

    /// Sets the deadline of `key`, unless it already has an earlier one.
    pub(crate) fn set_if_earlier(&mut self, key: K, at: Instant) {
        if self.at.get(&key).is_none_or(|&due| at < due) {
            self.set(key, at);
        }
    }

    pub(crate) fn cancel(&mut self, key: &K) {
        if let Some(at) = self.at.remove(key) {
            self.by_deadline.remove(&(at, key.clone()));
        }
    }

    /// When `key` is due.
    pub(crate) fn at(&self, key: &K) -> Option<Instant> {
        self.at.get(key).copied()
    }

    /// Whether `key` has a deadline.
    pub(crate) fn is_set(&self, key: &K) -> bool {
        self.at.contains_key(key)
    }

    pub(crate) fn clear(&mut self) {
        self.at.clear();
        self.by_deadline.clear();
    }

    /// Pops the earliest key that is due at `now`.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<K> {
        if self.next()? > now {
            return None;
        }
        let (_, key) = self.by_deadline.pop_first()?;
        self.at.remove(&key);
        Some(key)
    }

    /// The earliest deadline.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.by_deadline.first().map(|&(at, _)| at)
    }

    #[cfg(any(test, debug_assertions))]
    pub(crate) fn check(&self) {
        assert_eq!(
            self.at.len(),
            self.by_deadline.len(),
            "a key has two deadlines"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_millis(millis)
    }

    #[test]
    fn timer_fires_once_at_last_set_deadline() {
        let mut timers = Timers::new();
        timers.set('a', at(5));
        timers.set('a', at(9));
        timers.check();
        assert_eq!(timers.take_due(at(5)), None);
        assert_eq!(timers.take_due(at(9)), Some('a'));
        assert_eq!(timers.take_due(at(9)), None);
    }

    #[test]
    fn set_if_earlier_never_delays() {
        let mut timers = Timers::new();
        timers.set_if_earlier('a', at(5));
        timers.set_if_earlier('a', at(9));
        assert_eq!(timers.next(), Some(at(5)));
        timers.set_if_earlier('a', at(2));
        assert_eq!(timers.next(), Some(at(2)));
    }

    #[test]
    fn timers_order_by_deadline_then_key() {
        let mut timers = Timers::new();
        for (key, millis) in [('c', 1), ('b', 2), ('a', 2)] {
            timers.set(key, at(millis));
        }
        timers.cancel(&'x');
        let by_deadline: std::vec::Vec<char> =
            core::iter::from_fn(|| timers.take_due(at(2))).collect();
        assert_eq!(by_deadline, ['c', 'a', 'b']);
    }
}
