//! Tests for the kernel services under backpressure. The test acts as a slow peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::epmd::EpmdMode;
use crate::node::Node;
use crate::node::connection::tests::Fixture;
use crate::node::connection::{Connection, Urgency};
use crate::node::gen_server::{Answer, GenServer};
use crate::node::process::{Process, ReplyTo};
use crate::node::router::SpawnOptions;
use crate::setup::{Config, Cookie};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The send queue limit, in bytes. It exceeds the send buffer, at which paced senders wait.
const QUEUE: usize = 16 << 20;

async fn start() -> Node {
    let config = Config::new("a@127.0.0.1", Cookie::new("secret")).epmd(EpmdMode::None, 0);
    Node::start(config).await.unwrap()
}

/// Fills the send queue until a message is refused.
fn fill(connection: &Connection) {
    let pid = |node: &Atom, creation| Pid {
        node: node.clone(),
        id: 99,
        serial: 0,
        creation,
    };
    let message = Control::Send {
        from: Some(pid(&Atom::of("a@127.0.0.1"), 1)),
        to: pid(&connection.peer, connection.creation),
    };
    let content = Term::binary(vec![0; 10_000]);
    let send = || {
        connection.enqueue(
            message.clone(),
            Some(content.clone()),
            None,
            Urgency::Ordinary,
        )
    };
    while send().is_ok() {}
}

/// Delivers a message from the peer to a local process.
fn deliver(fixture: &Fixture, name: &'static str, message: Term) {
    let control = Control::RegSend {
        from: fixture.theirs(1),
        name: Atom::of(name),
    };
    let result = fixture
        .router
        .incoming(&fixture.connection, control, Some(message));
    result.unwrap();
}

/// Waits until a service has handled all earlier messages.
async fn settle(node: &Node, service: &str) {
    let reply = node
        .call_term(service, Term::atom("unknown"), TIMEOUT)
        .await;
    assert_eq!(reply.unwrap(), super::notsup());
}

#[tokio::test]
async fn global_keeps_slow_peer() {
    let node = start().await;
    let mut fixture = Fixture::with(Arc::clone(node.router()), QUEUE, fill);
    settle(&node, "global_name_server").await;
    assert!(!fixture.connection.is_closing());
    // The peer resumes reading, and finds the hello.
    let hello = async {
        loop {
            if let (Control::RegSend { name, .. }, _) = fixture.next().await
                && name == "global_name_server"
            {
                return;
            }
        }
    };
    timeout(TIMEOUT, hello).await.expect("a greeting of global");
    node.stop().await;
}

#[tokio::test]
async fn slow_peer_gets_every_reply() {
    let node = start().await;
    let mut fixture = Fixture::with(Arc::clone(node.router()), QUEUE, fill);
    let me = || Term::from(&fixture.theirs(1));
    let [call, module, function] = ["call", "m", "f"].map(Term::atom);
    let requests = [
        (
            "user",
            vec![
                Term::atom("io_request"),
                me(),
                Term::from(7),
                Term::atom("getopts"),
            ],
        ),
        ("rex", vec![me(), Term::atom("features_request")]),
        (
            "rex",
            vec![
                me(),
                Term::tuple(["sbcast", "nobody", "hello"].map(Term::atom)),
            ],
        ),
        (
            "rex",
            vec![
                me(),
                Term::tuple([call, module, function, Term::list([]), me()]),
            ],
        ),
    ];
    for (name, request) in requests {
        deliver(&fixture, name, Term::Tuple(request));
    }
    settle(&node, "user").await;
    settle(&node, "rex").await;
    // The peer resumes reading.
    let mut replies = Vec::new();
    while replies.len() < 4 {
        let (control, payload) = timeout(TIMEOUT, fixture.next())
            .await
            .unwrap_or_else(|_| panic!("only {replies:?}"));
        if let (Control::Send { .. }, Some(Term::Tuple(reply))) = (control, payload) {
            replies.push(reply[0].to_string());
        }
    }
    replies.sort();
    assert_eq!(replies, ["features_reply", "io_reply", "rex", "rex"]);
    node.stop().await;
}

