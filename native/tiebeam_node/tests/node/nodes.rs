//! The public node API, between Rust nodes on loopback.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::{
    Answer, Args, CallError, Config, Cookie, EpmdMode, Exception, Flow, GenServer, Node, NodeEvent,
    Process, ReplyTo, RpcError, SendError, Signal, SpawnError, SpawnOptions, Target, Term,
};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::ports::free_port;

/// Generous, because a panic's backtrace alone can take ten seconds under load.
const TIMEOUT: Duration = Duration::from_secs(60);

fn config(name: &str, epmd: u16) -> Config {
    Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::Auto, epmd)
}

/// Starts two connected nodes.
async fn pair() -> (Node, Node) {
    let epmd = free_port();
    let a = Node::start(config("a", epmd)).await.unwrap();
    let b = Node::start(config("b", epmd)).await.unwrap();
    a.connect("b@127.0.0.1").await.unwrap();
    (a, b)
}

async fn stop(nodes: (Node, Node)) {
    nodes.0.stop().await;
    nodes.1.stop().await;
}

async fn next(process: &mut Process) -> Signal {
    timeout(TIMEOUT, process.recv())
        .await
        .expect("a signal in time")
        .expect("a living process")
}

fn no_args() -> Vec<Term> {
    Vec::new()
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Get,
    Add(i64),
    Fail,
}

struct Counter(i64);

impl GenServer for Counter {
    type Call = Request;
    type Cast = i64;
    type Reply = i64;

    async fn handle_call(&mut self, request: Request, _from: &ReplyTo, _: &Process) -> Answer<i64> {
        match request {
            Request::Get => Answer::Reply(self.0),
            Request::Add(n) => {
                self.0 += n;
                Answer::Reply(self.0)
            }
            Request::Fail => panic!("told to"),
        }
    }

    async fn handle_cast(&mut self, n: i64, _: &Process) -> Flow {
        self.0 += n;
        Flow::Continue
    }

    fn state(&self) -> Term {
        Term::from(self.0)
    }
}

#[tokio::test]
async fn queued_bytes_tracks_stalled_peer() {
    let epmd = free_port();
    let b = Node::start(config("b", epmd)).await.unwrap();
    // A relay between the nodes, which stalls while it is not polled.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let mut config = config("a", epmd);
    let address = listener.local_addr().unwrap();
    config.addresses.insert(b.name().to_string(), address);
    let a = Node::start(config).await.unwrap();
    let port = b.port();
    let mut relay = Box::pin(async move {
        let (mut near, _) = listener.accept().await.unwrap();
        let mut remote = TcpStream::connect((Ipv4Addr::LOCALHOST, port))
            .await
            .unwrap();
        copy_bidirectional(&mut near, &mut remote).await
    });
    assert_eq!(a.queued_bytes("b@127.0.0.1"), None);
    tokio::select! {
        connected = a.connect("b@127.0.0.1") => connected.unwrap(),
        closed = &mut relay => panic!("{closed:?}"),
    }

    // Far more than the kernel buffers.
    let size = 32 << 20;
    let (sender, mut receiver) = (a.spawn_anonymous().unwrap(), b.spawn_anonymous().unwrap());
    sender
        .send(receiver.pid(), Term::binary(vec![0; size]))
        .unwrap();
    assert!(a.queued_bytes("b@127.0.0.1") > Some(size / 2));

    tokio::spawn(relay);
    assert!(matches!(next(&mut receiver).await, Signal::Message(_)));
    let drained = async {
        while a.queued_bytes("b@127.0.0.1") != Some(0) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, drained).await.unwrap();
    stop((a, b)).await;
}

#[tokio::test]
async fn node_list_tracks_connections() {
    let (a, b) = pair().await;
    assert_eq!(a.nodes(), [b.name().clone()]);
    let mut events = a.monitor_nodes();
    assert!(a.ping("b@127.0.0.1", TIMEOUT).await.is_ok());
    assert!(b.ping("a@127.0.0.1", TIMEOUT).await.is_ok());
    b.stop().await;
    let event = timeout(TIMEOUT, events.recv()).await.unwrap().unwrap();
    assert!(matches!(event, NodeEvent::Down { node, visible: true, .. } if node == *b.name()));
    assert!(a.nodes().is_empty());
    a.stop().await;
}

