//! The key-value store. A key's revision is the log index of its last write.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use super::command::Expect;
use super::{Change, Limit, Reply};
use crate::raft::engine::entry::Index;

/// Maximum total size of all keys and values, in bytes. They are kept in memory on every member,
/// and in every snapshot.
pub const MAX_STORE_BYTES: usize = 64 * 1024 * 1024;

/// Overhead counted per key, in bytes.
const OVERHEAD: usize = 64;

/// A value with its revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// Log index of the write.
    pub revision: Index,
    /// The value itself.
    pub value: Arc<[u8]>,
}

/// The replicated key-value store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Store {
    keys: BTreeMap<Vec<u8>, Stored>,
    bytes: usize,
    /// Capacity that a simulation withholds, in bytes.
    withheld: usize,
}

impl Store {
    /// The value of `key`.
    pub fn get(&self, key: &[u8]) -> Option<&Stored> {
        self.keys.get(key)
    }

    /// The first key that is not less than `key`.
    pub(crate) fn key_from(&self, key: &[u8]) -> Option<&[u8]> {
        let range = (Bound::Included(key), Bound::Unbounded);
        let (key, _) = self.keys.range::<[u8], _>(range).next()?;
        Some(key)
    }

    /// Iterates over the keys with `prefix`, in order.
    pub fn list<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a Stored)> {
        self.keys
            .range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(prefix))
            .map(|(key, stored)| (&key[..], stored))
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Adds a key from a snapshot. Returns false if it is out of order or exceeds the limit.
    #[must_use]
    pub(super) fn restore(&mut self, key: Vec<u8>, stored: Stored) -> bool {
        let is_sorted = self
            .keys
            .last_key_value()
            .is_none_or(|(last, _)| *last < key);
        self.bytes += weight(&key, &stored);
        self.keys.insert(key, stored);
        is_sorted && self.bytes <= MAX_STORE_BYTES
    }

    /// [`MAX_STORE_BYTES`], except in a simulation.
    pub(crate) fn capacity(&self) -> usize {
        MAX_STORE_BYTES - self.withheld
    }

    pub(super) fn set_capacity(&mut self, bytes: usize) {
        self.withheld = MAX_STORE_BYTES.saturating_sub(bytes);
    }

    /// The number of bytes that count against [`MAX_STORE_BYTES`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The part of [`Store::bytes`] that the keys with `prefix` use.
    pub(crate) fn bytes_under(&self, prefix: &[u8]) -> usize {
        self.list(prefix)
            .map(|(key, stored)| weight(key, stored))
            .sum()
    }

    /// The revision of the key if it does not meet `expect`; `None` if it does.
    fn conflicting_revision(&self, key: &[u8], expect: &Expect) -> Option<Index> {
        let stored = self.keys.get(key);
        let revision = stored.map_or(0, |stored| stored.revision);
        let holds = match expect {
            Expect::Anything => true,
            Expect::Revision(expected) => revision == *expected,
            Expect::Value(expected) => stored.is_some_and(|stored| stored.value == *expected),
        };
        (!holds).then_some(revision)
    }

    pub(super) fn put(
        &mut self,
        index: Index,
        key: Vec<u8>,
        value: Arc<[u8]>,
        expect: &Expect,
        changes: &mut Vec<Change>,
    ) -> Reply {
        if let Some(revision) = self.conflicting_revision(&key, expect) {
            return Reply::Differs { revision };
        }
        let old = self.keys.get(&key).map_or(0, |stored| weight(&key, stored));
        let stored = Stored {
            revision: index,
            value,
        };
        let bytes = self.bytes - old + weight(&key, &stored);
        if bytes > self.capacity() {
            return Reply::Full(Limit::Store);
        }
        self.bytes = bytes;
        self.keys.insert(key.clone(), stored);
        changes.push(Change::Put {
            key,
            revision: index,
        });
        Reply::Done(index)
    }

    pub(super) fn delete(
        &mut self,
        index: Index,
        key: Vec<u8>,
        expect: &Expect,
        changes: &mut Vec<Change>,
    ) -> Reply {
        if let Some(revision) = self.conflicting_revision(&key, expect) {
            return Reply::Differs { revision };
        }
        if let Some(stored) = self.keys.remove(&key) {
            self.bytes -= weight(&key, &stored);
            changes.push(Change::Deleted {
                key,
                revision: index,
            });
        }
        Reply::Done(index)
    }
}

fn weight(key: &[u8], stored: &Stored) -> usize {
    key.len() + stored.value.len() + OVERHEAD
}

#[cfg(test)]
impl Store {
    /// Creates a store of empty values.
    pub(crate) fn with_keys(keys: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let mut store = Self::default();
        for key in keys {
            store.put(1, key, Arc::default(), &Expect::Anything, &mut Vec::new());
        }
        store
    }
}
