//! Strong names on a node that cannot confirm its lease.

use tiebeam_node::prelude::*;
use tiebeam_node::{OnConflict, Restart, StrongNames};

use super::probe::{Request, add, call, probes, until};
use super::*;

struct Counter(u64);

impl GenServer for Counter {
    type Call = ();
    type Cast = ();
    type Reply = u64;

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<u64> {
        self.0 += 1;
        Answer::Reply(self.0)
    }

    async fn handle_info(&mut self, signal: Signal, _: &Process) -> Flow {
        panic!("unexpected {signal:?}")
    }
}

fn names(fixture: &Fixture, at: usize) -> StrongNames {
    fixture.clusters[at].registry().strong().timeout(DEADLINE)
}

/// Isolates the last node until the others have freed its names. Another process then takes the
/// name "taken", but not "kept".
async fn expire(fixture: &Fixture) -> Process {
    let names = names(fixture, 0);
    eventually("the names", || (names.names().len() == 2).then_some(())).await;
    fixture.cut().await;
    eventually("the expiry", || names.names().is_empty().then_some(())).await;
    let successor = fixture.nodes[0].spawn_anonymous().unwrap();
    names.register("taken", successor.pid()).await.unwrap();
    successor
}

async fn next_event(process: &mut Process) -> String {
    match with_deadline("an event", process.recv()).await {
        Some(Signal::Message(Term::Tuple(message))) => {
            message[2].as_tuple().unwrap()[0].to_string()
        }
        other => panic!("unexpected {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn notified_holder_regains_a_name_that_nobody_took() {
    let fixture = Fixture::with_session(SESSION).await;
    let (node, local) = (&fixture.nodes[2], names(&fixture, 2));
    let [mut kept, mut taken] = [(); 2].map(|()| node.spawn_anonymous().unwrap());
    local.register("kept", kept.pid()).await.unwrap();
    local.register("taken", taken.pid()).await.unwrap();
    let successor = expire(&fixture).await;
    assert_eq!(next_event(&mut kept).await, "lost");
    assert_eq!(next_event(&mut taken).await, "lost");
    assert_eq!(local.whereis("kept"), None);

    fixture.heal().await;
    assert_eq!(next_event(&mut kept).await, "resumed");
    assert_eq!(local.whereis("kept").as_ref(), Some(kept.pid()));
    assert_eq!(local.whereis("taken").as_ref(), Some(successor.pid()));
    assert!(taken.try_recv().is_none());
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guarded_holder_is_suspended_then_resumed_or_stopped() {
    let fixture = Fixture::with_session(SESSION).await;
    let node = &fixture.nodes[2];
    let local = names(&fixture, 2).on_conflict(OnConflict::Exit);
    let kept = node.start_anonymous_server(Counter(0)).await.unwrap();
    let mut taken = node.spawn_anonymous().unwrap();
    taken.trap_exit(true);
    local.register("kept", &kept).await.unwrap();
    local.register("taken", taken.pid()).await.unwrap();
    let _successor = expire(&fixture).await;

    let call = |pid: Pid| {
        let node = node.clone();
        tokio::spawn(async move { node.call::<_, u64>(&pid, &(), DEADLINE).await.unwrap() })
    };
    let waiting = call(kept.clone());
    eventually("the queued call", || {
        (node.mailbox_len(&kept) == Some(1)).then_some(())
    })
    .await;
    node.send(taken.pid(), Term::atom("unseen")).unwrap();
    assert!(!waiting.is_finished());

    let (signal, ()) = tokio::join!(with_deadline("the exit", taken.recv()), fixture.heal());
    assert!(signal.is_none(), "{signal:?}");
    assert_eq!(
        taken.exit_reason().unwrap().to_string(),
        "{shutdown,{name_conflict,<<\"taken\">>,nil}}"
    );
    assert_eq!(waiting.await.unwrap(), 1);
    assert_eq!(local.whereis("kept"), Some(kept));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_supervised_server_outlasts_an_outage_but_not_a_successor() {
    let fixture = Fixture::with_session(SESSION).await;
    let (node, local) = (&fixture.nodes[2], names(&fixture, 2));
    let child = |name| ChildSpec::server(name, || Counter(0)).registered_strong(&local, name);
    let supervisor = Supervisor::new(tiebeam_node::Strategy::OneForAll)
        .intensity(0, DEADLINE)
        .child(child("kept"))
        .child(child("taken"));
    let supervisor = supervisor.start(node).await.unwrap();
    let [kept, taken] = ["kept", "taken"].map(|name| local.whereis(name).unwrap());
    let _successor = expire(&fixture).await;

    fixture.heal().await;
    with_deadline("the exit", node.wait_for_exit(&taken)).await;
    assert_eq!(node.call::<_, u64>(&kept, &(), DEADLINE).await.unwrap(), 1);
    assert_eq!(supervisor.child("kept").await, Some(kept));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_current_holders_stop_with_the_cluster_server() {
    let (node, cluster) = single_node().await;
    let names = cluster.registry().strong().timeout(DEADLINE);
    let names = names.on_conflict(OnConflict::Exit);
    let [former, mut holder, refused] = [(); 3].map(|()| node.spawn_anonymous().unwrap());
    let token = names.register("x", former.pid()).await.unwrap();
    names.unregister("x", token).await.unwrap();
    names.register("x", holder.pid()).await.unwrap();
    names.register("x", refused.pid()).await.unwrap_err();

    node.send_exit(&node.whereis("tiebeam").unwrap(), Term::atom("kill"));
    assert!(with_deadline("the exit", holder.recv()).await.is_none());
    assert_eq!((former.exit_reason(), refused.exit_reason()), (None, None));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn former_holder_uses_the_lease_of_a_restarted_cluster_server() {
    let (node, cluster) = single_node().await;
    let guarded = |cluster: &ClusterHandle| {
        let names = cluster.registry().strong().timeout(DEADLINE);
        names.on_conflict(OnConflict::Exit)
    };
    let server = node.start_anonymous_server(Counter(0)).await.unwrap();
    let token = guarded(&cluster).register("x", &server).await.unwrap();
    guarded(&cluster).unregister("x", token).await.unwrap();

    node.send_exit(&node.whereis("tiebeam").unwrap(), Term::atom("kill"));
    eventually("the exit", || {
        node.whereis("tiebeam").is_none().then_some(())
    })
    .await;
    let config = ClusterConfig::lan()
        .expect(1)
        .join([node.name().as_str()])
        .in_memory()
        .session(LONG_SESSION);
    let cluster = node.cluster(config).await.unwrap();
    guarded(&cluster).register("x", &server).await.unwrap();
    let count = node.call::<_, u64>(&server, &(), DEADLINE).await;
    assert_eq!(count.unwrap(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_of_a_per_node_pool_is_suspended_with_its_name() {
    let fixture = Fixture::with_session(SESSION).await;
    let (node, pool) = (&fixture.nodes[2], fixture.clusters[2].pool("p"));
    pool.start(|_| Counter(0)).unwrap();
    let worker = eventually("the worker", || pool.workers().pop()).await;
    let local = names(&fixture, 2).on_conflict(OnConflict::Exit);
    for name in ["kept", "taken"] {
        local.register(name, &worker).await.unwrap();
    }
    let _successor = expire(&fixture).await;

    let (client, pid) = (node.clone(), worker.clone());
    let waiting = tokio::spawn(async move { client.call::<_, u64>(&pid, &(), DEADLINE).await });
    until("the queued call", || node.mailbox_len(&worker) == Some(1)).await;
    fixture.heal().await;
    waiting.await.unwrap().unwrap_err();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn helper_that_once_held_a_name_does_not_count_as_suspended() {
    let fixture = Fixture::with_session(SESSION).await;
    let (supervisor, _) = probes(&fixture.clusters[2], "helped");
    supervisor.start().unwrap();
    add(&supervisor, 0, "stateful", Restart::Permanent).await;
    let child = supervisor.whereis(0).unwrap();
    let helper = fixture.nodes[2].spawn_anonymous().unwrap();
    helper.link(&child);
    let local = names(&fixture, 2).on_conflict(OnConflict::Exit);
    let token = local.register("x", helper.pid()).await.unwrap();
    local.unregister("x", token).await.unwrap();

    fixture.cut().await;
    until("the helper's exit", || helper.exit_reason().is_some()).await;
    fixture.heal().await;
    assert_eq!(call(&supervisor, 0, Request::Increment).await, 2);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn supervised_server_is_called_by_its_strong_name() {
    let fixture = Fixture::start().await;
    let spec = |at| {
        let names = names(&fixture, at);
        ChildSpec::server("counter", || Counter(0)).registered_strong(&names, "counter")
    };
    let started = fixture.nodes[0].start_supervised::<()>(spec(0)).await;
    let (_supervisor, local) = started.unwrap();
    let first = local.whereis().unwrap();
    let refused = fixture.nodes[1].start_supervised::<()>(spec(1)).await;
    assert!(refused.unwrap_err().to_string().contains("already_started"));

    fixture.nodes[0].send_exit(&first, Term::atom("kill"));
    let remote = names(&fixture, 1).actor::<()>("counter");
    until("the restart", || {
        remote.whereis().is_some_and(|pid| pid != first)
    })
    .await;
    assert_eq!(remote.call::<u64>(&(), DEADLINE).await.unwrap(), 1);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn supervised_start_waits_for_the_other_voters() {
    crate::logs::capture();
    let first = start(NAMES[0], &[]).await;
    let config = || {
        ClusterConfig::lan()
            .expect(2)
            .in_memory()
            .session(LONG_SESSION)
    };
    let names = first.cluster(config()).await.unwrap().registry().strong();
    let early = first.spawn_anonymous().unwrap();
    let impatient = names.timeout(Duration::from_millis(1));
    impatient.register("x", early.pid()).await.unwrap_err();

    let spec = ChildSpec::server("counter", || Counter(0)).registered_strong(&names, "booting");
    let join = async {
        let warnings = || crate::logs::containing(tracing::Level::WARN, "booting");
        until("the warning", || !warnings().is_empty()).await;
        let second = start(NAMES[1], &[(NAMES[0], first.port())]).await;
        second.cluster(config().join([NAMES[0]])).await.unwrap();
        second
    };
    let started = with_deadline("the start", first.start_supervised::<()>(spec));
    let (started, second) = tokio::join!(started, join);
    let (_supervisor, counter) = started.unwrap();
    assert_eq!(counter.call::<u64>(&(), DEADLINE).await.unwrap(), 1);
    tokio::join!(first.stop(), second.stop());
}