#[tokio::test]
async fn hidden_node_is_unlisted() {
    let epmd = free_port();
    let a = Node::start(config("a", epmd)).await.unwrap();
    let h = Node::start(config("h", epmd).hidden(true)).await.unwrap();
    h.connect("a@127.0.0.1").await.unwrap();
    assert!(h.ping("a@127.0.0.1", TIMEOUT).await.is_ok());
    assert!(a.nodes().is_empty());
    assert_eq!(a.hidden_nodes(), [h.name().clone()]);
    stop((a, h)).await;
}

#[tokio::test]
async fn calls_and_casts_are_typed() {
    let (a, b) = pair().await;
    b.start_server("counter", Counter(1)).await.unwrap();
    let to = ("counter", "b@127.0.0.1");
    a.cast(to, &2).unwrap();
    // A message and a later call from one process arrive in order.
    assert_eq!(
        a.call::<_, i64>(to, &Request::Add(3), TIMEOUT)
            .await
            .unwrap(),
        6
    );
    assert_eq!(
        a.call::<_, i64>(to, &Request::Get, TIMEOUT).await.unwrap(),
        6
    );
    let invalid = a.call::<_, String>(to, &Request::Get, TIMEOUT).await;
    assert!(
        matches!(
            invalid,
            Err(CallError::Reply {
                reply: Term::Integer(6),
                ..
            })
        ),
        "{invalid:?}"
    );
    stop((a, b)).await;
}

#[tokio::test]
async fn mistyped_request_returns_error() {
    let (a, b) = pair().await;
    b.start_server("counter", Counter(1)).await.unwrap();
    let to = ("counter", "b@127.0.0.1");
    let result = a.call_term(to, Term::atom("nonsense"), TIMEOUT).await;
    assert!(
        matches!(result, Err(CallError::BadRequest(_))),
        "{result:?}"
    );
    stop((a, b)).await;
}

#[tokio::test]
async fn server_panic_reaches_caller() {
    let (a, b) = pair().await;
    b.start_server("counter", Counter(1)).await.unwrap();
    let result = a
        .call::<_, i64>(("counter", "b@127.0.0.1"), &Request::Fail, TIMEOUT)
        .await;
    let Err(CallError::Exit(reason)) = result else {
        panic!("{result:?}")
    };
    assert_eq!(
        reason,
        Term::tuple([Term::atom("panic"), Term::from("told to")])
    );
    assert_eq!(b.whereis("counter"), None);
    stop((a, b)).await;
}

#[tokio::test]
async fn call_to_missing_process_fails_immediately() {
    let (a, b) = pair().await;
    for to in [("nobody", "b@127.0.0.1"), ("nobody", "a@127.0.0.1")] {
        let result = a.call_term(to, Term::atom("x"), TIMEOUT).await;
        assert!(matches!(result, Err(CallError::NoProcess)), "{result:?}");
    }
    let result = a
        .call_term(("nobody", "nowhere@127.0.0.1"), Term::atom("x"), TIMEOUT)
        .await;
    assert!(matches!(result, Err(CallError::Connect(_))), "{result:?}");
    stop((a, b)).await;
}

#[tokio::test]
async fn call_fails_on_nodedown_or_timeout() {
    let (a, b) = pair().await;
    let silent = b.spawn("silent").unwrap();
    let to = ("silent", "b@127.0.0.1");
    let short = Duration::from_millis(50);
    let result = a.call_term(to, Term::atom("x"), short).await;
    assert!(
        matches!(result, Err(CallError::Timeout(after)) if after == short),
        "{result:?}"
    );

    let caller = a.clone();
    let call = tokio::spawn(async move { caller.call_term(to, Term::atom("x"), TIMEOUT).await });
    // The request has arrived once two signals are queued: the first call and this one.
    while b.mailbox_len(silent.pid()) != Some(2) {
        tokio::task::yield_now().await;
    }
    assert!(a.disconnect("b@127.0.0.1"));
    let result = call.await.unwrap();
    assert!(matches!(result, Err(CallError::NodeDown(_))), "{result:?}");
    stop((a, b)).await;
}

