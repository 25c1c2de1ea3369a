//! How children stop: slowly, while they block a thread, or through a link.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use tiebeam_node::{
    Answer, ClusterChild, ClusterChildError, DynamicSupervisor, Flow, GenServer, Process, ReplyTo,
    Restart, RingError, Shutdown,
};
use tracing::Level;

use super::probe::*;
use super::*;

async fn await_warning(supervisor: &str, text: &str) {
    until("the warning", || {
        let warnings = crate::logs::containing(Level::WARN, supervisor);
        warnings.iter().any(|warning| warning.contains(text))
    })
    .await;
}

#[derive(Default)]
struct Threads {
    is_blocked: AtomicBool,
    copies: AtomicUsize,
    overlaps: AtomicUsize,
}

/// Blocks its thread in a call, until the test releases it.
struct Blocking(Arc<Threads>);

impl GenServer for Blocking {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        self.0.is_blocked.store(true, SeqCst);
        let start = std::time::Instant::now();
        while self.0.is_blocked.load(SeqCst) && start.elapsed() < DEADLINE {
            std::thread::sleep(Duration::from_millis(5));
        }
        Answer::Reply(())
    }
}

impl Drop for Blocking {
    fn drop(&mut self) {
        self.0.copies.fetch_sub(1, SeqCst);
    }
}

fn blocking(cluster: &ClusterHandle, name: &str) -> (DynamicSupervisor, Arc<Threads>) {
    let threads = Arc::<Threads>::default();
    let shared = Arc::clone(&threads);
    let supervisor = cluster
        .dynamic_supervisor(name)
        .factory("blocking", move |(): ()| {
            let others = shared.copies.fetch_add(1, SeqCst);
            shared.overlaps.fetch_add(others, SeqCst);
            Blocking(Arc::clone(&shared))
        });
    (supervisor, threads)
}

