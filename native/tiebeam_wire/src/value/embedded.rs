//! Serde implementations for terms and their component types.
//!
//! Serde's data model has no atoms, pids or references, so they are represented as newtype structs
//! with reserved names. This crate's serializer and deserializer recognize those names, and other
//! formats see a string or bytes. Serde's intermediate adapters are detected by their error type,
//! which is this crate's. See [`passthrough`].

use std::any::TypeId;
use std::fmt;

use serde::de::{self, Deserialize, Deserializer, SeqAccess, Unexpected, Visitor};
use serde::ser::{self, Serialize, Serializer};

use super::buffer::{self, Whole};
use super::{Error, from_term, passthrough};
use crate::decode::{Decoder, Limits};
use crate::encode::{InlineAtoms, try_write_term};
use crate::{Atom, Binary, Map, Pid, Port, Reference, Term};

/// Reserved newtype name for an encoded term without the version byte.
pub(super) const TERM: &str = "$tiebeam::Term";
/// Reserved newtype name for an atom's text.
pub(super) const ATOM: &str = "$tiebeam::Atom";
/// Reserved newtype name for a binary. Only passed to this crate's deserializer.
pub(super) const BINARY: &str = "$tiebeam::Binary";

/// Whether `E` is this crate's error type, which identifies its serializer, its deserializer and
/// serde's adapters around them.
pub(crate) fn is_ours<E>() -> bool {
    typeid::of::<E>() == TypeId::of::<Error>()
}

/// Encodes a term for a serializer that does not take it from the thread-local slot.
struct Encoded<'a>(&'a Term);

impl Serialize for Encoded<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Clear the slot, since this serializer uses the bytes instead.
        drop(passthrough::taken_over());
        let mut bytes = Vec::new();
        try_write_term(self.0, &mut bytes, &mut InlineAtoms).map_err(ser::Error::custom)?;
        serializer.serialize_bytes(&bytes)
    }
}

impl Serialize for Term {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (is_ours::<S::Error>(), serializer.is_human_readable()) {
            (true, false) => passthrough::stash(self.clone()),
            // Serde flattens or tags only values with fields, so a map is written pair by pair.
            (true, true) => {
                if let Self::Map(map) = self {
                    return serializer.collect_map(map.iter());
                }
            }
            (false, true) => return serializer.collect_str(self),
            (false, false) => {}
        }
        serializer.serialize_newtype_struct(TERM, &Encoded(self))
    }
}

impl<'de> Deserialize<'de> for Term {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !is_ours::<D::Error>() && deserializer.is_human_readable() {
            return deserializer.deserialize_str(TermVisitor);
        }
        deserializer.deserialize_newtype_struct(TERM, TermVisitor)
    }
}

struct TermVisitor;

impl<'de> Visitor<'de> for TermVisitor {
    type Value = Term;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a term")
    }

    /// This crate's deserializer stored the term in the thread-local slot.
    fn visit_none<E: de::Error>(self) -> Result<Term, E> {
        passthrough::taken_over().ok_or_else(|| de::Error::invalid_type(Unexpected::Option, &self))
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Term, E> {
        let limits = Limits::default();
        let mut decoder = Decoder::from_slice(bytes, &limits);
        let term = decoder.term().map_err(E::custom)?;
        decoder.end().map_err(E::custom)?;
        Ok(term)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Term, E> {
        Term::parse(text).map_err(E::custom)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Term, D::Error> {
        if is_ours::<D::Error>() {
            buffer::read_term(inner, Whole::Term)
        } else {
            inner.deserialize_bytes(self)
        }
    }

    /// The content of a bare `ok`.
    fn visit_unit<E: de::Error>(self) -> Result<Term, E> {
        Ok(Term::atom("nil"))
    }
}

/// Reads a term from serde's buffer, and converts it as a plain field.
fn from_buffer<'de, T: de::DeserializeOwned, D: Deserializer<'de>>(
    buffer: D,
    reader: Whole,
) -> Result<T, D::Error> {
    from_term(&buffer::read_term(buffer, reader)?).map_err(de::Error::custom)
}

impl Serialize for Atom {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_struct(ATOM, self.as_str())
    }
}

impl<'de> Deserialize<'de> for Atom {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(ATOM, AtomVisitor)
    }
}

struct AtomVisitor;

impl<'de> Visitor<'de> for AtomVisitor {
    type Value = Atom;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an atom")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Atom, E> {
        Atom::new(text).map_err(E::custom)
    }

    fn visit_unit<E: de::Error>(self) -> Result<Atom, E> {
        self.visit_str("nil")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Atom, D::Error> {
        if is_ours::<D::Error>() {
            from_buffer(inner, Whole::Atom)
        } else {
            inner.deserialize_str(self)
        }
    }
}

impl Serialize for Binary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if is_ours::<S::Error>() && !serializer.is_human_readable() {
            return Term::Binary(self.clone()).serialize(serializer);
        }
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for Binary {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if is_ours::<D::Error>() {
            deserializer.deserialize_newtype_struct(BINARY, BinaryVisitor)
        } else {
            deserializer.deserialize_byte_buf(BinaryVisitor)
        }
    }
}

struct BinaryVisitor;

impl<'de> Visitor<'de> for BinaryVisitor {
    type Value = Binary;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a binary")
    }

    /// This crate's deserializer stored the binary in the thread-local slot.
    fn visit_none<E: de::Error>(self) -> Result<Binary, E> {
        match passthrough::taken_over() {
            Some(Term::Binary(binary)) => Ok(binary),
            _ => Err(de::Error::invalid_type(Unexpected::Option, &self)),
        }
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Binary, E> {
        Ok(Binary::copy(bytes))
    }

    fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<Binary, E> {
        Ok(Binary::from(bytes))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Binary, E> {
        Ok(Binary::from(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Binary, A::Error> {
        let mut bytes = Vec::new();
        while let Some(byte) = elements.next_element()? {
            bytes.push(byte);
        }
        Ok(Binary::from(bytes))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Binary, D::Error> {
        if is_ours::<D::Error>() {
            from_buffer(inner, Whole::Binary)
        } else {
            inner.deserialize_byte_buf(self)
        }
    }
}

/// Implements the serde traits for a type through its `Term` variant.
macro_rules! part {
    ($type:ident, $what:literal) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                Term::$type(self.clone()).serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                match Term::deserialize(deserializer)? {
                    Term::$type(part) => Ok(part),
                    other => Err(de::Error::invalid_type(
                        Unexpected::Other(&other.to_string()),
                        &$what,
                    )),
                }
            }
        }
    };
}

part!(Pid, "a pid");
part!(Port, "a port");
part!(Reference, "a reference");
part!(Map, "a map");
