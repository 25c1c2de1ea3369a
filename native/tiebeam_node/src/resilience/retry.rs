//! Retry policies: which failures to retry, how often, and with what backoff.

use std::future::Future;
use std::time::Duration;

use tiebeam_core::Random;

use crate::resilience::{Backoff, Jitter};

/// Classifies errors for retries and circuit breakers.
pub trait Failure {
    /// Whether a retry is safe and may succeed: the request was definitely not handled, and the
    /// cause may be transient.
    fn is_retryable(&self) -> bool;

    /// Whether the failure counts against the peer in a circuit breaker. Caller errors do not.
    fn is_outage(&self) -> bool;
}

/// A retry policy: the maximum number of attempts, and the backoff between them.
///
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// use std::time::Duration;
/// use tiebeam_node::{CallError, RetryPolicy};
///
/// let mut attempts = 0;
/// let answer = RetryPolicy::new(5)
///     .run(|| {
///         attempts += 1;
///         let answer = if attempts < 3 { Err(CallError::NoProcess) } else { Ok(attempts) };
///         async move { answer }
///     })
///     .await;
/// assert!(matches!(answer, Ok(3)));
///
/// // The request may have been handled, so it is not retried.
/// let answer: Result<(), _> = RetryPolicy::new(5)
///     .run(|| async { Err(CallError::Timeout(Duration::from_secs(1))) })
///     .await;
/// assert!(answer.is_err());
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    attempts: u32,
    backoff: Backoff,
}

impl Default for RetryPolicy {
    /// Three attempts, with delays of up to 100 and 200 ms.
    fn default() -> Self {
        Self::new(3)
    }
}

impl RetryPolicy {
    /// Creates a policy with at most `attempts` attempts, including the first (0 is treated as 1).
    /// Uses exponential backoff from 100 ms to 5 s, with [`Jitter::Full`].
    pub const fn new(attempts: u32) -> Self {
        let (first, max) = (Duration::from_millis(100), Duration::from_secs(5));
        Self {
            attempts,
            backoff: Backoff::exponential(first, max).jitter(Jitter::Full),
        }
    }

    /// A policy with a single attempt and no retries.
    pub const fn none() -> Self {
        Self::new(1)
    }

    /// A policy for latency-sensitive callers: ten attempts, with exponential backoff from 10 ms to
    /// 500 ms and full jitter.
    pub const fn aggressive() -> Self {
        let (first, max) = (Duration::from_millis(10), Duration::from_millis(500));
        Self::new(10).backoff(Backoff::exponential(first, max).jitter(Jitter::Full))
    }

    /// A policy for background work: five attempts, with exponential backoff from 1 s (capped at 30
    /// s). Jitter shortens each delay by up to half.
    pub const fn conservative() -> Self {
        let (first, max) = (Duration::from_secs(1), Duration::from_secs(30));
        Self::new(5).backoff(Backoff::exponential(first, max).jitter(Jitter::Equal))
    }

    /// Sets the backoff between attempts.
    pub const fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// The maximum number of attempts, including the first.
    pub const fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Returns the delays between attempts, drawing jitter from `random`.
    pub fn delays(&self, random: Random) -> impl Iterator<Item = Duration> {
        let mut delays = self.backoff.delays(random);
        (1..self.attempts).map(move |_| delays.next_delay())
    }

    /// Runs `attempt`, retrying while the error is [retryable](Failure::is_retryable) and attempts
    /// remain. Returns the last result.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the current attempt and any further retries.
    pub async fn run<T, E, Fut>(&self, attempt: impl FnMut() -> Fut) -> Result<T, E>
    where
        E: Failure,
        Fut: Future<Output = Result<T, E>>,
    {
        self.run_while(E::is_retryable, attempt).await
    }

    /// Like [`RetryPolicy::run`], with a custom predicate for which errors to retry. An idempotent
    /// request can be retried after any error.
    ///
    /// # Cancel safety
    /// Same as [`RetryPolicy::run`].
    pub async fn run_while<T, E, Fut>(
        &self,
        retryable: impl Fn(&E) -> bool,
        mut attempt: impl FnMut() -> Fut,
    ) -> Result<T, E>
    where
        Fut: Future<Output = Result<T, E>>,
    {
        let mut delays = self.delays(Random::from_seed(rand::random()));
        loop {
            match attempt().await {
                Err(error) if retryable(&error) => match delays.next() {
                    Some(delay) => tokio::time::sleep(delay).await,
                    None => return Err(error),
                },
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future;

    use tokio::time::Instant;

    use super::*;
    use crate::{CallError, LeadershipError};

    async fn attempts<E: Failure + Clone>(policy: RetryPolicy, error: E) -> u32 {
        let mut count = 0;
        let result: Result<(), _> = policy
            .run(|| {
                count += 1;
                future::ready(Err(error.clone()))
            })
            .await;
        assert!(result.is_err());
        count
    }

    #[tokio::test(start_paused = true)]
    async fn only_unhandled_requests_are_retried() {
        let policy = RetryPolicy::new(4);
        assert_eq!(attempts(policy, CallError::NoProcess).await, 4);
        let handled = CallError::Timeout(Duration::from_secs(1));
        assert_eq!(attempts(policy, handled.clone()).await, 1);
        assert_eq!(attempts(policy, LeadershipError::NoQuorum).await, 4);
        assert_eq!(attempts(policy, LeadershipError::Unknown).await, 1);
        assert_eq!(attempts(RetryPolicy::none(), CallError::NoProcess).await, 1);
        assert_eq!(attempts(RetryPolicy::new(0), CallError::NoProcess).await, 1);
        let mut count = 0;
        let result: Result<(), CallError> = policy
            .run_while(
                |_| true,
                || {
                    count += 1;
                    future::ready(Err(handled.clone()))
                },
            )
            .await;
        assert!(result.is_err() && count == 4, "{result:?} after {count}");
    }

    #[tokio::test(start_paused = true)]
    async fn delays_follow_backoff() {
        let delay = Duration::from_millis(100);
        let policy = RetryPolicy::new(4).backoff(Backoff::linear(delay, Duration::from_secs(1)));
        let start = Instant::now();
        assert_eq!(attempts(policy, CallError::NoProcess).await, 4);
        assert_eq!(start.elapsed(), delay * (1 + 2 + 3));
    }

    #[tokio::test(start_paused = true)]
    async fn delays_are_computed_on_demand() {
        let mut results = [Err(CallError::NoProcess), Ok(())].into_iter();
        let policy = RetryPolicy::new(u32::MAX);
        let result = policy.run(|| future::ready(results.next().unwrap()));
        assert!(result.await.is_ok());
    }

    #[test]
    fn preset_policies_match_documentation() {
        let total = |policy: RetryPolicy| -> Duration {
            let backoff = policy.backoff.jitter(Jitter::None);
            policy.backoff(backoff).delays(Random::from_seed(1)).sum()
        };
        assert_eq!(RetryPolicy::none().delays(Random::from_seed(1)).count(), 0);
        assert_eq!(total(RetryPolicy::default()), Duration::from_millis(300));
        let (aggressive, conservative) = (RetryPolicy::aggressive(), RetryPolicy::conservative());
        assert!(aggressive.attempts() > conservative.attempts());
        assert!(total(aggressive) < total(conservative));
    }
}
