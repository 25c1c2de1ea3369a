//! UUIDs as Ecto represents them.

use std::fmt;
use std::str::FromStr;

use serde::de::{self, Deserialize, Deserializer, Visitor};
use serde::ser::{Serialize, Serializer};

use super::InvalidValue;
use crate::Term;
use crate::value::{from_term, is_ours, uuid_bytes};

/// The offsets of the hyphens in the text form.
const HYPHENS: [usize; 4] = [8, 13, 18, 23];

/// An `Ecto.UUID`: a string such as `"550e8400-e29b-41d4-a716-446655440000"`. It is read in either
/// case, or from its 16 bytes, and written in lowercase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(u128);

impl Uuid {
    /// Creates a UUID from its raw bytes.
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }

    /// Returns the raw bytes.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl FromStr for Uuid {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let append = |value: u128, (at, c): (usize, char)| match HYPHENS.contains(&at) {
            true => (c == '-').then_some(value),
            false => Some(value << 4 | u128::from(c.to_digit(16)?)),
        };
        let value = (text.len() == 36).then(|| text.char_indices().try_fold(0, append));
        let invalid = "invalid UUID, expected 32 hexadecimal digits in groups of 8-4-4-4-12";
        value
            .flatten()
            .map(Self)
            .ok_or_else(|| InvalidValue(invalid.into()))
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = format!("{:032x}", self.0);
        for at in HYPHENS {
            text.insert(at, '-');
        }
        f.write_str(&text)
    }
}

impl Serialize for Uuid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Uuid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = Uuid;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the text of a UUID")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Uuid, E> {
                text.parse().map_err(E::custom)
            }
        }

        if !is_ours::<D::Error>() {
            return deserializer.deserialize_str(Text);
        }
        let term = Term::deserialize(deserializer)?;
        match uuid_bytes(&term) {
            Some(bytes) => Ok(Self::from_bytes(bytes)),
            None => Text.visit_str(&from_term::<String>(&term).map_err(de::Error::custom)?),
        }
    }
}
