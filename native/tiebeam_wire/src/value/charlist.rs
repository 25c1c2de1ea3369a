//! Serializes a string as a charlist, which is Erlang's `string()`:
//! `#[serde(with = "tiebeam_wire::value::charlist")]`.

use serde::de::{Deserialize, Deserializer};
use serde::ser::{Serialize, Serializer};

use super::embedded::is_ours;
use crate::Term;

/// Serializes text as a list of code points. Other formats get a string.
pub fn serialize<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    if is_ours::<S::Error>() {
        Term::charlist(text).serialize(serializer)
    } else {
        serializer.serialize_str(text)
    }
}

/// Deserializes a string as usual.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer)
}
