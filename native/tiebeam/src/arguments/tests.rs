//! Checks that the CLI accepts every command shown in the manual, the manifests and the API docs.

use std::fs;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::*;

/// Returns the files that may contain CLI commands: pages, manifests, and Elixir and Rust sources.
fn texts() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut texts = vec![root.join("README.md"), root.join("native/README.md")];
    for dir in ["docs", "examples", "lib", "native/tiebeam_node/src"] {
        collect(&root.join(dir), &mut texts);
    }
    texts
}

fn collect(dir: &Path, texts: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        // Skip the `guide` symlink: its pages are read directly.
        if path.is_dir() && !path.is_symlink() {
            collect(&path, texts);
        } else if ["md", "yaml", "ex", "rs"]
            .iter()
            .any(|suffix| path.extension().is_some_and(|found| found == *suffix))
        {
            texts.push(path);
        }
    }
}

/// Splits a command into words like a shell, stopping at its end, a redirection or a comment.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut quote) = (vec![String::new()], None);
    for character in text.chars() {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None, ' ') if words.last().is_some_and(|word| word == "<") => {
                words.pop();
                break;
            }
            (None, ' ') => words.push(String::new()),
            (None, '#') if words.last().is_some_and(String::is_empty) => break,
            (None, '|' | '>' | ';' | '&' | '`' | ')') => break,
            _ => words.last_mut().unwrap().push(character),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Checks that the CLI accepts a command. Inline mentions may omit arguments and values.
fn assert_accepted(words: &[String], is_inline: bool) -> Result<(), clap::Error> {
    let line = dashes::Line::new(&Arguments::command(), words.iter().map(Into::into));
    let Err(error) = Arguments::try_parse_from(line.words) else {
        return Ok(());
    };
    let no_value =
        || error.get(ContextKind::InvalidValue) == Some(&ContextValue::String(String::new()));
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(()),
        ErrorKind::MissingRequiredArgument if is_inline => Ok(()),
        ErrorKind::InvalidValue if is_inline && no_value() => Ok(()),
        _ => Err(error),
    }
}

/// Returns `(location, line)` for every line of every file.
fn lines() -> impl Iterator<Item = (String, String)> {
    // Substitute the address, as Kubernetes would, and the secret file, which is read during
    // argument parsing.
    let secret = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    texts().into_iter().flat_map(|path| {
        let text = fs::read_to_string(&path).unwrap();
        let lines: Vec<_> = text
            .replace("/run/secrets/gossip", secret)
            .replace("$(POD_IP)", "::1")
            .lines()
            .map(str::to_owned)
            .collect();
        let location = move |(number, line)| (format!("{}:{}", path.display(), number + 1), line);
        lines.into_iter().enumerate().map(location)
    })
}

#[test]
fn documented_commands_parse() {
    let mut seen = 0;
    for (location, line) in lines() {
        for (at, _) in line.match_indices("tiebeam ") {
            let (before, command) = line.split_at(at);
            let is_inline = before.ends_with('`');
            let typed = ["", "$ ", "until ", "- "].contains(&before.trim_start());
            // `tiebeam (` is a label in a diagram, not a command.
            if command.starts_with("tiebeam (") || !is_inline && !typed {
                continue;
            }
            seen += 1;
            let command = words(command);
            if let Err(error) = assert_accepted(&command, is_inline) {
                panic!("{location}: {line}\n{error}");
            }
        }
    }
    assert!(seen > 50, "only {seen} commands were found");
}

#[test]
fn documented_options_exist() {
    let subcommands: Vec<_> = Arguments::command()
        .get_subcommands()
        .map(|command| command.get_name().to_owned())
        .collect();
    for (location, line) in lines() {
        for (at, _) in line.match_indices("`--") {
            let option = &line[at + 1..];
            // Options of elixir, of mix, of cargo and of a Rust service.
            let others = [
                "--sname",
                "--warnings-as-errors",
                "--from",
                "--no-nif",
                "--no-default-features",
                "--target-dir",
                "--contract",
            ];
            if others.iter().any(|other| option.starts_with(other)) {
                continue;
            }
            let exists = subcommands.iter().any(|command| {
                let words = [vec!["tiebeam".to_owned(), command.clone()], words(option)].concat();
                assert_accepted(&words, true).is_ok()
            });
            assert!(exists, "{location}: no command has such an option: {line}");
        }
    }
}

