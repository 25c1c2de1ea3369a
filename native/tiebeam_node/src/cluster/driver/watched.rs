//! The processes that have or had names, memberships or claims here. Each is monitored until it ends.

use std::collections::HashMap;

use tiebeam_core::Event;
use tiebeam_wire::{Pid, Reference};

use crate::cluster::codec::pid_bytes;
use crate::node::process::Process;

/// The most processes of plain BEAM nodes that this node answers for. Processes of this node have a limit of their own,
/// [`Limits::processes`](crate::Limits::processes).
pub(super) const MAX_REMOTE: usize = 65_536;

/// The processes, by pid and by monitor.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Watched {
    monitors: HashMap<Pid, Reference>,
    pids: HashMap<Reference, Pid>,
    remote: usize,
}

impl Watched {
    /// Monitors a process, once. Returns false if there are too many processes of other nodes already.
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

    /// Handles the end of a monitored process, and returns the event for the core.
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

    /// Returns whether a process that this node answers for still runs.
    pub(super) fn is_alive(&self, pid: &Pid, process: &Process) -> bool {
        let node = process.node();
        if pid.node == *node.name() {
            node.is_process_alive(pid)
        } else {
            self.monitors.contains_key(pid)
        }
    }
}
