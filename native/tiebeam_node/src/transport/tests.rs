//! Transport tests with two nodes or a scripted peer, over in-memory streams with a paused clock,
//! and over loopback.

mod otp;

use std::collections::HashMap;
use std::net::Ipv4Addr;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::listen::{Rejected, accept};
use super::slots::{Connecting, Slots};
use super::*;
use crate::ports::free_port;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn config(name: &str) -> TransportConfig {
    TransportConfig {
        name: NodeName::parse(name).unwrap(),
        cookie: "ck".into(),
        peer_cookies: HashMap::new(),
        flags: Flags::OFFERED,
        listen: HOST,
        ports: 0..=0,
        epmd: EpmdMode::None,
        epmd_port: 0,
        addresses: HashMap::new(),
        common_port: None,
        yield_at: None,
        tls: None,
        setup_time: SETUP_TIME,
        max_unauthenticated: MAX_UNAUTHENTICATED,
        max_unauthenticated_per_address: MAX_UNAUTHENTICATED_PER_ADDRESS,
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    Up(String, ConnectionId),
    Superseded(String, ConnectionId),
}

/// A hub that stores connections and records events in order.
#[derive(Debug, Default)]
struct Recorder {
    events: Mutex<Vec<Event>>,
    connections: Mutex<HashMap<ConnectionId, Established>>,
    changed: Notify,
}

impl Hub for Recorder {
    async fn up(&self, established: Established) {
        let event = Event::Up(established.peer.clone(), established.id);
        self.connections.lock().insert(established.id, established);
        self.events.lock().push(event);
        self.changed.notify_waiters();
    }

    async fn supersede(&self, peer: &str, id: ConnectionId) {
        self.connections.lock().remove(&id);
        self.events
            .lock()
            .push(Event::Superseded(peer.to_owned(), id));
        self.changed.notify_waiters();
    }
}

impl Recorder {
    fn events(&self) -> Vec<Event> {
        self.events.lock().clone()
    }

    fn take(&self, id: ConnectionId) -> Established {
        self.connections.lock().remove(&id).expect("a connection")
    }

    /// Waits until there are `count` events.
    async fn await_events(&self, count: usize) -> Vec<Event> {
        let wait = async {
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if self.events().len() >= count {
                    return self.events();
                }
                changed.await;
            }
        };
        timeout(Duration::from_secs(20), wait)
            .await
            .unwrap_or_else(|_| panic!("{count} events expected: {:?}", self.events()))
    }
}

fn tcp(established: &mut Established) -> &mut TcpStream {
    match &mut established.stream {
        Stream::Tcp(stream) => stream,
        Stream::Tls(_) => panic!("not asked for"),
    }
}

async fn node(config: TransportConfig) -> (Transport, Arc<Recorder>) {
    let hub = Arc::new(Recorder::default());
    let listening = Transport::start(config).await.unwrap();
    let transport = listening.open(Arc::clone(&hub));
    (transport, hub)
}

/// Two nodes that know each other's address.
async fn two_nodes(a: &str, b: &str) -> [(Transport, Arc<Recorder>); 2] {
    let (mut config_a, mut config_b) = (config(a), config(b));
    let ports = [free_port(), free_port()];
    for (at, config) in [&mut config_a, &mut config_b].into_iter().enumerate() {
        config.ports = ports[at]..=ports[at];
        for (name, port) in [(a, ports[0]), (b, ports[1])] {
            let address = SocketAddr::new(HOST, port);
            config.addresses.insert(name.to_owned(), address);
        }
    }
    [node(config_a).await, node(config_b).await]
}

/// A scripted peer on an in-memory stream.
struct FakePeer {
    stream: DuplexStream,
    accepted: tokio::task::JoinHandle<Result<ConnectionId, Rejected>>,
}

