//! Reads this node's session lease without a message to the driver.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::raft::group::SessionLease;
use tokio::sync::watch;

use crate::cluster::clock::Clock;
use crate::cluster::raft::replica::HeldClaims;
use crate::cluster::raft::{Shared, Token};
use crate::util::time::std_duration;

/// Decides whether the local holder of a claim may act.
#[derive(Debug, Clone)]
pub(crate) struct LeaseReader {
    lease: watch::Receiver<Option<SessionLease>>,
    clock: Clock,
    held: Arc<HeldClaims>,
}

/// What a token must have for its holder to act.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cover {
    /// The session lease; see [`SessionLease::covers`].
    Session,
    /// Also the watchdog's record of the lock or slot, with time left in its TTL. The session may
    /// be renewed after a claim is lost, and before its holder has read the notification.
    Claim,
}

impl LeaseReader {
    pub(in crate::cluster) fn new(shared: &Shared) -> Self {
        Self {
            lease: shared.replica.session.subscribe(),
            clock: shared.clock,
            held: Arc::clone(&shared.replica.held_claims),
        }
    }

    /// Whether the session lease covers `token` now.
    pub(crate) fn covers(&self, token: Token) -> bool {
        self.has_cover(token, Cover::Session)
    }

    /// Whether `token` has this cover now.
    pub(crate) fn has_cover(&self, token: Token, cover: Cover) -> bool {
        let lease = *self.lease.borrow();
        lease.is_some_and(|lease| self.is_covered(lease, token, cover))
    }

    fn is_covered(&self, lease: SessionLease, Token(token): Token, cover: Cover) -> bool {
        let ttl = match cover {
            Cover::Session => Some(None),
            Cover::Claim => self.held.get(&token).map(|until| *until),
        };
        // The clock is read last, so that the comparison never uses a stale time.
        let now = self.clock.now();
        lease.covers(token, now) && ttl.is_some_and(|until| until.is_none_or(|until| now < until))
    }

    /// See [`SessionLease::is_in_grace`].
    pub(crate) fn is_in_grace(&self, Token(token): Token) -> bool {
        let lease = *self.lease.borrow();
        lease.is_some_and(|lease| lease.is_in_grace(token, self.clock.now()))
    }

    /// See [`SessionLease::token_floor`].
    pub(crate) fn token_floor(&self) -> u64 {
        self.lease.borrow().map_or(0, |lease| lease.token_floor)
    }

    /// How long the lease still lasts.
    pub(crate) fn remaining(&self) -> Duration {
        let until = self.lease.borrow().unwrap_or_default().until;
        std_duration(until.since(self.clock.now()))
    }

    /// Waits until `token` has this cover. Returns false once the node has left or its cluster
    /// server has exited. The token of an ended session is never covered again, nor is that of a
    /// lost claim.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn covered(&self, token: Token, cover: Cover) -> bool {
        let mut changes = self.lease.clone();
        let decided = changes
            .wait_for(|lease| lease.is_none_or(|lease| self.is_covered(lease, token, cover)));
        decided.await.is_ok_and(|lease| lease.is_some())
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_core::raft::fsm::Kind;
    use tokio::sync::mpsc;
    use tokio::task::yield_now;

    use super::*;
    use crate::cluster::driver::tests::start;
    use crate::cluster::raft::claim::Claims;
    use crate::cluster::raft::{ClaimRequest, lost_claim};
    use crate::term::name::Name;
    use crate::{ClusterConfig, ClusterHandle, LeadershipError, ReleaseReason, RingHandler, Term};

    const TIMEOUT: Duration = Duration::from_secs(30);
    const SESSION: Duration = Duration::from_secs(120);

    async fn leader() -> ClusterHandle {
        let config = ClusterConfig::fast().expect(1).in_memory().session(SESSION);
        let node = start("a", None).await;
        let cluster = node
            .cluster(config.join([node.name().as_str()]))
            .await
            .unwrap();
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
            let lease = claims.lease();
            assert!(lease.has_cover(token, Cover::Claim));

            cluster.leadership.clock.suspend(SESSION);
            let renewed = async {
                assert!(lost_claim(&holder.recv().await.unwrap()).is_some());
                lease.covered(token, Cover::Session).await
            };
            assert_eq!(tokio::time::timeout(TIMEOUT, renewed).await, Ok(true));
            assert!(!lease.has_cover(token, Cover::Claim));
        }
    }

    #[tokio::test]
    async fn extreme_arguments_leave_other_locks_alone() {
        let cluster = leader().await;
        let bystander = cluster.locks().acquire("bystander", None).await.unwrap();
        let extremes = [Duration::ZERO, Duration::from_nanos(1), Duration::MAX];
        for (n, timeout) in extremes.into_iter().enumerate() {
            for (m, ttl) in extremes.into_iter().enumerate() {
                let (locks, name) = (cluster.locks().timeout(timeout), format!("{n} {m}"));
                if let Ok(lock) = locks.acquire(name.as_str(), Some(ttl)).await {
                    let _ = lock.renew(Duration::MAX).await;
                    let _ = lock.renew(ttl).await;
                    let _ = lock.release().await;
                }
            }
        }
        bystander.renew(TIMEOUT).await.unwrap();
        assert!(bystander.is_held());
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
        ring.cast("key", &()).unwrap();
        let first = tokio::time::timeout(TIMEOUT, events.recv()).await;
        assert_eq!(first, Ok(Some("released")));
    }
}
