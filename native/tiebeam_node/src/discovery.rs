//! Finds the nodes of a cluster and connects to them.
//!
//! A [`Discovery`] says which nodes there may be. [`Node::discover`] asks it again and again, and connects to the nodes that
//! are not connected. Discovery does nothing else: a node that was found becomes a member of the cluster, or not, like any
//! other connected node. A node that is no longer found stays connected, unless [`Search::disconnect_vanished`] says
//! otherwise.
//!
//! ```no_run
//! # async fn start(node: &tiebeam_node::Node) {
//! use tiebeam_node::discovery::EpmdHosts;
//!
//! let discovering = node.discover(EpmdHosts::new(["h1.example", "h2.example"]).matching("app*"));
//! discovering.detach(); // dropping it would end the search
//! # }
//! ```
//!
//! | | finds | needs |
//! |---|---|---|
//! | [`NodeList`] | the nodes of a list | – |
//! | [`EpmdHosts`] | the nodes that epmd knows on given hosts | – |
//! | [`ErlangHosts`] | the same, on the hosts in a file `.hosts.erlang` | – |
//! | `Dns` | `basename@address` of all addresses of a name | feature `discovery` |
//! | `Srv` | `basename@host` of all targets of an SRV record | feature `discovery` |
//! | `Kubernetes` | the pods behind a headless service | feature `discovery` |
//! | `KubernetesApi` | the pods or endpoints that have given labels, by Kubernetes' API | feature `kubernetes` |
//! | `Gossip` | nodes that multicast their names, as with libcluster's `Cluster.Strategy.Gossip` | feature `discovery` |

#[cfg(feature = "discovery")]
mod dns;
mod driver;
mod epmd_hosts;
mod erlang_hosts;
#[cfg(feature = "discovery")]
mod gossip;
#[cfg(feature = "discovery")]
mod kubernetes;
#[cfg(feature = "kubernetes")]
mod kubernetes_api;
mod names;
mod node_list;
#[cfg(feature = "discovery")]
mod resolver;
#[cfg(feature = "discovery")]
mod spec;
#[cfg(feature = "discovery")]
mod srv;

use std::error::Error;
use std::fmt;
use std::time::Duration;

use tokio::task::AbortHandle;

use crate::node::Node;

#[cfg(feature = "discovery")]
pub use dns::Dns;
pub use epmd_hosts::EpmdHosts;
pub use erlang_hosts::ErlangHosts;
#[cfg(feature = "discovery")]
pub use gossip::{GOSSIP_ADDRESS, GOSSIP_PORT, Gossip};
#[cfg(feature = "discovery")]
pub use kubernetes::Kubernetes;
#[cfg(feature = "kubernetes")]
pub use kubernetes_api::{KubernetesApi, KubernetesResource};
pub use node_list::NodeList;
#[cfg(feature = "discovery")]
pub use resolver::Resolver;
#[cfg(feature = "discovery")]
pub use spec::Spec;
#[cfg(feature = "discovery")]
pub use srv::Srv;
#[cfg(feature = "discovery")]
pub use tiebeam_core::discovery::PodNames;
pub use tiebeam_core::discovery::{MAX_CANDIDATES, MISSED_ANSWERS};

/// The reason why a look failed. It is logged, and the search goes on after a pause that grows.
pub type DiscoveryError = Box<dyn Error + Send + Sync>;

