//! The order and the limits of a ring's casts and calls.

mod moves;
mod overtaking;

use serde::{Deserialize, Serialize};
use tiebeam_node::{ReleaseReason, Ring, RingHandler, RingMember};
use tokio::sync::{Barrier, Semaphore};
use tokio::task::JoinSet;
use tracing::Level;

use super::probe::until;
use super::*;
use crate::logs;

#[derive(Serialize, Deserialize)]
enum Request {
    Push(usize),
    /// A push that takes this many milliseconds.
    Slow(usize, u64),
    Pad(String),
    Count,
    Block,
    BlockThread,
    Unblock,
    Panic,
}

#[derive(Clone)]
struct List {
    items: History<usize>,
    blocked: watch::Sender<usize>,
    barrier: Arc<Semaphore>,
}

impl List {
    async fn await_blocked(&self, count: usize) {
        until("blocked requests", || *self.blocked.borrow() == count).await;
    }

    fn assert_counts_to(&self, count: usize) {
        assert_eq!(*self.items.lock().unwrap(), Vec::from_iter(0..count));
    }
}

impl RingHandler for List {
    type Call = Request;
    type Reply = usize;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, request: Request) -> usize {
        match request {
            Request::Push(item) => self.items.lock().unwrap().push(item),
            Request::Slow(item, millis) => {
                tokio::time::sleep(Duration::from_millis(millis)).await;
                self.items.lock().unwrap().push(item);
            }
            Request::Pad(_) | Request::Count => {}
            Request::Block => {
                self.blocked.send_modify(|count| *count += 1);
                let _ = self.barrier.acquire().await;
            }
            Request::BlockThread => {
                self.blocked.send_modify(|count| *count += 1);
                while !self.barrier.is_closed() {
                    std::thread::sleep(Duration::from_millis(1));
                }
            }
            Request::Unblock => self.barrier.close(),
            Request::Panic => panic!("on purpose"),
        }
        self.items.lock().unwrap().len()
    }

    async fn handle_cast(&self, partition: u32, key: Term, request: Request) {
        tokio::task::yield_now().await;
        self.handle_call(partition, key, request).await;
    }
}

async fn start_list(ring: &Ring) -> (RingMember, List) {
    let list = List {
        items: History::default(),
        blocked: watch::Sender::new(0),
        barrier: Arc::new(Semaphore::new(0)),
    };
    let member = ring
        .clone()
        .settle(Duration::ZERO)
        .start(list.clone())
        .unwrap();
    call(ring, Request::Count).await;
    (member, list)
}

async fn call(ring: &Ring, request: Request) -> usize {
    ring.call("key", &request, DEADLINE).await.unwrap()
}

fn cast(ring: &Ring, request: Request) {
    ring.cast("key", &request).unwrap();
}

