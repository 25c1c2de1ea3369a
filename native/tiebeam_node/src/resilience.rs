//! Retries, backoff and circuit breakers.

mod backoff;
mod circuit_breaker;
mod reason;
mod retry;
#[cfg(test)]
mod tests;

pub use backoff::{Backoff, Delays, Jitter};
pub use circuit_breaker::{BreakerError, BreakerSettings, BreakerState, CircuitBreaker};
pub(crate) use reason::Reason;
pub use retry::{Failure, RetryPolicy};
