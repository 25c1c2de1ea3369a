//! Checks for values that serde converts out of this crate's sight.
//!
//! Behind `flatten`, `tag` and `untagged`, serde copies the input into a buffer and builds Rust
//! values from there. It ignores `__struct__`, never reveals a struct's serde name, and casts
//! numbers with `as`. The only thing it reports is what a type expected when the input is wrong.
//!
//! The first pass therefore records the *suspects* that entered a buffer: Elixir structs, and
//! numbers that a float may not hold. Each one is then *probed*: the input is read again with an
//! invalid value in its place, and the resulting errors name the Rust types that tried to read it.
//! Input without suspects is read once.
//!
//! Probing cannot verify a struct's module: a struct renamed to another module behaves exactly like
//! one without a `rename`, which may read any struct. It only detects [shadowed](shadowing)
//! variants of untagged enums. The exact check is [`struct_tag!`](crate::elixir::struct_tag).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::de::{Expected, Unexpected};

use super::Error;

/// Replaces a probed number or module. The deserializer passes no other `char` to a buffer.
pub(super) const MARKER: char = char::MAX;

/// Maximum number of distinct numbers, and of distinct structs, probed in one value. Each costs a
/// pass over the input. Further numbers are an error; further structs are not probed.
const PROBES_MAX: usize = 256;

thread_local! {
    static STATE: RefCell<Option<State>> = const { RefCell::new(None) };
}

/// A value that a Rust type may have misread.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspect {
    /// An Elixir struct of this module.
    Struct(String),
    /// A float outside the range of `f32`.
    Float,
    /// An integer that `f64` cannot represent.
    Integer,
    /// `undefined`, buffered as the name of a variant.
    Undefined,
}

/// A suspect and its surroundings. Equal sites, such as the elements of a list, are probed once.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Site {
    suspect: Suspect,
    /// The enclosing field and tuple element.
    field: (String, usize),
}

/// The part of the input that a probe replaces.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    /// The number or map at this position.
    Value(usize),
    /// The `__struct__` value of the map at this position.
    Module(usize),
}

/// A Rust type that rejected the replacement.
struct Reader {
    expected: String,
    /// Index of the most recent buffer.
    buffer: usize,
    /// Number of earlier errors since that buffer was opened.
    errors: usize,
}

#[derive(Default)]
struct State {
    /// `None` in the first pass.
    target: Option<Target>,
    /// Number of potential suspects so far.
    positions: usize,
    /// Index of the most recent buffer.
    buffer: usize,
    /// Number of errors by buffer. An untagged enum discards one for each variant that fails.
    errors: BTreeMap<usize, usize>,
    readers: Vec<Reader>,
    numbers: Vec<(usize, Site)>,
    structs: Vec<(usize, Site)>,
    seen: BTreeSet<Site>,
}

impl State {
    fn errors_in(&self, buffer: usize) -> usize {
        self.errors.get(&buffer).copied().unwrap_or(0)
    }

    /// Whether a probe's reader accepted the original value in this pass: no error followed it.
    fn accepted(&self, reader: &Reader) -> bool {
        self.errors_in(reader.buffer) == reader.errors
    }
}

fn with_state<T>(change: impl FnOnce(&mut State) -> T) -> Option<T> {
    STATE.with_borrow_mut(|state| state.as_mut().map(change))
}

/// Numbers the next potential suspect. Returns `None` if this pass replaces it.
pub(super) fn next_position() -> Option<usize> {
    let next = |state: &mut State| {
        state.positions += 1;
        Some(state.positions).filter(|position| state.target != Some(Target::Value(*position)))
    };
    with_state(next).unwrap_or(Some(0))
}

/// Whether this pass replaces the module of the struct at `position`.
pub(super) fn replaces_module(position: usize) -> bool {
    with_state(|state| state.target == Some(Target::Module(position))).unwrap_or(false)
}

/// Records that serde starts to fill another buffer.
pub(super) fn open_buffer() {
    with_state(|state| state.buffer += 1);
}

/// Records a suspect that enters a buffer.
pub(super) fn suspect(position: usize, suspect: Suspect, field: (String, usize)) {
    let site = Site { suspect, field };
    with_state(|state| {
        let sites = match site.suspect {
            Suspect::Struct(_) => &mut state.structs,
            Suspect::Float | Suspect::Integer | Suspect::Undefined => &mut state.numbers,
        };
        if sites.len() <= PROBES_MAX && !state.seen.contains(&site) {
            state.seen.insert(site.clone());
            sites.push((position, site));
        }
    });
}

/// Counts an error, which serde may discard.
pub(super) fn count_error() {
    with_state(|state| *state.errors.entry(state.buffer).or_default() += 1);
}

