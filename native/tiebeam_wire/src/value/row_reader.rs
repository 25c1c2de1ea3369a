//! Reads structs that the caller of a service has sent as *rows*: tuples of their values.
//!
//! A row has no tag. Both sides follow a [`RowPlan`], and the sender puts no tuple of its own where
//! the plan has a struct, nor another container where it has a list. The depth of a tuple therefore
//! tells whether it is a row.
//!
//! The errors are not meant for users. The sender repeats a refused request with maps.

use std::sync::Arc;

use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Visitor};

use super::containers::STRUCT;
use super::{Deserializer, Error};
use crate::decode::Head;

/// Where a value has structs that may be rows.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct RowPlan {
    /// The number of lists around the struct.
    pub lists: usize,
    /// The serde name of the struct.
    pub name: &'static str,
    /// The fields in the order of a row, each with the plan of its value.
    pub fields: Arc<[(&'static str, Option<RowPlan>)]>,
}

impl RowPlan {
    /// The plan of a struct.
    pub fn new(name: &'static str, fields: Arc<[(&'static str, Option<Self>)]>) -> Self {
        let lists = 0;
        Self {
            lists,
            name,
            fields,
        }
    }

    /// The plan of a list of such values.
    pub fn in_list(mut self) -> Self {
        self.lists += 1;
        self
    }
}

impl<'de> Deserializer<'de> {
    /// Sets the plan of the next value.
    #[inline]
    pub(super) fn follow(&mut self, plan: Option<&'de RowPlan>) {
        self.rows = plan.map(|plan| (self.depth + plan.lists, plan));
    }

    /// Fails if the next term may be or contain a row. A handwritten `Deserialize` can depart from
    /// the plan, and must not see a row as a tuple.
    #[inline]
    pub(super) fn refuse_rows(&self) -> Result<(), Error> {
        match self.rows {
            Some((depth, _)) if self.depth <= depth => Err(mismatch()),
            _ => Ok(()),
        }
    }

    /// Fails if a type has ignored an error that a row may have caused.
    pub(super) fn check_rows(&self) -> Result<(), Error> {
        match self.has_failed_rows {
            true => Err(mismatch()),
            false => Ok(()),
        }
    }

    /// Enters the next term if it is a row, and returns its plan.
    #[inline]
    pub(super) fn enter_row(&mut self, name: &str) -> Result<Option<&'de RowPlan>, Error> {
        let Some((_, plan)) = self.rows.filter(|(depth, _)| *depth == self.depth) else {
            return self.refuse_rows().map(|()| None);
        };
        match self.input.tuple() {
            None => Ok(None),
            Some(arity) if arity == plan.fields.len() && name == plan.name => Ok(Some(plan)),
            Some(_) => Err(mismatch()),
        }
    }

    /// Presents the row that the deserializer has entered as a map.
    pub(super) fn row<V: Visitor<'de>>(
        &mut self,
        plan: &'de RowPlan,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let outer = self.rows;
        let mut row = Row {
            deserializer: self,
            plan,
            index: 0,
        };
        let value = visitor.visit_map(&mut row);
        let unread = row.index..plan.fields.len();
        self.rows = outer;
        if value.is_ok() {
            for _ in unread {
                self.input.skip()?;
            }
        }
        value
    }
}

#[cold]
fn mismatch() -> Error {
    Error::shape("the rows do not match the type")
}

struct Row<'s, 'de> {
    deserializer: &'s mut Deserializer<'de>,
    plan: &'de RowPlan,
    index: usize,
}

impl<'de> Row<'_, 'de> {
    #[inline]
    fn value<T>(
        &mut self,
        read: impl FnOnce(&mut Deserializer<'de>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let RowPlan { name, fields, .. } = self.plan;
        let (key, plan) = fields.get(self.index).ok_or_else(mismatch)?;
        let position = self.deserializer.input.position();
        self.index += 1;
        self.deserializer.follow(plan.as_ref());
        read(self.deserializer).map_err(|error| {
            let has_module = name.starts_with("Elixir.") || fields.iter().any(|it| it.0 == STRUCT);
            match self.deserializer.input.head_at(position) {
                Some(Head::Atom(value)) if value == "nil" && has_module => {
                    error.with_fallback((name, (*key).into())).in_key(*key)
                }
                _ => error.in_key(*key),
            }
        })
    }
}

impl<'de> de::MapAccess<'de> for Row<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        while let Some(&(key, _)) = self.plan.fields.get(self.index) {
            let mut fallbacks = self.deserializer.fallbacks.iter();
            let is_absent = fallbacks.any(|it| it.0 == self.plan.name && it.1 == key)
                && key != STRUCT
                && self.deserializer.input.name(&["nil"]).is_some();
            if !is_absent {
                return seed
                    .deserialize(BorrowedStrDeserializer::new(key))
                    .map(Some);
            }
            self.index += 1;
        }
        Ok(None)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.value(|deserializer| deserializer.consume(|this| seed.deserialize(this)))
    }

    #[inline]
    fn next_value<T: Deserialize<'de>>(&mut self) -> Result<T, Error> {
        self.value(Deserializer::value)
    }

    fn next_entry<K: Deserialize<'de>, T: Deserialize<'de>>(
        &mut self,
    ) -> Result<Option<(K, T)>, Error> {
        let key = self.next_key()?;
        key.map(|key| Ok((key, self.next_value()?))).transpose()
    }
}
