//! A partition's state follows it through moves, stops and outages.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use tiebeam_core::dynamic_supervisor::parts::{BEAM_WRITE, Part};
use tiebeam_node::term::{from_term, to_term};
use tiebeam_node::{DiscardError, HealthError, ReleaseReason, Ring, RingHandler};
use tokio::sync::Semaphore;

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
    /// If set, a call waits for it while its count is wrong.
    gate: Mutex<Option<Arc<Semaphore>>>,
    half_done: AtomicUsize,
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
        let add = |units: i32| {
            let mut counts = self.0.counts.lock().unwrap();
            let count = counts.get_mut(&partition).unwrap();
            *count = count.strict_add_signed(units);
            *count
        };
        let gate = self.0.gate.lock().unwrap().clone();
        add(1000);
        if let Some(gate) = gate {
            self.0.half_done.fetch_add(1, Relaxed);
            let _ = gate.acquire().await;
        }
        add(units as i32 - 1000)
    }
}

impl Counter {
    /// Adds one unit to each partition, with calls that are half done during `story`.
    async fn add_around(&self, ring: &Ring, story: impl Future<Output = ()>) {
        let gate = Arc::new(Semaphore::new(0));
        *self.0.gate.lock().unwrap() = Some(Arc::clone(&gate));
        let call = |partition| {
            let (ring, key) = (ring.clone(), key_of(ring, partition));
            async move { ring.call::<_, u32>(key, &1, DEADLINE).await.unwrap() }
        };
        let calls = tokio::task::JoinSet::from_iter((0..PARTITIONS).map(call));
        let have_begun = || (self.0.half_done.load(Relaxed) == PARTITIONS as usize).then_some(());
        eventually("the calls", have_begun).await;
        *self.0.gate.lock().unwrap() = None;
        story.await;
        gate.close();
        calls.join_all().await;
    }
}

fn key_of(ring: &Ring, partition: u32) -> u32 {
    let key = (0_u32..).find(|key| ring.partition_for(*key) == partition);
    key.unwrap()
}

