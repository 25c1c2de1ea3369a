//! Deserializes a field from the original term, even behind serde's `flatten`, `tag` and
//! `untagged`.
//!
//! These attributes buffer the value first, and hide the serde names of the types inside. A field
//! with this module reads records and 128-bit integers there, and has its struct's module checked.
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use tiebeam_wire::{Term, value};
//!
//! #[derive(Serialize, Deserialize, Debug, PartialEq)]
//! #[serde(tag = "type", rename_all = "snake_case")]
//! enum Event {
//!     Drawn {
//!         #[serde(with = "tiebeam_wire::value::unbuffered")]
//!         shape: Circle,
//!     },
//! }
//!
//! #[derive(Serialize, Deserialize, Debug, PartialEq)]
//! #[serde(rename = "circle")]
//! struct Circle {
//!     radius: f64,
//! }
//!
//! let event: Event = value::from_term(&Term::parse("#{type => drawn, shape => {circle, 1.5}}")?)?;
//! assert_eq!(event, Event::Drawn { shape: Circle { radius: 1.5 } });
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error as _};
use serde::ser::{Serialize, Serializer};

use super::embedded::is_ours;
use super::from_term;
use crate::Term;

/// Serializes a value as usual.
pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.serialize(serializer)
}

/// Deserializes a value from the original term.
pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    // Other formats, and values outside serde's buffer, are read directly.
    if is_ours::<D::Error>() && deserializer.is_human_readable() {
        from_term(&Term::deserialize(deserializer)?).map_err(D::Error::custom)
    } else {
        T::deserialize(deserializer)
    }
}
