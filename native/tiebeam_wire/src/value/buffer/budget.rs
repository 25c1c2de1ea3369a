//! Limits the work of all passes to a multiple of the input's size. The unit is one buffered term.
//!
//! A read that a `Deserialize` implementation starts, as `unbuffered` does, shares the budget and
//! the nesting depth of the enclosing read. They are therefore thread-local.

use std::cell::Cell;

use super::plan::Stage;
use crate::decode::Head;
use crate::value::input::Input;
use crate::value::{DEPTH_MAX, Error};

/// Number of times that an exact search may buffer a large value.
const EXACT_PASSES: usize = 32;

/// The same for the other stages, whose passes depend on the type and not on the value.
const VALUE_PASSES: usize = 1024;

/// Number of times that a large message may be buffered. Its values may be nested in each other.
const MESSAGE_PASSES: usize = 2048;

/// What any value or message may cost in addition, since a small one can need more passes.
const ALLOWANCE: usize = 1 << 16;

/// Number of terms that can be skipped or copied at the cost of buffering one.
const SCANS_PER_TERM: usize = 16;

/// Number of bytes in a binary that count as one term.
const BYTES_PER_TERM: usize = 64;

pub(super) const EXHAUSTED: &str = "cannot read a term this varied behind serde's flatten, tag or \
    untagged; use a type without these attributes, or a Term";

thread_local! {
    static SPENT: Cell<usize> = const { Cell::new(0) };
    /// The message's limit for [`SPENT`], once a value has needed a second pass.
    static LIMIT: Cell<Option<usize>> = const { Cell::new(None) };
    /// The depth at which a nested read starts.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// The duration of a read.
pub(in crate::value) struct Scope {
    limit: Option<usize>,
    pub(in crate::value) depth: usize,
}

impl Scope {
    pub(in crate::value) fn enter() -> Self {
        let limit = LIMIT.get();
        if limit.is_none() {
            SPENT.set(0);
        }
        let depth = DEPTH.get();
        Self { limit, depth }
    }

    /// Like [`Self::enter`], for reads that have nothing to do with the enclosing one.
    pub(in crate::value) fn isolate() -> Self {
        let (limit, depth) = (LIMIT.take(), DEPTH.take());
        Self { limit, depth }
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        LIMIT.set(self.limit);
        DEPTH.set(self.depth);
    }
}

/// The budget for the passes over one value.
pub(super) struct Budget {
    size: usize,
    limit: usize,
}

impl Budget {
    /// `cost` is that of the first pass, including the values with passes of their own inside.
    pub(super) fn new(message: Input<'_>, value: Input<'_>, cost: usize, stage: Stage) -> Self {
        let free = SPENT.get().saturating_add(ALLOWANCE);
        let limit = |size: usize, passes| size.saturating_mul(passes).saturating_add(free);
        if LIMIT.get().is_none() {
            LIMIT.set(Some(limit(size(message), MESSAGE_PASSES)));
        }
        let size = size(value);
        let limit = match stage {
            Stage::Exact => limit(size.max(cost), EXACT_PASSES),
            _ => limit(size.max(cost), VALUE_PASSES),
        };
        Self { size, limit }
    }

    /// Charges for the parts of the value that a pass has not buffered.
    pub(super) fn end_pass(&self) -> Result<(), Error> {
        scan(self.size);
        spend(1).and(check(self.limit))
    }
}

pub(super) fn spent() -> usize {
    SPENT.get()
}

/// Charges for buffering this many terms.
pub(in crate::value) fn charge(terms: usize) {
    SPENT.set(SPENT.get().saturating_add(terms));
}

/// Like [`charge`], but fails beyond the message's limit.
pub(super) fn spend(terms: usize) -> Result<(), Error> {
    charge(terms);
    LIMIT.get().map_or(Ok(()), check)
}

/// Charges for skipping or copying this many terms.
pub(in crate::value) fn scan(terms: usize) {
    charge(terms / SCANS_PER_TERM);
}

fn check(limit: usize) -> Result<(), Error> {
    let is_within = SPENT.get() <= limit;
    is_within
        .then_some(())
        .ok_or_else(|| Error::shape(EXHAUSTED))
}

/// Records that a type gets a whole term at this depth, and may start a read of its own.
pub(super) fn descend(depth: usize) {
    DEPTH.set(DEPTH.get().max(depth + 1).min(DEPTH_MAX));
}

/// Counts the next term and all terms inside it.
pub(in crate::value) fn size(mut input: Input<'_>) -> usize {
    let (mut size, mut left) = (0, 1_usize);
    while left > 0 {
        let (terms, parts) = match input.head() {
            Ok(Head::List(len)) => (1, len + 1),
            Ok(Head::Tuple(len)) => (1, len),
            Ok(Head::Map(len)) => (1, 2 * len),
            Ok(Head::String(bytes)) => (1 + bytes.len(), 0),
            Ok(Head::Binary(bytes)) => (1 + bytes.len() / BYTES_PER_TERM, 0),
            Ok(Head::Other(_)) if input.skip().is_err() => break,
            Ok(_) => (1, 0),
            Err(_) => break,
        };
        size += terms;
        left = (left - 1).saturating_add(parts);
    }
    size
}
