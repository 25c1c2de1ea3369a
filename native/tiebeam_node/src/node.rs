//! The node and its lifecycle, connections, router and processes.

mod admission;
mod api;
mod background;
pub(crate) mod connection;
pub(crate) mod drain;
pub(crate) mod error;
mod event;
mod exception;
mod extensions;
pub(crate) mod function;
pub(crate) mod gen_server;
mod hub;
pub(crate) mod loss;
mod origin;
mod pending;
pub(crate) mod process;
pub(crate) mod request;
pub(crate) mod router;
pub(crate) mod runtime;
mod shutdown;
mod startup;
mod stop_record;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tiebeam_wire::Atom;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::node::router::Router;
use crate::node::runtime::Runtime;
use crate::otp;
use crate::otp::global::{self, Global};
use crate::setup::Config;
use crate::transport::{StartError, Transport};
use crate::util::log::error;
use crate::util::paused_clock::pace;

pub(crate) use crate::node::router::Outcome;
pub use api::Arguments;
use background::BackgroundTasks;
pub use event::{NodeEvent, NodeEvents};
use extensions::Extensions;
use origin::Origin;
pub(crate) use pending::PendingRequest;

/// A node in an Erlang cluster. Clones are handles to the same node, which runs until
/// [`Node::stop`].
#[derive(Clone)]
pub struct Node(Arc<Inner>, Origin);

/// A handle that does not keep the node alive. Use it in functions that the node itself holds.
#[derive(Clone)]
pub struct WeakNode(Weak<Inner>, Origin);

impl WeakNode {
    /// Returns the node, if it still exists.
    pub fn upgrade(&self) -> Option<Node> {
        Some(Node(self.0.upgrade()?, self.1.clone()))
    }
}

struct Inner {
    begin: Instant,
    router: Arc<Router>,
    runtime: Arc<Runtime>,
    /// Set before any connection can come up.
    global: OnceLock<Arc<global::Shared>>,
    /// Set in the last step of startup.
    transport: OnceLock<Transport>,
    running: hub::Running,
    background: BackgroundTasks,
    stopped: watch::Sender<bool>,
    pg: otp::pg::Scopes,
    extensions: Extensions,
}

impl Node {
    /// Starts a node: binds its listener, registers with epmd (or serves epmd itself), and accepts
    /// connections. Its processes run in the caller's Tokio runtime, and the node stops when that
    /// runtime shuts down; see [Threads](crate#threads).
    pub async fn start(config: Config) -> Result<Self, StartError> {
        config.cookie.warn_of_padding();
        let runtime = Runtime::start().map_err(|error| StartError::Threads(Arc::new(error)))?;
        let runtime = Arc::new(runtime);
        let node = runtime
            .in_context(Self::start_in(Arc::clone(&runtime), config))
            .await?;
        node.stop_with_runtime();
        Ok(node)
    }

    /// Stops the node and leaves the cluster.
    ///
    /// The node stops accepting and dialing, flushes queued data, closes all connections together,
    /// terminates all processes with reason `shutdown`, and waits for its peers to read the
    /// remaining data. Peers get one second in total. A second call only waits for the first to
    /// complete.
    ///
    /// Running calls are aborted. Call [`Node::drain`] first to let them finish.
    ///
    /// # Cancel safety
    /// Once polled, the node stops even if the future is dropped.
    pub async fn stop(&self) {
        let _pace = pace();
        let mut stopped = self.0.stopped.subscribe();
        if self.router().begin_stop() {
            let node = self.clone();
            self.runtime().serve(async move {
                let leaving = node.clone();
                if let Err(error) = tokio::spawn(async move { leaving.leave().await }).await {
                    error!(node = %node.name(), "failed to stop the node gracefully: {error}");
                }
                node.0.stopped.send_replace(true);
            });
        }
        // The sender lives as long as self.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    }

    /// Returns a handle that does not keep the node alive.
    pub fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.0), self.1.clone())
    }

    /// The node's name, `alive@host`.
    pub fn name(&self) -> &Atom {
        self.router().name()
    }

    /// The node's creation, which distinguishes node instances with the same name.
    pub fn creation(&self) -> u32 {
        self.router().creation()
    }

    /// The port that the node listens on.
    pub fn port(&self) -> u16 {
        self.transport().port()
    }

    /// The time since the node started.
    pub fn uptime(&self) -> Duration {
        self.0.begin.elapsed()
    }

    /// Whether this is a hidden node.
    pub fn is_hidden(&self) -> bool {
        self.router().hidden()
    }

    /// Returns a handle to the cluster-wide names and locks shared with `:global` on BEAM nodes.
    pub fn global(&self) -> Global {
        Global::new(self.clone())
    }

    pub(crate) fn router(&self) -> &Arc<Router> {
        &self.0.router
    }

    pub(crate) fn runtime(&self) -> &Arc<Runtime> {
        &self.0.runtime
    }

    /// The transport. Blocks until it is set, because a connection may come up just before startup
    /// completes.
    pub(crate) fn transport(&self) -> &Transport {
        self.0.transport.wait()
    }

    pub(crate) fn pg_scopes(&self) -> &otp::pg::Scopes {
        &self.0.pg
    }

    /// The state of `global`. Blocks until it is set, because a service that starts earlier may
    /// need it.
    pub(crate) fn global_shared(&self) -> &Arc<global::Shared> {
        self.0.global.wait()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("name", self.name())
            .finish_non_exhaustive()
    }
}
