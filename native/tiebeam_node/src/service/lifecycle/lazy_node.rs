//! The node of a service. It starts on demand, so a service that does not use it opens no port.

use std::sync::OnceLock;
use std::{fmt, thread};

use tokio::runtime::Handle;

use super::InitError;
use super::environment::Settings;
use crate::node::Node;
use crate::service::channel::Channel;
use crate::setup::Config;
use crate::term::Atom;
use crate::util::causes::with_causes;
use crate::util::sync::Mutex;

type Hook = Box<dyn FnOnce(&Node) + Send>;

pub(crate) struct LazyNode {
    pub(crate) parent: Option<Atom>,
    config: Result<Config, String>,
    runtime: Handle,
    node: OnceLock<Node>,
    starting: Mutex<()>,
    on_start: Mutex<Option<Hook>>,
}

impl LazyNode {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            parent: settings.parent.clone(),
            config: settings.application.clone().map(|settings| settings.node),
            runtime: Handle::current(),
            node: OnceLock::new(),
            starting: Mutex::default(),
            on_start: Mutex::default(),
        }
    }

    pub(crate) fn get(&self) -> Option<&Node> {
        self.node.get()
    }

    /// Calls `hook` once the node has started, which may be now.
    pub(crate) fn on_start(&self, hook: impl FnOnce(&Node) + Send + 'static) {
        let mut on_start = self.on_start.lock();
        match self.get() {
            Some(node) => hook(node),
            None => *on_start = Some(Box::new(hook)),
        }
    }

    pub(crate) fn get_or_start(&self) -> Result<&Node, String> {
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
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        started.map_err(|error| with_causes(&*error))
    }

    /// Starts the node, and connects it to its parent.
    pub(crate) async fn start(&self) -> Result<&Node, InitError> {
        let node = Node::start(self.config.clone()?).await?;
        if let Some(parent) = &self.parent {
            if let Err(error) = node
                .runtime()
                .in_context(node.connect(parent.as_str()))
                .await
            {
                node.stop().await;
                return Err(error.into());
            }
            node.keep_connected([parent.as_str()]);
            node.router().count_signals_to(parent);
        }
        if let Some(channel) = Channel::get() {
            channel.barrier.node.get_or_init(|| node.clone());
        }
        let mut on_start = self.on_start.lock();
        if let Some(hook) = on_start.take() {
            hook(&node);
        }
        Ok(self.node.get_or_init(|| node))
    }
}

impl fmt::Debug for LazyNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
