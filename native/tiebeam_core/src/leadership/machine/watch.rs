//! Watches: subscriptions of local processes to key prefixes. They are not replicated, and last
//! only as long as their node.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Change;

/// Maximum number of watches per node. Every change is compared with each of them.
pub const MAX_WATCHES: usize = 4096;

/// Identifies a watch. Chosen by the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub u64);

/// The watched prefixes.
#[derive(Debug, Default)]
pub struct Watches {
    prefixes: BTreeMap<WatchId, Vec<u8>>,
    /// The watches that this node has ended, until the driver takes them.
    ended: Vec<WatchId>,
}

impl Watches {
    /// Subscribes `id` to keys with `prefix`. Returns false if the limit is reached.
    #[must_use]
    pub fn insert(&mut self, id: WatchId, prefix: Vec<u8>) -> bool {
        let has_capacity = self.prefixes.len() < MAX_WATCHES || self.prefixes.contains_key(&id);
        if has_capacity {
            self.prefixes.insert(id, prefix);
        }
        has_capacity
    }

    /// Cancels the watch `id`.
    pub fn remove(&mut self, id: WatchId) {
        self.prefixes.remove(&id);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (WatchId, &[u8])> {
        self.prefixes.iter().map(|(&id, prefix)| (id, &prefix[..]))
    }

    /// Ends the watches whose prefix matches.
    pub(crate) fn end_if(&mut self, is_match: impl Fn(&[u8]) -> bool) {
        let ended = self.prefixes.extract_if(.., |_, prefix| is_match(prefix));
        self.ended.extend(ended.map(|(id, _)| id));
    }

    /// Takes the ended watches. The driver may have repeated one meanwhile, which ends too.
    pub(crate) fn take_ended(&mut self) -> Vec<WatchId> {
        let ended = core::mem::take(&mut self.ended);
        ended.iter().for_each(|&id| self.remove(id));
        ended
    }

    /// Returns the watches that match `change`. Only keys can be watched, not claims or sessions.
    pub fn of<'a>(&'a self, change: &'a Change) -> impl Iterator<Item = WatchId> + 'a {
        let key = match change {
            Change::Put { key, .. } | Change::Deleted { key, .. } => Some(key),
            Change::Claimed { .. } | Change::Freed { .. } | Change::Ended { .. } => None,
        };
        let watching = move |(&id, prefix): (&WatchId, &Vec<u8>)| {
            key.is_some_and(|key| key.starts_with(prefix)).then_some(id)
        };
        self.prefixes.iter().filter_map(watching)
    }
}
