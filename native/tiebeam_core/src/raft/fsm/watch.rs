//! Watches: subscriptions of local processes to key prefixes. They are not replicated, and last
//! only as long as their node.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound;

use super::Change;

/// Maximum number of the application's watches per node. One change may be sent to all of them.
pub const MAX_WATCHES: usize = 4096;

/// Identifies a watch. Chosen by the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub u64);

impl WatchId {
    /// The lowest ID of an internal watch. It is a small integer on the BEAM.
    const FIRST_INTERNAL: u64 = 1 << 56;

    /// Returns the ID of one of Tiebeam's own watches, which do not count toward [`MAX_WATCHES`].
    /// There is one for each state machine and dynamic supervisor.
    pub const fn internal(number: u64) -> Self {
        Self(Self::FIRST_INTERNAL | number)
    }

    /// See [`WatchId::internal`].
    pub const fn is_internal(self) -> bool {
        self.0 >= Self::FIRST_INTERNAL
    }
}

/// The watched prefixes.
#[derive(Debug, Default)]
pub struct Watches {
    prefixes: BTreeMap<WatchId, Vec<u8>>,
    by_prefix: BTreeMap<Vec<u8>, BTreeSet<WatchId>>,
    /// The number of watches that count toward the limit.
    counted: usize,
    /// The watches that this node has ended, until the driver takes them.
    ended: Vec<WatchId>,
}

impl Watches {
    /// Subscribes `id` to keys with `prefix`. Returns false if the limit is reached.
    #[must_use]
    pub fn insert(&mut self, id: WatchId, prefix: Vec<u8>) -> bool {
        self.remove(id);
        if !id.is_internal() && self.counted >= MAX_WATCHES {
            return false;
        }
        self.counted += usize::from(!id.is_internal());
        self.by_prefix.entry(prefix.clone()).or_default().insert(id);
        self.prefixes.insert(id, prefix);
        true
    }

    /// Cancels the watch `id`.
    pub fn remove(&mut self, id: WatchId) {
        let Some(prefix) = self.prefixes.remove(&id) else {
            return;
        };
        self.counted -= usize::from(!id.is_internal());
        if let Some(ids) = self.by_prefix.get_mut(&prefix) {
            ids.remove(&id);
            if ids.is_empty() {
                self.by_prefix.remove(&prefix);
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (WatchId, &[u8])> {
        self.prefixes.iter().map(|(&id, prefix)| (id, &prefix[..]))
    }

    /// Ends the watches whose prefix matches.
    pub(crate) fn end_if(&mut self, is_match: impl Fn(&[u8]) -> bool) {
        let matching = self.iter().filter(|(_, prefix)| is_match(prefix));
        let ended: Vec<WatchId> = matching.map(|(id, _)| id).collect();
        ended.iter().for_each(|&id| self.remove(id));
        self.ended.extend(ended);
    }

    /// Takes the ended watches. The driver may have repeated one meanwhile, which ends too.
    pub(crate) fn take_ended(&mut self) -> Vec<WatchId> {
        let ended = core::mem::take(&mut self.ended);
        ended.iter().for_each(|&id| self.remove(id));
        ended
    }

    /// Returns the watches that match `change`. Only keys can be watched, not claims or sessions.
    pub fn of<'a>(&'a self, change: &'a Change) -> impl Iterator<Item = WatchId> + 'a {
        let mut rest = match change {
            Change::Put { key, .. } | Change::Deleted { key, .. } => Some(&key[..]),
            Change::Claimed { .. } | Change::Freed { .. } | Change::Ended { .. } => None,
        };
        let longest_first = core::iter::from_fn(move || {
            let (length, ids) = self.longest_prefix_of(rest?)?;
            rest = rest?
                .get(..length)?
                .split_last()
                .map(|(_, shorter)| shorter);
            Some(ids)
        });
        longest_first.flatten().copied()
    }

    /// Returns the length and the watches of the longest watched prefix of `key`.
    fn longest_prefix_of(&self, mut key: &[u8]) -> Option<(usize, &BTreeSet<WatchId>)> {
        loop {
            let up_to_key = (Bound::Unbounded, Bound::Included(key));
            let (nearest, ids) = self.by_prefix.range::<[u8], _>(up_to_key).next_back()?;
            let common = key.iter().zip(nearest).take_while(|(a, b)| a == b).count();
            if common == nearest.len() {
                return Some((common, ids));
            }
            // A longer prefix of the key would have sorted after `nearest`.
            key = &key[..common];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All strings of up to four letters from an alphabet of three.
    fn words() -> Vec<Vec<u8>> {
        let word = |length: u32, number: u32| -> Vec<u8> {
            let letter = |place| (number / 3u32.pow(place) % 3) as u8;
            (0..length).map(letter).collect()
        };
        (0..=4)
            .flat_map(|length| (0..3u32.pow(length)).map(move |number| word(length, number)))
            .collect()
    }

    #[test]
    fn index_finds_the_same_watches_as_a_scan() {
        for stride in 1..8 {
            let mut watches = Watches::default();
            for (id, prefix) in (0..).zip(words().into_iter().chain(words())) {
                assert!(watches.insert(WatchId(id), prefix));
                if id % stride != 1 % stride {
                    watches.remove(WatchId(id));
                }
            }
            for key in words() {
                let scanned = watches.iter().filter(|(_, prefix)| key.starts_with(prefix));
                let expected: Vec<_> = scanned.map(|(id, _)| id).collect();
                let change = Change::Put { key, revision: 1 };
                let mut found: Vec<_> = watches.of(&change).collect();
                found.sort_unstable();
                assert_eq!(found, expected, "{change:?}");
            }
        }
    }

    #[test]
    fn internal_watches_do_not_count_toward_the_limit() {
        let mut watches = Watches::default();
        assert!(watches.insert(WatchId::internal(0), Vec::new()));
        for id in 0..MAX_WATCHES as u64 {
            assert!(watches.insert(WatchId(id), Vec::new()));
        }
        assert!(watches.insert(WatchId::internal(1), Vec::new()));
        watches.remove(WatchId::internal(0));
        assert!(!watches.insert(WatchId(9999), Vec::new()));
    }
}
