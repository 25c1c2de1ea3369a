//! The value of `tiebeam kv put`, from the command line or from standard input.

use tiebeam_node::{MAX_VALUE_BYTES, Term};

use super::input::{self, ESCAPE};
use crate::arguments::{KvArguments, seconds};
use crate::failure::Failure;

/// Maximum size of a term's text, which takes several characters per byte of a binary.
const MAX_TERM_BYTES: usize = 8 * MAX_VALUE_BYTES;

/// Returns the value that the argument `text` stands for.
pub(super) async fn read(text: &str, arguments: &KvArguments) -> Result<Term, Failure> {
    let limit = match arguments.term {
        true => MAX_TERM_BYTES,
        false => MAX_VALUE_BYTES,
    };
    let failed =
        |error| Failure::usage(format!("failed to read standard input: {error}; {ESCAPE}"));
    let wait = seconds(arguments.member.timeout);
    let input = match text == "-" && !is_escaped() {
        true => Some(input::read(limit + 1, wait).await.map_err(failed)?),
        false => None,
    };
    if input.as_ref().is_some_and(|bytes| bytes.len() > limit) {
        return Err(Failure::usage(format!(
            "standard input exceeds the limit of {limit} bytes; split the value over several keys"
        )));
    }
    let bytes = input.unwrap_or_else(|| text.into());
    if !arguments.term {
        return Ok(Term::binary(bytes));
    }
    let invalid = |error: &dyn std::fmt::Display| {
        Failure::usage(format!(
            "failed to parse the value as an Erlang term: {error}"
        ))
    };
    let text = std::str::from_utf8(&bytes).map_err(|error| invalid(&error))?;
    Term::parse(text).map_err(|error| invalid(&error))
}

/// Whether the value, which is the last positional argument, follows `--`.
fn is_escaped() -> bool {
    let mut rest = std::env::args_os().skip_while(|word| word != "--");
    rest.nth(1).is_some()
}
