//! Suspension of processes that may act only under their leases.

use std::any::Any;
use std::fmt::Debug;
use std::future::{Future, pending, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use tokio::sync::watch;

/// Runs exclusive work, and checks its lease before each poll. Returns `None` as soon as the check
/// fails; the caller then drops the work, or resumes it later.
///
/// A notification cannot replace this check: after a pause of the node, the work may wake first.
pub(crate) fn while_valid<F: Future>(
    is_valid: impl Fn() -> bool,
    mut work: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |context| match is_valid() {
        true => work.as_mut().poll(context).map(Some),
        false => Poll::Ready(None),
    })
}

/// A lease that a process needs to run and to reply.
pub(crate) trait ProcessLease: Any + Debug + Send + Sync {
    /// The latest fencing token, if the lease is that of placed work.
    fn token(&self) -> Option<u64>;

    /// Whether the lease currently covers a claim. Otherwise it is always valid.
    fn has_claim(&self) -> bool;

    fn is_valid(&self) -> bool;

    /// Waits until the lease is valid. Returns false if it never will be.
    fn confirmed(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>>;
}

/// The number of suspended processes that have suspended this one with them.
#[derive(Debug, Default)]
struct Suspensions(watch::Sender<usize>);

impl ProcessLease for Suspensions {
    fn token(&self) -> Option<u64> {
        None
    }

    fn has_claim(&self) -> bool {
        false
    }

    fn is_valid(&self) -> bool {
        *self.0.borrow() == 0
    }

    fn confirmed(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        let mut count = self.0.subscribe();
        Box::pin(async move { count.wait_for(|count| *count == 0).await.is_ok() })
    }
}

/// The leases of a process, which runs only while all are valid. It may get one at any time.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The lease of the slot in which the cluster placed the process.
    pub(crate) slot: OnceLock<Arc<dyn ProcessLease>>,
    /// The minimum fencing token, whatever that of the slot is.
    token_floor: AtomicU64,
    /// The lease of its strong names.
    pub(crate) names: OnceLock<Arc<dyn ProcessLease>>,
    suspensions: OnceLock<Suspensions>,
}

impl Leases {
    /// Suspends the process until the matching [`Leases::resume`].
    pub(crate) fn suspend(&self) {
        let suspensions = self.suspensions.get_or_init(Suspensions::default);
        suspensions.0.send_modify(|count| *count += 1);
    }

    pub(crate) fn resume(&self) {
        if let Some(suspensions) = self.suspensions.get() {
            suspensions.0.send_modify(|count| *count -= 1);
        }
    }

    /// The fencing token of placed work.
    pub(crate) fn token(&self) -> Option<u64> {
        let floor = self.token_floor.load(Ordering::Relaxed);
        Some(self.slot.get()?.token()?.max(floor))
    }

    /// Must be called before the process runs.
    pub(crate) fn set_token_floor(&self, floor: u64) {
        self.token_floor.store(floor, Ordering::Relaxed);
    }

    fn find(&self, matches: impl Fn(&dyn ProcessLease) -> bool) -> Option<&dyn ProcessLease> {
        let leases = self.slot.get().into_iter().chain(self.names.get());
        let suspensions = self.suspensions.get().map(|it| it as &dyn ProcessLease);
        let mut leases = leases.map(|lease| &**lease).chain(suspensions);
        leases.find(|lease| matches(*lease))
    }

    fn invalid(&self) -> Option<&dyn ProcessLease> {
        self.find(|lease| !lease.is_valid())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.find(|_| true).is_none()
    }

    /// Whether the process is suspended when the node's session lease runs out.
    pub(crate) fn has_claim(&self) -> bool {
        self.find(|lease| lease.has_claim()).is_some()
    }

    pub(crate) fn are_valid(&self) -> bool {
        self.invalid().is_none()
    }

    /// Waits until all leases are valid at once. Returns false if one never will be.
    pub(crate) async fn confirmed(&self) -> bool {
        while let Some(lease) = self.invalid() {
            if !lease.confirmed().await {
                return false;
            }
        }
        true
    }

    /// Waits until all leases are valid. Stays pending once one is lost.
    pub(crate) async fn valid(&self) {
        if !self.confirmed().await {
            pending().await
        }
    }

    /// Runs a future, which is not polled while a lease is invalid.
    pub(crate) async fn run<F: Future>(&self, mut future: Pin<&mut F>) -> F::Output {
        loop {
            if let Some(output) = while_valid(|| self.are_valid(), future.as_mut()).await {
                return output;
            }
            // Boxing keeps the task of a process small.
            Box::pin(self.valid()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    impl ProcessLease for watch::Sender<bool> {
        fn token(&self) -> Option<u64> {
            None
        }

        fn has_claim(&self) -> bool {
            true
        }

        fn is_valid(&self) -> bool {
            *self.borrow()
        }

        fn confirmed(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
            Box::pin(async { self.subscribe().wait_for(|valid| *valid).await.is_ok() })
        }
    }

    #[test]
    fn process_runs_only_while_all_leases_are_valid() {
        let [slot, names] = [(); 2].map(|()| Arc::new(watch::Sender::new(false)));
        let leases = Leases::default();
        leases.slot.get_or_init(|| slot.clone());
        leases.names.get_or_init(|| names.clone());
        let work = pin!(async {});
        let mut running = pin!(leases.run(work));
        for valid in [(false, false), (true, false), (false, true), (true, true)] {
            slot.send_replace(valid.0);
            names.send_replace(valid.1);
            let poll = running
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!(poll.is_ready(), valid == (true, true));
        }
    }
}
