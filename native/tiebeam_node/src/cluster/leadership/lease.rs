//! Reads this node's session lease without a message to the driver.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::leadership::group::SessionLease;
use tokio::sync::watch;

use crate::cluster::clock::Clock;
use crate::cluster::leadership::replica::HeldClaims;
use crate::cluster::leadership::{Shared, Token};
use crate::util::time::std_duration;

/// Decides whether the local holder of a claim may act.
#[derive(Debug, Clone)]
pub(crate) struct LeaseReader {
    lease: watch::Receiver<Option<SessionLease>>,
    clock: Clock,
    /// Set for claims that are not retained. The session may be renewed after such a claim is lost,
    /// and before its holder has read the notification.
    held: Option<Arc<HeldClaims>>,
}

impl LeaseReader {
    pub(in crate::cluster) fn new(shared: &Shared) -> Self {
        Self {
            lease: shared.replica.session.subscribe(),
            clock: shared.clock,
            held: None,
        }
    }

    pub(super) fn unretained(shared: &Shared) -> Self {
        Self {
            held: Some(Arc::clone(&shared.replica.held_claims)),
            ..Self::new(shared)
        }
    }

    /// Whether the lease covers `token` now; see [`SessionLease::covers`].
    pub(crate) fn covers(&self, token: Token) -> bool {
        let lease = *self.lease.borrow();
        lease.is_some_and(|lease| self.is_covered(lease, token))
    }

    fn is_covered(&self, lease: SessionLease, Token(token): Token) -> bool {
        let held = self.held.as_ref();
        held.is_none_or(|held| held.contains_key(&token)) && lease.covers(token, self.clock.now())
    }

    /// How long the lease still lasts.
    pub(crate) fn remaining(&self) -> Duration {
        let until = self.lease.borrow().unwrap_or_default().until;
        std_duration(until.since(self.clock.now()))
    }

    /// Waits until the lease covers `token`. Returns false once the node has left or its cluster
    /// server has exited. The token of an ended session is never covered again, nor is that of a
    /// lost claim that is not retained.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn covered(&self, token: Token) -> bool {
        let mut changes = self.lease.clone();
        let decided =
            changes.wait_for(|lease| lease.is_none_or(|lease| self.is_covered(lease, token)));
        decided.await.is_ok_and(|lease| lease.is_some())
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_core::leadership::machine::Kind;
    use tokio::sync::mpsc;
    use tokio::task::yield_now;

    use super::*;
    use crate::cluster::driver::tests::start;
    use crate::cluster::leadership::claim::Claims;
    use crate::cluster::leadership::{ClaimRequest, lost_claim};
    use crate::term::name::Name;
    use crate::{ClusterConfig, ClusterHandle, LeadershipError, ReleaseReason, RingHandler, Term};

    const TIMEOUT: Duration = Duration::from_secs(30);
    const SESSION: Duration = Duration::from_secs(120);

    async fn leader() -> ClusterHandle {
        let config = ClusterConfig::fast().expect(1).session(SESSION);
        let cluster = start("a", None).await.cluster(config).await.unwrap();
        cluster.kv().timeout(TIMEOUT).put("key", "").await.unwrap();
        cluster
    }

    /// Work during which the node pauses, and which then wakes before any timer.
    async fn paused(clock: Clock, pause: Duration) {
        clock.suspend(pause);
        yield_now().await;
    }

    #[tokio::test]
    async fn locked_work_is_not_polled_after_a_pause() {
        for (ttl, pause) in [(None, SESSION), (Some(TIMEOUT), TIMEOUT)] {
            let cluster = leader().await;
            let work = |_| paused(cluster.leadership.clock, pause);
            let result = cluster.locks().with("lock", ttl, work).await;
            assert!(matches!(result, Err(LeadershipError::Lost)), "{result:?}");
        }
    }

    #[tokio::test]
    async fn renewed_session_does_not_cover_a_lost_claim() {
        for kind in [Kind::Singleton, Kind::Lock] {
            let cluster = leader().await;
            let claims = Claims::new(cluster.leadership.clone(), kind);
            let mut holder = cluster.node().spawn_anonymous().unwrap();
            let request = ClaimRequest {
                name: &Name::from("claim"),
                holder: (holder.pid(), Term::atom("nil")),
                ttl: None,
                wait: false,
            };
            let token = claims
                .acquire(request, holder.pid(), TIMEOUT)
                .await
                .unwrap();
            let (session, claim) = (claims.lease(), claims.unretained_lease());
            assert!(claim.covers(token));

            cluster.leadership.clock.suspend(SESSION);
            let renewed = async {
                assert!(lost_claim(&holder.recv().await.unwrap()).is_some());
                session.covered(token).await
            };
            assert_eq!(tokio::time::timeout(TIMEOUT, renewed).await, Ok(true));
            assert!(!claim.covers(token));
        }
    }

    /// Reports whether a cast went on after a pause, or its partition was released first.
    struct Pausing(Clock, mpsc::UnboundedSender<&'static str>);

    impl RingHandler for Pausing {
        type Call = ();
        type Reply = ();

        async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
            Ok(())
        }

        async fn on_release(&self, _: u32, _: ReleaseReason) {
            let _ = self.1.send("released");
        }

        async fn handle_call(&self, _: u32, _: Term, (): ()) {}

        async fn handle_cast(&self, _: u32, _: Term, (): ()) {
            paused(self.0, SESSION).await;
            let _ = self.1.send("polled");
        }
    }

    #[tokio::test]
    async fn ring_handler_is_not_polled_after_a_pause() {
        let cluster = leader().await;
        let (ring, (sender, mut events)) = (cluster.ring("ring", 1), mpsc::unbounded_channel());
        ring.start(Pausing(cluster.leadership.clock, sender))
            .unwrap();
        ring.call::<_, ()>("key", &(), TIMEOUT).await.unwrap();
        assert!(ring.cast("key", &()).unwrap());
        let first = tokio::time::timeout(TIMEOUT, events.recv()).await;
        assert_eq!(first, Ok(Some("released")));
    }
}
