//! Makes every read consume exactly one term.
//!
//! A type may ignore an error and go on, as with `T::deserialize(input).ok()`, or not read its term
//! at all. The next field, element or argument must still start at its own term.
//!
//! An error with a [fallback](super::read) is the exception. It is common, and makes the whole read
//! start again, so every container around it would be skipped in vain. Such an error *abandons* its
//! term instead. If a type ignores it, the result is discarded, and the read is repeated without
//! this shortcut.

use serde::de::{self, Visitor};

use super::input::Checkpoint;
use super::{Deserializer, Error};
use crate::decode::Head;

impl<'de> Deserializer<'de> {
    /// Lets a type read the next term, and skips the term if the type does not.
    #[inline]
    pub(super) fn consume<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let start = self.input.checkpoint();
        let value = read(self);
        self.skip_if_unread(start);
        value
    }

    #[inline]
    pub(super) fn skip_if_unread(&mut self, start: Checkpoint<'de>) {
        if self.input.is_at(start) {
            self.skip_from(start);
        }
    }

    /// Moves past the term at `start`.
    #[cold]
    pub(super) fn skip_from(&mut self, start: Checkpoint<'de>) {
        self.input.rewind(start);
        // Malformed input fails the next read, or the check for trailing bytes.
        if self.input.skip().is_err() {
            self.input.rewind(start);
        }
    }

    /// Whether a type has ignored the error that abandoned a term, given the error of the whole
    /// read.
    pub(super) fn has_lost_its_place(&self, error: Option<&Error>) -> bool {
        self.abandoned.is_some() && self.abandoned.as_ref() != error.and_then(Error::fallback)
    }

    /// Moves past the term at `start`, whose read has failed, or abandons it.
    #[cold]
    fn recover(&mut self, start: Checkpoint<'de>, error: &Error) {
        if let Some(field) = error.fallback().filter(|_| self.may_abandon) {
            self.abandoned.get_or_insert_with(|| field.clone());
            return;
        }
        self.input.rewind(start);
        self.has_failed_rows |= self.refuse_rows().is_err()
            && matches!(self.input.peek(), Ok(Head::Tuple(_) | Head::List(_)));
        self.skip_from(start);
    }
}

/// Implements each of serde's methods with one that may stop inside its term.
macro_rules! consuming {
    ($($method:ident $read:ident($($name:ident: $type:ty),*);)+) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(
            self,
            $($name: $type,)*
            visitor: V,
        ) -> Result<V::Value, Error> {
            let start = self.input.checkpoint();
            let value = self.$read($($name,)* visitor);
            if let Err(error) = &value {
                self.recover(start, error);
            }
            value
        }
    )+};
}

impl<'de> de::Deserializer<'de> for &mut Deserializer<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        self.has_address_text()
    }

    consuming! {
        deserialize_any read_any();
        deserialize_bool read_bool();
        deserialize_i8 number();
        deserialize_i16 number();
        deserialize_i32 number();
        deserialize_i64 number();
        deserialize_i128 number();
        deserialize_u8 number();
        deserialize_u16 number();
        deserialize_u32 number();
        deserialize_u64 number();
        deserialize_u128 number();
        deserialize_f32 read_f32();
        deserialize_f64 read_f64();
        deserialize_char read_char();
        deserialize_str read_str();
        deserialize_string read_str();
        deserialize_bytes read_bytes();
        deserialize_byte_buf read_bytes();
        deserialize_option read_option();
        deserialize_unit read_unit();
        deserialize_unit_struct read_unit_struct(name: &'static str);
        deserialize_newtype_struct read_newtype_struct(name: &'static str);
        deserialize_seq read_seq();
        deserialize_tuple read_tuple(len: usize);
        deserialize_tuple_struct read_tuple_struct(name: &'static str, len: usize);
        deserialize_map read_map();
        deserialize_struct read_struct(name: &'static str, fields: &'static [&'static str]);
        deserialize_enum read_enum(name: &'static str, variants: &'static [&'static str]);
        deserialize_identifier read_identifier();
        deserialize_ignored_any read_ignored_any();
    }
}
