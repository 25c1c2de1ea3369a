//! Reads options from environment variables: `TIEBEAM_` and the option's name, as `TIEBEAM_DATA_DIR` for `--data-dir`.

use std::collections::HashSet;
use std::ffi::OsString;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Command};

/// The options of `tiebeam node` without a variable: they make sense only on a typed command line.
const TYPED: [&str; 4] = ["fixture", "json", "help", "version"];

/// The values that turn a flag off. `clap` reads the same words.
const OFF: [&str; 7] = ["", "0", "false", "f", "no", "n", "off"];

/// Binds the options of `tiebeam node`, and `--timeout`, to their variables, in all commands that have them. `line` is the
/// typed command line. Its options take precedence over variables, also over those of options that they exclude.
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
                from_variable(arg, line)
            }
            _ => arg,
        })
    };
    bind(command).mut_subcommands(bind)
}

/// The options that cannot be combined with one that was typed.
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

fn from_variable(mut arg: Arg, line: &[OsString]) -> Arg {
    let name = variable(arg.get_long().unwrap_or_default());
    let value = std::env::var_os(&name).map(|value| value.to_string_lossy().to_lowercase());
    let is_flag = matches!(arg.get_action(), ArgAction::SetTrue);
    // Deployments pass on variables that are empty. A flag that is off must not exclude other options.
    let off = if is_flag { &OFF[..] } else { &OFF[..1] };
    if value.is_some_and(|value| off.contains(&value.as_str())) {
        return arg;
    }
    if is_flag {
        arg = arg.value_parser(BoolishValueParser::new());
    }
    // This variable also takes blanks between its values.
    if arg.get_long() == Some("discover") && !is_typed(&arg, line) {
        arg = arg.value_delimiter(' ');
    }
    // The values are hidden, because users paste the help into tickets, and one of the values is the cookie.
    arg.env(OsString::from(name)).hide_env_values(true)
}

fn variable(long: &str) -> String {
    match long {
        // Kubernetes sets TIEBEAM_PORT to a URL if a service has the name tiebeam.
        "port" => "TIEBEAM_LISTEN_PORT".to_owned(),
        long => format!("TIEBEAM_{}", long.replace('-', "_").to_uppercase()),
    }
}
