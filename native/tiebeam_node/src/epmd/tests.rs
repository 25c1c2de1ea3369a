//! Tests for epmd registration, the embedded epmd, and takeover.

use super::*;
use tiebeam_wire::epmd::{Answer, Registrations};
use tokio::net::TcpSocket;

use crate::ports::{free_port, free_port_at};
use crate::skip::can_bind;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn settings(mode: EpmdMode, port: u16) -> Settings {
    Settings {
        mode,
        port,
        listen: HOST,
        host: HOST.to_string(),
    }
}

fn entry(name: &str, port: u16) -> Entry {
    Entry::new(name, port, false)
}

const LOOPBACK_V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

async fn start(mode: EpmdMode, port: u16, name: &str) -> Result<Registration, EpmdError> {
    Registration::start(settings(mode, port), entry(name, 9)).await
}

/// Polls until `name` is registered.
async fn await_registered(address: SocketAddr, name: &str) {
    let registered = async {
        while !matches!(look_up(address, name).await, Ok(Some(_))) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(20), registered)
        .await
        .unwrap_or_else(|_| panic!("'{name}' is not registered again"));
}

#[tokio::test]
async fn first_node_serves_epmd() {
    let port = free_port();
    let address = SocketAddr::new(HOST, port);
    let a = start(EpmdMode::Auto, port, "a").await.unwrap();
    let b = start(EpmdMode::Client, port, "b").await.unwrap();
    assert_eq!(look_up(address, "b").await.unwrap(), Some(entry("b", 9)));
    assert_eq!(look_up(address, "c").await.unwrap(), None);
    let names = names(address).await.unwrap();
    assert_eq!(names.epmd_port, u32::from(port));
    let found: Vec<_> = names.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(found, ["a", "b"]);

    let conflict = start(EpmdMode::Auto, port, "b").await.unwrap_err();
    assert!(matches!(conflict, EpmdError::NameTaken { name } if name == "b"));
    let served = start(EpmdMode::Serve, port, "c").await.unwrap_err();
    assert!(matches!(served, EpmdError::Serve { .. }));

    b.stop().await;
    let unregistered = async {
        while look_up(address, "b").await.unwrap().is_some() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(10), unregistered)
        .await
        .unwrap();
    a.stop().await;
    let unreachable = look_up(address, "a").await.unwrap_err();
    assert!(matches!(unreachable, EpmdError::Unreachable { .. }));
}

#[tokio::test]
async fn restarted_node_reregisters_immediately() {
    let port = free_port();
    let _epmd = start(EpmdMode::Auto, port, "a").await.unwrap();
    for _ in 0..50 {
        let b = start(EpmdMode::Client, port, "b").await.unwrap();
        b.stop().await;
    }
    // The old node stops only after the new one has tried to register.
    let b = start(EpmdMode::Client, port, "b").await.unwrap();
    let stop = async {
        sleep(NAME_RELEASE_TIMEOUT / 4).await;
        b.stop().await;
    };
    let (restarted, ()) = tokio::join!(start(EpmdMode::Client, port, "b"), stop);
    assert!(restarted.is_ok(), "{restarted:?}");
}

