//! Reads and writes Gleam's `Option` and `Result`, which the terms alone do not reveal.
//!
//! Inside [`Gleam`], or a field with `#[serde(with = "tiebeam_wire::value::gleam")]`, at every
//! depth:
//!
//! | Rust | Gleam | term |
//! |---|---|---|
//! | `None`, `Some(1)` | `None`, `Some(1)` | `none`, `{some, 1}` |
//! | `Ok(())`, `Err(())` | `Ok(Nil)`, `Error(Nil)` | `{ok, nil}`, `{error, nil}` |
//! | a struct or struct variant | a custom type | a [record](super::records), or an atom if it has no fields |
//! | `HashSet`, `BTreeSet` | `Set` | `{set, #{1 => []}}` |
//! | `UserId(7)`, `Point(1, 2)` | the same | `{user_id, 7}`, `{point, 1, 2}` |
//!
//! A newtype or tuple struct is tagged with its serde name in snake case, and is also read without
//! the tag. Give a newtype that Gleam does not have `#[serde(transparent)]`.
//!
//! Behind serde's `flatten`, `tag` and `untagged`, a field or variant that reads a constructor other
//! than `None` needs the `with` attribute itself. Without it, the field sees a plain tuple: the read
//! fails with that advice, unless a `Term` or a flattened `Option` hides the failure.
//!
//! ```
//! use tiebeam_wire::Term;
//! use tiebeam_wire::value::{from_term, gleam::Gleam, to_term};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! #[serde(rename = "user")]
//! struct User {
//!     id: u64,
//!     nickname: Option<String>,
//! }
//!
//! let term = Term::parse("{user, 7, none}")?;
//! let Gleam(user): Gleam<User> = from_term(&term)?;
//! assert_eq!(user.nickname, None);
//! assert_eq!(to_term(&Gleam(user))?, term);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error as _, Visitor};
use serde::ser::{Serialize, Serializer};

use super::embedded::is_ours;
use crate::Term;

/// Reserved newtype name for a value with Gleam's conventions.
pub(super) const GLEAM: &str = "$tiebeam::Gleam";

/// The hint for a failed read from serde's buffer, which does not reveal the names of types.
pub(super) const BUFFERED: &str = "behind serde's flatten, tag or untagged, a field or variant \
    that reads a Gleam constructor needs #[serde(with = \"tiebeam_node::wire::value::gleam\")]";

/// The atom that Gleam compiles a constructor to: `user_id` for `UserId`.
pub(super) fn constructor(name: &str) -> String {
    let mut atom = String::with_capacity(2 * name.len());
    for character in name.chars() {
        if character.is_ascii_uppercase() && !atom.is_empty() {
            atom.push('_');
        }
        atom.push(character.to_ascii_lowercase());
    }
    atom
}

/// Serializes a value with Gleam's conventions. Other formats are unaffected.
pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    if is_ours::<S::Error>() {
        serializer.serialize_newtype_struct(GLEAM, value)
    } else {
        value.serialize(serializer)
    }
}

/// Deserializes a value with Gleam's conventions. Other formats are unaffected.
pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    if !is_ours::<D::Error>() {
        return T::deserialize(deserializer);
    }
    if !deserializer.is_human_readable() {
        return deserializer.deserialize_newtype_struct(GLEAM, Inner(PhantomData));
    }
    // Serde's buffer would not pass the conventions on.
    let term = Term::deserialize(deserializer)?;
    let value = super::from_term(&term).map_err(D::Error::custom);
    value.map(|Unbuffered(value)| value)
}

struct Inner<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Inner<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a Gleam value")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<T, D::Error> {
        T::deserialize(inner)
    }
}

struct Unbuffered<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Unbuffered<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer
            .deserialize_newtype_struct(GLEAM, Inner(PhantomData))
            .map(Self)
    }
}

/// A value that is read and written with Gleam's conventions; see [the module](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Gleam<T>(
    /// The value.
    pub T,
);

impl<T> From<T> for Gleam<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

impl<T: Serialize> Serialize for Gleam<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize(&self.0, serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Gleam<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize(deserializer).map(Self)
    }
}
