//! The system's DNS configuration.

use std::net::SocketAddr;
use std::time::Duration;

use crate::discovery::DiscoveryError;

const DNS_PORT: u16 = 53;

/// Name servers, and how to query them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Conf {
    pub(super) servers: Vec<SocketAddr>,
    pub(super) search: Vec<String>,
    pub(super) ndots: usize,
    /// Timeout per query and server.
    pub(super) timeout: Duration,
    /// Whether queries must use TCP.
    pub(super) tcp: bool,
}

#[cfg(target_os = "linux")]
impl Conf {
    /// Reads resolv.conf(5), and the variables that override it.
    pub(super) fn of_system() -> Result<Self, DiscoveryError> {
        let bytes = match std::fs::read("/etc/resolv.conf") {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| format!("failed to read /etc/resolv.conf: {error}"))?,
        };
        let host = hostname::get().unwrap_or_default();
        let host = host.to_string_lossy();
        let domain = host.split_once('.').map_or("", |(_, domain)| domain);
        let variable = |name| std::env::var(name).unwrap_or_default();
        Ok(Self::parse(&format!(
            "domain {domain}\n{}\noptions {}\nsearch {}",
            String::from_utf8_lossy(&bytes),
            variable("RES_OPTIONS"),
            variable("LOCALDOMAIN"),
        )))
    }

    /// Skips whatever is malformed, as the C library does. Hickory's parser rejects the whole file
    /// for one search domain, and loses both `use-vc` and the interface of a link-local server.
    fn parse(text: &str) -> Self {
        let mut conf = Self {
            ndots: 1,
            timeout: Duration::from_secs(5),
            ..Self::default()
        };
        for line in text.lines() {
            let line = line.split(['#', ';']).next().unwrap_or_default();
            match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
                ["nameserver", server, ..] => conf.servers.extend(parse_server(server)),
                ["domain", domain, ..] => conf.search = vec![domain.to_owned()],
                ["search", ref domains @ ..] if !domains.is_empty() => {
                    conf.search = domains.iter().map(|&domain| domain.to_owned()).collect();
                }
                ["options", ref options @ ..] => options.iter().for_each(|it| conf.set(it)),
                _ => {}
            }
        }
        if conf.servers.is_empty() {
            conf.servers.push(([127, 0, 0, 1], DNS_PORT).into());
        }
        conf
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u16>()) {
            ("ndots", Ok(dots)) => self.ndots = dots.into(),
            ("timeout", Ok(seconds)) => self.timeout = Duration::from_secs(seconds.into()),
            ("use-vc" | "usevc" | "tcp", _) => self.tcp = true,
            _ => {}
        }
    }
}

/// Parses an address such as `fe80::1%eth0`. `getaddrinfo` looks up the interface, without a query.
#[cfg(target_os = "linux")]
fn parse_server(text: &str) -> Option<SocketAddr> {
    use std::net::{IpAddr, ToSocketAddrs};

    let ip: IpAddr = text.split('%').next()?.parse().ok()?;
    let scoped = ip.is_ipv6().then(|| (text, DNS_PORT).to_socket_addrs());
    let scoped = scoped.and_then(|addresses| addresses.ok()?.next());
    Some(scoped.unwrap_or((ip, DNS_PORT).into()))
}

#[cfg(not(target_os = "linux"))]
impl Conf {
    /// Reads the platform's settings.
    pub(super) fn of_system() -> Result<Self, DiscoveryError> {
        let (config, options) = hickory_resolver::system_conf::read_system_conf()?;
        let servers = config.name_servers().iter();
        let search = match config.search() {
            [] => config.domain().into_iter().collect::<Vec<_>>(),
            domains => domains.iter().collect(),
        };
        Ok(Self {
            servers: servers.map(|it| (it.ip, DNS_PORT).into()).collect(),
            search: search.iter().map(|domain| domain.to_ascii()).collect(),
            ndots: options.ndots,
            timeout: options.timeout,
            tcp: false,
        })
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn malformed_parts_are_skipped() {
        let conf = Conf::parse(
            "nameserver nonsense\r\nnameserver fe80::1%1 # router\ndomain old\nsearch a..b lan\n\
             search\noptions ndots:x timeout:2 unknown use-vc\n;options ndots:4",
        );
        let expected = Conf {
            servers: vec!["[fe80::1%1]:53".parse().unwrap()],
            search: vec!["a..b".into(), "lan".into()],
            ndots: 1,
            timeout: Duration::from_secs(2),
            tcp: true,
        };
        assert_eq!(conf, expected);
    }
}
