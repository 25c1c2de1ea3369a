//! Tests that a node leaks nothing, however it stops.

mod idle;
mod storm;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tiebeam_wire::Term;

use super::{Inner, Node, PendingRequest};
use crate::epmd::EpmdMode;
use crate::node::connection::Connection;
use crate::node::error::{CallError, SendError};
use crate::node::gen_server::{Answer, GenServer};
use crate::node::process::{Process, ReplyTo};
use crate::node::router::{Router, SpawnOptions};
use crate::ports::free_port;
use crate::setup::{Config, Cookie};
use crate::transport::ConnectError;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn start(name: &str, epmd: u16) -> Node {
    let config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::Auto, epmd);
    Node::start(config).await.unwrap()
}

struct EchoServer;

impl GenServer for EchoServer {
    type Call = i64;
    type Cast = i64;
    type Reply = i64;

    async fn handle_call(&mut self, request: i64, _: &ReplyTo, _: &Process) -> Answer<i64> {
        Answer::Reply(request)
    }
}

/// Weak references to the parts of a node, which must all be freed eventually.
struct WeakRefs {
    inner: Weak<Inner>,
    router: Weak<Router>,
    connections: Vec<Weak<Connection>>,
}

impl WeakRefs {
    fn new(node: &Node) -> Self {
        Self {
            inner: Arc::downgrade(&node.0),
            router: Arc::downgrade(node.router()),
            connections: node
                .router()
                .connections()
                .iter()
                .map(Arc::downgrade)
                .collect(),
        }
    }

    /// Waits until all parts are freed. Aborted tasks are only dropped when next polled.
    async fn freed(&self) {
        let counts = || {
            let connections = self.connections.iter().map(Weak::strong_count).sum();
            [
                self.inner.strong_count(),
                self.router.strong_count(),
                connections,
            ]
        };
        let removed = async {
            while counts() != [0; 3] {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        if tokio::time::timeout(TIMEOUT, removed).await.is_err() {
            panic!("node, router, connections are still held: {:?}", counts());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_node_frees_everything() {
    let epmd = free_port();
    let (a, b) = (start("a", epmd).await, start("b", epmd).await);
    let mut events = b.monitor_nodes();
    a.connect("b@127.0.0.1").await.unwrap();
    b.keep_connected(["a@127.0.0.1", "never@127.0.0.1"]);
    b.start_server("parrot", EchoServer).await.unwrap();
    // The exported function holds the node, and never returns.
    let held = b.clone();
    b.export("m", "wait", 0, move |_| {
        let held = held.clone();
        async move {
            std::future::pending::<()>().await;
            Ok(held.name().as_str().to_owned())
        }
    });
    let by_spawn = a.spawn_anonymous().unwrap();
    by_spawn
        .spawn_on(
            "b@127.0.0.1",
            ("m", "wait"),
            Vec::new(),
            SpawnOptions::default(),
        )
        .await
        .unwrap();
    let apply = |tag: &'static str| {
        let (module, function) = (Term::atom("m"), Term::atom("wait"));
        let leader = Term::from(a.group_leader());
        Term::tuple([Term::atom(tag), module, function, Term::list([]), leader])
    };
    a.cast_term(("rex", "b@127.0.0.1"), apply("cast")).unwrap();
    let call = a
        .call_term(
            ("rex", "b@127.0.0.1"),
            apply("call"),
            Duration::from_millis(20),
        )
        .await;
    assert!(matches!(call, Err(CallError::Timeout(_))), "{call:?}");
    let echo: i64 = a
        .call(("parrot", "b@127.0.0.1"), &7, TIMEOUT)
        .await
        .unwrap();
    assert_eq!(echo, 7);

    let weak_refs = WeakRefs::new(&b);
    assert_eq!(weak_refs.connections.len(), 1);
    b.stop().await;
    while let Some(event) = events.recv().await {
        drop(event);
    }
    drop(b);
    weak_refs.freed().await;

    let weak_refs = WeakRefs::new(&a);
    a.stop().await;
    drop((a, by_spawn));
    weak_refs.freed().await;
}

#[tokio::test]
async fn concurrent_stops_await_one_shutdown() {
    // Drop the first `stop` future after one poll. Retry if it completed in that poll.
    let interrupted = async {
        loop {
            let node = start("a", free_port()).await;
            let process = node.spawn_anonymous().unwrap();
            let dropped = tokio::select! {
                biased;
                () = node.stop() => false,
                () = std::future::ready(()) => true,
            };
            if dropped {
                return (node, process);
            }
        }
    };
    let (node, mut process) = tokio::time::timeout(TIMEOUT, interrupted).await.unwrap();
    let stops = async { tokio::join!(node.stop(), node.stop()) };
    tokio::time::timeout(TIMEOUT, stops)
        .await
        .expect("the stop goes on");
    assert!(process.recv().await.is_none());
    assert_eq!(process.exit_reason(), Some(Term::atom("shutdown")));
    assert!(process.recv().await.is_none(), "the dead stay dead");
    node.keep_connected(["b@127.0.0.1"]);
    assert!(node.0.background.lock().is_empty());
}

#[tokio::test]
async fn stop_cancels_dial() {
    let epmd = free_port();
    let node = start("a", epmd).await;
    // The peer accepts connections, but never responds.
    let silent = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let entry =
        tiebeam_wire::epmd::Entry::new("silent", silent.local_addr().unwrap().port(), false);
    let settings = crate::epmd::Settings {
        mode: EpmdMode::Auto,
        port: epmd,
        listen: IpAddr::V4(Ipv4Addr::LOCALHOST),
        host: "127.0.0.1".to_owned(),
    };
    let registration = crate::epmd::Registration::start(settings, entry)
        .await
        .unwrap();
    let mut process = node.spawn_anonymous().unwrap();
    process.monitor(("name", "silent@127.0.0.1"));
    let dialling = node.clone();
    let dial = tokio::spawn(async move { dialling.connect("silent@127.0.0.1").await });
    let dialled = tokio::task::spawn_blocking(move || silent.accept().unwrap());
    let _stream = dialled.await.unwrap();
    let weak_refs = WeakRefs::new(&node);
    node.stop().await;
    assert!(matches!(dial.await.unwrap(), Err(ConnectError::Stopped)));
    assert!(process.recv().await.is_none());
    drop((process, node));
    weak_refs.freed().await;
    registration.stop().await;
}

#[tokio::test]
async fn node_stop_leaves_sent_request_indeterminate() {
    let node = start("a", free_port()).await;
    let process = node.spawn_anonymous().unwrap();
    let router = node.router();
    let sent = PendingRequest::new(router, router.caller(), router.name().clone());
    node.stop().await;
    let reply = sent
        .reply(tokio::time::Instant::now() + TIMEOUT, TIMEOUT)
        .await;
    assert!(matches!(reply, Err(CallError::NodeDown(_))), "{reply:?}");
    let later = node.call::<_, ()>(process.pid(), &(), TIMEOUT).await;
    let not_sent = matches!(later, Err(CallError::Send(SendError::Stopping)));
    assert!(not_sent, "{later:?}");
}
