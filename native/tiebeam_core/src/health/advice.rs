//! What an operator should know and do about a problem.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The parts of an explanation. Sentences lack their final period.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Advice {
    /// Why it happens. May contain the application's text.
    pub cause: Option<String>,
    /// What to do, with code in backticks.
    pub remedy: Option<String>,
    /// The remedy's command, which runs unchanged in a POSIX shell.
    pub command: Option<String>,
}

impl Advice {
    /// Returns the parts in order, each as a line.
    pub fn lines(&self) -> Vec<String> {
        let sentences = [&self.cause, &self.remedy].into_iter().flatten();
        let sentences = sentences.map(|text| format!("{text}."));
        sentences.chain(self.command.clone()).collect()
    }
}

impl From<String> for Advice {
    fn from(cause: String) -> Self {
        Self {
            cause: Some(cause),
            ..Self::default()
        }
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command = (self.command.as_ref()).map(|command| format!("Command: `{command}`"));
        let parts = [&self.cause, &self.remedy, &command].into_iter().flatten();
        f.write_str(&Vec::from_iter(parts.map(String::as_str)).join(". "))
    }
}

/// Returns the command line that passes these arguments to the CLI.
pub(crate) fn command(arguments: &[&str]) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.:/@-".contains(&byte);
    let quote = |word: &&str| match !word.is_empty() && word.bytes().all(is_plain) {
        true => String::from(*word),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    let words = Vec::from_iter(arguments.iter().map(quote));
    format!("tiebeam {}", words.join(" "))
}
