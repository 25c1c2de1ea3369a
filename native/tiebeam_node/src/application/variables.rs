//! Typed access to the `TIEBEAM_*` variables. Each error names its variable.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use tiebeam_core::Setting;

use crate::util::list::split_list;

/// The non-empty `TIEBEAM_*` variables, by their names without the prefix.
pub(crate) struct Variables(HashMap<String, Value>);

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
            (!text.is_empty()).then_some((name, Value { text, raw }))
        });
        Self(variables.collect())
    }

    /// Returns a value literally.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.text.as_str())
    }

    pub(super) fn path(&self, name: &str) -> Option<&Path> {
        self.0.get(name).map(|value| Path::new(&value.raw))
    }

    /// Parses a value, without the quotes and whitespace that env files leave around it.
    pub(crate) fn read<T, E: Display>(
        &self,
        name: &str,
        parse: Parser<T, E>,
    ) -> Result<Option<T>, String> {
        let text = self.text(name).map(Setting::trim);
        let text = text.filter(|text| !text.is_empty());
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

    /// Reads a comma-separated list whose items may contain spaces.
    pub(crate) fn labels(&self, name: &str) -> Vec<String> {
        let items = self.text(name).unwrap_or_default().split(',');
        let items = items.map(str::trim).filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }
}

type Parser<T, E> = fn(&str) -> Result<T, E>;

fn parsed<T, E: Display>(name: &str, text: &str, parse: Parser<T, E>) -> Result<T, String> {
    parse(text).map_err(|error| format!("invalid value for TIEBEAM_{name}: {error}"))
}

pub(super) fn flag(text: &str) -> Result<bool, &'static str> {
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
