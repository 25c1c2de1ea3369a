//! The errors of reading an application's settings, and of starting it.

use std::{fmt, io};

use crate::cluster::membership::ClusterError;
use crate::cluster::registry::RegistryError;
use crate::setup::StartError;

/// A setting is missing, malformed or not supported by this build.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct SettingsError(pub(super) String);

/// An error of an [`Application`](super::Application).
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ApplicationError {
    /// A setting is invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The node failed to start.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The cluster failed to start on the node.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The address of the HTTP endpoints could not be bound.
    #[error(transparent)]
    Http(io::Error),
    /// The capabilities could not be announced.
    #[error(transparent)]
    Capabilities(RegistryError),
    /// The node was started without a cluster.
    #[error("this node is not a cluster member; unset TIEBEAM_NO_CLUSTER")]
    NoCluster,
}

/// Same as `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Same as `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for ApplicationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
