//! Suspends the local processes that are linked to a server, and have no lease of their own.

use std::collections::HashSet;
use std::sync::Arc;

use tiebeam_wire::Pid;

use super::killed;
use crate::node::Node;
use crate::node::process::entry::Entry;

/// The helpers stay suspended until this is dropped.
pub(crate) struct SuspendedHelpers {
    node: Node,
    server: Arc<Entry>,
    /// Each with whether it is part of a supervision tree that the server has started.
    helpers: Vec<(Arc<Entry>, bool)>,
}

impl SuspendedHelpers {
    /// Suspends the server's links other than `parent`, and the processes that would exit with
    /// them. Returns `None` if one of them runs on a thread, which cannot be suspended.
    pub(super) fn new(node: &Node, server: &Arc<Entry>, parent: &Pid) -> Option<Self> {
        let mut visited = HashSet::from([server.pid.clone(), parent.clone()]);
        let (mut pending, mut helpers) = (vec![(Arc::clone(server), true)], Vec::new());
        while let Some((from, is_owned)) = pending.pop() {
            let state = from.state();
            // A process that outlives the server may have links that are none of its business.
            let passes_exits = is_owned || !state.trap_exit;
            let links: Vec<Pid> = state.links.active().cloned().collect();
            drop(state);
            let local = links.iter().filter(|pid| pid.node == parent.node);
            for entry in local.filter_map(|pid| node.router().process(pid)) {
                let state = entry.state();
                let is_child = is_owned && state.parent.as_deref() == Some(&from.pid);
                let follows =
                    is_child || from.pid == server.pid || (passes_exits && !state.trap_exit);
                drop(state);
                let is_exempt = entry.leases.has_claim() || entry.mailbox.is_guarded();
                if follows && !is_exempt && visited.insert(entry.pid.clone()) {
                    if !entry.mailbox.is_read_by_task() {
                        return None;
                    }
                    pending.push((Arc::clone(&entry), is_child));
                    helpers.push((entry, is_child));
                }
            }
        }
        helpers.iter().for_each(|(entry, _)| entry.leases.suspend());
        Some(Self {
            node: node.clone(),
            server: Arc::clone(server),
            helpers,
        })
    }
}

impl Drop for SuspendedHelpers {
    fn drop(&mut self) {
        for (entry, is_owned) in &self.helpers {
            // An orderly stop would let it work beside the server's successor.
            if *is_owned && !self.server.is_alive() {
                self.node.router().exit(entry, killed());
            }
            entry.leases.resume();
        }
    }
}
