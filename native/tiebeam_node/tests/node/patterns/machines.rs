//! Replicated state machines.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};
use tiebeam_node::{Consistency, MachineHandle, MachineInfo, StateMachine, Term};
use tracing::Level;

use super::*;
use crate::logs;

/// Named counters, and the number of applied commands.
#[derive(Default, Serialize, Deserialize)]
struct Counters {
    counters: BTreeMap<String, i64>,
    done: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Count {
    Add(String, i64),
    Panic,
}

impl StateMachine for Counters {
    type Command = Count;
    type Reply = i64;

    fn handle_command(&mut self, command: Count) -> i64 {
        self.done += 1;
        let Count::Add(name, count) = command else {
            panic!("on purpose");
        };
        let counter = self.counters.entry(name).or_default();
        *counter += count;
        *counter
    }
}

fn counters(cluster: &ClusterHandle) -> MachineHandle<Counters> {
    let machine = cluster.machine("counters").snapshot_every(20);
    let machine = machine.start(Counters::default).unwrap();
    machine.timeout(DEADLINE)
}

#[tokio::test(flavor = "multi_thread")]
async fn running_replicas_follow_a_restore() {
    let fixture = Fixture::start().await;
    let machines: Vec<_> = fixture.clusters.iter().map(counters).collect();
    let kv = fixture.clusters[0].kv().timeout(DEADLINE);
    let add = async |count| {
        for _ in 0..count {
            let command = Count::Add("a".into(), 1);
            machines[1].command(&command).await.unwrap();
        }
    };
    // The second backup has a snapshot.
    for (commands, total) in [(3, 3), (22, 25)] {
        add(commands).await;
        let is_saved = async || total < 20 || machines[0].info().await.unwrap().snapshot.is_some();
        tiebeam_node::testing::eventually("the snapshot", is_saved).await;
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("backup");
        std::fs::write(&file, "public").unwrap();
        kv.export_file(&file).await.unwrap();
        let mode = std::os::unix::fs::MetadataExt::mode(&file.metadata().unwrap());
        assert_eq!(mode & 0o777, 0o600);
        let backup = std::fs::read(&file).unwrap();
        add(2).await;
        assert!(!kv.restore(&backup).await.unwrap().replaced.is_empty());
        for machine in &machines {
            let done = machine.query_with(Consistency::Linearizable, |state| state.done);
            assert_eq!(done.await.unwrap(), total);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_refuse_requests_until_a_restore_is_complete() {
    use tiebeam_node::LeadershipError::Restoring;

    let fixture = Fixture::start().await;
    let kv = fixture.clusters[0].kv().timeout(DEADLINE);
    let running = counters(&fixture.clusters[0]);
    let command = Count::Add("a".into(), 1);
    running.command(&command).await.unwrap();
    let backup = kv.export().await.unwrap();
    // As an interrupted restore leaves it.
    let (reset, value) = ("tiebeam/machine/counters/reset", Term::atom("restoring"));
    kv.put_term(reset, &value).await.unwrap();
    let machines = [running, counters(&fixture.clusters[1])];
    let done = async |machine: &MachineHandle<Counters>, consistency| {
        machine.query_with(consistency, |state| state.done).await
    };
    for machine in &machines {
        for consistency in [Consistency::Linearizable, Consistency::Local] {
            assert!(matches!(done(machine, consistency).await, Err(Restoring)));
        }
        assert!(matches!(machine.command(&command).await, Err(Restoring)));
    }
    kv.restore(&backup).await.unwrap();
    for machine in &machines {
        assert_eq!(done(machine, Consistency::Linearizable).await.unwrap(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_converge_and_restart_from_snapshot() {
    let fixture = Fixture::start().await;
    let mut machines: Vec<_> = fixture.clusters.iter().map(counters).collect();
    let add = |name: &str| Count::Add(name.to_owned(), 1);

    // Concurrent callers on all nodes.
    let mut callers = tokio::task::JoinSet::new();
    for (at, machine) in machines.iter().enumerate() {
        for caller in 0..5 {
            let (machine, name) = (machine.clone(), format!("{at}:{caller}"));
            callers.spawn(async move {
                for number in 1..=10 {
                    let reply = machine.command(&Count::Add(name.clone(), 1)).await;
                    assert_eq!(reply.unwrap(), number, "{name}");
                }
            });
        }
    }
    while let Some(done) = with_deadline("the callers", callers.join_next()).await {
        done.unwrap();
    }
    let linear = Consistency::Linearizable;
    for machine in &machines {
        let done = machine.query_with(linear, |state| state.done).await;
        assert_eq!(done.unwrap(), 150);
    }

    // A stopped replica catches up from a snapshot.
    machines[2].stop().await;
    let stopped = machines[2].query(|state| state.done).await;
    assert!(matches!(stopped, Err(LeadershipError::Ended)));
    for _ in 0..60 {
        machines[0].command(&add("late")).await.unwrap();
    }
    machines[2] = counters(&fixture.clusters[2]);
    let late = machines[2]
        .query_with(linear, |state| state.counters["late"])
        .await;
    assert_eq!(late.unwrap(), 60);
    with_deadline("the same state", async {
        loop {
            let mut infos = Vec::new();
            for machine in &machines {
                infos.push(machine.info().await.unwrap());
            }
            let is_complete =
                |info: &MachineInfo| info.snapshot > Some(150) && info.commands == 210;
            if infos.iter().all(is_complete) {
                assert!(infos.iter().all(|info| info.digest == infos[0].digest));
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;

    // The first local query on a new node waits until it has caught up.
    let new = Node::start(fixture.kit.config("d@127.0.0.1"))
        .await
        .unwrap();
    let machine = counters(&new.cluster(settings(LONG_SESSION)).await.unwrap());
    let done = machine.query_with(Consistency::Local, |state| state.done);
    assert_eq!(done.await.unwrap(), 210);
    new.stop().await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn panicking_command_fails_only_its_caller() {
    let fixture = Fixture::start().await;
    let machines: Vec<_> = fixture.clusters.iter().map(counters).collect();
    let mut callers = tokio::task::JoinSet::new();
    for (at, machine) in machines.iter().enumerate() {
        for caller in 0..6 {
            let (machine, name) = (machine.clone(), format!("{at}:{caller}"));
            callers.spawn(async move {
                for number in 1..=6 {
                    if number == caller {
                        let error = machine.command(&Count::Panic).await.unwrap_err();
                        let text = ":panic: panicked: on purpose";
                        let is_own =
                            matches!(&error, LeadershipError::Failed(it) if it.contains(text));
                        assert!(is_own, "{error:?}");
                    }
                    let reply = machine.command(&Count::Add(name.clone(), 1)).await;
                    assert_eq!(reply.unwrap(), number, "{name}");
                    let is_whole =
                        |it: &Counters| it.counters.values().sum::<i64>() == it.done as i64;
                    let query = machine.query_with(Consistency::Local, is_whole);
                    assert!(query.await.unwrap(), "a query saw a part of a command");
                }
            });
        }
    }
    with_deadline("the callers", callers.join_all()).await;
    let restarted = counters(&fixture.clusters[1]);
    for machine in machines.iter().chain([&restarted]) {
        assert_eq!(machine.query(|state| state.done).await.unwrap(), 108);
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_stop_leaves_no_failing_command_behind() {
    let fixture = Fixture::start().await;
    let machines: Vec<_> = fixture.clusters.iter().map(counters).collect();
    for machine in &machines {
        machine.query(|_| ()).await.unwrap();
    }
    let panic = Count::Panic;
    let (stopped, ()) = tokio::join!(machines[1].command(&panic), machines[1].stop());
    assert!(matches!(stopped, Err(LeadershipError::Failed(_))));
    machines[2].query(|_| ()).await.unwrap();

    // The replica has sent the command by the time that it runs the query.
    let leave = async {
        let query = machines[2].query_with(Consistency::Local, |_| ());
        query.await.unwrap();
        fixture.clusters[2].leave().await;
    };
    let (left, ()) = tokio::join!(machines[2].command(&panic), leave);
    assert!(matches!(left, Err(LeadershipError::Failed(_))));
    assert_eq!(machines[0].query(|state| state.done).await.unwrap(), 0);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_has_applied_a_withdrawn_command_reloads() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let lenient = cluster.machine("withdrawn").start(Partial::default);
    let lenient = lenient.unwrap().timeout(DEADLINE);
    let (kv, key) = (
        cluster.kv().timeout(DEADLINE),
        "tiebeam/machine/withdrawn/c/0/0",
    );
    let batch = tiebeam_node::wire::value::to_vec(&vec![Count::Panic]).unwrap();
    kv.put_term(key, &Term::binary(batch)).await.unwrap();
    assert_eq!(lenient.query(|state| state.done).await.unwrap(), 1);
    kv.delete(key).await.unwrap();
    assert_eq!(lenient.query(|state| state.done).await.unwrap(), 0);
    let warning = async || logs::containing(Level::WARN, "machine withdrawn reloads").pop();
    testing::eventually("the warning", warning).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_command_keeps_own_timeout() {
    let fixture = Fixture::start().await;
    let long_timeout = counters(&fixture.clusters[2]);
    let short_timeout = long_timeout.timeout(Duration::from_millis(200));
    let add = Count::Add("a".to_owned(), 1);
    with_deadline("the machine", long_timeout.command(&add))
        .await
        .unwrap();
    fixture.cut().await;
    // There are at most four batches at a time.
    let before = async {
        tokio::join!(
            long_timeout.command(&add),
            long_timeout.command(&add),
            long_timeout.command(&add),
            long_timeout.command(&add),
        )
    };
    tokio::select! {
        biased;
        replies = before => panic!("these come first: {replies:?}"),
        reply = short_timeout.command(&add) => {
            assert!(matches!(reply, Err(LeadershipError::Unknown)), "{reply:?}");
        }
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_off_replica_answers_only_local_queries() {
    let fixture = Fixture::start().await;
    let machine = counters(&fixture.clusters[2]);
    machine.command(&Count::Add("a".into(), 1)).await.unwrap();
    assert_eq!(machine.query(|state| state.done).await.unwrap(), 1);
    fixture.cut().await;
    let local = machine.query_with(Consistency::Local, |state| state.done);
    assert_eq!(local.await.unwrap(), 1);
    // A query keeps its own timeout, although it waits for the read of another.
    let hurried = machine.timeout(Duration::from_millis(200));
    tokio::select! {
        biased;
        done = machine.query(|state| state.done) => panic!("this has more time: {done:?}"),
        done = hurried.query(|state| state.done) => assert!(done.is_err()),
    }
    fixture.stop().await;
}

#[tokio::test]
async fn machine_requires_name_and_raft_group() {
    let node = start("alone@127.0.0.1", &[]).await;
    let cluster = node.cluster(ClusterConfig::lan()).await.unwrap();
    let refused = cluster.machine("a/b").start(Counters::default);
    assert!(matches!(refused, Err(LeadershipError::Refused(_))));
    let refused = cluster.machine("a").start(Counters::default);
    assert!(matches!(refused, Err(LeadershipError::NoGroup)));
    node.stop().await;
}

/// The ids of the applied commands.
#[derive(Default, Serialize, Deserialize)]
struct Ids {
    seen: HashSet<u64>,
    /// Nondeterministic on purpose.
    iterated: Vec<u64>,
}

impl StateMachine for Ids {
    type Command = Option<u64>;
    type Reply = ();

    fn handle_command(&mut self, id: Option<u64>) {
        match id {
            Some(id) => self.seen.extend([id]),
            None => self.iterated = self.seen.iter().copied().collect(),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hash_set_diverges_only_if_its_order_is_used() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let start = || {
        let machine = cluster.machine("hashed").snapshot_every(20);
        machine.start(Ids::default).unwrap().timeout(DEADLINE)
    };
    let mut replicas = vec![start()];
    // Each further replica starts from a snapshot.
    for round in 0..2 {
        replicas.push(start());
        for id in 20 * round..20 * (round + 1) {
            replicas[1].command(&Some(id)).await.unwrap();
        }
        for replica in &replicas {
            await_snapshot(replica, 20 * (round + 1)).await;
        }
    }
    let digest = replicas[0].info().await.unwrap().digest;
    for replica in &replicas {
        assert_eq!(replica.info().await.unwrap().digest, digest);
    }
    for level in [Level::WARN, Level::ERROR] {
        assert_eq!(logs::containing(level, "hashed"), [""; 0]);
    }

    let pids: Vec<_> = replicas.iter().map(|it| it.pid().clone()).collect();
    for _ in 0..20 {
        replicas[0].command(&None).await.unwrap();
    }
    let error = async || logs::containing(Level::ERROR, "hashed").pop();
    let error = testing::eventually("the divergence", error).await;
    assert!(error.contains("diverged from the snapshot after 60 commands"));
    assert!(error.contains("iteration order") && error.contains("HashSet"));

    // The replicas reload in place.
    for replica in &replicas {
        await_snapshot(replica, 60).await;
    }
    let digest = replicas[0].info().await.unwrap().digest;
    for replica in &replicas {
        assert_eq!(replica.info().await.unwrap().digest, digest);
    }
    assert!(replicas.iter().map(MachineHandle::pid).eq(&pids));
    node.stop().await;
}

/// [`Counters`] without one of its fields.
#[derive(Default, Serialize, Deserialize)]
struct Partial {
    done: u64,
}

impl StateMachine for Partial {
    type Command = Count;
    type Reply = ();

    fn handle_command(&mut self, _: Count) {
        self.done += 1;
    }
}

async fn await_snapshot<M: StateMachine>(machine: &MachineHandle<M>, commands: u64) {
    let is_written = async || machine.info().await.unwrap().snapshot >= Some(commands);
    testing::eventually("the snapshot", is_written).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_replica_that_declares_a_loss_writes_last() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let whole = cluster
        .machine("narrowed")
        .snapshot_every(1)
        .start(Counters::default);
    let (whole, add) = (whole.unwrap().timeout(DEADLINE), Count::Add("a".into(), 1));
    whole.command(&add).await.unwrap();
    await_snapshot(&whole, 1).await;

    let partial = cluster
        .machine("narrowed")
        .snapshot_every(1)
        .allow_data_loss(true)
        .start(Partial::default);
    let partial = partial.unwrap().timeout(DEADLINE);
    partial.command(&add).await.unwrap();
    await_snapshot(&partial, 2).await;
    await_snapshot(&whole, 2).await;
    assert_eq!(whole.query(|state| state.counters["a"]).await.unwrap(), 2);
    assert!(logs::containing(Level::WARN, "narrowed")[0].contains("cannot reproduce"));

    whole.stop().await;
    let large = Count::Add("a".repeat(100 * 1024), 1);
    for _ in 0..85 {
        partial.command(&large).await.unwrap();
    }
    await_snapshot(&partial, 80).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_release_that_drops_a_field_compacts_a_short_log() {
    let (node, cluster) = single_node().await;
    let add = Count::Add("a".into(), 1);
    let whole = cluster
        .machine("migrated")
        .snapshot_every(1)
        .start(Counters::default)
        .unwrap()
        .timeout(DEADLINE);
    whole.command(&add).await.unwrap();
    await_snapshot(&whole, 1).await;
    whole.stop().await;

    let partial = cluster
        .machine("migrated")
        .snapshot_every(1)
        .allow_data_loss(true)
        .start(Partial::default)
        .unwrap()
        .timeout(DEADLINE);
    partial.command(&add).await.unwrap();
    with_deadline("the snapshot", async {
        while partial.info().await.unwrap().snapshot < Some(2) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_replica_with_another_initial_state_than_elixir_never_writes() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let large = Count::Add("a".repeat(100 * 1024), 1);
    let first = Term::binary(tiebeam_node::wire::value::to_vec(&vec![&large]).unwrap());
    let key = format!("tiebeam/machine/misported/c/0/0-beam-{:032}", 0);
    cluster
        .kv()
        .timeout(DEADLINE)
        .put_term(key, &first)
        .await
        .unwrap();

    let machine = cluster.machine("misported").start(Partial::default);
    let (machine, mut result) = (machine.unwrap().timeout(DEADLINE), Ok(()));
    for _ in 0..200 {
        result = machine.command(&large).await;
    }
    assert!(
        matches!(result, Err(LeadershipError::Busy { .. })),
        "{result:?}"
    );
    assert_eq!(machine.info().await.unwrap().snapshot, None);
    assert!(logs::containing(Level::ERROR, "misported")[0].contains("cannot reproduce"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_replica_that_drops_a_field_keeps_the_snapshot() {
    logs::capture();
    let (node, cluster) = single_node().await;
    let large = Count::Add("a".repeat(100 * 1024), 1);
    let whole = cluster.machine("kept").snapshot_every(1);
    let first = whole.start(Counters::default).unwrap().timeout(DEADLINE);
    first.command(&large).await.unwrap();
    await_snapshot(&first, 1).await;
    first.stop().await;

    // Half of the log makes any other replica write.
    let partial = cluster.machine("kept").snapshot_every(1);
    let partial = partial.start(Partial::default).unwrap().timeout(DEADLINE);
    for _ in 0..100 {
        partial.command(&large).await.unwrap();
    }
    assert_eq!(partial.info().await.unwrap().snapshot, Some(1));
    assert!(logs::containing(Level::ERROR, "machine kept")[0].contains("allow_data_loss"));

    let again = whole.start(Counters::default).unwrap().timeout(DEADLINE);
    let total = again.query(|state| state.counters.values().sum::<i64>());
    assert_eq!(total.await.unwrap(), 101);
    node.stop().await;
}

/// A state that [`Partial`] cannot decode after an odd number of commands.
#[derive(Default, Serialize, Deserialize)]
struct Signed {
    done: i64,
}

impl StateMachine for Signed {
    type Command = Count;
    type Reply = ();

    fn handle_command(&mut self, _: Count) {
        self.done = if self.done == 0 { -1 } else { 0 };
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_outlasts_a_snapshot_that_it_cannot_decode() {
    let (node, cluster) = single_node().await;
    let old = cluster.machine("signed").snapshot_every(1);
    let old = old.start(Partial::default).unwrap().timeout(DEADLINE);
    old.query(|_| ()).await.unwrap();
    let pid = old.pid().clone();
    let new = cluster.machine("signed").snapshot_every(1);
    let new = new.start(Signed::default).unwrap().timeout(DEADLINE);
    let add = Count::Add("a".into(), 1);

    new.command(&add).await.unwrap();
    await_snapshot(&new, 1).await;
    let refused = old.query(|state| state.done).await;
    assert!(matches!(refused, Err(LeadershipError::Unreadable)));
    let refused = old.command(&add).await;
    assert!(matches!(refused, Err(LeadershipError::Unreadable)));

    new.command(&add).await.unwrap();
    await_snapshot(&new, 2).await;
    assert_eq!(old.query(|state| state.done).await.unwrap(), 0);
    assert_eq!(*old.pid(), pid);
    node.stop().await;
}

/// A release of [`Partial`] with one more command.
#[derive(Default, Serialize, Deserialize)]
struct Lenient {
    done: u64,
}

impl StateMachine for Lenient {
    type Command = Term;
    type Reply = ();

    fn handle_command(&mut self, _: Term) {
        self.done += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_unknown_command_halts_a_replica_until_the_next_snapshot() {
    let (node, cluster) = single_node().await;
    let old = cluster.machine("lenient").snapshot_every(2);
    let old = old.start(Partial::default).unwrap().timeout(DEADLINE);
    let new = cluster.machine("lenient").snapshot_every(2);
    let new = new.start(Lenient::default).unwrap().timeout(DEADLINE);
    old.query(|_| ()).await.unwrap();

    new.command(&Term::atom("clear")).await.unwrap();
    let error = old.query(|_| ()).await.unwrap_err();
    assert!(matches!(&error, LeadershipError::Halted(text) if text.contains("command :clear")));
    testing::eventually("the failed check", async || cluster.check_health().is_err()).await;
    assert_eq!(cluster.check_serving(), Ok(()));

    // A running node keeps serving, even if its halted replica restarts.
    old.stop().await;
    drop(old);
    let old = cluster.machine("lenient").snapshot_every(2);
    let old = old.start(Partial::default).unwrap().timeout(DEADLINE);
    let pid = old.pid().clone();
    old.query(|_| ()).await.unwrap_err();
    assert_eq!(cluster.check_serving(), Ok(()));
    // Other members read this entry.
    let listed = || cluster.registry().scope("tiebeam_failing").count();
    testing::eventually("the failing entry", async || listed() == 1).await;

    new.command(&Term::atom("clear")).await.unwrap();
    await_snapshot(&new, 2).await;
    assert_eq!(old.query(|state| state.done).await.unwrap(), 2);
    testing::eventually("the health", async || cluster.check_health().is_ok()).await;
    assert_eq!(cluster.check_serving(), Ok(()));
    testing::eventually("the entry's removal", async || listed() == 0).await;
    assert_eq!(*old.pid(), pid);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn extended_node_does_not_serve_before_its_replica_has_replayed_the_log() {
    let (node, cluster) = single_node().await;
    let kv = cluster.kv().timeout(DEADLINE);
    let key = "tiebeam/machine/counters/c/0/0";
    let batch = tiebeam_node::wire::value::to_vec(&vec![Count::Panic]).unwrap();
    kv.put_term(key, &Term::binary(batch)).await.unwrap();
    let machine = counters(&cluster);
    let halted = machine.query(|_| ()).await;
    assert!(matches!(halted, Err(LeadershipError::Halted(_))));
    assert!(cluster.check_serving().is_err() && cluster.check_ready().is_err());
    kv.delete(key).await.unwrap();
    testing::eventually("the probe", async || cluster.check_serving().is_ok()).await;
    node.stop().await;
}

/// Has a command that it can encode, but not decode.
#[derive(Default, Serialize, Deserialize)]
struct OneWay(u64);

#[derive(Serialize, Deserialize)]
enum OneWayCommand {
    Add,
    #[serde(skip_deserializing)]
    Lost,
}

impl StateMachine for OneWay {
    type Command = OneWayCommand;
    type Reply = u64;

    fn handle_command(&mut self, _: OneWayCommand) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_command_fails_only_its_caller() {
    let (node, cluster) = single_node().await;
    let machine = cluster.machine("one_way").start(OneWay::default);
    let machine = machine.unwrap().timeout(DEADLINE);
    let (before, lost, after) = tokio::join!(
        machine.command(&OneWayCommand::Add),
        machine.command(&OneWayCommand::Lost),
        machine.command(&OneWayCommand::Add),
    );
    assert!(matches!(lost, Err(LeadershipError::Failed(text)) if text.contains("Lost")));
    assert_eq!(before.unwrap() + after.unwrap(), 3);
    assert_eq!(machine.info().await.unwrap().commands, 2);
    node.stop().await;
}

#[derive(Default, Serialize, Deserialize)]
struct Pages(Vec<String>);

impl StateMachine for Pages {
    /// The new number of pages, and the text of any added ones.
    type Command = (usize, String);
    type Reply = ();

    fn handle_command(&mut self, (count, text): Self::Command) {
        self.0.resize(count, text);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn oversized_machine_shrinks_in_steps_and_recovers() {
    let fixture = Fixture::start().await;
    let start = |at: usize| {
        let machine = fixture.clusters[at].machine("pages").start(Pages::default);
        machine.unwrap().timeout(DEADLINE)
    };
    let (first, page) = (start(0), "x".repeat(100 * 1024));
    let mut count = 100;
    let error = loop {
        count += 1;
        if let Err(error) = first.command(&(count, page.clone())).await {
            break error;
        }
    };
    assert!(matches!(error, LeadershipError::Busy { .. }), "{error}");

    let (second, linear) = (start(1), Consistency::Linearizable);
    second.query_with(linear, |_| ()).await.unwrap();
    // The second is below the first, but above the real state.
    for count in [count + 20, count + 10] {
        let refused = second.command(&(count, "x".to_owned())).await;
        assert!(matches!(refused, Err(LeadershipError::Busy { .. })));
    }
    for count in [150, 1, 2] {
        second.command(&(count, String::new())).await.unwrap();
    }
    for machine in [first, second] {
        with_deadline("a snapshot", async {
            while machine.info().await.unwrap().snapshot.is_none() {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        })
        .await;
        let pages = machine.query_with(linear, |pages| pages.0.len()).await;
        assert_eq!(pages.unwrap(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn timeout_holds_behind_a_slow_query() {
    let nodes = TestCluster::start(1).await;
    let machine = counters(nodes.handle(0));
    let (blocked, is_blocked) = tokio::sync::oneshot::channel();
    let (resume, resumed) = std::sync::mpsc::channel::<()>();
    let slow = machine.query(move |_| (blocked.send(()), resumed.recv()));
    let (report, reports) = std::sync::mpsc::channel();
    let hurried = async {
        is_blocked.await.unwrap();
        let machine = machine.timeout(Duration::from_millis(10));
        let command = machine.command(&Count::Add("a".into(), 1)).await;
        assert!(matches!(command, Err(LeadershipError::Unknown)));
        let query = machine.query(move |_| report.send(())).await;
        assert!(matches!(query, Err(LeadershipError::Busy { limit: 1 })));
        drop(resume);
    };
    assert!(tokio::join!(slow, hurried).0.is_ok());
    machine.info().await.unwrap();
    assert!(reports.try_recv().is_err(), "an abandoned query ran");
}
