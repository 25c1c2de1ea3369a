//! Retries of calls to processes that move between nodes.
//!
//! A process with a *gate* sends the caller a *receipt* for each request that it has taken from
//! its mailbox and not answered, at the latest before the gate exits. Signals between two
//! processes arrive in order, so an exit without a receipt proves that the request was not handled.

use crate::time::Duration;

const FIRST_DELAY: Duration = Duration::from_millis(2);

/// The delay doubles up to this, which covers an ordinary move.
const MOVE_DELAY: Duration = Duration::from_millis(25);

/// In a longer wait it grows by a millisecond per attempt, up to this. Callers pile up meanwhile,
/// and their attempts would take the CPU time that the move needs.
const MAX_DELAY: Duration = Duration::from_millis(100);

/// Why a call got no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallFailure {
    /// The process did not exist when the request arrived, or the request was never sent.
    NotDelivered,
    /// The gate exited without a receipt.
    NoReceipt,
    /// The process exited after a receipt, or it has no gate.
    Exited,
    /// The gate was killed, so it may have had no time to send a receipt.
    Killed,
    /// The connection closed, and may have taken the receipt or the reply with it.
    Disconnected,
}

impl CallFailure {
    /// Whether the request was certainly not handled, so that a retry cannot duplicate it.
    pub fn is_retryable(self) -> bool {
        matches!(self, Self::NotDelivered | Self::NoReceipt)
    }
}

/// Returns the backoff before a caller looks for the process again. `attempt` counts from 0.
pub fn retry_delay(attempt: u32) -> Duration {
    let limit = Duration::from_millis(attempt.into()).clamp(MOVE_DELAY, MAX_DELAY);
    FIRST_DELAY.doubled(attempt, limit)
}
