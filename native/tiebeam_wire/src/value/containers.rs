//! Sequence and map access for the deserializer.

use std::borrow::Cow;
use std::collections::HashSet;
use std::slice;

use serde::de::{self, DeserializeSeed, Visitor};
use serde::forward_to_deserialize_any;

use super::deserializer::{Deserializer, Location, unexpected};
use super::embedded::{ATOM, TERM};
use super::input::{Input, Position};
use super::{Error, passthrough};
use crate::Term;
use crate::decode::{Decoder, Head, Limits};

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
    kind: Kind,
    remaining: usize,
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

    pub(super) fn next(&mut self, input: &mut Input<'de>) -> Result<Option<Item>, Error> {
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
            match input.head()? {
                Head::Nil => self.kind = Kind::Tuple,
                Head::List(len) => self.remaining = len,
                Head::String(bytes) => {
                    self.bytes = bytes;
                    self.kind = Kind::Tuple;
                }
                _ => {
                    // A `Term` can be an improper list, so another pass may succeed.
                    passthrough::mark_ambiguous();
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

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let value = match self.source.next(&mut self.deserializer.input)? {
            None => return Ok(None),
            Some(Item::Byte(byte)) => seed.deserialize(Byte(byte)),
            Some(Item::Term) => {
                let outer = self.deserializer.at.element;
                if self.source.kind == Kind::Tuple {
                    self.deserializer.at.element = self.index;
                }
                let value = seed.deserialize(&mut *self.deserializer);
                self.deserializer.at.element = outer;
                value
            }
        };
        let index = self.index;
        self.index += 1;
        value.map(Some).map_err(|error| error.in_element(index))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.source.remaining + self.source.bytes.len())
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

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining.len())
    }
}

/// The Rust type that reads a map.
#[derive(Clone, Copy)]
pub(super) enum Target {
    Struct {
        name: &'static str,
        /// Whether the struct has a field for `__struct__`.
        declares_name: bool,
    },
    /// A map, a buffer, or a struct with a flattened field. `position` is for [`super::probe`].
    Unnamed { position: usize },
}

/// The pairs of a map, or of a list.
pub(super) struct Pairs<'s, 'de> {
    deserializer: &'s mut Deserializer<'de>,
    source: Source<'de>,
    target: Target,
    key: Position<'de>,
    /// Atom keys seen so far, if the pairs come from a list.
    seen: HashSet<Cow<'de, str>>,
    /// Whether the key is a bare atom, which in a proplist is short for `{Key, true}`.
    is_flag: bool,
}

impl<'s, 'de> Pairs<'s, 'de> {
    pub(super) fn new(
        deserializer: &'s mut Deserializer<'de>,
        source: Source<'de>,
        target: Target,
    ) -> Self {
        Self {
            deserializer,
            source,
            target,
            key: Position::Start,
            seen: HashSet::new(),
            is_flag: false,
        }
    }

    /// Checks `__struct__` if that is the next key, and skips it unless the struct declares it.
    fn skip_struct(&mut self) -> Result<bool, Error> {
        let Target::Struct {
            name,
            declares_name,
        } = self.target
        else {
            return Ok(false);
        };
        let input = &mut self.deserializer.input;
        if !matches!(input.peek()?, Head::Atom(key) if key == STRUCT) {
            return Ok(false);
        }
        let start = declares_name.then(|| input.clone());
        input.skip()?;
        match input.peek()? {
            Head::Atom(found) if found == name => {}
            _ if !name.starts_with("Elixir.") => {}
            head => return Err(unexpected(&head, &&*format!("the atom {name}")).in_key(STRUCT)),
        }
        match start {
            Some(start) => *input = start,
            None => input.skip()?,
        }
        Ok(!declares_name)
    }