#[tokio::test]
async fn slow_peer_block_call_delays_no_others() {
    let node = start().await;
    let fixture = Fixture::with(Arc::clone(node.router()), QUEUE, fill);
    let me = Term::from(&fixture.theirs(1));
    let [block_call, module, function] = ["block_call", "m", "f"].map(Term::atom);
    let request = Term::tuple([block_call, module, function, Term::list([]), me.clone()]);
    let from = Term::tuple([me, Term::from(&fixture.reference(1))]);
    deliver(
        &fixture,
        "rex",
        Term::tuple([Term::atom("$gen_call"), from, request]),
    );
    settle(&node, "rex").await;
    node.stop().await;
}

/// A server that replies with the requested number of bytes.
struct Bytes;

impl GenServer for Bytes {
    type Call = usize;
    type Cast = ();
    type Reply = tiebeam_wire::Binary;

    async fn handle_call(
        &mut self,
        size: usize,
        _: &ReplyTo,
        _: &Process,
    ) -> Answer<tiebeam_wire::Binary> {
        Answer::Reply(vec![0; size].into())
    }
}

#[tokio::test]
async fn queued_large_replies_do_not_block_server() {
    let node = start().await;
    node.start_server("bytes", Bytes).await.unwrap();
    let mut fixture = Fixture::with(Arc::clone(node.router()), QUEUE, |_| {});
    let sizes = [1 << 20, 1 << 19, 1];
    for size in sizes {
        let from = [
            Term::from(&fixture.theirs(1)),
            Term::from(&fixture.reference(1)),
        ];
        let call = [
            Term::atom("$gen_call"),
            Term::tuple(from),
            Term::from(size as u64),
        ];
        deliver(&fixture, "bytes", Term::tuple(call));
    }
    let local = node.call_term("bytes", Term::from(3), TIMEOUT).await;
    assert_eq!(local.unwrap(), Term::binary(vec![0; 3]));
    // The peer resumes reading.
    for size in sizes {
        let reply = loop {
            if let (Control::Send { .. }, Some(Term::Tuple(reply))) = fixture.next().await {
                break reply;
            }
        };
        assert_eq!(reply[1], Term::binary(vec![0; size]));
    }
    node.stop().await;
}

