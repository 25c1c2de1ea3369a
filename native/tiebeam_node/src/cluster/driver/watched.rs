//! Monitors for processes that hold or held names, memberships or claims through this node. A
//! monitor lasts until the process exits.
//!
//! The exits of many local processes would queue in the driver's mailbox ahead of probes and Raft
//! messages. They are therefore taken out quickly, and reported to the core in batches. Each batch
//! waits for a marker at the end of the mailbox: the `Down` of a monitor on an exited process.

use std::collections::{HashMap, VecDeque};

use tiebeam_core::Event;
use tiebeam_wire::{Pid, Reference};

use crate::cluster::codec::pid_bytes;
use crate::node::process::Process;

/// Maximum number of processes that plain BEAM nodes can register through this node. Local
/// processes are limited by [`Limits::processes`](crate::Limits::processes).
pub(super) const MAX_REMOTE: usize = 65_536;

/// Number of exits per batch, which take about a millisecond.
const BATCH: usize = 128;

/// Maximum number of deferred exits, as many as a node can have names. Further ones are reported
/// immediately.
const MAX_DEFERRED: usize = 1 << 20;

/// Number of deferred exits after which the marker is replaced, because a full mailbox drops it.
const MARKER_INTERVAL: usize = 4096;

/// Monitored processes, indexed by pid and by monitor reference.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Watched {
    monitors: HashMap<Pid, Reference>,
    pids: HashMap<Reference, Pid>,
    remote: usize,
    /// Number of local exits since the last time that none was deferred.
    exits: usize,
    deferred: VecDeque<Pid>,
    marker: Option<Reference>,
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

    /// Handles a `Down` signal, and returns the core events.
    pub(in crate::cluster) fn down(
        &mut self,
        monitor: &Reference,
        process: &Process,
    ) -> Vec<Event> {
        if self.marker.take_if(|marker| marker == monitor).is_some() {
            return self.next_batch(process);
        }
        let Some(pid) = self.pids.remove(monitor) else {
            return Vec::new();
        };
        self.monitors.remove(&pid);
        if pid.node != *process.node().name() {
            self.remote -= 1;
            return vec![exited(&pid)];
        }
        self.exits += 1;
        if self.exits <= BATCH {
            return vec![exited(&pid)];
        }
        if self.marker.is_none() || self.exits.is_multiple_of(MARKER_INTERVAL) {
            self.marker = Some(process.monitor(&pid));
        }
        if self.deferred.len() >= MAX_DEFERRED {
            return vec![exited(&pid)];
        }
        self.deferred.push_back(pid);
        Vec::new()
    }

    fn next_batch(&mut self, process: &Process) -> Vec<Event> {
        let batch = self.deferred.drain(..BATCH.min(self.deferred.len()));
        let events = batch.map(|pid| exited(&pid)).collect();
        match self.deferred.front() {
            Some(pid) => self.marker = Some(process.monitor(pid)),
            None => (self.exits, self.deferred) = (0, VecDeque::new()),
        }
        events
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

fn exited(pid: &Pid) -> Event {
    Event::Exited {
        pid: pid_bytes(pid),
    }
}
