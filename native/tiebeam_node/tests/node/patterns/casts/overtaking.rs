//! Which calls overtake a cast that waits for a ring.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tiebeam_node::Atom;

use super::*;

/// One call in a chain that a cast starts.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Hop {
    To(u32),
    /// A call from a spawned task.
    Spawned(u32),
    /// Waits for the test.
    Block,
}

/// Makes the calls that a request lists, each from the handler of the one before.
#[derive(Clone)]
struct Chain {
    ring: Ring,
    /// The number of casts whose calls have all succeeded.
    finished: Arc<AtomicUsize>,
    barrier: Arc<Semaphore>,
}

impl Chain {
    async fn start(own: Ring, callee: Ring) -> Self {
        let chain = Self {
            ring: callee,
            finished: Arc::default(),
            barrier: Arc::new(Semaphore::new(0)),
        };
        let settled = own.clone().settle(Duration::ZERO);
        settled.start(chain.clone()).unwrap();
        read(&own).await;
        chain
    }

    async fn follow(&self, hops: Vec<Hop>) -> Option<usize> {
        let Some((hop, rest)) = hops.split_first() else {
            return Some(self.finished.load(SeqCst));
        };
        let (ring, rest) = (self.ring.clone(), rest.to_vec());
        let call = async move |key: u32| ring.call(key, &rest, DEADLINE).await.ok()?;
        match *hop {
            Hop::To(key) => call(key).await,
            Hop::Spawned(key) => {
                let task = async move { call(key).await };
                tokio::spawn(task).await.unwrap()
            }
            Hop::Block => self.barrier.acquire().await.err().map(|_| 0),
        }
    }
}

impl RingHandler for Chain {
    type Call = Vec<Hop>;
    type Reply = Option<usize>;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, hops: Vec<Hop>) -> Option<usize> {
        self.follow(hops).await
    }

    async fn handle_cast(&self, _: u32, _: Term, hops: Vec<Hop>) {
        if self.follow(hops).await.is_some() {
            self.finished.fetch_add(1, SeqCst);
        }
    }
}

/// Returns the number of finished casts, with a call for the key 0.
async fn read(ring: &Ring) -> usize {
    ring.call(0, &[] as &[Hop], DEADLINE).await.unwrap()
}

fn cast(ring: &Ring, hops: &[Hop], times: usize) {
    (0..times).for_each(|_| ring.cast(0, hops).unwrap());
}

fn warnings(ring: &str) -> Vec<String> {
    logs::containing(Level::WARN, &format!("{ring}\">> overtake"))
}

#[tokio::test(flavor = "multi_thread")]
async fn caller_reads_its_casts_although_they_call_their_ring() {
    logs::capture();
    let (node, cluster) = single_node().await;
    for (name, by_partition) in [("payers", false), ("payees", true)] {
        let ring = cluster.ring(name, 1).order_by_partition(by_partition);
        Chain::start(ring.clone(), ring.clone()).await;
        let chains: [&[Hop]; 3] = [
            &[Hop::To(0)],
            &[Hop::To(1)],
            &[Hop::To(1), Hop::To(2), Hop::To(0)],
        ];
        for (round, hops) in (1..).zip(chains) {
            cast(&ring, hops, 50);
            assert_eq!(read(&ring).await, 50 * round, "{name}");
        }
        assert!(warnings(name).is_empty());
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_call_waits_for_a_cast_that_waits_for_a_slow_ring() {
    let (node, cluster) = single_node().await;
    let [ring, slow] = ["waiting", "sluggish"].map(|name| cluster.ring(name, 1));
    let callee = Chain::start(slow.clone(), slow.clone()).await;
    Chain::start(ring.clone(), slow).await;
    cast(&ring, &[Hop::To(1), Hop::Block], 1);
    // Longer than it takes to break a deadlock.
    let early = ring.call::<_, usize>(0, &[] as &[Hop], Duration::from_secs(3));
    assert!(early.await.is_err());
    callee.barrier.close();
    assert_eq!(read(&ring).await, 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_calls_overtake_beside_a_participant_that_sets_no_marks() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("mixed", 1);
    let chain = Chain::start(ring.clone(), ring.clone()).await;
    let other = start(NAMES[1], &[(NAMES[0], node.port())]).await;
    let config = ClusterConfig::lan().join([NAMES[0]]);
    let groups = other.cluster(config).await.unwrap().groups();
    let group = (Atom::of("tiebeam"), Atom::of("ring"), "mixed");
    let participant = other.spawn_anonymous().unwrap();
    let meta = HashMap::from([(Atom::of("draining"), true)]);
    let joined = groups.join_with(group, participant.pid(), &meta);
    joined.await.unwrap();
    until("the join", || ring.operator().participants().len() == 2).await;
    cast(&ring, &[Hop::To(0), Hop::Spawned(0)], 1);
    until("the cast", || chain.finished.load(SeqCst) == 1).await;
    until("the warning", || !warnings("mixed").is_empty()).await;
    other.stop().await;
    node.stop().await;
}
