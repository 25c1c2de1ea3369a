//! Serializes `None` as Erlang's `undefined` instead of Elixir's `nil`.
//!
//! This applies at every depth inside [`NoneAsUndefined`], or a field with
//! `#[serde(default, with = "tiebeam_wire::value::undefined")]`. Both atoms are always read.
//! Writing `Some` of a variant called `undefined` is an error there.

use serde::de::{Deserialize, Deserializer};
use serde::ser::{Serialize, Serializer};

use super::embedded::is_ours;
use super::rules;

/// Reserved newtype name for a value that is written with `None` as `undefined`.
pub(super) const UNDEFINED: &str = "$tiebeam::NoneAsUndefined";

/// Serializes a value with `None` as `undefined`. Other formats are unaffected.
pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    if is_ours::<S::Error>() {
        serializer.serialize_newtype_struct(UNDEFINED, value)
    } else {
        value.serialize(serializer)
    }
}

/// Deserializes a value in which every `undefined` that an `Option` reads is `None`.
pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    rules::with_undefined_as_none(|| T::deserialize(deserializer))
}

/// A value that is written with `None` as `undefined`; see [the module](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct NoneAsUndefined<T>(
    /// The value.
    pub T,
);

impl<T: Serialize> Serialize for NoneAsUndefined<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize(&self.0, serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NoneAsUndefined<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize(deserializer).map(Self)
    }
}
