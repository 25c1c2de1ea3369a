//! Retries, backoff and circuit breakers.

mod backoff;
mod circuit_breaker;
mod retry;

pub use backoff::{Backoff, Jitter, Pauses};
pub use circuit_breaker::{BreakerError, BreakerSettings, BreakerState, CircuitBreaker};
pub use retry::{Failure, RetryPolicy};
