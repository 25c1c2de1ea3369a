//! Process subscribers on any node, which receive cluster events as messages instead of a Rust
//! stream.

use tiebeam_wire::control::Control;
use tiebeam_wire::{Pid, Reference, Term};

use crate::node::process::Process;
use crate::node::router::NotSent;
use crate::util::log::debug;

/// Maximum number of subscribed processes. Each event costs one message per subscriber, and
/// subscribers are expected to be a few tools.
pub(super) const MAX_SUBSCRIBERS: usize = 256;

/// Monitored subscribers, in subscription order.
#[derive(Debug, Default)]
pub(super) struct Subscribers(Vec<Subscriber>);

#[derive(Debug)]
struct Subscriber {
    pid: Pid,
    monitor: Reference,
    /// Events dropped on a busy connection since the last successful send.
    missed: i64,
}

impl Subscribers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a process, and returns the reply to its request.
    pub(super) fn add(&mut self, pid: &Pid, process: &Process) -> Term {
        let error = |reason| Term::tuple([Term::atom("error"), reason]);
        if self.0.iter().any(|subscriber| subscriber.pid == *pid) {
            return Term::atom("ok");
        }
        if self.0.len() >= MAX_SUBSCRIBERS {
            let limit = Term::from(MAX_SUBSCRIBERS as u64);
            return error(Term::tuple([Term::atom("too_many_subscribers"), limit]));
        }
        let node = process.node();
        // Monitoring would dial. A caller must not be able to trigger a dial by sending a pid.
        if pid.node != *node.name() && node.router().connection(&pid.node).is_none() {
            return error(Term::atom("noconnection"));
        }
        self.0.push(Subscriber {
            pid: pid.clone(),
            monitor: process.monitor(pid),
            missed: 0,
        });
        Term::atom("ok")
    }

    /// Whether the process has subscribed.
    pub(super) fn contains(&self, pid: &Pid) -> bool {
        self.0.iter().any(|subscriber| subscriber.pid == *pid)
    }

    /// Removes a process, if it has subscribed.
    pub(super) fn remove(&mut self, pid: &Pid, process: &Process) {
        self.0.retain(|subscriber| {
            let keep = subscriber.pid != *pid;
            if !keep {
                process.demonitor(&subscriber.monitor);
            }
            keep
        });
    }

    /// Removes an exited process by its monitor reference.
    pub(super) fn down(&mut self, monitor: &Reference) {
        self.0.retain(|subscriber| subscriber.monitor != *monitor);
    }

    /// Sends `{tiebeam, Cluster, Event}` to all subscribers. One behind a busy connection misses
    /// the event, and later receives `{missed, Count}`.
    pub(super) fn publish(&mut self, cluster: &str, event: &Term, process: &Process) {
        self.publish_except(|_| false, cluster, event, process);
    }

    /// Sends an event to all subscribers except those for which `skip` returns true.
    pub(super) fn publish_except(
        &mut self,
        skip: impl Fn(&Pid) -> bool,
        cluster: &str,
        event: &Term,
        process: &Process,
    ) {
        for subscriber in &mut self.0 {
            if !skip(&subscriber.pid) {
                subscriber.notify(cluster, event, process);
            }
        }
    }

    /// Sends an event to one process, if it has subscribed.
    pub(super) fn notify(&mut self, pid: &Pid, cluster: &str, event: &Term, process: &Process) {
        self.publish_except(|other| other != pid, cluster, event, process);
    }
}

impl Subscriber {
    fn notify(&mut self, cluster: &str, event: &Term, process: &Process) {
        if self.missed > 0 {
            let missed = Term::tuple([Term::atom("missed"), Term::from(self.missed)]);
            if self.send(cluster, missed, process) {
                self.missed = 0;
            }
        }
        if self.missed > 0 || !self.send(cluster, event.clone(), process) {
            self.missed += 1;
        }
    }

    fn send(&self, cluster: &str, event: Term, process: &Process) -> bool {
        let cluster = Term::binary(cluster);
        let message = Term::tuple([Term::atom("tiebeam"), cluster, event]);
        let node = process.node();
        if self.pid.node == *node.name() {
            return process.send(&self.pid, message).is_ok();
        }
        let control = Control::Send {
            from: Some(process.pid().clone()),
            to: self.pid.clone(),
        };
        let sent =
            node.router()
                .send_at_once(process.entry(), &self.pid.node, control, Some(message));
        match sent {
            Ok(()) => true,
            Err(NotSent::Busy { bytes_ahead }) => {
                debug!(
                    subscriber = ?self.pid,
                    ahead = bytes_ahead,
                    "dropped an event: connection is busy"
                );
                false
            }
            // The monitor is about to fire.
            Err(NotSent::NoConnection) => true,
            Err(NotSent::Encode(reason)) => {
                debug!(subscriber = ?self.pid, "failed to encode event: {reason}");
                false
            }
        }
    }
}