async fn start_blocked(supervisor: &DynamicSupervisor, threads: &Threads) {
    let child = ClusterChild::new("blocking", &());
    supervisor.start_child(0, child).await.unwrap();
    let caller = supervisor.clone();
    tokio::spawn(async move { caller.call::<_, ()>(0, &(), DEADLINE).await });
    until("the call", || threads.is_blocked.load(SeqCst)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn termination_waits_for_a_blocked_child() {
    crate::logs::capture();
    let (node, cluster) = single_node().await;
    let (supervisor, threads) = blocking(&cluster, "blocked_termination");
    supervisor.start().unwrap();
    start_blocked(&supervisor, &threads).await;
    let caller = supervisor.clone();
    let terminated = tokio::spawn(async move { caller.terminate_child(0).await });
    await_warning("blocked_termination", "block their threads").await;
    assert!(!terminated.is_finished());
    let impatient = supervisor.timeout(Duration::from_millis(50));
    let started = impatient
        .start_child(0, ClusterChild::new("blocking", &()))
        .await;
    assert!(matches!(
        started,
        Err(ClusterChildError::Ring(RingError::Call(_)))
    ));
    threads.is_blocked.store(false, SeqCst);
    terminated.await.unwrap().unwrap();
    assert_eq!(threads.overlaps.load(SeqCst), 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_child_excludes_its_copy_after_the_supervisor_restarts() {
    crate::logs::capture();
    let (node, cluster) = single_node().await;
    let (supervisor, threads) = blocking(&cluster, "blocked_restart");
    let hasty = supervisor.clone();
    let hasty = hasty.ring(|ring| ring.release_timeout(Duration::from_millis(100)));
    let member = hasty.start().unwrap();
    start_blocked(&supervisor, &threads).await;
    with_deadline("the drain", member.drain()).await;
    supervisor.start().unwrap();
    // The partition has loaded the child once it answers for a sibling.
    let ring = cluster.ring("blocked_restart", 256);
    let sibling = (1_u32..).find(|id| ring.partition_for(*id) == ring.partition_for(0));
    supervisor
        .terminate_child(sibling.unwrap())
        .await
        .unwrap_err();
    cluster.kv().put("barrier", &()).await.unwrap();
    assert_eq!(supervisor.whereis(0), None);
    threads.is_blocked.store(false, SeqCst);
    eventually("the next copy", || supervisor.whereis(0)).await;
    assert_eq!(threads.overlaps.load(SeqCst), 0);
    node.stop().await;
}

/// Takes this many milliseconds to terminate, and then counts itself.
struct Saver(u64, Arc<AtomicUsize>, Vec<ReplyTo>);

impl GenServer for Saver {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        process.trap_exit(true);
        Ok(())
    }

    async fn handle_call(&mut self, (): (), from: &ReplyTo, _: &Process) -> Answer<()> {
        self.2.push(from.clone());
        Answer::Later
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        Flow::Continue
    }

    async fn terminate(&mut self, _: &Term, _: &Process) {
        tokio::time::sleep(Duration::from_millis(self.0)).await;
        self.1.fetch_add(1, SeqCst);
    }
}

/// Drains a supervisor with one `Saver` and a pending call. Returns whether the child finished.
async fn drain_saver(name: &str, millis: u64, release_timeout: Option<Duration>) -> bool {
    crate::logs::capture();
    let (node, cluster) = single_node().await;
    let saved = Arc::<AtomicUsize>::default();
    let shared = Arc::clone(&saved);
    let make = move |millis: u64| Saver(millis, Arc::clone(&shared), Vec::new());
    let mut supervisor = cluster.dynamic_supervisor(name).factory("saver", make);
    if let Some(timeout) = release_timeout {
        supervisor = supervisor.ring(|ring| ring.release_timeout(timeout));
    }
    let member = supervisor.start().unwrap();
    let child = ClusterChild::new("saver", &millis).shutdown(Shutdown::Timeout(DEADLINE));
    supervisor.start_child(0, child).await.unwrap();
    let mut deferred = std::pin::pin!(supervisor.call::<_, ()>(0, &(), DEADLINE));
    // The cast follows the call, which the child has then deferred.
    tokio::select! {
        biased;
        reply = &mut deferred => panic!("a reply to a deferred call: {reply:?}"),
        cast = supervisor.cast(0, &(), DEADLINE) => cast.unwrap(),
    }
    with_deadline("the drain", member.drain()).await;
    node.stop().await;
    saved.load(SeqCst) == 1
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn shutdown_timeout_outlasts_the_default_release_timeout() {
    assert!(drain_saver("slow_shutdown", 22_000, None).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn release_timeout_cuts_replies_and_shutdown_with_warnings() {
    let timeout = Some(Duration::from_secs(2));
    assert!(!drain_saver("cut_shutdown", 50_000, timeout).await);
    await_warning("cut_shutdown", "within their shutdown timeout").await;
    await_warning("cut_shutdown", "unanswered calls").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_interrupts_linked_children_on_other_nodes_but_termination_ends_them() {
    let fixture = Fixture::start().await;
    let supervisors = fixture
        .clusters
        .iter()
        .map(|cluster| probes(cluster, "chain").0);
    let supervisors: Vec<_> = supervisors.collect();
    let members: Vec<_> = supervisors
        .iter()
        .map(|each| each.start().unwrap())
        .collect();
    let (supervisor, ring) = (&supervisors[0], fixture.clusters[0].ring("chain", 256));
    let is_even = || NAMES.iter().all(|name| ring.owned_by(name).len() >= 85);
    until("an even spread", || {
        is_even() && !members.iter().any(|m| m.is_rebalancing())
    })
    .await;
    // One child on each node, each linked to the next.
    let ids = NAMES.map(|name| {
        let is_there = |id: &u32| ring.node_for(*id).is_some_and(|node| node.as_str() == name);
        (0..).find(is_there).unwrap()
    });
    let link = async |from: usize, to: usize| {
        let is_current = |at: &DynamicSupervisor| {
            let pid = at.whereis(ids[to]);
            pid.is_some_and(|pid| {
                let host = fixture.nodes.iter().find(|node| *node.name() == pid.node);
                host.is_some_and(|host| host.is_process_alive(&pid))
            })
        };
        until("the name", || supervisors.iter().all(is_current)).await;
        call(supervisor, ids[from], Request::LinkChild(ids[to])).await;
        // The link has reached the other node once this has.
        call(&supervisors[from], ids[to], Request::Token).await;
    };
    for id in ids {
        add(supervisor, id, "stateless", Restart::Transient).await;
    }
    link(0, 1).await;
    link(1, 2).await;
    let first = supervisor.whereis(ids[0]).unwrap();
    with_deadline("the drain", members[2].drain()).await;
    with_deadline("the exit", fixture.nodes[0].wait_for_exit(&first)).await;
    for id in ids {
        assert_eq!(increment(supervisor, id).await, 1);
    }

    link(0, 1).await;
    supervisor.terminate_child(ids[1]).await.unwrap();
    testing::eventually("the deletion", async || {
        supervisor.children().await.unwrap().len() == 1
    })
    .await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handoff_that_cannot_work_is_reported_at_the_start() {
    crate::logs::capture();
    let (node, cluster) = single_node().await;
    let supervisor = cluster
        .dynamic_supervisor("no_state")
        .factory("idle", |_: u32| Idle);
    for misspelt in [
        supervisor.clone().handoff("idel"),
        supervisor.clone().unsuspendable("idel"),
    ] {
        let error = misspelt.start().unwrap_err().to_string();
        assert!(
            error.contains(r#"unknown factory "idel""#) && error.contains("idle"),
            "{error}"
        );
    }
    let supervisor = supervisor.handoff("idle");
    supervisor.start().unwrap();
    supervisor
        .start_child(0, ClusterChild::new("idle", &0))
        .await
        .unwrap();
    await_warning("no_state", "GenServer::state").await;
    node.stop().await;
}

/// Defers each call, and drops its reply address.
struct Forgetful;

impl GenServer for Forgetful {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Later
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_reply_address_fails_a_call_to_a_child() {
    let (node, cluster) = single_node().await;
    let supervisor = cluster.dynamic_supervisor("forgetful");
    let supervisor = supervisor.factory("forgetful", |(): ()| Forgetful);
    supervisor.start().unwrap();
    let child = ClusterChild::new("forgetful", &());
    supervisor.start_child(0, child).await.unwrap();
    let result = supervisor.call::<_, ()>(0, &(), DEADLINE).await;
    assert!(format!("{result:?}").contains("NoReply"), "{result:?}");
    node.stop().await;
}
