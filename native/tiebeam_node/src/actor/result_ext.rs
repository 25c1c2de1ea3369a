//! Conversions from any error to the error types of callbacks.

use tiebeam_wire::Term;

use crate::node::function::Exception;
use crate::node::gen_server::{CallbackError, exit_reason};
use crate::util::causes::with_causes;

/// Lets a callback pass on any error with `?`, including an `anyhow::Error` or a string. The text
/// includes the error's causes. The [prelude](crate::prelude) imports this trait.
///
/// ```
/// use tiebeam_node::prelude::*;
///
/// async fn import(path: &str) -> Result<(), Term> {
///     let rows = std::fs::read_to_string(path).or_exit()?;
///     println!("{} rows", rows.lines().count());
///     Ok(())
/// }
/// ```
pub trait ResultExt<T> {
    /// Converts the error to the exit reason `{:error, text}`, for a process, a singleton or a ring
    /// handler.
    fn or_exit(self) -> Result<T, Term>;

    /// Converts the error to an exception whose reason is its text, for an exported function.
    fn or_raise(self) -> Result<T, Exception>;
}

impl<T, E: Into<CallbackError>> ResultExt<T> for Result<T, E> {
    fn or_exit(self) -> Result<T, Term> {
        self.map_err(|error| exit_reason(with_causes(&*error.into())))
    }

    fn or_raise(self) -> Result<T, Exception> {
        self.map_err(|error| Exception::error(with_causes(&*error.into())))
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;
    use crate::LeadershipError;

    #[test]
    fn any_error_converts_with_its_causes() {
        let failed = || "x".parse::<u8>().context("invalid count");
        let text = "invalid count: invalid digit found in string";
        let reason = |text: &str| Term::tuple([Term::atom("error"), text.into()]);
        assert_eq!(failed().or_exit(), Err(reason(text)));
        assert_eq!(failed().or_raise(), Err(Exception::error(text)));
        assert_eq!(Err::<(), _>("no").or_exit(), Err(reason("no")));
        let lost = reason(&LeadershipError::Lost.to_string());
        assert_eq!(Err::<(), _>(LeadershipError::Lost).or_exit(), Err(lost));
    }
}
