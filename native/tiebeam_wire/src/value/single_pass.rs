//! Streams JSON-like data into serde's buffer, as `serde_json` does: maps, lists, text, numbers,
//! booleans and `nil`. Any other atom enters as its name.
//!
//! The pass notes the terms that may mean more to a type than they do in JSON, for the
//! [buffer](super::buffer) to review. It stops at a term that JSON lacks, such as a tuple.

use std::borrow::Cow;

use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::buffer::{FIELDS_MAX, budget, marker, trace};
use super::containers::{Item, Kind, STRUCT, Source};
use super::input::{Input, Position};
use super::{DEPTH_MAX, Error, number, rules};
use crate::decode::Head;

/// What a single pass has met.
#[derive(Debug, Default)]
pub(super) struct Notes<'de> {
    pub(super) terms: Vec<Note<'de>>,
    /// Whether it has met a term that JSON lacks.
    pub(super) needs_search: bool,
    /// Whether it has met the module of an Elixir struct.
    pub(super) has_module: bool,
    /// The address of a term to replace with a marker. The lists after it are cut short.
    pub(super) probe: Option<usize>,
    has_probed: bool,
    /// Whether [Gleam's conventions](super::gleam) apply.
    pub(super) is_gleam: bool,
    /// Number of terms that have not been charged to the budget.
    unpaid: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Note<'de> {
    pub(super) position: Position<'de>,
    /// The key of the innermost field around the term.
    pub(super) field: Option<Position<'de>>,
    /// Number of containers between that field and the term.
    pub(super) nesting: u8,
    pub(super) depth: u8,
    pub(super) suspect: Suspect,
}

/// Why a type may read a term differently as a plain field.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(super) enum Suspect {
    /// It may be a sequence of bytes, an address or a UUID.
    Binary,
    /// It may be a charlist, iodata, or an empty proplist.
    List,
    /// A list that starts with an atom may be a proplist.
    Flags,
    /// It is not bytes, and an `Atom` has the first claim to it.
    Atom,
    /// Some types read `null` by name.
    Null,
    /// An enum may have a variant called `undefined`.
    Undefined,
    /// A float may not hold it.
    Number,
    /// An Elixir struct may be a foreign one, a date or a set.
    Struct,
    /// The atoms and strings among the keys of a map may collide.
    Keys,
}

/// The next term of the input, on its way into serde's buffer.
pub(super) struct Next<'s, 'de> {
    input: &'s mut Input<'de>,
    notes: &'s mut Notes<'de>,
    field: Option<Position<'de>>,
    nesting: u8,
    depth: usize,
    /// The keys so far of the enclosing map, if the term is one of them.
    keys: Option<&'s mut Keys>,
}

/// The kinds of keys in a map.
#[derive(Default)]
struct Keys {
    has_atom: bool,
    has_string: bool,
    has_module: bool,
    /// Whether the last key was `__struct__`.
    is_module: bool,
}

impl<'de> Notes<'de> {
    /// Buffers the next term, which is a key, or the value of `field`, or neither.
    pub(super) fn read<V: Visitor<'de>>(
        &mut self,
        input: &mut Input<'de>,
        field: Option<Position<'de>>,
        is_key: bool,
        depth: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (mut keys, noted) = (Keys::default(), self.terms.len());
        let next = Next {
            input,
            notes: self,
            field,
            nesting: 0,
            depth,
            keys: is_key.then_some(&mut keys),
        };
        let value = de::Deserializer::deserialize_any(next, visitor);
        if self.is_atom(noted, 0) && field.and_then(|it| input.name_at(it)) == Some(STRUCT.into()) {
            self.has_module = true;
            self.terms.pop();
        }
        budget::charge(std::mem::take(&mut self.unpaid));
        value
    }

    fn is_atom(&self, index: usize, nesting: u8) -> bool {
        let note = self.terms.get(index);
        note.is_some_and(|note| note.suspect == Suspect::Atom && note.nesting == nesting)
    }

    #[cold]
    fn stop(&mut self) -> Error {
        self.needs_search = true;
        Error::shape("the term needs further passes")
    }
}

