//! Startup and graceful shutdown of a service.

use std::error::Error;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::context::Context;
use super::dispatcher::Server;
use super::environment::{Settings, Variables};
use super::{Interface, log, parent};
use crate::cluster::registry::ServiceOptions;
use crate::node::Node;
use crate::term::Term;

/// A service initialization error. `?` converts other errors into it.
pub type InitError = Box<dyn Error + Send + Sync>;

/// The tag that distinguishes these services from other entries of `Tiebeam.Services`.
const TAG: &str = "rust_service";

/// How long a stopping service still accepts calls, from callers that have just looked it up.
const STRAGGLER_TIME: Duration = Duration::from_millis(100);

/// Maximum time for a supervised service to join the cluster of its parent.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The exit code for invalid settings, as in the CLI.
const USAGE: u8 = 2;

/// Runs a service until SIGTERM, and returns the exit code for `main`.
///
/// Starts a node as the `TIEBEAM_*` variables say, calls `init` to create the service, and then
/// accepts calls. On SIGTERM it deregisters, waits for running calls, drops the service and stops
/// the node. If calls are still running after the drain timeout, it exits the process.
///
/// Do all initialization in `init`. `mix compile` runs the executable with `--contract` to read
/// the method signatures, and `init` is not called then.
pub async fn run<S: Interface>(
    init: impl AsyncFnOnce(Context) -> Result<S, InitError>,
) -> ExitCode {
    if std::env::args_os()
        .nth(1)
        .is_some_and(|it| it == "--contract")
    {
        parent::report("contract", &S::definition().to_term());
        return ExitCode::SUCCESS;
    }
    let variables = Variables::of_process();
    log::start(&variables);
    let (message, code) = match variables.settings() {
        Err(message) => (message, ExitCode::from(USAGE)),
        Ok(settings) => match serve(settings, init).await {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => (with_causes(&*error), ExitCode::FAILURE),
        },
    };
    match variables.is_supervised() {
        true => parent::report("failed", &message.into()),
        false => eprintln!("error: failed to start the service: {message}"),
    }
    code
}

async fn serve<S: Interface>(
    settings: Settings,
    init: impl AsyncFnOnce(Context) -> Result<S, InitError>,
) -> Result<(), InitError> {
    let mut shutdown = pin!(shutdown_signal(settings.parent.is_none())?);
    let context = join(&settings).await?;
    let service = tokio::select! {
        service = init(context.clone()) => service.map(Some),
        () = &mut shutdown => Ok(None),
    };
    let drained = match service {
        Ok(Some(service)) => accept_calls(service, &context, &settings, shutdown).await,
        other => other.map(|_| true),
    };
    if let Some(cluster) = &context.cluster {
        cluster.leave().await;
    }
    context.node.stop().await;
    if !drained? {
        // The runtime would wait for blocking methods forever.
        std::process::exit(1);
    }
    Ok(())
}

/// Starts the node, connects it to its parent or its peers, and joins the cluster.
async fn join(settings: &Settings) -> Result<Context, InitError> {
    let node = Node::start(settings.node.clone()).await?;
    if let Some(parent) = &settings.parent {
        node.connect(parent.as_str()).await?;
    }
    // The cluster waits for running discovery before it bootstraps a Raft group.
    #[cfg(feature = "discovery")]
    for spec in &settings.discover {
        spec.clone().start(&node);
    }
    let cluster = match &settings.cluster {
        Some(config) => Some(node.cluster(config.clone()).await?),
        None => None,
    };
    if let (Some(cluster), Some(parent)) = (&cluster, &settings.parent) {
        let joined =
            cluster.wait_for(|all| all.iter().any(|it| it.node.as_str() == parent.as_str()));
        let joined = timeout(JOIN_TIMEOUT, joined).await;
        joined.map_err(|_| format!("timed out joining the cluster of {parent}"))?;
    }
    node.keep_connected(&settings.join);
    let parent = settings.parent.clone();
    Ok(Context {
        node,
        cluster,
        parent,
    })
}

/// Serves calls until `shutdown` completes. Returns whether all of them have finished.
async fn accept_calls<S: Interface>(
    service: S,
    context: &Context,
    settings: &Settings,
    shutdown: impl Future<Output = ()>,
) -> Result<bool, InitError> {
    let (node, service, definition) = (&context.node, Arc::new(service), S::definition());
    let name = definition.name;
    let server = Server::start(node, &service, definition.methods, settings.limits)?;
    let mut announcement = None;
    if let Some(cluster) = &context.cluster {
        let options = ServiceOptions::new().tag(TAG);
        cluster
            .services()
            .register(name, &server.pid, options)
            .await?;
        if !settings.capabilities.is_empty() {
            let capabilities = settings.capabilities.clone();
            announcement = Some(cluster.capabilities().announce(capabilities).await?);
        }
    }
    match context.parent {
        Some(_) => parent::report("ready", &Term::from(&server.pid)),
        None => {
            let (port, pid) = (node.port(), std::process::id());
            println!("ready {} port={port} pid={pid}", node.name());
        }
    }

    shutdown.await;
    info!("shutting down");
    drop(announcement);
    if let Some(cluster) = &context.cluster
        && let Err(error) = cluster.services().unregister(name, &server.pid).await
    {
        warn!("failed to deregister the service: {error}");
    }
    sleep(STRAGGLER_TIME).await;
    let limit = settings.drain_timeout;
    // The service may also have exported functions and servers.
    let (methods, others) = tokio::join!(timeout(limit, server.drain()), node.drain(limit));
    let drained = methods.is_ok() && others.is_ok();
    if !drained {
        warn!("aborting calls that are still running after {limit:?}; raise the drain timeout");
    }
    Ok(drained)
}

/// Catches SIGTERM from now on. SIGINT is left alone under a supervisor, where Ctrl-C is meant for
/// the shell of the BEAM.
#[cfg(unix)]
fn shutdown_signal(on_interrupt: bool) -> std::io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(match on_interrupt {
        true => SignalKind::interrupt(),
        false => SignalKind::terminate(),
    })?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

#[cfg(not(unix))]
fn shutdown_signal(_: bool) -> std::io::Result<impl Future<Output = ()>> {
    let mut interrupt = tokio::signal::windows::ctrl_c()?;
    Ok(async move {
        interrupt.recv().await;
    })
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut message = error.to_string();
    for cause in std::iter::successors(error.source(), |&error| error.source()) {
        // Some errors repeat their cause in their own message.
        let cause = cause.to_string();
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}
