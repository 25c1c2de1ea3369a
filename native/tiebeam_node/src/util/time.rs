//! Deadlines, and conversions between standard durations and the core's microsecond durations.

use std::time::Duration;

use tokio::time::Instant;

/// An effectively infinite timeout: 30 years, as in Tokio.
const NO_LIMIT: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// Returns a warning, to follow a setting's name, if its seconds were probably copied from an
/// option in milliseconds. A long time that is meant is in whole minutes, such as 600 or 3600.
pub(crate) fn milliseconds_warning(seconds: u64) -> Option<String> {
    let is_round = seconds.is_multiple_of(500);
    (seconds >= 500 && (is_round || !seconds.is_multiple_of(60))).then(|| {
        let (minutes, meant) = (seconds / 60, seconds as f64 / 1000.0);
        format!(
            "is in seconds, so {seconds} means {minutes} minutes; for {seconds} milliseconds, as \
             in Elixir, write {meant}"
        )
    })
}

/// Returns the deadline `limit` from now, without overflowing even for [`Duration::MAX`].
pub(crate) fn deadline_in(limit: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(limit).unwrap_or_else(|| now + NO_LIMIT)
}

/// Converts to the core's duration type.
pub(crate) fn core_duration(span: Duration) -> tiebeam_core::Duration {
    let micros = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
    tiebeam_core::Duration::from_micros(micros)
}

/// The core's time, on a clock that started `elapsed` ago.
pub(crate) fn core_instant(elapsed: Duration) -> tiebeam_core::Instant {
    tiebeam_core::Instant::ZERO + core_duration(elapsed)
}

/// Converts from the core's duration type.
pub(crate) fn std_duration(span: tiebeam_core::Duration) -> Duration {
    Duration::from_micros(span.as_micros())
}
