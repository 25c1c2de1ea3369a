//! The endpoints in an application's router, and the connection limit. CLI tests cover the rest.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use tiebeam_node::Term;
use tiebeam_node::http::{Endpoints, Server};
use tiebeam_node::testing::{TestCluster, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::unconstrained;

async fn serve(router: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, router).into_future());
    address
}

/// Waits for a response with this status that contains `text`.
async fn expect(address: SocketAddr, path: &str, status: u16, text: &str) {
    eventually(path, async || {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let (request, mut response) = (format!("GET {path} HTTP/1.0\r\n\r\n"), String::new());
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        let matches =
            response.starts_with(&format!("HTTP/1.0 {status}")) && response.contains(text);
        matches.then_some(()).ok_or(response)
    })
    .await;
}

#[tokio::test]
async fn routes_mount_under_any_prefix() {
    let cluster = TestCluster::start(1).await;
    let endpoints = Endpoints::new(cluster.handle(0));
    let router = Router::new()
        .merge(endpoints.probes())
        .nest("/admin/cluster", endpoints.router())
        .nest_service("/slash", endpoints.router());
    let app = serve(router.with_state("the application's state")).await;
    expect(app, "/ready", 200, "ok").await;
    expect(app, "/metrics", 200, "tiebeam_uptime_seconds").await;
    expect(app, "/status", 404, "").await;
    expect(app, "/admin/cluster", 307, "./cluster/index.html").await;
    expect(app, "/admin/cluster/index.html", 200, "page.js").await;
    expect(app, "/admin/cluster/status", 200, "a@127.0.0.1").await;
    expect(app, "/slash", 307, "./slash/index.html").await;
    expect(app, "/slash/", 200, "page.js").await;
    expect(app, "/slash/page.js", 200, "javascript").await;
}

#[tokio::test]
async fn readiness_follows_options_and_drain() {
    let cluster = TestCluster::start(2).await;
    let endpoints = || Endpoints::new(cluster.handle(0));
    let app = serve(endpoints().probes()).await;
    let strict = serve(endpoints().min_members(3).probes()).await;
    expect(strict, "/ready", 503, "sees 2 of 3 members").await;
    expect(app, "/ready", 200, "ok").await;
    cluster.node(0).drain(Duration::MAX).await.unwrap();
    expect(app, "/ready", 503, "is shutting down").await;
    expect(app, "/serving", 503, "is shutting down").await;
    expect(app, "/health", 200, "ok").await;
}

#[tokio::test]
async fn starting_application_gets_no_traffic() {
    let cluster = TestCluster::start(1).await;
    let member = serve(Endpoints::new(cluster.handle(0)).probes()).await;
    let plain = serve(Endpoints::for_node(cluster.node(0)).probes()).await;
    for (is_starting, status, text) in [(true, 503, "is starting"), (false, 200, "ok")] {
        cluster.node(0).set_starting(is_starting);
        for app in [member, plain] {
            expect(app, "/serving", status, text).await;
            expect(app, "/ready", status, text).await;
            expect(app, "/health", 200, "ok").await;
        }
    }
}

#[tokio::test]
async fn survivor_without_a_quorum_serves() {
    let cluster = TestCluster::start(2).await;
    let endpoints = Endpoints::new(cluster.handle(0));
    let (public, private) = (serve(endpoints.serving()), serve(endpoints.router()));
    let (public, private) = (public.await, private.await);
    expect(public, "/serving", 200, "ok").await;
    expect(public, "/metrics", 404, "").await;
    cluster.partition(&[0], &[1]).await;
    expect(private, "/ready", 503, "").await;
    assert_eq!(cluster.handle(0).check_serving(), Ok(()));
}

#[tokio::test]
async fn health_fails_after_a_system_process_exits() {
    let cluster = TestCluster::start(1).await;
    let node = cluster.node(0);
    let member = serve(Endpoints::new(cluster.handle(0)).probes()).await;
    let plain = serve(Endpoints::for_node(node).probes()).await;
    for (app, process, text) in [
        (member, "tiebeam", "has stopped participating"),
        (plain, "rex", "is not responding"),
    ] {
        expect(app, "/health", 200, "ok").await;
        node.send_exit(&node.whereis(process).unwrap(), Term::atom("kill"));
        expect(app, "/health", 503, text).await;
        expect(app, "/ready", 503, text).await;
    }
}

/// The runtime has one thread, which the test blocks. The limit thus holds without any help from
/// the connections' tasks, and a probe does not wait for them.
#[tokio::test]
async fn burst_of_connections_stays_within_the_limit() {
    const LIMIT: usize = 64;
    let cluster = TestCluster::start(1).await;
    let server = Server::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let mut probe = TcpStream::connect(server.address()).await.unwrap();
    probe
        .write_all(b"GET /health HTTP/1.0\r\n\r\n")
        .await
        .unwrap();
    let mut idle = Vec::new();
    for _ in 0..LIMIT + 35 {
        let client = TcpStream::connect(server.address()).await.unwrap();
        idle.push(client.into_std().unwrap());
    }

    let mut serving = pin!(unconstrained(
        server.serve(Endpoints::for_node(cluster.node(0)))
    ));
    assert!(
        poll_fn(|cx| Poll::Ready(serving.as_mut().poll(cx)))
            .await
            .is_pending()
    );
    let (evicted, kept) = idle.split_at(36);
    for client in evicted {
        client.set_nonblocking(false).unwrap();
        client
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        assert_eq!(client.peek(&mut [0]).unwrap(), 0);
    }
    for client in kept {
        assert_eq!(
            client.peek(&mut [0]).unwrap_err().kind(),
            ErrorKind::WouldBlock
        );
    }

    // It is the oldest, but its request had not been read.
    let mut response = String::new();
    probe.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
}
