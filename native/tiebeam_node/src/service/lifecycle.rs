//! Startup and graceful shutdown of a service.

pub(super) mod context;
pub(super) mod environment;
pub(super) mod health;
pub(super) mod init_arg;
pub(super) mod lazy_node;
pub(super) mod memory;
pub(super) mod secrets;
#[cfg(unix)]
pub(super) mod signals;

use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::channel::Channel;
use super::channel::frame::Kind;
use super::channel::local::{self, Stop};
use super::dispatcher::Dispatcher;
use super::invocation::{Failure, catch_panic};
use super::log::parent;
use super::remote::rpc;
use super::{Interface, log, remote};
use crate::application::shutdown::leave_and_stop;
use crate::application::shutdown_signal;
use crate::cluster::membership::ClusterHandle;
use crate::cluster::membership::metrics::ServiceHandles;
use crate::cluster::registry::ServiceOptions;
use crate::node::Node;
use crate::term::{Pid, Term};
use crate::util::causes::with_causes;
use crate::util::log::{error, info, warn};
use context::Context;
use environment::{Settings, Variables};
use lazy_node::LazyNode;

/// A service initialization error. `?` converts other errors into it.
pub type InitError = Box<dyn Error + Send + Sync>;

/// The tag that distinguishes these services from other entries of `Tiebeam.Services`.
const TAG: &str = "rust_service";

/// The version of the calls between nodes. Callers skip an instance without this tag.
const VERSION_TAG: &str = "rust_service_v2";

/// How long streams and abandoned calls may delay a restart, for which new calls are waiting.
const RESTART_GRACE: Duration = Duration::from_secs(1);

/// How long a stopping service still accepts calls, from callers that have just looked it up.
const LATE_CALL_GRACE: Duration = Duration::from_millis(100);

/// Maximum time for a supervised service to join the cluster of its parent.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The exit code for invalid settings, as in the CLI.
const USAGE: u8 = 2;

/// Runs a service, and returns the exit code for `main`.
///
/// Reads the `TIEBEAM_*` variables, calls `init` to create the service, and accepts calls until
/// its supervisor stops it or, if it is remote, until SIGTERM. It then deregisters, waits for
/// running calls, drops the service and stops its node. If calls are still running after the drain
/// timeout, it exits the process.
///
/// Do all initialization in `init`. `mix compile` runs the executable with `--contract` to read
/// the method signatures, and `init` is not called then. Before `init`, this function also removes
/// the cookie from the environment, so that subprocesses do not inherit it. No other thread may
/// call C functions that read the environment at that moment.
pub async fn run<S: Interface>(
    init: impl AsyncFnOnce(Context) -> Result<S, InitError>,
) -> ExitCode {
    if std::env::args_os()
        .nth(1)
        .is_some_and(|argument| argument == "--contract")
    {
        parent::report("contract", &S::definition().to_term());
        return ExitCode::SUCCESS;
    }
    #[cfg(unix)]
    signals::reset_for_subprocesses();
    let variables = Variables::from_process();
    secrets::remove_from_environment();
    if let Some(Err(error)) = variables.text("CHANNEL").map(Channel::open) {
        eprintln!("error: failed to connect to the supervisor: {error}");
        return ExitCode::FAILURE;
    }
    log::start(&variables);
    let (message, code) = match variables.settings() {
        Err(message) => (message, ExitCode::from(USAGE)),
        Ok(settings) => match serve(settings, init).await {
            Ok(code) => return code,
            Err(error) => (with_causes(&*error), ExitCode::FAILURE),
        },
    };
    match Channel::get() {
        Some(channel) => report(channel, "failed", message.into()),
        None => eprintln!("error: failed to start the service: {message}"),
    }
    code
}

