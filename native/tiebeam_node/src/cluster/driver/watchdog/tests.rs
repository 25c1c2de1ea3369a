//! Leases end on time while the driver is stalled.

mod vectors;

use std::future::{Future, pending};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{ClaimStatus, RequestOptions, Retention};
use tiebeam_wire::Term;
use tokio::sync::watch;

use crate::cluster::driver::tests::start;
use crate::cluster::membership::{ClusterConfig, ClusterHandle};
use crate::cluster::raft::claim::Claims;
use crate::cluster::raft::{ClaimRequest, LeadershipError, LockGuard, claim_status, lost_claim};
use crate::node::Node;
use crate::node::process::Process;
use crate::term::name::Name;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.unwrap()
}

async fn voter(session: Duration) -> (Node, ClusterHandle) {
    let node = start("a", None).await;
    let config = ClusterConfig::fast().expect(1).in_memory().session(session);
    let cluster = node
        .cluster(config.join([node.name().as_str()]))
        .await
        .unwrap();
    (node, cluster)
}

/// Blocks the driver's thread in its next step, until the result is dropped.
fn stall(cluster: &ClusterHandle) -> mpsc::Sender<()> {
    let replica = Arc::clone(&cluster.leadership.replica);
    let (resume, resumed) = mpsc::channel();
    let (locked_tx, locked_rx) = mpsc::channel();
    std::thread::spawn(move || {
        // No holder reads the zones, so only the driver blocks.
        let _lock = replica.zones.write();
        locked_tx.send(()).unwrap();
        let _ = resumed.recv();
    });
    locked_rx.recv().unwrap();
    resume
}

/// Queues a renewal, and ends the stall.
async fn assert_renewal_fails(lock: &LockGuard, stalled: mpsc::Sender<()>) {
    let (renewal, ()) = tokio::join!(lock.renew(TIMEOUT), async { drop(stalled) });
    assert!(
        matches!(renewal, Err(LeadershipError::NotHeld)),
        "{renewal:?}"
    );
}

async fn next_status(holder: &mut Process) -> &'static str {
    let signal = soon(holder.recv()).await.unwrap();
    match claim_status(&signal) {
        Some((status, ..)) => status.as_str(),
        None => lost_claim(&signal).map_or("other", |_| "lost"),
    }
}

#[tokio::test]
async fn lock_is_lost_during_a_stall_and_then_released() {
    let (node, cluster) = voter(Duration::from_secs(1)).await;
    let locks = cluster.locks().timeout(TIMEOUT);
    let mut lock = locks.acquire("lock", None).await.unwrap();
    let stalled = stall(&cluster);
    soon(lock.lost()).await;
    assert_eq!(locks.held(), []);
    assert_renewal_fails(&lock, stalled).await;
    let next = locks.acquire("lock", None).await.unwrap();
    assert!(next.token() > lock.token());
    node.stop().await;
}

#[tokio::test]
async fn lock_expires_with_its_ttl_during_a_stall() {
    let (node, cluster) = voter(TIMEOUT * 4).await;
    let locks = cluster.locks().timeout(TIMEOUT);
    let ttl = Some(Duration::from_secs(1));
    let mut lock = locks.acquire("lock", ttl).await.unwrap();
    let stalled = stall(&cluster);
    soon(lock.lost()).await;
    assert_eq!(locks.held(), []);
    assert_renewal_fails(&lock, stalled).await;
    node.stop().await;
}

#[tokio::test]
async fn renewal_fails_if_the_lock_expires_during_its_step() {
    let (node, cluster) = voter(TIMEOUT * 4).await;
    let locks = cluster.locks().timeout(TIMEOUT);
    let ttl = Some(Duration::from_secs(1));
    let lock = locks.acquire("lock", ttl).await.unwrap();
    let stalled = stall(&cluster);
    let resume_after_expiry = async {
        while !locks.held().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        drop(stalled);
    };
    let (renewal, ()) = tokio::join!(lock.renew(TIMEOUT), soon(resume_after_expiry));
    assert!(
        matches!(renewal, Err(LeadershipError::NotHeld)),
        "{renewal:?}"
    );
    node.stop().await;
}

#[tokio::test]
async fn retained_claims_are_notified_once_and_resume() {
    let (node, cluster) = voter(Duration::from_secs(1)).await;
    let mut holders = Vec::new();
    for (retention, status) in [
        (Retention::Reacquire, ClaimStatus::Suspended.as_str()),
        (Retention::Restore, "lost"),
    ] {
        let holder = node.spawn_anonymous().unwrap();
        let request = ClaimRequest {
            name: &Name::from(status),
            holder: (holder.pid(), Term::atom("nil")),
            ttl: None,
            wait: false,
        };
        let claims = Claims::new(cluster.leadership.clone(), Kind::Name)
            .with_options(RequestOptions::default().retained(retention));
        claims
            .acquire(request, holder.pid(), TIMEOUT)
            .await
            .unwrap();
        holders.push((holder, status));
    }
    let stalled = stall(&cluster);
    for (holder, status) in &mut holders {
        assert_eq!(next_status(holder).await, *status);
    }
    drop(stalled);
    for (holder, _) in &mut holders {
        assert_eq!(next_status(holder).await, "resumed");
    }
    node.stop().await;
}

#[tokio::test]
async fn singleton_stops_during_a_stall() {
    let (node, cluster) = voter(Duration::from_secs(1)).await;
    let (passive, mut is_passive) = watch::channel(false);
    let on_passive = move |_reason| {
        passive.send_replace(true);
        async {}
    };
    let singleton = cluster.singleton("one");
    let standby = singleton.start(|_token| pending(), on_passive).unwrap();
    soon(standby.wait_until_active()).await.unwrap();
    let stalled = stall(&cluster);
    soon(is_passive.wait_for(|passive| *passive)).await.unwrap();
    drop(stalled);
    node.stop().await;
}
