//! Publishes to many members on another Rust node. `test/tiebeam/registry/publish_test.exs` has
//! BEAM senders and receivers.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use tiebeam_node::testing::eventually;
use tiebeam_node::{Destination, Groups};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const GROUP: &str = "devices";
const PAYLOAD_BYTES: usize = 20_000;
const MAILBOX: usize = 64;

struct Pair {
    sender: Node,
    receiver: Node,
    on_sender: Groups,
    on_receiver: Groups,
    /// Bytes from the sender to the receiver.
    sent: Arc<AtomicUsize>,
}

impl Pair {
    async fn start(mailbox: Option<usize>) -> Self {
        let config = Config::new(B, Cookie::new("secret"));
        let mut config = config.epmd(EpmdMode::None, 0);
        config.limits.mailbox = mailbox.unwrap_or(config.limits.mailbox);
        let receiver = Node::start(config).await.unwrap();
        let (port, sent) = counting_proxy(receiver.port()).await;
        let sender = start_with("a", &[(&receiver, port)]).await;
        let on_receiver = receiver.cluster(tolerant_config()).await.unwrap();
        let on_sender = sender.cluster(tolerant_config().join([B])).await.unwrap();
        Self {
            sender,
            receiver,
            on_sender: on_sender.groups(),
            on_receiver: on_receiver.groups(),
            sent,
        }
    }

    /// Starts members on the receiver, and waits until the sender knows them.
    async fn join(&self, count: usize) -> Vec<Process> {
        let mut members = Vec::new();
        for _ in 0..count {
            let member = self.receiver.spawn_anonymous().unwrap();
            self.on_receiver.join(GROUP, member.pid()).await.unwrap();
            members.push(member);
        }
        eventually("the sender knows all members", async || {
            pids(&self.on_sender.members(GROUP)) == pids(&self.on_receiver.members(GROUP))
        })
        .await;
        members
    }

    fn publish(&self, message: impl Into<Term>) -> usize {
        self.on_sender.publish(GROUP, message).unwrap()
    }

    /// Publishes a payload, and returns how many times its size crossed the connection.
    async fn copies(&self, members: &mut [Process]) -> usize {
        let payload = Term::from("x".repeat(PAYLOAD_BYTES));
        let before = self.sent.load(Ordering::SeqCst);
        assert_eq!(self.publish(payload.clone()), members.len());
        for member in members {
            assert_eq!(message(member).await, payload);
        }
        (self.sent.load(Ordering::SeqCst) - before) / PAYLOAD_BYTES
    }

    async fn stop(self) {
        stop([self.sender, self.receiver]).await;
    }
}

/// Forwards connections to a local port. Returns its own port, and the number of bytes forwarded.
async fn counting_proxy(target: u16) -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let total = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&total);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let Ok(mut server) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await else {
                return;
            };
            let (mut from_client, mut to_client) = client.split();
            let (mut from_server, mut to_server) = server.split();
            let forward = async {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(read @ 1..) = from_client.read(&mut buffer).await {
                    counter.fetch_add(read, Ordering::SeqCst);
                    let _ = to_server.write_all(&buffer[..read]).await;
                }
            };
            tokio::select! {
                () = forward => {}
                _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
            }
        }
    });
    (port, total)
}

#[tokio::test]
async fn publish_crosses_each_connection_once() {
    let pair = Pair::start(None).await;
    let mut members = pair.join(50).await;
    assert_eq!(pair.copies(&mut members).await, 1);

    pair.sender.disconnect(B);
    members.extend(pair.join(1).await);
    assert_eq!(pair.copies(&mut members).await, 1);
    pair.stop().await;
}

#[tokio::test]
async fn publishes_stay_in_order_with_other_messages() {
    let pair = Pair::start(None).await;
    let local = pair.sender.spawn_anonymous().unwrap();
    pair.on_sender.join(GROUP, local.pid()).await.unwrap();
    let thread = pair.receiver.spawn_thread_process().unwrap();
    pair.on_receiver.join(GROUP, thread.pid()).await.unwrap();
    let mut members = pair.join(3).await;
    members.push(local);

    // The largest size needs fragments.
    let sizes = [1, 2, 200_000, 3, PAYLOAD_BYTES, 4];
    let messages = sizes.map(|size| Term::from("x".repeat(size)));
    for [published, direct] in messages.as_chunks().0 {
        assert_eq!(pair.publish(published.clone()), 5);
        for pid in members.iter().map(Process::pid).chain([thread.pid()]) {
            pair.sender.send(pid, direct.clone()).unwrap();
        }
    }
    for expected in messages {
        for member in &mut members {
            assert_eq!(message(member).await, expected);
        }
        let signal = thread.recv_timeout(DEADLINE).unwrap();
        assert!(matches!(signal, Some(Signal::Message(message)) if message == expected));
    }
    pair.stop().await;
}

