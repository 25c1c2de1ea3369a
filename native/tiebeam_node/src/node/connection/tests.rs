//! In-memory connection tests. The test acts as the peer, with Tokio's clock paused.

mod closing;
#[cfg(unix)]
mod direct;
mod fairness;
mod writing;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::control::{Control, ExitTarget, SpawnResult, Target};
use tiebeam_wire::flags::Flags;
use tiebeam_wire::frame::{Encoded, Frame, FrameDecoder, FrameEncoder, FrameLimits};
use tiebeam_wire::slot::ConnectionId;
use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::node::NodeEvent;
use crate::node::connection::{Connection, ConnectionConfig, Reason};
use crate::node::process::Destination;
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::{Item, Receiver};
use crate::node::process::watchers::VISITED;
use crate::node::router::{Outcome, Router};
use crate::setup::Limits;

const TICK_TIME: Duration = Duration::from_secs(60);

/// A node with one connection, whose other end is the test.
pub(crate) struct Fixture {
    pub(crate) router: Arc<Router>,
    pub(crate) connection: Arc<Connection>,
    running: JoinHandle<Reason>,
    stream: DuplexStream,
    encoder: FrameEncoder,
    decoder: FrameDecoder,
    creation: u32,
}

fn limits() -> Limits {
    Limits {
        mailbox: 1000,
        mailbox_bytes: 128 << 10,
        relations: 5000,
        ..Limits::default()
    }
}

impl Fixture {
    fn new() -> Self {
        Self::after(4 << 20, |_| {})
    }

    /// Creates a fixture, and calls `before` with its router before the connection is up.
    fn after(send_queue: usize, before: impl FnOnce(&Arc<Router>)) -> Self {
        let router = Router::new(Atom::of("rust@h"), 7, false, limits(), 1);
        router.set_dial(Box::new(|_| {}));
        before(&router);
        Self::with(router, send_queue, |_| {})
    }

    /// Connects the test to the node, and calls `before` with the connection before it is
    /// registered.
    pub(crate) fn with(
        router: Arc<Router>,
        send_queue: usize,
        before: impl FnOnce(&Connection),
    ) -> Self {
        Self::run_by(router, send_queue, before, |connection, router, stream| {
            let (reader, writer) = tokio::io::split(stream);
            connection.run(reader, writer, None, &[], TICK_TIME, router)
        })
    }

    /// Like [`Fixture::with`]. `run` runs the connection on the node's end of the stream.
    fn run_by<F: Future<Output = Reason> + Send + 'static>(
        router: Arc<Router>,
        send_queue: usize,
        before: impl FnOnce(&Connection),
        run: impl FnOnce(Arc<Connection>, Arc<Router>, DuplexStream) -> F,
    ) -> Self {
        let config = ConnectionConfig {
            send_buffer: 1 << 20,
            send_queue,
        };
        let flags = Flags::OFFERED;
        let creation = 9;
        let connection = Connection::new(
            ConnectionId(1),
            Atom::of("beam@h"),
            creation,
            true,
            false,
            flags,
            &config,
        );
        before(&connection);
        router.node_up(&connection);
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        let running = tokio::spawn(run(Arc::clone(&connection), Arc::clone(&router), ours));
        Self {
            router,
            connection,
            running,
            stream: theirs,
            encoder: FrameEncoder::new(flags),
            decoder: FrameDecoder::new(flags, FrameLimits::default()),
            creation,
        }
    }

    /// A pid on the peer.
    pub(crate) fn theirs(&self, id: u32) -> Pid {
        let node = Atom::of("beam@h");
        Pid {
            node,
            id,
            serial: 0,
            creation: self.creation,
        }
    }

    pub(crate) fn reference(&self, word: u32) -> Reference {
        Reference::new(Atom::of("beam@h"), self.creation, &[word, 0, 0])
    }

    /// The bytes that the node has queued for the peer so far, written or not.
    pub(crate) fn enqueued(&self) -> u64 {
        self.connection.next_turn()
    }

    /// Spawns a local process.
    fn process(&self) -> (Arc<Entry>, Receiver) {
        self.router.new_task_process().unwrap()
    }

    async fn send(&mut self, control: Control, payload: Option<Term>) {
        let mut bytes = Vec::new();
        let encoded = self
            .encoder
            .encode(&control, payload.as_ref(), &mut bytes)
            .unwrap();
        assert!(matches!(encoded, Encoded::Whole));
        self.stream.write_all(&bytes).await.unwrap();
    }

    /// Reads the node's next message, skipping ticks.
    pub(crate) async fn next(&mut self) -> (Control, Option<Term>) {
        loop {
            match self.frame().await {
                Frame::Tick => {}
                Frame::Message { control, payload } => return (control, payload),
            }
        }
    }

    async fn frame(&mut self) -> Frame {
        loop {
            if let Some(frame) = self.decoder.next().unwrap() {
                return frame;
            }
            let read = self.stream.read_buf(self.decoder.buffer()).await.unwrap();
            assert_ne!(read, 0, "the node closed the connection");
        }
    }

    /// Waits for the next item in the mailbox of a process.
    async fn received(receiver: &mut Receiver) -> Item {
        receiver.recv().await
    }
}

