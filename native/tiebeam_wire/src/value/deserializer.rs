//! The serde deserializer.

use std::borrow::Cow;

use num_bigint::BigInt;
use serde::de::{self, Unexpected, Visitor};

use super::containers::{Bytes, Elements, Item, Kind, Pairs, STRUCT, Source, Target};
use super::embedded::{ATOM, BINARY, TERM};
use super::error::Field;
use super::input::{Input, Position};
use super::iodata::Unit;
use super::passthrough::{self, BORROWING, Bypass, Form};
use super::probe::{self, MARKER, Suspect};
use super::variant::{Address, Variant};
use super::{Error, iodata, number, record_fields, stringify};
use crate::decode::{Decoder, Head};
use crate::error::DecodeErrorKind;

/// Maximum nesting depth, as in other serde formats. Deserialization recurses through the target
/// types' code, whose stack frames are larger than this crate's.
pub const DEPTH_MAX: usize = 128;

/// Deserializes values from encoded terms without a version byte.
///
/// A [`Term`](crate::Term) behind serde's `flatten`, `tag` or `untagged` requires
/// [`from_bytes`](super::from_bytes), which can make several passes.
#[derive(Debug)]
pub struct Deserializer<'de> {
    pub(super) input: Input<'de>,
    depth: usize,
    form: Form,
    /// Whether serde is filling a buffer.
    is_buffering: bool,
    pub(super) at: Location<'de>,
    /// The fields that get their fallback reading; see [`super::read`].
    pub(super) fallbacks: Vec<Field>,
    /// Whether the next term is an atom key, which is a name even if it is `undefined`.
    pub(super) is_atom_key: bool,
    pub(super) undefined: Undefined,
}

/// How `undefined` enters serde's buffer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Undefined {
    /// As `None`, but none has so far.
    Unseen,
    AsNone,
    /// As a string, which only an enum may read.
    AsVariant,
}

/// The surroundings of the next term, which identify it to [`probe`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Location<'de> {
    /// The key of the innermost map.
    pub(super) key: Position<'de>,
    /// The index in the innermost tuple.
    pub(super) element: usize,
    /// The position of the innermost map, and the key that holds that map.
    pub(super) map: (usize, Position<'de>),
}

impl<'de> Deserializer<'de> {
    /// Reads from the decoder's position, with its atoms.
    pub fn new(decoder: Decoder<'de>) -> Self {
        Self::with(Input::Bytes(decoder), BORROWING[0])
    }

    pub(super) fn with(input: Input<'de>, form: Form) -> Self {
        Self {
            input,
            depth: 0,
            form,
            is_buffering: false,
            at: Location {
                key: Position::Start,
                element: 0,
                map: (0, Position::Start),
            },
            fallbacks: Vec::new(),
            is_atom_key: false,
            undefined: Undefined::Unseen,
        }
    }

