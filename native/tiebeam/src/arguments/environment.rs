//! Maps options to `TIEBEAM_*` environment variables, such as `TIEBEAM_DATA_DIR` for `--data-dir`.

use std::collections::HashSet;
use std::ffi::OsString;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Command};
use tiebeam_node::split_list;

/// Options of `tiebeam node` that only make sense on the command line and have no variable.
const TYPED: [&str; 4] = ["fixture", "json", "help", "version"];

/// Values that turn a flag off. Matches what `clap` accepts.
const OFF: [&str; 7] = ["", "0", "false", "f", "no", "n", "off"];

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
    let value = std::env::var_os(&name).map(|value| value.to_string_lossy().to_lowercase());
    let is_flag = matches!(arg.get_action(), ArgAction::SetTrue);
    // Deployments pass empty variables through, so treat those as unset. A flag that is off must
    // not conflict with other options.
    let off = if is_flag { &OFF[..] } else { &OFF[..1] };
    let is_list = matches!(arg.get_action(), ArgAction::Append);
    let is_empty_list = |value: &str| is_list && split_list(value).next().is_none();
    if value.is_some_and(|value| off.contains(&value.as_str()) || is_empty_list(&value)) {
        return arg;
    }
    if is_flag {
        arg = arg.value_parser(BoolishValueParser::new());
    }
    // Hide the values: they include the cookie, and users paste help output into tickets.
    arg.env(OsString::from(name)).hide_env_values(true)
}

pub(super) fn variable(long: &str) -> String {
    match long {
        // Kubernetes sets TIEBEAM_PORT to a URL if a service is named tiebeam.
        "port" => "TIEBEAM_LISTEN_PORT".to_owned(),
        long => format!("TIEBEAM_{}", long.replace('-', "_").to_uppercase()),
    }
}