impl FakePeer {
    fn new(transport: &Transport) -> FakePeer {
        let (stream, ours) = duplex(4096);
        let inner = Arc::clone(&transport.inner);
        let accepted = tokio::spawn(async move {
            let (permit, _evicted) = inner.pending_sockets.enter(HOST, std::time::Instant::now());
            let (opening, _handshaken) = accept(&inner, ours, permit).await?;
            let id = opening.id();
            opening.opened();
            Ok(id)
        });
        FakePeer { stream, accepted }
    }

    async fn send(&mut self, body: &[u8]) {
        self.stream.write_u16(body.len() as u16).await.unwrap();
        self.stream.write_all(body).await.unwrap();
    }

    async fn send_name(&mut self, name: &str) {
        let mut body = vec![b'N'];
        body.extend_from_slice(&Flags::OFFERED.bits().to_be_bytes());
        body.extend_from_slice(&[0, 0, 0, 9, 0, name.len() as u8]);
        body.extend_from_slice(name.as_bytes());
        self.send(&body).await;
    }

    async fn receive(&mut self) -> Vec<u8> {
        let length = self.stream.read_u16().await.unwrap();
        let mut body = vec![0; usize::from(length)];
        self.stream.read_exact(&mut body).await.unwrap();
        body
    }

    async fn send_digest(&mut self, cookie: &str, challenge: &[u8]) {
        let challenge = u32::from_be_bytes(challenge[9..13].try_into().unwrap());
        let mut body = vec![b'r', 0, 0, 0, 1];
        body.extend_from_slice(&tiebeam_wire::handshake::digest(cookie, challenge));
        self.send(&body).await;
    }
}

/// A peer may stall at three points, each with its own timeout.
#[tokio::test(start_paused = true)]
async fn each_handshake_step_times_out() {
    let (transport, hub) = node(config("m@h")).await;
    for steps in 0..3 {
        let mut peer = FakePeer::new(&transport);
        tokio::time::sleep(Duration::from_secs(u64::from(steps > 0) * 5)).await;
        if steps > 0 {
            peer.send_name("a@h").await;
            assert_eq!(peer.receive().await, b"sok");
            peer.receive().await;
        }
        if steps > 1 {
            // Trickling bytes does not extend the timeout.
            peer.stream.write_all(&[0, 21, b'r']).await.unwrap();
            tokio::time::sleep(Duration::from_secs(6)).await;
            peer.stream.write_all(&[0]).await.unwrap();
        }
        let before = Instant::now();
        let rejected = peer.accepted.await.unwrap().unwrap_err();
        assert!(
            matches!(rejected, Rejected::Failed(HandshakeFailure::Timeout { .. })),
            "{rejected}"
        );
        let expected = if steps > 1 { 1 } else { 7 };
        assert_eq!(before.elapsed().as_secs(), expected, "after {steps} steps");
        assert!(
            transport.inner.slots.is_free("a@h"),
            "the slot is free again"
        );
    }
    assert_eq!(hub.events(), []);
}

#[tokio::test(start_paused = true)]
async fn long_setup_time_extends_handshake_limit() {
    let silent = std::net::TcpListener::bind((HOST, 0)).unwrap();
    let mut own = config("a@127.0.0.1");
    own.setup_time = Duration::from_secs(60);
    let address = silent.local_addr().unwrap();
    own.addresses.insert("b@127.0.0.1".to_owned(), address);
    let (transport, _hub) = node(own).await;
    let before = Instant::now();
    let connected = transport
        .connect("b@127.0.0.1", DialReason::Requested)
        .await;
    assert!(connected.is_err());
    assert!(before.elapsed() >= Duration::from_secs(60), "{connected:?}");
}

