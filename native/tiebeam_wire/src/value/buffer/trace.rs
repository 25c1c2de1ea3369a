//! What happens inside serde's buffer during a pass. Serde hands no context to the code that it
//! calls there, so the record is thread-local.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde::de::{Expected, Unexpected};

use super::budget;
use super::content::marker_of;
use crate::Term;

thread_local! {
    static TRACE: RefCell<Option<Box<Trace>>> = const { RefCell::new(None) };
}

/// An error that a type raised. Strings say what it expected.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::value) enum Event {
    /// It met the marker with this number.
    Marker(usize, String),
    /// It met a sealed marker.
    Sealed(String),
    /// It met `nil`, `undefined` or `null`.
    Absent(String),
    /// It met a value of another type.
    Type(Found, String),
    /// It met a sequence of this length.
    Length(usize, String),
    MissingField(&'static str),
    UnknownField {
        is_module: bool,
    },
    UnknownVariant(&'static [&'static str]),
    /// A [`Term`] met a form whose original is unknown.
    Lost,
    Custom(String),
}

/// The kind of value that a type rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::value) enum Found {
    Binary,
    Boolean,
    Integer,
    Unit,
    Other,
}

impl Event {
    pub(in crate::value) fn of_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let expected = expected.to_string();
        if let Some(marker) = marker_of(found) {
            return Self::Marker(marker, expected);
        }
        let found = match found {
            Unexpected::NewtypeStruct => return Self::Sealed(expected),
            Unexpected::Option => return Self::Absent(expected),
            Unexpected::Str(_) | Unexpected::Bytes(_) => Found::Binary,
            Unexpected::Bool(_) => Found::Boolean,
            Unexpected::Unsigned(_) => Found::Integer,
            Unexpected::Unit => Found::Unit,
            _ => Found::Other,
        };
        Self::Type(found, expected)
    }
}

#[derive(Debug, Default)]
pub(super) struct Trace {
    pub(super) events: Vec<Event>,
    /// The terms behind sealed markers, by number.
    pub(super) sealed: HashMap<usize, Arc<Term>>,
    /// The terms behind forms, by digest. `None` if different terms have the same form.
    pub(super) originals: HashMap<u64, Option<Arc<Term>>>,
    pub(super) read_as_terms: Vec<u64>,
    /// The addresses of the borrowed strings that are atoms.
    pub(super) atoms: BTreeSet<usize>,
    /// The atoms that were buffered as `None`.
    pub(super) absent: BTreeSet<&'static str>,
}

/// Replaces this thread's trace until it is dropped.
#[derive(Debug)]
pub(in crate::value) struct Guard(Option<Box<Trace>>);

impl Guard {
    pub(super) fn start() -> Self {
        Self(TRACE.replace(Some(Box::default())))
    }

    /// Records nothing, for a read that is not part of the current pass.
    pub(in crate::value) fn suspend() -> Self {
        Self(TRACE.take())
    }

    /// The trace that was current before this guard.
    pub(super) fn outer(&mut self) -> Option<&mut Trace> {
        self.0.as_deref_mut()
    }

    pub(super) fn finish(self) -> Box<Trace> {
        TRACE.take().unwrap_or_default()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        TRACE.set(self.0.take());
    }
}

pub(super) fn with<T>(access: impl FnOnce(&mut Trace) -> T) -> Option<T> {
    TRACE.with_borrow_mut(|trace| trace.as_deref_mut().map(access))
}

/// Records an error, if a pass is running.
pub(in crate::value) fn record(event: impl FnOnce() -> Event) {
    if with(|_| ()).is_some() && budget::spend(1).is_ok() {
        let event = event();
        with(|trace| trace.events.push(event));
    }
}

/// Records that this borrowed string is an atom. Returns false if it must be copied instead.
pub(in crate::value) fn lend_atom(text: &str) -> bool {
    // An empty string has no address of its own.
    if !text.is_empty() {
        with(|trace| trace.atoms.insert(text.as_ptr().addr()));
    }
    !text.is_empty()
}

/// The atom that `None` stands for in this pass, if there is only one.
pub(in crate::value) fn absent_atom() -> Option<&'static str> {
    with(|trace| {
        trace
            .absent
            .first()
            .copied()
            .filter(|_| trace.absent.len() == 1)
    })
    .flatten()
}
