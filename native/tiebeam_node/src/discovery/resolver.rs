//! Resolves all addresses or SRV targets of a name.
//!
//! Discovery queries the name servers itself. `getaddrinfo` hides a failed search domain or address
//! family, so its list can look complete when it is not. It also prefers `/etc/hosts`, where a
//! container that is named like its service finds only itself. So it serves the names that DNS
//! denies, and only if it lists another machine: a node that finds itself alone may bootstrap.

mod conf;
mod name_servers;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::stream::{FuturesOrdered, StreamExt};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tiebeam_core::Setting;
use tiebeam_core::discovery::full_names;
use tokio::time::timeout;

use self::name_servers::NameServers;
use super::DiscoveryError;
use crate::node::Node;
use crate::util::host::is_own_host;

/// How long the queries for one name may take, across all servers.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a name may take before the rest of the search list is queried too. A silent server then
/// costs its timeout once, and still comes first for every name.
const HEAD_START: Duration = Duration::from_millis(500);

/// Timeout for the system's resolver. Its other sources are local, and DNS has had its turn.
const SYSTEM_TIMEOUT: Duration = Duration::from_secs(2);

/// The name servers to query, in order. The next one is asked if a server fails or does not
/// respond. Nothing is cached, because the records are expected to change.
///
/// Defaults to the system's: on Unix, `/etc/resolv.conf` with its search domains, `ndots`,
/// `timeout` and `use-vc`, reread on every lookup. If they deny the name, the system's resolver is
/// asked, which also knows `/etc/hosts`. Its result is ignored if it lists only this machine.
#[derive(Clone, Debug, Default)]
pub struct Resolver {
    name_servers: Vec<SocketAddr>,
}

/// Settings shared by the DNS-based strategies.
#[derive(Clone, Debug, Default)]
pub(super) struct DnsSettings {
    pub(super) basename: Option<String>,
    pub(super) resolver: Resolver,
}

impl DnsSettings {
    pub(super) fn basename<'a>(&'a self, node: &'a Node) -> &'a str {
        self.basename.as_deref().unwrap_or(node.alive())
    }
}

/// Generates the builder methods for a strategy's `settings` field.
macro_rules! dns_settings {
    () => {
        /// Sets the part of node names before the `@`, or a prefix of it followed by `*`. By
        /// default it is that of the local node, with any release ID at its end.
        pub fn basename(mut self, basename: impl Into<String>) -> Self {
            self.settings.basename = Some(basename.into());
            self
        }

        /// Sets the name servers to query.
        pub fn resolver(mut self, resolver: Resolver) -> Self {
            self.settings.resolver = resolver;
            self
        }
    };
}
pub(super) use dns_settings;

/// The DNS records found for a name.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Answer<T> {
    pub(super) records: Vec<T>,
    /// Whether every query succeeded. A negative response counts as success.
    pub(super) complete: bool,
}

/// How to interpret "no such record" when queries fail for some expansions of a short name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    /// Any expansion may hold the records, including one that failed. Becomes [`Trust::First`] if
    /// the name is first tried unexpanded.
    Every,
    /// The first expansion is authoritative, regardless of failures for the others.
    First,
}

impl Resolver {
    /// Queries these servers instead of the system's, without search domains.
    pub fn name_servers(servers: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self {
            name_servers: servers.into_iter().collect(),
        }
    }

    /// Returns all IPv4 and IPv6 addresses of a name.
    pub(super) async fn addresses(
        &self,
        name: &str,
        trust: Trust,
    ) -> Result<Answer<IpAddr>, DiscoveryError> {
        let answer = self.dns_addresses(name, trust).await;
        let is_found = matches!(&answer, Ok(answer) if !answer.records.is_empty());
        let is_denied = matches!(&answer, Ok(answer) if answer.complete);
        let is_literal = name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok();
        let may_fall_back = is_literal || (is_denied && !is_own_host(name));
        if is_found || !self.name_servers.is_empty() || !may_fall_back {
            return answer;
        }
        let Ok(Ok(found)) = timeout(SYSTEM_TIMEOUT, tokio::net::lookup_host((name, 0))).await
        else {
            return answer;
        };
        let records: Vec<_> = found.map(|address| address.ip()).collect();
        if !is_literal && !records.iter().copied().any(is_remote) {
            return answer;
        }
        Ok(Answer {
            records,
            complete: is_denied,
        })
    }