#[tokio::test]
async fn extended_publish_to_thousands_precedes_the_message_of_another_sender() {
    let pair = Pair::start(None).await;
    let mut members = pair.join(5_000).await;
    let other = pair.sender.spawn_anonymous().unwrap();
    assert_eq!(pair.publish(1), members.len());
    for member in &members {
        other.send(member.pid(), 2).unwrap();
    }
    for member in &mut members {
        assert_eq!(message(member).await, Term::from(1));
        assert_eq!(message(member).await, Term::from(2));
    }
    pair.stop().await;
}

#[tokio::test]
async fn published_casts_and_calls_arrive_as_such() {
    let pair = Pair::start(None).await;
    let mut members = pair.join(2).await;
    let mut caller = pair.sender.spawn_anonymous().unwrap();
    let from = Term::tuple([Term::from(caller.pid()), Term::atom("tag")]);
    pair.publish(Term::tuple([Term::atom("$gen_cast"), Term::from(1)]));
    pair.publish(Term::tuple([Term::atom("$gen_call"), from, Term::from(2)]));
    for member in &mut members {
        let cast = with_deadline("a cast", member.recv()).await;
        assert!(matches!(cast, Some(Signal::Cast(cast)) if cast == Term::from(1)));
        let Some(Signal::Call(call)) = with_deadline("a call", member.recv()).await else {
            panic!("expected a call");
        };
        call.reply_term(Term::from(3)).unwrap();
        let reply = Term::tuple([Term::atom("tag"), Term::from(3)]);
        assert_eq!(message(&mut caller).await, reply);
    }
    pair.stop().await;
}

#[tokio::test]
async fn exited_and_full_members_do_not_affect_the_others() {
    let pair = Pair::start(Some(MAILBOX)).await;
    let mut members = pair.join(5).await;
    let (exited, full) = (members.remove(1), members.remove(2));
    let mut observer = pair.receiver.spawn_anonymous().unwrap();
    observer.monitor(full.pid());
    (0..MAILBOX).for_each(|_| pair.receiver.send(full.pid(), 0).unwrap());
    drop(exited);

    pair.publish(1);
    for member in &mut members {
        assert_eq!(message(member).await, Term::from(1));
    }
    let down = with_deadline("an exit", observer.recv()).await;
    assert!(matches!(down, Some(Signal::Down { reason, .. }) if reason.is_atom("mailbox_full")));
    pair.stop().await;
}

#[tokio::test]
async fn malformed_envelopes_and_foreign_pids_are_ignored() {
    let pair = Pair::start(None).await;
    let mut member = pair.join(1).await.remove(0);
    let mut foreign = pair.sender.spawn_anonymous().unwrap();
    let stale = Pid {
        creation: member.pid().creation ^ 1,
        ..member.pid().clone()
    };
    let pids = [foreign.pid(), &stale, member.pid()].map(Term::from);
    let to = Destination::Name {
        name: Atom::of("$tiebeam_fanout"),
        node: pair.receiver.name().clone(),
    };
    for envelope in [
        Term::atom("unknown"),
        Term::tuple([Term::from(member.pid()), Term::from(0)]),
        Term::tuple([Term::list(pids.clone()), Term::from(0), Term::from(0)]),
        Term::tuple([Term::list([Term::from(0)]), Term::from(0)]),
        Term::tuple([Term::list(pids), Term::from(1)]),
    ] {
        pair.sender.send(to.clone(), envelope).unwrap();
    }
    pair.publish(2);
    assert_eq!(message(&mut member).await, Term::from(1));
    assert_eq!(message(&mut member).await, Term::from(2));
    member.send(foreign.pid(), 3).unwrap();
    assert_eq!(message(&mut foreign).await, Term::from(3));
    pair.stop().await;
}
