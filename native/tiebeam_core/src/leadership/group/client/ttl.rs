//! The range of a claim's own TTL.

use super::session::{minus_drift, with_margin};
use crate::diagnostic::Diagnostic;
use crate::leadership::group::Context;
use crate::leadership::machine::{MAX_TTL, MIN_TTL};
use crate::time::Duration;

/// Remembers the warnings, because a call with a TTL out of range is likely to be repeated.
#[derive(Debug, Default)]
pub(super) struct Ttls {
    has_lengthened: bool,
    has_shortened: bool,
}

impl Ttls {
    /// Returns the TTL for the state machine, so that the holder gets `requested` or else the
    /// nearest that is possible.
    pub(super) fn adjust(&mut self, cx: &mut Context, requested: Duration) -> Duration {
        let (min, max) = (MIN_TTL, minus_drift(MAX_TTL));
        let granted = requested.clamp(min, max);
        let has_warned = match requested < granted {
            true => &mut self.has_lengthened,
            false => &mut self.has_shortened,
        };
        if granted != requested && !core::mem::replace(has_warned, true) {
            cx.log(Diagnostic::TtlAdjusted {
                requested,
                min,
                max,
            });
        }
        with_margin(granted)
    }
}
