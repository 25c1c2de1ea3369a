//! An application's node, from its start to its shutdown.

use std::convert::Infallible;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;

use super::error::ApplicationError;
use super::settings::Settings;
use super::shutdown::{drain, leave_and_stop};
use crate::cluster::membership::{Announcement, ClusterHandle};
#[cfg(feature = "http")]
use crate::http::Endpoints;
use crate::node::Node;

/// A running node with its discovery, cluster and HTTP endpoints.
///
/// Keep it in `main`, and pass clones of its [node](Self::node) and [cluster](Self::cluster) to
/// other tasks. Dropping it closes the HTTP endpoints and withdraws the capabilities, but only
/// [`shutdown`](Self::shutdown) leaves the cluster.
#[must_use = "peers see a crash unless `shutdown` is called"]
#[non_exhaustive]
pub struct Application {
    node: Node,
    cluster: Option<ClusterHandle>,
    announcement: Option<Announcement>,
    http_address: Option<SocketAddr>,
    http_server: JoinSet<Infallible>,
    drain_timeout: Duration,
}

impl Application {
    /// [Starts](Self::start) the node that the [`TIEBEAM_*` variables](crate::guide::configuration)
    /// describe.
    pub async fn from_env() -> Result<Self, ApplicationError> {
        Self::start(Settings::from_env()?).await
    }

    /// Starts a node, its discovery, its cluster and its HTTP endpoints. It does not wait for other
    /// nodes. After an error, nothing is left running.
    ///
    /// # Cancel safety
    /// If the future is dropped, the node may keep running until the runtime shuts down.
    pub async fn start(settings: Settings) -> Result<Self, ApplicationError> {
        settings.check_names()?;
        // Bind first, so that a port in use fails the start before any peer has seen the node.
        #[cfg(feature = "http")]
        let server = settings.bind_http().await?;
        let mut app = Self {
            node: Node::start(settings.node.clone()).await?,
            cluster: None,
            announcement: None,
            http_address: None,
            http_server: JoinSet::new(),
            drain_timeout: settings.drain_timeout,
        };
        if let Err(error) = app.join(&settings).await {
            app.shutdown().await;
            return Err(error);
        }
        #[cfg(feature = "http")]
        if let Some(server) = server {
            let endpoints = match &app.cluster {
                Some(cluster) => Endpoints::new(cluster),
                None => Endpoints::for_node(&app.node),
            };
            app.http_address = Some(server.address());
            app.http_server.spawn(server.serve(endpoints));
        }
        Ok(app)
    }

    async fn join(&mut self, settings: &Settings) -> Result<(), ApplicationError> {
        self.node.set_starting(settings.starting);
        self.cluster = settings.connect(&self.node).await?;
        self.announcement = settings.announce(self.cluster.as_ref()).await?;
        Ok(())
    }

    /// Returns the node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the cluster.
    ///
    /// # Errors
    /// [`ApplicationError::NoCluster`] if `TIEBEAM_NO_CLUSTER` is set.
    pub fn cluster(&self) -> Result<&ClusterHandle, ApplicationError> {
        self.cluster.as_ref().ok_or(ApplicationError::NoCluster)
    }

    /// Returns the bound address of the HTTP endpoints, if `TIEBEAM_HTTP` is set.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Shuts down gracefully: [drains](Node::drain) the node's calls,
    /// [leaves](ClusterHandle::leave) the cluster, and [stops](Node::stop) the node. All steps
    /// share one [`shutdown_grace_period`](crate::ClusterConfig::shutdown_grace_period()).
    ///
    /// # Cancel safety
    /// Dropping the future skips the steps that have not begun.
    pub async fn shutdown(self) {
        self.shutdown_with(async {}).await;
    }

    /// Like [`shutdown`](Self::shutdown), but runs `cleanup` between the drain and the leave, and
    /// returns its output. Stop your own servers and supervisors there: no more calls arrive, and
    /// the cluster is still available to them. `cleanup` has no timeout, and uses up half of the
    /// grace period at most.
    ///
    /// # Cancel safety
    /// Dropping the future skips the steps that have not begun.
    pub async fn shutdown_with<T>(mut self, cleanup: impl Future<Output = T>) -> T {
        let _stop = self.node.begin_stop();
        drain(&self.node, self.cluster.as_ref(), self.drain_timeout).await;
        let output = cleanup.await;
        leave_and_stop(&self.node, self.cluster.as_ref()).await;
        self.http_server.shutdown().await;
        output
    }
}

impl fmt::Debug for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Application")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