    /// Returns the decoder, positioned after the value that was read.
    pub fn into_decoder(self) -> Decoder<'de> {
        self.input.into_decoder()
    }

    /// Checks that no bytes are left.
    pub fn end(&self) -> Result<(), Error> {
        Ok(self.input.finish()?)
    }

    fn head(&mut self) -> Result<Head<'de>, Error> {
        Ok(self.input.head()?)
    }

    /// Returns the next head without consuming it.
    fn peek(&mut self) -> Result<Head<'de>, Error> {
        Ok(self.input.peek()?)
    }

    /// Reads inside a container, one level deeper.
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth == DEPTH_MAX {
            let kind = DecodeErrorKind::Limit {
                what: "nested containers in a typed value",
                limit: DEPTH_MAX,
            };
            return Err(self.input.error(kind).into());
        }
        self.depth += 1;
        let value = read(self);
        self.depth -= 1;
        value
    }

    fn elements<V: Visitor<'de>>(
        &mut self,
        source: Source<'de>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.nested(|this| this.all_of(source, visitor))
    }

    /// Reads the elements of a container that the deserializer has already entered.
    pub(super) fn all_of<V: Visitor<'de>>(
        &mut self,
        mut source: Source<'de>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let value = visitor.visit_seq(Elements {
            deserializer: self,
            source: &mut source,
            index: 0,
        })?;
        match source.next(&mut self.input)? {
            None => Ok(value),
            Some(_) => Err(Error::shape(TOO_MANY)),
        }
    }

    fn pairs<V: Visitor<'de>>(
        &mut self,
        source: Source<'de>,
        target: Target,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.nested(|this| {
            let mut pairs = Pairs::new(this, source, target);
            let value = visitor.visit_map(&mut pairs)?;
            // A visitor may stop early; the remaining pairs must still be read to find the end.
            while de::MapAccess::next_entry::<de::IgnoredAny, de::IgnoredAny>(&mut pairs)?.is_some()
            {
            }
            Ok(value)
        })
    }

    /// Reads a map, or a list of pairs, for a type whose name is unknown.
    pub(super) fn map<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        match probe::next_position() {
            Some(position) => self.map_for(Target::Unnamed { position }, visitor),
            None => {
                // A derived struct rejects an empty sequence with its identifier and field count.
                self.input.skip()?;
                self.all_of(Source::string(&[]), visitor)
            }
        }
    }

    fn map_for<V: Visitor<'de>>(&mut self, target: Target, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Map(len) => self.pairs(Source::new(len, Kind::Map), target, visitor),
            Head::List(len) => self.pairs(Source::new(len, Kind::List), target, visitor),
            Head::Nil => self.pairs(Source::new(0, Kind::Tuple), target, visitor),
            head => Err(unexpected(&head, &visitor)),
        }
    }

    /// Reads an integer or a float.
    fn number<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Integer(integer) => match u64::try_from(integer) {
                Ok(integer) => visitor.visit_u64(integer),
                Err(_) => visitor.visit_i64(integer),
            },
            Head::Big(integer) => visit_big(&integer, visitor),
            Head::Float(float) => visitor.visit_f64(float),
            head => Err(unexpected(&head, &visitor)),
        }
    }

    /// Reads a number for a float type with this many significant bits.
    fn float<V: Visitor<'de>>(&mut self, digits: u32, visitor: V) -> Result<V::Value, Error> {
        let float = number::float(&self.head()?, digits, &visitor)?;
        visitor.visit_f64(float)
    }

    /// Reads the integers of a list, with its elements from `source`.
    fn integers<T>(
        &mut self,
        mut source: Source<'de>,
        convert: impl Fn(i64) -> Option<T>,
        expected: &'static str,
    ) -> Result<Vec<T>, Error> {
        let mut integers = Vec::new();
        while let Some(item) = source.next(&mut self.input)? {
            let integer = match item {
                Item::Byte(byte) => i64::from(byte),
                Item::Term => match self.head()? {
                    Head::Integer(integer) => integer,
                    _ => return Err(Error::shape(expected)),
                },
            };
            integers.push(convert(integer).ok_or_else(|| Error::shape(expected))?);
        }
        Ok(integers)
    }

    /// Reads a tuple of `arity` elements as the record `name`.
    fn record<V: Visitor<'de>>(
        &mut self,
        name: &'static str,
        fields: &'static [&'static str],
        arity: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let tuple = self.head()?;
        match self.head()? {
            Head::Atom(tag) if tag == name => {
                self.nested(|this| record_fields::read(this, name, fields, arity - 1, visitor))
            }
            Head::Atom(tag) => Err(Error::shape(format!(
                "expected a map or the record {name}, found a tuple tagged {tag}"
            ))),
            _ => Err(unexpected(&tuple, &visitor)),
        }
    }

    /// Reads the items of a `MapSet`: the keys of the map inside it. `None` if the next term is not
    /// a `MapSet`.
    fn map_set(&mut self) -> Result<Option<Self>, Error> {
        let mut lookahead = self.input.clone();
        let Head::Map(len) = lookahead.head()? else {
            return Ok(None);
        };
        let (mut is_set, mut items) = (false, None);
        for _ in 0..len {
            let key = lookahead.peek()?;
            lookahead.skip()?;
            match key {
                Head::Atom(key) if key == STRUCT => {
                    is_set =
                        matches!(lookahead.peek()?, Head::Atom(name) if name == "Elixir.MapSet");
                }
                Head::Atom(key) if key == "map" => items = Some(lookahead.clone()),
                _ => {}
            }
            lookahead.skip()?;
        }
        Ok(items.filter(|_| is_set).map(|input| Self {
            input,
            fallbacks: self.fallbacks.clone(),
            ..*self
        }))
    }

    /// Reads an `inet` address, a tuple of four bytes or eight words, if one is next.
    fn address(&mut self) -> Result<Option<Address>, Error> {
        let arity = match self.peek()? {
            Head::Tuple(arity @ (4 | 8)) => arity,
            _ => return Ok(None),
        };
        self.head()?;
        let source = Source::new(arity, Kind::Tuple);
        let octets = if arity == 4 {
            self.integers(source, |byte| u8::try_from(byte).ok(), ADDRESS)?
        } else {
            let words = self.integers(source, |word| u16::try_from(word).ok(), ADDRESS)?;
            words.into_iter().flat_map(u16::to_be_bytes).collect()
        };
        Ok(Some(Address(octets)))
    }

    /// The text of an atom or a binary, as the name of a field or a variant.
    fn name(&mut self) -> Result<Cow<'de, str>, Error> {
        match self.head()? {
            Head::Atom(text) => Ok(text),
            Head::Binary(bytes) => utf8(bytes).map(Cow::Borrowed),
            head => Err(unexpected(&head, &"the name of a field or a variant")),
        }
    }

    /// Formats the key at this position for an error path.
    pub(super) fn key_at(&self, position: Position<'de>) -> String {
        match self.input.head_at(position) {
            Some(Head::Atom(text)) => text.into_owned(),
            Some(Head::Binary(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
            Some(Head::Integer(integer)) => integer.to_string(),
            _ => "(a key)".into(),
        }
    }

    /// Whether serde's buffer cannot represent the next term.
    fn has_no_form(&mut self, head: &Head<'de>) -> Result<bool, Error> {
        Ok(match head {
            Head::Other(_) => true,
            Head::Big(integer) => u64::try_from(integer).is_err(),
            Head::List(_) if self.form.bypass != Bypass::Nothing => self.input.is_improper()?,
            Head::Tuple(_) | Head::List(_) | Head::Map(_) => self.depth == DEPTH_MAX,
            _ => false,
        })
    }

    /// Visits the next term according to its own type.
    fn any<V: Visitor<'de>>(&mut self, head: Head<'de>, visitor: V) -> Result<V::Value, Error> {
        match head {
            Head::Integer(_) | Head::Big(_) | Head::Float(_) => {
                if let Some(suspect) = number::suspect(&head) {
                    let Some(position) = probe::next_position() else {
                        self.input.skip()?;
                        return visitor.visit_char(MARKER);
                    };
                    probe::suspect(position, suspect, self.field(self.at.key));
                }
                self.number(visitor)
            }
            Head::Atom(text) => {
                self.head()?;
                if let Some(module) = text.strip_prefix("Elixir.")
                    && self.key_at(self.at.key) == STRUCT
                {
                    let (position, key) = self.at.map;
                    if probe::replaces_module(position) {
                        return visitor.visit_char(MARKER);
                    }
                    probe::suspect(position, Suspect::Struct(module.into()), self.field(key));
                }
                match &*text {
                    "true" => visitor.visit_bool(true),
                    "false" => visitor.visit_bool(false),
                    "nil" => visitor.visit_unit(),
                    "undefined" if !self.is_atom_key => self.visit_undefined(visitor),
                    _ => self.visit_atom(text, visitor),
                }
            }
            Head::Binary(bytes) => {
                self.head()?;
                match std::str::from_utf8(bytes) {
                    Ok(text) => visitor.visit_borrowed_str(text),
                    Err(_) => visitor.visit_borrowed_bytes(bytes),
                }
            }
            Head::String(_) | Head::List(_) | Head::Nil | Head::Tuple(_) => {
                de::Deserializer::deserialize_tuple(self, 0, visitor)
            }
            Head::Map(_) => self.map(visitor),
            head @ Head::Other(_) => Err(unexpected(&head, &visitor)),
        }
    }

    /// The field under `key` and the current tuple element. Keys other than atoms count as data.
    fn field(&self, key: Position<'de>) -> (String, usize) {
        match self.input.head_at(key) {
            Some(Head::Atom(name)) => (name.into_owned(), self.at.element),
            _ => (String::new(), self.at.element),
        }
    }

    /// Reads the next term for a visitor that may fill serde's buffer.
    fn buffer<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let head = self.peek()?;
        let has_no_form = self.has_no_form(&head)?;
        let is_bypassed = match self.form.bypass {
            Bypass::Nothing => {
                let value = self.any(head, visitor);
                if has_no_form && value.is_err() {
                    passthrough::mark_ambiguous();
                }
                return value;
            }
            Bypass::Tuples => matches!(head, Head::Tuple(_)),
            Bypass::Lists => matches!(head, Head::List(_) | Head::String(_) | Head::Nil),
        };
        if is_bypassed || has_no_form {
            let term = self.input.read_term()?;
            return visitor.visit_seq(passthrough::store_term(term, !has_no_form));
        }
        self.any(head, visitor)
    }

    fn visit_undefined<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        if self.undefined != Undefined::AsVariant {
            self.undefined = Undefined::AsNone;
            return visitor.visit_none();
        }
        let Some(position) = probe::next_position() else {
            return visitor.visit_char(MARKER);
        };
        probe::suspect(position, Suspect::Undefined, self.field(self.at.key));
        visitor.visit_str("undefined")
    }

    /// Passes an atom to a visitor that may fill serde's buffer.
    fn visit_atom<V: Visitor<'de>>(
        &self,
        text: Cow<'de, str>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match text {
            Cow::Borrowed(text) if !self.form.copies_atoms => visitor.visit_borrowed_str(text),
            text => visitor.visit_str(&text),
        }
    }
}