    async fn dns_addresses(
        &self,
        name: &str,
        trust: Trust,
    ) -> Result<Answer<IpAddr>, DiscoveryError> {
        let (servers, names, trust) = self.prepare(name, trust)?;
        let servers = &servers;
        let address = |data: &RData| match data {
            RData::A(address) => Some(IpAddr::V4(address.0)),
            RData::AAAA(address) => Some(IpAddr::V6(address.0)),
            _ => None,
        };
        search(names, trust, |name| async move {
            let (v4, v6) = tokio::join!(
                servers.query(&name, RecordType::A, address),
                servers.query(&name, RecordType::AAAA, address)
            );
            vec![v4, v6]
        })
        .await
    }

    /// Returns the targets of all SRV records of a name.
    pub(super) async fn targets(
        &self,
        name: &str,
        trust: Trust,
    ) -> Result<Answer<String>, DiscoveryError> {
        let (servers, names, trust) = self.prepare(name, trust)?;
        let servers = &servers;
        let target = |data: &RData| match data {
            RData::SRV(service) => Some(service.target.to_ascii()),
            _ => None,
        };
        search(names, trust, |name| async move {
            vec![servers.query(&name, RecordType::SRV, target).await]
        })
        .await
    }

    /// Returns the servers, the FQDNs that `name` expands to, and the trust policy for their
    /// results.
    fn prepare(
        &self,
        name: &str,
        trust: Trust,
    ) -> Result<(NameServers, Vec<Name>, Trust), DiscoveryError> {
        let servers = match self.name_servers.as_slice() {
            [] => NameServers::of_system()?,
            addresses => NameServers::at(addresses),
        };
        // Validate the name itself, so that only overlong expansions are skipped below.
        fqdn(name)?;
        let (names, trust) = expansions(name, &servers.conf.search, servers.conf.ndots, trust);
        let names = names.iter().filter_map(|name| fqdn(name).ok());
        Ok((servers, names.collect(), trust))
    }
}

/// Whether an address is known to be another machine's.
fn is_remote(address: IpAddr) -> bool {
    !address.is_loopback()
        && UdpSocket::bind((address, 0)).is_err_and(|e| e.kind() == ErrorKind::AddrNotAvailable)
}

/// Parses a name. Unlike a host name, it may contain underscores.
fn fqdn(name: &str) -> Result<Name, DiscoveryError> {
    let mut name = Name::from_str_relaxed(name)?;
    name.set_fqdn(true);
    Ok(name)
}

/// Returns the FQDNs that `name` expands to, and the trust policy for their results.
fn expansions(name: &str, search: &[String], ndots: usize, trust: Trust) -> (Vec<String>, Trust) {
    let names = full_names(name, search.iter().map(String::as_str), ndots);
    let trust = match names.first() {
        Some(first) if first == name => Trust::First,
        _ => trust,
    };
    (names, trust)
}

/// Returns the records of the first name that has any. `request` runs all queries for one name.
///
/// A failed query may hide records, so the records of a later name are then marked incomplete. If
/// no later name has records, the failure is returned, subject to [`Trust`].
async fn search<T, A>(
    names: Vec<Name>,
    trust: Trust,
    request: impl Fn(Name) -> A,
) -> Result<Answer<T>, DiscoveryError>
where
    A: Future<Output = Vec<Result<Vec<T>, DiscoveryError>>>,
{
    let ask = |at: usize| timeout(SILENCE_TIMEOUT, request(names[at].clone()));
    let mut waiting = 0..names.len();
    let mut running = FuturesOrdered::new();
    // The first failure, with the index of its name.
    let mut failure = None;
    for (at, name) in names.iter().enumerate() {
        let mut records = Vec::new();
        running.extend(waiting.next().map(&ask));
        let answers = match timeout(HEAD_START, running.next()).await {
            Ok(answers) => answers,
            Err(_slow) => {
                running.extend(waiting.by_ref().map(&ask));
                running.next().await
            }
        };
        let timed_out = || {
            vec![Err(format!(
                "DNS lookup of {name} timed out after {SILENCE_TIMEOUT:?}"
            )
            .into())]
        };
        for answer in answers.and_then(Result::ok).unwrap_or_else(timed_out) {
            match answer {
                Ok(found) => records.extend(found),
                Err(error) => failure = failure.or(Some((at, error))),
            }
        }
        if !records.is_empty() {
            let complete = failure.is_none();
            return Ok(Answer { records, complete });
        }
    }
    match failure {
        Some((at, error)) if at == 0 || matches!(trust, Trust::Every) => Err(error),
        failure => Ok(Answer {
            records: Vec::new(),
            complete: failure.is_none(),
        }),
    }
}

