//! Sequence access for the deserializer.

use std::slice;

use serde::de::{self, Deserialize, DeserializeSeed, Visitor};
use serde::forward_to_deserialize_any;

use super::buffer::budget;
use super::deserializer::{Deserializer, unexpected};
use super::embedded::{ATOM, TERM};
use super::gleam::GLEAM;
use super::input::Input;
use super::{Error, passthrough};
use crate::Term;
use crate::decode::Head;

/// The key that holds an Elixir struct's module.
pub(super) const STRUCT: &str = "__struct__";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Tuple,
    /// A list: a tail follows the elements.
    List,
    Map,
    /// A map's keys as a sequence. The values are skipped.
    Keys,
}

/// The rest of a container.
pub(super) struct Source<'de> {
    pub(super) kind: Kind,
    pub(super) remaining: usize,
    /// The elements of a string.
    bytes: &'de [u8],
    /// Whether the value of a key is next.
    at_value: bool,
}

pub(super) enum Item {
    /// A byte of a string.
    Byte(u8),
    /// A term that must be read from the input.
    Term,
}

impl<'de> Source<'de> {
    #[inline]
    pub(super) fn new(remaining: usize, kind: Kind) -> Self {
        Self {
            kind,
            remaining,
            bytes: &[],
            at_value: false,
        }
    }

    pub(super) fn string(bytes: &'de [u8]) -> Self {
        Self {
            bytes,
            ..Self::new(0, Kind::Tuple)
        }
    }

    /// Number of elements that are known to be left.
    pub(super) fn len(&self) -> usize {
        self.remaining + self.bytes.len()
    }

    #[inline]
    pub(super) fn next(&mut self, input: &mut Input<'de>) -> Result<Option<Item>, Error> {
        match (self.kind, self.remaining) {
            (Kind::Keys, _) => self.advance(input),
            (_, 1..) => {
                self.remaining -= 1;
                Ok(Some(Item::Term))
            }
            (Kind::List, 0) if input.nil().is_some() => {
                self.kind = Kind::Tuple;
                Ok(None)
            }
            (Kind::Map | Kind::Tuple, 0) if self.bytes.is_empty() => Ok(None),
            _ => self.advance(input),
        }
    }

    fn advance(&mut self, input: &mut Input<'de>) -> Result<Option<Item>, Error> {
        loop {
            if let Some((byte, rest)) = self.bytes.split_first() {
                self.bytes = rest;
                return Ok(Some(Item::Byte(*byte)));
            }
            if self.at_value {
                self.at_value = false;
                input.skip()?;
            }
            if self.remaining > 0 {
                self.remaining -= 1;
                self.at_value = self.kind == Kind::Keys;
                return Ok(Some(Item::Term));
            }
            if self.kind != Kind::List {
                return Ok(None);
            }
            let tail = input.checkpoint();
            match input.head()? {
                Head::Nil => self.kind = Kind::Tuple,
                Head::List(len) => self.remaining = len,
                Head::String(bytes) => {
                    self.bytes = bytes;
                    self.kind = Kind::Tuple;
                }
                _ => {
                    // The visitor may ignore the error, and must then find the list at its end.
                    input.rewind(tail);
                    input.skip()?;
                    self.kind = Kind::Tuple;
                    return Err(Error::shape(
                        "expected a proper list, found an improper one",
                    ));
                }
            }
        }
    }
}

pub(super) struct Elements<'s, 'de> {
    pub(super) deserializer: &'s mut Deserializer<'de>,
    pub(super) source: &'s mut Source<'de>,
    pub(super) index: usize,
}

impl<'de> Elements<'_, 'de> {
    #[inline]
    fn next<T>(
        &mut self,
        read: impl FnOnce(Item, &mut Deserializer<'de>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let Some(item) = self.source.next(&mut self.deserializer.input)? else {
            return Ok(None);
        };
        let index = self.index;
        self.index += 1;
        read(item, self.deserializer)
            .map(Some)
            .map_err(|error| error.in_element(index))
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next(|item, deserializer| match item {
            Item::Byte(byte) => seed.deserialize(Byte(byte)),
            Item::Term => deserializer.consume(|this| seed.deserialize(this)),
        })
    }

    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>, Error> {
        self.next(|item, deserializer| match item {
            Item::Byte(byte) => Byte(byte).value(),
            Item::Term => deserializer.value(),
        })
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.source.len())
    }
}

/// The elements of a string or binary. A dedicated fast path, because there may be millions.
pub(super) struct Bytes<'s, 'de> {
    pub(super) all: &'de [u8],
    pub(super) remaining: &'s mut slice::Iter<'de, u8>,
    /// Whether the bytes are an Erlang list, whose elements any integer type may read.
    pub(super) is_list: bool,
}

impl<'de> de::SeqAccess<'de> for Bytes<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(byte) = self.remaining.next() else {
            // An empty binary has no element to reveal whether the target is a byte list, so try a
            // dummy one.
            if self.all.is_empty()
                && !self.is_list
                && let Err(error) = seed.deserialize(Octet(0))
                && error == Octet::refused()
            {
                return Err(error);
            }
            return Ok(None);
        };
        if !self.is_list {
            return seed.deserialize(Octet(*byte)).map(Some);
        }
        match seed.deserialize(Byte(*byte)) {
            Ok(value) => Ok(Some(value)),
            Err(error) => Err(error.in_element(self.all.len() - self.remaining.len() - 1)),
        }
    }

    #[inline]
    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>, Error> {
        if !self.is_list {
            return self.next_element_seed(std::marker::PhantomData);
        }
        let Some(byte) = self.remaining.next() else {
            return Ok(None);
        };
        let index = self.all.len() - self.remaining.len() - 1;
        Byte(*byte)
            .value()
            .map(Some)
            .map_err(|error| error.in_element(index))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining.len())
    }
}

/// An element of a string: an integer that has no encoding of its own.
struct Byte(u8);

impl Byte {
    #[inline]
    fn value<'de, T: Deserialize<'de>>(self) -> Result<T, Error> {
        let byte = self.0;
        T::deserialize(self).or_else(|_| {
            // The type may use serde's buffer, or read integers in a way of its own.
            let mut deserializer = Deserializer::with(Input::byte(byte));
            let _scope = budget::Scope::enter();
            deserializer.allow_passes();
            deserializer.value()
        })
    }
}

impl<'de> de::Deserializer<'de> for Byte {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // Serde's buffer would take a `u8` for the index of a variant.
        visitor.visit_u32(self.0.into())
    }

    #[inline]
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(self.0)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        Err(unexpected(&Head::Integer(self.0.into()), &visitor))
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_char(char::from(self.0))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match name {
            TERM => {
                passthrough::stash(Term::Integer(self.0.into()));
                visitor.visit_none()
            }
            ATOM | GLEAM => Err(unexpected(&Head::Integer(self.0.into()), &visitor)),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u16 u32 u64 u128 f32 f64 str string bytes byte_buf unit unit_struct
        seq tuple tuple_struct map struct enum ignored_any
    }
}

/// An element of a binary. Only byte lists accept a binary, because other lists would misread a
/// string as character codes.
struct Octet(u8);

impl Octet {
    /// The error for any element type other than a byte.
    fn refused() -> Error {
        Error::shape("expected a list, found a string")
    }
}

impl<'de> de::Deserializer<'de> for Octet {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Self::refused())
    }

    #[inline]
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(self.0)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match name {
            TERM | ATOM => self.deserialize_any(visitor),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        seq tuple tuple_struct map struct enum identifier
    }
}
