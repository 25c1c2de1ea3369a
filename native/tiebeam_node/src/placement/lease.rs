//! A slot's lease: whether its work may act now, and under which fencing token.

use std::future::{Future, pending};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::cluster::raft::{Cover, LeaseReader, Token};
use crate::node::process::{ProcessLease, while_valid};

/// Validity is read from the clock, so it is correct immediately after a pause of the node, before
/// any notification has arrived.
#[derive(Debug)]
pub(crate) struct Lease {
    /// `None` for a slot without a Raft claim, whose lease is always valid.
    session: Option<LeaseReader>,
    claim: watch::Sender<Claim>,
}

#[derive(Debug, Clone, Copy)]
struct Claim {
    token: Token,
    cover: Cover,
    is_revoked: bool,
}

impl Lease {
    pub(crate) fn new(session: Option<LeaseReader>, token: Token) -> Arc<Self> {
        let claim = watch::Sender::new(Claim {
            token,
            cover: Cover::Claim,
            is_revoked: false,
        });
        Arc::new(Self { session, claim })
    }

    /// The latest token, even if the lease is invalid.
    pub(crate) fn token(&self) -> Token {
        self.claim.borrow().token
    }

    /// The minimum token of a child that starts now. Only a merge of Raft groups raises it.
    pub(crate) fn token_floor(&self) -> u64 {
        self.session.as_ref().map_or(0, LeaseReader::token_floor)
    }

    /// Returns the token if the lease is valid.
    pub(crate) fn current(&self) -> Option<Token> {
        let Claim {
            token,
            cover,
            is_revoked,
        } = *self.claim.borrow();
        let covers = |session: &LeaseReader| !is_revoked && session.has_cover(token, cover);
        self.session.as_ref().is_none_or(covers).then_some(token)
    }

    /// Whether the lease has just run out, and work that has begun may still finish.
    pub(crate) fn is_in_grace(&self) -> bool {
        let claim = *self.claim.borrow();
        let is_in_grace = |session: &LeaseReader| session.is_in_grace(claim.token);
        !claim.is_revoked && self.session.as_ref().is_some_and(is_in_grace)
    }

    /// Reports that the claim was suspended or resumed, possibly under a new token.
    pub(crate) fn update(&self, token: Token) {
        self.claim.send_modify(|claim| claim.token = token);
    }

    /// Lets the work outlast the slot's claim, because a reservation protects it from now on.
    pub(crate) fn detach(&self) {
        self.claim.send_modify(|claim| claim.cover = Cover::Session);
    }

    /// Invalidates the lease permanently.
    pub(crate) fn revoke(&self) {
        self.claim.send_modify(|claim| claim.is_revoked = true);
    }

    /// Waits until the lease is valid. Stays pending once it is revoked.
    pub(crate) async fn valid(&self) {
        if !self.confirm().await {
            pending().await
        }
    }

    /// Runs a future, which is not polled while the lease is invalid.
    pub(crate) async fn run<F: Future>(&self, mut work: Pin<&mut F>) -> F::Output {
        loop {
            if let Some(output) = while_valid(|| self.is_valid(), work.as_mut()).await {
                return output;
            }
            self.valid().await;
        }
    }

    async fn confirm(&self) -> bool {
        while let Some(session) = self.session.as_ref().filter(|_| !self.is_valid()) {
            let mut changes = self.claim.subscribe();
            let claim = *changes.borrow_and_update();
            let may_recover = !claim.is_revoked
                && tokio::select! {
                    is_covered = session.covered(claim.token, claim.cover) => is_covered,
                    _ = changes.changed() => true,
                };
            if !may_recover {
                return false;
            }
        }
        true
    }

    /// Waits until [`Lease::current`] differs from `seen`. An expiry wakes this only once it is
    /// [reported](Lease::update).
    pub(crate) async fn changed(&self, seen: Option<Token>) {
        if seen.is_none() {
            return self.valid().await;
        }
        let mut changes = self.claim.subscribe();
        while self.current() == seen {
            // The sender is in `self`.
            let _ = changes.changed().await;
        }
    }

    /// Runs a future with a timeout, which restarts after each suspension.
    pub(crate) async fn timeout<F: Future>(&self, limit: Duration, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        loop {
            let seen = self.current();
            tokio::select! {
                biased;
                output = &mut future => return Some(output),
                () = self.changed(seen) => {}
                () = tokio::time::sleep(limit), if seen.is_some() => if self.is_valid() {
                    return None;
                },
            }
        }
    }
}

impl ProcessLease for Lease {
    fn token(&self) -> Option<u64> {
        Some(self.token().0)
    }

    fn has_claim(&self) -> bool {
        self.session.is_some()
    }

    fn is_valid(&self) -> bool {
        self.current().is_some()
    }

    fn confirmed(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(self.confirm())
    }
}

/// Lets a process run on during the [grace period](Lease::is_in_grace). The process itself must
/// begin nothing new then.
#[derive(Debug)]
pub(crate) struct WithGrace(pub(crate) Arc<Lease>);

impl ProcessLease for WithGrace {
    fn token(&self) -> Option<u64> {
        ProcessLease::token(&*self.0)
    }

    fn has_claim(&self) -> bool {
        self.0.has_claim()
    }

    fn is_valid(&self) -> bool {
        self.0.is_valid() || self.0.is_in_grace()
    }

    fn confirmed(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        self.0.confirmed()
    }
}
