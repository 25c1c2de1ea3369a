//! Names and groups on real Rust nodes, with static addresses instead of epmd.

mod publishing;
mod reopening;
mod replacing;
mod standby;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tiebeam_node::testing::TestCluster;
use tiebeam_node::{
    Answer, Atom, CallError, ChildSpec, ClusterConfig, ClusterHandle, Config, Cookie, Departure,
    EpmdMode, GenServer, Keep, Name, Node, OnConflict, Pid, Process, RegisterOptions, Registration,
    Registry, RegistryError, RegistryEvent, RegistryEvents, RegistryLimits, RemovalReason, ReplyTo,
    Service, ServiceChange, ServiceChanges, ServiceFilter, ServiceOptions, Signal, Status,
    Strategy, Supervisor, Term, Timing,
};

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(20);

fn millis(millis: u64) -> tiebeam_core::Duration {
    tiebeam_core::Duration::from_millis(millis)
}

/// The `fast` profile, with a shorter hello retry backoff, and a longer timeout for a loaded node
/// to confirm that a name is taken.
fn settings() -> ClusterConfig {
    let timing = Timing {
        greet_first: millis(50),
        greet_max: millis(400),
        ..Timing::fast()
    };
    let limits = RegistryLimits {
        ask_timeout: millis(15_000),
        ..RegistryLimits::default()
    };
    ClusterConfig::fast().timing(timing).registry(limits)
}

/// Long probe timeouts, so that load causes no suspicion, and a suspicion timeout that outlasts any
/// test.
fn tolerant_config() -> ClusterConfig {
    let timing = Timing {
        greet_first: millis(50),
        greet_max: millis(400),
        probe_interval: millis(2_000),
        probe_timeout: millis(1_900),
        suspicion_multiplier: 64,
        ..Timing::fast()
    };
    ClusterConfig::fast().timing(timing)
}

/// Starts a node that reaches `others` on these local ports.
async fn start_with(name: &str, others: &[(&Node, u16)]) -> Node {
    let mut config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    for (other, port) in others {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
        config
            .addresses
            .insert(other.name().as_str().to_owned(), address);
    }
    Node::start(config).await.unwrap()
}

async fn start(name: &str, others: &[&Node]) -> Node {
    let others: Vec<_> = others.iter().map(|other| (*other, other.port())).collect();
    start_with(name, &others).await
}

async fn with_deadline<T>(description: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, future).await {
        Ok(value) => value,
        Err(_) => panic!("did not come in time: {description}"),
    }
}

async fn seen(cluster: &ClusterHandle, statuses: &[(&str, Status)]) {
    let members = cluster.wait_for(|members| {
        let seen = members
            .iter()
            .map(|member| (member.node.as_str(), member.status));
        seen.eq(statuses.iter().copied())
    });
    with_deadline("the members", members)
        .await
        .expect("a driver");
}

/// Starts a two-member cluster.
async fn pair() -> ([Node; 2], [ClusterHandle; 2]) {
    pair_of(settings).await
}

async fn pair_of(settings: fn() -> ClusterConfig) -> ([Node; 2], [ClusterHandle; 2]) {
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings().join([A])).await.unwrap();
    for cluster in [&on_a, &on_b] {
        seen(cluster, &[(A, Status::Alive), (B, Status::Alive)]).await;
    }
    ([a, b], [on_a, on_b])
}

const A: &str = "a@127.0.0.1";
const B: &str = "b@127.0.0.1";

/// Waits until `name` is registered to `pid`.
async fn await_registered(names: &Registry, name: impl Into<Name>, pid: &Pid) {
    settled(names, name, Some(pid)).await;
}

/// Waits until `name` is unregistered.
async fn free(names: &Registry, name: impl Into<Name>) {
    settled(names, name, None).await;
}

async fn settled(names: &Registry, name: impl Into<Name>, pid: Option<&Pid>) {
    let name = name.into();
    // Subscribe before the lookup, so that no change is missed.
    let mut events = names.subscribe();
    let reached = async {
        while names.whereis(&name).as_ref() != pid {
            events.recv().await.expect("a driver");
        }
    };
    with_deadline(&format!("{name} as {pid:?}"), reached).await;
}

async fn event<T>(
    events: &mut RegistryEvents,
    mut predicate: impl FnMut(&RegistryEvent) -> Option<T>,
) -> T {
    let found = async {
        loop {
            let event = events.recv().await.expect("a driver");
            if let Some(found) = predicate(&event) {
                return found;
            }
        }
    };
    with_deadline("an event", found).await
}

async fn message(process: &mut Process) -> Term {
    match with_deadline("a message", process.recv()).await {
        Some(Signal::Message(message)) => message,
        other => panic!("expected a message, got {other:?}"),
    }
}

async fn stop<const N: usize>(nodes: [Node; N]) {
    for node in nodes {
        node.stop().await;
    }
}

fn pids(members: &[Registration]) -> Vec<Pid> {
    let mut pids: Vec<_> = members.iter().map(|member| member.pid.clone()).collect();
    pids.sort();
    pids
}

