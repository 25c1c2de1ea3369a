//! The context passed to a service at startup.

use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::init_arg::{InitArg, InitArgError};
use super::lazy_node::LazyNode;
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
    pub(crate) node: Arc<LazyNode>,
    pub(crate) cluster: Option<ClusterHandle>,
    pub(crate) init_arg: Arc<InitArg>,
}

impl Context {
    /// Decodes the option `:init_arg` of the service's child specification. A remote service
    /// reads an Erlang term from `TIEBEAM_INIT_ARG`.
    ///
    /// Without one, an `Option` is `None` and a struct gets its `#[serde(default)]` values.
    pub fn init_arg<T: DeserializeOwned>(&self) -> Result<T, InitArgError> {
        self.init_arg.decode()
    }

    /// The node of the service. See [`Context::try_node`].
    ///
    /// # Panics
    /// If the node cannot be started, which fails the current call or the start of the service.
    #[track_caller]
    pub fn node(&self) -> &Node {
        match self.try_node() {
            Ok(node) => node,
            Err(error) => panic!("{error}"),
        }
    }

    /// The node of the service. A supervised service that is hidden and outside a cluster starts
    /// it on first use, which blocks until it has connected to the VM. Fails if the VM is not
    /// distributed or cannot be reached.
    pub fn try_node(&self) -> Result<&Node, NoNode> {
        self.node.get_or_start().map_err(NoNode)
    }

    /// The cluster that the service has joined, with its registry, groups, KV store and locks.
    pub fn cluster(&self) -> Result<&ClusterHandle, NoCluster> {
        self.cluster.as_ref().ok_or(NoCluster)
    }

    /// The name of the BEAM node that supervises the service, or `None` if the service is
    /// remote or its VM is not distributed.
    pub fn parent(&self) -> Option<&Atom> {
        self.node.parent.as_ref()
    }
}

/// The error of [`Context::cluster`]: the service was started without a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the service has not joined a cluster; set the option :cluster of its Elixir module")]
#[non_exhaustive]
pub struct NoCluster;

/// The error of [`Context::try_node`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to start the service's node: {0}")]
#[non_exhaustive]
pub struct NoNode(String);