#[test]
fn documented_variables_exist() {
    // Variables of the mix package, of `Tiebeam.Command` and of Kubernetes.
    let others = ["BUILD", "NIF", "NIF_DIGEST", "NIF_FROM", "TOKEN", "PORT"];
    let without_option = [
        "THREADS",
        "MAX_CALLS",
        "MAX_HANDLES",
        "INIT_ARG",
        "DRAIN_TIMEOUT",
        "STUCK_TIMEOUT",
        "CHANNEL",
        "PROCESS",
        "DISCOVERY",
    ];
    let command = environment::bind(Arguments::command(), &[]);
    let commands = command.get_subcommands().chain([&command]);
    let bound: Vec<_> = commands
        .flat_map(clap::Command::get_arguments)
        .filter_map(|argument| argument.get_env()?.to_str())
        .collect();
    let mut seen = 0;
    // Tests have variables of their own.
    for (location, line) in lines().filter(|(location, _)| !location.contains(".rs:")) {
        for (at, start) in line.match_indices("TIEBEAM_") {
            let rest = &line[at + start.len()..];
            let end = rest.find(|next: char| !next.is_ascii_uppercase() && next != '_');
            let name = &rest[..end.unwrap_or(rest.len())];
            seen += 1;
            let variable = format!("{start}{name}");
            let is_prefix = name.is_empty() || rest[name.len()..].starts_with('*');
            let is_bound =
                |bound: &&str| *bound == variable || is_prefix && bound.starts_with(&variable);
            let exists = others.contains(&name)
                || without_option.contains(&name)
                || bound.iter().any(is_bound);
            assert!(exists, "{location}: there is no such variable: {line}");
        }
    }
    assert!(seen > 10, "only {seen} variables were found");
}

#[test]
fn list_options_accept_commas_and_whitespace() {
    let lists = [
        ("join", ["a@h", "b@h"]),
        ("voters", ["a@h", "b@h"]),
        ("address", ["a@h=127.0.0.1:1", "b@h=[::1]:2"]),
        ("http-host", ["a.example", "b.example"]),
        ("discover", ["static:a@h", "dns:b"]),
    ];
    let parse = |long: &str, value: &str| {
        let option = format!("--{long}={value}");
        let parsed = Arguments::try_parse_from(["tiebeam", "node", "--name=n@h", &option]);
        let Command::Node(arguments) = parsed.unwrap().command else {
            panic!("not the node command");
        };
        let values = arguments.network.values;
        let settings = values.settings("n@h", &Cookie::new("secret")).unwrap();
        let addresses = std::collections::BTreeMap::from_iter(settings.node.addresses);
        let voters = settings.cluster.unwrap().voters;
        let lists = (
            settings.join,
            voters,
            addresses,
            settings.http_hosts,
            arguments.discover,
        );
        format!("{lists:?}")
    };
    for (long, items) in lists {
        let expected = parse(long, &items.join(","));
        assert_ne!(expected, parse(long, items[0]));
        assert!(!expected.contains(&items.join(",")), "{expected}");
        for separator in [",", ", ", " ", "\n", ",\r\n\t"] {
            assert_eq!(parse(long, &(items.join(separator) + separator)), expected);
        }
    }

    // The other list options have items that may contain spaces.
    let command = Arguments::command();
    let arguments = command
        .get_subcommands()
        .flat_map(clap::Command::get_arguments);
    for list in arguments.filter(|list| matches!(list.get_action(), clap::ArgAction::Append)) {
        if let Some(long) = list.get_long() {
            let is_checked = lists.iter().any(|(checked, _)| *checked == long);
            assert!(
                is_checked || list.get_value_delimiter() == Some(','),
                "{list}"
            );
        }
    }
}
