//! Checks for values that serde converts out of this crate's sight.
//!
//! Behind `flatten`, `tag` and `untagged`, serde copies the input into a buffer and builds Rust
//! values from there. It ignores `__struct__`, never reveals a struct's serde name, and casts
//! numbers with `as`. The only thing it reports is what a type expected when the input is wrong.
//!
//! So the first pass records the *suspects* that entered a buffer: Elixir structs, and numbers that
//! a float may not hold. Each one is then *probed*: the input is read again with a marker in its
//! place, and the resulting errors name the Rust types that tried to read it. Input without
//! suspects is read once.

use std::cell::RefCell;
use std::collections::HashSet;

use serde::de::{Expected, Unexpected};

use super::Error;

/// Stands in for the probed value. The deserializer passes no other `char` to a buffer.
pub(super) const MARKER: char = char::MAX;

/// Maximum number of distinct suspects in one value. Each costs a pass over the input.
const PROBES_MAX: usize = 256;

thread_local! {
    static STATE: RefCell<Option<State>> = const { RefCell::new(None) };
}

/// A value that a Rust type may have misread.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Suspect {
    /// An Elixir struct of this module.
    Struct(String),
    /// A float outside the range of `f32`.
    Float,
    /// An integer that `f64` cannot represent.
    Integer,
}

/// A suspect and its surroundings. Equal sites, such as the elements of a list, are probed once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Site {
    suspect: Suspect,
    /// The enclosing field and tuple element.
    field: (String, usize),
    /// The number of untagged variants that failed on their fields before one matched.
    rejected: usize,
}

#[derive(Default)]
struct State {
    /// The number of positions so far in this pass.
    positions: usize,
    /// The position that this pass probes.
    target: Option<usize>,
    /// What each type that met the marker expected instead.
    readers: Vec<String>,
    /// The suspects in the current buffer.
    buffered: Vec<(usize, Site)>,
    rejected: usize,
    /// The suspects in earlier buffers.
    sites: Vec<(usize, Site)>,
    seen: HashSet<Site>,
}

impl State {
    fn close_buffer(&mut self) {
        let rejected = std::mem::take(&mut self.rejected);
        for (position, site) in self.buffered.drain(..) {
            let site = Site { rejected, ..site };
            if self.sites.len() <= PROBES_MAX && self.seen.insert(site.clone()) {
                self.sites.push((position, site));
            }
        }
    }
}

fn with_state<T>(change: impl FnOnce(&mut State) -> T) -> Option<T> {
    STATE.with_borrow_mut(|state| state.as_mut().map(change))
}

/// Numbers the next potential suspect. Returns `None` if [`MARKER`] must take its place.
pub(super) fn next_position() -> Option<usize> {
    let next = |state: &mut State| {
        state.positions += 1;
        Some(state.positions).filter(|position| state.target != Some(*position))
    };
    with_state(next).unwrap_or(Some(0))
}

/// Records that serde starts to fill another buffer.
pub(super) fn open_buffer() {
    with_state(State::close_buffer);
}

/// Records a suspect in the current buffer.
pub(super) fn suspect(position: usize, suspect: Suspect, field: (String, usize)) {
    let site = Site {
        suspect,
        field,
        rejected: 0,
    };
    with_state(|state| state.buffered.push((position, site)));
}

/// Records that a struct lacked a field or had an unknown one.
pub(super) fn reject_variant() {
    with_state(|state| state.rejected += 1);
}

/// Records a type error, if the marker caused it.
pub(super) fn mismatch(found: Unexpected<'_>, expected: &dyn Expected) {
    let is_marker = match found {
        Unexpected::Char(found) => found == MARKER,
        Unexpected::Str(found) => found.chars().eq([MARKER]),
        _ => false,
    };
    if is_marker {
        let expected = expected.to_string();
        with_state(|state| state.readers.push(expected));
    }
}

/// Runs `read`, then probes its suspects. Calls may nest.
pub(super) fn checked<T>(mut read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let (value, mut state) = run(None, &mut read);
    let value = value?;
    state.close_buffer();
    if state.sites.len() > PROBES_MAX {
        return Err(Error::shape(format!(
            "more than {PROBES_MAX} different structs or large numbers behind serde's flatten, \
             tag or untagged; read the value as a Term and convert its parts"
        )));
    }
    for (position, site) in state.sites {
        let (probed, state) = run(Some(position), &mut read);
        if let Some(message) = misread(&site, &state.readers, probed.is_ok()) {
            return Err(match probed {
                Err(error) => error.with_message(message),
                Ok(_) => Error::shape(message),
            });
        }
    }
    Ok(value)
}

fn run<T>(target: Option<usize>, read: impl FnOnce() -> T) -> (T, State) {
    struct Outer(Option<State>);
    impl Drop for Outer {
        fn drop(&mut self) {
            STATE.set(self.0.take());
        }
    }
    let _outer = Outer(STATE.replace(Some(State {
        target,
        ..State::default()
    })));
    (read(), STATE.take().unwrap_or_default())
}

/// Describes how the first pass misread a suspect, if it did. `has_fallback` means that some type
/// accepted even the marker, as a catch-all variant does.
fn misread(site: &Site, readers: &[String], has_fallback: bool) -> Option<String> {
    let mut readers = readers.iter().map(String::as_str);
    let field = match site.field.0.as_str() {
        "" => String::new(),
        field => format!(" in field `{field}`"),
    };
    match &site.suspect {
        Suspect::Float => {
            let reader = readers.find(|reader| matches!(*reader, "f32" | "f64"))?;
            (reader == "f32").then(|| format!("the float{field} is out of range for f32"))
        }
        Suspect::Integer => {
            let wide = ["i64", "u64", "isize", "usize", "f32", "f64"];
            let reader = readers.find(|reader| wide.contains(reader))?;
            let is_float = reader.starts_with('f');
            is_float.then(|| format!("the integer{field} has no exact {reader} representation"))
        }
        Suspect::Struct(module) => {
            // Untagged variants are tried in order, so the last of these got the struct.
            let tried: Vec<&str> = readers
                .filter(|reader| reader.starts_with("struct ") || *reader == "a map")
                .take(site.rejected + 1)
                .collect();
            if has_fallback && tried.len() <= site.rejected {
                return None;
            }
            let reader = struct_identifier(tried.last()?)?;
            let mut identifiers = tried.iter().filter_map(|reader| struct_identifier(reader));
            if identifiers.any(|identifier| is_named_after(identifier, module)) {
                return None;
            }
            Some(format!(
                "cannot read %{module}{{}}{field} as {reader}: behind serde's flatten, tag or \
                 untagged, a Rust struct must be named like the Elixir struct. Use \
                 #[serde(tag = \"__struct__\")] on the enum, or \
                 #[serde(with = \"tiebeam_wire::value::unbuffered\")] on the field"
            ))
        }
    }
}

/// Extracts `User` from "struct User", which is what derived code expects.
fn struct_identifier(expected: &str) -> Option<&str> {
    let identifier = expected.strip_prefix("struct ")?;
    (!identifier.contains(' ')).then_some(identifier)
}

/// Whether the identifier spells the last segments of the module: `Created` or `UserCreated` for
/// `MyApp.User.Created`.
fn is_named_after(identifier: &str, module: &str) -> bool {
    let mut suffix = String::new();
    module.rsplit('.').any(|segment| {
        suffix.insert_str(0, segment);
        suffix.eq_ignore_ascii_case(identifier)
    })
}
