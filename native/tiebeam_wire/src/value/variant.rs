//! Enum access for the deserializer.

use std::borrow::Cow;

use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::Error;
use super::containers::{Kind, Source};
use super::deserializer::Deserializer;

pub(super) struct Variant<'s, 'de> {
    pub(super) deserializer: &'s mut Deserializer<'de>,
    pub(super) tag: Cow<'de, str>,
    /// The number of terms that follow the tag in its tuple; `None` for the bare tag.
    pub(super) arity: Option<usize>,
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
        self.expect(0)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        if self.arity.is_none() && matches!(&*self.tag, "Ok" | "Err") {
            // The bare atom `ok` is `Ok(())`.
            return seed.deserialize(().into_deserializer());
        }
        self.expect(1)?;
        seed.deserialize(&mut *self.deserializer)
            .map_err(|error| error.in_key(self.tag))
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.expect(len)?;
        self.deserializer
            .all_of(Source::new(len, Kind::Tuple), visitor)
            .map_err(|error| error.in_key(self.tag))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.expect(1)?;
        self.deserializer
            .map(visitor)
            .map_err(|error| error.in_key(self.tag))
    }
}

/// Presents an `inet` address as serde's `IpAddr` enum, whose `V4` and `V6` variants hold bytes.
pub(super) struct Address(pub(super) Vec<u8>);

impl<'de> de::EnumAccess<'de> for Address {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let tag = if self.0.len() == 4 { "V4" } else { "V6" };
        let tag: de::value::StrDeserializer<'_, Error> = tag.into_deserializer();
        Ok((seed.deserialize(tag)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Address {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Err(Error::shape("expected an atom, found an address"))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _len: usize, visitor: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_any(self, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_any(self, visitor)
    }
}

impl<'de> de::Deserializer<'de> for Address {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(de::value::SeqDeserializer::new(self.0.into_iter()))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
