//! The `regex` crate as a service.

use std::process::ExitCode;

use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use tiebeam_node::service::Handle;

/// The child's `:init_arg`.
#[derive(Deserialize)]
struct Engine {
    /// Maximum size of a compiled pattern, in bytes.
    size_limit: usize,
}

/// A keyword list or a map in Elixir.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Flags {
    ignore_case: bool,
    multi_line: bool,
}

/// `{:syntax, message}` or `:too_big`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CompileError {
    Syntax(String),
    TooBig,
}

#[derive(Serialize, Deserialize)]
struct Match {
    offset: usize,
    text: String,
}

#[tiebeam_node::service]
impl Engine {
    /// Compiles a pattern. It stays in Rust until the handle is closed or the caller exits.
    fn compile(&self, pattern: &str, flags: Flags) -> Result<Handle<Regex>, CompileError> {
        let regex = RegexBuilder::new(pattern)
            .case_insensitive(flags.ignore_case)
            .multi_line(flags.multi_line)
            .size_limit(self.size_limit)
            .build();
        match regex {
            Ok(regex) => Ok(Handle::new(regex)),
            Err(regex::Error::CompiledTooBig(_)) => Err(CompileError::TooBig),
            Err(error) => Err(CompileError::Syntax(error.to_string())),
        }
    }

    /// Returns whether the pattern matches anywhere in the text.
    fn is_match(&self, regex: Handle<Regex>, text: &str) -> bool {
        regex.is_match(text)
    }

    /// Returns a lazy stream of the matches, with their byte offsets.
    #[service(read_ahead)]
    fn scan(&self, regex: &Handle<Regex>, text: &str) -> impl Iterator<Item = Match> {
        regex.find_iter(text).map(|found| Match {
            offset: found.start(),
            text: found.as_str().to_owned(),
        })
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    tiebeam_node::service::run(async |context| Ok(context.init_arg::<Engine>()?)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_returns_byte_offsets() {
        let engine = Engine { size_limit: 10_000 };
        let regex = engine.compile("b", Flags::default()).unwrap();
        let offsets = engine.scan(&regex, "äbb").map(|found| found.offset);
        assert_eq!(offsets.collect::<Vec<_>>(), [2, 3]);
    }
}
