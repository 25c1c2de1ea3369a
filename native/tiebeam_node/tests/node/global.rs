//! `global` between Rust nodes on loopback: names, locks and name server crashes. Nodes use static
//! addresses instead of epmd.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tiebeam_node::{
    Args, Atom, Config, Cookie, EpmdMode, Exception, GlobalError, GlobalName, Node, Process,
    Resolver, Signal, Term,
};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

/// Starts a node and connects it to `others`.
async fn start(name: &str, others: &[&Node]) -> Node {
    start_with(name, others, |config| config).await
}

async fn start_with(name: &str, others: &[&Node], change: impl FnOnce(Config) -> Config) -> Node {
    let config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    let mut config = change(config);
    for other in others {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, other.port()));
        config
            .addresses
            .insert(other.name().as_str().to_owned(), address);
    }
    Node::start(config).await.unwrap()
}

/// Polls until `test` returns true.
async fn until(description: &str, mut test: impl FnMut() -> bool) {
    tiebeam_node::testing::eventually(description, async || test()).await;
}

/// Starts three connected nodes. Each dials those started before it.
async fn three() -> [Node; 3] {
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    let c = start("c", &[&a, &b]).await;
    b.connect("a@127.0.0.1").await.unwrap();
    c.connect("a@127.0.0.1").await.unwrap();
    let nodes = [a, b, c];
    until("a full mesh", || {
        nodes.iter().all(|node| node.nodes().len() == 2)
    })
    .await;
    for node in &nodes {
        let synced = timeout(DEADLINE, node.global().sync()).await;
        synced.expect("in time").unwrap();
    }
    nodes
}

async fn stop(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.stop().await;
    }
}