async fn serve<S: Interface>(
    settings: Settings,
    init: impl AsyncFnOnce(Context) -> Result<S, InitError>,
) -> Result<ExitCode, InitError> {
    let stop = watch::Sender::new(None);
    if Channel::get().is_some() {
        // A supervised service catches SIGTERM and ignores it: systemd sends it to the whole unit,
        // while the application still needs the service. Ctrl-C is meant for the BEAM's shell.
        #[cfg(unix)]
        let _ = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    } else {
        let (signal, stop) = (shutdown_signal()?, stop.clone());
        tokio::spawn(async move {
            signal.await;
            stop.send_replace(Some(Stop::Shutdown));
        });
    }
    let node = Arc::new(LazyNode::new(&settings));
    let cluster = match settings.needs_node {
        true => join(node.start().await?, &settings).await?,
        false => None,
    };
    let context = Context {
        node,
        cluster,
        init_arg: Arc::clone(&settings.init_arg),
    };
    let service = tokio::select! {
        service = catch_panic(async { Ok(init(context.clone()).await) }) => Some(service),
        _ = requested(&stop) => None,
    };
    log::forward_log_crate();
    let code = match service {
        Some(Ok(Ok(service))) => accept_calls(service, &context, &settings, stop).await,
        Some(Ok(Err(error))) => Err(error),
        Some(Err(Failure::Panic(message))) => Err(format!("panicked: {message}").into()),
        _ => Ok(Some(ExitCode::SUCCESS)),
    };
    if let Some(channel) = Channel::get() {
        channel.flush();
    }
    if let Some(node) = context.node.get() {
        leave_and_stop(node, context.cluster.as_ref()).await;
    }
    // The runtime would wait for blocking methods forever.
    Ok(code?.unwrap_or_else(|| std::process::exit(1)))
}

/// Joins the cluster, and serves the HTTP endpoints until the process exits.
async fn join(node: &Node, settings: &Settings) -> Result<Option<ClusterHandle>, InitError> {
    let application = settings.application.as_ref().map_err(String::as_str)?;
    node.set_starting(true);
    let cluster = application.connect(node).await?;
    #[cfg(feature = "http")]
    if let Some(server) = application.bind_http().await? {
        use crate::http::Endpoints;

        let endpoints = cluster.as_ref().map(Endpoints::new);
        tokio::spawn(server.serve(endpoints.unwrap_or_else(|| Endpoints::for_node(node))));
    }
    if let (Some(cluster), Some(parent)) = (&cluster, &settings.parent) {
        let joined = cluster.wait_for(|all| {
            all.iter()
                .any(|member| member.node.as_str() == parent.as_str())
        });
        let joined = timeout(JOIN_TIMEOUT, joined).await;
        joined.map_err(|_| format!("timed out joining the cluster of {parent}"))?;
    }
    Ok(cluster)
}

