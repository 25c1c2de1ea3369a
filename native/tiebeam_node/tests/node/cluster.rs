//! Clusters of Rust nodes over real connections, with static addresses instead of epmd.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tiebeam_node::{
    ClusterConfig, ClusterError, ClusterEvent, ClusterEvents, ClusterHandle, CommandError, Config,
    Cookie, EpmdMode, Kind, MAX_METADATA_BYTES, Member, Node, Process, Signal, Status, Term,
    Timing,
};

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

fn millis(millis: u64) -> tiebeam_core::Duration {
    tiebeam_core::Duration::from_millis(millis)
}

/// The `fast` profile, with a shorter hello retry backoff.
fn settings() -> ClusterConfig {
    let timing = Timing {
        greet_first: millis(50),
        greet_max: millis(400),
        ..Timing::fast()
    };
    ClusterConfig::fast().timing(timing)
}

/// Starts a node with static addresses for `others`.
async fn start(name: &str, others: &[&Node]) -> Node {
    start_as(name, others, false).await
}

async fn start_as(name: &str, others: &[&Node], hidden: bool) -> Node {
    let mut config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .hidden(hidden)
        .epmd(EpmdMode::None, 0);
    for other in others {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, other.port()));
        config
            .addresses
            .insert(other.name().as_str().to_owned(), address);
    }
    Node::start(config).await.unwrap()
}

fn statuses(members: &[Member]) -> Vec<(&str, Status)> {
    members
        .iter()
        .map(|member| (member.node.as_str(), member.status))
        .collect()
}

async fn until(cluster: &ClusterHandle, expected: &[(&str, Status)]) -> Arc<[Member]> {
    let reached = cluster.wait_for(|members| statuses(members) == expected);
    match tokio::time::timeout(DEADLINE, reached).await {
        Ok(Some(members)) => members,
        Ok(None) => panic!(
            "the driver ended; it saw {:?}",
            statuses(&cluster.members())
        ),
        Err(_) => panic!(
            "expected {expected:?}, got {:?}",
            statuses(&cluster.members())
        ),
    }
}

/// Waits for the first event that `predicate` accepts.
async fn event<T>(
    events: &mut ClusterEvents,
    mut predicate: impl FnMut(&ClusterEvent) -> Option<T>,
) -> T {
    let mut others = Vec::new();
    let found = async {
        while let Some(event) = events.recv().await {
            match predicate(&event) {
                Some(found) => return Some(found),
                None => others.push(event),
            }
        }
        None
    };
    match tokio::time::timeout(DEADLINE, found).await {
        Ok(Some(found)) => found,
        Ok(None) => panic!("the driver ended after {others:?}"),
        Err(_) => panic!("only these came: {others:?}"),
    }
}

