//! Distribution over TLS on loopback: accepted and rejected connections.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::certificates::Authority;
use tiebeam_node::{
    Binary, Config, ConnectError, Cookie, EpmdMode, HandshakeFailure, Node, NodeEvent, Signal,
    StartError, Term, TlsConfig, TlsError, TlsFailure,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};
use tokio_rustls::rustls::crypto::{CryptoProvider, GetRandomFailed, SecureRandom, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::version::TLS12;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedCipherSuite};
use tokio_rustls::{TlsAcceptor, TlsConnector};

const TIMEOUT: Duration = Duration::from_secs(60);
const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn config(name: &str) -> Config {
    Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(HOST)
        .epmd(EpmdMode::None, 0)
}

fn secured(name: &str, tls: TlsConfig) -> Config {
    config(name).tls(tls)
}

/// Starts a node with a static address for `peer`.
async fn start_with_peer(peer: &Node, config: Config) -> Node {
    let address = SocketAddr::new(HOST, peer.port());
    let config = config.address(peer.name().as_str(), address);
    Node::start(config).await.unwrap()
}

fn failure(outcome: Result<(), ConnectError>) -> HandshakeFailure {
    match outcome {
        Err(ConnectError::Handshake { failure, .. }) => failure,
        outcome => panic!("a failed handshake expected: {outcome:?}"),
    }
}

/// Returns the result of a connection from one node to another.
async fn dialled(listens: Config, dials: Config) -> Result<(), ConnectError> {
    let server = Node::start(listens).await.unwrap();
    let client = start_with_peer(&server, dials).await;
    let outcome = client.connect("a@127.0.0.1").await;
    match outcome {
        Ok(()) => assert!(client.ping("a@127.0.0.1", TIMEOUT).await.is_ok()),
        Err(_) => assert!(server.nodes().is_empty() && server.hidden_nodes().is_empty()),
    }
    client.stop().await;
    server.stop().await;
    outcome
}

/// A client-only node needs no certificate.
fn client_config(tls: TlsConfig) -> Config {
    secured("b", tls).epmd(EpmdMode::LookUpOnly, 0).hidden(true)
}

#[tokio::test]
async fn messages_of_all_sizes_round_trip() {
    let authority = Authority::new();
    let tls = authority
        .member(&["127.0.0.1"])
        .require_client_certificate(true);
    let a = Node::start(secured("a", tls.clone())).await.unwrap();
    let b = start_with_peer(&a, secured("b", tls)).await;
    // The reply proves that the connection is up on both sides.
    b.ping("a@127.0.0.1", TIMEOUT).await.unwrap();
    assert_eq!(a.nodes(), [b.name().clone()]);
    let (mut at_a, mut at_b) = (a.spawn("sizes").unwrap(), b.spawn("sizes").unwrap());
    // Covers frames that span TLS records and fragmented messages, in both directions concurrently.
    for size in [0, 1, 16_384, 65_537, 3 << 20] {
        let bytes: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        let term = Term::Binary(Binary::from(bytes));
        a.send(("sizes", "b@127.0.0.1"), term.clone()).unwrap();
        b.send(("sizes", "a@127.0.0.1"), term.clone()).unwrap();
        for process in [&mut at_a, &mut at_b] {
            match timeout(TIMEOUT, process.recv()).await.unwrap() {
                Some(Signal::Message(received)) => assert!(received == term, "{size} bytes"),
                other => panic!("a message expected: {other:?}"),
            }
        }
    }
    // The peer sees a clean close, and reconnecting works.
    let mut events = a.monitor_nodes();
    assert!(b.disconnect("a@127.0.0.1"));
    assert!(matches!(
        timeout(TIMEOUT, events.recv()).await.unwrap(),
        Some(NodeEvent::Down { node, .. }) if node == *b.name()
    ));
    assert!(b.ping("a@127.0.0.1", TIMEOUT).await.is_ok());
    b.stop().await;
    a.stop().await;
}

