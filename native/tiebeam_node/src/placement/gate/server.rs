//! The process of a gated server.

use std::future::Future;
use std::sync::Arc;

use tiebeam_wire::{Pid, Term};

use crate::node::Node;
use crate::node::process::Process;
use crate::node::process::entry::Entry;
use crate::placement::lease::Lease;

/// The exit reason of a server that its owner killed. Callers do not retry after a plain `killed`,
/// because a gate on the BEAM may then owe receipts. A Rust server never does.
pub(crate) fn killed() -> Term {
    Term::tuple([Term::atom("shutdown"), Term::atom("killed")])
}

/// A server that runs and replies only under its slot's lease. Dropping this kills it.
pub(crate) struct ServerProcess {
    node: Node,
    entry: Arc<Entry>,
}

impl ServerProcess {
    pub(crate) fn run<F>(
        process: Process,
        lease: &Arc<Lease>,
        body: impl FnOnce(Process) -> F,
    ) -> Self
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        let (node, entry) = (process.node().clone(), Arc::clone(process.entry()));
        entry.leases.slot.get_or_init(|| lease.clone());
        node.run(process, |process| Box::pin(body(process)));
        Self { node, entry }
    }

    pub(crate) fn pid(&self) -> &Pid {
        &self.entry.pid
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.entry.is_alive()
    }

    /// Waits for the server's exit. Unlike a monitor, returns the reason of an earlier exit too.
    pub(crate) fn exited(&self) -> impl Future<Output = Term> + use<> {
        let (node, entry) = (self.node.clone(), Arc::clone(&self.entry));
        async move {
            let reason = node.wait_for_exit(&entry.pid).await;
            entry.state().exited.clone().unwrap_or(reason)
        }
    }

    /// Whether a local process other than `parent` is linked to the server, and has no lease that
    /// would suspend it.
    pub(crate) fn has_unleased_links(&self, parent: &Pid) -> bool {
        let mut local = self.local_links(parent).into_iter();
        local.any(|entry| !entry.leases.has_claim())
    }

    /// Whether the server's exit would reach a local process other than `parent`.
    pub(crate) fn has_local_links(&self, parent: &Pid) -> bool {
        !self.local_links(parent).is_empty()
    }

    fn local_links(&self, parent: &Pid) -> Vec<Arc<Entry>> {
        let links: Vec<Pid> = self.entry.state().links.active().cloned().collect();
        let local = links
            .iter()
            .filter(|pid| *pid != parent && pid.node == parent.node);
        local
            .filter_map(|pid| self.node.router().process(pid))
            .collect()
    }

    pub(crate) fn kill(&self) {
        self.node.router().exit(&self.entry, killed());
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