async fn stop<const N: usize>(nodes: [Node; N]) {
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn lone_node_forms_cluster() {
    let node = start("alone", &[]).await;
    let cluster = node.cluster(ClusterConfig::default()).await.unwrap();
    let members = cluster.members();
    assert_eq!(statuses(&members), [("alone@127.0.0.1", Status::Alive)]);
    assert_eq!(
        (members[0].kind, members[0].creation),
        (Kind::Rust, node.creation())
    );
    assert_eq!(
        cluster.member("alone@127.0.0.1").as_ref(),
        Some(&members[0])
    );
    assert_eq!(cluster.member("nobody@127.0.0.1"), None);
    node.stop().await;
}

#[tokio::test]
async fn nodes_join_through_seed_and_detect_crash() {
    use Status::{Alive, Dead};
    let (a_name, b_name, c_name) = ("a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1");
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let c = start("c", &[&a, &b]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings().join([a_name])).await.unwrap();
    let on_c = c.cluster(settings().join([a_name])).await.unwrap();
    for cluster in [&on_a, &on_b, &on_c] {
        until(
            cluster,
            &[(a_name, Alive), (b_name, Alive), (c_name, Alive)],
        )
        .await;
    }

    let mut events = on_a.subscribe();
    // No graceful leave: peers only see the connections close.
    c.stop().await;
    for cluster in [&on_a, &on_b] {
        until(cluster, &[(a_name, Alive), (b_name, Alive), (c_name, Dead)]).await;
    }
    let down = event(&mut events, |event| match event {
        ClusterEvent::Down(member) => Some(member.node.clone()),
        _ => None,
    });
    assert_eq!(down.await.as_str(), c_name);

    let restarted = start("c", &[&a, &b]).await;
    let on_c = restarted.cluster(settings().join([a_name])).await.unwrap();
    for cluster in [&on_a, &on_b, &on_c] {
        until(
            cluster,
            &[(a_name, Alive), (b_name, Alive), (c_name, Alive)],
        )
        .await;
    }
    let up = event(&mut events, |event| match event {
        ClusterEvent::Up(member) => Some(member.creation),
        _ => None,
    });
    assert_eq!(up.await, restarted.creation());
    stop([a, b, restarted]).await;
}

#[tokio::test]
async fn departed_node_can_rejoin() {
    use Status::{Alive, Left};
    let (a_name, b_name) = ("a@127.0.0.1", "b@127.0.0.1");
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings().join([a_name])).await.unwrap();
    until(&on_a, &[(a_name, Alive), (b_name, Alive)]).await;
    until(&on_b, &[(a_name, Alive), (b_name, Alive)]).await;

    on_b.leave().await;
    assert_eq!(statuses(&on_b.members()), [(b_name, Left)]);
    on_b.leave().await;
    until(&on_a, &[(a_name, Alive), (b_name, Left)]).await;

    // After leaving, the cluster process still replies until a successor takes its name.
    assert_eq!(on_b.broadcast("late").await, Err(CommandError::Left));
    assert!(!on_b.is_stopped());
    let before = on_b;
    let on_b = b.cluster(settings()).await.unwrap();
    let exited = tokio::time::timeout(DEADLINE, async {
        while !before.is_stopped() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    exited.await.unwrap();
    assert_eq!(statuses(&before.members()), [(b_name, Left)]);
    until(&on_a, &[(a_name, Alive), (b_name, Alive)]).await;
    until(&on_b, &[(a_name, Alive), (b_name, Alive)]).await;
    stop([a, b]).await;
}

#[tokio::test]
async fn foreign_cluster_is_rejected_mutually() {
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings().cluster_id("blue")).await.unwrap();
    let (mut at_a, mut at_b) = (on_a.subscribe(), on_b.subscribe());
    b.connect("a@127.0.0.1").await.unwrap();
    for (events, node, identity) in [
        (&mut at_a, "b@127.0.0.1", "blue"),
        (&mut at_b, "a@127.0.0.1", "default"),
    ] {
        let refused = event(events, |event| match event {
            ClusterEvent::Refused { node, cluster } => Some((node.clone(), cluster.clone())),
            _ => None,
        });
        let (refused, cluster) = refused.await;
        assert_eq!((refused.as_str(), cluster.as_str()), (node, identity));
    }
    assert_eq!((on_a.members().len(), on_b.members().len()), (1, 1));
    stop([a, b]).await;
}

#[tokio::test]
async fn members_request_works_despite_garbage() {
    let node = start("a", &[]).await;
    let cluster = node.cluster(settings()).await.unwrap();
    let mut caller = node.spawn_anonymous().unwrap();
    let garbage = [
        Term::atom("hello"),
        Term::tuple([
            Term::atom("$tiebeam"),
            Term::atom("x@y"),
            Term::binary(b"garbage"),
        ]),
        Term::tuple([
            Term::atom("$tiebeam"),
            Term::atom("nobody"),
            Term::binary(b""),
        ]),
        Term::tuple([Term::atom("$gen_cast"), Term::atom("stop")]),
    ];
    for message in garbage {
        caller.send("tiebeam", message).unwrap();
    }
    let Term::List(members) = call(&mut caller, "members").await else {
        panic!("not a list")
    };
    let me = members[0].as_map().unwrap();
    assert_eq!(members.len(), 1);
    assert!(
        me.get_atom("__struct__")
            .unwrap()
            .is_atom("Elixir.Tiebeam.Member")
    );
    assert!(me.get_atom("node").unwrap().is_atom("a@127.0.0.1"));
    assert!(me.get_atom("status").unwrap().is_atom("alive"));
    assert_eq!(me.get_atom("creation"), Some(&Term::from(node.creation())));

    assert!(me.get_atom("round_trip").unwrap().is_atom("nil"));
    assert_eq!(me.get_atom("metadata"), Some(&Term::binary(b"")));

    // A stall raises the multiplier, and the health must recover afterwards.
    let healthy = async {
        loop {
            let health = call(&mut caller, "health").await;
            if health.as_map().unwrap().get_atom("multiplier") == Some(&Term::from(1)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, healthy).await.unwrap();
    let metrics = call(&mut caller, "metrics").await;
    let ignored = metrics.as_map().unwrap().get_atom("ignored").unwrap();
    // The malformed message that claims to be from `x@y`.
    assert_eq!(ignored, &Term::from(1));
    let reported = async {
        // The handle's metrics may be updated just after the reply.
        while cluster.metrics().ignored != 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, reported).await.unwrap();

    let unknown = Term::tuple([Term::atom("error"), Term::atom("unknown_request")]);
    assert_eq!(call(&mut caller, "of_a_later_release").await, unknown);
    assert_eq!(
        statuses(&cluster.members()),
        [("a@127.0.0.1", Status::Alive)]
    );
    node.stop().await;
}

/// `GenServer.call(:tiebeam, request)`.
async fn call(caller: &mut Process, request: &'static str) -> Term {
    let from = Term::tuple([Term::from(caller.pid()), Term::atom("tag")]);
    caller
        .send(
            "tiebeam",
            Term::tuple([Term::atom("$gen_call"), from, Term::atom(request)]),
        )
        .unwrap();
    match tokio::time::timeout(DEADLINE, caller.recv()).await.unwrap() {
        Some(Signal::Message(Term::Tuple(reply))) => reply[1].clone(),
        other => panic!("expected a reply, got {other:?}"),
    }
}

#[tokio::test]
async fn invalid_settings_fail_without_leaks() {
    let node = start("a", &[]).await;
    let join = node.cluster(settings().join(["seed"])).await.unwrap_err();
    assert_eq!(
        join.to_string(),
        "node name \"seed\" is not of the form name@host"
    );
    let port = node.cluster(settings().join(["b@h:4369"])).await;
    assert!(port.unwrap_err().to_string().contains("without a port"));
    let long = node.cluster(settings().cluster_id("x".repeat(256))).await;
    assert_eq!(
        long.unwrap_err().to_string(),
        "the cluster ID must have 1 to 255 bytes, got 256"
    );
    assert_eq!(node.whereis("tiebeam"), None);

    let first = node.cluster(settings()).await.unwrap();
    let conflict = node.cluster(settings()).await.unwrap_err();
    assert!(
        conflict
            .to_string()
            .contains("the name tiebeam is already registered"),
        "{conflict}"
    );
    let second = node.cluster(settings().process("another")).await.unwrap();
    assert_eq!((first.members().len(), second.members().len()), (1, 1));
    node.stop().await;
}

#[tokio::test]
async fn node_stop_closes_subscription() {
    let node = start("a", &[]).await;
    let cluster = node.cluster(settings()).await.unwrap();
    let mut events = cluster.subscribe();
    node.stop().await;
    assert_eq!(
        tokio::time::timeout(DEADLINE, events.recv()).await.unwrap(),
        None
    );
    assert_eq!(cluster.subscribe().recv().await, None);
    cluster.leave().await;
}

#[tokio::test]
async fn metadata_and_broadcasts_propagate() {
    let (a_name, b_name) = ("a@127.0.0.1", "b@127.0.0.1");
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let on_a = a.cluster(settings().metadata("zone 1")).await.unwrap();
    let on_b = b.cluster(settings().join([a_name])).await.unwrap();
    let both = [(a_name, Status::Alive), (b_name, Status::Alive)];
    let members = until(&on_b, &both).await;
    assert_eq!(&*members[0].metadata, b"zone 1");
    until(&on_a, &both).await;

    let mut at_b = on_b.subscribe();
    on_a.set_metadata("zone 2").await.unwrap();
    assert_eq!(&*on_a.member(a_name).unwrap().metadata, b"zone 2");
    let metadata = event(&mut at_b, |event| match event {
        ClusterEvent::Updated(member) => Some(member.metadata.clone()),
        ClusterEvent::Down(_) => panic!("{event:?}"),
        // The member's first event may arrive after the table lists it.
        _ => None,
    });
    assert_eq!(&*metadata.await, b"zone 2");
    on_a.broadcast("hello").await.unwrap();
    let reported = event(&mut at_b, |event| match event {
        ClusterEvent::Broadcast { from, bytes } => Some((from.clone(), bytes.clone())),
        _ => None,
    });
    let (from, bytes) = reported.await;
    assert_eq!((from.as_str(), &*bytes), (a_name, &b"hello"[..]));

    let too_long = on_a.set_metadata(vec![0; MAX_METADATA_BYTES + 1]).await;
    assert_eq!(
        too_long.unwrap_err(),
        CommandError::TooLong {
            bytes: MAX_METADATA_BYTES + 1,
            limit: MAX_METADATA_BYTES
        }
    );
    // The nodes have probed each other by now, or will in the next period.
    let measured = on_a.wait_for(|members| members[1].round_trip.is_some());
    tokio::time::timeout(DEADLINE, measured).await.unwrap();
    assert!(on_a.metrics().probes > 0);
    let healthy = async {
        while on_a.health().multiplier != 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, healthy).await.unwrap();

    on_a.leave().await;
    assert_eq!(on_a.broadcast("late").await, Err(CommandError::Left));
    stop([a, b]).await;
    assert_eq!(on_a.broadcast("late").await, Err(CommandError::Ended));
}

/// Receives a subscriber's next member event, skipping other messages.
async fn next_member_event(process: &mut Process) -> (String, String, String) {
    loop {
        match tokio::time::timeout(DEADLINE, process.recv()).await {
            Ok(Some(Signal::Message(message))) => {
                let [tag, cluster, event] = message.as_tuple().unwrap() else {
                    panic!("{message}")
                };
                assert!(tag.is_atom("tiebeam"), "{message}");
                let [member, change, subject] = event.as_tuple().unwrap() else {
                    continue;
                };
                if member.is_atom("member") {
                    let cluster = cluster.as_binary().unwrap().as_slice();
                    let node = subject.as_map().unwrap().get_atom("node").unwrap();
                    return (
                        String::from_utf8(cluster.to_vec()).unwrap(),
                        change.as_atom().unwrap().to_string(),
                        node.as_atom().unwrap().to_string(),
                    );
                }
            }
            other => panic!("expected an event, got {other:?}"),
        }
    }
}

#[tokio::test]
async fn remote_process_can_subscribe() {
    let (a_name, b_name) = ("a@127.0.0.1", "b@127.0.0.1");
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let tool = start("tool", &[&a]).await;
    let _on_a = a.cluster(settings().cluster_id("blue")).await.unwrap();
    let member = ("tiebeam", a_name);
    let request = |name, pid: &tiebeam_node::Pid| Term::tuple([Term::atom(name), Term::from(pid)]);
    let mut watcher = tool.spawn_anonymous().unwrap();
    let mut local = a.spawn_anonymous().unwrap();
    for pid in [watcher.pid(), watcher.pid(), local.pid()] {
        let reply = tool.call_term(member, request("subscribe", pid), DEADLINE);
        assert!(reply.await.unwrap().is_atom("ok"));
    }
    // Subscribing a pid on an unconnected node must not make the member dial it.
    let outsider = b.spawn_anonymous().unwrap();
    let refused = tool.call_term(member, request("subscribe", outsider.pid()), DEADLINE);
    let refusal = Term::tuple([Term::atom("error"), Term::atom("noconnection")]);
    assert_eq!(refused.await.unwrap(), refusal);

    let on_b = b
        .cluster(settings().cluster_id("blue").join([a_name]))
        .await
        .unwrap();
    let event_for_b = |change: &str| ("blue".to_owned(), change.to_owned(), b_name.to_owned());
    for subscriber in [&mut watcher, &mut local] {
        loop {
            let reported = next_member_event(subscriber).await;
            // The tool's node is also reported, as a plain node.
            if reported.2 == b_name {
                assert_eq!(reported, event_for_b("up"));
                break;
            }
        }
    }
    let reply = tool.call_term(member, request("unsubscribe", watcher.pid()), DEADLINE);
    assert!(reply.await.unwrap().is_atom("ok"));
    on_b.leave().await;
    loop {
        if next_member_event(&mut local).await == event_for_b("left") {
            break;
        }
    }
    // A connection preserves order, so any event would have arrived before this reply.
    tool.ping(a_name, DEADLINE).await.unwrap();
    while let Some(signal) = watcher.try_recv() {
        assert!(!format!("{signal:?}").contains("left"), "{signal:?}");
    }
    stop([a, b, tool]).await;
}

#[tokio::test]
async fn plain_node_liveness_follows_net_kernel() {
    let (a_name, b_name, plain) = ("a@127.0.0.1", "b@127.0.0.1", "plain@127.0.0.1");
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let c = start("plain", &[&a, &b]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings().join([a_name])).await.unwrap();
    c.connect(a_name).await.unwrap();
    c.connect(b_name).await.unwrap();
    let all = [a_name, b_name, plain].map(|name| (name, Status::Alive));
    for cluster in [&on_a, &on_b] {
        let members = until(cluster, &all).await;
        assert_eq!(members[2].kind, Kind::Plain);
    }
    let mut events = on_a.subscribe();
    let kernel = c.whereis("net_kernel").unwrap();
    c.send_exit(&kernel, Term::atom("kill"));
    // Its connection still carries ticks, so it may be contested instead of dead. Either way, an
    // event is required.
    event(&mut events, |event| match event {
        ClusterEvent::Down(member) | ClusterEvent::Contested { member, .. } => {
            (member.node.as_str() == plain).then_some(())
        }
        _ => None,
    })
    .await;
    stop([a, b, c]).await;
}

/// A hidden node may be a tool, so it must send the first hello, whichever side dialled.
#[tokio::test]
async fn hidden_nodes_join_in_either_direction() {
    let names = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let a = start("a", &[]).await;
    let b = start_as("b", &[&a], true).await;
    let c = start_as("c", &[&b], true).await;
    let mut clusters = Vec::new();
    for node in [&a, &b, &c] {
        clusters.push(node.cluster(settings()).await.unwrap());
    }
    b.connect(names[0]).await.unwrap();
    until(
        &clusters[0],
        &[names[0], names[1]].map(|name| (name, Status::Alive)),
    )
    .await;
    // Between two hidden nodes, the dialling one sends the hello.
    c.connect(names[1]).await.unwrap();
    let members = until(&clusters[1], &names.map(|name| (name, Status::Alive))).await;
    assert!(members.iter().all(|member| member.kind == Kind::Rust));
    stop([c, b]).await;

    let d = start_as("d", &[], true).await;
    let e = start("e", &[&d]).await;
    let (on_d, on_e) = (d.cluster(settings()).await, e.cluster(settings()).await);
    e.connect("d@127.0.0.1").await.unwrap();
    let both = ["d@127.0.0.1", "e@127.0.0.1"].map(|name| (name, Status::Alive));
    until(&on_d.unwrap(), &both).await;
    until(&on_e.unwrap(), &both).await;
    stop([a, d, e]).await;
}

/// A remote process that links to `tiebeam` and exits must not take the node out of the cluster.
#[tokio::test]
async fn peers_cannot_kill_system_processes() {
    let (a_name, b_name) = ("a@127.0.0.1", "b@127.0.0.1");
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings().join([a_name])).await.unwrap();
    let both = [a_name, b_name].map(|name| (name, Status::Alive));
    until(&on_a, &both).await;
    until(&on_b, &both).await;
    let mut own = Vec::new();
    for name in [
        "tiebeam",
        "rex",
        "net_kernel",
        "user",
        "logger",
        "global_name_server",
    ] {
        let process = a.whereis(name).unwrap();
        let outsider = b.spawn_anonymous().unwrap();
        outsider.link(&process);
        for reason in ["kill", "shutdown", "normal"] {
            outsider.send_exit(&process, Term::atom(reason));
        }
        outsider.exit(Term::atom("crash"));
        own.push((name, process));
    }
    // The ping uses the same connection, so all earlier signals have arrived.
    b.ping(a_name, DEADLINE).await.unwrap();
    for (name, process) in own {
        assert_eq!(a.whereis(name), Some(process), "{name}");
    }
    assert!(!on_a.is_stopped());
    on_a.set_metadata("still here").await.unwrap();
    let reported = on_b.wait_for(|members| &*members[0].metadata == b"still here");
    tokio::time::timeout(DEADLINE, reported).await.unwrap();
    stop([a, b]).await;
}

/// A peer with the cookie can put any name in a message, so the connection identifies the sender.
#[tokio::test]
async fn messages_are_attributed_to_their_connection() {
    let a_name = "a@127.0.0.1";
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    b.connect(a_name).await.unwrap();
    let process_a = a.spawn_anonymous().unwrap();
    on_a.registry()
        .register("job", process_a.pid())
        .await
        .unwrap();

    // A call that impersonates a process on a, to unregister its name.
    let mut outsider = b.spawn_anonymous().unwrap();
    let alias = Term::from(&outsider.alias());
    let tag = Term::cons(vec![Term::atom("alias")], alias);
    let from = Term::tuple([Term::from(process_a.pid()), tag]);
    let scope = Term::atom("default");
    let request = Term::tuple([Term::atom("unregister"), scope, Term::binary("job")]);
    let call = Term::tuple([Term::atom("$gen_call"), from, request]);
    outsider.send(("tiebeam", a_name), call.clone()).unwrap();
    let reply = tokio::time::timeout(DEADLINE, outsider.recv()).await;
    let Ok(Some(Signal::Message(reply))) = reply else {
        panic!("{reply:?}");
    };
    assert!(reply.to_string().contains("{error,"), "{reply}");
    assert_eq!(
        on_a.registry().whereis("job").as_ref(),
        Some(process_a.pid())
    );

    // Relaying through `rex` must not make it look local either.
    let forwarded = Term::tuple([Term::atom("sbcast"), Term::atom("tiebeam"), call]);
    let request = Term::tuple([Term::from(outsider.pid()), forwarded]);
    outsider.send(("rex", a_name), request).unwrap();
    let reply = tokio::time::timeout(DEADLINE, outsider.recv()).await;
    let Ok(Some(Signal::Message(reply))) = reply else {
        panic!("{reply:?}");
    };
    assert!(reply.to_string().contains("nonexisting_name"), "{reply}");
    stop([a, b]).await;
}

#[tokio::test]
async fn driver_exit_is_detected_while_connected() {
    let names = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let c = start("c", &[&a, &b]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings().join([names[0]])).await.unwrap();
    let on_c = c.cluster(settings().join([names[0]])).await.unwrap();
    let all = names.map(|name| (name, Status::Alive));
    for cluster in [&on_a, &on_b, &on_c] {
        until(cluster, &all).await;
    }
    // A member declares an unresponsive node dead if it has no connection to it, so connect b.
    c.connect(names[1]).await.unwrap();
    let mut events = on_a.subscribe();
    let driver = c.whereis("tiebeam").unwrap();
    c.send_exit(&driver, Term::atom("kill"));
    let left = event(&mut events, |event| match event {
        ClusterEvent::Left(member) => Some(member.node.clone()),
        ClusterEvent::Down(_) => panic!("{event:?}"),
        _ => None,
    });
    assert_eq!(left.await.as_str(), names[2]);
    until(&on_b, &[all[0], all[1], (names[2], Status::Left)]).await;
    // The node is alive, so it stays connected. Disconnecting would break its links, and `global`
    // on BEAM nodes would split the mesh.
    assert_eq!(c.nodes(), [names[0], names[1]]);

    // After a restart, it rejoins as a new instance of the same member.
    let on_c = loop {
        match c.cluster(settings().join([names[0]])).await {
            Ok(cluster) => break cluster,
            Err(ClusterError::Process(_)) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    };
    for cluster in [&on_a, &on_b, &on_c] {
        until(cluster, &all).await;
    }
    stop([a, b, c]).await;
}

/// Bytes that each process sends in the busy connection test, and the message sizes. The number of
/// small messages is capped.
const TRANSFER: usize = 512 << 20;
const CHUNK_SIZES: [usize; 3] = [100, 64 << 10, 32 << 20];

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "full tier"]
async fn alone_bulk_transfer_causes_no_false_deaths() {
    let names = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let c = start("c", &[&a, &b]).await;
    let on_a = a.cluster(settings()).await.unwrap();
    let on_b = b.cluster(settings().join([names[0]])).await.unwrap();
    let on_c = c.cluster(settings().join([names[0]])).await.unwrap();
    let all = names.map(|name| (name, Status::Alive));
    for cluster in [&on_a, &on_b, &on_c] {
        until(cluster, &all).await;
    }
    let mut transfers = Vec::new();
    for chunk_size in CHUNK_SIZES {
        let sender = a.spawn_anonymous().unwrap();
        let mut receiver = b.spawn_anonymous().unwrap();
        let to = receiver.pid().clone();
        let count = (TRANSFER / chunk_size).min(500_000);
        let bytes = Term::from(tiebeam_node::Binary::from(vec![7; chunk_size]));
        tokio::spawn(async move {
            for _ in 0..count {
                sender.send_paced(&to, bytes.clone()).await.unwrap();
            }
        });
        transfers.push(tokio::spawn(async move {
            for _ in 0..count {
                assert!(matches!(receiver.recv().await, Some(Signal::Message(_))));
            }
        }));
    }
    for transfer in transfers {
        tokio::time::timeout(6 * DEADLINE, transfer)
            .await
            .unwrap()
            .unwrap();
    }
    for cluster in [&on_a, &on_b, &on_c] {
        let metrics = cluster.metrics();
        assert_eq!((metrics.deaths, metrics.contested), (0, 0), "{metrics:?}");
    }
    stop([a, b, c]).await;
}