/// Waits until the warnings about a ring add up to `count` casts.
async fn await_drops(ring: &str, cause: &str, count: usize) {
    let prefix = format!("{ring}\">> dropped ");
    let number = |line: &String| {
        line.split_once(&prefix)?
            .1
            .split(' ')
            .next()?
            .parse::<usize>()
            .ok()
    };
    let total = || {
        logs::containing(Level::WARN, cause)
            .iter()
            .filter_map(number)
            .sum::<usize>()
    };
    until("the warning", || total() == count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_is_handled_in_order_before_the_next_call() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("burst", 1);
    let (_, list) = start_list(&ring).await;
    cast(&ring, Request::Panic);
    (0..5000).for_each(|item| cast(&ring, Request::Push(item)));
    assert_eq!(call(&ring, Request::Count).await, 5000);
    list.assert_counts_to(5000);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_call_delays_only_the_requests_of_its_key() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("serial", 1);
    let (_, list) = start_list(&ring).await;
    let others = async {
        list.await_blocked(1).await;
        cast(&ring, Request::Push(1));
        let unblock = async {
            let push = ring.call::<_, usize>("other", &Request::Push(0), DEADLINE);
            assert_eq!(push.await.unwrap(), 1);
            list.barrier.close();
        };
        tokio::join!(biased; call(&ring, Request::Push(2)), unblock).0
    };
    assert_eq!(tokio::join!(call(&ring, Request::Block), others), (1, 3));
    list.assert_counts_to(3);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_calls_delay_neither_calls_nor_casts() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("calls", 1).concurrent_calls(true);
    let (_, list) = start_list(&ring).await;
    cast(&ring, Request::Push(0));
    let unblock = async {
        list.await_blocked(2).await;
        cast(&ring, Request::Push(1));
        cast(&ring, Request::Unblock);
    };
    let blocked = || call(&ring, Request::Block);
    assert_eq!(tokio::join!(blocked(), blocked(), unblock), (2, 2, ()));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_key_delays_no_other_key() {
    for block in [Request::Block, Request::BlockThread] {
        let (node, cluster) = single_node().await;
        let ring = cluster.ring("busy", 1);
        let (_, list) = start_list(&ring).await;
        cast(&ring, block);
        cast(&ring, Request::Push(1));
        list.await_blocked(1).await;
        // More calls than a partition queues.
        let mut waiting = JoinSet::new();
        for _ in 0..1100 {
            let ring = ring.clone();
            waiting.spawn(async move { call(&ring, Request::Count).await });
        }
        ring.cast("other", &Request::Push(0)).unwrap();
        let count: usize = ring.call("other", &Request::Count, DEADLINE).await.unwrap();
        assert_eq!(count, 1);
        list.barrier.close();
        assert_eq!(waiting.join_all().await, [2; 1100]);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn call_waits_only_for_its_key_when_all_workers_are_busy() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("crowded", 1);
    let (_, list) = start_list(&ring).await;
    for key in 0..1100_u32 {
        ring.cast(key, &Request::Block).unwrap();
    }
    list.await_blocked(768).await;
    cast(&ring, Request::Push(0));
    assert_eq!(call(&ring, Request::Count).await, 1);
    list.barrier.close();
    list.await_blocked(1100).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_backlog_is_logged_once() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("behind", 1);
    let (_, list) = start_list(&ring).await;
    let warnings = || logs::containing(Level::WARN, "behind\">> has a backlog");
    until("the warning", || {
        for key in ["one", "two"] {
            ring.cast(key, &Request::Block).unwrap();
        }
        !warnings().is_empty()
    })
    .await;
    list.barrier.close();
    for key in ["one", "two"] {
        let _: usize = ring.call(key, &Request::Count, DEADLINE).await.unwrap();
    }
    assert!(matches!(&warnings()[..], [only] if only.contains("concurrent_casts")));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_over_many_keys_waits_for_the_running_casts() {
    let (node, cluster) = single_node().await;
    for (name, is_concurrent) in [("flooded", false), ("swamped", true)] {
        let ring = cluster.ring(name, 4).concurrent_casts(is_concurrent);
        let (_, list) = start_list(&ring.clone().max_running_casts(10)).await;
        let read_all = async || {
            for key in 1000..1100_u32 {
                let _: usize = ring.call(key, &Request::Count, DEADLINE).await.unwrap();
            }
        };
        read_all().await;
        (0..500_u32).for_each(|key| ring.cast(key, &Request::Block).unwrap());
        list.await_blocked(10).await;
        read_all().await;
        assert_eq!(*list.blocked.borrow(), 10);
        list.barrier.close();
        list.await_blocked(500).await;
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_take_turns_when_the_permits_run_out() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("turns", 1).max_running_casts(1);
    let (_, list) = start_list(&ring).await;
    cast(&ring, Request::Block);
    list.await_blocked(1).await;
    (1..100).for_each(|item| cast(&ring, Request::Push(item)));
    ring.cast("other", &Request::Push(0)).unwrap();
    // Its reply shows that the partition has received the casts.
    let _: usize = ring.call("idle", &Request::Count, DEADLINE).await.unwrap();
    list.barrier.close();
    until("the casts", || list.items.lock().unwrap().len() == 100).await;
    list.assert_counts_to(100);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn casts_can_be_ordered_by_partition() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("whole", 1).order_by_partition(true);
    let (_, list) = start_list(&ring).await;
    for item in 0..2000 {
        ring.cast(item as u32, &Request::Push(item)).unwrap();
    }
    assert_eq!(call(&ring, Request::Count).await, 2000);
    list.assert_counts_to(2000);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn casts_can_be_concurrent() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("concurrent", 1).concurrent_casts(true);
    let (_, list) = start_list(&ring).await;
    (0..2).for_each(|_| cast(&ring, Request::Block));
    list.await_blocked(2).await;
    node.stop().await;
}

/// Each cast calls the key that it names, and counts the reply.
struct Relay(Ring, watch::Sender<usize>);

impl RingHandler for Relay {
    type Call = u32;
    type Reply = u32;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, key: u32) -> u32 {
        key
    }

    async fn handle_cast(&self, _: u32, _: Term, key: u32) {
        let _: u32 = self.0.call(key, &key, DEADLINE).await.unwrap();
        self.1.send_modify(|count| *count += 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn casts_can_call_their_own_ring() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("relay", 4).settle(Duration::ZERO);
    let (sender, replies) = watch::channel(0);
    let _member = ring.clone().start(Relay(ring.clone(), sender)).unwrap();
    for key in 0..10_u32 {
        let _: u32 = ring.call(key, &key, DEADLINE).await.unwrap();
    }
    for pair in 0..100_u32 {
        // No key calls a lower one, so there is no cycle.
        let [first, second] = [pair % 10, pair / 10];
        ring.cast(first.min(second), &first.max(second)).unwrap();
    }
    until("the replies", || *replies.borrow() == 100).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_release_handles_earlier_casts() {
    for leaves in [false, true] {
        let (node, cluster) = single_node().await;
        let ring = cluster.ring("released", 1).release_timeout(DEADLINE);
        let (member, list) = start_list(&ring).await;
        (0..2000).for_each(|item| cast(&ring, Request::Push(item)));
        match leaves {
            true => cluster.leave().await,
            false => member.drain().await,
        }
        list.assert_counts_to(2000);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn casts_that_miss_the_release_are_logged() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let ring = cluster
        .ring("stuck", 1)
        .release_timeout(Duration::from_millis(50));
    let (member, _) = start_list(&ring).await;
    (0..3).for_each(|_| cast(&ring, Request::Block));
    member.drain().await;
    await_drops("stuck", "no other node took over", 2).await;
    await_drops("stuck", "while it handled them", 1).await;
    assert!(cluster.prometheus().contains("tiebeam_lost_casts_total 3"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_has_the_limits_of_a_mailbox() {
    logs::capture();
    let mut config = Config::new(NAMES[0], Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    (config.limits.mailbox, config.limits.mailbox_bytes) = (50, 100_000);
    let node = Node::start(config).await.unwrap();
    let config = ClusterConfig::lan()
        .expect(1)
        .join([node.name().as_str()])
        .in_memory()
        .session(LONG_SESSION);
    let ring = node.cluster(config).await.unwrap().ring("full", 1);
    let (_, list) = start_list(&ring).await;
    cast(&ring, Request::Block);
    list.await_blocked(1).await;
    let large = [(); 2].map(|()| Request::Pad("x".repeat(60_000)));
    for request in large.into_iter().chain((0..52).map(Request::Push)) {
        cast(&ring, request);
        // The reply shows that the cast has left the participant's own mailbox.
        ring.operator().rebalance().await.unwrap();
    }
    list.barrier.close();
    assert_eq!(call(&ring, Request::Count).await, 49);
    cast(&ring, Request::Push(49));
    assert_eq!(call(&ring, Request::Count).await, 50);
    await_drops("full", "queue is full", 4).await;
    node.stop().await;
}
