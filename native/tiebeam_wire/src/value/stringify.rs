//! Reads Elixir's dates, times and decimals where a Rust type expects a string.

use serde::de::DeserializeOwned;

use super::containers::STRUCT;
use super::from_term;
use crate::elixir::{Date, DateTime, Decimal, NaiveDateTime, Time};
use crate::term::{Map, Term};

/// Maximum number of keys in one of these structs.
pub(super) const KEYS_MAX: usize = 16;

/// Formats a date or time in ISO 8601, and a decimal as `Decimal.to_string/1` does. Returns `None`
/// for any other map.
pub(super) fn text(map: Map) -> Option<String> {
    fn display<T: DeserializeOwned + ToString>(map: Map) -> Option<String> {
        Some(from_term::<T>(&Term::Map(map)).ok()?.to_string())
    }

    match map.get_atom(STRUCT)?.as_atom()?.as_str() {
        "Elixir.Date" => display::<Date>(map),
        "Elixir.Time" => display::<Time>(map),
        "Elixir.NaiveDateTime" => display::<NaiveDateTime>(map),
        "Elixir.DateTime" => display::<DateTime>(map),
        "Elixir.Decimal" => display::<Decimal>(map),
        _ => None,
    }
}
