//! Finds the nodes of a cluster and connects to them.
//!
//! A [`Discovery`] strategy lists candidate nodes. [`Node::discover`] polls it and dials those that
//! are not connected. Discovery only makes connections: cluster membership treats a discovered node
//! like any other connected node. A node that is no longer listed stays connected, unless
//! [`Search::disconnect_vanished`] is set.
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
//! | strategy | finds | requires |
//! |---|---|---|
//! | [`NodeList`] | a static list of nodes | – |
//! | [`EpmdHosts`] | the nodes registered with epmd on the given hosts | – |
//! | [`ErlangHosts`] | the same, for the hosts in a `.hosts.erlang` file | – |
//! | `Dns` | `basename@address` for each address of a DNS name | feature `discovery` |
//! | `Srv` | `basename@host` for each SRV target | feature `discovery` |
//! | `Kubernetes` | the pods behind a headless service | feature `discovery` |
//! | `KubernetesApi` | pods or endpoints by label, through the Kubernetes API | feature `kubernetes` |
//! | `Gossip` | nodes that multicast their names, as with libcluster's `Cluster.Strategy.Gossip` | feature `discovery` |

#[cfg(feature = "discovery")]
mod dns;
mod driver;
mod epmd_hosts;
mod erlang_hosts;
#[cfg(feature = "discovery")]
mod gossip;
mod identify;
#[cfg(feature = "discovery")]
mod kubernetes;
#[cfg(feature = "kubernetes-no-provider")]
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
#[cfg(feature = "kubernetes-no-provider")]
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

/// Error from a failed lookup. It is logged, and the lookup is retried with backoff.
pub type DiscoveryError = Box<dyn Error + Send + Sync>;

/// A node discovery strategy.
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
    /// Describes the strategy for logs, for example `dns app.internal`.
    fn describe(&self) -> String;

    /// Returns the polling interval, which [`Search::interval`] overrides. Defaults to 5 s. Return
    /// zero if `find` itself waits for nodes to appear: readiness then does not wait for the first
    /// result.
    fn interval(&self) -> Duration {
        Duration::from_secs(5)
    }

    /// Whether the results use the basename of the local node for want of a configured one. The
    /// application's nodes on those hosts are then looked up in epmd.
    #[doc(hidden)]
    fn guesses_basename(&self) -> bool {
        false
    }

    /// Whether the results may name a node even after it is gone for good.
    #[doc(hidden)]
    fn is_static(&self) -> bool {
        true
    }

    /// Whether there is anything to look up. An empty list is none.
    #[doc(hidden)]
    fn has_source(&self) -> bool {
        true
    }

    /// Looks up the current candidate peers of `node`.
    ///
    /// The lookup may take any amount of time, and is never run concurrently. Invalid names and the
    /// name of `node` itself are skipped. A panic counts as an error.
    ///
    /// If there are no nodes yet, return an empty result. Include `node` if the source lists it: a
    /// node that would bootstrap alone waits while the result is empty. Before the first result and
    /// after an error, a node configured with voters cannot assume that it is the first node, and
    /// is not ready ([`ClusterHandle::readiness`](crate::ClusterHandle::readiness)).
    ///
    /// # Cancel safety
    /// The future is dropped when discovery stops, and `find` is not called again.
    fn find(&mut self, node: &Node) -> impl Future<Output = Result<Found, DiscoveryError>> + Send;
}

/// The result of one lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Node names, as `alive@host`.
    pub nodes: Vec<String>,
    /// Whether `nodes` is exhaustive, so that an unlisted node counts as vanished.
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

/// A [`Discovery`] strategy with its options.
#[derive(Debug)]
#[must_use]
pub struct Search<D> {
    discovery: D,
    interval: Option<Duration>,
    disconnect_vanished: bool,
}

impl<D: Discovery> Search<D> {
    /// Creates a search that uses the strategy's own interval and never disconnects nodes.
    pub fn new(discovery: D) -> Self {
        Self {
            discovery,
            interval: None,
            disconnect_vanished: false,
        }
    }

    /// Sets the polling interval. Jitter of ±25% keeps nodes from polling in lockstep. Do not set
    /// it for a strategy that waits by itself, such as gossip.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = Some(interval);
        self
    }

    /// Whether to disconnect a discovered node that is missing from [`MISSED_ANSWERS`] consecutive
    /// complete results. Empty results do not count.
    ///
    /// Defaults to false: a resolver glitch should not drop a node, and with
    /// `prevent_overlapping_partitions`, one disconnect makes all nodes disconnect from it. Running
    /// cluster members reconnect automatically.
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
    /// a Raft group. Otherwise a first start may fail with
    /// [`NoNodeList`](crate::ClusterError::NoNodeList).
    pub fn discover<D: Discovery>(&self, search: impl Into<Search<D>>) -> DiscoveryHandle {
        let search = || {
            self.runtime()
                .work(driver::run(self.clone(), search.into()))
        };
        DiscoveryHandle(self.spawn_until_stop(search))
    }
}

/// Handle to a running search, which stops when the handle is dropped or the node stops.
#[must_use = "dropping the handle stops discovery; keep it, or call detach()"]
pub struct DiscoveryHandle(Option<AbortHandle>);

impl DiscoveryHandle {
    /// Lets the search run as long as the node.
    pub fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for DiscoveryHandle {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

impl fmt::Debug for DiscoveryHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiscoveryHandle").finish_non_exhaustive()
    }
}