#[tokio::test]
async fn node_stop_wakes_all_waiters() {
    let node = Node::start(config("a", free_port())).await.unwrap();
    let process = node.spawn_anonymous().unwrap();
    let mut end = std::pin::pin!(node.wait_for_exit(process.pid()));
    let early = timeout(Duration::ZERO, &mut end).await;
    assert!(early.is_err(), "{early:?}");
    node.stop().await;
    let reason = timeout(TIMEOUT, end).await.expect("an end");
    assert_eq!(reason, Term::atom("shutdown"));
    let after = timeout(TIMEOUT, node.wait_for_exit(process.pid())).await;
    assert_eq!(after.expect("an end"), Term::atom("noproc"));
}

#[tokio::test]
async fn call_timeout_may_be_infinite() {
    let node = Node::start(config("a", free_port())).await.unwrap();
    let none = Duration::MAX;
    let call = node.call::<_, i64>("nobody", &1, none).await;
    assert!(matches!(call, Err(CallError::NoProcess)), "{call:?}");
    let rpc = node.rpc("a@127.0.0.1", "m", "f", no_args(), none).await;
    assert!(matches!(rpc, Err(RpcError::Error { .. })), "{rpc:?}");
    node.stop().await;
}

#[tokio::test]
async fn functions_return_throw_exit_and_fail() {
    let (a, b) = pair().await;
    b.export("m", "add", 2, |args: Args| async move {
        let (x, y): (i64, i64) = args.decode()?;
        Ok(x + y)
    });
    b.export("m", "raise", 1, |args: Args| async move {
        match args.decode::<String>()?.as_str() {
            "throw" => Err::<(), _>(Exception::Throw(Term::atom("t"))),
            "exit" => Err(Exception::Exit(Term::atom("e"))),
            _ => panic!("a bug"),
        }
    });
    let rpc = |function, args| a.rpc("b@127.0.0.1", "m", function, args, TIMEOUT);
    let sum = rpc("add", vec![Term::from(1), Term::from(2)])
        .await
        .unwrap();
    assert_eq!(sum, Term::from(3));
    let raise = |mode: &'static str| rpc("raise", vec![Term::from(mode)]);
    assert!(matches!(raise("throw").await, Err(RpcError::Throw(t)) if t.is_atom("t")));
    assert!(matches!(raise("exit").await, Err(RpcError::Exit(e)) if e.is_atom("e")));
    assert!(matches!(
        raise("panic").await,
        Err(RpcError::Call(CallError::Exit(_)))
    ));
    assert!(
        matches!(rpc("none", no_args()).await, Err(RpcError::Error { reason, .. }) if reason.is_atom("undef"))
    );
    let invalid = rpc("add", vec![Term::from("a"), Term::from("b")]).await;
    assert!(
        matches!(invalid, Err(RpcError::Error { .. })),
        "{invalid:?}"
    );
    stop((a, b)).await;
}

#[tokio::test]
async fn links_and_monitors_cross_nodes() {
    let (a, b) = pair().await;
    let mut watcher = a.spawn_anonymous().unwrap();
    watcher.trap_exit(true);
    let victim = b.spawn("victim").unwrap();
    watcher.link(victim.pid());
    let by_pid = watcher.monitor(victim.pid());
    let by_name = watcher.monitor(("victim", "b@127.0.0.1"));
    // A reply to a later signal proves that the earlier ones have arrived.
    assert!(a.ping("b@127.0.0.1", TIMEOUT).await.is_ok());
    let pid = victim.pid().clone();
    victim.exit(Term::atom("boom"));

    let mut seen = Vec::new();
    for _ in 0..3 {
        seen.push(match next(&mut watcher).await {
            Signal::Exit { from, reason } if from == pid && reason.is_atom("boom") => "exit",
            Signal::Down {
                reference,
                target: Target::Pid(_),
                reason,
            } if reference == by_pid && reason.is_atom("boom") => "down by pid",
            Signal::Down {
                reference,
                target: Target::Name(_),
                reason,
            } if reference == by_name && reason.is_atom("boom") => "down by name",
            other => panic!("{other:?}"),
        });
    }
    assert_eq!(seen[0], "exit", "links are told first");
    seen.sort_unstable();
    assert_eq!(seen, ["down by name", "down by pid", "exit"]);
    stop((a, b)).await;
}

