//! The node: its type and lifecycle, and the connections, router and processes it consists of.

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
mod pending;
pub(crate) mod process;
pub(crate) mod router;
pub(crate) mod runtime;
mod shutdown;
mod startup;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tiebeam_wire::Atom;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::error;

use crate::node::router::Router;
use crate::node::runtime::Runtime;
use crate::otp;
use crate::otp::global::{self, Global};
use crate::setup::Config;
use crate::transport::{StartError, Transport};

pub(crate) use crate::node::router::Outcome;
pub use api::Arguments;
use background::BackgroundTasks;
pub use event::{NodeEvent, NodeEvents};
use extensions::Extensions;
pub(crate) use pending::PendingRequest;

/// A node of an Erlang cluster. This is a handle: clones are the same node, which runs until [`Node::stop`].
#[derive(Clone)]
pub struct Node(Arc<Inner>);

/// A handle that does not keep the node alive. Use it in functions that the node itself holds.
#[derive(Clone)]
pub struct WeakNode(Weak<Inner>);

impl WeakNode {
    /// Returns the node, if it still exists.
    pub fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(Node)
    }
}

struct Inner {
    begin: Instant,
    router: Arc<Router>,
    runtime: Arc<Runtime>,
    /// Set before any connection can come up.
    global: OnceLock<Arc<global::Shared>>,
    /// Set as the last step of the start.
    transport: OnceLock<Transport>,
    running: hub::Running,
    background: BackgroundTasks,
    stopped: watch::Sender<bool>,
    pg: otp::pg::Scopes,
    extensions: Extensions,
}

impl Node {
    /// Starts a node: it listens, registers with epmd (or serves epmd itself), and accepts connections from then on. The node
    /// ends with the caller's Tokio runtime, in which its processes run; see [Threads](crate#threads).
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let runtime = Runtime::start().map_err(|error| StartError::Threads(Arc::new(error)))?;
        let runtime = Arc::new(runtime);
        let node = runtime
            .within(Self::start_in(Arc::clone(&runtime), config))
            .await?;
        node.end_with_caller();
        Ok(node)
    }

    /// Stops the node and leaves the cluster. The node accepts and dials no more connections, writes the bytes that wait,
    /// closes all connections at once, ends all processes with the reason `shutdown`, and waits until its peers have read all bytes.
    /// Peers get a second for that, in all. A second call only waits for the end of the first.
    ///
    /// Running calls are cut off. Call [`Node::drain`] first to let them finish.
    ///
    /// # Cancel safety
    /// Once polled, the node stops even if the future is dropped.
    pub async fn stop(&self) {
        let mut stopped = self.0.stopped.subscribe();
        if self.router().begin_stop() {
            let node = self.clone();
            self.runtime().serve(async move {
                let leaving = node.clone();
                if let Err(error) = tokio::spawn(async move { leaving.leave().await }).await {
                    error!(node = %node.name(), "the node did not stop in order: {error}");
                }
                node.0.stopped.send_replace(true);
            });
        }
        // The sender lives as long as self.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    }

    /// Returns a handle that does not keep the node alive.
    pub fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.0))
    }

    /// The node's name, `alive@host`.
    pub fn name(&self) -> &Atom {
        self.router().name()
    }

    /// The node's creation, which tells the incarnations of one name apart.
    pub fn creation(&self) -> u32 {
        self.router().creation()
    }

    /// The port that the node listens on.
    pub fn port(&self) -> u16 {
        self.transport().port()
    }

    /// The time since the node began.
    pub fn uptime(&self) -> Duration {
        self.0.begin.elapsed()
    }

    /// Whether the node connects as a hidden one.
    pub fn is_hidden(&self) -> bool {
        self.router().hidden()
    }

    /// Returns the names and locks of the whole cluster, shared with `:global` on BEAM nodes.
    pub fn global(&self) -> Global {
        Global::new(self.clone())
    }

    pub(crate) fn router(&self) -> &Arc<Router> {
        &self.0.router
    }

    pub(crate) fn runtime(&self) -> &Arc<Runtime> {
        &self.0.runtime
    }

    /// The transport. Waits for it, because a connection may come up a moment before the start is over.
    pub(crate) fn transport(&self) -> &Transport {
        self.0.transport.wait()
    }

    pub(crate) fn pg_scopes(&self) -> &otp::pg::Scopes {
        &self.0.pg
    }

    /// The state of `global`. Waits for it, because a service that starts earlier may ask for it.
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