#[tokio::test]
async fn small_result_overtakes_large_messages() {
    const SMALL: usize = 2_000;
    let node = start().await;
    node.export_process("m", "small", 0, |_, _| async {
        Ok(Term::binary(vec![0; SMALL]))
    });
    let mut fixture = Fixture::with(Arc::clone(node.router()), QUEUE, |_| {});
    let to = fixture.theirs(1);
    // Their fragments are interleaved, so the first arrives while the others are still mostly
    // queued.
    for megabytes in [2, 9, 9] {
        let process = node.spawn_anonymous().unwrap();
        let large = Term::binary(vec![0; megabytes << 20]);
        process.send(&to, large).unwrap();
    }
    let before = fixture.enqueued();
    call_as_peer(&fixture, 0, "small");
    // The function runs on another thread, so the peer reads only when the result is queued.
    let queued = async {
        while fixture.enqueued() < before + SMALL as u64 {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, queued).await.expect("room for the result");
    loop {
        match timeout(TIMEOUT, fixture.next()).await.expect("the result") {
            (Control::Down { .. }, _) => break,
            (Control::Send { .. }, _) => panic!("a large message came first"),
            _ => {}
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn large_requests_wait_for_slow_peer() {
    let node = start().await;
    let fixture = Fixture::with(Arc::clone(node.router()), QUEUE, |_| {});
    let large = || vec![Term::binary(vec![0; 256 << 10])];
    let mut callers = JoinSet::new();
    let request_count = Arc::new(AtomicUsize::new(0));
    for _ in 0..200 {
        let (node, request_count) = (node.clone(), Arc::clone(&request_count));
        callers.spawn(async move {
            let parent = node.spawn_anonymous().unwrap();
            let spawned = parent.spawn_on("beam@h", ("m", "f"), large(), SpawnOptions::default());
            let called = node.rpc("beam@h", "m", "f", large(), TIMEOUT);
            request_count.fetch_add(1, Ordering::Relaxed);
            let _ = tokio::join!(spawned, called);
        });
    }
    // All tasks run on this thread, each until it has to wait.
    while request_count.load(Ordering::Relaxed) < 200 {
        tokio::task::yield_now().await;
    }
    assert!(!fixture.connection.is_closing());
    // A small message from another process does not wait behind them.
    let (other, small) = (fixture.theirs(2), Term::atom("small"));
    let capacity = fixture.connection.wait_for_capacity(&other, &small);
    timeout(TIMEOUT, capacity)
        .await
        .expect("room for a small message");
    callers.shutdown().await;
    node.stop().await;
}

/// Two senders each keep three large messages in flight, by sending another whenever the peer reads
/// one.
#[tokio::test]
async fn later_messages_do_not_delay_request() {
    for size in [0, 256 << 10] {
        let node = start().await;
        let parent = node.spawn_anonymous().unwrap();
        let mut fixture = Fixture::with(Arc::clone(node.router()), QUEUE, |_| {});
        let to = fixture.theirs(1);
        let send = |from: &Pid| {
            let large = Term::binary(vec![0; 2 << 20]);
            let sent = match from == parent.pid() {
                true => parent.send(&to, large),
                false => node.send(&to, large),
            };
            sent.unwrap();
        };
        for _ in 0..3 {
            send(parent.pid());
            send(node.router().caller());
        }
        let args = || vec![Term::binary(vec![0; size])];
        let called = node.rpc("beam@h", "m", "f", args(), TIMEOUT);
        let spawned = parent.spawn_on("beam@h", ("m", "f"), args(), SpawnOptions::default());
        let reader = async {
            let (mut read, mut requests) = (0, 0);
            while requests < 2 && read < 20 {
                match fixture.next().await.0 {
                    Control::Send { from, .. } => {
                        read += 1;
                        send(&from.unwrap());
                    }
                    Control::SpawnRequest { .. } => requests += 1,
                    _ => {}
                }
            }
            read
        };
        tokio::select! {
            biased;
            called = called => panic!("{called:?}"),
            spawned = spawned => panic!("{spawned:?}"),
            read = reader => assert_eq!(read, 6),
        }
        node.stop().await;
    }
}

/// Calls one of the node's functions as the peer.
fn call_as_peer(fixture: &Fixture, call: u32, function: &'static str) {
    let from = fixture.theirs(1);
    let request = Control::SpawnRequest {
        reference: fixture.reference(2 * call),
        from: from.clone(),
        group_leader: from,
        module: Atom::of("erpc"),
        function: Atom::of("execute_call"),
        arity: 4,
        options: Term::list([Term::atom("monitor")]),
    };
    let result = Term::from(&fixture.reference(2 * call + 1));
    let [module, function] = ["m", function].map(Term::atom);
    let args = Term::list([result, module, function, Term::list([])]);
    let result = fixture
        .router
        .incoming(&fixture.connection, request, Some(args));
    result.unwrap();
}

#[tokio::test]
async fn large_results_wait_for_slow_peer() {
    const CALLS: usize = 200;
    let node = start().await;
    let returned = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&returned);
    node.export_process("m", "large", 0, move |_, _| {
        let count = Arc::clone(&count);
        async move {
            count.fetch_add(1, Ordering::Relaxed);
            Ok(Term::binary(vec![0; 256 << 10]))
        }
    });
    let mut fixture = Fixture::with(Arc::clone(node.router()), QUEUE, |_| {});
    for call in 0..CALLS as u32 {
        call_as_peer(&fixture, call, "large");
    }
    let all = async {
        while returned.load(Ordering::Relaxed) < CALLS {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, all).await.expect("the end of all calls");
    // The peer resumes reading.
    let mut results = 0;
    while results < CALLS {
        if let (Control::Down { .. }, Some(reason)) = fixture.next().await {
            assert!(
                matches!(reason.as_tuple(), Some([_, class, Term::Binary(_)]) if class.is_atom("return"))
            );
            results += 1;
        }
    }
    node.stop().await;
}
