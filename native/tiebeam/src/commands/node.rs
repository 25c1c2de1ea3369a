//! `tiebeam node`: runs a node until it is stopped.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use tiebeam_node::{Application, ApplicationError, ClusterError, Node, shutdown_signal};
use tracing::info;

use crate::arguments::NodeArguments;
use crate::failure::Failure;
use crate::{client, sd_notify};

pub(crate) async fn run(arguments: NodeArguments) -> Result<(), Failure> {
    let cookie = arguments.cookie.read()?;
    let mut values = arguments.network.values;
    values.add_variable("discovery");
    // Only so that it is refused.
    values.add_variable("cluster");
    let mut settings = values.settings(&arguments.name, &cookie)?;
    #[cfg(feature = "networking")]
    settings
        .discover
        .extend(arguments.discover.into_iter().flat_map(|specs| specs.0));
    // This node runs no application, so there are no calls to wait for.
    settings.drain_timeout = Duration::ZERO;
    let signal = shutdown_signal()?;
    let app = Application::start(settings).await.map_err(not_started)?;
    #[cfg(feature = "fixture")]
    let stop = arguments.fixture.then(|| host_fixture(&app)).transpose()?;
    ready(app.node(), app.http_address(), arguments.json)?;
    sd_notify::notify(sd_notify::READY);
    let stopped = async {
        #[cfg(feature = "fixture")]
        if let Some(stop) = &stop {
            return stop.notified().await;
        }
        pending::<()>().await;
    };
    tokio::select! {
        signal = signal => info!(signal, "leaving"),
        () = stopped => info!("stopping at a peer's request"),
    }
    sd_notify::notify(sd_notify::STOPPING);
    app.shutdown().await;
    Ok(())
}

/// Hosts the fixture's services. The returned value is notified when a peer requests a stop.
#[cfg(feature = "fixture")]
fn host_fixture(app: &Application) -> Result<std::sync::Arc<tokio::sync::Notify>, Failure> {
    let stop = crate::fixture::host(app.node())?;
    if let Ok(cluster) = app.cluster() {
        crate::fixture::host_member(app.node(), cluster)?;
    }
    Ok(stop)
}

/// Converts a startup error. Invalid settings are usage errors.
fn not_started(error: ApplicationError) -> Failure {
    match error {
        ApplicationError::Node(error) => client::not_started(error),
        ApplicationError::Settings(_)
        | ApplicationError::Cluster(
            ClusterError::Name(_)
            | ClusterError::Setting(_)
            | ClusterError::Config(_)
            | ClusterError::Policy(_)
            | ClusterError::NoDataDir
            | ClusterError::NoNodeList(_)
            | ClusterError::NothingToKeep,
        ) => Failure::usage(error),
        error => error.into(),
    }
}

/// The readiness line printed for the parent process.
#[derive(Serialize)]
struct Ready<'a> {
    node: &'a str,
    port: u16,
    /// OS process ID.
    pid: u32,
    /// URL of the status page, if enabled.
    http: Option<String>,
}

fn ready(node: &Node, http: Option<SocketAddr>, json: bool) -> Result<(), Failure> {
    let ready = Ready {
        node: node.name().as_str(),
        port: node.port(),
        pid: std::process::id(),
        http: http.map(|address| format!("http://{address}/")),
    };
    if json {
        return client::print_json(&ready);
    }
    let Ready {
        node,
        port,
        pid,
        http,
    } = ready;
    client::print(format_args!("ready {node} port={port} pid={pid}"))?;
    match http {
        Some(address) => client::print(format_args!("{address}")),
        None => Ok(()),
    }
}
