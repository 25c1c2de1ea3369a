//! An HTTP server for the endpoints.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

use super::socket::Socket;
use super::{Endpoints, page};
use crate::util::log::debug;

/// Maximum number of concurrent connections. A browser and a few monitors need only a handful.
/// Beyond it, a new connection evicts the oldest that has no unread request.
const MAX_CONNECTIONS: usize = 64;

/// How long a new connection waits if all others have an unread request.
const READ_DELAY: Duration = Duration::from_millis(1);

/// Retry delay after `accept` fails, typically for lack of file descriptors.
const NO_SOCKET: Duration = Duration::from_millis(100);

/// Serves [`Endpoints`] on a port of their own, as `tiebeam node --http` does.
///
/// Any peer gets the probes and the metrics. The status page and its data go to loopback peers only.
#[derive(Debug)]
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    hosts: Vec<String>,
    remote_status: bool,
}

impl Server {
    /// Binds the address. Port 0 picks a free port.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await.map_err(|error| {
            let message = format!("failed to listen for HTTP on {address}: {error}");
            io::Error::new(error.kind(), message)
        })?;
        Ok(Self {
            address: listener.local_addr()?,
            listener,
            hosts: Vec::new(),
            remote_status: false,
        })
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Allows further host names for the status page. IP addresses, unqualified names and the host
    /// in the node name are always allowed.
    #[must_use]
    pub fn allow_hosts(mut self, hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.hosts.extend(hosts.into_iter().map(Into::into));
        self
    }

    /// Sets whether all peers get the status page and its data, without authentication. They show
    /// the names of processes and locks, and the exit reasons of children. Defaults to `false`.
    #[must_use]
    pub fn allow_remote_status(mut self, allow: bool) -> Self {
        self.remote_status = allow;
        self
    }

    /// Returns a function that selects the routes for a peer.
    fn routers(&self, endpoints: &Endpoints) -> impl Fn(IpAddr) -> Router + use<> {
        let name = endpoints.node.name().as_str();
        let own_host = name.split_once('@').map(|(_, host)| host.to_owned());
        let hosts: Arc<[String]> = self.hosts.iter().cloned().chain(own_host).collect();
        let page = || page::routes(endpoints);
        let open = page().route_layer(from_fn_with_state(hosts, known));
        let closed = page().route_layer(from_fn(forbidden));
        // No host check: these responses contain no names, and monitors use any host name.
        let [open, closed] = [open, closed].map(|page| page.merge(endpoints.probes()));
        let remote_status = self.remote_status;
        move |peer| match remote_status || peer.to_canonical().is_loopback() {
            true => open.clone(),
            false => closed.clone(),
        }
    }

    /// Serves until the future is dropped.
    pub async fn serve(self, endpoints: Endpoints) -> Infallible {
        let router_for = self.routers(&endpoints);
        let mut connections = JoinSet::new();
        let mut oldest = VecDeque::new();
        loop {
            let (stream, peer) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    debug!("failed to accept an HTTP connection: {error}");
                    tokio::time::sleep(NO_SOCKET).await;
                    continue;
                }
            };
            while connections.try_join_next().is_some() {}
            if oldest.len() >= MAX_CONNECTIONS {
                evict(&mut oldest).await;
            }
            let socket = Socket::new(stream);
            let service = TowerToHyperService::new(router_for(peer.ip()));
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                // Probes such as `nc -N` close their side before they read the response.
                .half_close(true)
                .serve_connection(TokioIo::new(socket.clone()), service);
            let served = socket.clone();
            let task = connections.spawn(async move {
                // An error means that the client disconnected or never sent a request.
                let _result = connection.await;
                served.close();
            });
            oldest.push_back((socket, task));
        }
    }
}

/// Makes room for one connection. It waits for the runtime only if no request has been read yet.
async fn evict(oldest: &mut VecDeque<(Socket, AbortHandle)>) {
    oldest.retain(|(socket, _)| !socket.is_closed());
    if oldest.len() < MAX_CONNECTIONS {
        return;
    }
    let find_idle = || {
        oldest
            .iter()
            .position(|(socket, _)| !socket.has_unread_bytes())
    };
    if find_idle().is_none() {
        tokio::time::sleep(READ_DELAY).await;
    }
    if let Some((socket, task)) = oldest.remove(find_idle().unwrap_or(0)) {
        socket.close();
        task.abort();
    }
}