#[tokio::test]
async fn name_resolves_locally_then_replicates() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.registry(), on_b.registry());
    let cache = a.spawn_anonymous().unwrap();
    let waiting = {
        let remote = remote.clone();
        tokio::spawn(async move { remote.await_name("cache", DEADLINE).await })
    };
    let options = RegisterOptions::new().meta(&("zone", 1)).unwrap();
    local
        .register_with("cache", cache.pid(), options)
        .await
        .unwrap();
    assert_eq!(local.whereis("cache").as_ref(), Some(cache.pid()));
    let found = waiting.await.unwrap().unwrap();
    assert_eq!((&found.pid, found.node.as_str()), (cache.pid(), A));
    assert_eq!(found.meta::<(String, u8)>().unwrap(), ("zone".into(), 1));
    assert_eq!(remote.lookup("cache"), Some(found));
    // Atoms are distinct from strings, and scopes are separate namespaces.
    assert_eq!(remote.whereis(Atom::of("cache")), None);
    assert_eq!(remote.scope("other").whereis("cache"), None);

    let mut events = remote.subscribe();
    local.update_meta("cache", &7).await.unwrap();
    assert_eq!(local.lookup("cache").unwrap().meta::<u8>().unwrap(), 7);
    let updated = event(&mut events, |event| match event {
        RegistryEvent::Updated { name, .. } => Some(name.clone()),
        _ => None,
    });
    assert_eq!(updated.await, Name::from("cache"));
    assert_eq!(remote.lookup("cache").unwrap().meta::<u8>().unwrap(), 7);
    assert_eq!((remote.count(), remote.names()), (1, vec!["cache".into()]));
    assert_eq!(
        (local.local_names().len(), remote.local_names().len()),
        (1, 0)
    );

    // Only the registering node can unregister the name.
    assert!(matches!(
        remote.unregister("cache").await,
        Err(RegistryError::Taken { .. })
    ));
    local.unregister("cache").await.unwrap();
    assert_eq!(local.whereis("cache"), None);
    free(&remote, "cache").await;
    assert!(matches!(
        local.unregister("cache").await,
        Err(RegistryError::Unknown)
    ));
    stop([a, b]).await;
}

#[tokio::test]
async fn taken_name_is_rejected_until_exit() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.registry(), on_b.registry());
    let first = a.spawn_anonymous().unwrap();
    let second = b.spawn_anonymous().unwrap();
    local.register("job", first.pid()).await.unwrap();
    await_registered(&remote, "job", first.pid()).await;
    match remote.register("job", second.pid()).await {
        Err(RegistryError::Taken { pid, node }) => {
            assert_eq!((&pid, node.as_str()), (first.pid(), A));
        }
        other => panic!("expected Taken, got {other:?}"),
    }
    let none = remote
        .register_with_retry("job", second.pid(), RegisterOptions::new(), Duration::ZERO)
        .await;
    assert!(matches!(none, Err(RegistryError::Taken { .. })), "{none:?}");

    let retrying = {
        let (remote, pid) = (remote.clone(), second.pid().clone());
        tokio::spawn(async move {
            remote
                .register_with_retry("job", &pid, RegisterOptions::new(), DEADLINE)
                .await
        })
    };
    let removed = local.whereis("job").unwrap();
    drop(first);
    assert_eq!(local.whereis("job"), None, "{removed:?} has ended");
    with_deadline("the retry", retrying).await.unwrap().unwrap();
    await_registered(&local, "job", second.pid()).await;
    stop([a, b]).await;
}

/// The successor registers before the exit has propagated, so the registry checks with the holder's
/// node.
#[tokio::test]
async fn exited_process_frees_name_immediately() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.registry(), on_b.registry());
    for _ in 0..50 {
        let first = a.spawn_anonymous().unwrap();
        local.register("job", first.pid()).await.unwrap();
        await_registered(&remote, "job", first.pid()).await;
        drop(first);
        let second = b.spawn_anonymous().unwrap();
        remote.register("job", second.pid()).await.unwrap();
        await_registered(&local, "job", second.pid()).await;
        drop(second);
        free(&local, "job").await;
    }
    stop([a, b]).await;
}

#[tokio::test]
async fn successor_keeps_name_of_exited_process() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.registry(), on_b.registry());
    for job in 0..200 {
        // The first registration may still be in flight when the second is made.
        let first = a.spawn_anonymous().unwrap();
        local.register(job, first.pid()).await.unwrap();
        drop(first);
        let second = b.spawn_anonymous().unwrap();
        remote.register(job, second.pid()).await.unwrap();
        await_registered(&local, job, second.pid()).await;
        assert_eq!(remote.whereis(job).as_ref(), Some(second.pid()));
    }
    stop([a, b]).await;
}

#[tokio::test]
async fn listings_omit_exited_local_processes() {
    let node = start("a", &[]).await;
    let cluster = node.cluster(settings()).await.unwrap();
    let (names, groups) = (cluster.registry().scope("jobs"), cluster.groups());
    for job in 0..200 {
        let process = node.spawn_anonymous().unwrap();
        names.register(job, process.pid()).await.unwrap();
        groups.join(job, process.pid()).await.unwrap();
        assert!(cluster.prometheus().contains("\ntiebeam_names 1"));
        drop(process);
        for listing in [names.names(), names.local_names(), groups.groups()] {
            assert_eq!(listing, []);
        }
    }
    stop([node]).await;
}

#[tokio::test]
async fn node_departure_removes_only_its_names() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.registry(), on_b.registry());
    let (winner, lost) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    local.register("kept", winner.pid()).await.unwrap();
    for name in 0..100 {
        remote.register(name, lost.pid()).await.unwrap();
    }
    on_b.groups().join("group", lost.pid()).await.unwrap();
    await_registered(&local, 99, lost.pid()).await;
    let mut events = local.subscribe();
    b.stop().await;
    let departure = event(&mut events, |event| match event {
        RegistryEvent::Purged { node, departure } if node.as_str() == B => Some(*departure),
        _ => None,
    });
    assert_eq!(departure.await, Departure::Down);
    assert_eq!((local.count(), local.whereis(99)), (1, None));
    assert!(on_a.groups().members("group").is_empty());

    let b = start("b", &[&a]).await;
    let on_b = b.cluster(settings().join([A])).await.unwrap();
    let remote = on_b.registry();
    await_registered(&remote, "kept", winner.pid()).await;
    let process = b.spawn_anonymous().unwrap();
    remote.register("back", process.pid()).await.unwrap();
    await_registered(&local, "back", process.pid()).await;
    on_b.leave().await;
    assert_eq!(remote.count(), 0, "who has left knows nothing any more");
    assert!(matches!(
        remote.register("late", process.pid()).await,
        Err(RegistryError::Left)
    ));
    free(&local, "back").await;
    stop([a, b]).await;
}

