//! Rings: partition ownership and routing.

use tiebeam_node::{ReleaseReason, Ring, RingError, RingHandler, RingMember};
use tokio::sync::Semaphore;

use super::*;

#[derive(Debug, Clone, PartialEq)]
enum Moved {
    Owned(usize, u32, Token),
    Released(usize, u32, ReleaseReason),
}

/// Counts calls per key, and records ownership changes.
struct Counter {
    at: usize,
    history: History<Moved>,
}

/// Records an event when it is dropped.
struct Record<'a>(&'a History<Moved>, Moved);

impl Drop for Record<'_> {
    fn drop(&mut self) {
        self.0.lock().unwrap().push(self.1.clone());
    }
}

impl RingHandler for Counter {
    type Call = i64;
    type Reply = (usize, i64);

    async fn on_own(&self, partition: u32, token: Token) -> Result<(), Term> {
        let moved = Moved::Owned(self.at, partition, token);
        self.history.lock().unwrap().push(moved);
        Ok(())
    }

    async fn on_release(&self, partition: u32, reason: ReleaseReason) {
        let record = || Record(&self.history, Moved::Released(self.at, partition, reason));
        // After a loss, this ends by cancellation if the machine stalls for 50 ms.
        let lost = (reason == ReleaseReason::Lost).then(record);
        // Yield to expose a successor that starts too early.
        tokio::task::yield_now().await;
        drop(lost.unwrap_or_else(record));
    }

    async fn handle_call(&self, _partition: u32, _key: Term, add: i64) -> (usize, i64) {
        if add < 0 {
            panic!("on purpose");
        }
        (self.at, add + 1)
    }
}

const PARTITIONS: u32 = 12;

pub(crate) fn ring(fixture: &Fixture, at: usize) -> Ring {
    let ring = fixture.clusters[at].ring("users", PARTITIONS);
    ring.settle(Duration::from_millis(300))
}

fn join_ring(fixture: &Fixture, at: usize, history: &History<Moved>) -> RingMember {
    let history = Arc::clone(history);
    ring(fixture, at).start(Counter { at, history }).unwrap()
}

/// Waits until `nodes` all see `per_node` partitions per node, and returns each partition's owner.
pub(crate) async fn spread(fixture: &Fixture, nodes: &[usize], per_node: usize) -> Vec<usize> {
    eventually("an even spread", || {
        let owners = |at: usize| -> Option<Vec<usize>> {
            let ring = ring(fixture, at);
            let owner = |partition| {
                let owner = ring.owner(partition)?;
                NAMES
                    .iter()
                    .position(|name| *name == owner.pid.node.as_str())
            };
            (0..PARTITIONS).map(owner).collect()
        };
        let first = owners(nodes[0])?;
        let count = |node: &usize| first.iter().filter(|owner| *owner == node).count();
        let even = nodes.iter().all(|node| count(node) == per_node);
        let converged = nodes
            .iter()
            .all(|node| owners(*node).as_ref() == Some(&first));
        (even && converged).then_some(first)
    })
    .await
}

/// Waits until each partition's latest event is from its owner.
async fn await_owner_events(history: &History<Moved>, owners: &[usize]) {
    eventually("what is told of the partitions", || {
        let history = history.lock().unwrap();
        let is_reported = |partition: usize| {
            let last = history.iter().rev().find(|moved| match moved {
                Moved::Owned(_, slot, _) | Moved::Released(_, slot, _) => {
                    *slot as usize == partition
                }
            });
            matches!(last, Some(Moved::Owned(at, ..)) if *at == owners[partition])
        };
        (0..owners.len()).all(is_reported).then_some(())
    })
    .await;
}

/// Asserts that each partition is released before the next node owns it.
fn check_ring(history: &History<Moved>) {
    let history = history.lock().unwrap();
    for partition in 0..PARTITIONS {
        let (mut owner, mut latest) = (None, None);
        for moved in history.iter() {
            match *moved {
                Moved::Owned(at, slot, token) if slot == partition => {
                    assert_eq!(owner, None, "{partition}: {history:?}");
                    assert!(Some(token) > latest, "{partition}: {history:?}");
                    (owner, latest) = (Some(at), Some(token));
                }
                Moved::Released(at, slot, _) if slot == partition => {
                    assert_eq!(owner, Some(at), "{partition}: {history:?}");
                    owner = None;
                }
                _ => {}
            }
        }
    }
}

