//! Derives node names for Kubernetes pods, from DNS records or API responses.
//!
//! Sources: *Kubernetes DNS-Based Service Discovery*; the *Kubernetes API* reference (`v1`
//! endpoints and pods, `discovery.k8s.io/v1` endpoint slices); libcluster's Kubernetes strategies,
//! which use the same naming schemes.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::iter;
use core::net::IpAddr;

/// The naming scheme for the host part of node names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PodNames {
    /// The pod IP: `app@10.0.0.5`. Dual-stack pods use the address family in this node's name, or
    /// else the cluster's primary family.
    #[default]
    Address,
    /// The pod's IP-based DNS name: `app@10-0-0-5.namespace.pod.cluster.local`.
    Pod,
    /// The host name of a stateful set's pod: `app@app-0.service.namespace.svc.cluster.local`.
    Hostname,
}

/// How nodes in pods are named.
#[derive(Clone, Copy, Debug)]
pub struct PodNaming<'a> {
    /// The part after the `@`.
    pub names: PodNames,
    /// The part before the `@`.
    pub basename: &'a str,
    /// The cluster domain.
    pub domain: &'a str,
    /// A pod IP whose address family is used for dual-stack pods. `None` selects IPv4.
    pub like: Option<IpAddr>,
}

/// A decoded JSON value in the driver's representation.
pub trait Json: Sized {
    /// Looks up each key. Yields `None` if it is missing or this is not an object.
    fn get<const N: usize>(&self, keys: [&str; N]) -> [Option<Self>; N];
    /// Returns the elements of an array, or nothing for any other value.
    fn elements(&self) -> Vec<Self>;
    /// Returns the value if it is a string.
    fn text(&self) -> Option<String>;
}

/// The annotation and value with which Kubernetes marks truncated endpoints.
const OVER_CAPACITY: (&str, &str) = ("endpoints.kubernetes.io/over-capacity", "truncated");

/// The label of an endpoint slice that names its service.
const SERVICE: &str = "kubernetes.io/service-name";

/// A pod with one candidate address for its node name.
struct Pod {
    address: IpAddr,
    namespace: Option<String>,
    hostname: Option<String>,
    service: Option<String>,
}

impl PodNaming<'_> {
    /// Returns the node names for a service's pod IPs from DNS. Uses only one address family for
    /// dual-stack pods.
    pub fn at_addresses(&self, mut addresses: Vec<IpAddr>, namespace: Option<&str>) -> Vec<String> {
        if addresses
            .iter()
            .any(|address| self.is_same_family(*address))
        {
            addresses.retain(|address| self.is_same_family(*address));
        }
        let pod = |address| Pod {
            address,
            namespace: namespace.map(ToString::to_string),
            hostname: None,
            service: None,
        };
        let pods = addresses.into_iter().map(pod);
        pods.filter_map(|pod| self.name(&pod)).collect()
    }

    /// Returns the sorted node names in a list of endpoints, endpoint slices or pods, and whether
    /// the list is complete. Skips malformed entries.
    ///
    /// Pods that are not ready count too. A pod is not ready before its bootstrap, so three that
    /// start together must see one another, or each would bootstrap a Raft group of its own.
    pub fn in_list(&self, list: &impl Json) -> (Vec<String>, bool) {
        // A pod may appear in several items: once per service and per address.
        let mut pods: BTreeMap<(Option<String>, String), Pod> = BTreeMap::new();
        let mut complete = true;
        let [items] = list.get(["items"]);
        for item in elements(items) {
            let (found, all) = pods_of(&item);
            complete &= all;
            for (name, pod) in found {
                let name = name.unwrap_or_else(|| pod.address.to_string());
                match pods.entry((pod.namespace.clone(), name)) {
                    Entry::Vacant(entry) => {
                        entry.insert(pod);
                    }
                    Entry::Occupied(mut entry) => {
                        if self.rank(&pod) > self.rank(entry.get()) {
                            entry.insert(pod);
                        }
                    }
                }
            }
        }
        let mut names: Vec<_> = pods.values().filter_map(|pod| self.name(pod)).collect();
        names.sort();
        names.dedup();
        (names, complete)
    }

    fn is_same_family(&self, address: IpAddr) -> bool {
        address.is_ipv6()
            == self
                .like
                .is_some_and(|local_address| local_address.is_ipv6())
    }

    /// Ranks the entries for one pod. Kubernetes sets the host name only in the headless service's
    /// entry.
    fn rank(&self, pod: &Pod) -> (bool, bool) {
        (self.name(pod).is_some(), self.is_same_family(pod.address))
    }

    /// Returns the name of a pod's node, or `None` if the pod has no host name and needs one.
    fn name(&self, pod: &Pod) -> Option<String> {
        let (basename, domain) = (self.basename, self.domain.trim_end_matches('.'));
        let address = pod.address.to_string();
        let namespace = pod.namespace.as_ref();
        Some(match self.names {
            PodNames::Address => format!("{basename}@{address}"),
            PodNames::Pod => {
                let dashed = address.replace(['.', ':'], "-");
                format!("{basename}@{dashed}.{}.pod.{domain}", namespace?)
            }
            PodNames::Hostname => {
                let (host, service) = (pod.hostname.as_ref()?, pod.service.as_ref()?);
                format!("{basename}@{host}.{service}.{}.svc.{domain}", namespace?)
            }
        })
    }
}

