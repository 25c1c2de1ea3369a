//! Retries, backoff and circuit breakers.

mod backoff;
mod circuit_breaker;
mod retry;

pub use backoff::{Backoff, Delays, Jitter};
pub use circuit_breaker::{BreakerError, BreakerSettings, BreakerState, CircuitBreaker};
pub use retry::{Failure, RetryPolicy};
