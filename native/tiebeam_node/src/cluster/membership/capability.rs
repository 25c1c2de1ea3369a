//! Capability announcements: feature gates for rolling upgrades.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use tiebeam_core::{Kind, NodeName, Status};
use tiebeam_wire::{Atom, Pid};
use tokio::sync::watch;

use crate::cluster::membership::handle::ClusterHandle;
use crate::cluster::registry::RegistryError;
use crate::term::name::Name;

/// Capabilities announced by the cluster's nodes. During a rolling upgrade, use them to enable new
/// behaviour only once all nodes support it. Clones refer to the same cluster.
///
/// A release announces each new capability, and uses it only when all other nodes announce it too:
///
/// ```no_run
/// # async fn run(cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// let capabilities = cluster.capabilities().version("1.4.0");
/// let announcement = capabilities.announce(["orders.v2"]).await?;
/// if capabilities.everywhere("orders.v2") {
///     // send the new message format
/// }
/// drop(announcement); // withdraws the capability
/// # Ok(())
/// # }
/// ```
///
/// A node without announcements has no capabilities, so nodes running older releases keep the gate
/// closed. BEAM nodes announce theirs with `Tiebeam.Capabilities`.
///
/// Results reflect this node's view, not a consensus. An announcement takes about one round trip to
/// arrive. During a netsplit, each side considers only the members that it can see. If an older
/// node joins later, the gate closes again.
#[derive(Clone)]
pub struct Capabilities {
    cluster: ClusterHandle,
    version: Option<String>,
}

/// The announcements of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Announced {
    /// The Tiebeam version.
    pub tiebeam: String,
    /// The application version, if announced.
    pub version: Option<String>,
    /// The union of all capabilities that the node announced.
    pub capabilities: BTreeSet<String>,
}

impl ClusterHandle {
    /// Returns a handle for announcing and querying capabilities.
    pub fn capabilities(&self) -> Capabilities {
        Capabilities {
            cluster: self.clone(),
            version: None,
        }
    }
}

impl Capabilities {
    /// Sets the application version for subsequent announcements.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = Some(version.into());
        self
    }

    /// Announces capabilities of this node until the returned guard is dropped. A node can have
    /// several announcements.
    ///
    /// # Errors
    /// As for [`Groups::join_with`](crate::Groups::join_with). Capabilities are stored as metadata,
    /// so their total size is limited to [`MAX_META_BYTES`](crate::MAX_META_BYTES).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the announcement.
    pub async fn announce<S: Into<String>>(
        &self,
        capabilities: impl IntoIterator<Item = S>,
    ) -> Result<Announcement, RegistryError> {
        let metadata = Announced {
            tiebeam: env!("CARGO_PKG_VERSION").to_owned(),
            version: self.version.clone(),
            capabilities: capabilities.into_iter().map(Into::into).collect(),
        };
        let node = self.cluster.node();
        let process = node.spawn_anonymous().map_err(|_| RegistryError::Ended)?;
        let (guard, mut dropped) = watch::channel(());
        let pid = node.serve(process, |mut process| async move {
            loop {
                tokio::select! {
                    // The process expects no messages, so it ignores them.
                    signal = process.recv() => if signal.is_none() { return Ok(()) },
                    _ = dropped.changed() => return Ok(()),
                }
            }
        });
        let announcement = Announcement { pid, _guard: guard };
        let groups = self.cluster.groups();
        groups
            .join_with(group(), &announcement.pid, &metadata)
            .await
            .map(|()| announcement)
    }

    /// Returns a node's announcements, if any. This and the following methods read a local table
    /// without blocking.
    pub fn of(&self, node: &str) -> Option<Announced> {
        let node = NodeName::parse(node).ok()?;
        self.announced().remove(&node)
    }

    /// Returns whether every alive or suspect member running Tiebeam has a capability.
    pub fn everywhere(&self, capability: &str) -> bool {
        self.missing(capability).is_empty()
    }

    /// Returns the alive or suspect members running Tiebeam that lack a capability, sorted by name.
    pub fn missing(&self, capability: &str) -> Vec<NodeName> {
        let announced = self.announced();
        let has_capability = |node| {
            announced
                .get(node)
                .is_some_and(|announcement| announcement.capabilities.contains(capability))
        };
        let members = self.cluster.members();
        members
            .iter()
            .filter(|member| member.kind != Kind::Plain)
            .filter(|member| matches!(member.status, Status::Alive | Status::Suspect))
            .filter(|member| !has_capability(&member.node))
            .map(|member| member.node.clone())
            .collect()
    }

    /// Returns the nodes that have a capability, sorted by name.
    pub fn nodes(&self, capability: &str) -> Vec<NodeName> {
        let announced = self.announced().into_iter();
        announced
            .filter(|(_, announcement)| announcement.capabilities.contains(capability))
            .map(|(node, _)| node)
            .collect()
    }

    fn announced(&self) -> BTreeMap<NodeName, Announced> {
        let mut nodes: BTreeMap<NodeName, Announced> = BTreeMap::new();
        for member in self.cluster.groups().members(group()) {
            // Another application may have joined the group with arbitrary metadata.
            let Ok(announcement) = member.meta::<Announced>() else {
                continue;
            };
            let node = nodes.entry(member.node).or_default();
            node.tiebeam = announcement.tiebeam;
            node.version = announcement.version.or(node.version.take());
            node.capabilities.extend(announcement.capabilities);
        }
        nodes
    }
}

/// The group in which all nodes, BEAM and Rust, announce their capabilities.
fn group() -> Name {
    Name::from((Atom::of("tiebeam"), Atom::of("capabilities")))
}

impl fmt::Debug for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Capabilities")
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

/// A capability announcement, withdrawn on drop.
#[must_use = "dropping an announcement withdraws it"]
pub struct Announcement {
    pid: Pid,
    _guard: watch::Sender<()>,
}

impl fmt::Debug for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Announcement")
            .field("pid", &self.pid)
            .finish_non_exhaustive()
    }
}