#[tokio::test]
async fn older_registration_wins_after_partition() {
    let kit = TestCluster::start_with(2, |_, _| settings().join([A])).await;
    let [a, b] = [0, 1].map(|at| kit.node(at).clone());
    let [on_a, on_b] = [0, 1].map(|at| kit.handle(at).clone());
    let (local, remote) = (on_a.registry(), on_b.registry());
    for cluster in [&on_a, &on_b] {
        seen(cluster, &[(A, Status::Alive), (B, Status::Alive)]).await;
    }
    kit.partition(&[0], &[1]).await;
    seen(&on_a, &[(A, Status::Alive), (B, Status::Dead)]).await;
    seen(&on_b, &[(A, Status::Dead), (B, Status::Alive)]).await;

    const NAMES: i32 = 1000;
    let spawn_on = |node: &Node| node.spawn_anonymous().unwrap();
    let (mut old, only_a, only_b) = (spawn_on(&a), spawn_on(&a), spawn_on(&b));
    for name in 0..NAMES {
        local.register(name, old.pid()).await.unwrap();
    }
    local.register("only a", only_a.pid()).await.unwrap();
    local.register("db", old.pid()).await.unwrap();
    // Registrations on b are made later, so they are always younger.
    for name in 0..NAMES + 5 {
        remote
            .register(("earlier", name), only_b.pid())
            .await
            .unwrap();
    }
    let (mut notified, mut exiting, mut standby) = (spawn_on(&b), spawn_on(&b), spawn_on(&b));
    exiting.trap_exit(true);
    let with = |on_conflict| RegisterOptions::new().on_conflict(on_conflict);
    for name in 0..NAMES - 2 {
        remote.register(name, notified.pid()).await.unwrap();
    }
    let (exit_name, standby_name) = (NAMES - 2, NAMES - 1);
    let options = with(OnConflict::Exit);
    remote
        .register_with(exit_name, exiting.pid(), options)
        .await
        .unwrap();
    let options = with(OnConflict::Standby);
    remote
        .register_with(standby_name, standby.pid(), options)
        .await
        .unwrap();
    remote.register("only b", only_b.pid()).await.unwrap();
    // A single restart would exceed this supervisor's intensity.
    let idle = |mut process: Process| async move {
        while process.recv().await.is_some() {}
        Ok(())
    };
    let loser = ChildSpec::process("loser", idle);
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .intensity(0, DEADLINE)
        .child(ChildSpec::process("sibling", idle))
        .child(loser.registered_with(&remote, "db", with(OnConflict::Exit)));
    let supervisor = supervisor.start(&b).await.unwrap();
    let sibling = supervisor.child("sibling").await.expect("a sibling");

    kit.heal().await;
    for names in [&local, &remote] {
        await_registered(names, "only a", only_a.pid()).await;
        await_registered(names, "only b", only_b.pid()).await;
        for name in 0..NAMES {
            await_registered(names, name, old.pid()).await;
        }
    }
    let mut reported = Vec::new();
    for _ in 0..NAMES - 2 {
        let lost = message(&mut notified).await;
        let Some([tiebeam, cluster, event]) = lost.as_tuple() else {
            panic!("{lost}")
        };
        assert!(tiebeam.is_atom("tiebeam") && *cluster == Term::from("default"));
        match event.as_tuple() {
            Some([lost, scope, name, Term::Pid(winner)]) => {
                assert!(lost.is_atom("lost") && scope.is_atom("default"));
                assert_eq!(winner, old.pid());
                reported.push(name.as_integer().unwrap());
            }
            other => panic!("{other:?}"),
        }
    }
    reported.sort_unstable();
    assert_eq!(reported, (0..i64::from(NAMES) - 2).collect::<Vec<_>>());
    match with_deadline("the exit", exiting.recv()).await {
        Some(Signal::Exit { reason, .. }) => {
            let winner = Term::from(old.pid());
            let name = Term::from(exit_name);
            let conflict = Term::tuple([Term::atom("name_conflict"), name, winner]);
            assert_eq!(reason, Term::tuple([Term::atom("shutdown"), conflict]));
        }
        other => panic!("expected an exit, got {other:?}"),
    }
    with_deadline("the end of the child", async {
        while supervisor.child("loser").await.is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert_eq!(supervisor.child("sibling").await, Some(sibling));
    let lost = message(&mut standby).await;
    assert!(lost.as_tuple().unwrap()[2].as_tuple().unwrap()[0].is_atom("lost"));
    assert!(
        old.try_recv().is_none(),
        "who keeps its names hears nothing"
    );

    // The queued standby takes over.
    drop(old);
    for names in [&local, &remote] {
        await_registered(names, standby_name, standby.pid()).await;
        free(names, 0).await;
    }
    let promoted = message(&mut standby).await.to_string();
    assert_eq!(
        promoted,
        format!("{{tiebeam,<<\"default\">>,{{promoted,default,{standby_name}}}}}")
    );
    stop([a, b]).await;
}

#[tokio::test]
async fn custom_resolver_runs_once_per_conflict() {
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings()).await.unwrap();
    let (local, remote) = (on_a.registry(), on_b.registry());
    for names in [&local, &remote] {
        names.resolve_with(|conflict| async move {
            let rank = |registration: &Registration| registration.meta::<u8>().unwrap();
            match conflict.name.to_term().as_integer() {
                Some(0) => Keep::Neither,
                Some(1) => panic!("a verdict that is none"),
                _ if rank(&conflict.younger) > rank(&conflict.older) => Keep::Younger,
                _ => Keep::Older,
            }
        });
    }
    let (on_first, on_second) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    let rank = |rank: u8| RegisterOptions::new().meta(&rank).unwrap();
    let mut losses = [local.subscribe(), remote.subscribe()];
    for (name, first, second) in [(0, 1, 1), (1, 1, 2), (2, 1, 2), (3, 2, 1)] {
        local
            .register_with(name, on_first.pid(), rank(first))
            .await
            .unwrap();
        remote
            .register(("earlier", name), on_second.pid())
            .await
            .unwrap();
        remote
            .register_with(name, on_second.pid(), rank(second))
            .await
            .unwrap();
    }
    b.connect(A).await.unwrap();
    for names in [&local, &remote] {
        free(names, 0).await;
        await_registered(names, 1, on_first.pid()).await;
        await_registered(names, 2, on_second.pid()).await;
        await_registered(names, 3, on_first.pid()).await;
    }
    let lost = |event: &RegistryEvent| match event {
        RegistryEvent::Lost { name, .. } => Some(name.to_string()),
        _ => None,
    };
    for (events, expected) in losses.iter_mut().zip([&["0", "2"][..], &["0", "1", "3"]]) {
        let mut names = Vec::new();
        for _ in expected {
            names.push(event(events, lost).await);
        }
        names.sort();
        assert_eq!(names, expected);
    }
    stop([a, b]).await;
}

#[tokio::test]
async fn subscription_filters_by_name_or_prefix() {
    let node = start("a", &[]).await;
    let cluster = node.cluster(settings()).await.unwrap();
    let (names, process) = (cluster.registry(), node.spawn_anonymous().unwrap());
    let date = Name::from_term(&Term::parse("#{year => 2030, day => 1.5}").unwrap()).unwrap();
    let mut one = names.subscribe().name(("room", &date));
    let mut rooms = names.subscribe().prefix(("room",));
    let all = [
        Name::from("room"),
        Name::from(("room", 1)),
        Name::from(("rooms", 2)),
        Name::from(("room", &date)),
    ];
    for name in &all {
        names.register(name, process.pid()).await.unwrap();
    }
    let registered = |at: usize| {
        let (name, pid) = (all[at].clone(), process.pid().clone());
        Some(RegistryEvent::Registered { name, pid })
    };
    assert_eq!(one.recv().await, registered(3));
    assert_eq!(rooms.recv().await, registered(1));
    assert_eq!(rooms.recv().await, registered(3));
}

#[tokio::test]
async fn publish_reaches_group_members() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.groups(), on_b.groups());
    let (mut first, mut second) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    let mut events = local.subscribe();
    local.join("workers", first.pid()).await.unwrap();
    local.join("workers", first.pid()).await.unwrap();
    remote
        .join_with("workers", second.pid(), &"fast")
        .await
        .unwrap();
    let joined = |event: &RegistryEvent| match event {
        RegistryEvent::Joined { pid, .. } => Some(pid.clone()),
        _ => None,
    };
    assert_eq!(event(&mut events, joined).await, *first.pid());
    assert_eq!(event(&mut events, joined).await, *second.pid());
    let mut both = vec![first.pid().clone(), second.pid().clone()];
    both.sort();
    let members = local.members("workers");
    assert_eq!(pids(&members), both);
    let other = members.iter().find(|member| member.pid == *second.pid());
    assert_eq!(other.unwrap().meta::<String>().unwrap(), "fast");
    assert_eq!(pids(&local.local_members("workers")), [first.pid().clone()]);
    assert_eq!(local.groups(), [Name::from("workers")]);

    assert_eq!(local.publish("workers", Term::atom("work")), Ok(2));
    assert_eq!(local.publish("nobody", Term::atom("work")), Ok(0));
    for process in [&mut first, &mut second] {
        assert!(message(process).await.is_atom("work"));
    }
    // A process leaves by exiting, or explicitly.
    let pid = second.pid().clone();
    drop(second);
    let match_leave = |event: &RegistryEvent| match event {
        RegistryEvent::Left { pid, gone, .. } => Some((pid.clone(), *gone)),
        _ => None,
    };
    assert_eq!(
        event(&mut events, match_leave).await,
        (pid, RemovalReason::Exited)
    );
    local.leave("workers", first.pid()).await.unwrap();
    assert!(local.members("workers").is_empty() && local.groups().is_empty());
    assert!(matches!(
        local.leave("workers", first.pid()).await,
        Err(RegistryError::Unknown)
    ));
    stop([a, b]).await;
}

