//! An axum application in an Elixir cluster. docs/rust_application.md explains it.

use std::env;
use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use rand::seq::SliceRandom;
use tiebeam_node::application::Settings;
use tiebeam_node::http::Endpoints;
use tiebeam_node::prelude::*;
use tiebeam_node::{Groups, LeadershipError, Locks, ServiceOptions, Strategy, Token};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{Level, debug, error, info, warn};
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// Timeout of one call. After it, a request tries the next catalog.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum wait for HTTP requests at shutdown. axum would wait for a stalled client forever.
const HTTP_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let _flush_at_exit = start_logging();
    let signal = shutdown_signal()?;
    let host = env::var("BIND").unwrap_or_else(|_| "0.0.0.0".to_owned());
    let port = env::var("PORT").map_or(Ok(8080), |port| port.parse())?;
    let listener = TcpListener::bind((host, port)).await?;

    let mut settings = Settings::from_env()?;
    settings.starting = true;
    let app = Application::start(settings).await?;
    let (node, cluster) = (app.node(), app.cluster()?);
    let supervisor = supervisor(node, cluster).start(node).await?;

    let (stop_http, http_stopped) = oneshot::channel::<()>();
    let http = axum::serve(listener, router(node, cluster))
        .with_graceful_shutdown(async { _ = http_stopped.await });
    let http = tokio::spawn(http.into_future());
    node.set_starting(false);
    println!("{} is up; press Ctrl-C to stop", node.name());

    // If the supervisor gives up, exit with an error, so that the platform restarts the program.
    let root = supervisor.pid();
    let result = tokio::select! {
        _ = signal => Ok(()),
        reason = node.wait_for_exit(&root) => Err(format!("the supervisor exited: {reason}")),
    };
    app.shutdown_with(async {
        drop(stop_http);
        if timeout(HTTP_DRAIN_TIMEOUT, http).await.is_err() {
            warn!("aborting unfinished HTTP requests");
        }
        supervisor.stop().await;
    })
    .await;
    Ok(result?)
}

/// Writes the log and panics on a separate thread, so that a stalled pipe blocks no process.
fn start_logging() -> WorkerGuard {
    let (writer, guard) = tracing_appender::non_blocking(std::io::stdout());
    let filter = env::var("RUST_LOG").ok().and_then(|text| text.parse().ok());
    tracing_subscriber::registry()
        .with(filter.unwrap_or_else(|| Targets::new().with_default(Level::INFO)))
        .with(tracing_subscriber::fmt::layer().with_writer(writer))
        .init();
    std::panic::set_hook(Box::new(|panic| error!("{panic}")));
    guard
}

fn router(node: &Node, cluster: &ClusterHandle) -> Router {
    Router::new()
        .route("/quote/{item}", get(quote))
        .with_state((node.clone(), cluster.groups()))
        .merge(Endpoints::new(cluster).serving())
}

/// Responds with an item's price, including tax.
async fn quote(
    State((node, groups)): State<(Node, Groups)>,
    Path(item): Path<String>,
) -> Result<String, StatusCode> {
    let price = price(&node, &groups, &item).await?;
    let tax = node.call("tax", &price, CALL_TIMEOUT).await;
    let tax: i64 = tax.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    Ok(format!("{}\n", price + tax))
}

/// Calls the catalog on any Elixir node. A read is safe to retry on the next one.
async fn price(node: &Node, groups: &Groups, item: &str) -> Result<i64, StatusCode> {
    let request = (Term::atom("price"), item);
    let mut catalogs = groups.members("catalog");
    catalogs.shuffle(&mut rand::rng());
    for catalog in catalogs {
        match node
            .call::<_, Result<i64, Term>>(catalog.pid, &request, CALL_TIMEOUT)
            .await
        {
            Ok(price) => return price.map_err(|_| StatusCode::NOT_FOUND),
            Err(error) => debug!("failed to call a catalog: {error}"),
        }
    }
    Err(StatusCode::SERVICE_UNAVAILABLE)
}

fn supervisor(node: &Node, cluster: &ClusterHandle) -> Supervisor {
    let tax = ChildSpec::server("tax", || Tax)
        .named("tax")
        .registered(&cluster.registry(), format!("tax:{}", node.name()))
        .service(&cluster.services(), "tax", ServiceOptions::new());
    let locks = cluster.locks();
    let settlement = ChildSpec::process("settlement", move |_| settle_under_lock(locks.clone()));
    Supervisor::new(Strategy::OneForOne)
        .child(tax)
        .child(settlement)
}

/// Replies to a price with its tax.
struct Tax;

impl GenServer for Tax {
    type Call = i64;
    type Cast = ();
    type Reply = i64;

    async fn handle_call(&mut self, price: i64, _: &ReplyTo, _: &Process) -> Answer<i64> {
        Answer::Reply(price / 5)
    }
}

/// Runs on every replica. One holds the lock, and the others wait to take over.
async fn settle_under_lock(locks: Locks) -> Result<(), Term> {
    loop {
        match locks.with("settlement", None, settle).await {
            Ok(()) | Err(LeadershipError::Held { .. }) => {}
            Err(error) => {
                warn!("settlement is paused: {error}");
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Stands for work that only one node may do. Real work would attach the token to each write.
async fn settle(token: Token) {
    info!(%token, "this node settles the orders");
    loop {
        debug!(%token, "settled a batch");
        sleep(Duration::from_millis(50)).await;
    }
}
