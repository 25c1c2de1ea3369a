//! The context passed to a service at startup.

use crate::cluster::membership::ClusterHandle;
use crate::node::Node;
use crate::term::Atom;

/// Access to the node and the cluster of a service. Keep it in the service's state to use it in
/// methods; clones are cheap.
///
/// ```no_run
/// # use tiebeam_node::service::{Context, InitError};
/// # async fn init(context: Context) -> Result<(), InitError> {
/// let pubsub = context.node().phoenix_pubsub("MyApp.PubSub")?;
/// let registry = context.cluster()?.registry();
/// let kv = context.cluster()?.kv();
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Context {
    pub(super) node: Node,
    pub(super) cluster: Option<ClusterHandle>,
    pub(super) parent: Option<Atom>,
}

impl Context {
    /// The node that the service runs on.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The cluster that the service has joined, with its registry, groups, KV store and locks.
    pub fn cluster(&self) -> Result<&ClusterHandle, NoCluster> {
        self.cluster.as_ref().ok_or(NoCluster)
    }

    /// The name of the BEAM node that supervises the service, or `None` for a standalone service.
    pub fn parent(&self) -> Option<&Atom> {
        self.parent.as_ref()
    }
}

/// The error of [`Context::cluster`]: the service was started without a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the service has not joined a cluster; set the option :cluster of its Elixir module")]
#[non_exhaustive]
pub struct NoCluster;
