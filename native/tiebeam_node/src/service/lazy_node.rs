//! The node of a service. It starts on demand, so a service that does not use it opens no port.

use std::sync::OnceLock;
use std::{fmt, thread};

use tokio::runtime::Handle;

use super::channel::Channel;
use super::environment::Settings;
use super::lifecycle::{InitError, with_causes};
use crate::node::Node;
use crate::setup::Config;
use crate::term::Atom;
use crate::util::sync::Mutex;

pub(super) struct LazyNode {
    pub(super) parent: Option<Atom>,
    config: Result<Config, String>,
    runtime: Handle,
    node: OnceLock<Node>,
    starting: Mutex<()>,
}

impl LazyNode {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            parent: settings.parent.clone(),
            config: settings.node.clone(),
            runtime: Handle::current(),
            node: OnceLock::new(),
            starting: Mutex::default(),
        }
    }

    pub(super) fn get(&self) -> Option<&Node> {
        self.node.get()
    }

    pub(super) fn get_or_start(&self) -> Result<&Node, String> {
        let _starting = self.get().is_none().then(|| self.starting.lock());
        if let Some(node) = self.get() {
            return Ok(node);
        }
        // The calling thread may be running a task, where `block_on` panics.
        let started = thread::scope(|scope| {
            let start = || self.runtime.block_on(self.start());
            let thread = thread::Builder::new().spawn_scoped(scope, start)?;
            thread
                .join()
                .unwrap_or_else(|it| std::panic::resume_unwind(it))
        });
        started.map_err(|error| with_causes(&*error))
    }

    /// Starts the node, and connects it to its parent.
    pub(super) async fn start(&self) -> Result<&Node, InitError> {
        let node = Node::start(self.config.clone()?).await?;
        if let Some(parent) = &self.parent {
            if let Err(error) = node.runtime().within(node.connect(parent.as_str())).await {
                node.stop().await;
                return Err(error.into());
            }
            node.keep_connected([parent.as_str()]);
            node.router().count_signals_to(parent);
        }
        if let Some(channel) = Channel::get() {
            channel.barrier.node.get_or_init(|| node.clone());
        }
        Ok(self.node.get_or_init(|| node))
    }
}

impl fmt::Debug for LazyNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