/// Replies with its name, except to a `silence` request.
struct Member(&'static str);

impl GenServer for Member {
    type Call = String;
    type Cast = Term;
    type Reply = String;

    async fn handle_call(
        &mut self,
        request: String,
        from: &ReplyTo,
        _: &Process,
    ) -> Answer<String> {
        match request.as_str() {
            "silence" => {
                let from = from.clone();
                tokio::spawn(async move { from.closed().await });
                Answer::Later
            }
            _ => Answer::Reply(self.0.to_owned()),
        }
    }
}

#[tokio::test]
async fn group_call_returns_per_member_replies() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.groups(), on_b.groups());
    let first = a.start_server("first", Member("first")).await.unwrap();
    let second = b.start_server("second", Member("second")).await.unwrap();
    let silent = b.spawn_anonymous().unwrap();
    let mut events = local.subscribe();
    local.join("workers", &first).await.unwrap();
    remote.join("workers", &second).await.unwrap();
    remote.join("workers", silent.pid()).await.unwrap();
    let mut joined = 0;
    event(&mut events, |_| {
        joined += 1;
        (joined == 3).then_some(())
    })
    .await;

    // One member exits instead of replying.
    let result = local.call::<_, String>("workers", "name", DEADLINE);
    let removed = silent.pid().clone();
    let exit = async {
        let mut silent = silent;
        assert!(matches!(silent.recv().await, Some(Signal::Call(_))));
    };
    let (replies, ()) = with_deadline("the answers", async { tokio::join!(result, exit) }).await;
    let replies = replies.unwrap();
    let reply = |pid: &Pid| {
        let found = replies.iter().find(|(member, _)| member == pid);
        &found.expect("one answer for each member").1
    };
    assert_eq!(replies.len(), 3);
    assert_eq!(reply(&first).as_ref().unwrap(), "first");
    assert_eq!(reply(&second).as_ref().unwrap(), "second");
    assert!(reply(&removed).is_err(), "{:?}", reply(&removed));

    // A group that does not reply, and an empty group.
    let result = local.call::<_, String>("workers", "silence", Duration::from_millis(10));
    let replies = with_deadline("the end", result).await.unwrap();
    assert!(replies.len() >= 2);
    let timed_out = |reply: &Result<_, _>| matches!(reply, Err(CallError::Timeout(_)));
    assert!(replies.iter().any(|(_, reply)| timed_out(reply)));
    assert!(replies.iter().all(|(_, reply)| reply.is_err()));
    let missing = local.call::<_, String>("nobody", "name", DEADLINE).await;
    assert!(missing.unwrap().is_empty());
    stop([a, b]).await;
}

