//! Values as serde's buffer holds them, and the way back from there to a [`Term`].

use std::borrow::Cow;
use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{
    self, Deserialize, Deserializer, IntoDeserializer, MapAccess, SeqAccess, Unexpected, Visitor,
};
use serde::forward_to_deserialize_any;

use super::node::digest;
use super::trace::{self, Event};
use crate::value::passthrough::UNBUFFERED;
use crate::value::{Error, number};
use crate::{Atom, Term};

/// A type of this crate that reads the original term, whatever its form.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::value) enum Whole {
    Term,
    Atom,
    Binary,
}

impl Whole {
    /// What the type expects, in errors and events.
    pub(super) fn expected(self) -> &'static str {
        match self {
            Self::Term => "a term",
            Self::Atom => "an Erlang atom",
            Self::Binary => "an Erlang binary",
        }
    }
}

/// The number of the marker that probes use.
pub(super) const PROBE: usize = 0;

/// The highest number of a marker that is not sealed. Later markers share it.
pub(super) const MARKER_MAX: usize = 0xF_FFFF;

/// A bytes marker is a slice of this array, whose offset and length encode its number. Input cannot
/// imitate it, and it is not UTF-8.
static MARKERS: [u8; 2 * RADIX + MARKER_LEN] = [0xFF; 2 * RADIX + MARKER_LEN];
pub(super) const RADIX: usize = 8192;
/// The minimum length of a bytes marker, which is longer than a UUID.
const MARKER_LEN: usize = 17;
/// The first character marker. All code points from here on are valid.
const FIRST_CHAR: u32 = 0x1_0000;

/// Number of newtypes around a sealed marker. A type would need as many to look inside.
const SEALS: usize = 4;

/// No value is rejected by every type, but between them these two are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Marker {
    Bytes,
    Char,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Content<'de> {
    None,
    Unit,
    Bool(bool),
    /// An `i64` or a `u64`.
    Integer(i128),
    /// The bits of a float.
    Float(u64),
    /// An atom, or text that was converted from another term.
    Name(Cow<'de, str>),
    /// A binary that is UTF-8.
    Text(&'de str),
    Bytes(Cow<'de, [u8]>),
    Seq(Vec<Self>),
    Map(Vec<(Self, Self)>),
    Marker(Marker, usize),
    Newtype(Box<Self>),
}

fn character(marker: usize) -> char {
    char::from_u32(FIRST_CHAR + marker as u32).unwrap_or(char::MAX)
}

/// Returns the number of the marker that a type rejected, if it was one.
pub(super) fn marker_of(found: Unexpected<'_>) -> Option<usize> {
    match found {
        Unexpected::Char(marker) => Some(u32::from(marker).checked_sub(FIRST_CHAR)? as usize),
        Unexpected::Bytes(bytes) if MARKERS.as_ptr_range().contains(&bytes.as_ptr()) => {
            let offset = bytes.as_ptr().addr() - MARKERS.as_ptr().addr();
            Some(offset * RADIX + bytes.len().checked_sub(MARKER_LEN)?)
        }
        _ => None,
    }
}

/// The sealed marker of a probe, which every type rejects with what it expects.
pub(in crate::value) fn marker<'de>() -> impl Deserializer<'de, Error = Error> {
    Content::sealed(PROBE)
}

impl<'de> Content<'de> {
    /// A marker that only a [`Term`] can read.
    pub(super) fn sealed(number: usize) -> Self {
        Self::Marker(Marker::Bytes, number).seal()
    }

    pub(super) fn seal(self) -> Self {
        (0..SEALS).fold(self, |inner, _| Self::Newtype(Box::new(inner)))
    }

    /// Returns the term that this was buffered for, or the error to raise.
    fn into_term<E: de::Error>(self, reader: Whole) -> Result<Term, E> {
        let expected = reader.expected();
        let original = trace::with(|trace| {
            let digest = (!trace.originals.is_empty()).then(|| digest(&self))?;
            let original = trace.originals.get(&digest)?.clone();
            trace.read_as_terms.push(digest);
            Some(original)
        });
        if let Some(original) = original.flatten() {
            return original.as_deref().cloned().ok_or_else(lost);
        }
        Ok(match self {
            Self::None => match trace::absent_atom() {
                Some(atom) => Term::atom(atom),
                None => return Err(E::invalid_type(Unexpected::Option, &expected)),
            },
            Self::Unit => Term::atom("nil"),
            Self::Bool(value) => value.into(),
            Self::Integer(value) => i64::try_from(value).map_or((value as u64).into(), Term::from),
            Self::Float(bits) => f64::from_bits(bits).into(),
            Self::Name(text) => Atom::new(&text).map_err(E::custom)?.into(),
            Self::Text(text) => Term::binary(text),
            Self::Bytes(bytes) => Term::binary(bytes),
            Self::Seq(list) if trace::with(|trace| trace.is_single) == Some(true) => {
                let elements = list.into_iter().map(|it| it.into_term(reader));
                Term::List(elements.collect::<Result<_, E>>()?)
            }
            Self::Seq(_) => return Err(lost()),
            // Serde builds maps of its own, from the fields that are left.
            Self::Map(pairs) => {
                let pair = |(key, value): (Self, Self)| {
                    Ok((key.into_term(reader)?, value.into_term(reader)?))
                };
                Term::Map(pairs.into_iter().map(pair).collect::<Result<_, E>>()?)
            }
            Self::Newtype(inner) => return inner.into_term(reader),
            Self::Marker(_, number) => {
                return Err(E::invalid_type(
                    Unexpected::Char(character(number)),
                    &expected,
                ));
            }
        })
    }
}

fn lost<E: de::Error>() -> E {
    let error = E::custom(
        "cannot read a Term behind serde's flatten, tag or untagged; use from_bytes or from_term",
    );
    trace::with(|trace| trace.events.last_mut().map(|event| *event = Event::Lost));
    error
}

/// Reads a term from serde's buffer.
pub(in crate::value) fn read_term<'de, D: Deserializer<'de>>(
    buffer: D,
    reader: Whole,
) -> Result<Term, D::Error> {
    let content = Content::deserialize(buffer)?;
    // A list has this form for a reader that needs no conversion.
    if let (Content::Seq(_), Whole::Binary) = (&content, reader) {
        return Err(de::Error::invalid_type(Unexpected::Seq, &reader.expected()));
    }
    trace::with(|trace| trace.rejections.has_fallen_through |= reader == Whole::Term);
    let term = content.into_term(reader)?;
    UNBUFFERED.set(UNBUFFERED.get().wrapping_add(1));
    Ok(term)
}

impl<'de> Deserializer<'de> for Content<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::None => visitor.visit_none(),
            Self::Unit => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::Integer(value) => match i64::try_from(value) {
                Ok(value) => number::visit_buffered(value, visitor),
                Err(_) => visitor.visit_u64(value as u64),
            },
            Self::Float(bits) => visitor.visit_f64(f64::from_bits(bits)),
            Self::Name(Cow::Borrowed(text)) if trace::lend_atom(text) => {
                visitor.visit_borrowed_str(text)
            }
            Self::Name(text) => visitor.visit_string(text.into_owned()),
            Self::Text(text) => visitor.visit_borrowed_str(text),
            Self::Bytes(Cow::Borrowed(bytes)) => visitor.visit_borrowed_bytes(bytes),
            Self::Bytes(Cow::Owned(bytes)) => visitor.visit_byte_buf(bytes),
            Self::Seq(elements) => visitor.visit_seq(SeqDeserializer::new(elements.into_iter())),
            Self::Map(pairs) => visitor.visit_map(MapDeserializer::new(pairs.into_iter())),
            Self::Marker(Marker::Bytes, number) => {
                let marker = &MARKERS[number / RADIX..][..MARKER_LEN + number % RADIX];
                visitor.visit_borrowed_bytes(marker)
            }
            Self::Marker(Marker::Char, number) => visitor.visit_char(character(number)),
            Self::Newtype(inner) => visitor.visit_newtype_struct(*inner),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier
        ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Error> for Content<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserialize<'de> for Content<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ContentVisitor)
    }
}

