//! Decodes the requests of servers, and logs those that fail.

use std::any::type_name;
use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tiebeam_wire::Term;
use tiebeam_wire::text::excerpt;

use crate::term::message::{DecodeError, FromTerm};
use crate::util::log::warn;
use crate::util::sync::Mutex;

/// Minimum interval between warnings for one server type and kind of request. After a bad deploy,
/// every request fails.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum length of a logged error, in bytes. It can quote the request.
const MAX_ERROR_BYTES: usize = 500;

/// The failures by server type and kind of request, so callers cannot add keys.
static FAILURES: LazyLock<Mutex<HashMap<[&str; 2], Failures>>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Failures {
    logged_at: Option<Instant>,
    suppressed: u64,
}

impl Failures {
    /// Records a failure. If a warning is due, returns how many were suppressed since the last.
    fn record(&mut self, now: Instant) -> Option<u64> {
        if self.logged_at.is_some_and(|at| now < at + LOG_INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Decodes a request for the server `S`, from its bytes if it is [deferred](Term::is_deferred).
/// `kind` is `"call"` or `"cast"`.
pub(crate) fn read<S, R: FromTerm>(
    kind: &'static str,
    request: &mut Term,
) -> Result<R, DecodeError> {
    R::from_received(request).inspect_err(|error| log(type_name::<S>(), kind, error))
}

fn log(server: &'static str, kind: &'static str, error: &DecodeError) {
    let due = FAILURES
        .lock()
        .entry([server, kind])
        .or_default()
        .record(Instant::now());
    if let Some(suppressed) = due {
        let error = excerpt(format_args!("{error}"), MAX_ERROR_BYTES);
        warn!(server, suppressed, "failed to decode a {kind}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_warning_counts_the_suppressed_ones() {
        let (mut failures, start) = (Failures::default(), Instant::now());
        let due = [0, 0, 1, 2, 4].map(|halves| failures.record(start + LOG_INTERVAL / 2 * halves));
        assert_eq!(due, [Some(0), None, None, Some(2), Some(0)]);
    }
}