const TOO_MANY: &str = "more elements than expected";
const ADDRESS: &str = "invalid IP address tuple";

fn utf8(bytes: &[u8]) -> Result<&str, Error> {
    std::str::from_utf8(bytes)
        .map_err(|_| Error::shape("expected a string, found a binary that is not UTF-8"))
}

pub(super) fn is_nil(text: &str) -> bool {
    text == "nil" || text == "undefined"
}

/// Returns the error "invalid type: found X, expected Y".
pub(super) fn unexpected(head: &Head<'_>, expected: &dyn de::Expected) -> Error {
    let atom;
    let found = match head {
        Head::Integer(integer) => Unexpected::Signed(*integer),
        Head::Big(_) => Unexpected::Other("a large integer"),
        Head::Float(float) => Unexpected::Float(*float),
        Head::Atom(text) => {
            atom = format!("the atom {text}");
            Unexpected::Other(&atom)
        }
        Head::Binary(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => Unexpected::Str(text),
            Err(_) => Unexpected::Bytes(bytes),
        },
        Head::String(_) | Head::List(_) | Head::Nil => Unexpected::Other("a list"),
        Head::Tuple(_) => Unexpected::Other("a tuple"),
        Head::Map(_) => Unexpected::Map,
        Head::Other(description) => Unexpected::Other(description),
    };
    de::Error::invalid_type(found, expected)
}

