//! The states of children through joins, large handoffs and a release that cannot read them.

use tiebeam_node::{
    Answer, ChildError, ClusterChild, ClusterChildError, GenServer, Process, Rebalance, ReplyTo,
    Restart, TaskMember,
};

use super::probe::*;
use super::*;

async fn await_share(cluster: &ClusterHandle, name: &str, share: usize, members: &[TaskMember]) {
    until("an even spread", || {
        cluster.ring(name, 256).owned().len() >= share
            && !members.iter().any(TaskMember::is_rebalancing)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joins_cost_no_state_and_new_children_spread() {
    let fixture = Fixture::start().await;
    let nodes = [0, 1, 2].map(|at| {
        let (supervisor, control) = probes(&fixture.clusters[at], "staying");
        let supervisor = supervisor.ring(|ring| ring.release_timeout(Duration::from_secs(10)));
        (supervisor, control)
    });
    let (first, control) = &nodes[0];
    let mut members = vec![first.start().unwrap()];
    await_share(&fixture.clusters[0], "staying", 256, &members).await;
    // Stateless children, pairs of linked ones, and busy ones.
    for id in 0..60 {
        let factory = if id < 20 { "stateless" } else { "stateful" };
        add(first, id, factory, Restart::Permanent).await;
    }
    for id in (20..40).step_by(2) {
        call(first, id, Request::LinkChild(id + 1)).await;
    }
    let busy: Vec<_> = (40..60)
        .map(|id| spawn_call(first, id, Request::Block))
        .collect();
    control.await_blocked(busy.len()).await;
    let pids = || (0..60).map(|id| first.whereis(id)).collect::<Vec<_>>();
    let before = pids();

    for (at, share, ids) in [(1, 128, 100..160), (2, 85, 200..260)] {
        members.push(nodes[at].0.start().unwrap());
        await_share(&fixture.clusters[at], "staying", share, &members).await;
        for id in ids.clone() {
            add(first, id, "stateless", Restart::Permanent).await;
        }
        let is_there = |id: &u32| first.whereis(*id).unwrap().node.as_str() == NAMES[at];
        assert!(ids.filter(is_there).count() >= 8);
    }
    assert_eq!(pids(), before);
    control.unblock();
    for id in (0..60).chain(100..160) {
        assert_eq!(increment(first, id).await, 2);
    }

    // Their owners pass requests on.
    let last = &nodes[2].0;
    for id in 0..10 {
        let again = last.start_child(id, ClusterChild::new("stateless", &(0, "")));
        assert!(matches!(
            again.await,
            Err(ClusterChildError::Child(ChildError::AlreadyStarted(pid)))
                if Some(&pid) == before[id as usize].as_ref()
        ));
        last.terminate_child(id).await.unwrap();
        add(last, id, "stateless", Restart::Permanent).await;
    }
    for id in 10..20 {
        call(first, id, Request::Crash).await;
        assert_eq!(increment(last, id).await, 1);
    }
    with_deadline("the drain", members[0].drain()).await;
    for id in 40..60 {
        assert_eq!(increment(last, id).await, 3);
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_explicit_rebalance_moves_stateless_children() {
    let fixture = Fixture::start().await;
    let [first, second] = [0, 1].map(|at| {
        let (supervisor, _) = probes(&fixture.clusters[at], "explicit");
        supervisor.ring(|ring| ring.rebalance(Rebalance::new()))
    });
    first.start().unwrap();
    for id in 0..30 {
        add(&first, id, "stateless", Restart::Permanent).await;
    }
    second.start().unwrap();
    let has_moved = |id| {
        first
            .whereis(id)
            .is_some_and(|pid| pid.node.as_str() == NAMES[1])
    };
    until("a move", || (0..30).any(has_moved)).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_state_is_handed_off_and_deleted() {
    let (node, cluster) = single_node().await;
    let (supervisor, _) = probes(&cluster, "large");
    let member = supervisor.start().unwrap();
    let sizes = [(0, 8_000_000), (1, 150_000), (2, 10)];
    for (id, bytes) in sizes {
        add(&supervisor, id, "stateful", Restart::Permanent).await;
        call(&supervisor, id, Request::Pad(bytes)).await;
    }
    with_deadline("the drain", member.drain()).await;
    supervisor.start().unwrap();
    for (id, bytes) in sizes {
        assert_eq!(call(&supervisor, id, Request::Padding).await, bytes as u64);
    }
    let is_clean = async || {
        let keys = cluster.kv().list("tiebeam/handoff/").await.unwrap();
        keys.is_empty().then_some(())
    };
    testing::eventually("the deletion of the states", is_clean).await;
    node.stop().await;
}

/// A session that ends in `init` if it has expired, as it has after a move.
struct Session(bool, &'static str);

impl GenServer for Session {
    type Call = ();
    type Cast = ();
    type Reply = bool;

    async fn init(&mut self, _: &Process) -> Result<(), Term> {
        match self.0 {
            true => Err(Term::atom(self.1)),
            false => Ok(()),
        }
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<bool> {
        Answer::Reply(self.0)
    }

    fn state(&self) -> Term {
        Term::atom("true")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_normal_exit_in_init_consumes_the_state() {
    let (node, cluster) = single_node().await;
    let sessions = cluster.dynamic_supervisor("sessions");
    let ending = |has_expired: bool| Session(has_expired, "normal");
    let sessions = sessions.factory("session", ending).handoff("session");
    let member = sessions.start().unwrap();
    let child = ClusterChild::new("session", &false);
    sessions.start_child(0, child).await.unwrap();
    with_deadline("the drain", member.drain()).await;

    // A linked supervisor that gives up exits with this reason.
    let failing = |has_expired: bool| Session(has_expired, "shutdown");
    let bad = sessions.clone().factory("session", failing);
    let member = bad.restarts(0, Duration::from_millis(20)).start().unwrap();
    until("the kept state", || {
        let health = cluster.check_health();
        health.is_err_and(|error| error.to_string().contains(r#"stored state, in "sessions""#))
    })
    .await;
    with_deadline("the drain", member.drain()).await;

    sessions.start().unwrap();
    assert!(!sessions.call::<_, bool>(0, &(), DEADLINE).await.unwrap());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn release_that_cannot_read_the_states_leaves_them() {
    let (node, cluster) = single_node().await;
    let (supervisor, _) = probes(&cluster, "rollback");
    let member = supervisor.start().unwrap();
    for id in 0..3 {
        add(&supervisor, id, "stateful", Restart::Permanent).await;
    }
    with_deadline("the drain", member.drain()).await;

    let reads_only_arguments = |(count, _): (u64, String)| {
        assert_eq!(count, 0, "on purpose");
        Idle
    };
    let bad = supervisor.clone().factory("stateful", reads_only_arguments);
    let member = bad.restarts(0, Duration::from_millis(20)).start().unwrap();
    until("the failed check", || {
        let health = cluster.check_health();
        health.is_err_and(|error| error.to_string().contains(r#"stored state, in "rollback""#))
    })
    .await;
    let refusal = async |id: u32| match supervisor.discard_state(id).await {
        Err(ClusterChildError::Child(error)) => error,
        other => panic!("{other:?}"),
    };
    let is_discarded = async || supervisor.discard_state(2).await.ok();
    testing::eventually("the discard", is_discarded).await;
    testing::eventually("the empty start", async || supervisor.whereis(2)).await;
    assert!(matches!(refusal(2).await, ChildError::Running));
    assert!(matches!(refusal(3).await, ChildError::NotFound));
    supervisor.terminate_child(2).await.unwrap();
    with_deadline("the drain", member.drain()).await;

    supervisor.start().unwrap();
    for id in 0..2 {
        assert_eq!(increment(&supervisor, id).await, 2);
    }
    until("the recovery", || cluster.check_health().is_ok()).await;
    node.stop().await;
}
