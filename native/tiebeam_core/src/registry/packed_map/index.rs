//! The index of a page: an ordered hash table (Amble and Knuth, 1974).
//!
//! Pointers are in key order, with gaps. A hash's home is interpolated between the lowest and the
//! highest one. Each pointer is at its home or behind it, with no gap in between, so most operations
//! touch one cache line. Any distribution of hashes is correct, and costs at most a linear scan.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pointer {
    /// High half of the record's hash.
    pub(super) high: u32,
    pub(super) offset: u32,
}

const GAP: Pointer = Pointer {
    high: u32::MAX,
    offset: u32::MAX,
};

/// Number of slots by which the table grows when pointers overflow its end.
const OVERFLOW: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Index {
    slots: Vec<Pointer>,
    len: usize,
    last_home: usize,
    /// The hash whose home is the first slot.
    lowest: u32,
    /// Slots per hash, with 32 fractional bits.
    scale: u64,
}

impl Index {
    /// Spreads sorted pointers over twice as many slots.
    pub(super) fn new(pointers: &[Pointer]) -> Self {
        let [lowest, highest] =
            [pointers.first(), pointers.last()].map(|end| end.unwrap_or(&GAP).high);
        let last_home = 2 * pointers.len();
        let mut index = Self {
            slots: Vec::with_capacity(last_home + OVERFLOW),
            len: pointers.len(),
            last_home,
            lowest,
            scale: ((last_home as u64) << 32) / (u64::from(highest - lowest) + 1),
        };
        index.slots.resize(last_home + 1, GAP);
        let mut next = 0;
        for &pointer in pointers {
            next = next.max(index.home(pointer.high));
            match index.slots.get_mut(next) {
                Some(slot) => *slot = pointer,
                None => index.push(pointer),
            }
            next += 1;
        }
        index
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[cfg(test)]
    pub(super) fn slots(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    fn home(&self, high: u32) -> usize {
        let distance = u64::from(high.saturating_sub(self.lowest));
        ((distance.saturating_mul(self.scale) >> 32) as usize).min(self.last_home)
    }

    #[inline]
    pub(super) fn at(&self, position: usize) -> Pointer {
        self.slots[position]
    }

    #[inline]
    pub(super) fn touch(&self, high: u32) -> u32 {
        self.slots.get(self.home(high)).map_or(0, |slot| slot.high)
    }

    /// Returns a key's position, or else the position at which it belongs. `by_key` compares a
    /// record with the key, if the high halves of their hashes are equal.
    #[inline]
    pub(super) fn search(
        &self,
        high: u32,
        by_key: impl Fn(Pointer) -> Ordering,
    ) -> Result<usize, usize> {
        let mut position = self.home(high);
        while let Some(&pointer) = self.slots.get(position)
            && pointer != GAP
        {
            match pointer.high.cmp(&high).then_with(|| by_key(pointer)) {
                Ordering::Less => position += 1,
                Ordering::Equal => return Ok(position),
                Ordering::Greater => break,
            }
        }
        Err(position)
    }

    /// The pointers with this hash, which are adjacent.
    #[inline]
    pub(super) fn run(&self, high: u32) -> &[Pointer] {
        let Ok(start) = self.search(high, |_| Ordering::Equal) else {
            return &[];
        };
        let slots = &self.slots[start..];
        let is_past = |&pointer: &Pointer| pointer == GAP || pointer.high != high;
        &slots[..slots.iter().position(is_past).unwrap_or(slots.len())]
    }

    /// The pointers in order, beginning no later than at this hash.
    pub(super) fn iter_from(&self, high: u32) -> impl Iterator<Item = Pointer> {
        let slots = self.slots[self.home(high)..].iter();
        slots.copied().filter(|&pointer| pointer != GAP)
    }

    /// All pointers, in order. Gaps are random, so a branch for each would often be mispredicted.
    pub(super) fn pointers(&self) -> Vec<Pointer> {
        let (mut pointers, mut next) = (vec![GAP; self.len + 1], 0);
        for &pointer in &self.slots {
            pointers[next] = pointer;
            next += usize::from(pointer.offset != GAP.offset);
        }
        pointers.truncate(self.len);
        pointers
    }

    /// Inserts a pointer where [`search`](Self::search) has placed it.
    pub(super) fn insert(&mut self, position: usize, mut pointer: Pointer) {
        for slot in &mut self.slots[position..] {
            pointer = core::mem::replace(slot, pointer);
            if pointer == GAP {
                break;
            }
        }
        if pointer != GAP {
            self.push(pointer);
        }
        self.len += 1;
        if self.len > self.last_home * 3 / 4 {
            *self = Self::new(&self.pointers());
        }
    }

    fn push(&mut self, pointer: Pointer) {
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(OVERFLOW);
        }
        self.slots.push(pointer);
    }

    pub(super) fn remove(&mut self, mut position: usize) -> Pointer {
        let removed = self.slots[position];
        while let Some(&next) = self.slots.get(position + 1)
            && next != GAP
            && self.home(next.high) <= position
        {
            self.slots[position] = next;
            position += 1;
        }
        self.slots[position] = GAP;
        self.len -= 1;
        removed
    }
}
