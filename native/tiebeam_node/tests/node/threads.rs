//! An application may block its own threads, and those that run its processes.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::available_parallelism;
use std::time::Duration;

use tiebeam_node::{
    Answer, CallError, Config, Cookie, EpmdMode, Flow, GenServer, Node, NodeEvent, Process,
    ReplyTo, Signal, SpawnError, Term,
};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::ports::free_port;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Configures a node with a static port for itself and each peer.
fn config(name: &str, ports: &[(&str, u16)]) -> Config {
    let address = |port| (Ipv4Addr::LOCALHOST, port).into();
    let own = ports.iter().find(|(other, _)| *other == name).unwrap().1;
    let config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .port(own)
        .epmd(EpmdMode::None, 0);
    ports.iter().fold(config, |config, (name, port)| {
        config.address(format!("{name}@127.0.0.1"), address(*port))
    })
}

fn ports(names: [&str; 2]) -> [(&str, u16); 2] {
    names.map(|name| (name, free_port()))
}

/// Blocks its thread until released, then replies.
struct Blocks(Option<Arc<Mutex<mpsc::Receiver<()>>>>);

impl GenServer for Blocks {
    type Call = i64;
    type Cast = ();
    type Reply = i64;

    async fn handle_call(&mut self, number: i64, _: &ReplyTo, _: &Process) -> Answer<i64> {
        if let Some(until) = &self.0 {
            let _ = until.lock().unwrap().recv();
        }
        Answer::Reply(number)
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        Flow::Continue
    }
}

#[tokio::test]
async fn blocking_handlers_delay_only_themselves() {
    let ports = ports(["a", "b"]);
    let a = Node::start(config("a", &ports)).await.unwrap();
    let b = Node::start(config("b", &ports)).await.unwrap();
    let (release, released) = mpsc::channel::<()>();
    let released = Arc::new(Mutex::new(released));
    let count = 2 * available_parallelism().map_or(1, usize::from) as i64 + 1;
    let mut blocked = Vec::new();
    for number in 0..count {
        let server = Blocks(Some(Arc::clone(&released)));
        let pid = b.start_anonymous_server(server).await.unwrap();
        let a = a.clone();
        blocked.push(tokio::spawn(async move {
            // The timeout starts below, when the server is released.
            a.call::<_, i64>(pid, &number, Duration::MAX).await
        }));
    }
    b.start_server("other", Blocks(None)).await.unwrap();
    for number in 0..100 {
        let reply: i64 = a
            .call(("other", "b@127.0.0.1"), &number, TIMEOUT)
            .await
            .unwrap();
        assert_eq!(reply, number);
        a.ping("b@127.0.0.1", TIMEOUT).await.unwrap();
    }
    assert!(blocked.iter().all(|call| !call.is_finished()));
    drop(release);
    for (number, call) in blocked.into_iter().enumerate() {
        let reply = timeout(TIMEOUT, call).await.expect("an answer in time");
        assert_eq!(reply.unwrap().unwrap(), number as i64);
    }
    b.stop().await;
    a.stop().await;
}

/// Registering a global name locks all nodes, so one unresponsive node would block the cluster.
#[tokio::test]
async fn global_works_with_all_threads_blocked() {
    let ports = ports(["a", "b"]);
    let a = Node::start(config("a", &ports)).await.unwrap();
    let b = Node::start(config("b", &ports)).await.unwrap();
    a.connect("b@127.0.0.1").await.unwrap();
    let (release, released) = mpsc::channel::<()>();
    let released = Arc::new(Mutex::new(released));
    let (blocks, mut blocked) = tokio::sync::mpsc::unbounded_channel();
    // The maximum number of blocked threads. A few extra processes wait for a thread.
    let threads = 512 + available_parallelism().map_or(1, usize::from);
    for _ in 0..threads + 8 {
        let (released, blocks) = (Arc::clone(&released), blocks.clone());
        let process = b.spawn_anonymous().unwrap();
        b.run(process, |_| async move {
            let _ = blocks.send(());
            let _ = released.lock().unwrap().recv();
            Ok(())
        });
    }
    for _ in 0..threads {
        let blocked = timeout(TIMEOUT, blocked.recv()).await;
        blocked.expect("a thread for each process");
    }
    let process = a.spawn_anonymous().unwrap();
    let registered = timeout(TIMEOUT, a.global().register("name", process.pid())).await;
    registered.expect("an answer of both nodes").unwrap();
    drop(release);
    b.stop().await;
    a.stop().await;
}

/// Calls a driver that has its own runtime.
struct Driven(
    Runtime,
    #[expect(dead_code, reason = "it is dropped after the driver")] Arc<()>,
);

