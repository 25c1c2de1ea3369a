//! Accepts values that start with a dash, such as Base64 cookies, negative numbers and PEM text.
//!
//! `clap` takes either no such value, or every word, so that a forgotten value would swallow the
//! next option. This rewrites the unambiguous values into forms that `clap` accepts. A word that
//! looks like an option stays one even if it is unknown, because it is probably misspelled.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};

/// A command line for `clap`.
pub(super) struct Line {
    pub(super) words: Vec<OsString>,
    /// How to pass the first word that looks like an option, but may be meant as a value.
    tip: Option<String>,
}

impl Line {
    /// Joins each value to its option, as in `--cookie=-abc`. If a positional argument starts with a
    /// dash, moves them all behind `--`.
    pub(super) fn new(root: &Command, typed: impl IntoIterator<Item = OsString>) -> Self {
        let mut typed = typed.into_iter().peekable();
        let mut words = Vec::from_iter(typed.next());
        let mut command = root;
        let mut positionals = Vec::new();
        let mut tip = None;
        while let Some(mut word) = typed.next_if(|word| word != "--") {
            let options = Options { root, command };
            let text = word.to_string_lossy().into_owned();
            // The first positional argument is a node name, so a dash there is a mistake.
            let may_be_value = !positionals.is_empty();
            let has_room = positionals.len() < command.get_positionals().count();
            if !has_dash(&word) || may_be_value && !options.resembles(&text) {
                match command.find_subcommand(&word) {
                    Some(subcommand) => command = subcommand,
                    None => positionals.push(words.len()),
                }
            } else if options.takes_value(&text) {
                match typed.peek().map(|value| value.to_string_lossy()) {
                    Some(value) if options.resembles(&value) => {
                        tip.get_or_insert(format!(
                            "if '{value}' is the value, use '{text}={value}'"
                        ));
                    }
                    _ => word = with_value(word, typed.next()),
                }
            } else if may_be_value && has_room && !options.contains(&text) {
                tip.get_or_insert(format!(
                    "to pass '{text}' as a value, use '-- {text}', with all options before it"
                ));
            }
            words.push(word);
        }
        if positionals.iter().any(|at| has_dash(&words[*at])) {
            let moved: Vec<_> = positionals
                .iter()
                .rev()
                .map(|at| words.remove(*at))
                .collect();
            words.push(typed.next().unwrap_or_else(|| "--".into()));
            words.extend(moved.into_iter().rev());
        }
        words.extend(typed);
        Self { words, tip }
    }

    /// Adds the form that works to an error about an unknown option or a missing value.
    pub(super) fn explain(&self, mut error: clap::Error) -> clap::Error {
        let is_missing =
            error.get(ContextKind::InvalidValue) == Some(&ContextValue::String(String::new()));
        if let Some(tip) = &self.tip
            && (is_missing || error.kind() == ErrorKind::UnknownArgument)
        {
            let tips = ContextValue::StyledStrs(vec![tip.into()]);
            error.insert(ContextKind::Suggested, tips);
        }
        error
    }
}

/// A dash by itself is an ordinary value to `clap`.
fn has_dash(word: &OsStr) -> bool {
    matches!(word.as_encoded_bytes(), [b'-', _, ..])
}

fn with_value(mut option: OsString, value: Option<OsString>) -> OsString {
    if let Some(value) = value {
        option.push("=");
        option.push(value);
    }
    option
}

/// The options of a subcommand, including the global ones.
struct Options<'a> {
    root: &'a Command,
    command: &'a Command,
}

impl Options<'_> {
    fn find(&self, long: &str) -> Option<&Arg> {
        let mut all = (self.command.get_arguments()).chain(self.root.get_arguments());
        all.find(|arg| arg.get_long() == Some(long))
    }

    fn takes_value(&self, word: &str) -> bool {
        let option = word.strip_prefix("--").and_then(|long| self.find(long));
        option.is_some_and(|option| option.get_action().takes_values())
    }

    fn contains(&self, word: &str) -> bool {
        let long = name(word).strip_prefix("--");
        long.is_some_and(|long| self.find(long).is_some())
    }

    /// Whether a word has the form of a short or long option, or is a known long one with a single
    /// dash.
    fn resembles(&self, word: &str) -> bool {
        let is_inner = |next: char| matches!(next, 'a'..='z' | '0'..='9' | '-' | '_');
        match name(word).strip_prefix('-') {
            None => false,
            Some("help" | "version") => true,
            Some(short) if matches!(short.as_bytes(), [b'a'..=b'z' | b'A'..=b'Z']) => true,
            Some(rest) => match rest.strip_prefix('-') {
                Some(long) if long.starts_with(|first: char| first.is_ascii_lowercase()) => {
                    long.chars().all(is_inner)
                }
                Some(_) => word == "--",
                None => self.find(rest).is_some(),
            },
        }
    }
}