    /// Skips the next pair if it is a `nil` that stands for an absent field.
    fn skip_absent(&mut self) -> Result<bool, Error> {
        let (Target::Struct { name, .. }, [_, ..]) = (self.target, &*self.deserializer.fallbacks)
        else {
            return Ok(false);
        };
        let field = (name, self.deserializer.key_at(self.key));
        if !self.deserializer.fallbacks.contains(&field) {
            return Ok(false);
        }
        let mut lookahead = self.deserializer.input.clone();
        lookahead.skip()?;
        let is_nil = matches!(lookahead.head()?, Head::Atom(value) if value == "nil");
        if is_nil {
            self.deserializer.input = lookahead;
        }
        Ok(is_nil)
    }

    /// Skips a pair with a duplicate key. The first one wins, as in `Keyword.get/2`.
    fn skip_repeated(&mut self) -> Result<bool, Error> {
        let is_repeated = match self.deserializer.input.peek()? {
            Head::Atom(key) => !self.seen.insert(key),
            _ => false,
        };
        if is_repeated {
            self.deserializer.input.skip()?;
            if !self.is_flag {
                self.deserializer.input.skip()?;
            }
        }
        Ok(is_repeated)
    }
}

impl<'de> de::MapAccess<'de> for Pairs<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        loop {
            match self.source.next(&mut self.deserializer.input)? {
                None => return Ok(None),
                Some(Item::Term) => {}
                Some(Item::Byte(_)) => return Err(Error::shape(PAIR)),
            }
            if self.source.kind != Kind::Map {
                self.is_flag = matches!(self.deserializer.input.peek()?, Head::Atom(_));
                if !self.is_flag && !matches!(self.deserializer.input.head()?, Head::Tuple(2)) {
                    return Err(Error::shape(PAIR));
                }
                if self.skip_repeated()? {
                    continue;
                }
            }
            self.key = self.deserializer.input.position();
            if self.is_flag || (!self.skip_struct()? && !self.skip_absent()?) {
                break;
            }
        }
        self.deserializer.is_atom_key = matches!(self.target, Target::Unnamed { .. })
            && matches!(self.deserializer.input.peek()?, Head::Atom(_));
        let key = seed.deserialize(&mut *self.deserializer);
        self.deserializer.is_atom_key = false;
        key.map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        if self.is_flag {
            let mut flag = Deserializer::new(Decoder::from_slice(TRUE, &Limits::DEFAULT));
            let value = seed.deserialize(&mut flag);
            return value.map_err(|error| error.in_key(self.deserializer.key_at(self.key)));
        }
        let outer = self.deserializer.at;
        let position = match self.target {
            Target::Unnamed { position } => position,
            Target::Struct { .. } => 0,
        };
        self.deserializer.at = Location {
            key: self.key,
            map: (position, outer.key),
            ..outer
        };
        let position = self.deserializer.input.position();
        let value = seed.deserialize(&mut *self.deserializer);
        self.deserializer.at = outer;
        value.map_err(|error| {
            let key = self.deserializer.key_at(self.key);
            let value = self.deserializer.input.head_at(position);
            match (self.target, value) {
                (
                    Target::Struct {
                        name,
                        declares_name,
                    },
                    Some(Head::Atom(value)),
                ) if value == "nil" && (declares_name || name.starts_with("Elixir.")) => {
                    error.with_fallback((name, key.clone())).in_key(key)
                }
                _ => error.in_key(key),
            }
        })
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.source.remaining)
    }
}

/// The encoded atom `true`.
const TRUE: &[u8] = b"\x77\x04true";

const PAIR: &str = "expected a map or a list of pairs, found another element in the list";

/// An element of a string: an integer that has no encoding of its own.
pub(super) struct Byte(pub(super) u8);

impl<'de> de::Deserializer<'de> for Byte {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(self.0)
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
            ATOM => Err(unexpected(&Head::Integer(self.0.into()), &visitor)),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 str string bytes byte_buf unit unit_struct
        seq tuple tuple_struct map struct enum identifier ignored_any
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
