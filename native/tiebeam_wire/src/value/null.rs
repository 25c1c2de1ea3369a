//! Reads `null` into an `Option` of a `Term`, an `Atom` or an enum with a variant of that name.
//!
//! `None` is never written as `null`, so `Some` of such a value can come back as itself. An
//! `Option` does not reveal its inner type. That type is therefore offered the atom, and if it
//! declines, the enclosing value is read again.

use serde::de::{self, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::buffer::trace::Guard;
use super::embedded::{ATOM, TERM};
use super::{Deserializer, Error, passthrough};
use crate::Term;

pub(super) const NULL: &str = "null";

/// What becomes of a `null` that an `Option` reads in the current field or element.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Null {
    Offered,
    /// The inner type has declined it.
    Declined,
    Absent,
}

impl<'de> Deserializer<'de> {
    pub(super) fn offer_null<V: Visitor<'de>>(&mut self, option: V) -> Result<V::Value, Error> {
        let _guard = Guard::suspend();
        let value = option.visit_some(Named);
        value.inspect_err(|_| self.null = Null::Declined)
    }
}

/// The atom `null`, which only the types that read it by name accept.
struct Named;

impl<'de> de::Deserializer<'de> for Named {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::shape(String::new()))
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
                passthrough::stash(Term::atom(NULL));
                visitor.visit_none()
            }
            ATOM => visitor.visit_str(NULL),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match variants.contains(&NULL) {
            true => visitor.visit_enum(NULL.into_deserializer()),
            false => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