/// Asserts that calls from any node reach the owner of the key's partition.
async fn check_calls(fixture: &Fixture, nodes: &[usize], owners: &[usize]) {
    for number in 0..20 {
        for &at in nodes {
            let ring = ring(fixture, at);
            let key = ("user", number);
            let owner = owners[ring.partition_for(key) as usize];
            assert_eq!(ring.node_for(key).unwrap().as_str(), NAMES[owner]);
            assert_eq!(ring.owns(key), owner == at);
            let reply: (usize, i64) = ring.call(key, &7, DEADLINE).await.unwrap();
            assert_eq!(reply, (owner, 8));
        }
    }
    let replies: Vec<_> = owners.iter().map(|owner| (*owner, 8_i64)).collect();
    for &at in nodes {
        let ring = ring(fixture, at);
        let all: Vec<(usize, i64)> = ring.call_all(&7, DEADLINE).await.unwrap();
        assert_eq!(all, replies);
        for (partition, expected) in (0..).zip(&replies) {
            let reply: (usize, i64) = ring.call_partition(partition, &7, DEADLINE).await.unwrap();
            assert_eq!(reply, *expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_balance_with_minimal_moves() {
    let fixture = Fixture::start().await;
    let history = History::default();
    let first = join_ring(&fixture, 0, &history);
    let owners = spread(&fixture, &[0], 12).await;
    await_owner_events(&history, &owners).await;
    let second = ring(&fixture, 0).start(Counter {
        at: 0,
        history: Arc::clone(&history),
    });
    assert!(
        matches!(&second, Err(LeadershipError::AlreadyStarted { pid }) if pid == first.pid()),
        "{second:?}"
    );

    let _b = join_ring(&fixture, 1, &history);
    let c = join_ring(&fixture, 2, &history);
    let three = spread(&fixture, &[0, 1, 2], 4).await;
    await_owner_events(&history, &three).await;
    check_calls(&fixture, &[0, 1, 2], &three).await;
    assert_eq!(ring(&fixture, 1).owned().len(), 4);
    assert_eq!(
        ring(&fixture, 1).owned(),
        ring(&fixture, 0).owned_by(NAMES[1])
    );
    eventually("rest", || (!first.is_rebalancing()).then_some(())).await;
    // The ring is already balanced.
    let moves = history.lock().unwrap().len();
    first.rebalance();
    assert_eq!(history.lock().unwrap().len(), moves);

    // A drained node's partitions are redistributed, and no others move.
    with_deadline("the end", c.drain()).await;
    assert!(!fixture.nodes[2].is_process_alive(c.pid()));
    let two = spread(&fixture, &[0, 1], 6).await;
    for (was, is) in three.iter().zip(&two) {
        assert!(was == is || *was == 2, "{three:?} {two:?}");
    }
    await_owner_events(&history, &two).await;
    // Non-participants can also call the ring.
    eventually("the owners", || {
        let seen = (0..PARTITIONS).filter_map(|partition| ring(&fixture, 2).owner(partition));
        (seen.count() == 12).then_some(())
    })
    .await;
    check_calls(&fixture, &[0, 1], &two).await;
    let reply: (usize, i64) = ring(&fixture, 2).call("k", &1, DEADLINE).await.unwrap();
    assert_eq!(reply.1, 2);
    check_ring(&history);
    let reasons = history.lock().unwrap().clone();
    assert!(reasons.iter().all(|moved| match moved {
        Moved::Released(at, _, reason) if *at == 2 => *reason == ReleaseReason::Drain,
        Moved::Released(_, _, reason) => *reason == ReleaseReason::Rebalance,
        Moved::Owned(..) => true,
    }));

    // The node rejoins and regains its share.
    let _c = join_ring(&fixture, 2, &history);
    let three = spread(&fixture, &[0, 1, 2], 4).await;
    assert!(
        two.iter()
            .zip(&three)
            .all(|(was, is)| was == is || *is == 2)
    );
    await_owner_events(&history, &three).await;
    check_ring(&history);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_node_releases_partitions_before_takeover() {
    let fixture = Fixture::with_session(SESSION).await;
    let history = History::default();
    let _members: Vec<_> = (0..3).map(|at| join_ring(&fixture, at, &history)).collect();
    let three = spread(&fixture, &[0, 1, 2], 4).await;
    await_owner_events(&history, &three).await;
    fixture.cut().await;
    let two = spread(&fixture, &[0, 1], 6).await;
    await_owner_events(&history, &two).await;
    for (was, is) in three.iter().zip(&two) {
        assert!(was == is || *was == 2, "{three:?} {two:?}");
    }
    check_ring(&history);
    let lost = history
        .lock()
        .unwrap()
        .iter()
        .filter(|moved| matches!(moved, Moved::Released(2, _, ReleaseReason::Lost)))
        .count();
    assert_eq!(lost, 4);
    check_calls(&fixture, &[0, 1], &two).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unserviceable_requests_are_rejected() {
    let fixture = Fixture::start().await;
    let history = History::default();
    let short_timeout = Duration::from_millis(200);
    let unstarted = ring(&fixture, 0);
    let missing = unstarted.call::<i64, i64>("k", &1, short_timeout).await;
    assert!(matches!(missing.unwrap_err(), RingError::NoOwner { .. }));
    let member = join_ring(&fixture, 0, &history);
    let owners = spread(&fixture, &[0], 12).await;
    await_owner_events(&history, &owners).await;
    let call = |request: Vec<Term>| {
        let node = &fixture.nodes[1];
        let pid = member.pid().clone();
        async move {
            let reply = node.call_term(pid, Term::Tuple(request), DEADLINE).await;
            reply.unwrap().to_string()
        }
    };
    let key = Term::binary("k");
    let partition = i64::from(ring(&fixture, 0).partition_for("k"));
    let request = |partition: i64, request: Term| {
        vec![
            Term::atom("ring_call"),
            Term::from(partition),
            key.clone(),
            request,
        ]
    };
    let good = call(request(partition, Term::from(1))).await;
    assert_eq!(good, "{0,2}");
    let other = call(request((partition + 1) % 12, Term::from(1))).await;
    assert!(other.contains("does not belong to partition"), "{other}");
    let none = call(request(12, Term::from(1))).await;
    assert_eq!(none, "{error,{not_owner,nil}}");
    let unknown = call(vec![Term::atom("hello")]).await;
    assert_eq!(unknown, "{error,{bad_request,{hello}}}");
    let error: Result<Term, _> = ring(&fixture, 1).call("k", "text", DEADLINE).await;
    assert!(matches!(error, Err(RingError::BadRequest(_))), "{error:?}");
    // A panic only fails its own call.
    let caller = ring(&fixture, 1);
    let panicked = caller.call::<i64, i64>("k", &-1, DEADLINE).await;
    assert!(
        matches!(&panicked, Err(RingError::Failed(text)) if text.contains("on purpose")),
        "{panicked:?}"
    );
    let reply: (usize, i64) = ring(&fixture, 1).call("k", &1, DEADLINE).await.unwrap();
    assert_eq!(reply, (0, 2));
    fixture.stop().await;
}

/// Reports that it is acquiring a partition, then waits for a permit to finish.
struct Opening {
    started: Arc<Semaphore>,
    opened: Arc<Semaphore>,
}

impl RingHandler for Opening {
    type Call = u32;
    type Reply = u32;

    async fn on_own(&self, _partition: u32, _token: Token) -> Result<(), Term> {
        self.started.add_permits(1);
        self.opened.acquire().await.unwrap().forget();
        Ok(())
    }

    async fn on_release(&self, _partition: u32, _reason: ReleaseReason) {}

    async fn handle_call(&self, _partition: u32, _key: Term, number: u32) -> u32 {
        number
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_partition_applies_backpressure() {
    const CAPACITY: u32 = 1024;
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("users", 1);
    let [started, opened] = [(); 2].map(|()| Arc::new(Semaphore::new(0)));
    let handler = Opening {
        started: Arc::clone(&started),
        opened: Arc::clone(&opened),
    };
    let member = ring.start(handler).unwrap();
    with_deadline("its partition", started.acquire())
        .await
        .unwrap()
        .forget();

    let mut calls = tokio::task::JoinSet::new();
    for number in 0..=CAPACITY {
        let (node, owner) = (node.clone(), member.pid().clone());
        let key = Term::binary("k");
        let call = [Term::atom("ring_call"), Term::from(0), key, number.into()];
        calls.spawn(async move { node.call_term(&owner, Term::tuple(call), DEADLINE).await });
    }
    let refused = with_deadline("the call too many", calls.join_next()).await;
    let refused = refused.unwrap().unwrap().unwrap();
    assert_eq!(refused.to_string(), "{error,{not_owner,nil}}");

    let late = ring.call::<_, u32>("k", &CAPACITY, DEADLINE);
    let open = async { opened.add_permits(1) };
    let (reply, ()) = tokio::join!(late, open);
    assert_eq!(reply.unwrap(), CAPACITY);
    node.stop().await;
}

/// Records whether it is following, and delays its node's graceful leave until it gets a permit.
struct SlowFollower {
    follows: History<bool>,
    permits: Arc<Semaphore>,
}

impl RingHandler for SlowFollower {
    type Call = ();
    type Reply = ();

    async fn on_own(&self, _partition: u32, _token: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _partition: u32, _reason: ReleaseReason) {}

    async fn handle_call(&self, _partition: u32, _key: Term, (): ()) {}

    async fn on_follow(&self, _partition: u32) {
        self.follows.lock().unwrap().push(true);
    }

    async fn on_unfollow(&self, _partition: u32) {
        self.follows.lock().unwrap().push(false);
        let _permit = self.permits.acquire().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn call_during_final_release_is_rejected() {
    let fixture = Fixture::start().await;
    let ring = |at: usize| fixture.clusters[at].ring("one", 1).followers(1);
    let history = History::default();
    let _owner = ring(0).start(Counter { at: 0, history }).unwrap();
    eventually("an owner", || ring(1).owner(0)).await;
    let (follows, permits) = (History::default(), Arc::new(Semaphore::new(0)));
    let follower = SlowFollower {
        follows: Arc::clone(&follows),
        permits: Arc::clone(&permits),
    };
    let member = ring(1).start(follower).unwrap();
    let last = |expected: bool| (follows.lock().unwrap().last() == Some(&expected)).then_some(());
    eventually("a follower", || last(true)).await;

    let late = async {
        eventually("its goodbye", || last(false)).await;
        let key = Term::atom("key");
        let request = Term::tuple([Term::atom("ring_call"), Term::from(0), key.clone(), key]);
        let call = fixture.nodes[1].call_term(member.pid(), request, DEADLINE);
        tokio::join!(call, async { permits.add_permits(1) }).0
    };
    let ((), reply) = tokio::join!(member.drain(), late);
    let refusal = Term::tuple([Term::atom("not_owner"), Term::atom(NAMES[0])]);
    assert_eq!(reply.unwrap(), Term::tuple([Term::atom("error"), refusal]));
}

/// Replies with its partition and key. For `Sum`, it adds up the partitions' numbers by calling them
/// all. `FailIn` panics in that partition.
struct Census(Ring);

#[derive(serde::Serialize, serde::Deserialize)]
enum Survey {
    Identify,
    Sum,
    FailIn(u32),
}

impl RingHandler for Census {
    type Call = Survey;
    type Reply = (u32, Term);

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, partition: u32, key: Term, request: Survey) -> (u32, Term) {
        match request {
            Survey::Sum => {
                let replies = self
                    .0
                    .call_all::<_, (u32, Term)>(&Survey::Identify, DEADLINE);
                (replies.await.unwrap().iter().map(|it| it.0).sum(), key)
            }
            Survey::FailIn(failing) if failing == partition => panic!("on purpose"),
            _ => (partition, key),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_called_by_number() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("census", 4).settle(Duration::ZERO);
    ring.start(Census(ring.clone())).unwrap();
    let call_all =
        async |request: Survey| ring.call_all::<_, (u32, Term)>(&request, DEADLINE).await;

    // `test/tiebeam/ring/call_all_test.exs` expects the same keys.
    let key = |number: i64| Term::tuple([Term::atom("$tiebeam_partition"), number.into()]);
    let expected: Vec<_> = (0..).zip([2, 1, 8, 0].map(key)).collect();
    assert_eq!(call_all(Survey::Identify).await.unwrap(), expected);

    // The owners' count applies.
    let other = cluster.ring("census", 2);
    let last = other.call_partition::<_, (u32, Term)>(3, &Survey::Identify, DEADLINE);
    assert_eq!(last.await.unwrap(), expected[3]);

    // The handler's own key is among those that it calls.
    let sum = ring.call_partition::<_, (u32, Term)>(1, &Survey::Sum, DEADLINE);
    assert_eq!(sum.await.unwrap().0, 6);

    let failed = call_all(Survey::FailIn(2)).await;
    assert!(matches!(failed, Err(RingError::Failed(_))), "{failed:?}");
    node.stop().await;
}