#[tokio::test]
async fn decoder_panic_reaches_group_caller() {
    static PANICS: AtomicBool = AtomicBool::new(false);

    #[derive(Debug, serde::Deserialize)]
    #[serde(from = "String")]
    struct Reply;

    impl From<String> for Reply {
        fn from(_: String) -> Self {
            assert!(!PANICS.swap(false, Ordering::Relaxed), "decoder bug");
            Self
        }
    }

    let ([a, b], [on_a, _on_b]) = pair().await;
    // Below and above the maximum number of concurrent calls.
    for (group, size) in [("small", 2), ("large", 1_100)] {
        let groups = on_a.groups();
        for number in 0..size {
            let name = format!("{group}{number}");
            let member = a.start_server(name.as_str(), Member("")).await.unwrap();
            groups.join(group, &member).await.unwrap();
        }
        let replies = groups.call::<_, Reply>(group, "name", DEADLINE).await;
        assert_eq!(replies.unwrap().len(), size);

        PANICS.store(true, Ordering::Relaxed);
        let call = async move { groups.call::<_, Reply>(group, "name", DEADLINE).await };
        assert!(tokio::spawn(call).await.unwrap_err().is_panic(), "{group}");
    }
    stop([a, b]).await;
}

#[tokio::test]
async fn names_filter_by_tag_and_process() {
    let a = start("a", &[]).await;
    let names = a.cluster(settings()).await.unwrap().registry();
    let (one, other) = (a.spawn_anonymous().unwrap(), a.spawn_anonymous().unwrap());
    let tagged = |text| RegisterOptions::new().meta_term(&Term::parse(text).unwrap());
    for (name, meta) in [
        (1, "#{tags => [<<\"http\">>, json]}"),
        (2, "#{tags => [<<\"http\">> | json]}"),
        (3, "[<<\"http\">>]"),
        (4, "#{tags => [<<\"http\">>], zone => 7}"),
    ] {
        let meta = tagged(meta);
        names.register_with(name, one.pid(), meta).await.unwrap();
    }
    names.register("plain", other.pid()).await.unwrap();
    names.scope("else").register(9, one.pid()).await.unwrap();

    let sorted = |mut names: Vec<Name>| {
        names.sort();
        names
    };
    let numbers = |numbers: &[i32]| numbers.iter().map(|n| Name::from(*n)).collect::<Vec<_>>();
    assert_eq!(sorted(names.names_with_tag("http")), numbers(&[1, 4]));
    assert_eq!(names.names_with_tag(Atom::of("json")), numbers(&[1]));
    assert!(names.names_with_tag("json").is_empty());
    assert_eq!(sorted(names.names_of(one.pid())), numbers(&[1, 2, 3, 4]));
    assert_eq!(names.names_of(other.pid()), [Name::from("plain")]);
    assert_eq!(names.scope("else").names_of(one.pid()), numbers(&[9]));
    // A filter may look names up.
    let zoned = names.entries().filter(|(name, found)| {
        let meta = found.meta_term().unwrap();
        meta.as_map()
            .is_some_and(|map| map.get_atom("zone").is_some())
            && names.whereis(name).as_ref() == Some(&found.pid)
    });
    assert_eq!(
        zoned.map(|(name, _)| name).collect::<Vec<_>>(),
        numbers(&[4])
    );
    assert_eq!(names.entries().count(), 5);
    drop(one);
    assert_eq!(names.entries().count(), 1, "of processes that run");
    a.stop().await;
}

async fn change(changes: &mut ServiceChanges) -> ServiceChange {
    with_deadline("a change", changes.recv())
        .await
        .expect("a driver")
}

async fn up(changes: &mut ServiceChanges) -> Service {
    match change(changes).await {
        ServiceChange::Up(service) => service,
        other => panic!("expected one that is up, got {other:?}"),
    }
}

#[tokio::test]
async fn services_can_be_listed_and_watched() {
    let ([a, b], [on_a, on_b]) = pair_of(tolerant_config).await;
    let (local, remote) = (on_a.services(), on_b.services());
    let (api, web) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    let options = || ServiceOptions::new().tags(["http", "json"]);
    let with_port = options().meta(&("port", 8080)).unwrap();
    local.register("api", api.pid(), with_port).await.unwrap();
    let http = || ServiceFilter::alive().tag("http");
    // A watch reports the existing services, then each change.
    let mut on_http = remote.watch(http());
    let mut on_json = local.watch(ServiceFilter::any().tag("json").name("web"));
    let found = up(&mut on_http).await;
    assert_eq!((&found.name, &found.pid), (&"api".into(), api.pid()));
    assert_eq!(found.tags, ["http".into(), Name::from("json")]);
    assert_eq!(
        found.meta::<(String, u16)>().unwrap(),
        ("port".to_owned(), 8080)
    );
    assert_eq!(found.status, Status::Alive);
    assert_eq!(remote.list(&http()), [found]);

    remote.register("web", web.pid(), options()).await.unwrap();
    assert_eq!(up(&mut on_http).await.pid, *web.pid());
    assert_eq!(up(&mut on_json).await.pid, *web.pid());
    let count = |filter| local.list(&filter).len();
    assert_eq!(count(http()), 2);
    assert_eq!(count(http().name("web")), 1);
    assert_eq!(count(http().name("db")), 0);
    assert_eq!(
        count(http().matching(|service| service.name == "api".into())),
        1
    );
    assert_eq!(count(ServiceFilter::suspect()), 0);
    assert!(on_a.services().scope("else").list(&http()).is_empty());
    assert!(
        on_a.groups().groups().is_empty(),
        "they have a scope of their own"
    );

    // After a tag change, the service still matches one filter but not the other.
    let other = ServiceOptions::new().tag("http");
    remote.register("web", web.pid(), other).await.unwrap();
    let changed = change(&mut on_http).await;
    assert!(matches!(&changed, ServiceChange::Changed(service) if service.tags.len() == 1));
    let down = change(&mut on_json).await;
    assert!(matches!(&down, ServiceChange::Down(service) if service.tags.len() == 2));
    local.unregister("api", api.pid()).await.unwrap();
    let down = change(&mut on_http).await;
    assert!(matches!(&down, ServiceChange::Down(service) if service.pid == *api.pid()));
    drop(web);
    assert!(matches!(change(&mut on_http).await, ServiceChange::Down(_)));
    assert!(remote.list(&ServiceFilter::any()).is_empty());

    let long = ServiceOptions::new().meta(&"x".repeat(5000)).unwrap();
    let refused = local.register("api", api.pid(), long).await;
    assert!(
        matches!(refused, Err(RegistryError::Limit(_))),
        "{refused:?}"
    );
    let none = ServiceOptions::new().meta(&Term::from(f64::NAN)).unwrap();
    let refused = local.register("api", api.pid(), none).await;
    assert!(
        matches!(refused, Err(RegistryError::Meta(_))),
        "{refused:?}"
    );
    b.stop().await;
    assert!(on_http.recv().await.is_none());
    a.stop().await;
}

