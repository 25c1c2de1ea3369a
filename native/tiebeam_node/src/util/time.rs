//! Deadlines, and durations of the standard library and of the core, which counts whole microseconds.

use std::time::Duration;

use tokio::time::Instant;

/// The time that stands for no limit, which Tokio's own timeouts take too: thirty years.
const NO_LIMIT: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// Returns the end of a time limit that begins now. The limit may be as long as [`Duration::MAX`].
pub(crate) fn deadline_in(limit: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(limit).unwrap_or_else(|| now + NO_LIMIT)
}

/// Converts a duration for the core.
pub(crate) fn core_duration(span: Duration) -> tiebeam_core::Duration {
    let micros = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
    tiebeam_core::Duration::from_micros(micros)
}

/// Converts a duration of the core.
pub(crate) fn std_duration(span: tiebeam_core::Duration) -> Duration {
    Duration::from_micros(span.as_micros())
}
