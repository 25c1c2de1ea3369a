//! Maps options to `TIEBEAM_*` environment variables, such as `TIEBEAM_DATA_DIR` for `--data-dir`.

use std::any::TypeId;
use std::collections::HashSet;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command};
use tiebeam_node::application::cli::{flag, is_empty, trim};
use tiebeam_node::{Cookie, split_list};

/// Options of `tiebeam node` that only make sense on the command line and have no variable.
const TYPED: [&str; 4] = ["fixture", "json", "help", "version"];

/// Binds `--timeout` and the options of `tiebeam node` to their variables, in every subcommand that
/// has them. An option on the command line (`line`) overrides its own variable and those of
/// conflicting options.
pub(super) fn bind(command: Command, line: &[OsString]) -> Command {
    let mut bound: HashSet<String> = command
        .find_subcommand("node")
        .into_iter()
        .flat_map(Command::get_arguments)
        .chain(command.get_arguments())
        .filter_map(Arg::get_long)
        .filter(|long| !TYPED.contains(long))
        .map(str::to_owned)
        .collect();
    bound.insert("timeout".to_owned());
    let bind = |command: Command| {
        let excluded = excluded(&command, line);
        command.mut_args(|arg| match arg.get_long() {
            Some(long) if bound.contains(long) && !excluded.contains(arg.get_id().as_str()) => {
                from_variable(arg)
            }
            _ => arg,
        })
    };
    bind(command).mut_subcommands(bind)
}

/// Returns the options that conflict with one given on the command line.
fn excluded(command: &Command, line: &[OsString]) -> HashSet<String> {
    let mut excluded = HashSet::new();
    for arg in command.get_arguments() {
        for other in command.get_arg_conflicts_with(arg) {
            for (typed, excludes) in [(arg, other), (other, arg)] {
                if is_typed(typed, line) {
                    excluded.insert(excludes.get_id().to_string());
                }
            }
        }
    }
    excluded
}

fn is_typed(arg: &Arg, line: &[OsString]) -> bool {
    let Some(long) = arg.get_long() else {
        return false;
    };
    line.iter().any(|word| {
        let option = word.to_str().and_then(|word| word.strip_prefix("--"));
        option.is_some_and(|option| option.split('=').next() == Some(long))
    })
}

fn from_variable(mut arg: Arg) -> Arg {
    let name = variable(arg.get_long().unwrap_or_default());
    if let Some(value) = std::env::var_os(&name) {
        let value = value.to_string_lossy();
        if is_unset(&arg, &value) {
            return arg;
        }
        if matches!(arg.get_action(), ArgAction::SetTrue) {
            arg = arg.value_parser(|text: &str| flag(trim(text)));
        } else if trim(&value) != value && !accepts_untrimmed(&arg) {
            // `clap` cannot trim a variable, but a default also yields to the command line.
            let value = trim(&value).to_owned();
            return arg.default_value(value).hide_default_value(true);
        }
    }
    // Hide the values: they include the cookie, and users paste help output into tickets.
    arg.env(OsString::from(name)).hide_env_values(true)
}

/// Deployments pass empty variables through. A flag that is off must not conflict with other
/// options either.
fn is_unset(arg: &Arg, value: &str) -> bool {
    match arg.get_action() {
        ArgAction::SetTrue if flag(trim(value)) == Ok(false) => true,
        ArgAction::Append => split_list(trim(value)).next().is_none(),
        _ => is_empty(&variable(arg.get_long().unwrap_or_default()), value),
    }
}

/// Whether `clap` passes the value on, for `tiebeam_node` to trim.
fn accepts_untrimmed(arg: &Arg) -> bool {
    let types = [
        TypeId::of::<String>(),
        TypeId::of::<PathBuf>(),
        TypeId::of::<Cookie>(),
    ];
    let parsed = arg.get_value_parser().type_id();
    types.into_iter().any(|id| parsed == id)
}

pub(super) fn variable(long: &str) -> String {
    match long {
        // Kubernetes sets TIEBEAM_PORT to a URL if a service is named tiebeam.
        "port" => "TIEBEAM_LISTEN_PORT".to_owned(),
        long => format!("TIEBEAM_{}", long.replace('-', "_").to_uppercase()),
    }
}
