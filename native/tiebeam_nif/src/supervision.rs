//! Bindings for [`tiebeam_core::placement::supervision`]. All times are in milliseconds. The
//! typespecs are in `lib/tiebeam/native.ex`.

use rustler::{NifMap, NifUnitEnum};
use tiebeam_core::Duration;
use tiebeam_core::placement::supervision::partition::MAX_STATE_BYTES;
use tiebeam_core::placement::supervision::{self, CallFailure, ReleasePlan};

/// Declares an atom enum that mirrors a core enum.
macro_rules! mirror {
    ($term:ident, $core:ident: $($variant:ident),+) => {
        #[derive(NifUnitEnum)]
        pub(crate) enum $term {
            $($variant),+
        }

        impl From<$term> for $core {
            fn from(term: $term) -> Self {
                match term {
                    $($term::$variant => Self::$variant),+
                }
            }
        }
    };
}

pub(crate) use mirror;

mirror!(FailureTerm, CallFailure: NotDelivered, NoReceipt, Exited, Killed, Disconnected);

#[derive(NifMap)]
struct LimitsTerm {
    replies: u64,
    states: u64,
    max_state_bytes: usize,
}

/// `child_limits(release_timeout) :: limits`
#[rustler::nif]
fn child_limits(release_timeout: u64) -> LimitsTerm {
    let plan = ReleasePlan::new(Duration::from_millis(release_timeout));
    LimitsTerm {
        replies: millis(plan.replies),
        states: millis(plan.states),
        max_state_bytes: MAX_STATE_BYTES,
    }
}

/// `call_retry(failure, attempt) :: delay | nil`
#[rustler::nif]
fn call_retry(failure: FailureTerm, attempt: u32) -> Option<u64> {
    let retry = CallFailure::from(failure).is_retryable();
    retry.then(|| millis(supervision::retry_delay(attempt)))
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_micros() / 1000
}
