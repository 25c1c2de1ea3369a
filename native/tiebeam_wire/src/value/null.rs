//! Reads `null` into an `Option` of a `Term`, an `Atom` or an enum with a variant of that name, and
//! `undefined` into an `Option` of such an enum.
//!
//! `None` is written as `nil`, so `Some` of such a value can come back as itself. An `Option` does
//! not reveal its inner type. That type is therefore offered the atom, and if it declines, the
//! enclosing value is read again.

use std::cell::Cell;

use serde::de::{self, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::buffer::trace::Guard;
use super::embedded::{ATOM, TERM};
use super::keys::Reading;
use super::{Deserializer, Error, passthrough, rules};
use crate::Term;

pub(super) const NULL: &str = "null";
pub(super) const UNDEFINED: &str = "undefined";

/// What becomes of a `null` or an `undefined` that an `Option` reads in the current field or element.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Null {
    Offered,
    /// The inner type has declined it.
    Declined,
    Absent,
}

impl<'de> Deserializer<'de> {
    /// Reads the next term, which is `nil`, `undefined` or `null`, for an `Option`.
    pub(super) fn absent<V: Visitor<'de>>(
        &mut self,
        name: &str,
        option: V,
    ) -> Result<V::Value, Error> {
        let offered = match name {
            _ if self.null != Null::Offered => None,
            NULL => Some(NULL),
            UNDEFINED if !self.declining.contains(&typeid::of::<V>()) => {
                rules::reads_undefined_by_name().then_some(UNDEFINED)
            }
            _ => None,
        };
        let Some(name) = offered else {
            self.note(Reading::Absent);
            self.input.head()?;
            return option.visit_none();
        };
        self.input.head()?;
        self.offer(name, option)
    }

    #[cold]
    fn offer<V: Visitor<'de>>(&mut self, name: &'static str, option: V) -> Result<V::Value, Error> {
        let _guard = Guard::suspend();
        let is_variant = &Cell::new(false);
        let value = option.visit_some(Named { name, is_variant });
        // A type that ignores errors has not read the atom, although it succeeds.
        if name == UNDEFINED && !is_variant.get() {
            self.declining.push(typeid::of::<V>());
            self.null = Null::Declined;
            return Err(Error::shape(String::new()));
        }
        value.inspect_err(|_| self.null = Null::Declined)
    }
}

/// An atom that only the types that read it by name accept.
struct Named<'a> {
    name: &'static str,
    /// Set if an enum has a variant of that name.
    is_variant: &'a Cell<bool>,
}

impl<'de> de::Deserializer<'de> for Named<'_> {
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
            TERM | ATOM if self.name != NULL => self.deserialize_any(visitor),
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
        self.is_variant.set(variants.contains(&self.name));
        match self.is_variant.get() {
            true => visitor.visit_enum(self.name.into_deserializer()),
            false => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