#[tokio::test]
async fn client_mode_requires_epmd() {
    let port = free_port();
    let error = start(EpmdMode::Client, port, "a").await.unwrap_err();
    assert!(matches!(error, EpmdError::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn concurrent_starts_elect_one_server() {
    let port = free_port();
    let (a, b, c) = tokio::join!(
        start(EpmdMode::Auto, port, "a"),
        start(EpmdMode::Auto, port, "b"),
        start(EpmdMode::Auto, port, "c"),
    );
    let _all = (a.unwrap(), b.unwrap(), c.unwrap());
    let names = names(SocketAddr::new(HOST, port)).await.unwrap();
    assert_eq!(names.nodes.len(), 3);
}

#[tokio::test]
async fn embedded_server_fails_over() {
    let port = free_port();
    let address = SocketAddr::new(HOST, port);
    let a = start(EpmdMode::Auto, port, "a").await.unwrap();
    let _b = start(EpmdMode::Auto, port, "b").await.unwrap();
    let _c = start(EpmdMode::Auto, port, "c").await.unwrap();
    a.stop().await;
    await_registered(address, "b").await;
    await_registered(address, "c").await;
    assert_eq!(look_up(address, "a").await.unwrap(), None);
}

#[tokio::test]
async fn malformed_request_closes_only_its_socket() {
    let port = free_port();
    let address = SocketAddr::new(HOST, port);
    let _a = start(EpmdMode::Serve, port, "a").await.unwrap();
    for bytes in [
        &b"\0\0"[..],
        b"\xff\xff",
        b"\0\x03GET",
        b"\0\x02x\0",
        b"\0\x02sa",
        b"\0\x0dx\0\x09M\0\0\x06\0\x06\0\0\0\0",
    ] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut reply = Vec::new();
        // A reset counts as EOF.
        let _ = stream.read_to_end(&mut reply).await;
        assert_eq!(reply, b"", "{}", bytes.escape_ascii());
    }
    let mut killer = TcpStream::connect(address).await.unwrap();
    killer.write_all(b"\0\x01k").await.unwrap();
    let mut reply = Vec::new();
    killer.read_to_end(&mut reply).await.unwrap();
    assert_eq!(reply, b"NO");
    let mut stalled = Vec::new();
    for _ in 0..400 {
        stalled.push(TcpStream::connect(address).await.unwrap());
    }
    assert!(look_up(address, "a").await.unwrap().is_some());
}

#[tokio::test]
async fn ipv4_and_ipv6_nodes_share_epmd() {
    if !can_bind(LOOPBACK_V6) {
        return;
    }
    let unspecified = [
        IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    ];
    // One node serves and the other is its client. Both can be looked up in both address families.
    for serving in [HOST, LOOPBACK_V6].into_iter().chain(unspecified) {
        for joining in [HOST, LOOPBACK_V6] {
            let port = free_port_at(&[HOST, LOOPBACK_V6]);
            let settings = |mode, listen| Settings {
                listen,
                ..settings(mode, port)
            };
            let a = Registration::start(settings(EpmdMode::Auto, serving), entry("a", 9)).await;
            let b = Registration::start(settings(EpmdMode::Auto, joining), entry("b", 9)).await;
            let (a, b) = (a.unwrap(), b.unwrap());
            for host in LOOPBACK {
                let names = names(SocketAddr::new(host, port)).await.unwrap();
                assert_eq!(names.nodes.len(), 2, "{serving} serves, {joining} joins");
            }
            a.stop().await;
            b.stop().await;
        }
    }
}

#[tokio::test]
async fn client_falls_back_to_other_address_family() {
    if !can_bind(LOOPBACK_V6) {
        return;
    }
    let port = free_port_at(&[HOST, LOOPBACK_V6]);
    // A bound socket that is not listening keeps this epmd from serving IPv6.
    let conflict = TcpSocket::new_v6().unwrap();
    conflict.bind(SocketAddr::new(LOOPBACK_V6, port)).unwrap();
    let server = Server::start(&settings(EpmdMode::Serve, port)).unwrap();
    let client = Settings {
        listen: LOOPBACK_V6,
        ..settings(EpmdMode::Client, port)
    };
    let registration = Registration::start(client, entry("a", 9)).await.unwrap();
    let found = look_up(SocketAddr::new(HOST, port), "a").await.unwrap();
    assert_eq!(found, Some(entry("a", 9)));
    registration.stop().await;
    drop((server, conflict));
}

/// A second loopback address stands in for the host's external address.
#[tokio::test]
async fn unreachable_epmd_address_is_detected() {
    if !can_bind([127, 0, 0, 2]) {
        return;
    }
    for (serving, is_served) in [
        (HOST, false),
        (IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2)), true),
    ] {
        let port = free_port();
        let settings = |listen: IpAddr| Settings {
            listen,
            host: listen.to_string(),
            ..settings(EpmdMode::Auto, port)
        };
        let first = Registration::start(settings(serving), entry("a", 9)).await;
        let other_settings = settings(Ipv4Addr::new(127, 0, 0, 2).into());
        let second = Registration::start(other_settings.clone(), entry("b", 9)).await;
        let address = SocketAddr::new(other_settings.listen, port);
        assert_eq!(
            unserved_address(&other_settings).await,
            (!is_served).then_some(address)
        );
        assert_eq!(unserved_address(&settings(HOST)).await, None);
        second.unwrap().stop().await;
        first.unwrap().stop().await;
    }
}

/// Without a request, OTP's epmd logs "got partial packet only" whenever a node starts.
#[tokio::test]
async fn epmd_check_sends_request() {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let settings = settings(EpmdMode::Client, listener.local_addr().unwrap().port());
    let epmd = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = vec![0; Request::Names.encode().len()];
        stream.read_exact(&mut request).await.unwrap();
        request
    };
    let (request, unserved) = tokio::join!(epmd, unserved_address(&settings));
    assert_eq!((request, unserved), (Request::Names.encode(), None));
}

#[tokio::test]
async fn concurrent_lookups_are_coalesced() {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    // A mock epmd that counts requests.
    let queries = tokio::spawn(async move {
        let mut registrations = Registrations::new(address.port(), 4);
        for name in 0..100 {
            let node = entry(&format!("n{name}"), 1000 + name);
            registrations.answer(u64::from(name), true, Request::Alive2(node));
        }
        for queries in 1.. {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut prefix = [0; 2];
            stream.read_exact(&mut prefix).await.unwrap();
            let mut body = vec![0; Request::length(prefix).unwrap()];
            stream.read_exact(&mut body).await.unwrap();
            let request = Request::decode(&body).unwrap();
            if request == Request::Kill {
                return queries - 1;
            }
            let Answer::Close(reply) = registrations.answer(u64::MAX, true, request) else {
                panic!("this epmd takes no registrations");
            };
            stream.write_all(&reply).await.unwrap();
        }
        0
    });
    let directory = Arc::new(Directory::default());
    let mut lookups = tokio::task::JoinSet::new();
    for name in 0..101 {
        let directory = Arc::clone(&directory);
        lookups.spawn(async move {
            let found = directory.lookup(address, &format!("n{name}")).await;
            (name, found.unwrap().map(|node| node.port))
        });
    }
    for (name, port) in lookups.join_all().await {
        assert_eq!(port, (name < 100).then_some(1000 + name));
    }
    read_response(address, &Request::Kill).await.unwrap();
    assert_eq!(queries.await.unwrap(), 2);
}
