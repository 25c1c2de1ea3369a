//! Monitors for processes that hold or held names, memberships or claims through this node. A
//! monitor lasts until the process exits.

use std::collections::HashMap;

use tiebeam_core::Event;
use tiebeam_wire::{Pid, Reference};

use crate::cluster::codec::pid_bytes;
use crate::node::process::Process;

/// Maximum number of processes that plain BEAM nodes can register through this node. Local
/// processes are limited by [`Limits::processes`](crate::Limits::processes).
pub(super) const MAX_REMOTE: usize = 65_536;

/// Monitored processes, indexed by pid and by monitor reference.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Watched {
    monitors: HashMap<Pid, Reference>,
    pids: HashMap<Reference, Pid>,
    remote: usize,
}

impl Watched {
    /// Monitors a process unless it is already monitored. Returns false if the remote process limit
    /// is reached.
    #[must_use]
    pub(super) fn add(&mut self, pid: &Pid, process: &Process) -> bool {
        if self.monitors.contains_key(pid) {
            return true;
        }
        let remote = pid.node != *process.node().name();
        if remote && self.remote >= MAX_REMOTE {
            return false;
        }
        let monitor = process.monitor(pid);
        self.monitors.insert(pid.clone(), monitor.clone());
        self.pids.insert(monitor, pid.clone());
        self.remote += usize::from(remote);
        true
    }

    /// Handles a monitored process's exit and returns the core event.
    pub(in crate::cluster) fn down(
        &mut self,
        monitor: &Reference,
        process: &Process,
    ) -> Option<Event> {
        let pid = self.pids.remove(monitor)?;
        self.monitors.remove(&pid);
        self.remote -= usize::from(pid.node != *process.node().name());
        Some(Event::Exited {
            pid: pid_bytes(&pid),
        })
    }

    /// Whether a process registered through this node is alive.
    pub(super) fn is_alive(&self, pid: &Pid, process: &Process) -> bool {
        let node = process.node();
        if pid.node == *node.name() {
            node.is_process_alive(pid)
        } else {
            self.monitors.contains_key(pid)
        }
    }
}
