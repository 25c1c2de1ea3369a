//! Reads the elements of a record as the fields of a struct.

use serde::de::{self, Deserialize, DeserializeSeed, Visitor};

use super::deserializer::{Deserializer, is_absent};
use super::error::{Field, missing};
use super::{Error, rules};
use crate::decode::Head;

/// Reads the `len` elements that follow a record's tag.
pub(super) fn read<'de, V: Visitor<'de>>(
    deserializer: &mut Deserializer<'de>,
    name: &'static str,
    names: &'static [&'static str],
    len: usize,
    visitor: V,
) -> Result<V::Value, Error> {
    let mut fields = Fields {
        deserializer,
        name,
        names,
        len,
        index: 0,
        absent: None,
    };
    let value = rules::with_undefined_as_none(|| visitor.visit_seq(&mut fields));
    match (value, fields.absent) {
        (Ok(_), _) if fields.index < len => Err(Error::shape(format!(
            "expected a record with {} fields, found {len}",
            fields.index
        ))),
        (Err(_), Some((_, field))) => Err(Error::shape(missing(&field))),
        (result, _) => result,
    }
}

struct Fields<'s, 'de> {
    deserializer: &'s mut Deserializer<'de>,
    name: &'static str,
    names: &'static [&'static str],
    len: usize,
    index: usize,
    /// The last field, if it was reported as absent so that its default applies.
    absent: Option<Field>,
}

impl Fields<'_, '_> {
    fn field(&self, index: usize) -> Field {
        // Serde lists aliases among the names, and then only the position is known.
        match self.names.len() == self.len {
            true => (self.name, self.names[index].into()),
            false => (self.name, index.to_string()),
        }
    }
}

impl<'de> de::SeqAccess<'de> for Fields<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next(|deserializer| deserializer.consume(|this| seed.deserialize(this)))
    }

    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>, Error> {
        self.next(Deserializer::value)
    }
}

impl<'de> Fields<'_, 'de> {
    fn next<T>(
        &mut self,
        read: impl FnOnce(&mut Deserializer<'de>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        self.absent = None;
        let index = self.index;
        if index == self.len {
            return Ok(None);
        }
        self.index += 1;
        let is_unset =
            matches!(self.deserializer.input.peek()?, Head::Atom(text) if is_absent(&text));
        if is_unset && self.deserializer.fallbacks.contains(&self.field(index)) {
            self.deserializer.input.skip()?;
            self.absent = Some(self.field(index));
            return Ok(None);
        }
        let value = read(self.deserializer);
        value.map(Some).map_err(|error| {
            let field = self.field(index);
            let error = error.in_key(&field.1);
            if is_unset {
                error.with_fallback(field)
            } else {
                error
            }
        })
    }
}
