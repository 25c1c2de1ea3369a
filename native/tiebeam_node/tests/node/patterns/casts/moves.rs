//! Casts outlast the move of their partition, and the stop of their worker.

use tiebeam_node::{Answer, Flow, GenServer, Process, ReplyTo, RingError, Route};

use super::*;

/// Short enough for a backlog to outlast it, and long enough for one cast on a loaded machine.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread")]
async fn next_owner_handles_the_backlog_and_late_casts_in_order() {
    let fixture = Fixture::start().await;
    let ring = |at: usize| {
        let ring = fixture.clusters[at].ring("moving", 1);
        ring.release_timeout(RELEASE_TIMEOUT).settle(Duration::ZERO)
    };
    let (first, list) = start_list(&ring(0)).await;
    let caller = ring(2);
    call(&caller, Request::Count).await;
    // The next owner is quick.
    let _second = ring(1).start(Quick(list.items.clone())).unwrap();
    until("the join", || ring(0).operator().participants().len() == 2).await;
    (0..5000).for_each(|item| cast(&caller, Request::Slow(item, 100)));

    let mut sent = 5000;
    let send = async {
        loop {
            cast(&caller, Request::Push(sent));
            sent += 1;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        () = with_deadline("the drain", first.drain()) => {}
        () = send => {}
    }
    assert_eq!(call(&caller, Request::Count).await, sent);
    list.assert_counts_to(sent);
    fixture.stop().await;
}

/// Adds items to a list without delay.
struct Quick(History<usize>);

impl RingHandler for Quick {
    type Call = Request;
    type Reply = usize;

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, _: Request) -> usize {
        self.0.lock().unwrap().len()
    }

    async fn handle_cast(&self, _: u32, _: Term, request: Request) {
        if let Request::Push(item) | Request::Slow(item, _) = request {
            self.0.lock().unwrap().push(item);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_last_node_handles_a_backlog_within_the_grace_period() {
    logs::capture();
    let node = start(NAMES[0], &[]).await;
    let config = ClusterConfig::lan()
        .expect(1)
        .join([node.name().as_str()])
        .in_memory();
    let config = config.shutdown_grace_period(Duration::from_secs(8));
    let cluster = node.cluster(config.session(LONG_SESSION)).await.unwrap();
    let ring = cluster.ring("last", 1).release_timeout(RELEASE_TIMEOUT);
    let (member, list) = start_list(&ring).await;
    (0..1000).for_each(|item| cast(&ring, Request::Slow(item, 100)));
    with_deadline("the drain", member.drain()).await;
    let handled = list.items.lock().unwrap().len();
    // More than the release timeout allows without progress.
    assert!((25..80).contains(&handled), "{handled}");
    list.assert_counts_to(handled);
    await_drops("last", "no other node took over", 1000 - handled).await;
    node.stop().await;
}

/// Casts numbered items until `story` ends. Returns how many were accepted, and how many refused.
async fn cast_during(ring: &Ring, story: impl Future<Output = ()>) -> (usize, usize) {
    let (mut accepted, mut refused) = (0, 0);
    let send = async {
        loop {
            match ring.cast("key", &Request::Push(accepted)) {
                Ok(()) => accepted += 1,
                Err(RingError::NoOwner { .. }) => refused += 1,
                Err(error) => panic!("{error}"),
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        () = with_deadline("the story", story) => {}
        () = send => {}
    }
    (accepted, refused)
}

#[tokio::test(flavor = "multi_thread")]
async fn casts_wait_through_moves_and_are_refused_without_an_owner() {
    let fixture = Fixture::start().await;
    let ring = |at: usize| {
        fixture.clusters[at]
            .ring("deployed", 1)
            .settle(Duration::ZERO)
    };
    let (mut member, list) = start_list(&ring(0)).await;
    let caller = ring(2);
    call(&caller, Request::Count).await;
    let deploy = async {
        for at in [1, 0, 1, 0] {
            let next = ring(at).start(list.clone()).unwrap();
            let has_joined = |at| ring(at).operator().participants().len() == 2;
            until("the join", || (0..3).all(has_joined)).await;
            std::mem::replace(&mut member, next).drain().await;
            let has_left = |at| ring(at).operator().participants().len() == 1;
            until("the exit", || (0..3).all(has_left)).await;
        }
    };
    let (accepted, refused) = cast_during(&caller, deploy).await;
    assert_eq!(
        (call(&caller, Request::Count).await, refused),
        (accepted, 0)
    );
    list.assert_counts_to(accepted);

    list.items.lock().unwrap().clear();
    let stop = async {
        until("some casts", || list.items.lock().unwrap().len() > 20).await;
        member.drain().await;
        until("the exit", || caller.operator().participants().is_empty()).await;
    };
    let (accepted, _) = cast_during(&caller, stop).await;
    list.assert_counts_to(accepted);
    let refusal = caller.cast("key", &Request::Count);
    assert!(matches!(refusal, Err(RingError::NoOwner { partition: 0 })));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_reclaims_a_partition_for_its_late_casts() {
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("late", 1);
    let (member, list) = start_list(&ring).await;
    ring.operator().drain(NAMES[0], DEADLINE).await.unwrap();
    let request = tiebeam_node::term::to_term(&Request::Push(0)).unwrap();
    let late = [Term::atom("ring_cast"), 0.into(), "key".into(), request];
    node.cast_term(member.pid(), Term::tuple(late)).unwrap();
    with_deadline("the stop", member.drain()).await;
    list.assert_counts_to(1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_handles_the_casts_that_wait_for_a_first_owner() {
    let (node, cluster) = single_node().await;
    let (_, list) = start_list(&cluster.ring("other", 1)).await;
    let ring = cluster.ring("unsettled", 1).settle(DEADLINE);
    ring.start(list.clone()).unwrap();
    until("the first cast", || {
        ring.cast("key", &Request::Push(0)).is_ok()
    })
    .await;
    with_deadline("the leave", cluster.leave()).await;
    list.assert_counts_to(1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_queued_casts_outlast_an_outage() {
    logs::capture();
    let fixture = Fixture::with_session(SESSION).await;
    let ring = fixture.clusters[2].ring("cut", 1);
    let (_, list) = start_list(&ring).await;
    cast(&ring, Request::Block);
    list.await_blocked(1).await;
    (0..100).for_each(|item| cast(&ring, Request::Push(item)));
    fixture.cut().await;
    await_drops("cut", "while it handled them", 1).await;
    fixture.heal().await;
    assert_eq!(call(&ring, Request::Count).await, 100);
    list.assert_counts_to(100);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_casts_of_a_lost_partition_reach_no_other_owner() {
    logs::capture();
    let fixture = Fixture::with_session(SESSION).await;
    let ring = |at: usize| fixture.clusters[at].ring("superseded", 1);
    let (former, list) = start_list(&ring(2)).await;
    cast(&ring(2), Request::Block);
    list.await_blocked(1).await;
    fixture.cut().await;
    await_drops("superseded", "while it handled them", 1).await;
    let node = &fixture.nodes[2];
    let send = |message: Term| node.cast_term(former.pid(), message).unwrap();
    let send_old_cast = || {
        let request = tiebeam_node::term::to_term(&Request::Push(7)).unwrap();
        let tag = Term::atom("ring_cast");
        send(Term::tuple([tag, 0.into(), "key".into(), request]));
    };
    let await_lost = async |count: usize| {
        let metric = format!("tiebeam_lost_casts_total {count}\n");
        until(&metric, || {
            fixture.clusters[2].prometheus().contains(&metric)
        })
        .await;
    };

    // A new owner's request is delayed too.
    send_old_cast();
    let fetcher = node.spawn_anonymous().unwrap();
    let tag = Term::atom("ring_fetch");
    send(Term::tuple([tag, 0.into(), fetcher.pid().into()]));
    await_lost(2).await;

    send_old_cast();
    let _next = ring(0).start(Quick(list.items.clone())).unwrap();
    until("the takeover", || ring(0).owned() == [0]).await;
    cast(&ring(0), Request::Push(0));
    fixture.heal().await;
    await_lost(3).await;
    assert_eq!(call(&ring(0), Request::Count).await, 1);
    list.assert_counts_to(1);
    fixture.stop().await;
}

/// Each cast takes its number of milliseconds.
struct Sleeper(History<u64>);

impl GenServer for Sleeper {
    type Call = ();
    type Cast = u64;
    type Reply = ();

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }

    async fn handle_cast(&mut self, millis: u64, _: &Process) -> Flow {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        self.0.lock().unwrap().push(millis);
        Flow::Continue
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_worker_handles_its_backlog_and_late_casts() {
    let (node, cluster) = single_node().await;
    let pool = cluster.pool("sleepers");
    let handled = History::default();
    let history = handled.clone();
    let member = pool.start(move |_| Sleeper(history.clone())).unwrap();
    let worker = eventually("the worker", || pool.workers().pop()).await;
    // Longer than the default release timeout.
    (0..60).for_each(|_| assert!(pool.cast(Route::Any, &100).is_ok()));
    let late = async {
        until("the withdrawal", || pool.workers().is_empty()).await;
        node.cast(&worker, &0).unwrap();
    };
    tokio::join!(member.drain(), late);
    assert_eq!(handled.lock().unwrap().len(), 61);
    node.stop().await;
}
