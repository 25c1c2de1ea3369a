//! Capabilities that each node announces to the cluster: a gate for rolling upgrades.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use tiebeam_core::{Kind, NodeName, Status};
use tiebeam_wire::{Atom, Pid};
use tokio::sync::watch;

use crate::cluster::membership::handle::ClusterHandle;
use crate::cluster::registry::RegistryError;
use crate::term::name::Name;

/// The capabilities that the nodes of a cluster have announced. Use them in a rolling upgrade, to start a new behaviour only
/// when all nodes support it. Clones refer to the same cluster.
///
/// A release announces what it newly understands, and uses it only when all other nodes announce it as well:
///
/// ```no_run
/// # async fn run(cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// let capabilities = cluster.capabilities().version("1.4.0");
/// let announcement = capabilities.announce(["orders.v2"]).await?;
/// if capabilities.everywhere("orders.v2") {
///     // sends what only those understand
/// }
/// drop(announcement); // it can that no more
/// # Ok(())
/// # }
/// ```
///
/// A node without announcements has no capabilities, so nodes of older releases keep the gate closed. BEAM nodes announce
/// theirs with `Tiebeam.Capabilities`.
///
/// The result is the view of this node; the cluster does not agree on it. An announcement is known here about a round trip
/// later. In a split, the members that one side sees open the gate on that side. A node of an old release that starts later
/// closes it again.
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
    /// The version of Tiebeam.
    pub tiebeam: String,
    /// The version of the application, if the node announced one.
    pub version: Option<String>,
    /// The capabilities of all its announcements together.
    pub capabilities: BTreeSet<String>,
}

impl ClusterHandle {
    /// Returns the capabilities of the cluster's nodes, with which this node also announces its own.
    pub fn capabilities(&self) -> Capabilities {
        Capabilities {
            cluster: self.clone(),
            version: None,
        }
    }
}

impl Capabilities {
    /// Sets the version of the application that later announcements carry.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = Some(version.into());
        self
    }

    /// Announces capabilities of this node to all nodes, for as long as the returned value is kept. A node may have several
    /// announcements.
    ///
    /// # Errors
    /// The errors of [`Groups::join_with`](crate::Groups::join_with). The capabilities are metadata, and have at most
    /// [`MAX_META_BYTES`](crate::MAX_META_BYTES) together.
    ///
    /// # Cancel safety
    /// Dropping the future announces nothing.
    pub async fn announce<S: Into<String>>(
        &self,
        capabilities: impl IntoIterator<Item = S>,
    ) -> Result<Announcement, RegistryError> {
        let said = Announced {
            tiebeam: env!("CARGO_PKG_VERSION").to_owned(),
            version: self.version.clone(),
            capabilities: capabilities.into_iter().map(Into::into).collect(),
        };
        let node = self.cluster.node();
        let process = node.spawn_anonymous().map_err(|_| RegistryError::Ended)?;
        let (kept, mut dropped) = watch::channel(());
        let pid = node.serve(process, |mut process| async move {
            loop {
                tokio::select! {
                    // The process expects no messages, so it ignores them.
                    signal = process.recv() => if signal.is_none() { return Ok(()) },
                    _ = dropped.changed() => return Ok(()),
                }
            }
        });
        let announcement = Announcement { pid, _kept: kept };
        let groups = self.cluster.groups();
        groups
            .join_with(group(), &announcement.pid, &said)
            .await
            .map(|()| announcement)
    }

    /// Returns the announcements of a node; `None` if there are none. This and the following functions read a local table
    /// and never wait.
    pub fn of(&self, node: &str) -> Option<Announced> {
        let node = NodeName::parse(node).ok()?;
        self.announced().remove(&node)
    }

    /// Returns whether all members that run Tiebeam, and are alive or suspect, have a capability.
    pub fn everywhere(&self, capability: &str) -> bool {
        self.missing(capability).is_empty()
    }

    /// Returns the members that run Tiebeam, are alive or suspect, and lack a capability, in order.
    pub fn missing(&self, capability: &str) -> Vec<NodeName> {
        let announced = self.announced();
        let has = |node| {
            announced
                .get(node)
                .is_some_and(|said| said.capabilities.contains(capability))
        };
        let members = self.cluster.members();
        members
            .iter()
            .filter(|member| member.kind != Kind::Plain)
            .filter(|member| matches!(member.status, Status::Alive | Status::Suspect))
            .filter(|member| !has(&member.node))
            .map(|member| member.node.clone())
            .collect()
    }

    /// Returns the nodes that have a capability, in order.
    pub fn nodes(&self, capability: &str) -> Vec<NodeName> {
        let announced = self.announced().into_iter();
        announced
            .filter(|(_, said)| said.capabilities.contains(capability))
            .map(|(node, _)| node)
            .collect()
    }

    fn announced(&self) -> BTreeMap<NodeName, Announced> {
        let mut nodes: BTreeMap<NodeName, Announced> = BTreeMap::new();
        for member in self.cluster.groups().members(group()) {
            // Another program may have joined the group with any metadata.
            let Ok(said) = member.meta::<Announced>() else {
                continue;
            };
            let node = nodes.entry(member.node).or_default();
            node.tiebeam = said.tiebeam;
            node.version = said.version.or(node.version.take());
            node.capabilities.extend(said.capabilities);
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

/// An announcement of this node's capabilities, which is withdrawn when this value is dropped.
#[must_use = "dropped, it is taken back"]
pub struct Announcement {
    pid: Pid,
    _kept: watch::Sender<()>,
}

impl fmt::Debug for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Announcement")
            .field("pid", &self.pid)
            .finish_non_exhaustive()
    }
}
