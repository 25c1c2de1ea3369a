//! Reads and writes fields of other crates' types as Elixir's structs.
//!
//! | feature | Rust | Elixir |
//! |---|---|---|
//! | `chrono` | `NaiveDate`, `NaiveTime`, `NaiveDateTime`, `DateTime<Utc>` | `Date`, `Time`, `NaiveDateTime`, `DateTime` |
//! | `jiff` | `civil::Date`, `civil::Time`, `civil::DateTime`, `Timestamp` | the same |
//! | `rust_decimal` | `Decimal` | `Decimal` |
//! | `uuid` | `Uuid` | `Ecto.UUID` |
//!
//! Each pair also converts with `TryFrom`, in both directions. A value that the target cannot hold
//! is an error, with two exceptions: times are truncated to microseconds and written with precision
//! 6, and a `DateTime` in another time zone becomes the same instant in UTC.
//!
//! ```
//! # #[cfg(feature = "chrono")]
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Invoice {
//!     #[serde(with = "tiebeam_wire::elixir::convert")]
//!     due: Option<chrono::NaiveDate>,
//! }
//! ```

use serde::de::{DeserializeOwned, Error as _};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::InvalidValue;

/// Implements [`Convert`] through the `TryFrom` conversions between the two types.
#[allow(unused_macros, reason = "only optional features use it")]
macro_rules! convert {
    ($type:ty => $elixir:ty) => {
        impl $crate::elixir::convert::Convert for $type {
            type Elixir = $elixir;

            fn to_elixir(&self) -> Result<$elixir, InvalidValue> {
                <$elixir>::try_from(*self).map_err(InvalidValue::from)
            }

            fn from_elixir(value: $elixir) -> Result<Self, InvalidValue> {
                Self::try_from(value).map_err(InvalidValue::from)
            }
        }
    };
}

#[cfg(feature = "chrono")]
mod chrono;
#[cfg(feature = "jiff")]
mod jiff;
#[cfg(feature = "rust_decimal")]
mod rust_decimal;
#[cfg(feature = "uuid")]
mod uuid;

/// A type that has a counterpart among Elixir's types.
pub trait Convert: Sized {
    /// The counterpart.
    type Elixir: Serialize + DeserializeOwned;

    /// Converts the value to its counterpart.
    fn to_elixir(&self) -> Result<Self::Elixir, InvalidValue>;

    /// Converts the counterpart to a value.
    fn from_elixir(value: Self::Elixir) -> Result<Self, InvalidValue>;
}

impl<T: Convert> Convert for Option<T> {
    type Elixir = Option<T::Elixir>;

    fn to_elixir(&self) -> Result<Self::Elixir, InvalidValue> {
        self.as_ref().map(T::to_elixir).transpose()
    }

    fn from_elixir(value: Self::Elixir) -> Result<Self, InvalidValue> {
        value.map(T::from_elixir).transpose()
    }
}

impl<T: Convert> Convert for Vec<T> {
    type Elixir = Vec<T::Elixir>;

    fn to_elixir(&self) -> Result<Self::Elixir, InvalidValue> {
        self.iter().map(T::to_elixir).collect()
    }

    fn from_elixir(values: Self::Elixir) -> Result<Self, InvalidValue> {
        values.into_iter().map(T::from_elixir).collect()
    }
}

/// Writes a value as its Elixir counterpart.
pub fn serialize<T: Convert, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value
        .to_elixir()
        .map_err(S::Error::custom)?
        .serialize(serializer)
}

/// Reads a value from its Elixir counterpart.
pub fn deserialize<'de, T: Convert, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::from_elixir(T::Elixir::deserialize(deserializer)?).map_err(D::Error::custom)
}
