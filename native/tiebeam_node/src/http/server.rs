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
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

use super::{Endpoints, page};
use crate::util::log::debug;

/// Maximum number of concurrent connections. A browser and a few monitors need only a handful.
/// Beyond it, a new connection evicts the oldest, which has been served or is idle.
const MAX_CONNECTIONS: usize = 64;

/// Retry delay after `accept` fails, typically for lack of file descriptors.
const NO_SOCKET: Duration = Duration::from_millis(100);

/// Serves [`Endpoints`] on a port of their own, as `tiebeam node --http` does.
#[derive(Debug)]
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    hosts: Vec<String>,
}

impl Server {
    /// Binds the address, which is the only access control. Port 0 picks a free port.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await.map_err(|error| {
            let message = format!("failed to listen for HTTP on {address}: {error}");
            io::Error::new(error.kind(), message)
        })?;
        Ok(Self {
            address: listener.local_addr()?,
            listener,
            hosts: Vec::new(),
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

    /// Serves until the future is dropped.
    pub async fn serve(mut self, endpoints: Endpoints) -> Infallible {
        let name = endpoints.node.name().as_str();
        self.hosts
            .extend(name.split_once('@').map(|(_, host)| host.to_owned()));
        let router: Router = page::routes(&endpoints)
            .route_layer(from_fn_with_state(Arc::from(self.hosts), known))
            // No host check: these responses contain no names, and monitors use any host name.
            .merge(endpoints.probes());
        let service = TowerToHyperService::new(router);
        let mut connections = JoinSet::new();
        let mut oldest = VecDeque::new();
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => TokioIo::new(stream),
                Err(error) => {
                    debug!("failed to accept an HTTP connection: {error}");
                    tokio::time::sleep(NO_SOCKET).await;
                    continue;
                }
            };
            while connections.try_join_next().is_some() {}
            oldest.retain(|connection: &AbortHandle| !connection.is_finished());
            if connections.len() >= MAX_CONNECTIONS {
                if let Some(connection) = oldest.pop_front() {
                    connection.abort();
                }
                // An aborted task keeps its socket until the runtime next schedules it.
                connections.join_next().await;
            }
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                // Probes such as `nc -N` close their side before they read the response.
                .half_close(true)
                .serve_connection(stream, service.clone());
            oldest.push_back(connections.spawn(async move {
                // An error means that the client disconnected or never sent a request.
                let _result = connection.await;
            }));
        }
    }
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
    use super::*;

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
