//! Passes terms through serde, whose data model has no atoms, tuples or pids.
//!
//! A [`Term`] bypasses serde through a thread-local slot, and nothing is encoded. A newtype struct
//! with a reserved name signals this to the serializer or deserializer.

use std::cell::Cell;

use crate::Term;

thread_local! {
    /// The term in transit, until the receiving call takes it.
    static SLOT: Cell<Option<Term>> = const { Cell::new(None) };
    /// Number of terms that were recovered from serde's buffer. It wraps around.
    pub(super) static UNBUFFERED: Cell<usize> = const { Cell::new(0) };
}

/// Stores a term for the other side of a serde call.
pub(super) fn stash(term: Term) {
    SLOT.set(Some(term));
}

/// Takes the stored term, if any.
pub(super) fn taken_over() -> Option<Term> {
    SLOT.take()
}
