//! Only a handler's call to its own key overtakes it.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use super::*;

/// One call in a chain that a cast starts.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Hop {
    To(u32),
    /// Waits until two handlers have come this far.
    Meet,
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
    meeting: Arc<Barrier>,
}

impl Chain {
    async fn start(own: Ring, callee: Ring) -> Self {
        let chain = Self {
            ring: callee,
            finished: Arc::default(),
            barrier: Arc::new(Semaphore::new(0)),
            meeting: Arc::new(Barrier::new(2)),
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
        match *hop {
            Hop::To(key) => self.ring.call(key, rest, DEADLINE).await.ok()?,
            Hop::Meet => {
                self.meeting.wait().await;
                Box::pin(self.follow(rest.to_vec())).await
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

#[tokio::test(flavor = "multi_thread")]
async fn caller_reads_its_casts_although_they_call_their_ring() {
    let (node, cluster) = single_node().await;
    for (name, by_partition) in [("payers", false), ("payees", true)] {
        let ring = cluster.ring(name, 1).order_by_partition(by_partition);
        Chain::start(ring.clone(), ring.clone()).await;
        let chains: [&[Hop]; 3] = [
            &[Hop::To(0), Hop::To(0)],
            &[Hop::To(1)],
            &[Hop::To(1), Hop::To(2), Hop::To(2)],
        ];
        for (round, hops) in (1..).zip(chains) {
            cast(&ring, hops, 50);
            assert_eq!(read(&ring).await, 50 * round, "{name}");
        }
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_no_call_overtakes_a_handler_that_waits_for_a_ring() {
    let (node, cluster) = single_node().await;
    let [own, first, second] = ["own", "first", "second"].map(|name| cluster.ring(name, 1));
    let alone = Chain::start(own.clone(), own.clone()).await;
    Chain::start(first.clone(), second.clone()).await;
    let other = Chain::start(second.clone(), first.clone()).await;
    let check = async |ring: &Ring, callee: &Ring, chain: &Chain| {
        cast(ring, &[Hop::To(1), Hop::Meet, Hop::Block], 1);
        chain.meeting.wait().await;
        let relay = || async {
            let hops: &[Hop] = &[Hop::To(0)];
            callee.call::<_, usize>(2, hops, DEADLINE).await.unwrap()
        };
        let mut relayed = std::pin::pin!(relay());
        let early = tokio::time::timeout(Duration::from_secs(3), &mut relayed);
        assert!(early.await.is_err());
        chain.barrier.close();
        assert_eq!(relayed.await, 1);
    };
    tokio::join!(check(&own, &own, &alone), check(&first, &second, &other));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cycle_times_out_unless_its_first_request_is_concurrent() {
    let (node, cluster) = single_node().await;
    let cycle: &[Hop] = &[Hop::To(1), Hop::To(0)];
    for (name, by_partition) in [("keys", false), ("partitions", true)] {
        let ring = cluster.ring(name, 2).order_by_partition(by_partition);
        Chain::start(ring.clone(), ring.clone()).await;
        let other = (1..).find(|key: &u32| ring.partition_for(*key) != ring.partition_for(0));
        let hops = [Hop::To(other.unwrap()), Hop::To(0)];
        let reply = ring.call::<_, usize>(0, &hops[..], Duration::from_millis(500));
        let error = reply.await.unwrap_err().to_string();
        assert!(error.contains("Ring::concurrent_calls"), "{error}");
    }

    let ring = cluster.ring("calls", 2).concurrent_calls(true);
    Chain::start(ring.clone(), ring.clone()).await;
    assert_eq!(ring.call::<_, usize>(0, cycle, DEADLINE).await.unwrap(), 0);

    let ring = cluster.ring("casts", 2).concurrent_casts(true);
    let chain = Chain::start(ring.clone(), ring.clone()).await;
    cast(&ring, cycle, 10);
    until("the casts", || chain.finished.load(SeqCst) == 10).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_owner_finishes_casts_that_call_their_partition() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("finishing", 1);
    let chain = Chain::start(ring.clone(), ring.clone()).await;
    cast(&ring, &[Hop::Meet, Hop::To(0), Hop::To(1)], 1);
    cast(&ring, &[Hop::To(2)], 100);
    let release = async {
        until("the drain", || {
            ring.operator().participants()[0].participant.draining
        })
        .await;
        assert!(ring.cast(3, &[] as &[Hop]).is_err());
        // Long enough for the partition to hold new requests.
        tokio::time::sleep(Duration::from_millis(300)).await;
        chain.meeting.wait().await;
    };
    let operator = ring.operator();
    tokio::join!(operator.drain(NAMES[0], DEADLINE), release)
        .0
        .unwrap();
    assert_eq!(chain.finished.load(SeqCst), 101);
    node.stop().await;
}

/// Reads a count, yields, and writes it. The handlers of other keys relay their requests to key 0.
struct Tally(Ring, AtomicUsize);

impl RingHandler for Tally {
    type Call = ();
    type Reply = usize;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, key: Term, (): ()) -> usize {
        if key != Term::from(0) {
            return self.0.call(0, &(), DEADLINE).await.unwrap();
        }
        let count = self.1.load(SeqCst);
        tokio::time::sleep(Duration::from_millis(5)).await;
        self.1.store(count + 1, SeqCst);
        count
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_from_handlers_take_turns_with_other_calls() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("tally", 4).settle(Duration::ZERO);
    ring.start(Tally(ring.clone(), AtomicUsize::new(0)))
        .unwrap();
    let call = |key: u32| {
        let ring = ring.clone();
        async move {
            ring.call::<_, usize>(key % 2 * key, &(), DEADLINE)
                .await
                .unwrap()
        }
    };
    let mut counts = JoinSet::from_iter((0..100).map(call)).join_all().await;
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(0..100));
    node.stop().await;
}
