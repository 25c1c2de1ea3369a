//! `tiebeam node`: runs a node until it is stopped.

use std::future::pending;
use std::net::SocketAddr;

use serde::Serialize;
#[cfg(feature = "networking")]
use tiebeam_node::http::{Endpoints, Server};
use tiebeam_node::wire::handshake::NodeName;
use tiebeam_node::{ClusterConfig, ClusterError, Config, ConnectError, EpmdMode, Node};
use tracing::info;

use crate::arguments::{Names, NodeArguments, Switch, seconds};
use crate::failure::Failure;
use crate::{client, fixture, sd_notify};

pub(crate) async fn run(arguments: NodeArguments) -> Result<(), Failure> {
    let name = NodeName::parse(&arguments.name).map_err(Failure::usage)?;
    let cluster_id = cluster_id(&arguments)?;
    let peers = peers(&name, &Names::concat(&arguments.join))?;
    let config = Config::new(name.as_str(), arguments.cookie.read()?)
        .hidden(arguments.hidden)
        .connect_all(arguments.connect_all)
        .prevent_overlapping_partitions(arguments.prevent_overlapping_partitions)
        .rejoin(arguments.rejoin);
    let mut config = arguments.network.apply_to(config);
    config.port = arguments.port.or(config.common_port).unwrap_or(0);
    config.epmd = match (arguments.epmd, config.common_port) {
        (Some(epmd), _) => epmd.into(),
        (None, Some(_)) => EpmdMode::None,
        (None, None) => EpmdMode::Auto,
    };
    if let Some(address) = arguments.listen {
        config.listen = address;
    }
    if let Some(tls) = &mut config.tls {
        tls.require_client_certificate = arguments.tls_require_client_cert;
    }
    let shutdown = shutdown_signal()?;
    #[cfg(feature = "networking")]
    let status = match arguments.http {
        Some(address) => Some(Server::bind(address).await?),
        None => None,
    };
    let node = Node::start(config).await.map_err(client::not_started)?;
    let stop = match arguments.fixture {
        true => Some(fixture::host(&node)?),
        false => None,
    };
    // Start discovery first: the cluster waits for it before bootstrapping a Raft group.
    #[cfg(feature = "networking")]
    for discover in arguments.discover.into_iter().flat_map(|specs| specs.0) {
        discover.start(&node);
    }
    let cluster = match arguments.no_cluster {
        true => None,
        false => {
            let mut config = ClusterConfig::from(arguments.profile)
                .cluster_id(cluster_id)
                .join(peers.clone())
                .metadata(arguments.metadata.unwrap_or_default());
            if let Some(evict) = arguments.evict {
                config.evict = evict == Switch::On;
            }
            let voters = Names::concat(&arguments.voters);
            if !voters.is_empty() {
                config = config.voters(voters);
            }
            if let Some(voters) = arguments.expect {
                let invalid =
                    |reason| Failure::usage(format!("invalid --expect {voters}: {reason}"));
                config = config.parse_expect(&voters).map_err(invalid)?;
            }
            config.policy.zone = arguments.zone;
            config = config
                .voter(!arguments.no_vote)
                .ready_when_alone(arguments.ready_when_alone);
            if let Some(timeout) = arguments.bootstrap_timeout {
                config = config.bootstrap_timeout(seconds(timeout));
            }
            if let Some(time) = arguments.replace_after {
                config = config.replace_after(seconds(time));
            }
            if let Some(directory) = arguments.data_dir {
                config = config.data_dir(directory);
            }
            Some(node.cluster(config).await.map_err(no_member)?)
        }
    };
    if let (true, Some(cluster)) = (arguments.fixture, &cluster) {
        fixture::host_member(&node, cluster)?;
    }
    let mut announced = None;
    // Unlike a node name, a capability may contain spaces.
    let capabilities = arguments.capability.iter().map(|name| name.trim());
    let capabilities: Vec<_> = capabilities.filter(|name| !name.is_empty()).collect();
    if let (Some(cluster), false) = (&cluster, capabilities.is_empty()) {
        announced = Some(cluster.capabilities().announce(capabilities).await?);
    }
    node.keep_connected(peers);
    #[cfg(not(feature = "networking"))]
    let (address, served) = (None, pending::<std::convert::Infallible>());
    #[cfg(feature = "networking")]
    let address = status.as_ref().map(Server::address);
    ready(&node, address, arguments.json)?;
    sd_notify::notify(sd_notify::READY);
    #[cfg(feature = "networking")]
    let served = async {
        match status {
            Some(server) => {
                let endpoints = cluster
                    .as_ref()
                    .map_or_else(|| Endpoints::for_node(&node), Endpoints::new);
                server
                    .allow_hosts(Names::concat(&arguments.http_host))
                    .serve(endpoints)
                    .await
            }
            None => pending().await,
        }
    };
    let stopped = async {
        match &stop {
            Some(stop) => stop.notified().await,
            None => pending().await,
        }
    };
    tokio::select! {
        signal = shutdown => info!(signal, "leaving"),
        () = stopped => info!("stopping at a peer's request"),
        never = served => match never {},
    }
    sd_notify::notify(sd_notify::STOPPING);
    if let Some(cluster) = cluster {
        cluster.leave().await;
    }
    drop(announced);
    node.stop().await;
    Ok(())
}

/// Validates that the `--join` nodes use the same name form (short or long) as this node. Skips the
/// node's own name, so that all hosts can share one list.
fn peers(own: &NodeName, join: &[String]) -> Result<Vec<String>, Failure> {
    let mut peers = Vec::new();
    for peer in join {
        let peer = NodeName::parse(peer).map_err(Failure::usage)?;
        if peer.form() != own.form() {
            let own = own.clone();
            return Err(Failure::usage(ConnectError::NameForm { peer, own }));
        }
        if peer != *own {
            peers.push(peer.as_str().to_owned());
        }
    }
    Ok(peers)
}

/// Converts a cluster startup error. Invalid settings are usage errors.
fn no_member(error: ClusterError) -> Failure {
    match error {
        ClusterError::Name(_)
        | ClusterError::Setting(_)
        | ClusterError::Config(_)
        | ClusterError::Policy(_)
        | ClusterError::NothingToKeep => Failure::usage(error),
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

/// Returns the cluster ID, which `--cluster-id` and its alias may both set.
fn cluster_id(arguments: &NodeArguments) -> Result<String, Failure> {
    match (&arguments.cluster_id, &arguments.cluster) {
        (Some(id), Some(alias)) if id != alias => Err(Failure::usage(format!(
            "--cluster-id {id:?} conflicts with its alias --cluster {alias:?}; \
             remove --cluster or TIEBEAM_CLUSTER"
        ))),
        (Some(id), _) | (None, Some(id)) => Ok(id.clone()),
        (None, None) => Ok("default".to_owned()),
    }
}

/// Returns a future that resolves to the name of the first shutdown signal. The handlers are
/// installed immediately, not on the first poll.
#[cfg(unix)]
pub(crate) fn shutdown_signal() -> Result<impl Future<Output = &'static str>, Failure> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
        }
    })
}

#[cfg(not(unix))]
pub(crate) fn shutdown_signal() -> Result<impl Future<Output = &'static str>, Failure> {
    Ok(async {
        match tokio::signal::ctrl_c().await {
            Ok(()) => "Ctrl-C",
            Err(_) => pending().await,
        }
    })
}
