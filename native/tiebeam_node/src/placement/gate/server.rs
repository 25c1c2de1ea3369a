//! The process of a gated server.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tiebeam_wire::{Pid, Term};

use super::gated::WAKE;
use super::helpers::SuspendedHelpers;
use crate::node::Node;
use crate::node::process::entry::Entry;
use crate::node::process::{Process, Signal};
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

    pub(super) fn node(&self) -> &Node {
        &self.node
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

    /// Whether a release has no reason to wait for the server's lease.
    pub(crate) fn is_suspended_without_messages(&self) -> bool {
        let is_idle = self.entry.is_waiting.load(Ordering::Relaxed) && self.mailbox_len() == 0;
        is_idle && !self.entry.leases.are_valid()
    }

    pub(crate) fn mailbox_len(&self) -> usize {
        self.entry.mailbox.len()
    }

    /// Sends an OTP `sys` request at once. The future returns `None` if the server exits first.
    pub(crate) fn system_request(
        &self,
        request: Term,
    ) -> impl Future<Output = Option<Term>> + use<> {
        let caller = self.node.spawn_anonymous().ok().and_then(|caller| {
            caller.monitor(self.pid());
            let from = Term::tuple([Term::from(caller.pid()), Term::atom("reply")]);
            let message = Term::tuple([Term::atom("system"), from, request]);
            caller.send(self.pid(), message).ok().map(|()| caller)
        });
        async move {
            match caller?.recv().await? {
                Signal::Message(reply) => reply.as_tuple()?.last().cloned(),
                _ => None,
            }
        }
    }

    /// See [`SuspendedHelpers::new`].
    pub(crate) fn suspend_helpers(&self, parent: &Pid) -> Option<SuspendedHelpers> {
        SuspendedHelpers::new(&self.node, &self.entry, parent)
    }

    /// The linked local processes, other than `parent`, that have no lease to suspend them.
    fn unleased_links(&self, parent: &Pid) -> Vec<Pid> {
        let mut links: Vec<Pid> = self.entry.state().links.active().cloned().collect();
        let is_unleased = |entry: Arc<Entry>| !entry.leases.has_claim();
        links.retain(|pid| {
            pid != parent
                && pid.node == parent.node
                && self.node.router().process(pid).is_some_and(is_unleased)
        });
        links
    }

    /// Shows the [unleased links](Self::unleased_links) an exit that does not reach the server.
    /// Returns whether there were any.
    pub(crate) fn cut_unleased_links(&self, parent: &Pid) -> bool {
        let (router, links) = (self.node.router(), self.unleased_links(parent));
        links.iter().for_each(|pid| router.unlink(&self.entry, pid));
        (links.iter()).for_each(|pid| router.exit2(self.pid(), pid, killed()));
        !links.is_empty()
    }

    /// Cancels the timers of a server that has been parked, since its `init` starts them again.
    pub(crate) fn await_rebuild(&self) {
        self.entry.cancel_timers();
        // An error means that the node is stopping.
        let _ = self.node.send(self.pid(), Term::atom(WAKE));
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
