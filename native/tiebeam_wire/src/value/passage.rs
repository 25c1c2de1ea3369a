//! The way of a term through serde, whose data model has no atoms, tuples or pids.
//!
//! **Directly** a [`Term`] is handed over beside serde: [`Term`]'s implementation and this crate's serializer and
//! deserializer recognise each other by a newtype struct with a name that no other type has, and the term waits in a
//! slot of the thread. Nothing is encoded.
//!
//! **Behind `flatten`, `tag` and `untagged`** serde first reads a value into a buffer of its own, where a tuple is a
//! list and an atom a string, and then reads the fields from the buffer. This crate finds out by reading the value
//! again which of the two a part was. In the first pass the buffer holds everything as Rust types want it; a `Term`
//! that meets an ambiguous part reports it. In the next pass tuples go through the buffer in one piece, which only a
//! `Term` can take; if another type wanted one of them, lists do instead. The first pass without such a report gives
//! the value. So a value is read once, unless it has such terms.

use std::cell::{Cell, RefCell};

use serde::de::{self, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::{Error, probe};
use crate::Term;

thread_local! {
    /// The term that is on its way through a newtype struct, until the receiving call takes it.
    static SLOT: Cell<Option<Term>> = const { Cell::new(None) };
    /// The pass that this thread is in.
    static PASS: RefCell<Option<Pass>> = const { RefCell::new(None) };
}

/// Hands a term over to the other side of a call into serde.
pub(super) fn hand_over(term: Term) {
    SLOT.set(Some(term));
}

/// Takes the term that was handed over, if one was.
pub(super) fn taken_over() -> Option<Term> {
    SLOT.take()
}

/// The kinds of terms that go through serde's buffer in one piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whole {
    /// No kind: a term that the buffer has no form for is an error.
    Nothing,
    /// Tuples, and terms that the buffer has no form for.
    Tuples,
    /// Lists, and terms that the buffer has no form for.
    Lists,
}

/// The way in which a pass fills serde's buffer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Form {
    pub(super) whole: Whole,
    /// Whether atoms are copied and other strings borrowed, which the buffer can tell apart. A type that borrows
    /// cannot read the copy.
    pub(super) copies_atoms: bool,
}

/// The passes for a type that may borrow.
pub(super) const BORROWING: [Form; 4] = [
    Form::new(Whole::Nothing, false),
    Form::new(Whole::Nothing, true),
    Form::new(Whole::Tuples, true),
    Form::new(Whole::Lists, true),
];

/// The passes for a type that owns all its data.
pub(super) const OWNING: [Form; 3] = [BORROWING[1], BORROWING[2], BORROWING[3]];

impl Form {
    const fn new(whole: Whole, copies_atoms: bool) -> Self {
        Self {
            whole,
            copies_atoms,
        }
    }
}

struct Pass {
    form: Form,
    /// Whether every type found the kind of value that it wanted.
    is_clear: bool,
    /// The terms that went through the buffer in one piece: the buffer holds their numbers.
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
            "behind serde's flatten, tag or untagged there is a term that is a tuple or a list beside fields that are tuples and \
             lists: serde does not tell them apart. Give these fields #[serde(with = \"tiebeam_wire::value::unbuffered\")]",
        )),
    }
}

/// Runs one pass. A pass inside it, of a type that reads terms while it is read itself, does not disturb it.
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

/// Reports that a type did not find the kind of value that it wanted. False outside of any pass, where no other pass
/// can follow.
pub(super) fn unclear() -> bool {
    PASS.with_borrow_mut(|pass| match pass {
        Some(pass) => {
            pass.is_clear = false;
            true
        }
        None => false,
    })
}

/// Whether borrowed strings of the buffer are certainly not atoms.
pub(super) fn copies_atoms() -> bool {
    PASS.with_borrow(|pass| pass.as_ref().is_some_and(|pass| pass.form.copies_atoms))
}

/// Returns the term that these elements from the buffer form; `None` outside of any pass, where tuples and lists
/// cannot be told apart.
pub(super) fn sequence(elements: Vec<Term>) -> Option<Term> {
    let whole = PASS.with_borrow(|pass| pass.as_ref().map(|pass| pass.form.whole))?;
    Some(match whole {
        Whole::Lists => Term::Tuple(elements),
        Whole::Tuples => Term::List(elements),
        Whole::Nothing => {
            unclear();
            Term::List(elements)
        }
    })
}

/// Puts a term aside and returns its number, sealed, for the buffer. `is_wanted` tells whether another type could
/// want the term: true for tuples and lists, false for terms without a form in Rust.
pub(super) fn put_aside(term: Term, is_wanted: bool) -> Sealed {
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

/// Returns the term with this number.
pub(super) fn put_back(number: usize) -> Option<Term> {
    PASS.with_borrow(|pass| pass.as_ref()?.terms.get(number).cloned())
}

/// A term in one piece, as the buffer holds it: a sequence of a seal, which no type but [`Term`] can read, and a
/// number.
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

/// A newtype struct that this crate's deserializer gives to the buffer only for a term in one piece. A type that
/// meets the seal has missed a term that it wanted, and [`Error`] notices. An option is around the seal where the
/// type could not have wanted the term.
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