#[tokio::test]
async fn unlinked_process_gets_no_exit() {
    let (a, b) = pair().await;
    let mut watcher = a.spawn_anonymous().unwrap();
    watcher.trap_exit(true);
    let victim = b.spawn_anonymous().unwrap();
    watcher.link(victim.pid());
    watcher.unlink(victim.pid());
    let last = watcher.monitor(victim.pid());
    assert!(a.ping("b@127.0.0.1", TIMEOUT).await.is_ok());
    victim.exit(Term::atom("boom"));
    match next(&mut watcher).await {
        Signal::Down { reference, .. } => assert_eq!(reference, last),
        other => panic!("{other:?}"),
    }
    stop((a, b)).await;
}

#[tokio::test]
async fn remote_spawn_runs_function() {
    let (a, b) = pair().await;
    b.export_process("m", "wait", 0, |mut process, _args| async move {
        match process.recv().await {
            Some(Signal::Message(reason)) => Err(Exception::Exit(reason)),
            _ => Ok(Term::atom("ok")),
        }
    });
    let mut parent = a.spawn_anonymous().unwrap();
    parent.trap_exit(true);
    let options = SpawnOptions {
        link: true,
        monitor: true,
    };
    let (child, monitor) = parent
        .spawn_on("b@127.0.0.1", ("m", "wait"), no_args(), options)
        .await
        .unwrap();
    parent.send(&child, Term::atom("done")).unwrap();
    assert!(matches!(next(&mut parent).await, Signal::Exit { from, .. } if from == child));
    assert!(
        matches!(next(&mut parent).await, Signal::Down { reference, .. } if Some(&reference) == monitor.as_ref())
    );

    let refused = parent
        .spawn_on("nowhere@127.0.0.1", ("m", "wait"), no_args(), options)
        .await;
    assert!(
        matches!(refused, Err(SpawnError::Call(CallError::NodeDown(_)))),
        "{refused:?}"
    );
    stop((a, b)).await;
}

#[tokio::test]
async fn send_connects_automatically() {
    let epmd = free_port();
    let a = Node::start(config("a", epmd)).await.unwrap();
    let b = Node::start(config("b", epmd)).await.unwrap();
    let mut inbox = b.spawn("inbox").unwrap();
    for i in 0..100 {
        a.send(("inbox", "b@127.0.0.1"), Term::from(i)).unwrap();
    }
    for i in 0..100 {
        assert!(matches!(next(&mut inbox).await, Signal::Message(Term::Integer(n)) if n == i));
    }
    stop((a, b)).await;
}

#[tokio::test]
async fn name_is_unique_and_freed_on_exit() {
    let (a, b) = pair().await;
    let first = a.spawn("name").unwrap();
    assert!(matches!(a.spawn("name"), Err(SpawnError::NameTaken(_))));
    drop(first);
    assert!(a.spawn("name").is_ok());
    stop((a, b)).await;
}

#[tokio::test]
async fn alias_receives_until_deactivated() {
    let (a, b) = pair().await;
    let mut process = a.spawn_anonymous().unwrap();
    let alias = process.alias();
    b.send(alias.clone(), Term::atom("one")).unwrap();
    assert!(matches!(next(&mut process).await, Signal::Message(m) if m.is_atom("one")));
    process.unalias(&alias);
    b.send(alias, Term::atom("two")).unwrap();
    b.send(process.pid(), Term::atom("three")).unwrap();
    assert!(matches!(next(&mut process).await, Signal::Message(m) if m.is_atom("three")));
    stop((a, b)).await;
}

#[tokio::test]
async fn thread_can_be_process() {
    let (a, b) = pair().await;
    let process = a.spawn_thread_process().unwrap();
    let pid = process.pid().clone();
    let thread = std::thread::spawn(move || match process.recv() {
        Some(Signal::Call(call)) => call.reply("from a thread").unwrap(),
        other => panic!("{other:?}"),
    });
    let reply: String = b.call(&pid, &"hello", TIMEOUT).await.unwrap();
    assert_eq!(reply, "from a thread");
    thread.join().unwrap();
    stop((a, b)).await;
}