async fn next(process: &mut Process) -> Signal {
    let signal = timeout(DEADLINE, process.recv()).await;
    signal.expect("a signal in time").expect("a living process")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_is_unique_across_nodes() {
    let [a, b, c] = three().await;
    let mut process = a.spawn_anonymous().unwrap();
    a.global().register("counter", process.pid()).await.unwrap();
    for node in [&a, &b, &c] {
        assert_eq!(
            node.global().whereis("counter").as_ref(),
            Some(process.pid())
        );
        // A `&str` name is an atom, distinct from the Elixir string.
        assert_eq!(node.global().whereis(Term::from("counter")), None);
    }
    let other = c.spawn_anonymous().unwrap();
    let conflict = c.global().register("counter", other.pid()).await;
    assert!(matches!(conflict, Err(GlobalError::NameTaken { pid, .. }) if pid == *process.pid()));
    let second_name = b.global().register("second", process.pid()).await;
    assert!(matches!(second_name, Err(GlobalError::ProcessNamed(name)) if name.is_atom("counter")));

    assert_eq!(c.global().send("counter", 5).unwrap(), *process.pid());
    assert!(matches!(
        next(&mut process).await,
        Signal::Message(Term::Integer(5))
    ));
    let missing = c.global().send("nobody", 5);
    assert!(matches!(missing, Err(GlobalError::NotRegistered(name)) if name.is_atom("nobody")));

    let any = GlobalName(Term::tuple([Term::from(1), Term::from("x")]));
    c.global().register(any.clone(), other.pid()).await.unwrap();
    let mut names = b.global().registered_names();
    names.sort_by_key(Term::to_string);
    assert_eq!(names, [Term::atom("counter"), any.0.clone()]);

    b.global()
        .re_register("counter", other.pid())
        .await
        .unwrap();
    assert_eq!(a.global().whereis("counter").as_ref(), Some(other.pid()));
    b.global().unregister("counter").await.unwrap();
    b.global().unregister("counter").await.unwrap();
    assert_eq!(a.global().whereis("counter"), None);

    drop(other);
    until("the name goes with its process", || {
        [&a, &b, &c]
            .iter()
            .all(|node| node.global().registered_names().is_empty())
    })
    .await;
    stop([a, b, c]).await;
}

/// A worker exits, and its successor immediately registers the same name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn process_exit_frees_name() {
    let node = start("a", &[]).await;
    for _ in 0..100 {
        let worker = node.spawn_anonymous().unwrap();
        let registered = node.global().register("worker", worker.pid()).await;
        registered.unwrap();
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodedown_frees_names() {
    let [a, b, c] = three().await;
    let process = c.spawn_anonymous().unwrap();
    a.global().register("of_c", process.pid()).await.unwrap();
    c.stop().await;
    until("the name goes", || {
        a.global().whereis("of_c").is_none() && b.global().whereis("of_c").is_none()
    })
    .await;
    assert_eq!(a.nodes(), [b.name().clone()], "the others stay together");
    let exited = c.global().register("late", process.pid()).await;
    assert!(matches!(exited, Err(GlobalError::Ended)), "{exited:?}");
    stop([a, b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn custom_resolver_decides_conflict() {
    let a = start("a", &[]).await;
    let b = start("b", &[&a]).await;
    for node in [&a, &b] {
        // Keep the process on the node with the greater name.
        node.export_process("app", "resolve", 3, |process, Args(args)| async move {
            let [name, Term::Pid(one), Term::Pid(two)] = args.as_slice() else {
                return Err(Exception::error(Term::atom("badarg")));
            };
            let (winner, loser) = if one.node > two.node {
                (one, two)
            } else {
                (two, one)
            };
            process.send(loser, name.clone()).unwrap();
            Ok(Term::from(winner))
        });
    }
    let resolver = || Resolver::Function {
        module: Atom::of("app"),
        function: Atom::of("resolve"),
    };
    let mut on_a = a.spawn_anonymous().unwrap();
    let on_b = b.spawn_anonymous().unwrap();
    a.global()
        .register_with("name", on_a.pid(), resolver())
        .await
        .unwrap();
    b.global()
        .register_with("name", on_b.pid(), resolver())
        .await
        .unwrap();
    let killed = a.spawn_anonymous().unwrap();
    let survivor = b.spawn_anonymous().unwrap();
    a.global().register("other", killed.pid()).await.unwrap();
    b.global()
        .re_register_with("other", survivor.pid(), Resolver::NotifyAll)
        .await
        .unwrap();

    b.connect("a@127.0.0.1").await.unwrap();
    a.global().sync().await.unwrap();
    b.global().sync().await.unwrap();
    assert!(matches!(next(&mut on_a).await, Signal::Message(name) if name.is_atom("name")));
    // Node a may have seen the connection only after its `sync`. It resolves conflicts with its own
    // entry's resolver, which kills the greater pid for "other".
    until("both nodes know the decisions", || {
        [&a, &b].iter().all(|node| {
            node.global().whereis("name").as_ref() == Some(on_b.pid())
                && node.global().whereis("other").as_ref() == Some(killed.pid())
        })
    })
    .await;
    assert!(!b.is_process_alive(survivor.pid()));
    stop([a, b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_excludes_until_released_or_dropped() {
    let [a, b, c] = three().await;
    let lock = a
        .global()
        .set_lock("resource", Some(0))
        .await
        .unwrap()
        .expect("it is free");
    assert_eq!(lock.resource(), &Term::atom("resource"));
    for node in [&a, &b, &c] {
        assert!(
            node.global()
                .set_lock("resource", Some(0))
                .await
                .unwrap()
                .is_none()
        );
        let other_lock = node.global().set_lock("another", Some(0)).await.unwrap();
        other_lock.expect("it is free").del_lock().await.unwrap();
    }
    lock.del_lock().await.unwrap();
    let lock = b
        .global()
        .set_lock("resource", Some(0))
        .await
        .unwrap()
        .expect("it is free");
    drop(lock);
    let lock = timeout(DEADLINE, c.global().set_lock("resource", None)).await;
    lock.expect("in time")
        .unwrap()
        .expect("tried until it was free")
        .del_lock()
        .await
        .unwrap();

    // Ten tasks on three nodes, one at a time.
    let holders = Arc::new(AtomicU32::new(0));
    let mut tasks = Vec::new();
    for at in 0..10 {
        let (node, holders) = ([&a, &b, &c][at % 3].clone(), Arc::clone(&holders));
        tasks.push(tokio::spawn(async move {
            let body = || async {
                let count = holders.fetch_add(1, Ordering::SeqCst);
                sleep(Duration::from_millis(2)).await;
                holders.fetch_sub(1, Ordering::SeqCst);
                count
            };
            node.global().trans("resource", None, body).await.unwrap()
        }));
    }
    for task in tasks {
        let count = timeout(6 * DEADLINE, task).await.expect("in time").unwrap();
        assert_eq!(count, Some(0));
    }
    stop([a, b, c]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_server_releases_peers_and_restarts() {
    let [a, b, c] = three().await;
    let process = a.spawn_anonymous().unwrap();
    a.global().register("of_a", process.pid()).await.unwrap();
    let before = a.whereis("global_name_server").unwrap();
    a.send_exit(&before, Term::atom("kill"));
    until("a new name server", || {
        a.whereis("global_name_server")
            .is_some_and(|now| now != before)
    })
    .await;
    until("its peers have let it go", || {
        b.global().whereis("of_a").is_none()
    })
    .await;
    // The other nodes continue without it.
    let other = b.spawn_anonymous().unwrap();
    let registered = timeout(DEADLINE, b.global().register("of_b", other.pid())).await;
    registered.expect("in time").unwrap();
    assert_eq!(c.global().whereis("of_b").as_ref(), Some(other.pid()));
    // It can then reconnect.
    timeout(DEADLINE, async {
        while b.connect("a@127.0.0.1").await.is_err() || c.connect("a@127.0.0.1").await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .expect("in time");
    until("one table again", || a.global().whereis("of_b").is_some()).await;
    a.global().register("of_a", process.pid()).await.unwrap();
    assert_eq!(c.global().whereis("of_a").as_ref(), Some(process.pid()));
    stop([a, b, c]).await;
}

/// Forwards the next connection to `node`.
async fn relay(listener: &TcpListener, node: &Node) {
    let (mut near, _) = listener.accept().await.unwrap();
    let address = (Ipv4Addr::LOCALHOST, node.port());
    let mut far = TcpStream::connect(address).await.unwrap();
    tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_node_rejoins() {
    let a = start("a", &[]).await;
    // Node b stays isolated until the test relays its dial.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let relayed = |config: Config| config.rejoin(true).address("a@127.0.0.1", address);
    let b = start_with("b", &[], relayed).await;
    let (connected, ()) = tokio::join!(b.connect("a@127.0.0.1"), relay(&listener, &a));
    connected.unwrap();
    b.global().sync().await.unwrap();
    let process = a.spawn_anonymous().unwrap();
    a.global().register("of_a", process.pid()).await.unwrap();
    let has_name = || b.global().whereis("of_a").is_some();
    until("the name arrives", has_name).await;
    assert!(a.disconnect("b@127.0.0.1"));
    until("the name is gone", || !has_name()).await;
    tokio::select! {
        () = until("the name is back", has_name) => {}
        () = async { loop { relay(&listener, &a).await } } => {}
    }
    stop([a, b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disabled_connect_all_keeps_names_local() {
    let a = start_with("a", &[], |config| config.connect_all(false)).await;
    let b = start("b", &[&a]).await;
    let hidden = start_with("c", &[&a, &b], |config| config.hidden(true)).await;
    b.connect("a@127.0.0.1").await.unwrap();
    hidden.connect("b@127.0.0.1").await.unwrap();
    let process = b.spawn_anonymous().unwrap();
    b.global().register("of_b", process.pid()).await.unwrap();
    // An ordinary node that connects after those two completes its exchange.
    let later = start("d", &[&b]).await;
    later.connect("b@127.0.0.1").await.unwrap();
    until("the name", || later.global().whereis("of_b").is_some()).await;
    assert_eq!(b.global().whereis("of_b").as_ref(), Some(process.pid()));
    assert_eq!(a.global().whereis("of_b"), None);
    assert_eq!(hidden.global().whereis("of_b"), None);
    stop([a, b, hidden, later]).await;
}