/// Reads a configured DNS name.
pub(super) fn read_query(text: &str) -> Result<String, String> {
    let name = Setting::Query
        .read(text)
        .map_err(|error| error.to_string())?;
    name.ok_or_else(|| "the query is empty; give a DNS name, or turn discovery off".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(texts: &[&str]) -> Vec<Name> {
        texts.iter().map(|text| fqdn(text).unwrap()).collect()
    }

    /// FQDNs are usually written without the trailing dot. In a pod, such a name has too few dots
    /// (`ndots`) to be tried unexpanded first.
    #[test]
    fn search_domain_result_takes_precedence() {
        let search = ["prod.svc.cluster.local.", "svc.cluster.local."].map(str::to_owned);
        let expand = |name, ndots| {
            let (names, trust) = expansions(name, &search, ndots, Trust::Every);
            (names[0].clone(), names.len(), trust)
        };
        let full = "app.prod.svc.cluster.local";
        assert_eq!(expand(full, 5), (full.to_owned(), 3, Trust::First));
        let short = "app.prod.svc.cluster.local".to_owned();
        assert_eq!(expand("app", 5), (short, 3, Trust::Every));
        let other = "my-svc.cluster.local.prod.svc.cluster.local".to_owned();
        assert_eq!(expand("my-svc.cluster.local", 5), (other, 3, Trust::Every));
        let first = "app.internal".to_owned();
        assert_eq!(expand("app.internal", 1), (first, 3, Trust::First));
    }

    /// A failure in one domain must be reported even if the next domain has no such name.
    #[tokio::test]
    async fn domain_failure_is_not_empty_result() {
        let lookup_with = async |trust, answers: &[(&str, Result<Vec<u8>, &'static str>)]| {
            let all = names(&answers.iter().map(|(name, _)| *name).collect::<Vec<_>>());
            let found = search(all.clone(), trust, |name| {
                let at = all.iter().position(|known| *known == name).unwrap();
                let answer = answers[at].1.clone().map_err(DiscoveryError::from);
                async { vec![Ok(Vec::new()), answer] }
            });
            let found = found.await.map_err(|error| error.to_string());
            found.map(|Answer { records, complete }| (records, complete))
        };
        let lookup = async |answers: &[_]| lookup_with(Trust::Every, answers).await;
        let none = || Ok(Vec::new());
        assert_eq!(
            lookup(&[("a.", none()), ("b.", none())]).await,
            Ok((vec![], true))
        );
        assert_eq!(
            lookup(&[("a.", Err("SERVFAIL")), ("b.", none())]).await,
            Err("SERVFAIL".to_owned())
        );
        assert_eq!(
            lookup(&[("a.", Err("SERVFAIL")), ("b.", Ok(vec![1]))]).await,
            Ok((vec![1], false)),
            "what b has may be another's"
        );
        assert_eq!(
            lookup(&[("a.", Ok(vec![1])), ("b.", Err("SERVFAIL"))]).await,
            Ok((vec![1], true)),
            "b is not asked"
        );
        // The pod's own domain has no ready pod yet, and the host's name servers do not respond.
        let first = [("a.", none()), ("b.", Err("SERVFAIL"))];
        assert_eq!(lookup(&first).await, Err("SERVFAIL".to_owned()));
        assert_eq!(lookup_with(Trust::First, &first).await, Ok((vec![], false)));
        let own = [("a.", Err("SERVFAIL")), ("b.", none())];
        assert_eq!(
            lookup_with(Trust::First, &own).await,
            Err("SERVFAIL".to_owned())
        );
    }
}
