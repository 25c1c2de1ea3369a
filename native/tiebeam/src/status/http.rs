//! The HTTP status server. It is read-only and exposes no secrets. The listen address is the only
//! access control.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderName, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde::{Deserialize, Serialize};
use tiebeam_node::METRICS_CONTENT_TYPE;
use tiebeam_node::status::{CSS, HTML, JS};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tracing::debug;

use super::Source;
use crate::failure::Failure;

/// Content Security Policy: allows only this server's scripts, so that a node name cannot inject
/// one.
const POLICY: (HeaderName, &str) = (
    header::CONTENT_SECURITY_POLICY,
    "default-src 'self'; img-src data:",
);

const FRESH: (HeaderName, &str) = (header::CACHE_CONTROL, "no-store");

/// Maximum number of concurrent connections. A browser and a few monitors need only a handful.
/// Beyond it, a new connection evicts the oldest, which has been served or is idle.
const MAX_CONNECTIONS: usize = 64;

/// Retry delay after `accept` fails, typically for lack of file descriptors.
const NO_SOCKET: Duration = Duration::from_millis(100);

/// Allows one scan of the cluster's tables at a time, so that requests cannot occupy all cores.
static SCANS: Semaphore = Semaphore::const_new(1);

/// A server that has bound its address.
pub(crate) struct Server {
    listener: TcpListener,
    address: SocketAddr,
}

impl Server {
    pub(crate) async fn bind(address: SocketAddr) -> Result<Self, Failure> {
        let cannot =
            |error| Failure::new(format!("failed to listen for HTTP on {address}: {error}"));
        let listener = TcpListener::bind(address).await.map_err(cannot)?;
        let address = listener.local_addr().map_err(cannot)?;
        Ok(Self { listener, address })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until the future is dropped. `hosts` lists the allowed host names for the page.
    pub(crate) async fn serve(self, source: Source, hosts: Vec<String>) -> Infallible {
        let page = Router::new()
            .route("/", get(|| file("text/html; charset=utf-8", HTML)))
            .route("/page.css", get(|| file("text/css; charset=utf-8", CSS)))
            .route(
                "/page.js",
                get(|| file("text/javascript; charset=utf-8", JS)),
            )
            .route("/status", get(status))
            .route("/names", get(names))
            .route_layer(from_fn_with_state(Arc::from(hosts), known));
        let router = page
            // No host check: these responses contain no names, and monitors use any host name.
            .route("/metrics", get(metrics))
            .route("/health", get(health))
            .route("/ready", get(ready))
            .with_state(source);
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
            if oldest.len() >= MAX_CONNECTIONS
                && let Some(connection) = oldest.pop_front()
            {
                connection.abort();
            }
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(stream, service.clone());
            oldest.push_back(connections.spawn(async move {
                // An error means that the client disconnected or never sent a request.
                let _ended = connection.await;
            }));
        }
    }
}

/// Rejects requests for unknown host names, to prevent DNS rebinding: another site could point its
/// name at this address and read the page as same-origin.
async fn known(State(hosts): State<Arc<[String]>>, request: Request, next: Next) -> Response {
    let header = request.headers().get(header::HOST);
    let named = match (request.uri().authority(), header) {
        (Some(authority), _) => Some(authority.clone()),
        (None, Some(host)) => match Authority::try_from(host.as_bytes()) {
            Ok(authority) => Some(authority),
            Err(_) => return refusal(),
        },
        // Browsers always send a host, so this client is not a browser.
        (None, None) => None,
    };
    match named {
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
    let why = "host name not allowed; open the page by IP address, or start the node with \
               --http-host NAME\n";
    (StatusCode::MISDIRECTED_REQUEST, why).into_response()
}

async fn file(kind: &'static str, text: &'static str) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, kind), POLICY, FRESH], text)
}

async fn status(State(source): State<Source>) -> Response {
    scan(move || source.read_with_inventory()).await
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Search {
    search: String,
    page: usize,
}

async fn names(State(source): State<Source>, Query(query): Query<Search>) -> Response {
    scan(move || source.names(&query.search, query.page)).await
}

/// Runs a potentially slow read on the blocking pool, and responds with JSON.
async fn scan<T: Serialize>(read: impl FnOnce() -> T + Send + 'static) -> Response {
    let permit = SCANS.acquire().await;
    let response = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        ([POLICY, FRESH], axum::Json(read())).into_response()
    });
    let failed = |_panic| StatusCode::INTERNAL_SERVER_ERROR.into_response();
    response.await.unwrap_or_else(failed)
}

async fn metrics(State(source): State<Source>) -> impl IntoResponse {
    let kind = [(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)];
    (kind, source.metrics())
}

/// Returns 200 while the node is a healthy member, otherwise 503 with the reason. A node without a
/// cluster is healthy as long as it responds to peers.
async fn health(State(source): State<Source>) -> impl IntoResponse {
    verdict(source.read().trouble)
}

/// Readiness check for load balancers and rolling restarts. Responds like `/health`.
async fn ready(State(source): State<Source>) -> impl IntoResponse {
    verdict(source.read().waits)
}

fn verdict(why: Option<&'static str>) -> impl IntoResponse {
    match why {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(why) => {
            let why = format!("this node {why}\n");
            (StatusCode::SERVICE_UNAVAILABLE, why)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_shown_under_names_of_its_node() {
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