#[tokio::test]
async fn suspect_entries_are_flagged_or_hidden() {
    let kit = TestCluster::start_with(2, |_, _| tolerant_config().join([A])).await;
    let [a, b] = [0, 1].map(|at| kit.node(at).clone());
    let [on_a, on_b] = [0, 1].map(|at| kit.handle(at).clone());
    let api = b.spawn_anonymous().unwrap();
    let options = ServiceOptions::new();
    let services = on_b.services();
    services.register("api", api.pid(), options).await.unwrap();
    on_b.groups().join("api", api.pid()).await.unwrap();
    on_b.registry().register("api", api.pid()).await.unwrap();
    let services = on_a.services();
    let mut alive = services.watch(ServiceFilter::alive());
    let mut any = services.watch(ServiceFilter::any());
    assert_eq!(up(&mut alive).await, up(&mut any).await);
    let (groups, names) = (on_a.groups(), on_a.registry());
    names.await_name("api", DEADLINE).await.unwrap();
    let visible = || {
        let hiding = (groups.hide_suspects(), names.hide_suspects());
        let members = (groups.members("api").len(), hiding.0.members("api").len());
        let pids = (names.whereis("api"), hiding.1.whereis("api"));
        assert_eq!(hiding.1.lookup("api").map(|found| found.pid), pids.1);
        (members, pids.0.is_some(), pids.1.is_some())
    };
    assert_eq!(visible(), ((1, 1), true, true));

    kit.partition(&[0], &[1]).await;
    let changed = change(&mut any).await;
    assert!(
        matches!(&changed, ServiceChange::Changed(service) if service.status == Status::Suspect)
    );
    assert!(matches!(change(&mut alive).await, ServiceChange::Down(_)));
    assert_eq!(services.list(&ServiceFilter::suspect()).len(), 1);
    assert!(services.list(&ServiceFilter::alive()).is_empty());
    assert_eq!(visible(), ((1, 0), true, false));

    kit.heal().await;
    assert_eq!(up(&mut alive).await.pid, *api.pid());
    assert!(matches!(change(&mut any).await, ServiceChange::Changed(_)));
    assert_eq!(visible(), ((1, 1), true, true));
    stop([b, a]).await;
}

#[tokio::test]
async fn invalid_registration_fails_atomically() {
    let a = start("a", &[]).await;
    let limits = RegistryLimits {
        entries_per_scope: 2,
        ..RegistryLimits::default()
    };
    let cluster = a.cluster(settings().registry(limits)).await.unwrap();
    let (names, groups) = (cluster.registry(), cluster.groups());
    let process = a.spawn_anonymous().unwrap();
    let dead = a.spawn_anonymous().unwrap().pid().clone();
    let foreign = Pid {
        node: Atom::of("x@127.0.0.1"),
        ..process.pid().clone()
    };
    let stale_pid = Pid {
        creation: a.creation() ^ 1,
        ..process.pid().clone()
    };
    let (long, large) = ("x".repeat(2_000), "m".repeat(5_000));
    let large = RegisterOptions::new().meta(&large).unwrap();
    let scope = names.scope(&"s".repeat(300));
    let plain = RegisterOptions::new;
    for (names, name, pid, options, expected) in [
        (
            &names,
            long.as_str(),
            process.pid(),
            plain(),
            "the limit is 1024",
        ),
        (&names, "name", process.pid(), large, "the limit is 4096"),
        (&scope, "name", process.pid(), plain(), "the limit is 255"),
        (
            &names.scope(""),
            "name",
            process.pid(),
            plain(),
            "the scope is empty",
        ),
        (&names, "name", &foreign, plain(), "not a local process"),
        (&names, "name", &dead, plain(), "has exited"),
        (&names, "name", &stale_pid, plain(), "has exited"),
        (
            &names.scope("global"),
            "name",
            process.pid(),
            plain(),
            "Node::global",
        ),
    ] {
        let refused = names.register_with(name, pid, options).await;
        let error = refused.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!((names.count(), scope.count()), (0, 0));
    let refused = groups.join("group", &foreign).await.unwrap_err();
    assert!(
        refused.to_string().contains("not a local process"),
        "{refused}"
    );
    let refused = names.await_name("nobody", Duration::ZERO).await;
    assert!(matches!(refused, Err(RegistryError::Timeout(_))));

    names.register("one", process.pid()).await.unwrap();
    groups.join("two", process.pid()).await.unwrap();
    let error = names.register("three", process.pid()).await.unwrap_err();
    assert!(error.to_string().contains("2 entries"), "{error}");
    assert_eq!(names.count(), 1);
    names.unregister("one").await.unwrap();
    names.register("three", process.pid()).await.unwrap();
    a.stop().await;
}

#[tokio::test]
async fn registrant_reads_own_writes_under_load() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let callers: Vec<_> = (0..16)
        .map(|caller| {
            let (node, cluster) = if caller % 2 == 0 {
                (a.clone(), on_a.clone())
            } else {
                (b.clone(), on_b.clone())
            };
            tokio::spawn(async move {
                let names = cluster.registry();
                let process = node.spawn_anonymous().unwrap();
                for n in 0..200 {
                    names.register((caller, n), process.pid()).await.unwrap();
                    let found = names.whereis((caller, n));
                    assert_eq!(found.as_ref(), Some(process.pid()));
                    names.unregister((caller, n)).await.unwrap();
                    assert_eq!(names.whereis((caller, n)), None);
                }
            })
        })
        .collect();
    for caller in callers {
        with_deadline("a caller", caller).await.unwrap();
    }
    stop([a, b]).await;
}