/// The provider stays installed for the other tests, to which it behaves like ring.
#[tokio::test]
async fn installed_provider_is_used_and_none_is_installed() {
    #[derive(Debug)]
    struct Counted(AtomicUsize);

    impl SecureRandom for Counted {
        fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
            self.0.fetch_add(1, Ordering::Relaxed);
            ring::default_provider().secure_random.fill(bytes)
        }
    }

    static RANDOM: Counted = Counted(AtomicUsize::new(0));
    let authority = Authority::new();
    let tls = authority.member(&["127.0.0.1"]);
    let connect = || dialled(secured("a", tls.clone()), secured("b", tls.clone()));
    connect().await.unwrap();
    let provider = CryptoProvider {
        secure_random: &RANDOM,
        ..ring::default_provider()
    };
    assert!(provider.install_default().is_ok());
    connect().await.unwrap();
    assert!(RANDOM.0.load(Ordering::Relaxed) > 0);
}

#[tokio::test]
async fn untrusted_authority_is_rejected() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let hosts = &["127.0.0.1"];
    let listens = || secured("a", ours.member(hosts).require_client_certificate(true));

    let foreign_ca = secured("b", theirs.member(hosts));
    let failed = failure(dialled(listens(), foreign_ca).await);
    let HandshakeFailure::Tls(TlsFailure::Certificate(reason)) = &failed else {
        panic!("{failed:?}");
    };
    assert!(reason.contains("unknown issuer"), "{reason}");

    let signed_elsewhere = secured("b", theirs.certify(ours.trust(), hosts, 4000));
    let failed = failure(dialled(listens(), signed_elsewhere).await);
    let HandshakeFailure::Tls(TlsFailure::Alert(reason)) = &failed else {
        panic!("{failed:?}");
    };
    assert!(reason.contains("does not trust the issuer"), "{reason}");

    assert!(
        dialled(listens(), secured("b", ours.member(hosts)))
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn client_certificate_requirement_is_configurable() {
    let authority = Authority::new();
    let member = authority.member(&["127.0.0.1"]);
    let open = secured("a", member.clone());
    assert!(
        dialled(open, client_config(authority.trust()))
            .await
            .is_ok()
    );
    let closed = secured("a", member.require_client_certificate(true));
    let failed = failure(dialled(closed, client_config(authority.trust())).await);
    let HandshakeFailure::Tls(TlsFailure::Alert(reason)) = &failed else {
        panic!("{failed:?}");
    };
    assert!(reason.contains("requires a certificate"), "{reason}");
}

#[tokio::test]
async fn hostname_verification_is_on_by_default() {
    let authority = Authority::new();
    let wrong_host = || secured("a", authority.member(&["other.example", "127.0.0.2"]));
    let member = authority.member(&["127.0.0.1"]);
    let failed = failure(dialled(wrong_host(), secured("b", member.clone())).await);
    let HandshakeFailure::Tls(TlsFailure::Certificate(reason)) = &failed else {
        panic!("{failed:?}");
    };
    assert!(reason.contains("not valid for the host"), "{reason}");
    let unverified = secured("b", member.verify_host(false));
    assert!(dialled(wrong_host(), unverified.clone()).await.is_ok());

    // The rest is still verified.
    let other_authority = Authority::new();
    let failed = failure(
        dialled(
            secured("a", other_authority.member(&["127.0.0.1"])),
            unverified.clone(),
        )
        .await,
    );
    assert!(failed.to_string().contains("unknown issuer"), "{failed}");
    let old = authority.certify(authority.trust(), &["other.example"], 2020);
    let failed = failure(dialled(secured("a", old), unverified).await);
    assert!(failed.to_string().contains("expired"), "{failed}");
}

#[tokio::test]
async fn client_hostname_is_not_verified() {
    let authority = Authority::new();
    let listens = authority
        .member(&["127.0.0.1"])
        .require_client_certificate(true);
    let named_otherwise = authority.member(&["other.example"]);
    assert!(
        dialled(secured("a", listens), secured("b", named_otherwise))
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn tls_and_plaintext_nodes_cannot_connect() {
    let authority = Authority::new();
    let member = || authority.member(&["127.0.0.1"]);
    let failed = failure(dialled(config("a"), secured("b", member())).await);
    assert!(
        matches!(failed, HandshakeFailure::Tls(TlsFailure::Closed)),
        "{failed:?}"
    );
    let failed = failure(dialled(secured("a", member()), config("b")).await);
    assert!(failed.to_string().contains("one side uses TLS"), "{failed}");
}

#[tokio::test]
async fn invalid_tls_config_fails_startup() {
    let authority = Authority::new();
    let combined = authority.member(&["127.0.0.1"]);
    let (certificate, key) = combined.identity.clone().unwrap();
    let other_key = authority.member(&["127.0.0.1"]).identity.unwrap().1;
    let start = async |tls: TlsConfig| match Node::start(secured("a", tls)).await {
        Err(StartError::Tls(error)) => error,
        outcome => panic!("an error of TLS expected: {outcome:?}"),
    };
    let missing = start(TlsConfig::new("/nonexistent/ca.pem")).await;
    assert!(matches!(missing, TlsError::Read { .. }), "{missing}");
    let no_certificate = start(TlsConfig::new(&key)).await;
    assert!(
        matches!(no_certificate, TlsError::Empty { .. }),
        "{no_certificate}"
    );
    let no_key = start(authority.trust().identity(&certificate, &certificate)).await;
    assert!(
        matches!(
            no_key,
            TlsError::Empty {
                wanted: "private key",
                ..
            }
        ),
        "{no_key}"
    );
    let separate = start(authority.trust().identity(&certificate, &other_key)).await;
    assert!(matches!(separate, TlsError::Identity { .. }), "{separate}");
    let none = start(authority.trust()).await;
    assert!(matches!(none, TlsError::NoIdentity), "{none}");
}

/// With TLS 1.2, rustls closes a connection at the cipher suite's confidentiality limit.
#[tokio::test]
async fn tls12_cipher_has_no_record_limit() {
    let authority = Authority::new();
    let tls = authority.member(&["127.0.0.1"]);
    let (certificate, key) = tls.identity.clone().unwrap();
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(&tls.ca).unwrap())
        .unwrap();
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    // These peers prefer cipher suites that have such a limit.
    let provider = Arc::new(ring::default_provider());
    let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .unwrap();
    let records = |suite| match suite {
        Some(SupportedCipherSuite::Tls12(suite)) => suite.common.confidentiality_limit,
        suite => panic!("TLS 1.2 expected: {suite:?}"),
    };

    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let peer = listener.local_addr().unwrap();
    let node = Node::start(secured("a", tls).address("b@127.0.0.1", peer))
        .await
        .unwrap();
    let stream = TcpStream::connect((HOST, node.port())).await.unwrap();
    let dialled = TlsConnector::from(Arc::new(client))
        .connect(HOST.into(), stream)
        .await
        .unwrap();
    let suite = dialled.get_ref().1.negotiated_cipher_suite();
    assert_eq!(records(suite), u64::MAX);

    let accepted = async {
        let (stream, _) = listener.accept().await.unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(server));
        let accepted = acceptor.accept(stream).await.unwrap();
        accepted.get_ref().1.negotiated_cipher_suite()
    };
    // The peer is not a node, and disconnects after the TLS handshake.
    let (_, suite) = tokio::join!(node.connect("b@127.0.0.1"), accepted);
    assert_eq!(records(suite), u64::MAX);
    node.stop().await;
}

/// Certificates are rotated every few weeks, in several steps, on running nodes.
#[tokio::test]
async fn new_connections_use_renewed_certificates() {
    let (old, new) = (Authority::new(), Authority::new());
    let tls = old.member(&["127.0.0.1"]);
    let (certificate, key) = tls.identity.clone().unwrap();
    let a = Node::start(secured("a", tls)).await.unwrap();
    let trusts = async |authority: &Authority| {
        let b = start_with_peer(&a, client_config(authority.trust())).await;
        let connected = b.connect("a@127.0.0.1").await;
        b.stop().await;
        connected.is_ok()
    };
    assert!(trusts(&old).await && !trusts(&new).await);

    let (new_certificate, new_key) = new.member(&["127.0.0.1"]).identity.unwrap();
    std::fs::rename(new_certificate, &certificate).unwrap();
    assert!(trusts(&old).await, "half of the files are of no use");
    std::fs::rename(new_key, &key).unwrap();
    assert!(trusts(&new).await && !trusts(&old).await);
    a.stop().await;
}

/// PEM data can lose its newlines in environment variables. Errors must not leak the key.
#[tokio::test]
async fn pem_parsing_is_lenient_and_redacts_keys() {
    let authority = Authority::new();
    let tls = authority.member(&["127.0.0.1"]);
    let (certificate, key) = tls.identity.clone().unwrap();
    let pem = std::fs::read_to_string(&key).unwrap();
    let marked = pem.lines().nth(1).unwrap()[8..24].to_owned();
    let start = async |text: &str| {
        std::fs::write(&key, text).unwrap();
        let started = Node::start(secured("a", tls.clone())).await;
        match started {
            Ok(node) => {
                node.stop().await;
                Ok(())
            }
            Err(error) => Err(format!("{error} {error:?}")),
        }
    };
    for saved in [
        pem.clone(),
        pem.replace('\n', "\r\n"),
        pem.replace('\n', "\\n"),
        pem.replace('\n', " "),
        pem.replace('\n', ""),
        format!("\u{feff}{pem}"),
        format!("Bag Attributes: none\n{pem}"),
        pem.lines().map(|line| format!("    {line}\n")).collect(),
    ] {
        assert_eq!(start(&saved).await, Ok(()), "{saved}");
    }
    let half = &pem[..pem.len() / 2];
    let encrypted = pem.replace("PRIVATE", "ENCRYPTED PRIVATE");
    let (begin, body) = pem.split_once('\n').unwrap();
    let old = format!("{begin}\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n{body}");
    for (saved, cause) in [
        (half, "no matching END marker"),
        (&pem.replace("MI", "M?I"), "malformed data"),
        (&encrypted, "is encrypted"),
        (&old, "is encrypted"),
    ] {
        let error = start(saved).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
        assert!(!error.contains(&marked), "{error}");
        // The key must not appear as a byte list either.
        let bytes = format!("{:?}", marked.as_bytes());
        assert!(!error.contains(bytes.trim_matches(['[', ']'])), "{error}");
    }
    // Two CA certificates, concatenated without a newline.
    std::fs::write(&key, &pem).unwrap();
    let other = Authority::new();
    let [one, two] =
        [&authority, &other].map(|issuer| std::fs::read_to_string(issuer.trust().ca).unwrap());
    std::fs::write(&tls.ca, format!("{}{}", two.trim_end(), one.trim_end())).unwrap();
    let peer = other.member(&["127.0.0.1"]);
    let trusts_both = TlsConfig::new(&tls.ca).identity(certificate, &key);
    let peer = TlsConfig::new(&tls.ca).identity(
        &peer.identity.as_ref().unwrap().0,
        &peer.identity.as_ref().unwrap().1,
    );
    assert!(
        dialled(secured("a", peer), secured("b", trusts_both))
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn unsuitable_certificate_reports_cause() {
    let authority = Authority::new();
    let dials = || secured("b", authority.member(&["127.0.0.1"]));
    let future = authority.certify_within(authority.trust(), &["127.0.0.1"], 3000..4000);
    let failed = failure(dialled(secured("a", future), dials()).await);
    assert!(failed.to_string().contains("not valid yet"), "{failed}");
    let failed = failure(dialled(secured("a", authority.self_signed()), dials()).await);
    assert!(
        failed.to_string().contains("it is a CA certificate"),
        "{failed}"
    );
}

#[tokio::test]
#[ignore = "full tier"]
async fn stalled_tls_handshake_times_out() {
    let authority = Authority::new();
    let tls = authority.member(&["127.0.0.1"]);
    let a = Node::start(secured("a", tls)).await.unwrap();
    let port = a.port();
    let stall = async |bytes: &[u8]| {
        let before = Instant::now();
        let mut stalled = TcpStream::connect((HOST, port)).await.unwrap();
        stalled.write_all(bytes).await.unwrap();
        // Treat a reset as EOF.
        let read = stalled.read(&mut [0; 16]).await.unwrap_or(0);
        assert_eq!(read, 0);
        // Matches OTP's `net_setuptime`.
        assert!(before.elapsed() > Duration::from_secs_f64(6.9));
    };
    // No data, and a partial TLS record.
    tokio::join!(stall(b""), stall(b"\x16\x03\x01"));
    a.stop().await;
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_peers() {
    let authority = Authority::new();
    let tls = authority.member(&["127.0.0.1"]);
    // Under load, the legitimate peer's handshake is also slow.
    let with_long_timeout = |name, tls| secured(name, tls).net_setuptime(TIMEOUT);
    let a = Node::start(with_long_timeout("a", tls.clone()))
        .await
        .unwrap();
    let mut stalled = Vec::new();
    for _ in 0..400 {
        stalled.push(TcpStream::connect((HOST, a.port())).await.unwrap());
    }
    let b = start_with_peer(&a, with_long_timeout("b", tls)).await;
    b.ping("a@127.0.0.1", TIMEOUT).await.unwrap();
    b.stop().await;
    a.stop().await;
}
