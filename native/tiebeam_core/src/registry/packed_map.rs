//! An ordered map from keys to short byte strings, without an allocation per entry.
//!
//! Every node stores every name of the cluster. In a `BTreeMap`, pointers, allocation headers and
//! unused node capacity take several times as much memory as the data. Here, entries with adjacent
//! hashes share a page, and only the pages are in a tree. A page appends its records to an arena,
//! and sorts only an index of them, which is small enough to stay in the CPU cache.
//!
//! ```text
//! record = low half of the hash:32  suffix length:16  value length:8  prefix:8  key suffix  value
//! ```

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::key::{Key, What};
use super::prefixes::Prefixes;

/// Maximum size of a value, in bytes.
pub(super) const MAX_VALUE_BYTES: usize = u8::MAX as usize;

/// Number of records above which a page is split. Bounds the data that one operation copies.
const PAGE_RECORDS: usize = 128;

const HEADER_BYTES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct PackedMap {
    /// Non-empty pages, by the highest hash that each may contain.
    pages: BTreeMap<u64, Page>,
    prefixes: Prefixes,
    len: usize,
}

#[derive(Debug, Default)]
struct Page {
    /// The live records, in key order.
    index: Vec<Pointer>,
    arena: Vec<u8>,
    /// Total size of the removed records that are still in the arena.
    garbage: usize,
}

#[derive(Debug, Clone, Copy)]
struct Pointer {
    /// High half of the record's hash.
    high: u32,
    offset: u32,
}

struct Header {
    hash: u64,
    suffix_length: usize,
    value_length: usize,
    prefix: u8,
}

/// A borrowed entry.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub(super) hash: u64,
    prefix: &'a [u8],
    suffix: &'a [u8],
    pub(super) value: &'a [u8],
}

impl PackedMap {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &Key) -> Option<Record<'_>> {
        let (_, page) = self.pages.range(key.hash()..).next()?;
        let position = page.search(key, &self.prefixes).ok()?;
        Some(page.record(page.index[position], &self.prefixes))
    }

    /// Inserts a value of at most [`MAX_VALUE_BYTES`]. Returns `false` and changes nothing if the
    /// key is present.
    pub(super) fn insert_new(&mut self, key: &Key, value: &[u8]) -> bool {
        let page = match self.pages.range_mut(key.hash()..).next() {
            Some((_, page)) => page,
            None => self.pages.entry(u64::MAX).or_default(),
        };
        let Err(position) = page.search(key, &self.prefixes) else {
            return false;
        };
        let (prefix, suffix) = self.prefixes.split(key.bytes(), key.scope_end());
        page.insert(position, key.hash(), prefix, suffix, value);
        self.len += 1;
        if page.index.len() > PAGE_RECORDS
            && let Some((highest, lower)) = page.split_off_lower_half(&self.prefixes)
        {
            self.pages.insert(highest, lower);
        }
        true
    }

    pub(super) fn remove(&mut self, key: &Key) {
        let Some((&highest, page)) = self.pages.range_mut(key.hash()..).next() else {
            return;
        };
        let Ok(position) = page.search(key, &self.prefixes) else {
            return;
        };
        page.remove(position);
        self.len -= 1;
        if page.index.is_empty() {
            self.pages.remove(&highest);
        }
    }

    /// Records with a hash of at least `lowest`, in key order.
    pub(super) fn iter_from(&self, lowest: u64) -> impl Iterator<Item = Record<'_>> {
        self.pages.range(lowest..).flat_map(move |(_, page)| {
            let record = move |&pointer: &Pointer| page.record(pointer, &self.prefixes);
            let first = page
                .index
                .partition_point(|pointer| record(pointer).hash < lowest);
            page.index[first..].iter().map(record)
        })
    }
}

impl Page {
    /// Returns a key's position in the index, or else the position at which it belongs.
    fn search(&self, key: &Key, prefixes: &Prefixes) -> Result<usize, usize> {
        let high = (key.hash() >> 32) as u32;
        self.index.binary_search_by(|&pointer| {
            let by_key = || self.record(pointer, prefixes).cmp_key(key);
            pointer.high.cmp(&high).then_with(by_key)
        })
    }

    fn insert(&mut self, position: usize, hash: u64, prefix: u8, suffix: &[u8], value: &[u8]) {
        let value_length = u8::try_from(value.len()).expect("values fit MAX_VALUE_BYTES");
        let (high, offset) = ((hash >> 32) as u32, self.arena.len() as u32);
        reserve(&mut self.index, 1);
        self.index.insert(position, Pointer { high, offset });
        reserve(&mut self.arena, HEADER_BYTES + suffix.len() + value.len());
        self.arena.extend((hash as u32).to_le_bytes());
        self.arena.extend((suffix.len() as u16).to_le_bytes());
        self.arena.extend([value_length, prefix]);
        self.arena.extend_from_slice(suffix);
        self.arena.extend_from_slice(value);
    }

    fn remove(&mut self, position: usize) {
        let pointer = self.index.remove(position);
        self.garbage += self.bytes(pointer).len();
        if self.garbage > self.arena.len() / 4 {
            *self = self.compact(&self.index);
        }
    }

    /// Removes about half of the records, and returns them with their highest hash. Records with
    /// equal hashes stay together, so this may return `None`.
    fn split_off_lower_half(&mut self, prefixes: &Prefixes) -> Option<(u64, Self)> {
        let hash = |position| self.record(self.index[position], prefixes).hash;
        let (middle, end) = (self.index.len() / 2, self.index.len());
        let boundary = (middle..end).find(|&position| hash(position - 1) != hash(position))?;
        let (lower, upper) = self.index.split_at(boundary);
        let lower = (hash(boundary - 1), self.compact(lower));
        *self = self.compact(upper);
        Some(lower)
    }

