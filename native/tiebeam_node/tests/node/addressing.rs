//! Node addressing without epmd, with a separate epmd per host, and over IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tiebeam_node::{Config, ConnectError, Cookie, EpmdMode, Node};
use tiebeam_wire::epmd::Alive2Response;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::ports::free_port_at;
use crate::skip::can_bind;

const TIMEOUT: Duration = Duration::from_secs(60);
const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const HOST_V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

fn config(name: &str, listen: IpAddr) -> Config {
    Config::new(name, Cookie::new("secret"))
        .listen(listen)
        .epmd(EpmdMode::None, 0)
}

async fn stop(nodes: [Node; 2]) {
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn static_addresses_replace_epmd() {
    let a = Node::start(config("a@127.0.0.1", HOST)).await.unwrap();
    assert!(a.creation() > 3, "no creation that an epmd could give");
    // The static address overrides the host in the node name.
    let b = config("b@192.0.2.7", HOST).address("a@127.0.0.1", SocketAddr::new(HOST, a.port()));
    let b = Node::start(b).await.unwrap();
    assert!(b.ping("a@127.0.0.1", TIMEOUT).await.is_ok());
    // The accepting node reuses the same connection.
    assert!(a.ping("b@192.0.2.7", TIMEOUT).await.is_ok());
    let unknown = b.connect("c@127.0.0.1").await;
    assert!(
        matches!(unknown, Err(ConnectError::NoAddress(peer)) if peer.as_str() == "c@127.0.0.1")
    );
    stop([b, a]).await;
}

#[tokio::test]
async fn creations_differ_when_epmd_servers_assign_the_same() {
    let reply = Alive2Response::Ok { creation: 7 }.encode(6);
    let start = || async {
        let epmd = TcpListener::bind((HOST, 0)).await.unwrap();
        let port = epmd.local_addr().unwrap().port();
        let register = async {
            let (mut registration, _) = epmd.accept().await.unwrap();
            registration.write_all(&reply).await.unwrap();
            registration
        };
        let config = config("a@127.0.0.1", HOST).epmd(EpmdMode::Client, port);
        let (node, registration) = tokio::join!(Node::start(config), register);
        (node.unwrap(), registration)
    };
    let (first, _registration) = start().await;
    let (second, _registration) = start().await;
    assert!(first.creation() > 3 && second.creation() > 3);
    assert_ne!(first.creation(), second.creation());
    stop([first, second]).await;
}

#[tokio::test]
async fn all_nodes_may_share_port() {
    let other = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
    if !can_bind(other) {
        return;
    }
    let port = free_port_at(&[HOST, other]);
    let start = async |name: &str, listen| {
        Node::start(config(name, listen).common_port(port))
            .await
            .unwrap()
    };
    let a = start("a@127.0.0.1", HOST).await;
    let b = start("b@127.0.0.2", other).await;
    assert_eq!((a.port(), b.port()), (port, port));
    assert!(a.ping("b@127.0.0.2", TIMEOUT).await.is_ok());
    // A host where no node listens.
    let missing = b.connect("c@127.0.0.3").await;
    assert!(
        matches!(missing, Err(ConnectError::Unreachable { address, .. }) if address.port() == port)
    );
    stop([b, a]).await;
}

#[tokio::test]
async fn node_names_accept_ipv6_addresses() {
    if !can_bind(HOST_V6) {
        return;
    }
    let epmd = free_port_at(&[HOST, HOST_V6]);
    let start = async |name: &str, listen| {
        let config = config(name, listen).epmd(EpmdMode::Auto, epmd);
        Node::start(config).await.unwrap()
    };
    let a = start("a@::1", HOST_V6).await;
    let b = start("b@::1", HOST_V6).await;
    assert!(a.ping("b@::1", TIMEOUT).await.is_ok());
    assert_eq!(b.nodes(), [a.name().clone()]);
    // An IPv4 node registers with the same epmd, and connects using the host in the node name.
    let c = start("c@127.0.0.1", HOST).await;
    assert!(c.ping("a@::1", TIMEOUT).await.is_ok());
    c.stop().await;
    stop([b, a]).await;
}

#[tokio::test]
async fn ipv6_wildcard_listener_is_dual_stack() {
    if !can_bind(HOST_V6) {
        return;
    }
    let all = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    let a = Node::start(config("a@localhost", all)).await.unwrap();
    for host in [HOST, HOST_V6] {
        let address = SocketAddr::new(host, a.port());
        let b = config("b@localhost", HOST).address("a@localhost", address);
        let b = Node::start(b).await.unwrap();
        assert!(b.ping("a@localhost", TIMEOUT).await.is_ok(), "{host}");
        b.stop().await;
    }
    a.stop().await;
}
