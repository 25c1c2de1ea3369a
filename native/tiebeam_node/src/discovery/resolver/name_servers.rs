//! Queries name servers one after another, as the C library does.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::op::{Message, Query};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::net::UdpSocket;

use crate::discovery::DiscoveryError;

/// Timeout per query for a server that the application names.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits of the system's timeout. The maximum is its default, and leaves time for a third server.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a server may take before its port is probed. Most responses arrive sooner.
const PROBE_DELAY: Duration = Duration::from_millis(100);

/// Number of times that a query is sent to each server.
const ROUNDS: usize = 2;

/// A list of name servers, and the search list that goes with it.
pub(super) struct NameServers {
    /// One resolver per server. With several servers, hickory would race them under one deadline,
    /// and give up at the first SERVFAIL.
    resolvers: Vec<(SocketAddr, TokioResolver)>,
    pub(super) search: Vec<String>,
    pub(super) ndots: usize,
}

impl NameServers {
    /// Reads the system's configuration.
    pub(super) fn of_system() -> Result<Self, DiscoveryError> {
        let (config, options) = system_config()?;
        Self::new(&config, options)
    }

    /// Uses these servers, without search domains.
    pub(super) fn at(addresses: &[SocketAddr]) -> Result<Self, DiscoveryError> {
        let servers = addresses.iter().map(|address| {
            let mut server = NameServerConfig::udp_and_tcp(address.ip());
            for connection in &mut server.connections {
                connection.port = address.port();
            }
            server
        });
        let config = ResolverConfig::from_name_servers(servers.collect());
        let mut options = ResolverOpts::default();
        options.timeout = QUERY_TIMEOUT;
        Self::new(&config, options)
    }

    fn new(config: &ResolverConfig, mut options: ResolverOpts) -> Result<Self, DiscoveryError> {
        options.cache_size = 0;
        options.use_hosts_file = ResolveHosts::Never;
        options.timeout = options.timeout.clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        options.attempts = 0;
        let resolvers = config.name_servers().iter().map(|server| {
            let config = ResolverConfig::from_name_servers(vec![server.clone()]);
            let port = server.connections.first().map_or(53, |first| first.port);
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
                .with_options(options.clone())
                .build()
                .map(|resolver| (SocketAddr::new(server.ip, port), resolver))
        });
        let search = match config.search() {
            [] => config.domain().into_iter().map(Name::to_ascii).collect(),
            domains => domains.iter().map(Name::to_ascii).collect(),
        };
        Ok(Self {
            resolvers: resolvers.collect::<Result<_, _>>()?,
            search,
            ndots: options.ndots,
        })
    }

    /// Queries one record type. The first server with an answer decides, and a negative answer
    /// yields an empty list.
    pub(super) async fn query<T>(
        &self,
        name: &Name,
        kind: RecordType,
        read: impl Fn(&RData) -> Option<T>,
    ) -> Result<Vec<T>, DiscoveryError> {
        let mut failure = None;
        for (address, resolver) in (0..ROUNDS).flat_map(|_| &self.resolvers) {
            let response = tokio::select! {
                response = resolver.lookup(name.clone(), kind) => response,
                Ok(Err(closed)) = probe(*address, name, kind) => Err(closed.into()),
            };
            match response {
                Ok(found) => {
                    let records = found.answers().iter();
                    return Ok(records.filter_map(|record| read(&record.data)).collect());
                }
                Err(error) if error.is_no_records_found() => return Ok(Vec::new()),
                Err(error) => failure = failure.or(Some(format!("{address}: {error}"))),
            }
        }
        let reason = failure.as_deref().unwrap_or("no name server is configured");
        Err(format!("DNS query failed for {name} {kind}: {reason}").into())
    }
}

/// Repeats a slow query on a connected socket, and returns the result of its receive. Hickory's
/// sockets are not connected, so a closed port would cost the whole timeout for every name.
async fn probe(
    server: SocketAddr,
    name: &Name,
    kind: RecordType,
) -> Result<io::Result<usize>, DiscoveryError> {
    tokio::time::sleep(PROBE_DELAY).await;
    let local: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((local, 0)).await?;
    socket.connect(server).await?;
    let mut query = Message::query();
    query.add_query(Query::query(name.clone(), kind));
    let query = query.to_vec()?;
    socket.send(&query).await?;
    Ok(socket.recv(&mut [0; 512]).await)
}

/// Without a file, or a server in it, the C library queries this machine: see resolv.conf(5).
#[cfg(target_os = "linux")]
fn system_config() -> Result<(ResolverConfig, ResolverOpts), DiscoveryError> {
    use hickory_resolver::system_conf::parse_resolv_conf;

    let text = match std::fs::read("/etc/resolv.conf") {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|error| format!("failed to read /etc/resolv.conf: {error}"))?,
    };
    let with_local_server = |_| parse_resolv_conf([b"nameserver 127.0.0.1\n", &text[..]].concat());
    Ok(parse_resolv_conf(&text).or_else(with_local_server)?)
}

#[cfg(not(target_os = "linux"))]
fn system_config() -> Result<(ResolverConfig, ResolverOpts), DiscoveryError> {
    Ok(hickory_resolver::system_conf::read_system_conf()?)
}
