//! Demo output: numbered headings, code with a language prompt, and checked values.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use crate::client;
use crate::failure::Failure;

const BOLD: &str = "1";
const DIM: &str = "2";
const RED: &str = "31";
const GREEN: &str = "32";
const CYAN: &str = "36";

pub(super) struct Page {
    /// Colour is enabled in a terminal, unless `NO_COLOR` is set (<https://no-color.org>).
    color: bool,
    headings: usize,
    start: Instant,
}

impl Page {
    pub(super) fn new() -> Self {
        let color_allowed = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Self {
            color: color_allowed && io::stdout().is_terminal(),
            headings: 0,
            start: Instant::now(),
        }
    }

    /// Time since the demo started.
    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Prints the title or the closing line.
    pub(super) fn title(&self, text: &str) -> Result<(), Failure> {
        self.line(&self.colorize(BOLD, text))
    }

    /// Prints a numbered heading.
    pub(super) fn heading(&mut self, text: &str) -> Result<(), Failure> {
        self.headings += 1;
        let text = format!("{}. {text}", self.headings);
        self.line(&format!("\n{}", self.colorize(BOLD, &text)))
    }

    pub(super) fn note(&self, text: &str) -> Result<(), Failure> {
        self.line(&format!("   {}", self.colorize(DIM, text)))
    }

    /// Prints Elixir code that is about to run on the BEAM.
    pub(super) fn elixir(&self, code: &str) -> Result<(), Failure> {
        self.code("iex>", "...>", code)
    }

    /// Prints Rust code that is about to run in this process.
    pub(super) fn rust(&self, code: &str) -> Result<(), Failure> {
        self.code("rust>", "....>", code)
    }

    fn code(&self, first: &str, next: &str, code: &str) -> Result<(), Failure> {
        for (number, line) in code.lines().enumerate() {
            let prompt = if number == 0 { first } else { next };
            self.line(&format!(
                "   {} {}",
                self.colorize(DIM, prompt),
                self.colorize(CYAN, line)
            ))?;
        }
        Ok(())
    }

    /// Prints a value, and fails if it is not the expected one.
    pub(super) fn check(&self, value: &str, passed: bool, expected: &str) -> Result<(), Failure> {
        let (color, mark) = match passed {
            true => (GREEN, "✓"),
            false => (RED, "✗"),
        };
        self.line(&format!("   {} {value}", self.colorize(color, mark)))?;
        match passed {
            true => Ok(()),
            false => Err(Failure::new(format!(
                "the demo failed in step {}: expected {expected}, got {value}",
                self.headings
            ))),
        }
    }

    fn colorize(&self, color: &str, text: &str) -> String {
        match self.color {
            true => format!("\x1b[{color}m{text}\x1b[0m"),
            false => text.to_owned(),
        }
    }

    fn line(&self, text: &str) -> Result<(), Failure> {
        client::print(format_args!("{text}"))
    }
}
