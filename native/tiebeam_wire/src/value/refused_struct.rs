//! Names an Elixir struct in the error of a type that refused it. Serde sees only a map.

use std::borrow::Cow;

use super::containers::STRUCT;
use super::input::{Checkpoint, Input};
use super::{Deserializer, Error};
use crate::decode::Head;

/// How a type says that it reads no map.
pub(super) const NO_MAP: &str = "invalid type: map,";

/// How a type that reads maps says that this one has other keys.
const OTHER_KEYS: [&str; 5] = [
    "invalid type: the atom Elixir.",
    "missing field",
    "unknown field",
    "expected the fields of",
    "data did not match any variant",
];

impl<'de> Deserializer<'de> {
    /// Calls [`explain`] for the term at `start`, whose read has just failed.
    #[cold]
    pub(super) fn name_struct(&self, error: &mut Error, start: Checkpoint<'de>, is_buffered: bool) {
        if error.outermost_message().is_some() {
            let mut input = self.input.clone();
            input.rewind(start);
            explain(error, input, is_buffered);
        }
    }
}

/// Adds the struct at the start of `input` to the error of the type that read it. Returns whether
/// the error has changed.
///
/// `is_buffered` says that serde has buffered parts of the term. An error about a map may then be
/// about one of those parts, because paths stop at the buffer.
pub(super) fn explain(error: &mut Error, input: Input<'_>, is_buffered: bool) -> bool {
    let Some(message) = error.outermost_message() else {
        return false;
    };
    let is_no_map = message.starts_with(NO_MAP);
    let is_mismatch = is_no_map || OTHER_KEYS.iter().any(|start| message.starts_with(start));
    let module = is_mismatch.then(|| module(input)).flatten();
    let Some(name) = module.as_deref().and_then(|it| it.strip_prefix("Elixir.")) else {
        return false;
    };
    let remedy = remedy(name).filter(|remedy| !message.ends_with(remedy));
    let is_named = is_no_map && (!is_buffered || remedy.is_some());
    if is_named {
        message.replace_range(..NO_MAP.len(), &format!("invalid type: %{name}{{}},"));
    }
    if let Some(remedy) = remedy {
        message.extend(["; ", remedy]);
    }
    is_named || remedy.is_some()
}

/// The remedy for a struct that looks like a number or a list in Elixir.
fn remedy(name: &str) -> Option<&'static str> {
    match name {
        "Decimal" => Some(
            "convert the %Decimal{} with Decimal.to_float/1, to_integer/1 or to_string/1, or read \
             it as a tiebeam_node::elixir::Decimal",
        ),
        "Range" => Some(
            "convert the Range with Enum.to_list/1, or read it as a struct with the fields first, \
             last and step",
        ),
        _ => None,
    }
}

/// The `__struct__` of the next term.
fn module(mut input: Input<'_>) -> Option<Cow<'_, str>> {
    let Head::Map(len) = input.head().ok()? else {
        return None;
    };
    for _ in 0..len {
        let is_module = matches!(input.peek().ok()?, Head::Atom(key) if key == STRUCT);
        input.skip().ok()?;
        if is_module && let Head::Atom(module) = input.peek().ok()? {
            return Some(module);
        }
        input.skip().ok()?;
    }
    None
}
