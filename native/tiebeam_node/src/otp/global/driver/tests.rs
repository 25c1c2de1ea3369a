//! Signals that must not dial their peer, however they interleave with the loss of its connection.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

use tiebeam_wire::flags::Flags;

use super::*;
use crate::epmd::EpmdMode;
use crate::node::connection::{Connection, ConnectionConfig, Reason};
use crate::otp::global::messages::{NewNodes, VERSION};
use crate::setup::{Config, Cookie};
use crate::transport::ConnectionId;

const PEER: &str = "b@127.0.0.1";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a node, and a listener for `PEER` that never accepts, so that a dial stays in progress.
async fn start_node() -> (Node, TcpListener) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let config = Config::new("a@127.0.0.1", Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0)
        .address(PEER, listener.local_addr().unwrap());
    (Node::start(config).await.unwrap(), listener)
}

fn cast(node: &Node, message: Message) {
    node.send(NAME, message.to_term(VERSION)).unwrap();
}

/// Returns the known nodes, once the name server has handled all earlier messages.
async fn known(node: &Node) -> Term {
    let request = NameServerRequest::GetKnown.to_term();
    node.call_term(NAME, request, TIMEOUT).await.unwrap()
}

/// Makes `PEER` known, over a connection that only queues what is sent.
async fn join(node: &Node, id: ConnectionId) -> Arc<Connection> {
    let peer = Atom::of(PEER);
    let limits = ConnectionConfig {
        send_buffer: 0,
        send_queue: 1 << 20,
    };
    let connection = Connection::new(id, peer.clone(), 1, true, false, Flags::OFFERED, &limits);
    node.router().node_up(&connection);
    let new = NewNodes {
        node: peer.clone(),
        ops: Vec::new(),
        external: Vec::new(),
        nodes: vec![(peer, VERSION)],
        version: VERSION,
        requester: None,
    };
    cast(node, Message::NewNodes(new));
    assert_eq!(known(node).await, Term::list([Term::atom(PEER)]));
    connection
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn forwarded_reports_do_not_redial_a_lost_peer() {
    let (node, _listener) = start_node().await;
    for round in 0..500_u32 {
        let connection = join(&node, ConnectionId(round.into())).await;
        for operation in 0..50 {
            let report = Message::LostConnection {
                reporter: Atom::of("c@127.0.0.1"),
                creation: Term::from(i64::from(round)),
                operation,
                lost: Atom::of("d@127.0.0.1"),
            };
            cast(&node, report);
        }
        node.router().node_down(&connection, &Reason::Disconnect);
        assert_eq!(known(&node).await, Term::list([]));
        let redialed = node.router().is_connecting(&connection.peer);
        assert!(!redialed, "round {round}");
    }
}

#[tokio::test]
async fn monitor_without_connection_fires_without_dialing() {
    let (node, _listener) = start_node().await;
    let mut process = node.spawn_anonymous().unwrap();
    let server = (Atom::of(NAME), Atom::of(PEER)).into();
    node.router().monitor_if_connected(process.entry(), server);
    assert!(!node.router().is_connecting(&Atom::of(PEER)));
    let signal = tokio::time::timeout(TIMEOUT, process.recv()).await.unwrap();
    assert!(matches!(signal, Some(Signal::Down { reason, .. }) if reason.is_atom("noconnection")));
}
