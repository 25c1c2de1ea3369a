//! Enum access for the deserializer.

use std::borrow::Cow;

use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::containers::{Kind, Source};
use super::deserializer::Deserializer;
use super::input::Input;
use super::pairs::Target;
use super::{Error, record_fields};
use crate::decode::Head;

pub(super) struct Variant<'s, 'de> {
    pub(super) deserializer: &'s mut Deserializer<'de>,
    pub(super) variants: &'static [&'static str],
    pub(super) tag: Cow<'de, str>,
    /// The number of terms that follow the tag in its tuple; `None` for the bare tag.
    pub(super) arity: Option<usize>,
    /// Set once those terms are known to be consumed. The visitor may leave them unread.
    pub(super) is_consumed: &'s mut bool,
}

impl Variant<'_, '_> {
    fn expect(&self, arity: usize) -> Result<(), Error> {
        match self.arity {
            Some(found) if found == arity => Ok(()),
            None if arity == 0 => Ok(()),
            found => Err(Error::shape(format!(
                "expected a tuple of {} for the variant {}, found {}",
                arity + 1,
                self.tag,
                match found {
                    None => "the atom alone".into(),
                    Some(found) => format!("a tuple of {}", found + 1),
                }
            ))),
        }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let tag: de::value::StrDeserializer<'_, Error> = self.tag.as_ref().into_deserializer();
        Ok((seed.deserialize(tag)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.expect(0)?;
        *self.is_consumed = true;
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        if self.arity.is_none() && matches!(&*self.tag, "Ok" | "Err") {
            // The bare atom `ok` is `Ok(())`.
            *self.is_consumed = true;
            return seed.deserialize(().into_deserializer());
        }
        if let (Some(len @ 2..), ["Ok", "Err"]) = (self.arity, self.variants) {
            let values = Values(self.deserializer, len);
            return seed
                .deserialize(values)
                .map_err(|error| error.in_key(self.tag));
        }
        self.expect(1)?;
        *self.is_consumed = true;
        let start = self.deserializer.input.checkpoint();
        self.deserializer
            .consume(|this| seed.deserialize(this))
            .map_err(|mut error| {
                let is_buffered = self.deserializer.buffers.filled() > 0;
                self.deserializer
                    .name_struct(&mut error, start, is_buffered);
                error.in_key(self.tag)
            })
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.expect(len)?;
        let source = Source::new(len, Kind::Tuple);
        let value = self.deserializer.all_of(source, visitor);
        *self.is_consumed = value.is_ok();
        value.map_err(|error| error.in_key(self.tag))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.arity.is_none() && !fields.is_empty() {
            self.expect(1)?;
        }
        let Self {
            deserializer,
            variants,
            tag,
            arity,
            is_consumed,
        } = self;
        let name = variants
            .iter()
            .find(|name| **name == tag)
            .map_or("", |name| name);
        let len = arity.unwrap_or(0);
        let may_be_pairs = len == 1
            && !deserializer.is_gleam
            && matches!(
                deserializer.input.peek()?,
                Head::Map(_) | Head::List(_) | Head::Nil
            );
        // `{tag, MapOrList}` holds the fields by name, or else is a record with one field.
        let as_record = (name, String::new());
        let head = may_be_pairs
            .then(|| deserializer.input.peek())
            .transpose()?;
        let is_empty = matches!(head, Some(Head::Nil | Head::Map(0)));
        let is_map = matches!(head, Some(Head::Map(_)));
        let value = match fields {
            _ if !may_be_pairs => record_fields::read(deserializer, name, fields, len, visitor),
            // By name, an optional field would be absent and the term silently lost.
            [field]
                if is_empty && deserializer.fallbacks.contains(&as_record)
                    || !is_empty && !has_key(deserializer.input.clone(), field)? =>
            {
                let value = record_fields::read(deserializer, name, fields, len, visitor);
                value.map_err(|error| match is_map && error.path() == *field {
                    true => de::Error::missing_field(field),
                    false => error,
                })
            }
            _ => {
                let value = deserializer.map(Target::Struct { name: "", fields }, visitor);
                value.map_err(|error| match fields {
                    [_] if is_empty => error.with_fallback(as_record),
                    _ => error,
                })
            }
        };
        *is_consumed = value.is_ok();
        value.map_err(|error| error.in_key(tag))
    }
}

/// Whether the next term is a map or a proplist with this key.
pub(super) fn has_key(mut input: Input<'_>, key: &str) -> Result<bool, Error> {
    let (len, is_map) = match input.head()? {
        Head::Map(len) => (len, true),
        Head::List(len) => (len, false),
        _ => return Ok(false),
    };
    let mut has_key = false;
    for _ in 0..len {
        let is_pair = is_map || matches!(input.peek()?, Head::Tuple(2));
        if is_pair && !is_map {
            input.head()?;
        }
        match input.peek()? {
            Head::Atom(text) => has_key |= text == key,
            Head::Binary(bytes) if is_pair => has_key |= bytes == key.as_bytes(),
            _ if is_pair => {}
            _ => return Ok(false),
        }
        input.skip()?;
        if is_pair {
            input.skip()?;
        }
    }
    Ok(has_key)
}

/// Presents the values of `{ok, A, B}` or `{error, A, B}` as one tuple of this length.
struct Values<'s, 'de>(&'s mut Deserializer<'de>, usize);

impl<'de> de::Deserializer<'de> for Values<'_, 'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let found = format!("{} values", self.1);
        Err(de::Error::invalid_type(
            de::Unexpected::Other(&found),
            &visitor,
        ))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.all_of(Source::new(self.1, Kind::Tuple), visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq map struct enum identifier ignored_any
    }
}
