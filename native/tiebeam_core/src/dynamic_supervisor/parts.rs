//! A handoff state that is larger than a value in the store, as numbered parts.
//!
//! The parts are written one after the other, as
//! [bulk writes](crate::raft::group::RequestOptions::bulk_following). There is no manifest:
//! a state exists once all its parts do, and the next owner deletes any others.

use alloc::vec::Vec;

use crate::bytes::{Reader, Writer};

/// Maximum size of a handoff state, in bytes. An eighth of the store.
pub const MAX_STATE_BYTES: usize = 8 * 1024 * 1024;

/// Maximum size of a part, and of a batch of smaller states, in bytes. Slightly below the maximum
/// size of a value in the store.
pub const PART_BYTES: usize = 100 * 1024;

/// The bit of [`Part::write`] that marks a ring's state as written on the BEAM.
pub const BEAM_WRITE: u64 = 1 << 63;

const FORMAT: u8 = 1;

/// One part of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part<'a> {
    /// Whose state it is.
    pub owner: &'a [u8],
    /// Differs between the handoffs of one owner.
    pub write: u64,
    total: usize,
    offset: usize,
    bytes: &'a [u8],
}

impl<'a> Part<'a> {
    /// Returns a part of `state`, or `None` after the last.
    pub fn of(owner: &'a [u8], write: u64, state: &'a [u8], index: usize) -> Option<Self> {
        Some(Self {
            owner,
            write,
            total: state.len(),
            bytes: state.chunks(PART_BYTES).nth(index)?,
            offset: index * PART_BYTES,
        })
    }

    /// The size of the later parts, in bytes.
    pub fn following(&self) -> usize {
        self.total.saturating_sub(self.offset + self.bytes.len())
    }

    /// Encodes the part.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(FORMAT);
        out.put_short(self.owner);
        out.put_u64(self.write);
        out.put_u32(self.total as u32);
        out.put_u32(self.offset as u32);
        out.put(self.bytes);
        out
    }

    /// Decodes a part. Returns `None` for anything else.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut input = Reader::new(bytes);
        input.version(FORMAT).ok()?;
        let length = input.u16().ok()?;
        Some(Self {
            owner: input.take(length.into()).ok()?,
            write: input.u64().ok()?,
            total: input.u32().ok()? as usize,
            offset: input.u32().ok()? as usize,
            bytes: input.rest(),
        })
    }
}

/// Returns the state, if these are all its parts, in any order.
pub fn join(parts: &[Part<'_>]) -> Option<Vec<u8>> {
    let mut parts = parts.to_vec();
    parts.sort_unstable_by_key(|part| part.offset);
    let first = parts.first()?;
    let mut length = 0;
    for part in &parts {
        if part.offset != length || part.owner != first.owner || part.write != first.write {
            return None;
        }
        length += part.bytes.len();
    }
    let slices: Vec<&[u8]> = parts.iter().map(|part| part.bytes).collect();
    (length == first.total).then(|| slices.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(state: &[u8], write: u64) -> Vec<Part<'_>> {
        let parts = (0..).map_while(|index| Part::of(b"id", write, state, index));
        parts.collect()
    }

    #[test]
    fn parts_join_in_any_order() {
        for length in [1, PART_BYTES, PART_BYTES + 1, 3 * PART_BYTES] {
            let state: Vec<u8> = (0..length).map(|n| (n % 251) as u8).collect();
            let encoded: Vec<_> = split(&state, 1).iter().rev().map(Part::encode).collect();
            let parts: Vec<_> = encoded.iter().filter_map(|it| Part::decode(it)).collect();
            assert_eq!(parts[0].following(), 0);
            assert_eq!(join(&parts), Some(state));
        }
    }

    #[test]
    fn incomplete_or_mixed_parts_are_no_state() {
        let state = alloc::vec![7; 3 * PART_BYTES];
        for index in 0..3 {
            let mut parts = split(&state, 1);
            parts.remove(index);
            assert_eq!(join(&parts), None);
            parts.push(split(&state, 2)[index]);
            assert_eq!(join(&parts), None);
        }
        assert_eq!(Part::decode(&[FORMAT, 0, 9, 1]), None);
    }
}
