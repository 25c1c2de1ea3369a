//! Circuit breakers, which suspend calls to a peer after repeated failures.

mod machine;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::resilience::Failure;
use crate::util::sync::{Mutex, MutexGuard};
use machine::{Machine, Permit};

pub use machine::BreakerState;

/// Thresholds for opening and closing a circuit breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BreakerSettings {
    /// Number of consecutive failures that opens the breaker; 0 is treated as 1. A higher value
    /// tolerates transient failures, and a lower one spares callers more timeouts. Default 5.
    pub failures: u32,
    /// The cooldown: how long an open breaker rejects all calls. Default 30 s.
    #[doc(alias = "cooldown")]
    pub pause: Duration,
    /// Number of trial calls allowed after the cooldown. The breaker closes if all succeed, and
    /// reopens if any fails. 0 is treated as 1. Default 1.
    ///
    /// A trial that outlasts the cooldown, and at least a second, starts another cooldown. It keeps
    /// running, and its outcome still counts.
    pub trials: u32,
}

impl Default for BreakerSettings {
    fn default() -> Self {
        Self {
            failures: 5,
            pause: Duration::from_secs(30),
            trials: 1,
        }
    }
}

/// Stops calls to a peer or name that keeps failing. Clones share their state.
///
/// A closed breaker allows every call. After enough consecutive failures it opens, and calls fail
/// fast with [`BreakerError::Open`]. After a cooldown it becomes half-open, and a few trial calls
/// test whether the peer has recovered. Source: M. Nygard, "Release It!", 2007, chapter 5.2.
///
/// [`Failure::is_outage`] decides what counts as a failure: a missing process or quorum, a
/// connection failure, overload, a timeout or an exit. A rejected request or an unexpected reply
/// does not count.
///
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// use std::time::Duration;
/// use tiebeam_node::{BreakerError, BreakerSettings, BreakerState, CallError, CircuitBreaker};
///
/// let settings = BreakerSettings { failures: 2, pause: Duration::from_secs(30), trials: 1 };
/// let breaker = CircuitBreaker::new(settings);
/// for _ in 0..2 {
///     let answer: Result<i64, _> = breaker.call(|| async { Err(CallError::NoProcess) }).await;
///     assert!(matches!(answer, Err(BreakerError::Failed(CallError::NoProcess))));
/// }
/// let answer = breaker.call(|| async { Ok::<_, CallError>(1) }).await;
/// assert!(matches!(answer, Err(BreakerError::Open { .. })), "the call was not made");
///
/// tokio::time::sleep(Duration::from_secs(30)).await;
/// let answer = breaker.call(|| async { Ok::<_, CallError>(2) }).await;
/// assert!(matches!(answer, Ok(2)));
/// assert_eq!(breaker.state(), BreakerState::Closed);
/// # }
/// ```
#[derive(Clone)]
pub struct CircuitBreaker(Arc<Shared>);

struct Shared {
    machine: Mutex<Machine>,
    /// The origin of the state machine's clock.
    origin: Instant,
}

impl CircuitBreaker {
    /// Creates a closed circuit breaker.
    pub fn new(settings: BreakerSettings) -> Self {
        let settings = BreakerSettings {
            failures: settings.failures.max(1),
            trials: settings.trials.max(1),
            ..settings
        };
        Self(Arc::new(Shared {
            machine: Mutex::new(Machine::new(settings)),
            origin: Instant::now(),
        }))
    }

    /// Runs `call` if the breaker allows it, and otherwise fails with [`BreakerError::Open`].
    ///
    /// # Cancel safety
    /// Dropping the future drops the call, which counts as neither a success nor a failure.
    pub async fn call<T, E, Fut>(&self, call: impl FnOnce() -> Fut) -> Result<T, BreakerError<E>>
    where
        E: Failure,
        Fut: Future<Output = Result<T, E>>,
    {
        let admitted = self.machine().admit(self.now());
        let permit = admitted.map_err(|retry_after| BreakerError::Open { retry_after })?;
        let mut running = Running {
            breaker: self,
            permit: Some(permit),
        };
        let result = call().await;
        let outage = result.as_ref().is_err_and(Failure::is_outage);
        running.finish(!outage);
        result.map_err(BreakerError::Failed)
    }