async fn forbidden(_request: Request, _next: Next) -> Response {
    let reason = "the status page is only served to loopback peers; forward the port, or start the \
                  node with --http-remote-status or TIEBEAM_HTTP_REMOTE_STATUS=true (in Rust: \
                  Server::allow_remote_status)\n";
    (StatusCode::FORBIDDEN, reason).into_response()
}

/// Rejects requests for unknown host names, to prevent DNS rebinding: another site could point its
/// name at this address and read the page as same-origin.
async fn known(State(hosts): State<Arc<[String]>>, request: Request, next: Next) -> Response {
    let header = request.headers().get(header::HOST);
    let requested_host = match (request.uri().authority(), header) {
        (Some(authority), _) => Some(authority.clone()),
        (None, Some(host)) => match Authority::try_from(host.as_bytes()) {
            Ok(authority) => Some(authority),
            Err(_) => return refusal(),
        },
        // Browsers always send a host, so this client is not a browser.
        (None, None) => None,
    };
    match requested_host {
        Some(authority) if !is_known(authority.host(), &hosts) => refusal(),
        _ => next.run(request).await,
    }
}

/// Whether `host` is an IP address, an unqualified name (which no other site can own), or in
/// `hosts`.
fn is_known(host: &str, hosts: &[String]) -> bool {
    let host = host.trim_end_matches('.');
    let address = host.trim_start_matches('[').trim_end_matches(']');
    address.parse::<IpAddr>().is_ok()
        || !host.contains('.')
        || hosts.iter().any(|known| known.eq_ignore_ascii_case(host))
}

fn refusal() -> Response {
    let reason = "host name not allowed; open the page by IP address, or start the node with \
               --http-host NAME or TIEBEAM_HTTP_HOST=NAME (in Rust: Server::allow_hosts)\n";
    (StatusCode::MISDIRECTED_REQUEST, reason).into_response()
}

#[cfg(test)]
mod tests {
    use hyper::service::Service as _;

    use super::*;
    use crate::node::Node;
    use crate::setup::{Config, Cookie, EpmdMode};

    #[tokio::test]
    async fn status_goes_to_loopback_peers_only() {
        let config = Config::new("a@127.0.0.1", Cookie::new("secret")).epmd(EpmdMode::None, 0);
        let endpoints = Endpoints::for_node(&Node::start(config).await.unwrap());
        let status = async |remote, peer: &str, path: &str| {
            let server = Server::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
            let router =
                server.allow_remote_status(remote).routers(&endpoints)(peer.parse().unwrap());
            let request = Request::get(path).body(axum::body::Body::empty()).unwrap();
            TowerToHyperService::new(router)
                .call(request)
                .await
                .unwrap()
                .status()
        };
        for path in ["/", "/index.html", "/status", "/names"] {
            for peer in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
                assert_eq!(status(false, peer, path).await, StatusCode::OK);
            }
            for peer in ["192.0.2.1", "2001:db8::1", "::ffff:192.0.2.1"] {
                assert_eq!(status(false, peer, path).await, StatusCode::FORBIDDEN);
                assert_eq!(status(true, peer, path).await, StatusCode::OK);
            }
        }
        for path in ["/serving", "/health", "/ready", "/metrics"] {
            assert_eq!(status(false, "192.0.2.1", path).await, StatusCode::OK);
        }
    }

    #[test]
    fn host_check_accepts_node_names() {
        let hosts = ["db1.example.org".to_owned()];
        for host in [
            "127.0.0.1",
            "[::1]",
            "localhost",
            "db1",
            "DB1.example.org",
            "db1.example.org.",
        ] {
            assert!(is_known(host, &hosts), "{host}");
        }
        for host in [
            "evil.example",
            "db1.example.org.evil.example",
            "127.0.0.1.evil.example",
        ] {
            assert!(!is_known(host, &hosts), "{host}");
        }
    }
}
