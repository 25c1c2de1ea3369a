//! One owner's items, with range digests.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Bound;

use super::entry::Item;
use super::key::Key;

/// Maximum number of items per owner. Nodes rarely run a million processes, and that many items use
/// about 300 MB on each peer.
pub const MAX_ENTRIES: usize = 1 << 20;

/// Number of equal hash ranges with a cached digest. In a full table a bucket has 4,096 items, and
/// recomputing its digest takes tens of microseconds.
pub(crate) const BUCKETS: u64 = 256;

/// The number of hashes in a bucket.
pub(crate) const BUCKET_SPAN: u64 = 1 << 56;

#[derive(Debug, Default)]
pub(crate) struct Items {
    map: BTreeMap<Key, Item>,
    digest: u64,
    /// The digest of each bucket; empty until the first item.
    buckets: Vec<u64>,
}

impl Items {
    pub(crate) fn len(&self) -> usize {
        self.map.len()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&Item> {
        self.map.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: &Key) -> Option<&mut Item> {
        self.map.get_mut(key)
    }

    /// Stores an item and returns the previous one. Returns `None` and changes nothing if the
    /// stored item is at least as new.
    pub(crate) fn put(&mut self, key: Key, item: Item) -> Option<Option<Item>> {
        let (hash, seq) = (key.hash(), item.seq);
        let old = match self.map.entry(key) {
            Entry::Vacant(place) => {
                place.insert(item);
                None
            }
            Entry::Occupied(place) if place.get().seq >= seq => return None,
            Entry::Occupied(mut place) => Some(place.insert(item)),
        };
        self.toggle(hash, seq);
        if let Some(old) = &old {
            self.toggle(hash, old.seq);
        }
        Some(old)
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<Item> {
        let old = self.map.remove(key)?;
        self.toggle(key.hash(), old.seq);
        Some(old)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(Key, Item)> {
        let (key, item) = self.map.pop_first()?;
        self.toggle(key.hash(), item.seq);
        Some((key, item))
    }

    fn toggle(&mut self, hash: u64, seq: u64) {
        if self.buckets.is_empty() {
            self.buckets = vec![0; BUCKETS as usize];
        }
        let digest = digest(hash, seq);
        self.digest ^= digest;
        self.buckets[(hash / BUCKET_SPAN) as usize] ^= digest;
    }

    /// Digest of all items. Covers only keys and sequence numbers, which identify an item.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// Items with hashes in `range.0..=range.1`, in key order.
    pub(crate) fn range(&self, range: (u64, u64)) -> impl Iterator<Item = (&Key, &Item)> {
        let from = Bound::Included(Key::floor(range.0));
        let to = match range.1.checked_add(1) {
            Some(end) => Bound::Excluded(Key::floor(end)),
            None => Bound::Unbounded,
        };
        self.map.range((from, to))
    }

    /// Items following `after`, or all items for `None`, in key order.
    pub(crate) fn behind(&self, after: Option<&Key>) -> impl Iterator<Item = (&Key, &Item)> {
        let from = match after {
            Some(key) => Bound::Excluded(key),
            None => Bound::Unbounded,
        };
        self.map.range::<Key, _>((from, Bound::Unbounded))
    }

    /// Returns a range's digest and the number of items scanned. Whole buckets need no scan.
    pub(crate) fn digest_of(&self, range: (u64, u64)) -> (u64, usize) {
        let (first, last) = (range.0 / BUCKET_SPAN, range.1 / BUCKET_SPAN);
        let (mut sum, mut counted) = (0, 0);
        for bucket in first..=last {
            let start = bucket * BUCKET_SPAN;
            let end = start + (BUCKET_SPAN - 1);
            let part = (start.max(range.0), end.min(range.1));
            if part == (start, end) {
                sum ^= self.buckets.get(bucket as usize).copied().unwrap_or(0);
            } else {
                for (key, item) in self.range(part) {
                    sum ^= digest(key.hash(), item.seq);
                    counted += 1;
                }
            }
        }
        (sum, counted)
    }

    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &Item)> {
        self.map.iter()
    }
}

/// Mixes both numbers with the finalizer of SplitMix64: one changed bit changes about half of the
/// digest's bits.
fn digest(hash: u64, seq: u64) -> u64 {
    let mut z = hash ^ seq.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use alloc::format;

    fn item(seq: u64) -> Item {
        Item {
            seq,
            ..Item::new(b"p"[..].into(), b""[..].into(), 1)
        }
    }

    #[test]
    fn digests_follow_from_what_is_there_and_not_from_how_it_came() {
        let mut random = Random::from_seed(3);
        let (mut one, mut two) = (Items::default(), Items::default());
        for n in 0..500 {
            one.put(Key::name_in("s", format!("{n}").as_bytes()), item(n + 7));
        }
        for n in (0..500).rev() {
            let key = Key::name_in("s", format!("{n}").as_bytes());
            two.put(key.clone(), item(n));
            two.put(key.clone(), item(n + 7));
            assert_eq!(two.put(key.clone(), item(n + 7)), None);
            if random.below(2) == 0 {
                two.remove(&key);
                two.put(key, item(n + 7));
            }
        }
        assert_eq!(one.digest(), two.digest());
        for _ in 0..200 {
            let (a, b) = (random.bits(), random.bits());
            let range = (a.min(b), a.max(b));
            assert_eq!(one.digest_of(range).0, two.digest_of(range).0);
            let plain = one
                .range(range)
                .fold(0, |sum, (key, item)| sum ^ digest(key.hash(), item.seq));
            assert_eq!(one.digest_of(range).0, plain);
        }
        assert_eq!(one.digest_of((0, u64::MAX)).0, one.digest());
        let key = Key::name_in("s", b"3");
        two.put(key, item(1000));
        assert_ne!(one.digest(), two.digest());
    }
}
