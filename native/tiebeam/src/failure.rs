//! Command errors: a one-line message with a remedy, and an exit code.

use std::fmt;
use std::process::ExitCode;

/// Error message and exit code of a failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    /// `None` if the result was already printed to stdout.
    message: Option<String>,
    code: u8,
}

/// Exit code for a failed operation or a negative result.
const FAILED: u8 = 1;

/// Exit code for a usage error, where nothing was attempted. `clap` uses the same code.
const USAGE_EXIT_CODE: u8 = 2;

impl Failure {
    pub(crate) fn new(line: impl Into<String>) -> Self {
        Self {
            message: Some(line.into()),
            code: FAILED,
        }
    }

    /// Creates a usage error: an invalid argument or variable, or an unusable file named by one.
    pub(crate) fn usage(reason: impl fmt::Display) -> Self {
        Self {
            message: Some(reason.to_string()),
            code: USAGE_EXIT_CODE,
        }
    }

    /// Creates a silent failure for a negative result that was already printed.
    pub(crate) fn silent() -> Self {
        Self {
            message: None,
            code: FAILED,
        }
    }

    pub(crate) fn line(&self) -> Option<&str> {
        self.message.as_deref()
    }

    pub(crate) fn code(&self) -> ExitCode {
        self.code.into()
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::new(error.to_string())
    }
}
