//! Typed access to the `TIEBEAM_*` variables. Each error names its variable.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use tiebeam_core::Setting;

use super::names::is_known;
use crate::util::list::split_list;

/// Variables that count as set even if they hold only quotes or whitespace.
const LITERAL: [&str; 5] = ["COOKIE", "CLUSTER_ID", "CLUSTER", "DATA_DIR", "INIT_ARG"];

/// The non-empty `TIEBEAM_*` variables, by their names without the prefix.
pub(crate) struct Variables(BTreeMap<String, Value>);

struct Value {
    text: String,
    /// A path need not be UTF-8.
    raw: OsString,
}

impl Variables {
    pub(crate) fn new(
        variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Self {
        let variables = variables.into_iter().filter_map(|(name, value)| {
            let name = name.into().to_str()?.strip_prefix("TIEBEAM_")?.to_owned();
            let raw: OsString = value.into();
            let text = raw.to_string_lossy().into_owned();
            (!is_empty(&name, &text)).then_some((name, Value { text, raw }))
        });
        Self(variables.collect())
    }

    pub(crate) fn from_process() -> Self {
        Self::new(std::env::vars_os())
    }

    /// Returns the names and the trimmed values.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let variables = self.0.iter();
        variables.map(|(name, value)| (name.as_str(), Setting::trim(&value.text)))
    }

    fn get(&self, name: &str) -> Option<&Value> {
        debug_assert!(is_known(name), "add {name} to application/names.rs");
        self.0.get(name)
    }

    /// Returns a value whose quotes and whitespace are significant, or are trimmed later.
    pub(crate) fn literal(&self, name: &str) -> Option<&str> {
        self.get(name).map(|value| value.text.as_str())
    }

    /// Returns a value without the quotes and whitespace that env files leave around it.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.literal(name).map(trim).filter(|text| !text.is_empty())
    }

    pub(super) fn literal_path(&self, name: &str) -> Option<&Path> {
        self.get(name).map(|value| Path::new(&value.raw))
    }

    pub(super) fn path(&self, name: &str) -> Option<&Path> {
        self.literal_path(name).map(trim_path)
    }

    pub(crate) fn read<T, E: Display>(
        &self,
        name: &str,
        parse: Parser<T, E>,
    ) -> Result<Option<T>, String> {
        let text = self.text(name);
        text.map(|text| parsed(name, text, parse)).transpose()
    }

    /// Reads a flag that is off by default.
    pub(crate) fn is_on(&self, name: &str) -> Result<bool, String> {
        Ok(self.read(name, flag)?.unwrap_or(false))
    }

    pub(super) fn set<T, E: Display>(
        &self,
        to: &mut T,
        name: &str,
        parse: Parser<T, E>,
    ) -> Result<(), String> {
        if let Some(value) = self.read(name, parse)? {
            *to = value;
        }
        Ok(())
    }

    pub(super) fn list<T, E: Display>(
        &self,
        name: &str,
        parse: Parser<T, E>,
    ) -> Result<Vec<T>, String> {
        let items = split_list(self.text(name).unwrap_or_default());
        items.map(|item| parsed(name, item, parse)).collect()
    }

    /// Reads a comma-separated list whose items may contain spaces. Quotes may surround the list or
    /// its items.
    pub(crate) fn labels(&self, name: &str) -> Vec<String> {
        let list = self.literal(name).unwrap_or_default();
        let first = list.split(',').next().unwrap_or_default();
        let list = match Setting::trim(first).starts_with(['"', '\'']) {
            true => Setting::trim(list),
            false => list,
        };
        let items = list.split(',').map(trim).filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }
}

/// Whether a variable counts as unset. The name may have its prefix.
pub fn is_empty(name: &str, value: &str) -> bool {
    match LITERAL.contains(&name.trim_start_matches("TIEBEAM_")) {
        true => value.is_empty(),
        false => Setting::trim(value).is_empty(),
    }
}

/// Drops the quotes and whitespace around a value, unless it starts with `verbatim:`.
pub fn trim(text: &str) -> &str {
    let verbatim = text.strip_prefix("verbatim:");
    verbatim.unwrap_or_else(|| Setting::trim(text))
}

/// Trims a path, unless a file has exactly this name.
pub fn trim_path(path: &Path) -> &Path {
    match path.to_str() {
        Some(text) if !path.exists() => Path::new(trim(text)),
        _ => path,
    }
}

type Parser<T, E> = fn(&str) -> Result<T, E>;

fn parsed<T, E: Display>(name: &str, text: &str, parse: Parser<T, E>) -> Result<T, String> {
    parse(text).map_err(|error| format!("invalid value for TIEBEAM_{name}: {error}"))
}

/// Parses a boolean in any of its common spellings.
pub fn flag(text: &str) -> Result<bool, &'static str> {
    match text.to_lowercase().as_str() {
        "1" | "true" | "t" | "yes" | "y" | "on" => Ok(true),
        "0" | "false" | "f" | "no" | "n" | "off" => Ok(false),
        _ => Err("expected true or false"),
    }
}

pub(crate) fn seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text
        .parse()
        .ok()
        .filter(|value| (0.001..=f64::from(u32::MAX)).contains(value));
    let time = seconds.map(Duration::from_secs_f64);
    time.ok_or("expected a positive number of seconds")
}
