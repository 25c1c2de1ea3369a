//! Output on stderr: logs and the final error message.

use std::fmt::{self, Debug};
use std::io::{IsTerminal, Write};

use clap::ValueEnum;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Level, error, warn};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::escape::plain;
use crate::failure::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable lines.
    Text,
    /// One JSON object per line, for log collectors.
    Json,
}

/// Initializes logging. `RUST_LOG` sets the filter, as a level or `target=level,...`. If it is
/// unset, `default` applies.
pub(crate) fn start(format: Format, default: LevelFilter) {
    let directives = tiebeam_node::log_filter().unwrap_or_default();
    let (targets, error) = match directives.parse::<Targets>() {
        Ok(targets) if !directives.is_empty() => (targets, None),
        Ok(_) => (Targets::new().with_default(default), None),
        Err(error) => (Targets::new().with_default(LevelFilter::WARN), Some(error)),
    };
    // The layer would report a failed write with `eprintln!`, which panics if stderr is closed.
    let lines = tracing_subscriber::fmt::layer()
        .log_internal_errors(false)
        .with_writer(std::io::stderr);
    let lines = match format {
        Format::Text => lines
            .with_ansi(std::io::stderr().is_terminal())
            .fmt_fields(debug_fn(field).delimited(" "))
            .boxed(),
        Format::Json => lines.json().boxed(),
    };
    tracing_subscriber::registry()
        .with(targets)
        .with(lines)
        .init();
    if let Some(error) = error {
        warn!("invalid RUST_LOG ({error}); expected a level or target=level,...");
    }
}

/// Writes a field with control characters escaped, because its text may come from a peer.
fn field(writer: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> fmt::Result {
    let value = format!("{value:?}");
    match field.name() {
        "message" => write!(writer, "{}", plain(&value)),
        name => write!(writer, "{name}={}", plain(&value)),
    }
}

/// Prints a failed command's error. In JSON format it is logged as an event, unless `RUST_LOG`
/// filters out errors.
pub(crate) fn failure(format: Format, failure: &Failure) {
    match failure.line() {
        Some(line) if format == Format::Json && tracing::enabled!(Level::ERROR) => error!("{line}"),
        Some(line) => note(format_args!("tiebeam: {}", plain(line))),
        None => {}
    }
}

/// Prints a line to stderr. Unlike `eprintln!`, it does not panic if the reader has left.
pub(crate) fn note(line: fmt::Arguments<'_>) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
