//! Health checks, metrics and the status page, as [axum] 0.8 routes. Requires the feature `http`.
//!
//! The routes are read-only and unauthenticated. See the [guide](crate::guide::monitoring).

mod page;
mod server;
mod socket;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::any;

use crate::cluster::membership::{ClusterHandle, HealthError, METRICS_CONTENT_TYPE};
use crate::node::Node;

pub use server::Server;

/// The HTTP endpoints of a node. Mount them in your router, or pass them to a [`Server`].
///
/// ```
/// # fn app(cluster: tiebeam_node::ClusterHandle) -> axum::Router {
/// let endpoints = tiebeam_node::http::Endpoints::new(&cluster);
/// axum::Router::new()
///     .merge(endpoints.serving())
///     .nest_service("/admin/cluster", endpoints.router())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Endpoints {
    node: Node,
    cluster: Option<ClusterHandle>,
    min_members: usize,
    require_leader: Option<bool>,
}

impl Endpoints {
    /// Creates the endpoints of a cluster member.
    pub fn new(cluster: &ClusterHandle) -> Self {
        Self {
            cluster: Some(cluster.clone()),
            ..Self::for_node(cluster.node())
        }
    }

    /// Creates the endpoints of a node without a cluster. It is healthy while it responds to peers,
    /// and ready until it [drains](Node::drain). The readiness options do not apply.
    pub fn for_node(node: &Node) -> Self {
        Self {
            node: node.clone(),
            cluster: None,
            min_members: 1,
            require_leader: None,
        }
    }

    /// Sets the minimum number of alive members for readiness, including this node. Defaults to 1.
    pub fn min_members(mut self, count: usize) -> Self {
        self.min_members = count;
        self
    }

    /// Sets whether readiness requires a known leader. By default it does if there are voters.
    pub fn require_leader(mut self, require: bool) -> Self {
        self.require_leader = Some(require);
        self
    }

    /// Returns only the route `/serving`, which reveals nothing about the cluster and can be public.
    pub fn serving<S>(&self) -> Router<S> {
        Router::new()
            .route("/serving", any(serving))
            .with_state(self.clone())
    }

    /// Returns the routes `/serving`, `/health`, `/ready` and `/metrics`. They accept any method,
    /// such as HAProxy's default, `OPTIONS`.
    pub fn probes<S>(&self) -> Router<S> {
        self.serving()
            .route("/health", any(health))
            .route("/ready", any(ready))
            .route("/metrics", any(metrics))
            .with_state(self.clone())
    }

    /// Returns all routes: the status page at `/`, its data, and the [probes](Self::probes). The
    /// page shows node and process names, so mount it behind your own authentication.
    pub fn router<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        page::routes(self).merge(self.probes())
    }

    fn check_ready(&self) -> Result<(), HealthError> {
        match &self.cluster {
            Some(cluster) => cluster.check_ready_with(self.min_members, self.require_leader),
            None => self.node.check_ready(),
        }
    }
}

async fn serving(State(endpoints): State<Endpoints>) -> impl IntoResponse {
    check_response(match &endpoints.cluster {
        Some(cluster) => cluster.check_serving().err(),
        None => endpoints.node.check_ready().err(),
    })
}

async fn health(State(endpoints): State<Endpoints>) -> impl IntoResponse {
    check_response(match &endpoints.cluster {
        Some(cluster) => cluster.explain(&cluster.troubles()),
        None => Vec::from_iter(endpoints.node.check_health().err().map(|it| it.to_string())),
    })
}

async fn ready(State(endpoints): State<Endpoints>) -> impl IntoResponse {
    let (status, headers, mut body) = check_response(endpoints.check_ready().err());
    if let Some(reason) = endpoints
        .cluster
        .as_ref()
        .and_then(ClusterHandle::unavailable_reason)
    {
        body += &format!("singletons cannot run: {reason}\n");
    }
    (status, headers, body)
}

async fn metrics(State(endpoints): State<Endpoints>) -> impl IntoResponse {
    let text = match &endpoints.cluster {
        Some(cluster) => cluster.prometheus(),
        None => endpoints.node.prometheus(),
    };
    ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], text)
}

fn check_response(
    errors: impl IntoIterator<Item = impl std::fmt::Display>,
) -> (StatusCode, [(header::HeaderName, &'static str); 1], String) {
    let line = |error| format!("this node {error}\n");
    let reasons: String = errors.into_iter().map(line).collect();
    let (status, body) = match reasons.is_empty() {
        true => (StatusCode::OK, "ok\n".to_owned()),
        false => (StatusCode::SERVICE_UNAVAILABLE, reasons),
    };
    (status, [(header::CACHE_CONTROL, "no-store")], body)
}
