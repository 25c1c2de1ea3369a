//! The lock around a ring handler's state.

#[path = "../../../../../examples/porting/quota.rs"]
mod quota;

use tiebeam_node::{HealthError, ReleaseReason, Ring, RingError, RingHandler};
use tokio::task::JoinSet;
use tracing::Level;

use super::probe::until;
use super::*;
use crate::logs;

#[tokio::test(flavor = "multi_thread")]
async fn quota_of_the_guide_holds_for_concurrent_calls() {
    let (node, cluster) = single_node().await;
    let ring = quota::start(&cluster).unwrap();
    let mut calls = JoinSet::new();
    for _ in 0..100 {
        let ring = ring.clone();
        calls.spawn(async move { ring.call::<_, bool>("ada", &10, DEADLINE).await.unwrap() });
    }
    let replies = calls.join_all().await;
    assert_eq!(replies.iter().filter(|is_allowed| **is_allowed).count(), 10);
    // The casts count before the next call, and there are more of them than permits.
    for user in 0..100_u32 {
        assert!(ring.call::<_, bool>(user, &2, DEADLINE).await.unwrap());
    }
    (0..100_u32).for_each(|user| ring.cast(user, &2).unwrap());
    for user in 0..100_u32 {
        assert!(!ring.call::<_, bool>(user, &2, DEADLINE).await.unwrap());
    }
    node.stop().await;
}

/// Divides by its request while it holds the lock.
struct Divider {
    lock: Mutex<()>,
    resets: bool,
}

impl RingHandler for Divider {
    type Call = u32;
    type Reply = u32;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        drop(self.lock.lock().unwrap());
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {
        if self.resets {
            self.lock.clear_poison();
        }
        drop(self.lock.lock().unwrap());
    }

    async fn handle_call(&self, _: u32, _: Term, divisor: u32) -> u32 {
        let _held = self.lock.lock().expect("the lock is intact");
        100 / divisor
    }

    async fn handle_cast(&self, partition: u32, key: Term, divisor: u32) {
        self.handle_call(partition, key, divisor).await;
    }
}

async fn divide(ring: &Ring, divisor: u32) -> Result<u32, RingError> {
    ring.call("key", &divisor, DEADLINE).await
}

/// Starts a ring, and poisons its lock.
async fn poisoned_ring(cluster: &ClusterHandle, name: &str, resets: bool) -> Ring {
    let ring = cluster.ring(name, 1).settle(Duration::ZERO);
    let lock = Mutex::default();
    ring.start(Divider { lock, resets }).unwrap();
    assert!(matches!(divide(&ring, 0).await, Err(RingError::Failed(_))));
    assert_eq!(poisoned(cluster), None, "no handler has found it yet");
    ring
}

fn poisoned(cluster: &ClusterHandle) -> Option<String> {
    match cluster.check_health() {
        Err(HealthError::Poisoned(names)) => Some(names.to_string()),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_callback_that_finds_a_poisoned_lock_fails_the_health_check() {
    logs::capture();
    for name in ["poisoned_call", "poisoned_cast", "poisoned_release"] {
        let (node, cluster) = single_node().await;
        let ring = poisoned_ring(&cluster, name, false).await;
        match name {
            "poisoned_call" => assert!(divide(&ring, 1).await.is_err()),
            "poisoned_cast" => ring.cast("key", &1).unwrap(),
            _ => ring.operator().drain(NAMES[0], DEADLINE).await.unwrap(),
        }
        let names = eventually("the failed check", || poisoned(&cluster)).await;
        assert!(names.contains(name), "{names}");
        assert_eq!(ring.owns("key"), name != "poisoned_release");
        until("the error", || {
            logs::containing(Level::ERROR, name).len() == 1
        })
        .await;
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_that_resets_its_lock_becomes_healthy() {
    let (node, cluster) = single_node().await;
    let ring = poisoned_ring(&cluster, "reset", true).await;
    assert!(divide(&ring, 1).await.is_err());
    assert!(poisoned(&cluster).is_some());
    ring.operator().drain(NAMES[0], DEADLINE).await.unwrap();
    ring.operator().uncordon(NAMES[0]).await.unwrap();
    assert_eq!(divide(&ring, 1).await.unwrap(), 100);
    assert_eq!(poisoned(&cluster), None);
    node.stop().await;
}
