//! Reads this node's session lease without a message to the driver.

use std::time::Duration;

use tiebeam_core::leadership::group::SessionLease;
use tokio::sync::watch;

use crate::cluster::clock::Clock;
use crate::cluster::leadership::{Shared, Token};
use crate::util::time::std_duration;

/// Decides whether the local holder of a claim may act.
#[derive(Debug, Clone)]
pub(crate) struct LeaseReader {
    lease: watch::Receiver<Option<SessionLease>>,
    clock: Clock,
}

impl LeaseReader {
    pub(in crate::cluster) fn new(shared: &Shared) -> Self {
        Self {
            lease: shared.replica.session.subscribe(),
            clock: shared.clock,
        }
    }

    /// Whether the lease covers `token` now; see [`SessionLease::covers`].
    pub(crate) fn covers(&self, token: Token) -> bool {
        let lease = *self.lease.borrow();
        lease.is_some_and(|lease| lease.covers(token.0, self.clock.now()))
    }

    /// How long the lease still lasts.
    pub(crate) fn remaining(&self) -> Duration {
        let until = self.lease.borrow().unwrap_or_default().until;
        std_duration(until.since(self.clock.now()))
    }

    /// Waits until the lease covers `token`. Returns false once the node has left or its cluster
    /// server has exited. The token of an ended session is never covered again.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn covered(&self, token: Token) -> bool {
        let mut changes = self.lease.clone();
        let decided = changes
            .wait_for(|lease| lease.is_none_or(|lease| lease.covers(token.0, self.clock.now())));
        decided.await.is_ok_and(|lease| lease.is_some())
    }
}