impl<'de> Next<'_, 'de> {
    #[inline]
    fn note(&mut self, position: Position<'de>, suspect: Suspect) {
        self.notes.terms.push(Note {
            position,
            field: self.field,
            nesting: self.nesting,
            depth: self.depth as u8,
            suspect,
        });
    }

    /// The next term inside this one.
    #[inline]
    fn part(&mut self) -> Next<'_, 'de> {
        Next {
            input: self.input,
            notes: self.notes,
            field: self.field,
            nesting: self.nesting + 1,
            depth: self.depth + 1,
            keys: None,
        }
    }

    fn atom<V: Visitor<'de>>(
        mut self,
        position: Position<'de>,
        name: Cow<'de, str>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match (&*name, &mut self.keys) {
            ("true" | "false" | "nil", Some(_)) => {
                return Err(self.notes.stop());
            }
            (name, Some(keys)) => (keys.has_atom, keys.is_module) = (true, name == STRUCT),
            ("true", _) => return visitor.visit_bool(true),
            ("false", _) => return visitor.visit_bool(false),
            ("nil", _) => return visitor.visit_unit(),
            (absent @ ("undefined" | "null" | "none"), _)
                if absent != "none" || self.notes.is_gleam =>
            {
                if absent == "null" {
                    self.note(position, Suspect::Null);
                } else if absent == "undefined" && rules::reads_undefined_by_name() {
                    self.note(position, Suspect::Undefined);
                }
                trace::with(|trace| trace.add_absent(absent));
                return visitor.visit_none();
            }
            _ => self.note(position, Suspect::Atom),
        }
        match name {
            Cow::Borrowed(name) if trace::lend_atom(name) => visitor.visit_borrowed_str(name),
            name => visitor.visit_string(name.into_owned()),
        }
    }

    fn list<V: Visitor<'de>>(
        mut self,
        position: Position<'de>,
        source: Source<'de>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let index = self.notes.terms.len();
        self.note(position, Suspect::List);
        let list = &mut self;
        let value = visitor.visit_seq(Elements { list, source });
        if self.notes.is_atom(index + 1, self.nesting + 1) {
            self.notes.terms[index].suspect = Suspect::Flags;
        }
        value
    }

    fn map<V: Visitor<'de>>(
        mut self,
        position: Position<'de>,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut pairs = Pairs {
            map: &mut self,
            remaining: len,
            has_fields: len <= FIELDS_MAX,
            key: position,
            keys: Keys::default(),
        };
        let value = visitor.visit_map(&mut pairs);
        let keys = pairs.keys;
        if keys.has_module {
            self.notes.has_module = true;
            self.note(position, Suspect::Struct);
        }
        if keys.has_atom && keys.has_string {
            self.note(position, Suspect::Keys);
        }
        value
    }
}

impl<'de> de::Deserializer<'de> for Next<'_, 'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let position = self.input.position();
        self.notes.unpaid += 1;
        if self.notes.probe == Some(position.address()) {
            self.notes.has_probed = true;
            self.input.skip()?;
            return marker().deserialize_any(visitor);
        }
        if self.depth >= DEPTH_MAX && is_container(&self.input.peek()?) {
            // The marker shows whether a type reads this deep. Only a search passes on a `Term`.
            self.notes.needs_search = true;
            self.input.skip()?;
            return marker().deserialize_any(visitor);
        }
        let head = self.input.head()?;
        if number::is_extreme(&head) {
            self.note(position, Suspect::Number);
        }
        match head {
            Head::Integer(integer) => number::visit_buffered(integer, visitor),
            Head::Big(integer) => match u64::try_from(integer) {
                Ok(integer) => visitor.visit_u64(integer),
                Err(_) => Err(self.notes.stop()),
            },
            Head::Float(float) => visitor.visit_f64(float),
            Head::Atom(name) => self.atom(position, name, visitor),
            Head::Binary(bytes) => {
                match &mut self.keys {
                    Some(keys) => keys.has_string = true,
                    None => self.note(position, Suspect::Binary),
                }
                match std::str::from_utf8(bytes) {
                    Ok(text) => visitor.visit_borrowed_str(text),
                    Err(_) => visitor.visit_borrowed_bytes(bytes),
                }
            }
            _ if self.keys.is_some() => Err(self.notes.stop()),
            Head::Nil => self.list(position, Source::string(&[]), visitor),
            Head::String(bytes) => self.list(position, Source::string(bytes), visitor),
            Head::List(len) => self.list(position, Source::new(len, Kind::List), visitor),
            Head::Map(len) => self.map(position, len, visitor),
            Head::Tuple(_) | Head::Other(_) => Err(self.notes.stop()),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier
        ignored_any
    }
}

fn is_container(head: &Head<'_>) -> bool {
    use Head::*;
    matches!(head, Nil | String(_) | List(_) | Tuple(_) | Map(_))
}

struct Elements<'a, 's, 'de> {
    list: &'a mut Next<'s, 'de>,
    source: Source<'de>,
}

impl<'de> de::SeqAccess<'de> for Elements<'_, '_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        loop {
            let item = self.source.next(self.list.input);
            let value = match item.map_err(|_| self.list.notes.stop())? {
                None => return Ok(None),
                Some(item) if self.list.notes.has_probed => {
                    if let Item::Term = item {
                        self.list.input.skip()?;
                    }
                    continue;
                }
                Some(Item::Byte(byte)) => seed.deserialize(u32::from(byte).into_deserializer()),
                Some(Item::Term) => seed.deserialize(self.list.part()),
            };
            return value.map(Some);
        }
    }

    fn size_hint(&self) -> Option<usize> {
        (!self.list.notes.has_probed).then(|| self.source.len())
    }
}

struct Pairs<'a, 's, 'de> {
    map: &'a mut Next<'s, 'de>,
    remaining: usize,
    /// Whether the keys are few enough to name fields.
    has_fields: bool,
    key: Position<'de>,
    keys: Keys,
}

impl<'de> de::MapAccess<'de> for Pairs<'_, '_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        self.key = self.map.input.position();
        let mut key = self.map.part();
        key.keys = Some(&mut self.keys);
        seed.deserialize(key).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let noted = self.map.notes.terms.len();
        let mut next = self.map.part();
        if self.has_fields {
            (next.field, next.nesting) = (Some(self.key), 0);
        }
        let value = seed.deserialize(next);
        if std::mem::take(&mut self.keys.is_module) {
            // The module is reviewed with its struct.
            self.keys.has_module = true;
            self.map.notes.terms.truncate(noted);
        }
        value
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}