async fn await_unreadable(cluster: &ClusterHandle, partition: u32) {
    let name = format!(r#"{{ring,<<"counts">>,{partition},"#);
    let is_down = || {
        let failing = cluster.registry().scope("tiebeam_failing").names();
        (failing.iter()).any(|it| it.to_term().to_string().starts_with(&name))
            && matches!(cluster.check_health(), Err(HealthError::UnreadableState(_)))
    };
    eventually("the failed health check", || is_down().then_some(())).await;
}

fn ring(cluster: &ClusterHandle) -> Ring {
    let ring = cluster.ring("counts", PARTITIONS);
    ring.settle(Duration::from_millis(50))
}

/// Adds one unit to each partition, and checks its count.
async fn add(ring: &Ring, expected: u32) {
    for partition in 0..PARTITIONS {
        let count: u32 = ring
            .call(key_of(ring, partition), &1, DEADLINE)
            .await
            .unwrap();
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
    let kv = fixture.clusters[1].kv();
    let is_clean = async || {
        kv.list("tiebeam/handoff/")
            .await
            .is_ok_and(|it| it.is_empty())
    };
    testing::eventually("the deletion of all parts", is_clean).await;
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
    await_unreadable(&cluster, 0).await;
    member.drain().await;

    ring.start(Counter::default()).unwrap();
    add(&ring, 2).await;
    assert_eq!(cluster.check_health(), Ok(()));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_states_are_counted_when_their_partitions_restart() {
    let (node, cluster) = single_node().await;
    let has_lost = |count| {
        let metrics = cluster.prometheus();
        let mut lines = metrics.lines();
        let line = lines.find(|it| it.starts_with("tiebeam_lost_states_total"));
        line.unwrap().ends_with(&format!(" {count}"))
    };
    let (ring, counter) = (ring(&cluster).handoff(), Counter::default());
    let member = ring.start(counter.clone()).unwrap();
    add(&ring, 1).await;
    counter.0.padding.store(8 << 20, Relaxed);
    member.drain().await;
    assert!(has_lost(0));
    ring.start(Counter::default()).unwrap();
    add(&ring, 1).await;
    assert!(has_lost(PARTITIONS));
    node.stop().await;
}

/// Keeps only the field `total`.
struct Port;

impl RingHandler for Port {
    type Call = ();
    type Reply = ();

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn restore(&self, _: u32, _: Term) -> Result<(), Term> {
        Ok(())
    }

    async fn state(&self, _: u32) -> Term {
        Term::parse("#{total => 1}").unwrap()
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, (): ()) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_state_from_elixir_must_keep_its_fields() {
    let (node, cluster) = single_node().await;
    let state = Term::parse("#{total => 1, coupon => nil}").unwrap();
    let state = tiebeam_wire::value::to_vec(&state).unwrap();
    let ring = cluster.ring("counts", 1).handoff().settle(Duration::ZERO);
    let serves = async |ring: &Ring| {
        let member = ring.start(Port).unwrap();
        ring.call::<_, ()>(0, &(), DEADLINE).await.unwrap();
        member.drain().await;
    };
    serves(&ring).await;
    let key = cluster.kv().list("tiebeam/handoff/").await.unwrap()[0]
        .key
        .clone();
    let put = async |write| {
        let part = Term::binary(Part::of(&[], write, &state, 0).unwrap().encode());
        cluster.kv().put_term(&key, &part).await.unwrap();
    };
    put(1).await;
    serves(&ring).await;

    put(BEAM_WRITE).await;
    let member = ring.start(Port).unwrap();
    await_unreadable(&cluster, 0).await;
    member.drain().await;
    serves(&ring.allow_data_loss(true)).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_discards_an_unreadable_state() {
    let fixture = Fixture::start().await;
    let (owner, operator) = (
        ring(&fixture.clusters[0]).handoff(),
        ring(&fixture.clusters[1]),
    );
    let counter = Counter::default();
    counter.0.padding.store(250_000, Relaxed);
    let member = owner.start(counter.clone()).unwrap();
    add(&operator, 1).await;
    let refusal = operator.discard_state(0).await;
    assert!(matches!(refusal, Err(DiscardError::Running)), "{refusal:?}");
    member.drain().await;

    counter.0.is_unreadable.store(true, Relaxed);
    let member = owner.start(counter.clone()).unwrap();
    for partition in 0..PARTITIONS {
        await_unreadable(&fixture.clusters[0], partition).await;
        if partition % 2 == 0 {
            operator.discard_state(partition).await.unwrap();
        } else {
            let request = Term::tuple([Term::atom("discard"), partition.into()]);
            let reply = fixture.nodes[1].call_term(member.pid(), request, DEADLINE);
            assert_eq!(reply.await.unwrap(), Term::atom("ok"));
        }
    }
    add(&operator, 1).await;
    eventually("the health check", || {
        fixture.clusters[0].check_health().ok()
    })
    .await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn states_are_never_read_under_another_partition_count() {
    let (node, cluster) = single_node().await;
    let ring = ring(&cluster).handoff();
    let member = ring.start(Counter::default()).unwrap();
    add(&ring, 1).await;
    member.drain().await;

    let (larger, counter) = (cluster.ring("counts", 8).handoff(), Counter::default());
    let member = larger.start(counter.clone()).unwrap();
    await_unreadable(&cluster, 0).await;
    assert!(counter.0.counts.lock().unwrap().is_empty());
    member.drain().await;

    ring.start(Counter::default()).unwrap();
    add(&ring, 2).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn states_avoid_a_node_without_a_handoff() {
    let fixture = Fixture::start().await;
    let [first, second, canary] = [0, 1, 2].map(|at| ring(&fixture.clusters[at]));
    let member = first.clone().handoff().start(Counter::default()).unwrap();
    let last = second.clone().handoff().start(Counter::default()).unwrap();
    await_owned(&second, 2).await;
    add(&second, 1).await;
    canary.start(Counter::default()).unwrap();
    let has_joined = || (second.operator().participants().len() == 3).then_some(());
    eventually("the canary", has_joined).await;
    member.drain().await;
    await_owned(&second, 4).await;
    add(&second, 2).await;

    let operator = second.operator();
    let drain = operator.drain(NAMES[1], Duration::from_millis(500));
    drain.await.unwrap_err();
    add(&second, 3).await;
    last.drain().await;
    add(&canary, 1).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_move_waits_for_a_running_request() {
    let fixture = Fixture::start().await;
    let [first, second] = [0, 1].map(|at| ring(&fixture.clusters[at]).handoff());
    let counter = Counter::default();
    let short = first.clone().release_timeout(Duration::from_millis(200));
    short.start(counter.clone()).unwrap();
    let operator = first.operator();
    let story = async {
        second.start(Counter::default()).unwrap();
        let has_declined = || !operator.participants()[0].participant.pinned.is_empty();
        eventually("the declined move", || has_declined().then_some(())).await;
        // A drain outlasts many release timeouts, and the other keys are served meanwhile.
        let drain = operator.drain(NAMES[0], Duration::from_secs(1));
        drain.await.unwrap_err();
        let other = (0..)
            .filter(|key: &u32| first.partition_for(*key) == 0)
            .nth(1);
        let _: u32 = first.call(other.unwrap(), &0, DEADLINE).await.unwrap();
        assert_eq!(counter.0.handoffs.load(Relaxed), 0);
    };
    counter.add_around(&first, story).await;
    await_owned(&second, 4).await;
    add(&second, 2).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_outage_suspends_a_running_request() {
    let fixture = Fixture::with_session(SESSION).await;
    let ring = ring(&fixture.clusters[2]).handoff();
    let idle = fixture.clusters[2].ring("idle", PARTITIONS).handoff();
    let (counter, witness) = (Counter::default(), Counter::default());
    ring.start(counter.clone()).unwrap();
    idle.start(witness.clone()).unwrap();
    add(&idle, 1).await;
    let outage = async {
        fixture.cut().await;
        let has_expired = || (witness.0.losses.load(Relaxed) == 4).then_some(());
        eventually("the end of the lease", has_expired).await;
        fixture.heal().await;
    };
    counter.add_around(&ring, outage).await;
    add(&ring, 2).await;
    assert_eq!(counter.0.handoffs.load(Relaxed), 0);
    fixture.stop().await;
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