#[tokio::test]
async fn many_names_reach_current_and_late_members() {
    const NAMES: i32 = 10_000;
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.registry(), on_b.registry());
    let process = a.spawn_anonymous().unwrap();
    for name in 0..NAMES {
        local.register(name, process.pid()).await.unwrap();
    }
    await_registered(&remote, NAMES - 1, process.pid()).await;
    assert_eq!(remote.count(), NAMES as usize);
    let c = start("c", &[&a, &b]).await;
    let on_c = c.cluster(settings().join([A])).await.unwrap();
    let mut events = on_c.registry().subscribe();
    let complete = async {
        while on_c.registry().count() < NAMES as usize {
            events.recv().await.expect("a driver");
        }
    };
    with_deadline("all names on c", complete).await;
    drop(process);
    let names = on_c.registry();
    let mut events = names.subscribe();
    let removed = async {
        while names.count() > 0 {
            events.recv().await.expect("a driver");
        }
    };
    with_deadline("the end of all names on c", removed).await;
    stop([a, b, c]).await;
}

#[tokio::test]
async fn names_return_after_cluster_restart() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.registry(), on_b.registry());
    let (own, other) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    local.register("own", own.pid()).await.unwrap();
    remote.register("other", other.pid()).await.unwrap();
    await_registered(&local, "other", other.pid()).await;
    await_registered(&remote, "own", own.pid()).await;
    let mut events = local.subscribe();
    let waiting = {
        let local = local.clone();
        tokio::spawn(async move { local.await_name("nobody", DEADLINE).await })
    };
    a.send_exit(&a.whereis("tiebeam").unwrap(), Term::atom("kill"));
    let closed = async { while events.recv().await.is_some() {} };
    with_deadline("the end of the driver", closed).await;
    let waited = with_deadline("an answer", waiting).await.unwrap();
    assert!(matches!(waited, Err(RegistryError::Ended)), "{waited:?}");
    assert_eq!((local.count(), local.whereis("other")), (0, None));
    assert!(matches!(
        local.register("own", own.pid()).await,
        Err(RegistryError::Ended)
    ));

    let released = async {
        while a.whereis("tiebeam").is_some() {
            tokio::task::yield_now().await;
        }
    };
    with_deadline("the end of the process", released).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let local = on_a.registry();
    await_registered(&local, "other", other.pid()).await;
    await_registered(&local, "own", own.pid()).await;
    // The peer applies changes in order, so it then has the new server's entries only.
    local.register("later", own.pid()).await.unwrap();
    await_registered(&remote, "later", own.pid()).await;
    assert_eq!(remote.whereis("own").as_ref(), Some(own.pid()));
    drop(own);
    free(&remote, "own").await;
    stop([a, b]).await;
}

/// A plain node calls a member, like `GenServer.call({:tiebeam, node}, request)` on a BEAM.
#[tokio::test]
async fn plain_node_queries_and_registers_remotely() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let plain = start("plain", &[&a]).await;
    let call = async |request: &str| {
        let request = Term::parse(request).unwrap();
        let reply = plain.call_term(("tiebeam", A), request, DEADLINE).await;
        reply.unwrap().to_string()
    };
    let with = async |verb: &'static str, arguments: Vec<Term>| {
        let mut request = vec![Term::atom(verb)];
        request.extend(arguments);
        let request = Term::tuple(request);
        let reply = plain.call_term(("tiebeam", A), request, DEADLINE).await;
        reply.unwrap()
    };
    assert_eq!(call("{whereis, default, <<\"db\">>}").await, "nil");
    assert_eq!(call("{lookup, default, <<\"db\">>}").await, "nil");
    assert_eq!(call("names").await, "[]");
    assert_eq!(call("{groups, default}").await, "[]");
    assert_eq!(call("{members, default, g}").await, "[]");
    assert_eq!(call("{unregister, default, db}").await, "{error,unknown}");
    assert_eq!(call("{whereis, default}").await, "nil");
    assert_eq!(call("{what, default, x}").await, "{error,unknown_request}");
    assert_eq!(call("{whereis, default, 1.5}").await, "nil");
    let refused = call(&format!("{{whereis, default, \"{}\"}}", "x".repeat(1024))).await;
    assert!(refused.starts_with("{error,{invalid,"), "{refused}");
    let refused = call("{whereis, 7, x}").await;
    assert!(
        refused.contains("invalid scope: expected an atom"),
        "{refused}"
    );

    let db = plain.spawn_anonymous().unwrap();
    let scope = || Term::atom("default");
    let name = || Term::from("db");
    let pid = || Term::from(db.pid());
    let ok = with("register", vec![scope(), name(), pid(), Term::from(1)]).await;
    assert!(ok.is_atom("ok"), "{ok}");
    assert_eq!(with("whereis", vec![name()]).await, pid());
    assert_eq!(
        with("whereis", vec![Term::from("default"), name()]).await,
        pid()
    );
    let pair = Term::tuple([pid(), Term::from(1)]);
    assert_eq!(with("lookup", vec![scope(), name()]).await, pair);
    let row = Term::tuple([name(), pid(), Term::from(1)]);
    assert_eq!(with("names", vec![scope()]).await, Term::list([row]));
    let row = Term::tuple([scope(), name(), pid(), Term::from(1)]);
    assert_eq!(with("all_names", vec![]).await, Term::list([row]));
    assert!(
        with("join", vec![Term::atom("g"), pid()])
            .await
            .is_atom("ok")
    );
    assert_eq!(
        with("members", vec![Term::atom("g")]).await,
        Term::list([pid()])
    );
    // The name is visible cluster-wide, as registered on the member that was called.
    let remote = on_b.registry();
    await_registered(&remote, "db", db.pid()).await;
    assert_eq!(remote.lookup("db").unwrap().node.as_str(), A);

    // A node cannot remove the names of another node's processes.
    let own = a.spawn_anonymous().unwrap();
    let names = on_a.registry();
    names.register("own", own.pid()).await.unwrap();
    let refused = with("unregister", vec![scope(), Term::from("own")]).await;
    assert!(refused.to_string().contains("only that node"), "{refused}");
    assert_eq!(names.whereis("own").as_ref(), Some(own.pid()));
    let refused = with("leave", vec![Term::atom("g"), Term::from(own.pid())]).await;
    assert!(refused.to_string().contains("only that node"), "{refused}");
    let third = b.spawn_anonymous().unwrap();
    on_b.registry()
        .register("third", third.pid())
        .await
        .unwrap();
    await_registered(&names, "third", third.pid()).await;
    let conflict = with("unregister", vec![scope(), Term::from("third")]).await;
    assert!(conflict.to_string().contains("taken"), "{conflict}");
    let ok = with("register", vec![Term::from("mine"), pid()]).await;
    assert!(ok.is_atom("ok"), "{ok}");
    let ok = with("unregister", vec![Term::from("mine")]).await;
    assert!(ok.is_atom("ok"), "{ok}");

    let conflict = with("register", vec![name(), Term::from(own.pid())]).await;
    let expected = Term::tuple([Term::atom("taken"), pid()]);
    assert_eq!(conflict, Term::tuple([Term::atom("error"), expected]));
    let refused = with("register", vec![Term::from(1), Term::from(third.pid())]).await;
    assert!(
        refused.to_string().contains("not a local process"),
        "{refused}"
    );
    let global = with("register", vec![Term::atom("global"), name(), pid()]).await;
    assert!(global.to_string().contains("invalid"), "{global}");

    // The member that was called monitors the process.
    drop(db);
    free(&on_a.registry(), "db").await;
    free(&remote, "db").await;
    let other = plain.spawn_anonymous().unwrap();
    let ok = with("register", vec![name(), Term::from(other.pid())]).await;
    assert!(ok.is_atom("ok"), "{ok}");
    await_registered(&remote, "db", other.pid()).await;
    plain.stop().await;
    free(&remote, "db").await;
    stop([a, b]).await;
}

