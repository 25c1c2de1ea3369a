//! A partition's state follows it through moves, stops and outages.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use tiebeam_node::term::{from_term, to_term};
use tiebeam_node::{HealthError, ReleaseReason, Ring, RingHandler};

use super::*;

const PARTITIONS: u32 = 4;

#[derive(Default)]
struct Shared {
    counts: Mutex<HashMap<u32, u32>>,
    /// The size of a state, in bytes.
    padding: AtomicUsize,
    is_unreadable: AtomicBool,
    losses: AtomicUsize,
    handoffs: AtomicUsize,
}

/// Counts the units of each partition.
#[derive(Clone, Default)]
struct Counter(Arc<Shared>);

impl RingHandler for Counter {
    type Call = u32;
    type Reply = u32;

    async fn on_own(&self, partition: u32, _: Token) -> Result<(), Term> {
        let previous = self.0.counts.lock().unwrap().insert(partition, 0);
        assert_eq!(previous, None);
        Ok(())
    }

    async fn restore(&self, partition: u32, state: Term) -> Result<(), Term> {
        if self.0.is_unreadable.load(Relaxed) {
            return Err(Term::atom("unreadable"));
        }
        let (count, _padding): (u32, String) = from_term(&state).unwrap();
        self.0.counts.lock().unwrap().insert(partition, count);
        Ok(())
    }

    async fn state(&self, partition: u32) -> Term {
        self.0.handoffs.fetch_add(1, Relaxed);
        let count = self.0.counts.lock().unwrap()[&partition];
        to_term(&(count, "x".repeat(self.0.padding.load(Relaxed)))).unwrap()
    }

    async fn on_release(&self, partition: u32, reason: ReleaseReason) {
        self.0.counts.lock().unwrap().remove(&partition);
        let is_lost = reason == ReleaseReason::Lost;
        self.0.losses.fetch_add(is_lost.into(), Relaxed);
    }

    async fn handle_call(&self, partition: u32, _: Term, units: u32) -> u32 {
        let mut counts = self.0.counts.lock().unwrap();
        let count = counts.get_mut(&partition).unwrap();
        *count += units;
        *count
    }
}

fn ring(cluster: &ClusterHandle) -> Ring {
    let ring = cluster.ring("counts", PARTITIONS);
    ring.settle(Duration::from_millis(50))
}

/// Adds one unit to each partition, and checks its count.
async fn add(ring: &Ring, expected: u32) {
    for partition in 0..PARTITIONS {
        let key = (0_u32..).find(|key| ring.partition_for(*key) == partition);
        let count: u32 = ring.call(key.unwrap(), &1, DEADLINE).await.unwrap();
        assert_eq!(count, expected, "partition {partition}");
    }
}

async fn await_owned(ring: &Ring, count: usize) {
    let owns = || (ring.owned().len() == count).then_some(());
    eventually("the partitions", owns).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn states_move_unless_balance_would_cost_them() {
    let fixture = Fixture::start().await;
    let [first, second] = [0, 1].map(|at| ring(&fixture.clusters[at]).handoff());
    let counter = Counter::default();
    counter.0.padding.store(8 << 20, Relaxed);
    let member = first.start(counter.clone()).unwrap();
    add(&first, 1).await;

    second.start(Counter::default()).unwrap();
    let has_tried = || (counter.0.handoffs.load(Relaxed) >= 4).then_some(());
    eventually("the failed handoffs", has_tried).await;
    add(&first, 2).await;
    assert!(second.owned().is_empty());

    counter.0.padding.store(250_000, Relaxed);
    await_owned(&second, 2).await;
    add(&first, 3).await;
    member.drain().await;
    add(&first, 4).await;
    let stored = fixture.clusters[1].kv().list("tiebeam/handoff/").await;
    assert!(stored.unwrap().is_empty());
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_states_wait_for_the_rollback() {
    let (node, cluster) = single_node().await;
    let ring = ring(&cluster).handoff().restarts(0, Duration::from_secs(5));
    let counter = Counter::default();
    let member = ring.start(counter.clone()).unwrap();
    add(&ring, 1).await;
    member.drain().await;

    counter.0.is_unreadable.store(true, Relaxed);
    let member = ring.start(counter.clone()).unwrap();
    let is_down = || matches!(cluster.check_health(), Err(HealthError::WorkDown(_))).then_some(());
    eventually("the failed health check", is_down).await;
    member.drain().await;

    ring.start(Counter::default()).unwrap();
    add(&ring, 2).await;
    assert_eq!(cluster.check_health(), Ok(()));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_states_outlast_an_outage() {
    let fixture = Fixture::with_session(SESSION).await;
    let cluster = &fixture.clusters[2];
    let (released, suspended) = (Counter::default(), Counter::default());
    let rings = [
        ring(cluster).handoff(),
        cluster.ring("suspendable", PARTITIONS).suspendable(),
    ];
    rings[0].start(released.clone()).unwrap();
    rings[1].start(suspended.clone()).unwrap();
    for ring in &rings {
        add(ring, 1).await;
    }

    fixture.cut().await;
    let is_released = || (released.0.losses.load(Relaxed) == 4).then_some(());
    eventually("the releases", is_released).await;
    fixture.heal().await;
    for ring in &rings {
        add(ring, 2).await;
    }
    assert_eq!(suspended.0.losses.load(Relaxed), 0);
    fixture.stop().await;
}
