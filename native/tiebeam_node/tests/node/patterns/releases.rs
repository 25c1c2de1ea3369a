//! What joins and graceful stops do to children, states and requests.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use futures_util::future::join_all;
use tiebeam_node::{ReleaseReason, Restart, RingError, RingHandler};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tracing::Level;

use super::probe::*;
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn busy_child_does_not_block_siblings() {
    let fixture = Fixture::start().await;
    let nodes = [0, 1].map(|at| probes(&fixture.clusters[at], "busy"));
    let members = nodes
        .each_ref()
        .map(|(supervisor, _)| supervisor.start().unwrap());
    for cluster in &fixture.clusters[..2] {
        until("an even spread", || {
            cluster.ring("busy", 256).owned().len() == 128
        })
        .await;
    }
    let [busy, idle] = siblings(&fixture.clusters[0]);
    let from = usize::from(fixture.clusters[1].ring("busy", 256).owns(busy));
    let (supervisor, control) = &nodes[from];
    for id in [busy, idle] {
        add(supervisor, id, "stateful", Restart::Permanent).await;
    }
    let nested = spawn_call(supervisor, busy, Request::BlockAndCall(idle));
    control.await_blocked(1).await;
    let member = members[from].clone();
    let drain = tokio::spawn(async move { member.drain().await });
    let has_moved = |id| {
        supervisor
            .whereis(id)
            .is_some_and(|pid| pid.node.as_str() != NAMES[from])
    };
    until("the idle child's move", || has_moved(idle)).await;
    assert_eq!(increment(supervisor, idle).await, 2);
    assert!(!has_moved(busy) && !drain.is_finished());

    let queued = spawn_call(supervisor, busy, Request::Increment);
    control.unblock();
    assert_eq!(nested.await.unwrap().unwrap(), 3);
    assert_eq!(queued.await.unwrap().unwrap(), 2);
    with_deadline("the drain", drain).await.unwrap();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_long_poll_delays_a_stop_but_no_other_call() {
    let (node, cluster) = single_node().await;
    let (supervisor, control) = probes(&cluster, "polled");
    let member = supervisor.start().unwrap();
    add(&supervisor, 0, "stateful", Restart::Permanent).await;
    let poll = spawn_call(&supervisor, 0, Request::BlockInTask);
    control.await_blocked(1).await;
    let stop = tokio::spawn(async move { member.drain().await });
    // Only a call that has been held takes this long.
    let mut count = 1;
    with_deadline("a held call", async {
        loop {
            let sent = std::time::Instant::now();
            count += 1;
            assert_eq!(increment(&supervisor, 0).await, count);
            if sent.elapsed() > Duration::from_secs(1) {
                break;
            }
        }
    })
    .await;
    assert!(!stop.is_finished());
    control.unblock();
    poll.await.unwrap().unwrap();
    with_deadline("the stop", stop).await.unwrap();
    supervisor.start().unwrap();
    assert_eq!(increment(&supervisor, 0).await, count + 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_stop_awaits_the_slow_calls_that_it_has_admitted() {
    let (node, cluster) = single_node().await;
    let (supervisor, control) = probes(&cluster, "slow");
    let member = supervisor.start().unwrap();
    add(&supervisor, 0, "stateful", Restart::Permanent).await;
    let poll = spawn_call(&supervisor, 0, Request::BlockInTask);
    control.await_blocked(1).await;
    let stop = tokio::spawn(async move { member.drain().await });
    with_deadline("a held call", async {
        loop {
            let sent = std::time::Instant::now();
            increment(&supervisor, 0).await;
            if sent.elapsed() > Duration::from_secs(1) {
                break;
            }
        }
    })
    .await;
    let slow = spawn_call(&supervisor, 0, Request::ReplyAfter(4_000));
    until("the slow call", || control.jobs.load(SeqCst) == 1).await;
    control.unblock();
    poll.await.unwrap().unwrap();
    assert_eq!(slow.await.unwrap().unwrap(), 0);
    with_deadline("the stop", stop).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_drain_outlasts_the_release_timeout() {
    let fixture = Fixture::start().await;
    let [(first, control), (second, _)] = [0, 1].map(|at| {
        let (supervisor, control) = probes(&fixture.clusters[at], "patient");
        let timeout = Duration::from_millis(100);
        (
            supervisor.ring(|ring| ring.release_timeout(timeout)),
            control,
        )
    });
    first.start().unwrap();
    add(&first, 0, "stateful", Restart::Permanent).await;
    let busy = spawn_call(&first, 0, Request::Block);
    control.await_blocked(1).await;
    second.start().unwrap();
    until("the join", || {
        !fixture.clusters[1].ring("patient", 256).owned().is_empty()
    })
    .await;
    let drain = async |timeout| first.operator().drain(NAMES[0], timeout).await;
    drain(Duration::from_secs(2)).await.unwrap_err();
    control.unblock();
    busy.await.unwrap().unwrap();
    drain(DEADLINE).await.unwrap();
    assert_eq!(increment(&second, 0).await, 2);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn temporary_children_survive_join_but_not_drain() {
    crate::logs::capture();
    let fixture = Fixture::start().await;
    let [first, second] = [0, 1].map(|at| probes(&fixture.clusters[at], "temporaries").0);
    let member = first.start().unwrap();
    for id in 0..10 {
        add(&first, id, "stateless", Restart::Temporary).await;
        add(&first, id + 10, "stateful", Restart::Temporary).await;
    }
    second.start().unwrap();
    let ring = fixture.clusters[1].ring("temporaries", 256);
    until("an even spread", || {
        ring.owned().len() == 128 && !member.is_rebalancing()
    })
    .await;
    for id in 0..20 {
        assert_eq!(increment(&first, id).await, 2);
    }
    with_deadline("the drain", member.drain()).await;
    for id in 10..20 {
        assert_eq!(increment(&second, id).await, 3);
    }
    assert_eq!(second.children().await.unwrap().len(), 10);
    let warnings = crate::logs::containing(Level::WARN, "temporaries");
    assert!(
        matches!(&warnings[..], [one] if one.contains("count: 10")),
        "{warnings:?}"
    );
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transient_child_survives_linked_child_move() {
    let (node, cluster) = single_node().await;
    let (supervisor, control) = probes(&cluster, "linked");
    let member = supervisor.start().unwrap();
    for id in 0..2 {
        add(&supervisor, id, "stateless", Restart::Transient).await;
    }
    call(&supervisor, 0, Request::LinkChild(1)).await;
    let _blocked = spawn_call(&supervisor, 0, Request::Block);
    control.await_blocked(1).await;
    with_deadline("the drain", member.drain()).await;
    assert_eq!(supervisor.children().await.unwrap().len(), 2);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_states_are_counted_in_one_warning() {
    crate::logs::capture();
    let (node, cluster) = single_node().await;
    let (supervisor, _) = probes(&cluster, "oversized_states");
    let member = supervisor.start().unwrap();
    for id in 0..8 {
        add(&supervisor, id, "stateful", Restart::Permanent).await;
        call(&supervisor, id, Request::Pad(9 << 20)).await;
    }
    with_deadline("the drain", member.drain()).await;
    let warnings = crate::logs::containing(Level::WARN, "oversized_states");
    let is_complete = |text: &str| text.contains("count: 8") && text.contains("exceeds");
    assert!(
        matches!(&warnings[..], [one] if is_complete(one)),
        "{warnings:?}"
    );
    node.stop().await;
}

/// Moves children through a join and a graceful leave, and checks their states.
async fn join_and_leave(name: &str, children: u32, state_bytes: usize) {
    const CALLERS: u32 = 32;
    crate::logs::capture();
    let fixture = Fixture::start().await;
    let with_default_timeout =
        |ring: tiebeam_node::Ring| ring.release_timeout(Duration::from_secs(10));
    let [first, second] = [0, 1].map(|at| {
        probes(&fixture.clusters[at], name)
            .0
            .ring(with_default_timeout)
    });
    let ids = move |caller| (caller..children).step_by(CALLERS as usize);
    let member = first.start().unwrap();
    join_all((0..CALLERS).map(async |caller| {
        for id in ids(caller) {
            add(&first, id, "stateful", Restart::Permanent).await;
            call(&first, id, Request::Pad(state_bytes)).await;
        }
    }))
    .await;
    second.start().unwrap();
    let ring = fixture.clusters[1].ring(name, 256);
    until("an even spread", || {
        ring.owned().len() == 128 && !member.is_rebalancing()
    })
    .await;
    fixture.clusters[0].leave().await;
    let warnings = crate::logs::containing(Level::WARN, name);
    assert!(warnings.is_empty(), "{warnings:#?}");
    join_all((0..CALLERS).map(async |caller| {
        for id in ids(caller) {
            assert_eq!(increment(&second, id).await, 2, "child {id}");
        }
    }))
    .await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn alone_states_exceeding_store_capacity_move() {
    join_and_leave("large_states", 2_000, 80_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn alone_many_children_keep_their_states() {
    join_and_leave("many_children", 20_000, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drains_fail_no_start_or_termination() {
    let (node, cluster) = single_node().await;
    let (supervisor, _) = probes(&cluster, "churn");
    let (is_done, mut callers) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for id in 1..=8 {
        let (supervisor, is_done) = (supervisor.clone(), Arc::clone(&is_done));
        callers.spawn(async move {
            while !is_done.load(SeqCst) {
                add(&supervisor, id, "stateful", Restart::Permanent).await;
                supervisor.terminate_child(id).await.unwrap();
            }
        });
    }
    for _ in 0..3 {
        let member = supervisor.start().unwrap();
        add(&supervisor, 0, "stateful", Restart::Permanent).await;
        supervisor.terminate_child(0).await.unwrap();
        with_deadline("the drain", member.drain()).await;
    }
    is_done.store(true, SeqCst);
    supervisor.start().unwrap();
    callers.join_all().await;
    assert_eq!(supervisor.children().await.unwrap(), []);
    node.stop().await;
}

/// A ring handler whose calls never return.
struct Hung(Arc<Notify>);

impl RingHandler for Hung {
    type Call = ();
    type Reply = ();

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, (): ()) {
        self.0.notify_one();
        std::future::pending().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_ring_call_gets_reply() {
    let (node, cluster) = single_node().await;
    let ring = cluster
        .ring("hung", 1)
        .release_timeout(Duration::from_millis(20));
    let called = Arc::new(Notify::new());
    let member = ring.start(Hung(Arc::clone(&called))).unwrap();
    let drain = async {
        with_deadline("the call", called.notified()).await;
        member.drain().await;
    };
    let (reply, ()) = tokio::join!(ring.call::<_, ()>(0, &(), DEADLINE), drain);
    assert!(matches!(reply, Err(RingError::Failed(_))), "{reply:?}");
    node.stop().await;
}