#[tokio::test]
async fn global_names_appear_as_scope() {
    let a = start("a", &[]).await;
    let cluster = a.cluster(settings()).await.unwrap();
    let names = cluster.registry().scope("global");
    let process = a.spawn_anonymous().unwrap();
    let waiting = {
        let names = names.clone();
        tokio::spawn(async move { names.await_name(Atom::of("counter"), DEADLINE).await })
    };
    a.global().register("counter", process.pid()).await.unwrap();
    assert_eq!(
        names.whereis(Atom::of("counter")).as_ref(),
        Some(process.pid())
    );
    assert_eq!(waiting.await.unwrap().unwrap().pid, *process.pid());
    assert_eq!(names.names(), [Name::from(Atom::of("counter"))]);
    assert_eq!((names.count(), cluster.registry().count()), (1, 0));
    let request = Term::parse("{whereis, global, counter}").unwrap();
    let reply = a.call_term("tiebeam", request, DEADLINE).await.unwrap();
    assert_eq!(reply, Term::from(process.pid()));
    a.stop().await;
}

/// A rolling upgrade: the gate opens once the last node announces the capability, and reacts to
/// departures and withdrawals.
#[tokio::test]
async fn capabilities_propagate_to_all_nodes() {
    let ([a, b], [on_a, on_b]) = pair().await;
    let (local, remote) = (on_a.capabilities().version("1.4.0"), on_b.capabilities());
    assert_eq!(local.of(A), None);
    let first = local.announce(["orders.v2", "other"]).await.unwrap();
    assert_eq!(local.nodes("orders.v2").len(), 1);
    assert!(!local.everywhere("orders.v2"));
    let missing = local.missing("orders.v2");
    assert_eq!(
        missing.iter().map(|node| node.as_str()).collect::<Vec<_>>(),
        [B]
    );

    let second = remote.announce(["orders.v2"]).await.unwrap();
    let mut events = on_a.groups().subscribe();
    let open = async {
        while !local.everywhere("orders.v2") {
            events.recv().await.expect("a driver");
        }
    };
    with_deadline("the gate", open).await;
    let announced = local.of(A).unwrap();
    assert_eq!(announced.version.as_deref(), Some("1.4.0"));
    assert_eq!(announced.tiebeam, env!("CARGO_PKG_VERSION"));
    assert_eq!(announced.capabilities.len(), 2);
    assert!(!local.everywhere("other"));

    // Announcements are independent of each other.
    let extra = local.announce(["more"]).await.unwrap();
    assert_eq!(local.of(A).unwrap().capabilities.len(), 3);
    drop(first);
    let closed = async {
        while local.everywhere("orders.v2") {
            events.recv().await.expect("a driver");
        }
    };
    with_deadline("the gate that closes", closed).await;
    assert!(local.of(A).unwrap().capabilities.contains("more"));
    drop((second, extra));
    stop([a, b]).await;
}

#[tokio::test]
async fn ids_values_and_node_names_need_no_conversion() {
    assert_eq!(
        [Name::from(7_u64), Name::from(7_usize)],
        [7.into(), 7.into()]
    );
    assert_eq!(Name::from(u64::MAX).to_term(), Term::from(u64::MAX));

    let ([a, b], [cluster, _]) = pair().await;
    let (groups, room) = (cluster.groups(), ("room", u64::MAX));
    let mut member = a.spawn_anonymous().unwrap();
    groups.join(room, member.pid()).await.unwrap();
    assert_eq!(groups.publish_value(room, &(1, vec![true])).unwrap(), 1);
    assert_eq!(message(&mut member).await.to_string(), "{1,[true]}");

    for node in [&a, &b] {
        let name = b.apply::<Atom>(node.name(), "erlang", "node", (), DEADLINE);
        assert_eq!(name.await.unwrap(), *node.name());
    }
    stop([a, b]).await;
}
