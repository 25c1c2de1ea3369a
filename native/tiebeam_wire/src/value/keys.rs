//! Detects different keys that a type reads as the same value, such as `{a, 1}` and `{<<"a">>, 1}`.
//!
//! Serde does not reveal whether a map kept all of its entries. The deserializer therefore notes how
//! it has converted the parts of each key. The notes give each key a *normal form*, and keys with
//! the same one collide.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::mem::discriminant;

use serde::Deserialize;

use super::DEPTH_MAX;
use super::buffer::trace::Guard;
use super::buffer::{Digest, Table, budget};
use super::containers::{Item, Kind, Source};
use super::deserializer::Deserializer;
use super::input::{Input, Position};
use crate::decode::Head;
use crate::{Binary, Term};

/// How a type has read a part of a key. Without a note, an atom counts as its text, and a tuple as
/// a list.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Reading {
    /// As a `Term`, which tells all terms apart.
    Exact,
    /// As `None`, or not at all.
    Absent,
    Text,
    Char,
    Bytes,
    /// As a float with this many significant bits.
    Float(u32),
    /// A binary or a `MapSet`, as its elements.
    Sequence,
    /// A list, as its pairs.
    Pairs,
}

/// A deserializer's notes on the keys that it has read.
#[derive(Debug, Default)]
pub(super) struct Keys {
    /// Whether the next term is part of a key.
    pub(super) is_open: bool,
    /// Number of conversions so far.
    pub(super) conversions: usize,
    /// The readings, by address.
    readings: Table<usize, Reading>,
}

impl Deserializer<'_> {
    /// Notes how the next term is read, if it is part of a key.
    #[inline]
    pub(super) fn note(&mut self, reading: Reading) {
        if self.keys.is_open {
            self.keys.insert(self.input.position(), reading);
        }
    }
}

impl Keys {
    #[cold]
    pub(super) fn insert(&mut self, position: Position<'_>, reading: Reading) {
        self.conversions += usize::from(reading != Reading::Exact);
        self.readings.insert(position.address(), reading);
    }

    /// Returns the text of a key that has the same normal form as an earlier one.
    pub(super) fn collision<'de>(
        &self,
        input: &Input<'de>,
        mut keys: impl Iterator<Item = Position<'de>>,
    ) -> Option<String> {
        let _guard = Guard::suspend();
        let mut seen = HashSet::new();
        let key = keys.find(|key| {
            budget::scan(budget::size(input.at(*key)));
            let form = self.normal_form(&mut input.at(*key), 0);
            form.is_some_and(|form| !seen.insert(form))
        })?;
        Some(input.at(key).read_term().ok()?.to_string())
    }

    fn reading(&self, input: &mut Input<'_>) -> Option<Reading> {
        self.readings.get(&input.position().address()).copied()
    }

    /// Consumes the next term. Only the form of an exact term is a tuple.
    fn normal_form(&self, input: &mut Input<'_>, depth: usize) -> Option<Term> {
        let reading = self.reading(input);
        let head = input.peek().ok()?;
        Some(match (reading, head) {
            (Some(Reading::Absent), _) => input.skip().ok().map(|()| Term::atom("nil"))?,
            (Some(Reading::Exact), _) => Term::tuple([input.read_term().ok()?]),
            (Some(Reading::Text), _) => plain::<String>(input)?.into(),
            (Some(Reading::Char), _) => plain::<char>(input)?.to_string().into(),
            (Some(Reading::Bytes), _) => plain::<Binary>(input)?.into(),
            (Some(Reading::Float(f32::MANTISSA_DIGITS)), _) => {
                f64::from(plain::<f32>(input)?).into()
            }
            (Some(Reading::Float(_)), _) => plain::<f64>(input)?.into(),
            (Some(Reading::Sequence), Head::Binary(_)) => {
                let bytes = plain::<Vec<u8>>(input)?.into_iter();
                Term::List(bytes.map(|byte| Term::Integer(byte.into())).collect())
            }
            (Some(Reading::Sequence), _) => Term::List(plain(input)?),
            _ if depth == DEPTH_MAX => input.read_term().ok()?,
            (_, Head::Atom(name)) if !matches!(&*name, "nil" | "true" | "false") => {
                input.skip().ok().map(|()| Term::binary(&*name))?
            }
            (_, Head::Map(len)) => {
                input.head().ok()?;
                let elements = self.elements(input, Source::new(2 * len, Kind::Tuple), depth)?;
                map(elements.chunks_exact(2))
            }
            (_, Head::Tuple(len)) => {
                input.head().ok()?;
                Term::List(self.elements(input, Source::new(len, Kind::Tuple), depth)?)
            }
            (_, Head::List(len)) => {
                input.head().ok()?;
                let elements = self.elements(input, Source::new(len, Kind::List), depth)?;
                match reading {
                    // The first of duplicate keys wins.
                    Some(Reading::Pairs) => map(elements
                        .iter()
                        .rev()
                        .map(|pair| pair.as_list().unwrap_or(std::slice::from_ref(pair)))),
                    _ => Term::List(elements),
                }
            }
            (Some(Reading::Pairs), Head::Nil) => input.skip().ok().map(|()| map([]))?,
            _ => input.read_term().ok()?,
        })
    }

    fn elements<'de>(
        &self,
        input: &mut Input<'de>,
        mut source: Source<'de>,
        depth: usize,
    ) -> Option<Vec<Term>> {
        let mut elements = Vec::new();
        while let Some(item) = source.next(input).ok()? {
            elements.push(match item {
                Item::Byte(byte) => Term::Integer(byte.into()),
                Item::Term => self.normal_form(input, depth + 1)?,
            });
        }
        Some(elements)
    }
}

/// Consumes the next term as a plain field.
fn plain<'de, T: Deserialize<'de>>(input: &mut Input<'de>) -> Option<T> {
    let position = input.position();
    input.skip().ok()?;
    T::deserialize(&mut Deserializer::with(input.at(position))).ok()
}

/// The normal form of pairs and flags. An absent field is the same as a missing one.
fn map<'a>(pairs: impl IntoIterator<Item = &'a [Term]>) -> Term {
    let pairs = pairs.into_iter().filter_map(|pair| match pair {
        [flag] => Some((flag.clone(), true.into())),
        [key, value] if !value.is_atom("nil") => Some((key.clone(), value.clone())),
        _ => None,
    });
    Term::Map(pairs.collect())
}

/// Whether the keys consist of the same types in the same places, and hold no map. Such keys only
/// collide through a noted conversion.
pub(super) fn are_uniform<'de>(
    input: &Input<'de>,
    mut keys: impl Iterator<Item = Position<'de>>,
) -> bool {
    let first = keys.next().and_then(|key| types(input.at(key)));
    keys.all(|key| first.is_some() && types(input.at(key)) == first)
}

/// A digest of the types in the next term, unless one is a map.
fn types(mut input: Input<'_>) -> Option<u64> {
    let (mut digest, mut left) = (Digest::default(), 1_usize);
    while left > 0 {
        let head = input.head().ok()?;
        discriminant(&head).hash(&mut digest);
        let parts = match head {
            Head::Map(_) => return None,
            Head::List(len) => len + 1,
            Head::Tuple(len) => len,
            Head::Other(_) => input.skip().ok().map(|()| 0)?,
            _ => 0,
        };
        left = (left - 1).saturating_add(parts);
    }
    Some(digest.finish())
}