/// Returns the first pod IP found in these node name hosts. A host may be an IP address, or start
/// with a dashed one, as pod DNS names do.
pub fn pod_address<'a>(hosts: impl IntoIterator<Item = &'a str>) -> Option<IpAddr> {
    hosts.into_iter().find_map(|host| {
        let label = host.split('.').next()?;
        let texts = [
            host.to_string(),
            label.replace('-', "."),
            label.replace('-', ":"),
        ];
        texts.iter().find_map(|text| text.parse().ok())
    })
}

/// Returns a list item's pods, with their API names if present, and whether the item is complete.
/// Endpoints have subsets, slices have endpoints, and a pod has a status. A dual-stack pod is
/// returned twice.
fn pods_of<J: Json>(item: &J) -> (Vec<(Option<String>, Pod)>, bool) {
    let [metadata, subsets, endpoints, spec, status] =
        item.get(["metadata", "subsets", "endpoints", "spec", "status"]);
    let [namespace, name, labels, annotations] =
        get_path(metadata, ["namespace", "name", "labels", "annotations"]);
    let [over_capacity] = get_path(annotations, [OVER_CAPACITY.0]);
    let complete = text(over_capacity).as_deref() != Some(OVER_CAPACITY.1);
    let (namespace, name) = (text(namespace), text(name));

    let mut pods = Vec::new();
    let mut add = |name, address: Option<J>, hostname, service: &Option<String>| {
        if let Some(address) = text(address).and_then(|address| address.parse().ok()) {
            let pod = Pod {
                address,
                namespace: namespace.clone(),
                hostname,
                service: service.clone(),
            };
            pods.push((name, pod));
        }
    };
    let mut add_endpoint = |endpoint: J, service: &Option<String>| {
        let [ip, addresses, hostname, target] =
            endpoint.get(["ip", "addresses", "hostname", "targetRef"]);
        let [name] = get_path(target, ["name"]);
        // Further addresses would belong to the same pod.
        let address = ip.or_else(|| elements(addresses).into_iter().next());
        add(text(name), address, text(hostname), service);
    };
    for subset in elements(subsets) {
        let lists = subset.get(["addresses", "notReadyAddresses"]);
        for endpoint in lists.into_iter().flat_map(elements) {
            // Endpoints have the name of their service.
            add_endpoint(endpoint, &name);
        }
    }
    let [service] = get_path(labels, [SERVICE]);
    let service = text(service);
    for endpoint in elements(endpoints) {
        add_endpoint(endpoint, &service);
    }
    let [phase, address, addresses] = get_path(status, ["phase", "podIP", "podIPs"]);
    // A terminated pod's IP may have been reassigned.
    if !matches!(text(phase).as_deref(), Some("Succeeded" | "Failed")) {
        let [hostname, subdomain] = get_path(spec, ["hostname", "subdomain"]);
        let (hostname, service) = (text(hostname), text(subdomain));
        let addresses = elements(addresses).into_iter().map(|address| {
            let [ip] = address.get(["ip"]);
            ip
        });
        for address in iter::once(address).chain(addresses) {
            add(name.clone(), address, hostname.clone(), &service);
        }
    }
    (pods, complete)
}

fn get_path<J: Json, const N: usize>(value: Option<J>, keys: [&str; N]) -> [Option<J>; N] {
    value.map_or_else(|| [const { None }; N], |value| value.get(keys))
}

fn elements<J: Json>(value: Option<J>) -> Vec<J> {
    value.map_or_else(Vec::new, |value| value.elements())
}

fn text<J: Json>(value: Option<J>) -> Option<String> {
    value?.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V4: &str = "10.0.0.5";
    const V6: &str = "fd00::5";

    fn node_names(
        names: PodNames,
        domain: &str,
        local_address: Option<&str>,
        addresses: &[&str],
    ) -> Vec<String> {
        let naming = PodNaming {
            names,
            basename: "app",
            domain,
            like: local_address.map(|local_address| local_address.parse().unwrap()),
        };
        let addresses = addresses.iter().map(|address| address.parse().unwrap());
        naming.at_addresses(addresses.collect(), Some("prod"))
    }

    #[test]
    fn pods_are_named_by_their_address() {
        let pod = |domain, address| node_names(PodNames::Pod, domain, None, &[address]);
        assert_eq!(
            pod("cluster.local", V4),
            ["app@10-0-0-5.prod.pod.cluster.local"]
        );
        assert_eq!(pod("k.example.", V4), ["app@10-0-0-5.prod.pod.k.example"]);
        assert_eq!(
            pod("cluster.local", V6),
            ["app@fd00--5.prod.pod.cluster.local"]
        );
    }

    #[test]
    fn dual_stack_pod_gets_one_name() {
        let names_for =
            |local_address, addresses| node_names(PodNames::Address, "", local_address, addresses);
        assert_eq!(names_for(Some(V4), &[V4, V6]), ["app@10.0.0.5"]);
        assert_eq!(names_for(Some(V6), &[V4, V6]), ["app@fd00::5"]);
        assert_eq!(names_for(None, &[V4, V6]), ["app@10.0.0.5"]);
        assert_eq!(names_for(Some(V4), &[V6]), ["app@fd00::5"]);
    }

    #[test]
    fn hostname_may_embed_pod_address() {
        for (host, address) in [
            (V4, Some(V4)),
            (V6, Some(V6)),
            ("10-0-0-5.prod.pod.cluster.local", Some(V4)),
            ("fd00--5.prod.pod.cluster.local", Some(V6)),
            ("app-0.prod", None),
        ] {
            let address = address.map(|address| address.parse().unwrap());
            assert_eq!(pod_address([host]), address, "{host}");
            assert_eq!(pod_address(["host", host]), address, "{host}");
        }
    }
}
