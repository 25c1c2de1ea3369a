//! Suspension and fencing of the work on a node that cannot confirm its lease.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tiebeam_node::{DynamicSupervisor, PassiveReason, Restart};
use tokio::task::JoinHandle;
use tracing::Level;

use super::probe::*;
use super::*;

const SHORT_SESSION: Duration = Duration::from_secs(2);

/// Isolates the last node until its session has expired.
async fn expire(fixture: &Fixture, supervisor: &str) {
    let ring = fixture.clusters[0].ring(supervisor, 256);
    until("the claims", || ring.owned_by(NAMES[2]).len() == 256).await;
    fixture.cut().await;
    until("the expiry", || ring.owned_by(NAMES[2]).is_empty()).await;
}

/// Blocks the children 1 to 3, each in another way, and unblocks them once their lease is invalid.
/// Returns these calls, which must not be acknowledged, and one to child 0 that is not admitted.
async fn suspend_during_calls(
    fixture: &Fixture,
    name: &str,
) -> (
    DynamicSupervisor,
    u64,
    Vec<JoinHandle<Result<u64, tiebeam_node::ClusterChildError>>>,
) {
    let (supervisor, control) = probes(&fixture.clusters[2], name);
    supervisor.start().unwrap();
    // A child with a handoff is suspended only within a callback or a concurrent call.
    for (id, factory) in (0..).zip(["stateless", "stateful", "stateful", "stateless"]) {
        add(&supervisor, id, factory, Restart::Transient).await;
    }
    let token = call(&supervisor, 0, Request::Token).await;
    let requests = [
        Request::Block,
        Request::BlockConcurrently,
        Request::BlockInTask,
    ];
    let mut calls: Vec<_> = (1..)
        .zip(requests)
        .map(|(id, request)| spawn_call(&supervisor, id, request))
        .collect();
    control.await_blocked(3).await;
    expire(fixture, name).await;

    control.unblock();
    // Only the spawned task continues.
    control.await_blocked(2).await;
    calls.push(spawn_call(&supervisor, 0, Request::Increment));
    let pid = supervisor.whereis(0).unwrap();
    until("the queued call", || {
        fixture.nodes[2].mailbox_len(&pid) == Some(1)
    })
    .await;
    assert!(!calls.iter().any(JoinHandle::is_finished));
    assert_eq!(control.blocked.load(SeqCst), 2);
    (supervisor, token, calls)
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_suspended_children_resume_with_their_states_and_calls() {
    let fixture = Fixture::with_session(SHORT_SESSION).await;
    let (supervisor, token, calls) = suspend_during_calls(&fixture, "resumed").await;
    fixture.heal().await;
    for (call, expected) in calls.into_iter().zip([0, 0, 0, 2]) {
        assert_eq!(call.await.unwrap().unwrap(), expected);
    }
    assert!(call(&supervisor, 0, Request::Token).await > token);
    // Writes are fenced with the new token.
    supervisor.terminate_child(0).await.unwrap();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_children_with_a_handoff_stop_their_tasks_and_keep_their_states() {
    let fixture = Fixture::with_session(SESSION).await;
    let (supervisor, control) = probes(&fixture.clusters[2], "stopped");
    supervisor.start().unwrap();
    let [idle, busy, large, linked, stateless] = [0, 1, 2, 3, 4];
    for id in [idle, busy, large] {
        add(&supervisor, id, "stateful", Restart::Temporary).await;
        call(&supervisor, id, Request::Spawn).await;
    }
    call(&supervisor, large, Request::Pad(200_000)).await;
    add(&supervisor, linked, "stateful", Restart::Permanent).await;
    add(&supervisor, stateless, "stateless", Restart::Permanent).await;
    call(&supervisor, linked, Request::LinkChild(stateless)).await;
    assert_eq!(control.running_tasks(), 3);

    let is_done = std::sync::atomic::AtomicBool::new(false);
    // Two callers keep the child in a callback.
    let query = async || {
        let mut count = 0;
        while !is_done.load(SeqCst) {
            call(&supervisor, busy, Request::Query).await;
            count += 2;
        }
        count
    };
    let outage = async {
        expire(&fixture, "stopped").await;
        assert_eq!(control.running_tasks(), 0);
        is_done.store(true, SeqCst);
        fixture.heal().await;
    };
    let (first, second, ()) = tokio::join!(query(), query(), outage);
    assert_eq!(increment(&supervisor, busy).await, 2 + first + second);
    for id in [idle, large, linked, stateless] {
        assert_eq!(increment(&supervisor, id).await, 2, "child {id}");
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_parked_children_keep_their_processes_and_messages() {
    let fixture = Fixture::with_session(SHORT_SESSION).await;
    let (supervisor, control) = probes(&fixture.clusters[2], "parked");
    control.spawns_in_init.store(true, SeqCst);
    supervisor.start().unwrap();
    let [plain, linked, helped, busy] = [0, 1, 2, 3];
    for id in 0..4 {
        add(&supervisor, id, "stateful", Restart::Temporary).await;
    }
    call(&supervisor, linked, Request::LinkChild(plain)).await;
    for id in [helped, busy] {
        call(&supervisor, id, Request::LinkHelper).await;
    }
    let blocked = spawn_call(&supervisor, busy, Request::Block);
    control.await_blocked(1).await;
    let pids = || [plain, linked, helped, busy].map(|id| supervisor.whereis(id).unwrap());
    let before = pids();

    expire(&fixture, "parked").await;
    until("the end of the tasks", || control.running_tasks() == 1).await;
    for pid in &before {
        (0..10).for_each(|_| fixture.nodes[2].cast(pid, &()).unwrap());
    }
    fixture.heal().await;
    until("the new tasks", || control.running_tasks() == 4).await;
    control.unblock();
    blocked.await.unwrap().unwrap();
    for id in 0..4 {
        assert_eq!(increment(&supervisor, id).await, 12, "child {id}");
    }
    assert_eq!((pids(), control.running_tasks()), (before, 4));
    assert_eq!(fixture.nodes[2].pg().unwrap().members("probes").len(), 4);
    let handles = std::mem::take(&mut *control.handles.lock().unwrap());
    // The busy child was rebuilt too, because it has lost its helper.
    assert_eq!(handles.len(), 8);
    for (index, (sender, node)) in handles.iter().enumerate() {
        let (pid, helper) = (sender.pid(), node.spawn_anonymous().unwrap());
        let sent = [
            sender.cast(pid, &()).is_ok(),
            node.cast(pid, &()).is_ok(),
            helper.sender().cast(pid, &()).is_ok(),
            (node.call::<_, u64>(pid, &Request::Padding, DEADLINE).await).is_ok(),
        ];
        assert_eq!(sent, [index >= 4; 4], "start {index}");
        node.send(helper.pid(), Term::atom("other")).unwrap();
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_parked_child_gets_no_tick_of_its_old_timers() {
    let fixture = Fixture::with_session(SHORT_SESSION).await;
    let (supervisor, control) = probes(&fixture.clusters[2], "ticking");
    supervisor.start().unwrap();
    add(&supervisor, 0, "stateful", Restart::Permanent).await;
    // The open reply delays the parking, so a tick fires without a lease.
    let _open = spawn_call(&supervisor, 0, Request::BlockInTask);
    control.await_blocked(1).await;
    call(&supervisor, 0, Request::Tick).await;
    expire(&fixture, "ticking").await;
    fixture.heal().await;
    // Each query adds 2, and outlasts a tick.
    let count = call(&supervisor, 0, Request::Query).await;
    call(&supervisor, 0, Request::Query).await;
    assert_eq!(call(&supervisor, 0, Request::Query).await, count + 4);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_parked_child_keeps_its_state_through_failed_starts() {
    let fixture = Fixture::with_session(SHORT_SESSION).await;
    let (supervisor, control) = probes(&fixture.clusters[2], "unparked");
    supervisor.start().unwrap();
    add(&supervisor, 0, "stateful", Restart::Permanent).await;
    let pid = supervisor.whereis(0).unwrap();
    expire(&fixture, "unparked").await;
    control.fails_starts.store(true, SeqCst);
    fixture.heal().await;
    until("the exit", || !fixture.nodes[2].is_process_alive(&pid)).await;
    control.fails_starts.store(false, SeqCst);
    assert_eq!(increment(&supervisor, 0).await, 2);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn linked_processes_are_suspended_with_their_child() {
    let fixture = Fixture::with_session(SHORT_SESSION).await;
    let (supervisor, control) = probes(&fixture.clusters[2], "helped");
    supervisor.start().unwrap();
    add(&supervisor, 0, "stateless", Restart::Permanent).await;
    for request in [Request::LinkHelper, Request::LinkPool] {
        call(&supervisor, 0, request).await;
    }
    let jobs = || control.jobs.load(SeqCst);
    expire(&fixture, "helped").await;
    let before = jobs();
    fixture.heal().await;
    assert_eq!(increment(&supervisor, 0).await, 2);
    until("more jobs", || jobs() > before + 1).await;

    let child = supervisor.whereis(0).unwrap();
    expire(&fixture, "helped").await;
    let before = jobs();
    let (successor, _) = probes(&fixture.clusters[0], "helped");
    successor.start().unwrap();
    assert_eq!(increment(&successor, 0).await, 1);
    fixture.heal().await;
    with_deadline("the exit", fixture.nodes[2].wait_for_exit(&child)).await;
    fixture.clusters[2].kv().put("barrier", &()).await.unwrap();
    assert_eq!(jobs(), before);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn former_owner_redirects_calls_without_acknowledging() {
    crate::logs::capture();
    let fixture = Fixture::with_session(SHORT_SESSION).await;
    let (_, token, mut calls) = suspend_during_calls(&fixture, "superseded").await;
    let (successor, _) = probes(&fixture.clusters[0], "superseded");
    successor.start().unwrap();
    let ring = fixture.clusters[0].ring("superseded", 256);
    until("the takeover", || ring.owned().len() == 256).await;
    assert!(call(&successor, 0, Request::Token).await > token);
    for count in 1..=5 {
        assert_eq!(increment(&successor, 0).await, count);
    }
    fixture.heal().await;
    assert_eq!(calls.pop().unwrap().await.unwrap().unwrap(), 6);
    for call in calls {
        call.await.unwrap().unwrap_err();
    }
    until("the names", || {
        (0..4).all(|id| successor.whereis(id).is_some())
    })
    .await;
    assert_eq!(successor.children().await.unwrap().len(), 4);
    let is_loss = |text: &String| text.contains("were lost") && text.contains("count: 2");
    until("the warning", || {
        crate::logs::containing(Level::WARN, "superseded")
            .iter()
            .any(is_loss)
    })
    .await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn former_owner_cannot_delete_child() {
    let fixture = Fixture::with_session(SESSION).await;
    let (previous, _) = probes(&fixture.clusters[2], "fenced");
    previous.start().unwrap();
    add(&previous, 0, "stateful", Restart::Permanent).await;
    fixture.cut().await;
    let (successor, _) = probes(&fixture.clusters[0], "fenced");
    let take_over = async {
        successor.start().unwrap();
        until("the takeover", || {
            fixture.clusters[0].ring("fenced", 256).owns(0)
        })
        .await;
        assert_eq!(increment(&successor, 0).await, 1);
        fixture.heal().await;
    };
    tokio::join!(previous.terminate_child(0), take_over)
        .0
        .unwrap_err();
    fixture.clusters[2].kv().put("barrier", &()).await.unwrap();
    assert_eq!(successor.children().await.unwrap().len(), 1);
    assert_eq!(increment(&successor, 0).await, 2);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn unsuspendable_children_restart_with_state() {
    let fixture = Fixture::with_session(SHORT_SESSION).await;
    let (supervisor, _) = probes(&fixture.clusters[2], "killed");
    supervisor.start().unwrap();
    add(&supervisor, 0, "unsuspendable", Restart::Transient).await;
    add(&supervisor, 1, "unsuspendable", Restart::Temporary).await;
    expire(&fixture, "killed").await;
    assert_eq!([0, 1].map(|id| supervisor.whereis(id)), [None, None]);
    fixture.heal().await;
    for id in [0, 1] {
        assert_eq!(increment(&supervisor, id).await, 2);
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn suspended_singleton_resumes_unless_superseded() {
    let fixture = Fixture::with_session(SHORT_SESSION).await;
    let (ticks, reasons) = (Arc::new(AtomicUsize::new(0)), History::default());
    let (counted, recorded) = (Arc::clone(&ticks), Arc::clone(&reasons));
    let on_active = move |_| {
        let ticks = Arc::clone(&counted);
        async move {
            loop {
                ticks.fetch_add(1, SeqCst);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    };
    let on_passive = move |reason| {
        recorded.lock().unwrap().push(reason);
        async {}
    };
    let singleton = fixture.clusters[2].singleton("db").suspendable();
    let standby = singleton.start(on_active, on_passive).unwrap();
    let other = fixture.clusters[0].singleton("db");
    let suspend = async || {
        let before = ticks.load(SeqCst);
        until("the work", || {
            ticks.load(SeqCst) > before && other.active().is_some()
        })
        .await;
        fixture.cut().await;
        until("the suspension", || standby.is_active().is_none()).await;
        let suspended = ticks.load(SeqCst);
        until("the expiry", || other.active().is_none()).await;
        assert_eq!(ticks.load(SeqCst), suspended);
        suspended
    };
    let first = with_deadline("the claim", standby.wait_until_active()).await;
    suspend().await;
    fixture.heal().await;
    assert!(with_deadline("the resumption", standby.wait_until_active()).await > first);

    let suspended = suspend().await;
    assert_eq!(*reasons.lock().unwrap(), []);
    let successor = other.start(|_| async { Ok(()) }, |_| async {}).unwrap();
    with_deadline("the takeover", successor.wait_until_active()).await;
    fixture.heal().await;
    until("the loss", || {
        *reasons.lock().unwrap() == [PassiveReason::Lost]
    })
    .await;
    assert_eq!(ticks.load(SeqCst), suspended);
    fixture.stop().await;
}