#[tokio::test]
async fn stalled_sockets_do_not_block_peers() {
    let [(a, _), (b, hub)] = two_nodes("a@127.0.0.1", "b@127.0.0.1").await;
    let mut stalled = Vec::new();
    for _ in 0..1000 {
        let stream = TcpStream::connect((HOST, b.port())).await.unwrap();
        stalled.push(stream);
    }
    a.connect("b@127.0.0.1", DialReason::Requested)
        .await
        .unwrap();
    assert_eq!(hub.await_events(1).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn wrong_cookie_frees_slot() {
    let (transport, _) = node(config("m@h")).await;
    for (cookie, good) in [("wrong", false), ("ck", true)] {
        let mut peer = FakePeer::new(&transport);
        peer.send_name("a@h").await;
        assert_eq!(peer.receive().await, b"sok");
        let challenge = peer.receive().await;
        peer.send_digest(cookie, &challenge).await;
        if good {
            assert_eq!(peer.receive().await[0], b'a');
        }
        assert_eq!(peer.accepted.await.unwrap().is_ok(), good);
        assert_eq!(transport.inner.slots.is_free("a@h"), !good);
    }
}

#[tokio::test(start_paused = true)]
async fn per_peer_cookie_is_used() {
    let mut config = config("m@h");
    config.peer_cookies.insert("a@h".into(), "own".into());
    let (transport, _) = node(config).await;
    for (name, cookie) in [("a@h", "own"), ("b@h", "ck")] {
        let mut peer = FakePeer::new(&transport);
        peer.send_name(name).await;
        assert_eq!(peer.receive().await, b"sok");
        let challenge = peer.receive().await;
        peer.send_digest(cookie, &challenge).await;
        assert!(peer.accepted.await.unwrap().is_ok(), "{name}");
    }
}

/// The peer dials again, because it restarted or considers the connection dead.
#[tokio::test(start_paused = true)]
async fn old_connection_closes_before_new_ack() {
    let (transport, hub) = node(config("m@h")).await;
    let mut ids = Vec::new();
    for round in 0..2 {
        let mut peer = FakePeer::new(&transport);
        peer.send_name("a@h").await;
        if round > 0 {
            assert_eq!(peer.receive().await, b"salive");
            assert_eq!(hub.events(), []);
            peer.send(b"strue").await;
        } else {
            assert_eq!(peer.receive().await, b"sok");
        }
        let challenge = peer.receive().await;
        peer.send_digest("ck", &challenge).await;
        assert_eq!(peer.receive().await[0], b'a');
        if round > 0 {
            // The acknowledgement has arrived, so the old connection is closed.
            assert_eq!(hub.events(), [Event::Superseded("a@h".into(), ids[0])]);
        }
        ids.push(peer.accepted.await.unwrap().unwrap());
    }
    // `false` or a failure leaves the connection as it is.
    for reply in [&b"sfalse"[..], b"smaybe"] {
        let mut peer = FakePeer::new(&transport);
        peer.send_name("a@h").await;
        assert_eq!(peer.receive().await, b"salive");
        peer.send(reply).await;
        assert!(peer.accepted.await.unwrap().is_err());
    }
    assert_eq!(hub.events().len(), 1);
    assert_eq!(
        transport
            .connect("a@h", DialReason::Requested)
            .await
            .unwrap(),
        ids[1]
    );
}

#[tokio::test(start_paused = true)]
async fn dynamic_names_are_reused_with_new_creation() {
    let (transport, _) = node(config("m@h")).await;
    let mut assigned = Vec::new();
    for _ in 0..2 {
        let mut peer = FakePeer::new(&transport);
        let mut body = vec![b'N'];
        let flags = Flags::OFFERED_HIDDEN | Flags::NAME_ME;
        body.extend_from_slice(&flags.bits().to_be_bytes());
        body.extend_from_slice(b"\0\0\0\0\0\x02h2");
        peer.send(&body).await;
        let status = peer.receive().await;
        assert_eq!(&status[..7], b"snamed:");
        let (name, creation) = status[9..].split_at(status.len() - 13);
        let name = String::from_utf8(name.to_vec()).unwrap();
        assert!(name.ends_with("@h2"), "{name}");
        let challenge = peer.receive().await;
        peer.send_digest("ck", &challenge).await;
        let id = peer.accepted.await.unwrap().unwrap();
        let creation = u32::from_be_bytes(creation.try_into().unwrap());
        assigned.push((name.clone(), creation));
        transport.down(&name, id);
    }
    assert_eq!(assigned[0].0, assigned[1].0);
    assert_eq!(assigned[0].1 + 1, assigned[1].1);
}

#[tokio::test]
async fn handshake_preserves_trailing_bytes() {
    let [(a, hub_a), (b, hub_b)] = two_nodes("a@127.0.0.1", "b@127.0.0.1").await;
    let id = a
        .connect("b@127.0.0.1", DialReason::Requested)
        .await
        .unwrap();
    assert_eq!(
        a.connect("b@127.0.0.1", DialReason::Requested)
            .await
            .unwrap(),
        id,
        "it is up"
    );
    let mut at_a = hub_a.take(id);
    let sent = tcp(&mut at_a).write_all(b"\0\0\0\0").await;
    sent.unwrap();
    let Event::Up(_, id_b) = hub_b.await_events(1).await[0].clone() else {
        panic!("up expected");
    };
    let mut at_b = hub_b.take(id_b);
    let mut received = at_b.leftover.to_vec();
    while received.len() < 4 {
        assert_ne!(tcp(&mut at_b).read_buf(&mut received).await.unwrap(), 0);
    }
    assert_eq!(received, [0; 4]);
    assert!(at_a.dialled && !at_b.dialled && at_a.visible && at_b.visible);
    assert_eq!(
        (at_a.peer_creation, at_b.peer_creation),
        (b.inner.local.creation, a.inner.local.creation)
    );
    assert_eq!(at_a.flags, Flags::OFFERED);
    for at in [&mut at_a, &mut at_b] {
        assert!(tcp(at).nodelay().unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_dials_yield_one_connection() {
    for round in 0..100 {
        let names = ["a@127.0.0.1", "z@127.0.0.1"];
        let [(a, hub_a), (z, hub_z)] = two_nodes(names[0], names[1]).await;
        let dials: Vec<_> = [(&a, names[1]), (&z, names[0])]
            .into_iter()
            .cycle()
            .take(4)
            .map(|(transport, peer)| {
                let transport = transport.clone();
                tokio::spawn(async move { transport.connect(peer, DialReason::Requested).await })
            })
            .collect();
        let mut ids = Vec::new();
        for dial in dials {
            ids.push(
                dial.await
                    .unwrap()
                    .unwrap_or_else(|error| panic!("{round}: {error}")),
            );
        }
        assert_eq!((ids[0], ids[1]), (ids[2], ids[3]));
        assert_eq!(hub_a.events(), [Event::Up(names[1].into(), ids[0])]);
        assert_eq!(hub_z.events(), [Event::Up(names[0].into(), ids[1])]);
        let (mut at_a, mut at_z) = (hub_a.take(ids[0]), hub_z.take(ids[1]));
        assert_eq!(
            tcp(&mut at_a).local_addr().unwrap(),
            tcp(&mut at_z).peer_addr().unwrap(),
            "round {round}"
        );
        a.shutdown().await;
        z.shutdown().await;
    }
}

#[tokio::test]
async fn connect_failures_report_reason() {
    let mut own = config("a@127.0.0.1");
    let closed_address = (HOST, free_port()).into();
    own.addresses.insert("x@127.0.0.1".into(), closed_address);
    own.peer_cookies
        .insert("b@127.0.0.1".into(), "other".into());
    let (_b, _) = {
        let mut config = config("b@127.0.0.1");
        config.ports = 0..=0;
        let (b, hub) = node(config).await;
        let address = SocketAddr::new(HOST, b.port());
        own.addresses.insert("b@127.0.0.1".into(), address);
        own.addresses.insert("c@127.0.0.1".into(), address);
        (b, hub)
    };
    let (a, hub) = node(own).await;
    let reason = async |peer: &str| a.connect(peer, DialReason::Requested).await.unwrap_err();
    let failure = async |peer: &str| match reason(peer).await {
        ConnectError::Handshake { failure, .. } => failure,
        other => panic!("{other}"),
    };
    assert!(matches!(reason("a").await, ConnectError::Name(_)));
    assert!(matches!(
        reason("a@127.0.0.1").await,
        ConnectError::OwnName(_)
    ));
    assert!(matches!(
        reason("nonode@nohost").await,
        ConnectError::NotDistributed
    ));
    assert!(matches!(reason("b@h").await, ConnectError::NameForm { .. }));
    assert!(matches!(
        reason("x@127.0.0.1").await,
        ConnectError::Unreachable { .. }
    ));
    assert!(matches!(
        reason("y@127.0.0.1").await,
        ConnectError::NoAddress(_)
    ));
    assert!(matches!(
        failure("b@127.0.0.1").await,
        HandshakeFailure::CookieRefused
    ));
    assert!(matches!(
        failure("c@127.0.0.1").await,
        HandshakeFailure::Protocol(tiebeam_wire::handshake::HandshakeError::OtherName { .. })
    ));
    assert_eq!(hub.events(), []);
    // Only a peer that may be running counts as missing, which includes one with a short/long name
    // mismatch.
    for (peer, runs) in [
        ("x@127.0.0.1", false),
        ("a@127.0.0.1", false),
        ("b@127.0.0.1", true),
        ("b@h", true),
    ] {
        a.inner.contacts.send_replace(Contacts::default());
        a.connect(peer, DialReason::Reconnect).await.unwrap_err();
        assert_eq!(has_unreachable_peer(&a), runs, "{peer}");
    }
    a.shutdown().await;
    assert!(matches!(reason("b@127.0.0.1").await, ConnectError::Stopped));
}

#[tokio::test]
async fn handshake_reveals_mixed_short_and_long_names() {
    for (own, guessed, actual) in [
        ("a@localhost", "b@localhost", "b@127.0.0.1"),
        ("a@127.0.0.1", "b@127.0.0.1", "b@localhost"),
    ] {
        let (mut own, mut other) = (config(own), config(actual));
        other.ports = 0..=0;
        let (b, _b_hub) = node(other).await;
        let address = SocketAddr::new(HOST, b.port());
        own.addresses.insert(guessed.into(), address);
        let (a, _a_hub) = node(own).await;
        let error = a.connect(guessed, DialReason::Requested).await.unwrap_err();
        assert!(
            matches!(&error, ConnectError::NameForm { peer, .. } if peer.as_str() == actual),
            "{error}"
        );
    }
}

#[tokio::test]
async fn epmd_and_name_failures_report_reason() {
    let mut own = config("a@127.0.0.1");
    own.epmd = EpmdMode::Auto;
    own.epmd_port = free_port();
    let mut other = own.clone();
    other.name = NodeName::parse("a@127.0.0.2").unwrap();
    // Another test could get an ephemeral port as soon as it is free again.
    let port = free_port();
    own.ports = port..=port;
    let (a, _) = node(own).await;
    let conflict = Transport::start(other).await.unwrap_err();
    assert!(matches!(
        conflict,
        StartError::Epmd(crate::epmd::EpmdError::NameTaken { .. })
    ));
    // The error is readable when returned from `main`.
    assert_eq!(format!("{conflict:?}"), conflict.to_string());
    let unknown = a
        .connect("b@127.0.0.1", DialReason::Requested)
        .await
        .unwrap_err();
    assert!(
        matches!(unknown, ConnectError::NotRegistered { .. }),
        "{unknown}"
    );
    let unresolved = a
        .connect("b@no.such.host.invalid", DialReason::Requested)
        .await
        .unwrap_err();
    assert!(
        matches!(unresolved, ConnectError::Host { .. }),
        "{unresolved}"
    );
    let mut same_port = config("c@127.0.0.1");
    same_port.ports = a.port()..=a.port();
    let in_use = Transport::start(same_port).await.unwrap_err();
    assert!(matches!(in_use, StartError::PortsInUse { .. }), "{in_use}");
    a.shutdown().await;
    let mut next = config("c@127.0.0.1");
    next.ports = a.port()..=a.port();
    // A process that another test is spawning briefly holds a copy of the socket.
    let restart = async {
        while Transport::start(next.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let restarted = tokio::time::timeout(Duration::from_secs(30), restart).await;
    restarted.expect("the port is free again");
}

/// A mock epmd that returns `port` for the first `times` lookups, and "not registered" afterwards.
async fn forgetful_epmd(port: u16, times: usize) -> u16 {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let own = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        for attempt in 0.. {
            let (mut stream, _) = listener.accept().await.unwrap();
            let length = stream.read_u16().await.unwrap();
            let mut name = vec![0; usize::from(length)];
            stream.read_exact(&mut name).await.unwrap();
            let name = &name[1..];
            let reply = match attempt < times {
                true => [
                    &[119, 0][..],
                    &port.to_be_bytes(),
                    &[77, 0, 0, 6, 0, 5, 0, u8::try_from(name.len()).unwrap()],
                    name,
                    &[0, 0],
                ]
                .concat(),
                false => vec![119, 1],
            };
            stream.write_all(&reply).await.unwrap();
        }
    });
    own
}

/// Simulates a host whose epmd port is published, but whose distribution port is not.
#[tokio::test]
async fn registered_unreachable_peer_counts_as_missing() {
    let closed = free_port();
    for (times, runs) in [(usize::MAX, true), (1, false)] {
        let mut own = config("a@127.0.0.1");
        own.epmd = EpmdMode::LookUpOnly;
        own.epmd_port = forgetful_epmd(closed, times).await;
        let (a, _) = node(own).await;
        let error = a
            .connect("b@127.0.0.1", DialReason::Reconnect)
            .await
            .unwrap_err();
        assert!(matches!(error, ConnectError::Unreachable { .. }), "{error}");
        assert_eq!(has_unreachable_peer(&a), runs, "known {times} times");
        a.shutdown().await;
    }
}

#[tokio::test]
async fn nok_awaits_incoming_connection() {
    let names = ["a@127.0.0.1", "z@127.0.0.1"];
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    for peer_dials in [true, false] {
        let mut own = config(names[0]);
        let address = listener.local_addr().unwrap();
        own.addresses.insert(names[1].into(), address);
        let (a, _) = node(own).await;
        let before = Instant::now();
        let connect = tokio::spawn({
            let a = a.clone();
            async move { a.connect(names[1], DialReason::Requested).await }
        });
        let (mut dialled, _) = listener.accept().await.unwrap();
        dialled.write_all(b"\0\x04snok").await.unwrap();
        // The attempt has closed its socket, so it has read the `nok`.
        let mut name = Vec::new();
        dialled.read_to_end(&mut name).await.unwrap();
        if peer_dials {
            let mut peer = FakePeer::new(&a);
            peer.send_name(names[1]).await;
            assert_eq!(peer.receive().await, b"sok_simultaneous");
            let challenge = peer.receive().await;
            peer.send_digest("ck", &challenge).await;
            let id = peer.accepted.await.unwrap().unwrap();
            assert_eq!(connect.await.unwrap().unwrap(), id);
        } else {
            tokio::time::pause();
            let error = connect.await.unwrap().unwrap_err();
            assert!(matches!(error, ConnectError::Nok { .. }), "{error}");
            assert!(before.elapsed() >= SETUP_TIME);
        }
    }
}

/// The peer dials simultaneously but cannot reach this node, so only this node can connect.
#[tokio::test]
async fn nok_retries_dial() {
    let (z, _) = node(config("z@127.0.0.1")).await;
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let mut own = config("a@127.0.0.1");
    let address = listener.local_addr().unwrap();
    own.addresses.insert("z@127.0.0.1".into(), address);
    let (a, _) = node(own).await;
    let connect =
        tokio::spawn(async move { a.connect("z@127.0.0.1", DialReason::Requested).await });
    let (mut first, _) = listener.accept().await.unwrap();
    first.write_all(b"\0\x04snok").await.unwrap();
    let (mut second, _) = listener.accept().await.unwrap();
    let mut to_z = TcpStream::connect((HOST, z.port())).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut second, &mut to_z).await });
    connect.await.unwrap().unwrap();
}

/// A client claims the peer's name and disconnects. This node can still connect to the real peer.
#[tokio::test]
async fn failed_incoming_attempt_spares_callers() {
    let [(a, _), (_z, _)] = two_nodes("a@127.0.0.1", "z@127.0.0.1").await;
    let mut peer = FakePeer::new(&a);
    peer.send_name("z@127.0.0.1").await;
    assert_eq!(peer.receive().await, b"sok");
    let connecting = a.connect("z@127.0.0.1", DialReason::Requested);
    tokio::pin!(connecting);
    // The caller waits for the attempt in progress.
    assert!(timeout(Duration::ZERO, &mut connecting).await.is_err());
    drop(peer);
    connecting.await.unwrap();
}

/// A connection may close before its nodeup completes. Later callers must not receive it.
#[tokio::test]
async fn closed_connection_is_never_returned() {
    let slots = Slots::new(&NodeName::parse("a@127.0.0.1").unwrap());
    let dial = || match slots.connect("z@127.0.0.1") {
        Connecting::Wait(outcome, Some(attempt)) => (outcome, attempt),
        _ => panic!("the slot is free"),
    };
    let (first, attempt) = dial();
    let opening = attempt.complete().unwrap();
    slots.down("z@127.0.0.1", opening.id());
    assert!(first.await.is_err(), "this caller asks again");
    let (second, _attempt) = dial();
    opening.opened();
    assert!(second.await.is_err(), "this one, too");
    assert!(matches!(
        slots.connect("z@127.0.0.1"),
        Connecting::Wait(_, None)
    ));
}

/// Short-lived clients share a pool of names to limit atom table growth on BEAM nodes, and must not
/// displace each other.
#[tokio::test]
async fn yielding_dial_spares_duplicate_name_connection() {
    let (peer, hub) = node(config("m@127.0.0.1")).await;
    let duplicate = |should_yield: bool| {
        let mut config = config("a@127.0.0.1");
        let address = SocketAddr::new(HOST, peer.port());
        config.addresses.insert("m@127.0.0.1".into(), address);
        config.yield_at = should_yield.then(|| "m@127.0.0.1".into());
        config
    };
    let (first, _) = node(duplicate(true)).await;
    first
        .connect("m@127.0.0.1", DialReason::Requested)
        .await
        .unwrap();
    let up = hub.await_events(1).await;
    let (second, _) = node(duplicate(true)).await;
    let error = second
        .connect("m@127.0.0.1", DialReason::Requested)
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            ConnectError::Handshake {
                failure: HandshakeFailure::Abandoned,
                ..
            }
        ),
        "{error}"
    );
    assert_eq!(hub.events(), up);
    // A node that does not yield is treated as a later instance of the first.
    let (third, _) = node(duplicate(false)).await;
    third
        .connect("m@127.0.0.1", DialReason::Requested)
        .await
        .unwrap();
    assert!(matches!(
        hub.await_events(3).await[1],
        Event::Superseded(..)
    ));
}

