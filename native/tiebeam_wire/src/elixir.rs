//! Elixir's standard data types, and terms in Elixir syntax.
//!
//! | Elixir | Rust |
//! |---|---|
//! | `Date`, `Time`, `NaiveDateTime`, `DateTime` | [`Date`], [`Time`], [`NaiveDateTime`], [`DateTime`] |
//! | `Decimal` | [`Decimal`] |
//! | `Ecto.UUID` | [`Uuid`] |
//! | `MapSet` | [`MapSet`] |
//! | keyword list | [`Keyword`] |
//! | iodata | [`Binary`](crate::Binary) |
//! | any other struct | a struct with a [`struct_tag!`] field |
//!
//! Each type reads only its own struct, validates it, and writes it back unchanged. [`convert`]
//! connects them to `chrono`, `jiff`, `rust_decimal` and `uuid`.
//!
//! ```
//! use tiebeam_wire::elixir::{Date, Keyword, inspect};
//! use tiebeam_wire::value::to_term;
//!
//! #[derive(serde::Serialize)]
//! struct Options {
//!     due: Date,
//!     notify: bool,
//! }
//!
//! let options = Keyword(Options { due: Date::new(2024, 2, 29)?, notify: true });
//! assert_eq!(inspect(&to_term(&options)?).to_string(), "[due: ~D[2024-02-29], notify: true]");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod calendar;
pub mod convert;
mod decimal;
mod fields;
mod inspect;
mod keyword;
mod map_set;
mod struct_tag;
mod uuid;

pub use self::uuid::Uuid;
#[doc(inline)]
pub use crate::__struct_tag as struct_tag;
pub use calendar::{Date, DateTime, NaiveDateTime, Time};
pub use decimal::Decimal;
pub use inspect::{Inspect, inspect};
pub use keyword::Keyword;
pub use map_set::MapSet;

/// A value is invalid, or the target type cannot represent it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(String);

impl From<std::convert::Infallible> for InvalidValue {
    fn from(never: std::convert::Infallible) -> Self {
        match never {}
    }
}