#[tokio::test]
async fn kept_connection_reconnects() {
    let epmd = free_port();
    let a = Node::start(config("a", epmd)).await.unwrap();
    let mut events = a.monitor_nodes();
    a.keep_connected(["b@127.0.0.1"]);
    let mut incarnations = Vec::new();
    for _ in 0..2 {
        let b = Node::start(config("b", epmd)).await.unwrap();
        let up = timeout(TIMEOUT, events.recv()).await.unwrap().unwrap();
        assert!(matches!(up, NodeEvent::Up { .. }), "{up:?}");
        incarnations.push(b.creation());
        b.stop().await;
        let down = timeout(TIMEOUT, events.recv()).await.unwrap().unwrap();
        assert!(matches!(down, NodeEvent::Down { .. }), "{down:?}");
    }
    assert_ne!(incarnations[0], incarnations[1]);
    a.stop().await;
}

#[tokio::test]
async fn server_handles_sys_messages() {
    let (a, b) = pair().await;
    let server = b.start_server("counter", Counter(5)).await.unwrap();
    let mut caller = a.spawn_anonymous().unwrap();
    let mut call = async |request: Term| {
        let reference = a.make_reference();
        let from = Term::tuple([Term::from(caller.pid()), Term::from(&reference)]);
        caller
            .send(&server, Term::tuple([Term::atom("system"), from, request]))
            .unwrap();
        match next(&mut caller).await {
            Signal::Message(Term::Tuple(mut reply)) => reply.pop().unwrap(),
            other => panic!("{other:?}"),
        }
    };
    let state = Term::from(5);
    assert_eq!(call(Term::atom("get_state")).await, state);
    assert!(call(Term::atom("suspend")).await.is_atom("ok"));
    // Deferred while suspended, and handled after resuming.
    a.cast(&server, &1).unwrap();
    assert_eq!(call(Term::atom("get_state")).await, state);
    assert!(call(Term::atom("resume")).await.is_atom("ok"));
    assert_eq!(
        a.call::<_, i64>(&server, &Request::Get, TIMEOUT)
            .await
            .unwrap(),
        6
    );
    let terminate = Term::tuple([Term::atom("terminate"), Term::atom("shutdown")]);
    assert!(call(terminate).await.is_atom("ok"));
    let after_exit = a.call::<_, i64>(&server, &Request::Get, TIMEOUT).await;
    assert!(
        matches!(after_exit, Err(CallError::NoProcess | CallError::Exit(_))),
        "{after_exit:?}"
    );
    stop((a, b)).await;
}

#[tokio::test]
async fn epmd_rejects_duplicate_name() {
    let epmd = free_port();
    let a = Node::start(config("a", epmd)).await.unwrap();
    let error = Node::start(config("a", epmd)).await.unwrap_err();
    assert!(error.to_string().contains('a'), "{error}");
    assert!(a.ping("a@127.0.0.1", TIMEOUT).await.is_ok());
    a.stop().await;
}

/// The race between a disconnect and the end of its nodedown handling is narrow, so run many rounds
/// on multiple threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodedown_handler_can_reconnect_immediately() {
    let (a, b) = pair().await;
    let mut target = b.spawn("target").unwrap();
    let node = a.clone();
    let (report_tx, report_rx) = std::sync::mpsc::channel();
    let watcher = std::thread::spawn(move || {
        let process = node.spawn_thread_process().unwrap();
        for round in 0..300 {
            process.monitor(("target", "b@127.0.0.1"));
            process.send(("target", "b@127.0.0.1"), round).unwrap();
            report_tx.send(()).unwrap();
            match process.recv_timeout(TIMEOUT) {
                Ok(Some(Signal::Down { reason, .. })) if reason.is_atom("noconnection") => {}
                other => panic!("round {round}: {other:?}"),
            }
        }
    });
    let mut last = -1;
    while let Ok(()) = tokio::task::block_in_place(|| report_rx.recv_timeout(TIMEOUT)) {
        // The message proves that the connection is up again.
        match next(&mut target).await {
            Signal::Message(Term::Integer(round)) => assert_eq!(round, last + 1),
            other => panic!("{other:?}"),
        }
        last += 1;
        assert!(a.disconnect("b@127.0.0.1"));
    }
    tokio::task::block_in_place(|| watcher.join().unwrap());
    assert_eq!(last, 299);
    stop((a, b)).await;
}