struct ContentVisitor;

/// Defines the methods of a visitor that cannot fail.
macro_rules! visit {
    ($($method:ident($($value:ident: $type:ty)?) => $content:expr;)*) => {
        $(fn $method<E>(self $(, $value: $type)?) -> Result<Self::Value, E> { Ok($content) })*
    };
}

impl<'de> Visitor<'de> for ContentVisitor {
    type Value = Content<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Whole::Term.expected())
    }

    visit! {
        visit_none() => Content::None;
        visit_unit() => Content::Unit;
        visit_bool(value: bool) => Content::Bool(value);
        visit_u64(value: u64) => Content::Integer(value.into());
        visit_i64(value: i64) => Content::Integer(value.into());
        visit_f64(value: f64) => Content::Float(value.to_bits());
        visit_str(text: &str) => Content::Name(text.to_owned().into());
        visit_bytes(bytes: &[u8]) => Content::Bytes(bytes.to_vec().into());
    }

    fn visit_char<E: de::Error>(self, marker: char) -> Result<Self::Value, E> {
        let number = marker_of(Unexpected::Char(marker)).ok_or_else(lost)?;
        Ok(Content::Marker(Marker::Char, number))
    }

    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Self::Value, E> {
        let is_atom = trace::with(|trace| trace.is_atom(text));
        Ok(match is_atom.ok_or_else(lost)? {
            true => Content::Name(text.into()),
            false => Content::Text(text),
        })
    }

    fn visit_borrowed_bytes<E: de::Error>(self, bytes: &'de [u8]) -> Result<Self::Value, E> {
        Ok(match marker_of(Unexpected::Bytes(bytes)) {
            Some(number) => Content::Marker(Marker::Bytes, number),
            None => Content::Bytes(bytes.into()),
        })
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Self::Value, D::Error> {
        Ok(Content::Newtype(Box::new(Content::deserialize(inner)?)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Self::Value, A::Error> {
        let elements = std::iter::from_fn(|| access.next_element().transpose());
        elements.collect::<Result<_, _>>().map(Content::Seq)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Self::Value, A::Error> {
        let pairs = std::iter::from_fn(|| access.next_entry().transpose());
        pairs.collect::<Result<_, _>>().map(Content::Map)
    }
}
