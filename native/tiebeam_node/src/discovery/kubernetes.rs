//! Discovers the pods behind a headless service through cluster DNS, without API access.
//!
//! Source: *Kubernetes DNS-Based Service Discovery*; libcluster's `Cluster.Strategy.Kubernetes.DNS`
//! (IP addresses), `Kubernetes` with `mode: :dns` (pod DNS names) and `Kubernetes.DNSSRV`
//! (`StatefulSet` host names).

use tiebeam_core::discovery::{PodNames, PodNaming, pod_address};

use super::resolver::{Answer, DnsSettings, Trust, dns_settings};
use super::{Discovery, DiscoveryError, Found, Resolver, names};
use crate::node::Node;

/// Returns the pod naming scheme for `node`. If its own name contains no IP address, the address
/// family is taken from the Kubernetes API, which matches each pod's first address.
pub(super) fn naming<'a>(
    node: &Node,
    names: PodNames,
    basename: &'a str,
    domain: &'a str,
) -> PodNaming<'a> {
    let api = std::env::var("KUBERNETES_SERVICE_HOST").unwrap_or_default();
    let host = node.name().as_str().split('@').nth(1);
    PodNaming {
        names,
        basename,
        domain,
        like: pod_address([host.unwrap_or_default(), &api]),
    }
}

/// Discovers the nodes in the pods of a headless service (`clusterIP: None`).
#[derive(Clone, Debug)]
#[must_use]
pub struct Kubernetes {
    service: String,
    namespace: Option<String>,
    domain: String,
    names: PodNames,
    settings: DnsSettings,
}

impl Kubernetes {
    /// Queries this service in the pod's own namespace, through the search domains in
    /// `resolv.conf`.
    pub fn new(service: impl Into<String>) -> Self {
        Self {
            service: service.into(),
            namespace: None,
            domain: "cluster.local".to_owned(),
            names: PodNames::default(),
            settings: DnsSettings::default(),
        }
    }

    /// Sets the service's namespace. Required for [`PodNames::Pod`], whose names include it.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Sets the cluster domain. Defaults to `cluster.local`, and is used only with a namespace.
    pub fn domain(mut self, domain: impl Into<String>) -> Self {
        self.domain = domain.into();
        self
    }

    /// Sets the node name format. Defaults to [`PodNames::Address`].
    pub fn names(mut self, names: PodNames) -> Self {
        self.names = names;
        self
    }

    dns_settings!();

    fn query(&self) -> String {
        match &self.namespace {
            Some(namespace) => {
                let domain = self.domain.trim_end_matches('.');
                format!("{}.{namespace}.svc.{domain}.", self.service)
            }
            None => self.service.clone(),
        }
    }
}

impl Discovery for Kubernetes {
    fn describe(&self) -> String {
        format!("kubernetes {}", self.query())
    }

    fn is_static(&self) -> bool {
        false
    }

    fn guesses_basename(&self) -> bool {
        self.settings.basename.is_none()
    }

    async fn find(&mut self, node: &Node) -> Result<Found, DiscoveryError> {
        let basename = self.settings.basename(node);
        // Without a namespace, the first candidate name is in the pod's own. Cluster DNS can
        // confirm that no pod there is ready, even if the host's name servers, which handle the
        // other candidates, do not respond.
        let query = self.query();
        if self.names == PodNames::Hostname {
            let Answer { records, complete } =
                self.settings.resolver.targets(&query, Trust::First).await?;
            let nodes = records.iter().map(|host| names::at_host(basename, host));
            return Ok(Found {
                nodes: nodes.collect(),
                complete,
            });
        }
        let namespace = self.namespace.as_deref();
        if self.names == PodNames::Pod && namespace.is_none() {
            return Err("missing namespace, which pod DNS names include; set it".into());
        }
        let Answer { records, complete } = self
            .settings
            .resolver
            .addresses(&query, Trust::First)
            .await?;
        let naming = naming(node, self.names, basename, &self.domain);
        let nodes = naming.at_addresses(records, namespace);
        Ok(Found { nodes, complete })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_qualifies_service_name() {
        assert_eq!(Kubernetes::new("app").query(), "app");
        let service = Kubernetes::new("app").namespace("prod");
        assert_eq!(service.query(), "app.prod.svc.cluster.local.");
        assert_eq!(
            service.domain("k.example.").query(),
            "app.prod.svc.k.example."
        );
    }
}