/// Both sides disconnect and dial concurrently. Subscribers must see one connection at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodeups_and_nodedowns_alternate() {
    let (a, b) = pair().await;
    // The connection is up on both sides.
    b.ping("a@127.0.0.1", TIMEOUT).await.unwrap();
    let watch = |node: &Node, peer: &'static str| {
        let mut events = node.monitor_nodes();
        let mut up = node.nodes().iter().any(|node| *node == peer);
        tokio::spawn(async move {
            let mut changes = 0;
            while let Some(event) = events.recv().await {
                let now = matches!(event, NodeEvent::Up { .. });
                assert_ne!(up, now, "after {changes} changes: {event:?}");
                up = now;
                changes += 1;
            }
            assert!(!up, "a stopped node has no connections");
            changes
        })
    };
    let watching = [watch(&a, "b@127.0.0.1"), watch(&b, "a@127.0.0.1")];
    let churn = |node: &Node, peer: &'static str| {
        let node = node.clone();
        tokio::spawn(async move {
            for _ in 0..200 {
                node.disconnect(peer);
                let _ = node.connect(peer).await;
                tokio::task::yield_now().await;
            }
        })
    };
    let churning = [churn(&a, "b@127.0.0.1"), churn(&b, "a@127.0.0.1")];
    for churn in churning {
        timeout(TIMEOUT * 5, churn).await.expect("in time").unwrap();
    }
    a.connect("b@127.0.0.1").await.unwrap();
    assert!(a.ping("b@127.0.0.1", TIMEOUT).await.is_ok());
    stop((a, b)).await;
    for watch in watching {
        let changes = timeout(TIMEOUT, watch)
            .await
            .expect("the events end")
            .unwrap();
        assert!(changes > 100, "{changes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_calls_are_bounded() {
    let (a, b) = pair().await;
    let atom = Term::atom;
    let nest = |(module, function): (&'static str, &'static str), first: &[Term], depth| {
        let mut args = vec![];
        let mut call = (atom("erlang"), atom("node"));
        for _ in 0..depth {
            let mut outer = first.to_vec();
            outer.extend([call.0, call.1, Term::List(args)]);
            args = outer;
            call = (atom(module), atom(function));
        }
        args
    };
    let reference = Term::from(&a.make_reference());
    for (function, first) in [
        (("erlang", "apply"), vec![]),
        (("erpc", "execute_cast"), vec![]),
        (("erpc", "execute_call"), vec![reference]),
    ] {
        let call = |depth| {
            a.rpc(
                "b@127.0.0.1",
                function.0,
                function.1,
                nest(function, &first, depth),
                TIMEOUT,
            )
        };
        let deep = call(500).await;
        assert!(
            matches!(
                &deep,
                Ok(_) | Err(RpcError::Error { .. } | RpcError::Exit(_))
            ),
            "{deep:?}"
        );
        if function.1 != "execute_call" {
            assert_eq!(call(3).await.unwrap(), atom("b@127.0.0.1"));
        }
    }
    assert!(a.ping("b@127.0.0.1", TIMEOUT).await.is_ok());
    stop((a, b)).await;
}

/// A server whose replies fail to serialize. Reports its termination reason.
struct Mute(std::sync::mpsc::Sender<Term>);

struct Unserializable;

impl Serialize for Unserializable {
    fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("no words"))
    }
}

impl GenServer for Mute {
    type Call = Term;
    type Cast = Term;
    type Reply = Unserializable;

    async fn handle_call(&mut self, _: Term, _: &ReplyTo, _: &Process) -> Answer<Unserializable> {
        Answer::Reply(Unserializable)
    }

    async fn handle_cast(&mut self, reason: Term, _: &Process) -> Flow {
        Flow::Stop(reason)
    }

    async fn terminate(&mut self, reason: &Term, _: &Process) {
        self.0.send(reason.clone()).unwrap();
    }
}

