//! The routes of the status page.

use axum::Router;
use axum::extract::{OriginalUri, Query, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::Endpoints;
use crate::cluster::status::{CSS, HTML, JS, NamePage, RowKind, Status};

/// Content Security Policy: allows only this server's scripts, so that a node name cannot inject
/// one.
const POLICY: (HeaderName, &str) = (
    header::CONTENT_SECURITY_POLICY,
    "default-src 'self'; img-src data:",
);

const FRESH: (HeaderName, &str) = (header::CACHE_CONTROL, "no-store");

/// Allows one scan of the cluster's tables at a time, so that requests cannot occupy all cores.
static SCANS: Semaphore = Semaphore::const_new(1);

pub(super) fn routes<S>(endpoints: &Endpoints) -> Router<S> {
    Router::new()
        .route("/", get(root))
        .route("/index.html", get(index))
        .route("/page.css", get(|| file("text/css; charset=utf-8", CSS)))
        .route(
            "/page.js",
            get(|| file("text/javascript; charset=utf-8", JS)),
        )
        .route("/status", get(status))
        .route("/names", get(names))
        .with_state(endpoints.clone())
}

/// The page's links are relative, so they break at `/prefix`, and `Router::nest` does not route
/// `/prefix/`. The redirect is relative because a proxy may have removed a prefix.
async fn root(OriginalUri(uri): OriginalUri) -> Response {
    match uri.path().rsplit('/').next() {
        None | Some("") => index().await.into_response(),
        Some(segment) => Redirect::temporary(&format!("./{segment}/index.html")).into_response(),
    }
}

async fn index() -> impl IntoResponse {
    file("text/html; charset=utf-8", HTML).await
}

async fn file(kind: &'static str, text: &'static str) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, kind), POLICY, FRESH], text)
}

async fn status(State(endpoints): State<Endpoints>) -> Response {
    let read = move || {
        let readiness = endpoints.check_ready();
        Status::read(&endpoints.node, endpoints.cluster.as_ref(), readiness)
    };
    scan(read).await
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Search {
    search: String,
    kind: Option<RowKind>,
    page: usize,
}

async fn names(State(endpoints): State<Endpoints>, Query(query): Query<Search>) -> Response {
    let read = move |cluster| NamePage::read(&cluster, &query.search, query.kind, query.page);
    scan(move || endpoints.cluster.map(read)).await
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