/// Serves calls until a stop or a fault. Returns the exit code, unless calls are still running.
async fn accept_calls<S: Interface>(
    service: S,
    context: &Context,
    settings: &Settings,
    stop: watch::Sender<Option<Stop>>,
) -> Result<Option<ExitCode>, InitError> {
    let (service, definition) = (Arc::new(service), S::definition());
    let (name, limit) = (definition.name, settings.drain_timeout);
    let dispatcher = Dispatcher::new(&service, definition, settings.limits)?;
    let (mut registered, mut announcement) = (None, None);
    dispatcher
        .handles
        .tags
        .get_or_init(|| settings.tags.clone());
    let receiver = accept_remote_calls(context, name, &dispatcher)?;
    if let (Some(cluster), Some(pid)) = (&context.cluster, receiver) {
        let options = ServiceOptions::new().tag(TAG).tag(VERSION_TAG);
        let options = options.tags(settings.tags.iter().map(String::as_str));
        cluster.services().register(name, &pid, options).await?;
        registered = Some(pid);
        if let Ok(application) = &settings.application {
            announcement = application.announce(Some(cluster)).await?;
        }
    }
    if let Some(node) = context.node.get() {
        let gauge = node.extension::<ServiceHandles>();
        gauge.0.get_or_init(|| dispatcher.handles.count());
    }
    if let Some(node) = context.node.get() {
        node.set_starting(false);
    }
    if let Some(channel) = Channel::get() {
        local::start(channel, Arc::clone(&dispatcher), stop.clone())?;
        report(
            channel,
            "ready",
            registered.as_ref().map_or(Term::atom("nil"), Term::from),
        );
    } else {
        let (node, pid) = (context.node(), std::process::id());
        println!("ready {} port={} pid={pid}", node.name(), node.port());
    }

    let fault = async {
        let fault = dispatcher.health.fault(settings.limits).await;
        error!("{fault}; the service exits after its running calls");
        // The other methods stay available meanwhile.
        let replied = timeout(limit, dispatcher.replied()).await;
        (
            fault,
            if replied.is_ok() {
                limit
            } else {
                limit.min(RESTART_GRACE)
            },
        )
    };
    let (code, limit) = tokio::select! {
        _ = requested(&stop) => (ExitCode::SUCCESS, limit),
        (fault, limit) = fault => {
            match Channel::get() {
                Some(channel) => report(channel, "fault", fault.into()),
                None => _ = stop.send_replace(Some(Stop::Restart)),
            }
            (ExitCode::FAILURE, limit)
        }
    };
    let reason = requested(&stop).await;
    info!("shutting down");
    drop(announcement);
    if let (Some(cluster), Some(pid)) = (&context.cluster, &registered) {
        if let Err(error) = cluster.services().unregister(name, pid).await {
            warn!("failed to deregister the service: {error}");
        }
        sleep(LATE_CALL_GRACE).await;
    }
    // The service may also have exported functions and servers.
    let others = async {
        match context.node.get() {
            Some(node) => node.drain(limit).await.is_ok(),
            None => true,
        }
    };
    let start = Instant::now();
    let drained = tokio::join!(timeout(limit, drain(&dispatcher, reason, limit)), others);
    let drop_time = match reason {
        Stop::Shutdown => limit.saturating_sub(start.elapsed()).max(RESTART_GRACE),
        Stop::Restart => RESTART_GRACE,
    };
    let is_dropped = timeout(drop_time, dispatcher.handles.stop()).await.is_ok();
    match drained {
        (Ok(true), true) if is_dropped => return Ok(Some(code)),
        (Ok(true), true) => warn!("aborting the `Drop` of values behind handles"),
        (Ok(false), true) => warn!("aborting abandoned calls"),
        _ => warn!("aborting calls still running after the drain; raise the drain timeout"),
    }
    Ok(None)
}

/// Accepts calls on the node, once it has started. Returns the process that receives them, unless
/// Elixir callers use only the channel.
fn accept_remote_calls<S: Interface>(
    context: &Context,
    name: &'static str,
    dispatcher: &Arc<Dispatcher<S>>,
) -> Result<Option<Pid>, InitError> {
    let dispatcher = Arc::clone(dispatcher);
    if context.cluster.is_none() && Channel::get().is_some() {
        let start = move |node: &Node| match remote::start(node, Arc::clone(&dispatcher)) {
            Ok(pid) => rpc::export(node, &pid, name, &dispatcher),
            Err(error) => error!("failed to export the methods: {error}"),
        };
        context.node.on_start(start);
        return Ok(None);
    }
    let pid = remote::start(context.node(), Arc::clone(&dispatcher))?;
    dispatcher.handles.dispatcher.get_or_init(|| pid.clone());
    rpc::export(context.node(), &pid, name, &dispatcher);
    Ok(Some(pid))
}

/// Refuses new calls, and waits for the running ones. Returns whether all have finished.
async fn drain<S: Interface>(dispatcher: &Dispatcher<S>, reason: Stop, limit: Duration) -> bool {
    dispatcher.refuse_calls();
    if reason == Stop::Shutdown {
        dispatcher.callers_finished().await;
        // Nobody waits for the remaining calls, and they may never return.
        let grace = (limit / 10).max(RESTART_GRACE / 4);
        return timeout(grace, dispatcher.idle()).await.is_ok();
    }
    let _ = tokio::join!(
        dispatcher.replied(),
        timeout(RESTART_GRACE, dispatcher.idle())
    );
    dispatcher.interrupt_streams();
    timeout(RESTART_GRACE / 4, dispatcher.idle()).await.is_ok()
}

async fn requested(stop: &watch::Sender<Option<Stop>>) -> Stop {
    let mut stop = stop.subscribe();
    let reason = stop.wait_for(Option::is_some).await;
    reason
        .ok()
        .and_then(|reason| *reason)
        .unwrap_or(Stop::Shutdown)
}

fn report(channel: &Channel, tag: &'static str, value: Term) {
    channel.report(Kind::Control, &Term::tuple([Term::atom(tag), value]));
}
