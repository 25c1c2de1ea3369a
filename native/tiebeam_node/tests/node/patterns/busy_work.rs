//! Exclusive work that spends its whole cooperative budget in every poll.

use tokio::task::coop::consume_budget;

use super::*;

const TTL: Option<Duration> = Some(Duration::from_millis(500));

async fn busy() {
    loop {
        consume_budget().await;
        std::thread::sleep(Duration::from_micros(20));
    }
}

#[tokio::test]
async fn work_ends_with_its_lock() {
    let nodes = TestCluster::start(1).await;
    let locks = nodes.handle(0).locks().timeout(DEADLINE);
    let result = with_deadline("the loss", locks.with("import", TTL, |_| busy())).await;
    assert!(matches!(result, Err(LeadershipError::Lost)), "{result:?}");
}

#[tokio::test]
async fn loss_is_noticed_behind_the_work() {
    let nodes = TestCluster::start(1).await;
    let locks = nodes.handle(0).locks().timeout(DEADLINE);
    let mut lock = locks.acquire("import", TTL).await.unwrap();
    let work = async {
        tokio::select! {
            biased;
            () = busy() => {}
            () = lock.lost() => {}
        }
    };
    with_deadline("the loss", work).await;
    let shared = Arc::new(lock);
    assert!(!tokio::spawn(async move { shared.is_held() }).await.unwrap());
}

#[tokio::test]
async fn work_ends_with_the_leadership() {
    let nodes = TestCluster::start(1).await;
    let leader = nodes.handle(0).leader();
    eventually("the lease", || leader.is_leader()).await;
    let work = leader.with_leadership(|_| async { tokio::join!(nodes.kill_node(0), busy()) });
    let result = with_deadline("the loss", work).await;
    assert!(matches!(result, Err(LeadershipError::Lost)), "{result:?}");
}