    /// The current state. It becomes [`BreakerState::HalfOpen`] as soon as the cooldown expires.
    pub fn state(&self) -> BreakerState {
        self.machine().state(self.now())
    }

    fn now(&self) -> Duration {
        self.0.origin.elapsed()
    }

    fn machine(&self) -> MutexGuard<'_, Machine> {
        self.0.machine.lock()
    }
}

impl fmt::Debug for CircuitBreaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CircuitBreaker")
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}

/// A guard for a call in progress. Dropping it early records the call as cancelled.
struct Running<'a> {
    breaker: &'a CircuitBreaker,
    permit: Option<Permit>,
}

impl Running<'_> {
    fn finish(&mut self, succeeded: bool) {
        let Some(permit) = self.permit.take() else {
            return;
        };
        if succeeded {
            self.breaker.machine().succeeded(&permit);
        } else {
            let now = self.breaker.now();
            self.breaker.machine().failed(&permit, now);
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        if let Some(permit) = self.permit.take() {
            self.breaker.machine().cancel(&permit);
        }
    }
}

/// An error from a call through a circuit breaker.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum BreakerError<E> {
    /// The breaker is open, so the call was not made.
    #[error("circuit breaker is open, the call was not made; try again in {retry_after:?}")]
    Open {
        /// The remaining cooldown, or zero while trial calls are in progress.
        retry_after: Duration,
    },
    /// The call failed.
    #[error("{0}")]
    Failed(#[source] E),
}

impl<E: Failure> Failure for BreakerError<E> {
    /// An open breaker is not retryable, because its cooldown outlasts a few retries.
    fn is_retryable(&self) -> bool {
        match self {
            Self::Open { .. } => false,
            Self::Failed(error) => error.is_retryable(),
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::Open { .. } => false,
            Self::Failed(error) => error.is_outage(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::node::error::CallError;
    use crate::resilience::RetryPolicy;

    #[tokio::test(start_paused = true)]
    async fn dropped_call_releases_trial_permit() {
        let breaker = CircuitBreaker::new(BreakerSettings {
            failures: 1,
            ..BreakerSettings::default()
        });
        let failed: Result<(), _> = breaker.call(|| async { Err(CallError::NoProcess) }).await;
        assert!(failed.is_err());
        tokio::time::sleep(Duration::from_secs(30)).await;
        let never = breaker.call(pending::<Result<(), CallError>>);
        let timeout = tokio::time::timeout(Duration::from_secs(1), never).await;
        assert!(timeout.is_err());
        let result = breaker.call(|| async { Ok::<_, CallError>(()) }).await;
        assert_eq!(result.ok(), Some(()));
        assert_eq!(breaker.state(), BreakerState::Closed);
    }

    /// A reply that fails to decode still shows that the peer is up.
    #[tokio::test]
    async fn caller_errors_do_not_open_breaker() {
        let breaker = CircuitBreaker::new(BreakerSettings {
            failures: 1,
            ..BreakerSettings::default()
        });
        let misread = || async {
            let reply = crate::Term::atom("ok");
            let reason = "not a number".to_owned();
            Err::<(), _>(CallError::Reply { reply, reason })
        };
        assert!(breaker.call(misread).await.is_err());
        assert_eq!(breaker.state(), BreakerState::Closed);
    }

    #[tokio::test(start_paused = true)]
    async fn open_breaker_stops_retries() {
        let breaker = CircuitBreaker::new(BreakerSettings {
            failures: 3,
            ..BreakerSettings::default()
        });
        let mut calls = 0;
        let result: Result<(), _> = RetryPolicy::new(100)
            .run(|| {
                calls += 1;
                breaker.call(|| async { Err(CallError::NoProcess) })
            })
            .await;
        assert!(matches!(result, Err(BreakerError::Open { .. })));
        assert_eq!(calls, 4, "three failures, and the one that was not made");
    }
}
