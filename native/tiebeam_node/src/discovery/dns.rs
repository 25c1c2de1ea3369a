//! Discovery through DNS address records, like libcluster's `Cluster.Strategy.DNSPoll`.

use super::resolver::{Answer, DnsSettings, Trust, dns_settings, read_query};
use super::{Discovery, DiscoveryError, Found, Resolver, names};
use crate::node::Node;

/// Discovers `basename@address` for each A and AAAA record of a name.
#[derive(Clone, Debug)]
pub struct Dns {
    query: String,
    settings: DnsSettings,
}

impl Dns {
    /// Queries this name, for example `app.internal`. Without a trailing dot, the system's search
    /// domains are tried too.
    pub fn new(query: impl Into<String>) -> Self {
        Self {
            query: query.into(),
            settings: DnsSettings::default(),
        }
    }

    dns_settings!();
}

impl Discovery for Dns {
    fn describe(&self) -> String {
        format!("dns {}", self.query)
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
            .addresses(&read_query(&self.query)?, Trust::Every)
            .await?;
        let nodes = records
            .into_iter()
            .map(|address| names::at_address(basename, address));
        Ok(Found {
            nodes: nodes.collect(),
            complete,
        })
    }
}
