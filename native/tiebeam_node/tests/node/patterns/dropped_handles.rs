//! Handles that are dropped in a burst free what they held.

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use tiebeam_core::raft::fsm::MAX_WATCHES;

use super::*;

#[tokio::test]
async fn all_watches_can_be_opened_again() {
    let nodes = TestCluster::start(1).await;
    let kv = nodes.handle(0).kv();
    for _ in 0..3 {
        let watches = try_join_all((0..MAX_WATCHES).map(|_| kv.watch("idle/"))).await;
        let excess = kv.watch("idle/").await;
        assert!(matches!(excess, Err(LeadershipError::Busy { .. })));
        drop(watches.unwrap());
        // These are cancelled while their requests are queued.
        (0..100).for_each(|_| drop(kv.watch("idle/").now_or_never()));
    }
}

#[tokio::test]
async fn all_locks_are_released() {
    let nodes = TestCluster::start_with(1, |_, config| config.session(LONG_SESSION)).await;
    let (locks, mut guards) = (nodes.handle(0).locks().timeout(DEADLINE), Vec::new());
    for batch in 0..25 {
        let acquired = (0..200).map(|number| locks.acquire((batch, number), None));
        guards.extend(try_join_all(acquired).await.unwrap());
    }
    assert!(guards.iter().all(|guard| guard.is_held()));
    drop(guards);
    testing::eventually("the releases", async || locks.held().is_empty()).await;
}
