//! Discovery through epmd on a list of hosts, like OTP's `net_adm:world/0`.

use std::net::SocketAddr;

use tiebeam_core::discovery::Basename;
use tiebeam_wire::epmd::NamesResponse;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Discovery, DiscoveryError, Found, names};
use crate::epmd::{self, EpmdError};
use crate::node::Node;
use crate::transport::SETUP_TIME;
use crate::util::host::lookup_host;
use crate::util::list;
use crate::util::resolver::is_unknown_host;

/// Maximum number of addresses tried per host, in order, until one responds.
const MAX_ADDRESSES: usize = 4;

/// Discovers the nodes registered with each host's epmd. They are named `alive@host` with the host
/// exactly as given, so spell it as it appears in node names.
///
/// epmd does not distinguish hidden from visible nodes, so shells, tools and other Erlang
/// applications such as RabbitMQ are found too, unless [`EpmdHosts::matching`] filters them out. An
/// unrelated node in the result keeps the first node unready.
///
/// A host without a matching node counts as a node that is down, and one that does not respond as
/// a node that cannot be reached. [Bootstrap](crate::guide::bootstrap) waits for both, as it does
/// with a [`NodeList`](super::NodeList).
#[derive(Clone, Debug)]
#[must_use]
pub struct EpmdHosts {
    hosts: Vec<String>,
    pattern: String,
    port: Option<u16>,
}

impl EpmdHosts {
    /// Finds all nodes on these hosts. An element may list several, separated by commas or
    /// whitespace.
    pub fn new(hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            hosts: list::flatten(hosts),
            pattern: "*".to_owned(),
            port: None,
        }
    }

    /// Filters nodes by the name before the `@`. A trailing `*` makes it a prefix match.
    pub fn matching(mut self, pattern: impl Into<String>) -> Self {
        self.pattern = pattern.into();
        self
    }

    /// Sets the epmd port for all hosts. Defaults to the local node's epmd port.
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// Returns the same search for other hosts.
    pub(super) fn with_hosts(&self, hosts: Vec<String>) -> Self {
        Self {
            hosts,
            ..self.clone()
        }
    }
}

impl Discovery for EpmdHosts {
    fn describe(&self) -> String {
        format!("epmd {}", self.hosts.join(","))
    }

    fn has_source(&self) -> bool {
        !self.hosts.is_empty()
    }

    async fn find(&mut self, node: &Node) -> Result<Found, DiscoveryError> {
        let port = self.port.unwrap_or_else(|| node.epmd_port());
        let mut queries = JoinSet::new();
        for host in self.hosts.iter().cloned() {
            queries.spawn(async move {
                let reply = list_names(&host, port).await;
                (host, reply)
            });
        }
        let mut found = Found::all(Vec::<String>::new());
        let own = node.name().as_str();
        for (host, reply) in queries.join_all().await {
            found.complete &= !reply.as_ref().is_err_and(|error| !error.is::<NoEpmd>());
            let entries = reply.into_iter().flat_map(|reply| reply.nodes);
            let mut registered: Vec<_> = entries.map(|entry| entry.name).collect();
            // This node need not be registered.
            if names::at_host(node.alive(), &host) == own {
                registered.push(node.alive().to_owned());
            }
            let basenames = match Basename::parse(&self.pattern, None) {
                Some(prefix) => prefix.identify(registered).nodes,
                None => vec![self.pattern.clone()],
            };
            let on_host = basenames.iter().map(|alive| names::at_host(alive, &host));
            found.nodes.extend(on_host);
        }
        // The result accounts for each host, so it cannot be stale. It shows that by including this
        // node.
        if !self.hosts.is_empty() {
            found.nodes.push(own.to_owned());
        }
        found.nodes.sort();
        found.nodes.dedup();
        Ok(found)
    }
}

/// Error for a host without nodes: it refuses the connection, or does not resolve yet. The first
/// node of a cluster gets this from all other hosts.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NoEpmd(DiscoveryError);

pub(super) async fn list_names(host: &str, port: u16) -> Result<NamesResponse, DiscoveryError> {
    let no_address = |reason: &str| format!("the host {host} has no address{reason}");
    let lookup = timeout(SETUP_TIME, lookup_host(host, port)).await;
    let addresses: Vec<SocketAddr> = lookup
        .map_err(|_| format!("timed out resolving the host {host}"))?
        .map_err(|error| match is_unknown_host(&error) {
            true => NoEpmd(no_address(&format!(": {error}")).into()).into(),
            false => DiscoveryError::from(format!("failed to resolve the host {host}: {error}")),
        })?
        .into_iter()
        .take(MAX_ADDRESSES)
        .collect();
    let mut failures = Vec::new();
    for address in addresses {
        match epmd::names(address).await {
            Ok(reply) => return Ok(reply),
            Err(error) => failures.push(error),
        }
    }
    Err(failure(failures).unwrap_or_else(|| NoEpmd(no_address("").into()).into()))
}

/// Combines the errors from a host's addresses. One refused connection is conclusive, since the
/// other addresses may be unroutable, for example without IPv6.
fn failure(failures: Vec<EpmdError>) -> Option<DiscoveryError> {
    let error = failures.into_iter().max_by_key(EpmdError::is_refusal)?;
    Some(match error.is_refusal() {
        true => NoEpmd(error.into()).into(),
        false => error.into(),
    })
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn refused_address_means_no_epmd() {
        let failed = |kinds: &[io::ErrorKind]| {
            let failures = kinds.iter().map(|kind| EpmdError::Unreachable {
                address: SocketAddr::from(([127, 0, 0, 1], 4369)),
                source: Arc::new((*kind).into()),
            });
            failure(failures.collect()).map(|error| error.is::<NoEpmd>())
        };
        let (refused, no_route) = (
            io::ErrorKind::ConnectionRefused,
            io::ErrorKind::NetworkUnreachable,
        );
        assert_eq!(failed(&[refused, no_route]), Some(true));
        assert_eq!(failed(&[no_route, refused]), Some(true));
        assert_eq!(failed(&[no_route, no_route]), Some(false));
        assert_eq!(failed(&[]), None);
    }
}
