//! Passes a command's options to `tiebeam_node` as variables, so that an option means the same as
//! its variable does in an application or a service.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::sync::Once;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use tiebeam_node::Cookie;
use tiebeam_node::application::Settings;
use tracing::warn;

use super::environment::variable;
use crate::failure::Failure;

/// The unparsed values of the options that a command declares after this field. Each earlier field
/// has taken its values out of the matches.
pub(crate) struct Values(Vec<Value>);

struct Value {
    long: String,
    text: OsString,
    is_typed: bool,
}

impl Value {
    fn to_variable(&self) -> (String, OsString) {
        // A shell has already removed the quotes that are not part of the text.
        let is_verbatim = self.is_typed && self.long == "metadata";
        let mut text = OsString::from(if is_verbatim { "verbatim:" } else { "" });
        text.push(&self.text);
        (variable(&self.long), text)
    }
}

impl Values {
    /// Adds a variable that has no option, named as its option would be.
    pub(crate) fn add_variable(&mut self, long: &str) {
        if let Some(text) = std::env::var_os(variable(long)) {
            self.0.push(Value {
                long: long.to_owned(),
                text,
                is_typed: false,
            });
        }
    }

    /// Returns the settings of a node with this name and cookie, without those of `--discover`.
    pub(crate) fn settings(&self, name: &str, cookie: &Cookie) -> Result<Settings, Failure> {
        // A client may try several names.
        static WARN: Once = Once::new();
        let identity = [("name", name), ("cookie", cookie.as_str())];
        let identity = identity.map(|(long, text)| (variable(long), text.into()));
        let variables = self.0.iter().map(Value::to_variable).chain(identity);
        let (settings, warnings) = Settings::from_options(variables.collect());
        WARN.call_once(|| {
            for warning in warnings {
                warn!("{}", self.with_option_names(&warning));
            }
        });
        settings.map_err(|error| Failure::usage(self.with_option_names(&error)))
    }

    /// Replaces the variables in a message with the options that the user has typed instead.
    fn with_option_names(&self, message: &str) -> String {
        let rename = |word: &str| {
            let name = word.trim_end_matches([':', ';', ',']);
            match self
                .0
                .iter()
                .find(|value| value.is_typed && variable(&value.long) == name)
            {
                Some(value) => word.replace(name, &format!("--{}", value.long)),
                None => word.to_owned(),
            }
        };
        message.split(' ').map(rename).collect::<Vec<_>>().join(" ")
    }
}

impl FromArgMatches for Values {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let value = |id: &clap::Id| {
            let texts: Vec<_> = matches.get_raw(id.as_str())?.collect();
            Some(Value {
                long: id.as_str().replace('_', "-"),
                text: texts.join(OsStr::new(",")),
                is_typed: matches.value_source(id.as_str()) == Some(ValueSource::CommandLine),
            })
        };
        Ok(Self(matches.ids().filter_map(value).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Adds no option.
impl Args for Values {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Hides the values, which may include the cookie.
impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Values(..)")
    }
}