/// A way to find nodes.
///
/// ```
/// use tiebeam_node::Node;
/// use tiebeam_node::discovery::{Discovery, DiscoveryError, Found};
///
/// /// The names in a file, one per line.
/// struct HostsFile(std::path::PathBuf);
///
/// impl Discovery for HostsFile {
///     fn describe(&self) -> String {
///         format!("file {}", self.0.display())
///     }
///
///     async fn find(&mut self, _node: &Node) -> Result<Found, DiscoveryError> {
///         let text = std::fs::read_to_string(&self.0)?;
///         Ok(Found::all(text.lines()))
///     }
/// }
/// ```
pub trait Discovery: Send + 'static {
    /// Returns the place where this discovery looks, for the log: `dns app.internal`.
    fn describe(&self) -> String;

    /// Returns the pause between two looks, unless [`Search::interval`] gives another one. Default 5 s. Return zero if
    /// `find` itself waits until there is something to find: then a node need not wait for its first answer to be ready.
    fn interval(&self) -> Duration {
        Duration::from_secs(5)
    }

    /// Returns the nodes that there are now, for `node`. It may take as long as it needs; it is not called again meanwhile.
    /// Invalid names and the name of `node` itself are skipped. Where there is nobody yet, return no names: before the first answer and
    /// after an error a node with voters does not count as the first one, and is not ready
    /// ([`ClusterHandle::readiness`](crate::ClusterHandle::readiness)). A panic counts as an error.
    ///
    /// # Cancel safety
    /// The future is dropped when the search ends; `find` is not called after that.
    fn find(&mut self, node: &Node) -> impl Future<Output = Result<Found, DiscoveryError>> + Send;
}

/// The result of one look.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Names of nodes, `alive@host`.
    pub nodes: Vec<String>,
    /// Whether `nodes` has every node that there is, so that a missing node has vanished.
    pub complete: bool,
}

impl Found {
    /// Returns a complete result: there are no other nodes.
    pub fn all(nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            nodes: nodes.into_iter().map(Into::into).collect(),
            complete: true,
        }
    }

    /// Returns an incomplete result: there may be other nodes.
    pub fn some(nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            complete: false,
            ..Self::all(nodes)
        }
    }
}

/// A [`Discovery`] and how it is used.
#[derive(Debug)]
#[must_use]
pub struct Search<D> {
    discovery: D,
    interval: Option<Duration>,
    disconnect_vanished: bool,
}

impl<D: Discovery> Search<D> {
    /// A search at the discovery's own pace that never disconnects a node.
    pub fn new(discovery: D) -> Self {
        Self {
            discovery,
            interval: None,
            disconnect_vanished: false,
        }
    }

    /// The pause between two looks. It varies by a quarter either way, so that the nodes of a cluster do not look in step.
    /// Do not set it for a discovery that itself waits, such as gossip.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = Some(interval);
        self
    }

    /// Whether to disconnect a node that was found once and is missing in [`MISSED_ANSWERS`] complete answers in succession.
    /// An answer without any node does not count. Default false: a resolver that forgets a node is no reason to lose it, and
    /// with `prevent_overlapping_partitions` all nodes disconnect from a node that one of them disconnects. Members of a
    /// cluster that run connect again by themselves.
    pub fn disconnect_vanished(mut self, disconnect: bool) -> Self {
        self.disconnect_vanished = disconnect;
        self
    }
}

impl<D: Discovery> From<D> for Search<D> {
    fn from(discovery: D) -> Self {
        Self::new(discovery)
    }
}

impl Node {
    /// Searches for nodes and connects to those that it finds, until the returned value is dropped
    /// or the node stops. See [`discovery`](crate::discovery).
    ///
    /// Call it before [`Node::cluster`], so that the node waits for the result before it bootstraps
    /// a Raft group.
    pub fn discover<D: Discovery>(&self, search: impl Into<Search<D>>) -> Discovering {
        let search = || {
            self.runtime()
                .work(driver::run(self.clone(), search.into()))
        };
        Discovering(self.spawn_until_stop(search))
    }
}

/// A running search. It ends when this handle is dropped or the node stops.
#[must_use = "dropping it ends the search: keep it, or let it run with detach()"]
pub struct Discovering(Option<AbortHandle>);

impl Discovering {
    /// Lets the search run as long as the node.
    pub fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for Discovering {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

impl fmt::Debug for Discovering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Discovering").finish_non_exhaustive()
    }
}