    /// Copies records to a page without garbage.
    fn compact(&self, pointers: &[Pointer]) -> Self {
        let size = pointers.iter().map(|&pointer| self.bytes(pointer).len());
        let mut page = Self {
            index: pointers.to_vec(),
            arena: Vec::with_capacity(size.sum()),
            garbage: 0,
        };
        for pointer in &mut page.index {
            let bytes = self.bytes(*pointer);
            pointer.offset = page.arena.len() as u32;
            page.arena.extend_from_slice(bytes);
        }
        page
    }

    fn header(&self, pointer: Pointer) -> Header {
        let bytes = self.arena[pointer.offset as usize..].first_chunk::<HEADER_BYTES>();
        let [low @ .., a, b, value_length, prefix] = *bytes.expect("a record has a header");
        Header {
            hash: u64::from(pointer.high) << 32 | u64::from(u32::from_le_bytes(low)),
            suffix_length: u16::from_le_bytes([a, b]).into(),
            value_length: value_length.into(),
            prefix,
        }
    }

    fn bytes(&self, pointer: Pointer) -> &[u8] {
        let header = self.header(pointer);
        let size = HEADER_BYTES + header.suffix_length + header.value_length;
        &self.arena[pointer.offset as usize..][..size]
    }

    fn record<'a>(&'a self, pointer: Pointer, prefixes: &'a Prefixes) -> Record<'a> {
        let header = self.header(pointer);
        let (suffix, value) = self.bytes(pointer)[HEADER_BYTES..].split_at(header.suffix_length);
        Record {
            hash: header.hash,
            prefix: prefixes.get(header.prefix),
            suffix,
            value,
        }
    }
}

impl Record<'_> {
    pub(super) fn key(&self) -> Key {
        Key::with_hash(self.hash, self.key_bytes().collect())
    }

    pub(super) fn kind(&self) -> What {
        What::from_tag(self.key_bytes().next().expect("keys are not empty"))
    }

    pub(super) fn cmp_key(&self, key: &Key) -> Ordering {
        let parts = key
            .bytes()
            .split_at(self.prefix.len().min(key.bytes().len()));
        (self.hash, (self.prefix, self.suffix)).cmp(&(key.hash(), parts))
    }

    fn key_bytes(&self) -> impl Iterator<Item = u8> {
        self.prefix.iter().chain(self.suffix).copied()
    }
}

/// Grows a vector by an eighth at a time. Doubling would leave a quarter of the memory unused.
fn reserve<T>(vector: &mut Vec<T>, additional: usize) {
    if vector.capacity() - vector.len() < additional {
        vector.reserve_exact(additional + vector.len() / 8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use crate::registry::key::MAX_NAME_BYTES;
    use alloc::{format, vec};

    /// Keys of all sizes, with more scopes than prefix IDs, and with colliding hashes.
    fn key(number: u64) -> Key {
        let length = if number.is_multiple_of(50) {
            MAX_NAME_BYTES
        } else {
            8
        };
        let name = format!("{number:0length$}");
        let key = Key::name_in(&format!("s{}", number % 300), name.as_bytes());
        match number % 10 {
            0 => Key::with_hash(0, key.bytes().into()),
            1 => Key::with_hash(u64::MAX, key.bytes().into()),
            2 => Key::with_hash(key.hash() >> 60 << 60, key.bytes().into()),
            _ => key,
        }
    }

    #[test]
    fn random_operations_match_btree_map() {
        for seed in 0..4 {
            let mut random = Random::from_seed(seed);
            let (mut map, mut model) = (PackedMap::default(), BTreeMap::new());
            for insert_percent in [90, 50, 0, 70] {
                for _ in 0..2_000 {
                    let key = key(random.below(800));
                    let found = map.get(&key).map(|record| record.value.to_vec());
                    assert_eq!(found.as_ref(), model.get(&key), "seed {seed}");
                    if random.below(100) < insert_percent {
                        let value = vec![random.bits() as u8; random.below(256) as usize];
                        assert_eq!(map.insert_new(&key, &value), found.is_none(), "seed {seed}");
                        model.entry(key).or_insert(value);
                    } else {
                        map.remove(&key);
                        model.remove(&key);
                    }
                }
                assert_eq!(map.len(), model.len(), "seed {seed}");
                for lowest in [0, random.bits(), u64::MAX] {
                    let keys = model
                        .range(Key::floor(lowest)..)
                        .map(|(key, _)| key.clone());
                    let packed = map.iter_from(lowest).map(|record| record.key());
                    assert!(packed.eq(keys), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn memory_follows_entry_count() {
        let key = |number: u32| Key::name_in("a scope with a long name", &number.to_be_bytes());
        let capacity = |map: &PackedMap| {
            map.pages
                .values()
                .map(|page| page.arena.capacity())
                .sum::<usize>()
        };
        let mut map = PackedMap::default();
        (0..10_000).for_each(|number| assert!(map.insert_new(&key(number), &[0; 24])));
        assert!(capacity(&map) < 10_000 * (HEADER_BYTES + 4 + 24) * 5 / 4);
        (100..10_000).for_each(|number| map.remove(&key(number)));
        assert!(capacity(&map) < 100 * (HEADER_BYTES + 4 + 24) * 3 / 2);
        (0..100).for_each(|number| map.remove(&key(number)));
        assert!(map.pages.is_empty());
    }
}
