//! Completes the names in a discovery result whose part before the `@` is not known exactly, by
//! asking epmd on their hosts. The rule is [`Basename`].

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use tiebeam_core::discovery::Basename;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::epmd_hosts::{NoEpmd, list_names};
use super::names::at_host;
use crate::node::Node;

/// Timeout for one epmd. Stale addresses do not respond, and delay the dials to all others.
const EPMD_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of hosts that are asked concurrently.
const MAX_QUERIES: usize = 64;

/// Stands for the nodes of a host whose epmd does not respond.
pub(super) const EPMD: &str = "epmd";

/// Replaces the inexact names in `nodes` with the application's nodes on their hosts. Returns the
/// other nodes that may belong to it. `guesses` is whether the strategy uses this node's basename
/// for want of a configured one.
pub(super) async fn identify(node: &Node, guesses: bool, nodes: &mut Vec<String>) -> Vec<String> {
    let own = guesses.then(|| node.alive());
    let connected: Vec<_> = node
        .nodes()
        .into_iter()
        .chain(node.hidden_nodes())
        .collect();
    let (mut queries, mut replies) = (JoinSet::new(), Vec::new());
    for name in std::mem::take(nodes) {
        let parts = name
            .split_once('@')
            .filter(|_| node.transport().uses_epmd(&name));
        let Some((basename, host)) =
            parts.and_then(|(alive, host)| Some((Basename::parse(alive, own)?, host)))
        else {
            nodes.push(name);
            continue;
        };
        let is_there = |peer: &&str| {
            peer.split_once('@')
                .is_some_and(|(alive, at)| at == host && basename.matches(alive))
        };
        let before = nodes.len();
        nodes.extend(
            connected
                .iter()
                .map(|peer| peer.as_str())
                .filter(is_there)
                .map(str::to_owned),
        );
        if nodes.len() == before {
            if queries.len() >= MAX_QUERIES {
                replies.extend(queries.join_next().await.and_then(Result::ok));
            }
            let (host, port) = (host.to_owned(), node.epmd_port());
            queries.spawn(async move { (name, registered(&host, port).await) });
        }
    }
    replies.extend(queries.join_all().await);
    let mut unknown = BTreeSet::new();
    for (name, registered) in replies {
        if let Some((alive, host)) = name.split_once('@')
            && let Some(basename) = Basename::parse(alive, own)
        {
            let identified = basename.identify(registered);
            nodes.extend(identified.nodes.iter().map(|alive| at_host(alive, host)));
            unknown.extend(identified.unknown.iter().map(|alive| at_host(alive, host)));
        }
    }
    for name in nodes.iter_mut().filter(|name| is_alias(node, name)) {
        node.name().as_str().clone_into(name);
    }
    unknown.into_iter().collect()
}

/// Whether a name has this node's basename, at an address on which it listens.
fn is_alias(node: &Node, name: &str) -> bool {
    let host = name
        .split_once('@')
        .filter(|(alive, _)| *alive == node.alive());
    let Some(Ok(address)) = host.map(|(_, host)| host.parse::<IpAddr>()) else {
        return false;
    };
    let listen = node.transport().listen_address();
    // Only a local address is routed from itself. Connecting a UDP socket sends nothing.
    let source = || {
        let socket = UdpSocket::bind((listen, 0))?;
        socket.connect((address, node.port()))?;
        socket.local_addr()
    };
    address == listen || listen.is_unspecified() && source().is_ok_and(|it| it.ip() == address)
}

/// The basenames that a host's epmd lists.
async fn registered(host: &str, port: u16) -> Vec<String> {
    match timeout(EPMD_TIMEOUT, list_names(host, port)).await {
        Ok(Ok(reply)) => reply.nodes.into_iter().map(|entry| entry.name).collect(),
        Ok(Err(error)) if error.is::<NoEpmd>() => Vec::new(),
        Ok(Err(_)) | Err(_) => vec![EPMD.to_owned()],
    }
}
