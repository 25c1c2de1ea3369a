//! Casts outlast the move of their partition, and the stop of their worker.

use tiebeam_node::{Answer, Flow, GenServer, Process, ReplyTo, Route};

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
async fn extended_last_node_handles_a_backlog_up_to_a_limit() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let ring = cluster.ring("last", 1).release_timeout(RELEASE_TIMEOUT);
    let (member, list) = start_list(&ring).await;
    (0..1000).for_each(|item| cast(&ring, Request::Slow(item, 100)));
    with_deadline("the drain", member.drain()).await;
    let handled = list.items.lock().unwrap().len();
    // More than the slot reconciler allows without progress.
    assert!((25..100).contains(&handled), "{handled}");
    list.assert_counts_to(handled);
    await_drops("last", "no other node took over", 1000 - handled).await;
    node.stop().await;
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
    (0..60).for_each(|_| assert!(pool.cast(Route::Any, &100).unwrap()));
    let late = async {
        until("the withdrawal", || pool.workers().is_empty()).await;
        node.cast(&worker, &0).unwrap();
    };
    tokio::join!(member.drain(), late);
    assert_eq!(handled.lock().unwrap().len(), 61);
    node.stop().await;
}
