//! Serializes field names and enum tags as atoms where serde would use strings.
//!
//! Serde treats the fields of a struct with a flattened field as map keys, and the tag of an
//! internally tagged enum as a string: `%{"id" => 1}` and `%{type: "login"}`. This module writes
//! them as atoms at every depth: `%{id: 1}` and `%{type: :login}`. Both forms are always read. Data
//! such as the keys of a `HashMap<String, _>` remains strings, because the BEAM does not
//! garbage-collect atoms.
//!
//! ```
//! use std::collections::HashMap;
//!
//! use serde::{Deserialize, Serialize};
//! use tiebeam_wire::{Term, value};
//!
//! #[derive(Serialize, Deserialize)]
//! struct Order {
//!     #[serde(with = "tiebeam_wire::value::names")]
//!     item: Item,
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Item {
//!     id: u32,
//!     #[serde(flatten)]
//!     more: HashMap<String, Term>,
//! }
//!
//! let more = HashMap::from([("color".to_owned(), Term::atom("red"))]);
//! let order = Order { item: Item { id: 1, more } };
//! let text = "#{item => #{id => 1, <<\"color\">> => red}}";
//! assert_eq!(value::to_term(&order)?, Term::parse(text)?);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`AtomNames`] does the same for a whole message.

use serde::de::{Deserialize, Deserializer};
use serde::ser::{Serialize, Serializer};

use super::embedded::is_ours;

/// Reserved newtype name for a value whose names are written as atoms.
pub(super) const NAMES: &str = "$tiebeam::Names";

/// Serializes a value with names as atoms. Other formats are unaffected.
pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    if is_ours::<S::Error>() {
        serializer.serialize_newtype_struct(NAMES, value)
    } else {
        value.serialize(serializer)
    }
}

/// Deserializes a value as usual.
pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    T::deserialize(deserializer)
}

/// A value whose names are written as atoms; see [the module](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AtomNames<T>(
    /// The value.
    pub T,
);

impl<T: Serialize> Serialize for AtomNames<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize(&self.0, serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for AtomNames<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize(deserializer).map(Self)
    }
}
