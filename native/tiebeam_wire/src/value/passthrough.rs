//! Passes terms through serde, whose data model has no atoms, tuples or pids.
//!
//! **Without buffering**, a [`Term`] bypasses serde through a thread-local slot, and nothing is
//! encoded. A newtype struct with a reserved name signals this to the serializer or deserializer.
//!
//! **Behind `flatten`, `tag` and `untagged`**, serde first copies the value into a buffer, which
//! conflates tuples with lists and atoms with strings. Extra passes resolve the ambiguity. The
//! first pass buffers everything as ordinary Rust types expect, and a `Term` reports any ambiguous
//! value. In the next pass, tuples bypass the buffer in a form that only `Term` can read. If
//! another type needed one of them, lists bypass it instead. The first unambiguous pass yields the
//! result, so values without such terms are read once.

use std::cell::{Cell, RefCell};

use serde::de::{self, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::{Error, probe};
use crate::Term;

thread_local! {
    /// The term in transit, until the receiving call takes it.
    static SLOT: Cell<Option<Term>> = const { Cell::new(None) };
    /// This thread's current pass.
    static PASS: RefCell<Option<Pass>> = const { RefCell::new(None) };
}

/// Stores a term for the other side of a serde call.
pub(super) fn stash(term: Term) {
    SLOT.set(Some(term));
}

/// Takes the stored term, if any.
pub(super) fn taken_over() -> Option<Term> {
    SLOT.take()
}

/// Which terms bypass serde's buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bypass {
    /// None. A term that the buffer cannot represent is an error.
    Nothing,
    /// Tuples, and terms that the buffer cannot represent.
    Tuples,
    /// Lists, and terms that the buffer cannot represent.
    Lists,
}

/// How a pass fills serde's buffer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Form {
    pub(super) bypass: Bypass,
    /// Whether atoms are copied and other strings borrowed, which the buffer can tell apart. A type
    /// that borrows cannot read the copy.
    pub(super) copies_atoms: bool,
}

/// The passes for a type that may borrow.
pub(super) const BORROWING: [Form; 4] = [
    Form::new(Bypass::Nothing, false),
    Form::new(Bypass::Nothing, true),
    Form::new(Bypass::Tuples, true),
    Form::new(Bypass::Lists, true),
];

/// The passes for a type that owns all its data.
pub(super) const OWNING: [Form; 3] = [BORROWING[1], BORROWING[2], BORROWING[3]];

impl Form {
    const fn new(bypass: Bypass, copies_atoms: bool) -> Self {
        Self {
            bypass,
            copies_atoms,
        }
    }
}

struct Pass {
    form: Form,
    /// Whether the pass is unambiguous so far.
    is_clear: bool,
    /// Terms that bypassed the buffer, which holds their indices.
    terms: Vec<Term>,
}

/// Reads a value in as many passes as needed.
pub(super) fn read<T>(
    forms: &[Form],
    mut read: impl FnMut(Form) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut first = None;
    for form in forms {
        let mut is_clear = None;
        let value = probe::checked(|| {
            let (value, clear) = pass(*form, || read(*form));
            // Later calls are probes, which are expected to fail.
            is_clear.get_or_insert(clear);
            value
        });
        if is_clear == Some(true) {
            return value;
        }
        first.get_or_insert(value);
    }
    match first {
        Some(Err(error)) => Err(error),
        _ => Err(Error::shape(
            "ambiguous tuple or list in a Term behind serde's flatten, tag or untagged, whose \
             sibling fields hold both; give these fields #[serde(with = \
             \"tiebeam_wire::value::unbuffered\")]",
        )),
    }
}

/// Runs one pass. Passes may nest, if a `Deserialize` implementation deserializes other terms.
fn pass<T>(form: Form, read: impl FnOnce() -> T) -> (T, bool) {
    struct Outer(Option<Pass>);
    impl Drop for Outer {
        fn drop(&mut self) {
            PASS.set(self.0.take());
        }
    }
    let _outer = Outer(PASS.replace(Some(Pass {
        form,
        is_clear: true,
        terms: Vec::new(),
    })));
    let value = read();
    let is_clear = PASS.with_borrow(|pass| pass.as_ref().is_some_and(|pass| pass.is_clear));
    (value, is_clear)
}

/// Marks the current pass as ambiguous. Returns `false` outside a pass, where no retry is possible.
pub(super) fn mark_ambiguous() -> bool {
    PASS.with_borrow_mut(|pass| match pass {
        Some(pass) => {
            pass.is_clear = false;
            true
        }
        None => false,
    })
}

/// Whether borrowed strings in the buffer are known not to be atoms.
pub(super) fn copies_atoms() -> bool {
    PASS.with_borrow(|pass| pass.as_ref().is_some_and(|pass| pass.form.copies_atoms))
}

/// Whether the buffer may hold placeholders for terms that bypassed it.
pub(super) fn has_placeholders() -> bool {
    PASS.with_borrow(|pass| pass.as_ref().is_some_and(|pass| !pass.terms.is_empty()))
}

/// Builds a tuple or list from buffered elements. Returns `None` outside a pass, where the two are
/// indistinguishable.
pub(super) fn sequence(elements: Vec<Term>) -> Option<Term> {
    let bypass = PASS.with_borrow(|pass| pass.as_ref().map(|pass| pass.form.bypass))?;
    Some(match bypass {
        Bypass::Lists => Term::Tuple(elements),
        Bypass::Tuples => Term::List(elements),
        Bypass::Nothing => {
            mark_ambiguous();
            Term::List(elements)
        }
    })
}

/// Stores a term and returns its placeholder for the buffer. `is_wanted` means that another type
/// could read the term, which holds for tuples and lists but not for terms without a serde
/// equivalent.
pub(super) fn store_term(term: Term, is_wanted: bool) -> Sealed {
    let number = PASS.with_borrow_mut(|pass| {
        pass.as_mut().map_or(0, |pass| {
            pass.terms.push(term);
            pass.terms.len() - 1
        })
    });
    Sealed {
        number,
        is_wanted,
        next: Part::Seal,
    }
}

/// Returns the stored term at this index.
pub(super) fn stored_term(number: usize) -> Option<Term> {
    PASS.with_borrow(|pass| pass.as_ref()?.terms.get(number).cloned())
}

/// Placeholder for a term that bypasses the buffer: a seal that only [`Term`] can read, followed by
/// an index.
pub(super) struct Sealed {
    number: usize,
    is_wanted: bool,
    next: Part,
}

enum Part {
    Seal,
    Number,
    End,
}

impl<'de> de::SeqAccess<'de> for Sealed {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        match self.next {
            Part::Seal => {
                self.next = Part::Number;
                let is_wanted = self.is_wanted;
                seed.deserialize(Seal { is_wanted }).map(Some)
            }
            Part::Number => {
                self.next = Part::End;
                seed.deserialize(self.number.into_deserializer()).map(Some)
            }
            Part::End => Ok(None),
        }
    }
}

/// Marks a placeholder. It is the only newtype struct that the deserializer buffers, so [`Error`]
/// can detect another type trying to read it. It is wrapped in an option if no other type could
/// read the term.
struct Seal {
    is_wanted: bool,
}

impl<'de> Deserializer<'de> for Seal {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_wanted {
            visitor.visit_newtype_struct(().into_deserializer())
        } else {
            visitor.visit_some(Self { is_wanted: true })
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