fn noproc() -> Option<Term> {
    Some(Term::atom("noproc"))
}

#[tokio::test(start_paused = true)]
async fn monitoring_missing_process_returns_noproc() {
    let mut fixture = Fixture::new();
    let (from, reference) = (fixture.theirs(1), fixture.reference(1));
    for target in [
        Target::Name(Atom::of("nobody")),
        Target::Pid(Pid {
            node: Atom::of("rust@h"),
            id: 99,
            serial: 0,
            creation: 7,
        }),
        // A pid from an earlier instance of this node. The reply echoes the stale pid.
        Target::Pid(Pid {
            node: Atom::of("rust@h"),
            id: 1,
            serial: 0,
            creation: 6,
        }),
    ] {
        let monitor = Control::Monitor {
            from: from.clone(),
            target: target.clone(),
            reference: reference.clone(),
        };
        fixture.send(monitor, None).await;
        let down = Control::Down {
            target,
            to: from.clone(),
            reference: reference.clone(),
        };
        assert_eq!(fixture.next().await, (down, noproc()));
    }
}

#[tokio::test(start_paused = true)]
async fn linking_missing_process_returns_exit() {
    let mut fixture = Fixture::new();
    let from = fixture.theirs(1);
    let to = Pid {
        node: Atom::of("rust@h"),
        id: 99,
        serial: 0,
        creation: 7,
    };
    fixture
        .send(
            Control::Link {
                from: from.clone(),
                to: to.clone(),
            },
            None,
        )
        .await;
    assert_eq!(
        fixture.next().await,
        (Control::Exit { from: to, to: from }, noproc())
    );
}

#[tokio::test(start_paused = true)]
async fn unlink_without_link_is_acknowledged() {
    let mut fixture = Fixture::new();
    let from = fixture.theirs(1);
    let to = Pid {
        node: Atom::of("rust@h"),
        id: 99,
        serial: 0,
        creation: 7,
    };
    let unlink = Control::UnlinkId {
        id: 5,
        from: from.clone(),
        to: to.clone(),
    };
    fixture.send(unlink, None).await;
    let acknowledgement = Control::UnlinkIdAck {
        id: 5,
        from: to,
        to: from,
    };
    assert_eq!(fixture.next().await, (acknowledgement, None));
}

#[tokio::test(start_paused = true)]
async fn exit_notifies_links_before_monitors() {
    let mut fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    let (from, reference) = (fixture.theirs(1), fixture.reference(1));
    let target = Target::Pid(entry.pid.clone());
    let link = Control::Link {
        from: from.clone(),
        to: entry.pid.clone(),
    };
    let monitor = Control::Monitor {
        from: from.clone(),
        target: target.clone(),
        reference: reference.clone(),
    };
    fixture.send(link, None).await;
    fixture.send(monitor, None).await;
    fixture
        .send(
            Control::Exit2 {
                from: from.clone(),
                to: ExitTarget::Pid(entry.pid.clone()),
            },
            Some(Term::atom("why")),
        )
        .await;
    let reason = Some(Term::atom("why"));
    let exit = Control::Exit {
        from: entry.pid.clone(),
        to: from.clone(),
    };
    assert_eq!(fixture.next().await, (exit, reason.clone()));
    assert_eq!(
        fixture.next().await,
        (
            Control::Down {
                target,
                to: from,
                reference
            },
            reason
        )
    );
    assert!(!entry.is_alive());
}

#[tokio::test(start_paused = true)]
async fn kill_is_untrappable_and_becomes_killed() {
    let mut fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    entry.state().trap_exit = true;
    let (from, reference) = (fixture.theirs(1), fixture.reference(1));
    let target = Target::Pid(entry.pid.clone());
    let monitor = Control::Monitor {
        from: from.clone(),
        target,
        reference,
    };
    fixture.send(monitor, None).await;
    fixture
        .send(
            Control::Exit2 {
                from,
                to: ExitTarget::Pid(entry.pid.clone()),
            },
            Some(Term::atom("kill")),
        )
        .await;
    assert_eq!(fixture.next().await.1, Some(Term::atom("killed")));
}