/// Strips the value from `--option=value`.
fn name(word: &str) -> &str {
    word.split_once('=').map_or(word, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::arguments::{Arguments, Command};

    const VALUES: [&str; 9] = [
        "-abc",
        "-5",
        "-1.5e3",
        "-hV",
        "-ab=c",
        "--Zx_9",
        "--9",
        "- item",
        "-----BEGIN KEY-----\nAA==",
    ];

    fn parse(words: &[&str]) -> Result<Command, clap::Error> {
        let typed = ["tiebeam"].iter().chain(words).map(OsString::from);
        let line = Line::new(&Arguments::command(), typed);
        let parsed = Arguments::try_parse_from(&line.words);
        Ok(parsed.map_err(|error| line.explain(error))?.command)
    }

    /// Returns the cookie, the key and the value of a `kv` command.
    fn kv(words: &[&str]) -> [String; 3] {
        let Command::Kv(kv) = parse(&[&["kv"], words].concat()).unwrap() else {
            panic!("not the kv command");
        };
        let cookie = kv.member.cookie.cookie.unwrap().as_str().to_owned();
        [cookie, kv.key.unwrap(), kv.value.unwrap()]
    }

    #[test]
    fn cookies_keys_and_values_may_start_with_a_dash() {
        for word in VALUES {
            for words in [
                &["a@h", "put", word, word, "--cookie", word][..],
                &["--cookie", word, "a@h", "put", word, "--json", word],
                &[
                    "a@h",
                    "--log-format",
                    "json",
                    "put",
                    word,
                    "--cookie",
                    word,
                    "--",
                    word,
                ],
            ] {
                assert_eq!(kv(words), [word; 3], "{words:?}");
            }
        }
        assert_eq!(
            kv(&["a@h", "put", "-key", "-", "--cookie", "-"]),
            ["-", "-key", "-"]
        );
    }

    #[test]
    fn every_option_takes_a_dash_as_after_an_equals_sign() {
        let root = Arguments::command();
        for command in root.get_subcommands() {
            let options = command.get_arguments();
            let options = options.filter(|option| option.get_action().takes_values());
            for long in options.filter_map(Arg::get_long) {
                let option = format!("--{long}");
                let typed = [
                    "tiebeam",
                    "--log-format=json",
                    command.get_name(),
                    &option,
                    "-xy",
                ];
                let line = Line::new(&root, typed.map(OsString::from));
                assert_eq!(line.words[3..], [OsString::from(option + "=-xy")]);
            }
        }
    }

    #[test]
    fn forgotten_value_is_an_error_that_names_a_working_form() {
        for word in ["--json", "--timeout=5", "--jsno", "-json", "-h", "-x", "--"] {
            let error = parse(&["kv", "a@h", "put", "k", "v", "--cookie", word]).unwrap_err();
            let form = format!("--cookie={word}");
            assert_eq!(error.exit_code(), 2, "{error}");
            assert!(error.to_string().contains(&form), "{error}");
            assert_eq!(kv(&["a@h", "put", "k", "v", &form]), [word, "k", "v"]);
        }
        assert!(parse(&["ping", "a@h", "--cookie"]).is_err());
    }

    #[test]
    fn misspelled_option_is_an_error_that_names_a_working_form() {
        for word in [
            "--jsno",
            "-json",
            "--cookie_file=a",
            "--unrelated",
            "-i",
            "-F",
        ] {
            let error = parse(&["kv", "a@h", "put", "-key", word, "--cookie", "c"]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::UnknownArgument);
            assert!(
                error.to_string().contains(&format!("'-- {word}'")),
                "{error}"
            );
            let words = ["a@h", "put", "-key", "--cookie", "c", "--", word];
            assert_eq!(kv(&words), ["c", "-key", word]);
        }
        for words in [
            &["ping", "-x"][..],
            &["ping", "a@h", "-x"],
            &["-x"],
            &["kv", "a@h", "list", "-l"],
            &["kv", "a@h", "list", "-o=json"],
            &["kv", "a@h", "put", "-f", "v"],
            &["kv", "a@h", "export", "-o"],
            &["rebalance", "a@h", "ring", "-a"],
        ] {
            assert_eq!(parse(words).unwrap_err().kind(), ErrorKind::UnknownArgument);
        }
    }

    #[test]
    fn surplus_value_gets_no_tip() {
        let error = parse(&["kv", "a@h", "put", "k", "-1", "-2"]).unwrap_err();
        assert!(error.to_string().contains("'-2'"), "{error}");
        assert!(error.get(ContextKind::Suggested).is_none(), "{error}");
    }

    #[test]
    fn help_is_no_value() {
        for words in [&["kv", "a@h", "put", "-key", "-h"][..], &["help", "kv"]] {
            assert_eq!(parse(words).unwrap_err().kind(), ErrorKind::DisplayHelp);
        }
    }
}
