//! Discovery through DNS SRV records (RFC 2782).

use super::resolver::{Answer, DnsSettings, Trust, dns_settings, read_query};
use super::{Discovery, DiscoveryError, Found, Resolver, names};
use crate::node::Node;

/// Discovers `basename@host` for the target of each SRV record of a name. The record's port,
/// priority and weight are ignored: ports are resolved through epmd as usual.
#[derive(Clone, Debug)]
pub struct Srv {
    query: String,
    settings: DnsSettings,
}

impl Srv {
    /// Queries this name, for example `_app._tcp.example.org`. Without a trailing dot, the system's
    /// search domains are tried too.
    pub fn new(query: impl Into<String>) -> Self {
        Self {
            query: query.into(),
            settings: DnsSettings::default(),
        }
    }

    dns_settings!();
}

impl Discovery for Srv {
    fn describe(&self) -> String {
        format!("srv {}", self.query)
    }

    fn is_static(&self) -> bool {
        false
    }

    fn guesses_basename(&self) -> bool {
        self.settings.basename.is_none()
    }

    async fn find(&mut self, node: &Node) -> Result<Found, DiscoveryError> {
        let basename = self.settings.basename(node);
        let Answer { records, complete } = self
            .settings
            .resolver
            .targets(&read_query(&self.query)?, Trust::Every)
            .await?;
        let nodes = records.iter().map(|host| names::at_host(basename, host));
        Ok(Found {
            nodes: nodes.collect(),
            complete,
        })
    }
}