/// A restarted node reconnects in the background. Explicit requests need not wait until those
/// attempts may replace old connections.
#[tokio::test]
async fn explicit_connect_bypasses_yielding_dial() {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let mut own = config("a@127.0.0.1");
    let address = listener.local_addr().unwrap();
    own.addresses.insert("z@127.0.0.1".into(), address);
    let (a, _) = node(own).await;
    let mut background = std::pin::pin!(a.connect("z@127.0.0.1", DialReason::Reconnect));
    let mut requested = std::pin::pin!(a.connect("z@127.0.0.1", DialReason::Requested));
    let mut dialled = tokio::select! {
        biased;
        _ = &mut background => panic!("no answer yet"),
        _ = &mut requested => panic!("no answer yet"),
        accepted = listener.accept() => accepted.unwrap().0,
    };
    dialled.write_all(b"\0\x06salive").await.unwrap();
    tokio::select! {
        _ = &mut requested => panic!("the program gives up, too"),
        retry = listener.accept() => drop(retry.unwrap()),
    }
    assert!(background.await.is_err());
}

#[test]
fn dns_timeout_does_not_imply_absence() {
    let error = |kind: std::io::ErrorKind| ConnectError::Host {
        peer: NodeName::parse("b@h").unwrap(),
        source: Arc::new(kind.into()),
    };
    assert!(error(std::io::ErrorKind::NotFound).is_absence());
    assert!(!error(std::io::ErrorKind::TimedOut).is_absence());
}