fn visit_big<'de, V: Visitor<'de>>(integer: &BigInt, visitor: V) -> Result<V::Value, Error> {
    if let Ok(integer) = u64::try_from(integer) {
        visitor.visit_u64(integer)
    } else if let Ok(integer) = i128::try_from(integer) {
        visitor.visit_i128(integer)
    } else if let Ok(integer) = u128::try_from(integer) {
        visitor.visit_u128(integer)
    } else {
        Err(Error::shape(
            "expected an integer of at most 128 bits, found a larger one",
        ))
    }
}

impl<'de> de::Deserializer<'de> for &mut Deserializer<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let is_nested = std::mem::replace(&mut self.is_buffering, true);
        if !is_nested {
            probe::open_buffer();
        }
        let value = self.buffer(visitor);
        self.is_buffering = is_nested;
        value
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Atom(text) if text == "true" => visitor.visit_bool(true),
            Head::Atom(text) if text == "false" => visitor.visit_bool(false),
            head => Err(unexpected(&head, &visitor)),
        }
    }

    fn deserialize_i8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_i16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_i32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_u16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.number(visitor)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.float(f32::MANTISSA_DIGITS, visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.float(f64::MANTISSA_DIGITS, visitor)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.peek()? {
            Head::Integer(code) => {
                self.head()?;
                match u32::try_from(code).ok().and_then(char::from_u32) {
                    Some(c) => visitor.visit_char(c),
                    None => Err(unexpected(&Head::Integer(code), &visitor)),
                }
            }
            _ => self.deserialize_str(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Binary(bytes) => visitor.visit_borrowed_str(utf8(bytes)?),
            // In Elixir these atoms are null and the booleans, not names.
            Head::Atom(text) if matches!(&*text, "nil" | "true" | "false") => {
                Err(unexpected(&Head::Atom(text), &visitor))
            }
            // Erlang's missing value, and that of its JSON and SQL libraries.
            Head::Atom(text) if matches!(&*text, "undefined" | "null") && !self.is_atom_key => {
                Err(unexpected(&Head::Atom(text), &visitor))
            }
            Head::Atom(Cow::Borrowed(text)) => visitor.visit_borrowed_str(text),
            Head::Atom(Cow::Owned(text)) => visitor.visit_string(text),
            Head::String(bytes) => visitor.visit_string(iodata::latin1(bytes)),
            Head::List(len) => {
                visitor.visit_str(utf8(&iodata::flatten(&mut self.input, len, Unit::Char)?)?)
            }
            // Erlang's "" is the empty list.
            Head::Nil => visitor.visit_borrowed_str(""),
            Head::Map(len) if len <= stringify::KEYS_MAX => {
                let mut map = crate::Map::with_capacity(len);
                for _ in 0..len {
                    map.insert(self.input.read_term()?, self.input.read_term()?);
                }
                match stringify::text(map) {
                    Some(text) => visitor.visit_string(text),
                    None => Err(unexpected(&Head::Map(len), &visitor)),
                }
            }
            head => Err(unexpected(&head, &visitor)),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Binary(bytes) | Head::String(bytes) => visitor.visit_borrowed_bytes(bytes),
            Head::Nil => visitor.visit_borrowed_bytes(&[]),
            Head::List(len) => {
                visitor.visit_byte_buf(iodata::flatten(&mut self.input, len, Unit::Byte)?)
            }
            head => Err(unexpected(&head, &visitor)),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.peek()? {
            Head::Atom(text) if is_nil(&text) => {
                self.head()?;
                visitor.visit_none()
            }
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Atom(text) if is_nil(&text) || text == "ok" => visitor.visit_unit(),
            head => Err(unexpected(&head, &visitor)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Atom(text) if text == name => visitor.visit_unit(),
            head => Err(unexpected(&head, &&*format!("the atom {name}"))),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match name {
            TERM => {
                passthrough::stash(self.input.read_term()?);
                visitor.visit_none()
            }
            BINARY if matches!(self.peek()?, Head::Binary(_)) => {
                passthrough::stash(self.input.read_term()?);
                visitor.visit_none()
            }
            ATOM => match self.head()? {
                Head::Atom(text) => visitor.visit_str(&text),
                head => Err(unexpected(&head, &visitor)),
            },
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if matches!(self.peek()?, Head::Map(_))
            && let Some(mut set) = self.map_set()?
        {
            let items = match set.head()? {
                Head::Map(len) => set.elements(Source::new(len, Kind::Keys), visitor),
                head => return Err(unexpected(&head, &visitor)),
            };
            self.undefined = set.undefined;
            self.input.skip()?;
            return items;
        }
        let head = self.head()?;
        let is_list = !matches!(head, Head::Binary(_));
        match head {
            Head::List(len) => self.elements(Source::new(len, Kind::List), visitor),
            Head::String(bytes) | Head::Binary(bytes) => {
                let mut remaining = bytes.iter();
                let value = visitor.visit_seq(Bytes {
                    all: bytes,
                    remaining: &mut remaining,
                    is_list,
                })?;
                match remaining.next() {
                    None => Ok(value),
                    Some(_) => Err(Error::shape(TOO_MANY)),
                }
            }
            Head::Nil => self.elements(Source::string(&[]), visitor),
            head => Err(unexpected(&head, &visitor)),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.peek()? {
            Head::Tuple(arity) => {
                self.head()?;
                self.elements(Source::new(arity, Kind::Tuple), visitor)
            }
            _ => self.deserialize_seq(visitor),
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.map(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let declares_name = fields.contains(&STRUCT);
        if let Head::Tuple(arity @ 1..) = self.peek()?
            && !declares_name
            && !name.starts_with("Elixir.")
        {
            return self.record(name, fields, arity, visitor);
        }
        self.map_for(
            Target::Struct {
                name,
                declares_name,
            },
            visitor,
        )
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if name == "IpAddr"
            && variants == ["V4", "V6"]
            && let Some(address) = self.address()?
        {
            return visitor.visit_enum(address);
        }
        let is_result = name == "Result" && variants == ["Ok", "Err"];
        let arity = match self.peek()? {
            Head::Atom(_) | Head::Binary(_) => None,
            Head::Tuple(arity @ 1..) => {
                self.head()?;
                Some(arity - 1)
            }
            head => return Err(unexpected(&head, &visitor)),
        };
        let tag = match self.name()? {
            tag if is_result && tag == "ok" => Cow::Borrowed("Ok"),
            tag if is_result && tag == "error" => Cow::Borrowed("Err"),
            tag => tag,
        };
        self.nested(|deserializer| {
            visitor.visit_enum(Variant {
                deserializer,
                variants,
                tag,
                arity,
            })
        })
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Atom(text) => self.visit_atom(text, visitor),
            Head::Binary(bytes) => visitor.visit_borrowed_str(utf8(bytes)?),
            head => Err(unexpected(&head, &"the name of a field or a variant")),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.input.skip()?;
        visitor.visit_unit()
    }
}