#[tokio::test]
async fn unencodable_reply_fails_immediately() {
    let (a, b) = pair().await;
    let (exit_tx, _end) = std::sync::mpsc::channel();
    b.start_server("mute", Mute(exit_tx)).await.unwrap();
    let to = ("mute", "b@127.0.0.1");
    let result = a.call_term(to, Term::atom("speak"), TIMEOUT).await;
    assert!(matches!(result, Err(CallError::BadReply(_))), "{result:?}");
    stop((a, b)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn terminate_runs_on_stop_but_not_kill() {
    let (a, b) = pair().await;
    let mut watcher = a.spawn_anonymous().unwrap();
    // Returns the process's exit reason, and the reason that the server saw.
    let mut end = async |mode: &dyn Fn(&Node, &tiebeam_node::Pid)| {
        let (exit_tx, end) = std::sync::mpsc::channel();
        let server = b.start_anonymous_server(Mute(exit_tx)).await.unwrap();
        watcher.monitor(&server);
        assert!(a.ping("b@127.0.0.1", TIMEOUT).await.is_ok());
        mode(&a, &server);
        let Signal::Down { reason, .. } = next(&mut watcher).await else {
            panic!("a server ends")
        };
        // Fails once the server is dropped.
        let received = tokio::task::block_in_place(|| end.recv_timeout(TIMEOUT));
        (reason, received)
    };
    let stop_message = Term::from("enough");
    let decision = end(&|a, server| a.cast(server, "enough").unwrap()).await;
    assert_eq!(decision, (stop_message.clone(), Ok(stop_message)));
    for (signal, seen) in [("kill", "killed"), ("shutdown", "shutdown")] {
        let killed = end(&|a, server| a.send_exit(server, Term::atom(signal))).await;
        let disconnected = Err(std::sync::mpsc::RecvTimeoutError::Disconnected);
        assert_eq!(killed, (Term::atom(seen), disconnected));
    }
    stop((a, b)).await;
}

/// Replies with the requested number of bytes, then sends a notification.
struct Large;

impl GenServer for Large {
    type Call = usize;
    type Cast = Term;
    type Reply = Term;

    async fn handle_call(
        &mut self,
        size: usize,
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<Term> {
        let bytes = Term::from("x".repeat(size).as_str());
        from.clone().reply_term(bytes).unwrap();
        process.send(from.pid(), Term::atom("replied")).unwrap();
        Answer::Later
    }

    async fn handle_cast(&mut self, message: Term, process: &Process) -> Flow {
        let (to, bytes) = match message.as_tuple() {
            Some([Term::Pid(to), Term::Binary(bytes)]) => (to.clone(), bytes.len()),
            _ => panic!("{message}"),
        };
        process.send(to, Term::from(bytes as u64)).unwrap();
        Flow::Continue
    }
}

/// A large message only delays later messages from the same sender.
#[tokio::test(flavor = "multi_thread")]
async fn call_and_its_monitor_stay_ordered() {
    let (a, b) = pair().await;
    let mut server = b.spawn("server").unwrap();
    let to = ("server", "b@127.0.0.1");
    let mut call = async || loop {
        if let Signal::Call(call) = next(&mut server).await {
            return call.into_parts().1;
        }
    };
    let large = Term::binary(vec![0; 32 << 20]);
    let process = a.spawn_anonymous().unwrap();

    // The call overtakes the node's large message, and the server sees that the caller is waiting.
    a.send(to, large.clone()).unwrap();
    let reply = async {
        let from = call().await;
        assert!(!from.is_closed());
        from.reply(&49).unwrap();
    };
    let (reply, ()) = tokio::join!(process.call::<_, i64>(to, &7, TIMEOUT), reply);
    assert_eq!(reply.unwrap(), 49);

    // The call is queued behind its own process's message, and the server sees that it was
    // abandoned.
    process.send(to, large).unwrap();
    let reply = process.call::<_, i64>(to, &7, Duration::ZERO).await;
    assert!(matches!(reply, Err(CallError::Timeout(_))), "{reply:?}");
    let from = call().await;
    timeout(TIMEOUT, from.closed())
        .await
        .expect("the end of the monitor");
    stop((a, b)).await;
}

/// `sum / count` with a count of 0 is non-finite, which Erlang cannot represent.
#[tokio::test(flavor = "multi_thread")]
async fn unencodable_term_fails_only_its_message() {
    let epmd = free_port();
    let a = Node::start(config("a", epmd)).await.unwrap();
    let b = Node::start(config("b", epmd)).await.unwrap();
    let mean = || Term::from(f64::NAN);
    let mut server = b.spawn("server").unwrap();
    let to = ("server", "b@127.0.0.1");
    // These messages are queued until the connection is up. After that, the sender gets an error.
    a.send(to, mean()).unwrap();
    a.send(to, Term::from(1)).unwrap();
    assert!(matches!(
        next(&mut server).await,
        Signal::Message(Term::Integer(1))
    ));
    assert!(matches!(a.send(to, mean()), Err(SendError::Encode(_))));

    // A waiting process is also notified if a reply, exit reason or argument fails to encode.
    let mut caller = a.spawn_anonymous().unwrap();
    let monitor = caller.monitor(to);
    let sink = a.spawn_anonymous().unwrap();
    let mut is_reply_queued = async |behind_a_large_message: bool| {
        let call = caller.call::<_, Term>(to, &7, TIMEOUT);
        let reply = async {
            let Signal::Call(call) = next(&mut server).await else {
                panic!("a call");
            };
            if behind_a_large_message {
                let large = Term::binary(vec![0; 8 << 20]);
                server.send(sink.pid(), large).unwrap();
                call.reply_term(mean())
            } else {
                call.reply(&f64::NAN)
            }
        };
        let (reply, sent) = tokio::join!(call, reply);
        assert!(matches!(reply, Err(CallError::BadReply(_))), "{reply:?}");
        assert!(matches!(sent, Ok(()) | Err(SendError::Encode(_))));
        sent.is_ok()
    };
    assert!(!is_reply_queued(false).await);
    // The connection may write the large message before the reply is sent.
    let queued = async { while !is_reply_queued(true).await {} };
    timeout(TIMEOUT, queued).await.expect("a queued reply");
    server.exit(mean());
    match next(&mut caller).await {
        Signal::Down {
            reference, reason, ..
        } => {
            assert_eq!(reference, monitor);
            assert!(reason.to_string().starts_with("{system_limit,"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    // The second request waits behind a large message.
    for bytes in [0, 8 << 20] {
        caller.send(to, Term::binary(vec![0; bytes])).unwrap();
        let options = SpawnOptions::default();
        let spawning = caller.spawn_on("b@127.0.0.1", ("m", "f"), vec![mean()], options);
        let refused = timeout(TIMEOUT, spawning).await.expect("an answer");
        assert!(matches!(refused, Err(SpawnError::Refused(reason)) if reason == "system_limit"));
    }
    timeout(TIMEOUT, stop((a, b)))
        .await
        .expect("the nodes stop");
}

#[tokio::test]
async fn large_signals_stay_ordered_per_process() {
    let (a, b) = pair().await;
    let server = b.start_anonymous_server(Large).await.unwrap();
    let mut process = a.spawn_anonymous().unwrap();
    let large = 2 << 20;
    // A reply, followed by a message from the same server.
    let tag = Term::from(&a.make_reference());
    let from = Term::tuple([Term::from(process.pid()), tag]);
    let request = [Term::atom("$gen_call"), from, Term::from(large as u64)];
    process.send(&server, Term::tuple(request)).unwrap();
    assert!(
        matches!(next(&mut process).await, Signal::Message(Term::Tuple(reply)) if reply.len() == 2)
    );
    assert!(matches!(next(&mut process).await, Signal::Message(done) if done.is_atom("replied")));
    // A cast followed by a call: the response to the cast arrives first.
    let payload = Term::tuple([
        Term::from(process.pid()),
        Term::from("x".repeat(large).as_str()),
    ]);
    process
        .send(&server, Term::tuple([Term::atom("$gen_cast"), payload]))
        .unwrap();
    let reply: String = process.call(&server, &0, TIMEOUT).await.unwrap();
    assert_eq!(reply, "");
    assert!(
        matches!(process.try_recv(), Some(Signal::Message(Term::Integer(n))) if n == large as i64)
    );
    stop((a, b)).await;
}