#[tokio::test(start_paused = true)]
async fn linked_kill_reason_is_trappable() {
    let mut fixture = Fixture::new();
    let (entry, mut receiver) = fixture.process();
    entry.state().trap_exit = true;
    let from = fixture.theirs(1);
    fixture
        .send(
            Control::Link {
                from: from.clone(),
                to: entry.pid.clone(),
            },
            None,
        )
        .await;
    let exit = Control::Exit {
        from: from.clone(),
        to: entry.pid.clone(),
    };
    fixture.send(exit, Some(Term::atom("kill"))).await;
    match Fixture::received(&mut receiver).await {
        Item::Exit {
            from: sender,
            reason,
        } => assert_eq!((sender, reason), (from, Term::atom("kill"))),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn spawn_reply_precedes_child_signals() {
    let mut fixture = Fixture::new();
    let router = Arc::clone(&fixture.router);
    fixture.router.set_starter(Box::new(move |spawned| {
        // The child exits as early as possible.
        router.exit(&spawned.entry, Term::atom("normal"));
    }));
    let (from, reference) = (fixture.theirs(1), fixture.reference(1));
    let request = Control::SpawnRequest {
        reference: reference.clone(),
        from: from.clone(),
        group_leader: from.clone(),
        module: Atom::of("m"),
        function: Atom::of("f"),
        arity: 0,
        options: Term::list([Term::atom("link"), Term::atom("monitor")]),
    };
    fixture.send(request, Some(Term::list([]))).await;
    let Control::SpawnReply {
        linked: true,
        monitored: true,
        result: SpawnResult::Pid(child),
        ..
    } = fixture.next().await.0
    else {
        panic!("no reply first")
    };
    assert_eq!(
        fixture.next().await.0,
        Control::Exit {
            from: child.clone(),
            to: from.clone()
        }
    );
    assert_eq!(
        fixture.next().await.0,
        Control::Down {
            target: Target::Pid(child),
            to: from,
            reference
        }
    );
}

#[tokio::test(start_paused = true)]
async fn spoofed_sender_closes_connection() {
    let mut fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    let foreign = Pid {
        node: Atom::of("third@h"),
        id: 1,
        serial: 0,
        creation: 1,
    };
    fixture
        .send(
            Control::Link {
                from: foreign,
                to: entry.pid.clone(),
            },
            None,
        )
        .await;
    assert!(matches!(
        fixture.running.await.unwrap(),
        Reason::Protocol(_)
    ));
}

#[tokio::test(start_paused = true)]
async fn signals_to_stale_creation_are_dropped() {
    let mut fixture = Fixture::new();
    let (entry, mut receiver) = fixture.process();
    entry.state().trap_exit = true;
    let stale = Pid {
        creation: fixture.creation - 1,
        ..fixture.theirs(1)
    };
    fixture.router.link(&entry, &stale);
    match Fixture::received(&mut receiver).await {
        Item::Exit { from, reason } => {
            assert_eq!((from, reason), (stale.clone(), Term::atom("noproc")))
        }
        other => panic!("{other:?}"),
    }
    fixture.router.monitor(&entry, Destination::Pid(stale));
    match Fixture::received(&mut receiver).await {
        Item::Down { reason, .. } => assert_eq!(reason, Term::atom("noproc")),
        other => panic!("{other:?}"),
    }
    // The peer sees only what the process sends from here on.
    let to = fixture.theirs(2);
    fixture
        .router
        .send(
            &entry,
            &entry.pid,
            Destination::Pid(to.clone()),
            Term::atom("hello"),
        )
        .unwrap();
    let sent = Control::Send {
        from: Some(entry.pid.clone()),
        to,
    };
    assert_eq!(fixture.next().await, (sent, Some(Term::atom("hello"))));
}

#[tokio::test(start_paused = true)]
async fn idle_connection_ticks_and_times_out() {
    let mut fixture = Fixture::new();
    let start = tokio::time::Instant::now();
    for quarter in 1..=3 {
        assert_eq!(fixture.frame().await, Frame::Tick);
        assert_eq!(start.elapsed(), TICK_TIME / 4 * quarter);
    }
    let reason = fixture.running.await.unwrap();
    assert_eq!(reason, Reason::TickTimeout);
    let silent = start.elapsed();
    assert!(
        silent >= TICK_TIME && silent <= TICK_TIME * 5 / 4 + Duration::from_secs(1),
        "{silent:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn tick_timeout_has_bounded_delay() {
    for last_activity in [1, 14] {
        let mut fixture = Fixture::new();
        tokio::time::sleep(TICK_TIME / 4 + Duration::from_secs(last_activity)).await;
        fixture.stream.write_all(&[0; 4]).await.unwrap();
        let start = tokio::time::Instant::now();
        assert_eq!(fixture.running.await.unwrap(), Reason::TickTimeout);
        let silent = start.elapsed();
        assert!(
            silent >= TICK_TIME && silent <= TICK_TIME * 5 / 4,
            "{silent:?} after a last word {last_activity} s into an interval"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn timely_tick_keeps_connection() {
    let mut fixture = Fixture::new();
    for _ in 0..10 {
        tokio::time::sleep(TICK_TIME * 9 / 10).await;
        fixture.stream.write_all(&[0; 4]).await.unwrap();
    }
    assert!(!fixture.running.is_finished());
}

#[tokio::test(start_paused = true)]
async fn mailbox_overflow_exits_process() {
    let mut fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    let (from, reference) = (fixture.theirs(1), fixture.reference(1));
    let monitor = Control::Monitor {
        from: from.clone(),
        target: Target::Pid(entry.pid.clone()),
        reference,
    };
    fixture.send(monitor, None).await;
    for _ in 0..=limits().mailbox {
        let message = Control::Send {
            from: Some(from.clone()),
            to: entry.pid.clone(),
        };
        fixture.send(message, Some(Term::atom("x"))).await;
    }
    assert_eq!(fixture.next().await.1, Some(Term::atom("mailbox_full")));
}

/// Mailboxes also limit bytes. Otherwise a peer could exhaust the node's memory by sending large
/// messages faster than they are read.
#[tokio::test(start_paused = true)]
async fn mailbox_byte_limit_exits_process() {
    let mut fixture = Fixture::new();
    let (slow, _receiver) = fixture.process();
    let (own, _receiver) = fixture.process();
    own.mailbox.guard();
    let from = fixture.theirs(1);
    let monitor = Control::Monitor {
        from: from.clone(),
        target: Target::Pid(slow.pid.clone()),
        reference: fixture.reference(1),
    };
    fixture.send(monitor, None).await;
    let large = Term::from("x".repeat(limits().mailbox_bytes / 4));
    for to in [&own, &slow] {
        for _ in 0..5 {
            let control = Control::Send {
                from: Some(from.clone()),
                to: to.pid.clone(),
            };
            fixture.send(control, Some(large.clone())).await;
        }
    }
    assert_eq!(fixture.next().await.1, Some(Term::atom("mailbox_full")));
    // A system process survives, and drops the messages that did not fit.
    assert!(own.is_alive());
    assert_eq!(own.mailbox.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn large_message_does_not_block_other_senders() {
    let mut fixture = Fixture::new();
    let (slow, _keep_slow) = fixture.process();
    let (fast, _keep_fast) = fixture.process();
    let to = fixture.theirs(1);
    for (from, message) in [
        (&slow, Term::from(bytes::Bytes::from(vec![7u8; 2 << 20]))),
        (&slow, Term::atom("later")),
        (&fast, Term::atom("quick")),
    ] {
        fixture
            .router
            .send(from, &from.pid, Destination::Pid(to.clone()), message)
            .unwrap();
    }
    let mut order = Vec::new();
    while order.len() < 3 {
        let (_, payload) = fixture.next().await;
        order.push(match payload {
            Some(Term::Binary(binary)) => format!("{} bytes", binary.len()),
            Some(other) => other.to_string(),
            None => "nothing".to_owned(),
        });
    }
    assert_eq!(order, ["quick", "2097152 bytes", "later"]);
}

/// The message exceeds even the queue limit for signals that must not be lost.
#[tokio::test(start_paused = true)]
async fn large_message_does_not_fill_queue() {
    let fixture = Fixture::new();
    let ((slow, _a), (fast, _b)) = (fixture.process(), fixture.process());
    let to = Destination::Pid(fixture.theirs(1));
    let send = |sender: &Arc<Entry>, message| {
        fixture
            .router
            .send(sender, &sender.pid, to.clone(), message)
    };
    send(&slow, Term::from(bytes::Bytes::from(vec![7u8; 9 << 20]))).unwrap();
    // The peer is not reading, so without capacity this would wait until the connection closes.
    let message = Term::atom("quick");
    fixture
        .connection
        .wait_for_capacity(&fast.pid, &message)
        .await;
    send(&fast, message).unwrap();
    fixture.router.monitor(&fast, to.clone());
    assert!(!fixture.connection.is_closing());
}

#[tokio::test(start_paused = true)]
async fn bulk_sender_leaves_queue_capacity() {
    let mut fixture = Fixture::after(64 << 20, |_| {});
    let ((slow, _a), (fast, _b)) = (fixture.process(), fixture.process());
    let to = Destination::Pid(fixture.theirs(1));
    let large = Term::from(bytes::Bytes::from(vec![7u8; 9 << 20]));
    let router = Arc::clone(&fixture.router);
    let (slow_target, both) = (to.clone(), large.clone());
    let mut sending = tokio::spawn(async move {
        for _ in 0..2 {
            router
                .wait_for_capacity(&slow.pid, &slow_target, &both)
                .await;
            let sent = router.send(&slow, &slow.pid, slow_target.clone(), both.clone());
            sent.unwrap();
        }
    });
    // The peer is not reading, so the clock advances as soon as the sender waits for capacity.
    let second = Duration::from_secs(1);
    let blocked = tokio::time::timeout(second, &mut sending).await;
    let hundred_kilobytes = Term::from(bytes::Bytes::from(vec![7u8; 100 << 10]));
    let capacity = fixture
        .connection
        .wait_for_capacity(&fast.pid, &hundred_kilobytes);
    let has_capacity = tokio::time::timeout(second, capacity).await;
    has_capacity.expect("room for another process");
    let sent = fixture
        .router
        .send(&fast, &fast.pid, to, Term::atom("quick"));
    assert!(sent.is_ok(), "{sent:?}");
    assert!(
        blocked.is_err(),
        "the second message was sent behind the first"
    );
    let mut order = Vec::new();
    while order.len() < 3 {
        order.push(fixture.next().await.1);
    }
    assert_eq!(
        order,
        [Some(Term::atom("quick")), Some(large.clone()), Some(large)]
    );
}

#[tokio::test(start_paused = true)]
async fn full_queue_returns_busy_with_size() {
    let fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    let to = Destination::Pid(fixture.theirs(1));
    let megabyte = Term::from(bytes::Bytes::from(vec![0u8; 1 << 20]));
    // The peer is not reading, so the 4 MiB queue fills.
    let mut accepted = 0;
    let error = loop {
        match fixture
            .router
            .send(&entry, &entry.pid, to.clone(), megabyte.clone())
        {
            Ok(()) => accepted += 1,
            Err(error) => break error,
        }
        assert!(accepted < 10);
    };
    assert!(
        matches!(error, crate::SendError::Busy { queued, .. } if queued > 4 << 20),
        "{error:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn cluster_messages_queue_behind_bulk_traffic_up_to_the_limit() {
    let fixture = Fixture::after(16 << 20, |_| {});
    let (entry, _receiver) = fixture.process();
    let (router, peer) = (&fixture.router, &fixture.connection.peer);
    let control = || Control::RegSend {
        from: entry.pid.clone(),
        name: Atom::of("tiebeam"),
    };
    let piece = || Some(Term::from(bytes::Bytes::from(vec![0u8; 32 << 10])));
    // The peer is not reading.
    while router
        .send_at_once(&entry, peer, control(), piece())
        .is_ok()
    {}
    let send = || router.send_if_connected(&entry, peer, control(), piece());
    let queued = (0..1000).take_while(|_| send().is_ok()).count();
    assert!((300..500).contains(&queued), "{queued}");
}

#[tokio::test(start_paused = true)]
async fn disconnect_signals_are_ordered() {
    let fixture = Fixture::new();
    let mut events = fixture.router.subscribe();
    let (entry, mut receiver) = fixture.process();
    entry.state().trap_exit = true;
    fixture.router.link(&entry, &fixture.theirs(1));
    fixture.router.monitor(
        &entry,
        Destination::Name {
            name: Atom::of("n"),
            node: Atom::of("beam@h"),
        },
    );
    fixture
        .router
        .monitor(&entry, Destination::Pid(fixture.theirs(2)));
    drop(fixture.stream);
    let reason = fixture.running.await.unwrap();
    fixture.router.node_down(&fixture.connection, &reason);

    let noconnection = Term::atom("noconnection");
    let mut order = Vec::new();
    for _ in 0..3 {
        order.push(match Fixture::received(&mut receiver).await {
            Item::Exit { reason, .. } if reason == noconnection => "exit",
            Item::Down {
                target: crate::Target::Pid(_),
                reason,
                ..
            } if reason == noconnection => "down of a pid",
            Item::Down { reason, .. } if reason == noconnection => "down of a name",
            other => panic!("{other:?}"),
        });
    }
    assert_eq!(order, ["exit", "down of a pid", "down of a name"]);
    assert!(matches!(
        events.try_recv(),
        Ok(NodeEvent::Down { visible: true, .. })
    ));
    assert_eq!(entry.state().links.active().count(), 0);
}

/// Feeds the node a signal whose payload exceeds a lowered decoder limit.
fn refuse_large(fixture: &Fixture, control: &Control, payload: &Term) {
    let mut bytes = Vec::new();
    let encoded = FrameEncoder::new(Flags::OFFERED).encode(control, Some(payload), &mut bytes);
    let Ok(Encoded::Large(mut large)) = encoded else {
        panic!("{encoded:?}");
    };
    while large.next_fragment(&mut bytes) {}
    let limits = FrameLimits {
        message: 1 << 20,
        ..FrameLimits::default()
    };
    let mut decoder = FrameDecoder::new(Flags::OFFERED, limits);
    decoder.push(&bytes);
    assert_eq!(decoder.next().unwrap(), None);
    let message = decoder.oversized().expect("a message above the limit");
    fixture.router.refuse(&fixture.connection, message);
}

#[tokio::test(start_paused = true)]
async fn oversized_reply_fails_call() {
    let fixture = Fixture::new();
    let alias = fixture.router.make_reference();
    let mut response = fixture.router.wait(alias.clone());
    let reply = Control::AliasSend {
        from: fixture.theirs(1),
        alias: alias.clone(),
    };
    let large = Term::from(bytes::Bytes::from(vec![7u8; 2 << 20]));
    refuse_large(&fixture, &reply, &Term::tuple([Term::from(&alias), large]));
    match response.try_recv() {
        Ok(Outcome::Down(reason)) => {
            let reason = reason.to_string();
            assert!(reason.starts_with("{system_limit,"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn oversized_spawn_request_is_rejected() {
    let mut fixture = Fixture::new();
    fixture
        .router
        .set_starter(Box::new(|spawned| panic!("started with {}", spawned.args)));
    let (from, reference) = (fixture.theirs(1), fixture.reference(1));
    let request = Control::SpawnRequest {
        reference: reference.clone(),
        from: from.clone(),
        group_leader: from.clone(),
        module: Atom::of("m"),
        function: Atom::of("f"),
        arity: 1,
        options: Term::list([Term::atom("monitor")]),
    };
    let large = Term::from(bytes::Bytes::from(vec![7u8; 2 << 20]));
    refuse_large(&fixture, &request, &Term::list([large]));
    let refused = Control::SpawnReply {
        reference,
        to: from,
        linked: false,
        monitored: false,
        result: SpawnResult::Error(Atom::of("system_limit")),
    };
    assert_eq!(fixture.next().await.0, refused);
}

#[tokio::test(start_paused = true)]
async fn link_chain_exits_without_recursion() {
    let fixture = Fixture::new();
    let mut chain = Vec::new();
    for _ in 0..100_000 {
        chain.push(fixture.process());
    }
    for pair in chain.windows(2) {
        fixture.router.link(&pair[0].0, &pair[1].0.pid);
    }
    fixture.router.exit(&chain[0].0, Term::atom("boom"));
    assert!(chain.iter().all(|(entry, _)| !entry.is_alive()));
}

#[tokio::test(start_paused = true)]
async fn malformed_frame_closes_only_its_connection() {
    let mut fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    fixture
        .stream
        .write_all(&[0, 0, 0, 3, 131, 99, 99])
        .await
        .unwrap();
    assert!(matches!(
        fixture.running.await.unwrap(),
        Reason::Protocol(_)
    ));
    assert!(entry.is_alive());
}

#[tokio::test(start_paused = true)]
async fn exit_signal_follows_earlier_messages() {
    let mut fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    let name = Atom::of("name");
    fixture.router.register(name.clone(), &entry).unwrap();
    let (from, to) = (fixture.theirs(1), fixture.theirs(2));
    let by_name = Control::Monitor {
        from: from.clone(),
        target: Target::Name(name.clone()),
        reference: fixture.reference(1),
    };
    fixture.send(by_name, None).await;
    let by_pid = Control::Monitor {
        from: from.clone(),
        target: Target::Pid(entry.pid.clone()),
        reference: fixture.reference(2),
    };
    fixture.send(by_pid, None).await;
    fixture
        .send(
            Control::Link {
                from,
                to: entry.pid.clone(),
            },
            None,
        )
        .await;
    while entry.state().links.active().count() == 0 {
        tokio::task::yield_now().await;
    }
    let large = Term::from(bytes::Bytes::from(vec![7u8; 2 << 20]));
    fixture
        .router
        .send(&entry, &entry.pid, Destination::Pid(to), large)
        .unwrap();
    fixture.router.exit(&entry, Term::atom("done"));
    let mut order = Vec::new();
    for _ in 0..4 {
        order.push(fixture.next().await.0.name());
    }
    assert_eq!(order, ["Send", "Exit", "Down", "Down"]);
}

#[tokio::test(start_paused = true)]
async fn queued_signals_skip_stale_creation() {
    let stale = |id| Pid {
        node: Atom::of("beam@h"),
        id,
        serial: 0,
        creation: 8,
    };
    let mut retained = None;
    let mut fixture = Fixture::after(4 << 20, |router| {
        // The processes link, unlink and exit. A BEAM would close the connection for each of the
        // last two.
        let (dies, _receiver) = router.new_task_process().unwrap();
        router.link(&dies, &stale(1));
        router.link(&dies, &stale(2));
        router.unlink(&dies, &stale(2));
        router.exit(&dies, Term::atom("normal"));
        let (survivor, receiver) = router.new_task_process().unwrap();
        survivor.state().trap_exit = true;
        router.link(&survivor, &stale(3));
        router.monitor(&survivor, Destination::Pid(stale(4)));
        router.link(&survivor, &stale(5));
        router.unlink(&survivor, &stale(5));
        retained = Some((survivor, receiver));
    });
    let (survivor, mut receiver) = retained.unwrap();
    for _ in 0..2 {
        match Fixture::received(&mut receiver).await {
            Item::Exit { from, reason } if from == stale(3) => {
                assert_eq!(reason, Term::atom("noproc"));
            }
            Item::Down { reason, .. } => assert_eq!(reason, Term::atom("noproc")),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(survivor.state().links.len(), 0, "nobody will acknowledge");
    let to = fixture.theirs(1);
    fixture
        .router
        .send(
            &survivor,
            &survivor.pid,
            Destination::Pid(to),
            Term::atom("hello"),
        )
        .unwrap();
    assert_eq!(fixture.next().await.1, Some(Term::atom("hello")));
}

/// Kills the process from another thread, as a connection's reader would.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn exit_during_link_follows_link() {
    let mut fixture = Fixture::after(256 << 20, |_| {});
    let rounds: u32 = 2_000;
    let router = Arc::clone(&fixture.router);
    let to = fixture.theirs(1);
    let racing = tokio::task::spawn_blocking(move || {
        for _ in 0..rounds {
            let (entry, _receiver) = router.new_task_process().unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| router.exit(&entry, Term::atom("killed")));
                router.link(&entry, &to);
                router.monitor(&entry, Destination::Pid(to.clone()));
            });
        }
        // The last message tells the test when to stop.
        let (last, _receiver) = router.new_task_process().unwrap();
        router
            .send(&last, &last.pid, Destination::Pid(to), Term::atom("end"))
            .unwrap();
    });
    let (mut links, mut monitors) = (HashSet::new(), HashSet::new());
    loop {
        match fixture.next().await {
            (Control::Link { from, .. }, _) => assert!(links.insert(from)),
            (Control::Exit { from, .. }, _) => drop(links.remove(&from)),
            (Control::Monitor { reference, .. }, _) => assert!(monitors.insert(reference)),
            (Control::Demonitor { reference, .. }, _) => drop(monitors.remove(&reference)),
            (Control::Send { .. }, _) => break,
            other => panic!("{other:?}"),
        }
    }
    racing.await.unwrap();
    assert_eq!((links.len(), monitors.len()), (0, 0), "what the dead hold");
}

/// Kills the process from another thread, as a connection's reader would.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn exited_process_sends_nothing() {
    let mut fixture = Fixture::after(256 << 20, |_| {});
    let router = Arc::clone(&fixture.router);
    let to = fixture.theirs(1);
    let racing = tokio::task::spawn_blocking(move || {
        let (observer, mut seen) = router.new_task_process().unwrap();
        observer.state().trap_exit = true;
        for _ in 0..500 {
            let (entry, _receiver) = router.new_task_process().unwrap();
            router.link(&entry, &to);
            router.link(&entry, &observer.pid);
            std::thread::scope(|scope| {
                scope.spawn(|| router.exit(&entry, Term::atom("killed")));
                for _ in 0..limits().mailbox / 2 {
                    for pid in [&to, &observer.pid] {
                        let to = Destination::Pid(pid.clone());
                        let message = Term::from(&entry.pid);
                        let sent = router.send(&entry, &entry.pid, to, message);
                        assert!(matches!(sent, Ok(()) | Err(crate::SendError::Ended)));
                    }
                }
            });
            let mut dead = false;
            while let Some(item) = seen.try_recv() {
                observer.mailbox.on_dequeue(&item);
                match item {
                    Item::Message { .. } => assert!(!dead, "a message of the dead"),
                    Item::Exit { .. } => dead = true,
                    other => panic!("{other:?}"),
                }
            }
            assert!(dead);
        }
        let (last, _receiver) = router.new_task_process().unwrap();
        router
            .send(&last, &last.pid, Destination::Pid(to), Term::atom("end"))
            .unwrap();
    });
    let mut dead = HashSet::new();
    loop {
        match fixture.next().await {
            (Control::Exit { from, .. }, _) => assert!(dead.insert(from)),
            (Control::Send { from, .. }, Some(Term::Pid(pid))) => {
                assert_eq!(from, Some(pid.clone()));
                assert!(!dead.contains(&pid), "a message of the dead");
            }
            (Control::Send { .. }, _) => break,
            (Control::Link { .. }, _) => {}
            other => panic!("{other:?}"),
        }
    }
    racing.await.unwrap();
    assert_eq!(dead.len(), 500);
}

#[tokio::test(start_paused = true)]
async fn deferred_signals_count_toward_queue_limit() {
    let fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    let large = Term::from(bytes::Bytes::from(vec![7u8; 2 << 20]));
    let to = Destination::Pid(fixture.theirs(1));
    fixture.router.send(&entry, &entry.pid, to, large).unwrap();
    // The peer does not read.
    for id in 0..200_000 {
        fixture
            .router
            .monitor(&entry, Destination::Pid(fixture.theirs(id)));
        if fixture.connection.is_closing() {
            return;
        }
    }
    panic!("{} bytes are queued", fixture.connection.queued());
}

#[tokio::test(start_paused = true)]
async fn large_exit_signals_are_never_dropped() {
    let mut fixture = Fixture::after(256 << 20, |_| {});
    let reason = Term::from(bytes::Bytes::from(vec![7u8; 70_000]));
    let deaths: u32 = 1_100;
    for id in 0..deaths {
        let (entry, _receiver) = fixture.process();
        fixture.router.link(&entry, &fixture.theirs(id));
        fixture.router.exit(&entry, reason.clone());
    }
    let mut exits = 0;
    while exits < deaths {
        if let (Control::Exit { .. }, Some(payload)) = fixture.next().await {
            assert_eq!(payload, reason);
            exits += 1;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn connect_queue_is_bounded_by_bytes() {
    let mut refused = None;
    let mut fixture = Fixture::after(128 << 20, |router| {
        let (entry, _receiver) = router.new_task_process().unwrap();
        let to = Destination::Pid(Pid {
            node: Atom::of("beam@h"),
            id: 1,
            serial: 0,
            creation: 9,
        });
        let message = Term::from(bytes::Bytes::from(vec![0u8; 32 << 20]));
        let mut sent = 0;
        refused = Some(loop {
            match router.send(&entry, &entry.pid, to.clone(), message.clone()) {
                Ok(()) => sent += 1,
                Err(error) => break (sent, error),
            }
            assert!(sent < 100);
        });
        router.link(
            &entry,
            &Pid {
                node: Atom::of("beam@h"),
                id: 1,
                serial: 0,
                creation: 9,
            },
        );
        assert!(
            !entry.is_alive(),
            "a link that is not taken is lost at once"
        );
    });
    let (sent, error) = refused.unwrap();
    assert!(matches!(error, crate::SendError::Busy { .. }), "{error:?}");
    // The queue limit is 128 MiB, excluding the largest message.
    assert_eq!(sent, 5);
    for _ in 0..sent {
        assert_eq!(fixture.next().await.0.name(), "Send");
    }
}

#[tokio::test(start_paused = true)]
async fn monitors_per_process_are_bounded() {
    let mut fixture = Fixture::new();
    let (entry, _receiver) = fixture.process();
    let (from, target) = (fixture.theirs(1), Target::Pid(entry.pid.clone()));
    for word in 0..=limits().relations as u32 {
        let monitor = Control::Monitor {
            from: from.clone(),
            target: target.clone(),
            reference: fixture.reference(word),
        };
        fixture.send(monitor, None).await;
    }
    let limit = Some(Term::atom("system_limit"));
    assert_eq!(fixture.next().await.1, limit);
    let link = Control::Link {
        from,
        to: entry.pid.clone(),
    };
    fixture.send(link, None).await;
    let (control, reason) = fixture.next().await;
    assert_eq!((control.name(), reason), ("Exit", limit));
}

#[tokio::test]
async fn disconnect_removes_monitors_in_one_pass() {
    let fixture = Fixture::new();
    let mut retained = Vec::new();
    for id in 0..1_000u32 {
        let (entry, receiver) = fixture.process();
        let name = Atom::new(&format!("name_{id}")).unwrap();
        fixture.router.register(name.clone(), &entry).unwrap();
        for word in 0..100 {
            let target = if word % 2 == 0 {
                Target::Name(name.clone())
            } else {
                Target::Pid(entry.pid.clone())
            };
            let monitor = Control::Monitor {
                from: fixture.theirs(id),
                target,
                reference: fixture.reference(id * 100 + word),
            };
            fixture
                .router
                .incoming(&fixture.connection, monitor, None)
                .unwrap();
        }
        fixture
            .router
            .monitor(&entry, Destination::Pid(fixture.theirs(id)));
        retained.push((entry, receiver));
    }
    VISITED.set(0);
    fixture.connection.close(Reason::Closed);
    fixture
        .router
        .node_down(&fixture.connection, &Reason::Closed);
    assert_eq!(VISITED.get(), 100_000);
    for (entry, receiver) in &mut retained {
        assert_eq!(entry.state().watched_by.len(), 0);
        assert!(matches!(receiver.try_recv(), Some(Item::Down { .. })));
        assert!(receiver.try_recv().is_none());
    }
    assert_eq!(fixture.router.monitored_names(), 0);
}
