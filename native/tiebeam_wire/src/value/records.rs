//! Serializes structs as Erlang records, which are also Gleam's custom types.
//!
//! A record is a tuple of the serde name of a struct or struct variant, and its fields in order.
//! Records are always read. They are written, at every depth, inside [`Records`] or a field with
//! `#[serde(with = "tiebeam_wire::value::records")]`. There, `None` and skipped fields are
//! `undefined`, and an `IpAddr` is an `inet` tuple. Elixir structs, and structs with a flattened
//! field, remain maps.
//!
//! ```
//! use tiebeam_wire::Term;
//! use tiebeam_wire::value::{from_term, records::Records, to_term};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! #[serde(rename = "account")]
//! struct Account {
//!     id: u64,
//!     limit: Option<u32>,
//! }
//!
//! let record = Term::parse("{account, 7, undefined}")?;
//! let account: Account = from_term(&record)?;
//! assert_eq!(to_term(&Records(account))?, record);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! For a variant with one field, `{tag, MapOrList}` is ambiguous. It holds the fields by name if it
//! names the field, or if it is empty and the field may be missing. Otherwise it is a record.
//! Writing a record that would be read by name is an error. A newtype variant is unambiguous.

use serde::de::{Deserialize, Deserializer};
use serde::ser::{Serialize, Serializer};

use super::embedded::is_ours;
use super::rules;

/// Reserved newtype name for a value that is written with structs as records.
pub(super) const RECORDS: &str = "$tiebeam::Records";

/// Serializes a value with structs as records. Other formats are unaffected.
pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    if is_ours::<S::Error>() {
        serializer.serialize_newtype_struct(RECORDS, value)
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

/// A value that is written with structs as records; see [the module](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Records<T>(
    /// The value.
    pub T,
);

impl<T: Serialize> Serialize for Records<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize(&self.0, serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Records<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize(deserializer).map(Self)
    }
}