impl GenServer for Driven {
    type Call = i64;
    type Cast = ();
    type Reply = i64;

    async fn handle_call(&mut self, number: i64, _: &ReplyTo, _: &Process) -> Answer<i64> {
        let driver = || {
            self.0
                .block_on(async { tokio::spawn(async move { number }).await })
        };
        let reply = tokio::task::block_in_place(driver).unwrap();
        Answer::ReplyAndStop(reply, Term::atom("normal"))
    }
}

#[test]
fn process_may_use_nested_runtime() {
    for app_runtime in [one_thread(), Runtime::new().unwrap()] {
        app_runtime.block_on(async {
            let node = Node::start(config("a", &ports(["a", "b"]))).await.unwrap();
            let driver = Driven(one_thread(), Arc::default());
            let server = node.start_server("driven", driver).await.unwrap();
            let mut watcher = node.spawn_anonymous().unwrap();
            watcher.monitor(&server);
            assert_eq!(node.call::<_, i64>("driven", &7, TIMEOUT).await.unwrap(), 7);
            match timeout(TIMEOUT, watcher.recv()).await.unwrap() {
                Some(Signal::Down { reason, .. }) => assert_eq!(reason, Term::atom("normal")),
                other => panic!("{other:?}"),
            }
            node.stop().await;
        });
    }
}

#[test]
fn nested_runtime_server_reports_taken_name() {
    for app_runtime in [one_thread(), Runtime::new().unwrap()] {
        app_runtime.block_on(async {
            let node = Node::start(config("a", &ports(["a", "b"]))).await.unwrap();
            let start = |held| node.start_server("driven", Driven(one_thread(), held));
            start(Arc::default()).await.unwrap();
            let held = Arc::default();
            let second = start(Arc::clone(&held)).await;
            assert!(
                matches!(second, Err(SpawnError::NameTaken(_))),
                "{second:?}"
            );
            // The caller can reuse the server's resources, such as a file.
            assert_eq!(Arc::strong_count(&held), 1);
            node.stop().await;
        });
    }
}

/// Panics when called, and again on drop unless it holds a process.
struct Keeper(Option<Process>);

impl Drop for Keeper {
    fn drop(&mut self) {
        assert!(self.0.is_some(), "nothing to keep");
    }
}

impl GenServer for Keeper {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        panic!("as the test asked")
    }
}

#[tokio::test]
async fn server_panic_exits_owned_process() {
    let node = Node::start(config("a", &ports(["a", "b"]))).await.unwrap();
    let retained = node.spawn_anonymous().unwrap();
    let mut watcher = node.spawn_anonymous().unwrap();
    watcher.monitor(retained.pid());
    // A second panic in the same server does not abort the application.
    for retained in [None, Some(retained)] {
        let server = node.start_anonymous_server(Keeper(retained)).await.unwrap();
        match node.call::<_, ()>(&server, &(), TIMEOUT).await {
            Err(CallError::Exit(reason)) => {
                let panic = [Term::atom("panic"), Term::from("as the test asked")];
                assert_eq!(reason, Term::tuple(panic));
            }
            other => panic!("{other:?}"),
        }
    }
    match timeout(TIMEOUT, watcher.recv()).await.unwrap() {
        Some(Signal::Down { reason, .. }) => assert_eq!(reason, Term::atom("panic")),
        other => panic!("{other:?}"),
    }
    node.stop().await;
}

fn one_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn node_runs_independently_until_runtime_shutdown() {
    let ports = ports(["busy", "other"]);
    let app_runtime = one_thread();
    let busy = app_runtime.block_on(async {
        let busy = Node::start(config("busy", &ports)).await.unwrap();
        busy.start_server("server", Blocks(None)).await.unwrap();
        busy
    });
    // From here on, nothing drives the application's runtime.
    one_thread().block_on(async {
        let other = Node::start(config("other", &ports)).await.unwrap();
        let mut events = other.monitor_nodes();
        let reply: i64 = other
            .call(("server", "busy@127.0.0.1"), &1, TIMEOUT)
            .await
            .unwrap();
        assert_eq!(reply, 1);
        // Drop the runtime as the application would, on a thread that may block.
        std::thread::spawn(move || drop(app_runtime))
            .join()
            .unwrap();
        let down = async { while !matches!(events.recv().await, Some(NodeEvent::Down { .. })) {} };
        timeout(TIMEOUT, down).await.expect("the node ends");
        assert!(busy.spawn_anonymous().is_err());
        other.stop().await;
        // Drop both nodes' last handles here, where blocking is not allowed.
        drop((busy, other));
    });
}