/// An unroutable IPv6 address must not mask the error from the IPv4 address.
#[test]
fn most_specific_address_error_wins() {
    let peer = || NodeName::parse("b@h").unwrap();
    let address = SocketAddr::from((HOST, 4369));
    let unreachable = |kind: std::io::ErrorKind| ConnectError::Unreachable {
        peer: peer(),
        address,
        source: Arc::new(kind.into()),
    };
    let epmd = |kind: std::io::ErrorKind| ConnectError::Epmd {
        peer: peer(),
        source: crate::epmd::EpmdError::Unreachable {
            address,
            source: Arc::new(kind.into()),
        },
    };
    let (refused, no_route) = (
        std::io::ErrorKind::ConnectionRefused,
        std::io::ErrorKind::NetworkUnreachable,
    );
    let unknown = ConnectError::NotRegistered {
        peer: peer(),
        epmd: address,
    };
    let ascending = [
        epmd(no_route),
        epmd(refused),
        unknown,
        unreachable(no_route),
        unreachable(refused),
    ];
    for pair in ascending.windows(2) {
        for failures in [[&pair[0], &pair[1]], [&pair[1], &pair[0]]] {
            let failures = failures.into_iter().cloned().collect();
            let reported = ConnectError::most_relevant(failures).unwrap();
            assert_eq!(reported.to_string(), pair[1].to_string());
        }
    }
    assert!(ConnectError::most_relevant(Vec::new()).is_none());
}

/// The peer is handshaking with a node with a duplicate name, so it will not dial.
#[tokio::test]
async fn yielding_dial_does_not_wait_after_nok() {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let mut own = config("a@127.0.0.1");
    let address = listener.local_addr().unwrap();
    own.addresses.insert("z@127.0.0.1".into(), address);
    own.yield_at = Some("z@127.0.0.1".into());
    let (a, _) = node(own).await;
    let connect =
        tokio::spawn(async move { a.connect("z@127.0.0.1", DialReason::Requested).await });
    let (mut dialled, _) = listener.accept().await.unwrap();
    dialled.write_all(b"\0\x04snok").await.unwrap();
    let connected = timeout(SETUP_TIME / 2, connect).await.unwrap().unwrap();
    assert!(matches!(connected, Err(ConnectError::Handshake { .. })));
}

fn has_unreachable_peer(transport: &Transport) -> bool {
    let contacts = transport.inner.contacts.borrow();
    contacts
        .peers()
        .any(|(_, last)| matches!(last, Outcome::Unreachable(_)))
}