/// Whether a type error was caused by [`MARKER`].
pub(super) fn is_marker(found: Unexpected<'_>) -> bool {
    match found {
        Unexpected::Char(found) => found == MARKER,
        Unexpected::Str(found) => found.chars().eq([MARKER]),
        _ => false,
    }
}

/// Records what a type expected instead of the replacement. Call it before counting the error.
pub(super) fn record_reader(expected: &dyn Expected) {
    let expected = expected.to_string();
    with_state(|state| {
        if state.target.is_some() {
            state.readers.push(Reader {
                expected,
                buffer: state.buffer,
                errors: state.errors_in(state.buffer),
            });
        }
    });
}

/// Runs `read`, then probes its suspects. Calls may nest.
pub(super) fn checked<T>(mut read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let (value, first) = run(None, &mut read);
    let value = value?;
    if first.numbers.len() > PROBES_MAX {
        return Err(Error::shape(format!(
            "more than {PROBES_MAX} fields with large numbers behind serde's flatten, tag or \
             untagged; read the value as a Term and convert its parts"
        )));
    }
    let structs = first.structs.iter().take(PROBES_MAX);
    for (position, site) in first.numbers.iter().chain(structs) {
        let (probed, state) = run(Some(Target::Value(*position)), &mut read);
        let Some(message) = misread(site, &state.readers, &first) else {
            continue;
        };
        if let Suspect::Struct(_) = site.suspect {
            // A type that reads `__struct__` has made its own decision, whatever its identifier.
            let (_, state) = run(Some(Target::Module(*position)), &mut read);
            if state.readers.iter().any(|reader| first.accepted(reader)) {
                continue;
            }
        }
        return Err(match probed {
            Err(error) => error.with_message(message),
            Ok(_) => Error::shape(message),
        });
    }
    Ok(value)
}

fn run<T>(target: Option<Target>, read: impl FnOnce() -> T) -> (T, State) {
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

/// Describes how the first pass misread a suspect, if it did.
fn misread(site: &Site, readers: &[Reader], first: &State) -> Option<String> {
    let mut types = readers.iter().map(|reader| reader.expected.as_str());
    let field = match site.field.0.as_str() {
        "" => String::new(),
        field => format!(" in field `{field}`"),
    };
    match &site.suspect {
        Suspect::Float => {
            let reader = types.find(|reader| matches!(*reader, "f32" | "f64"))?;
            (reader == "f32").then(|| format!("the float{field} is out of range for f32"))
        }
        Suspect::Integer => {
            let wide = ["i64", "u64", "isize", "usize", "f32", "f64"];
            let reader = types.find(|reader| wide.contains(reader))?;
            let is_float = reader.starts_with('f');
            is_float.then(|| format!("the integer{field} has no exact {reader} representation"))
        }
        Suspect::Undefined => {
            let is_enum =
                types.any(|reader| matches!(reader, "string or map" | "variant identifier"));
            (!is_enum && !readers.is_empty()).then(|| format!("undefined{field} is not a string"))
        }
        Suspect::Struct(module) => {
            let (chosen, shadowed) = shadowing(module, readers, first)?;
            Some(format!(
                "cannot read %{module}{{}}{field} as {chosen}, which shadows {shadowed} in an \
                 untagged enum; give {chosen} a `__struct__` field with `elixir::struct_tag!`"
            ))
        }
    }
}

/// Returns the struct that an untagged enum chose, and a later one that is named after `module`.
///
/// A chosen struct with more fields does not count: listing the most specific variant first is the
/// usual way to dispatch on shape.
fn shadowing<'a>(module: &str, readers: &'a [Reader], first: &State) -> Option<(&'a str, &'a str)> {
    let mut readers = readers.iter().skip_while(|reader| !first.accepted(reader));
    let (chosen, chosen_fields) = derived_struct(readers.next()?)?;
    let (shadowed, _) = readers
        .filter(|reader| reader.errors > first.errors_in(reader.buffer))
        .filter_map(derived_struct)
        .find(|(name, fields)| is_named_after(name, module) && *fields >= chosen_fields)?;
    (!is_named_after(chosen, module)).then_some((chosen, shadowed))
}

/// Parses the identifier and field count from "struct User with 2 elements", which is what a
/// derived struct expects instead of an empty sequence.
fn derived_struct(reader: &Reader) -> Option<(&str, usize)> {
    let expected = reader.expected.strip_prefix("struct ")?;
    let (identifier, rest) = expected.split_once(" with ")?;
    Some((identifier, rest.split_once(' ')?.0.parse().ok()?))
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
