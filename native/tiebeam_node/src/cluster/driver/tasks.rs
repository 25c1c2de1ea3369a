//! Executes the core's connection and process tasks, sends its messages and publishes its notices.

use tiebeam_core::{NodeName, Notice, Task, Why};
use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Pid, Term};

use crate::cluster::driver::Driver;
use crate::cluster::driver::signals::TAG;
use crate::cluster::membership::event::ClusterEvent;
use crate::cluster::registry::resolvers::Conflict;
use crate::node::process::Process;
use crate::node::router::NotSent;
use crate::util::log::{debug, info, warn};
use crate::util::time::std_duration;

impl Driver {
    pub(super) fn perform(&mut self, task: Task, process: &Process) {
        match task {
            Task::Observe { node, probe } => {
                let registered = &self.registered;
                let result = self
                    .observations
                    .ping(node.clone(), registered, probe, process);
                if let Err(error) = result {
                    debug!(%node, ?error, "failed to ping node");
                }
            }
            Task::AskHost {
                node,
                creation,
                linger,
            } => self.hosts.probe(node, creation, std_duration(linger)),
            Task::Evict { node } => {
                info!(%node, "disconnecting dead member");
                self.node.disconnect(node.as_str());
            }
            Task::EvictAt { at, node } => self.evict_at(at, node, process),
            Task::Lost(loss) => self.lost(&loss, process),
            Task::Promoted { key, pid } => self.promoted(&key, &pid, process),
            Task::Resolve { id, older, younger } => {
                let conflict = Conflict::new(&older, &younger);
                let resolvers = &self.registry.resolvers;
                let runtime = self.node.runtime();
                self.verdicts
                    .start(runtime, resolvers, id, conflict, self.verdict_time);
            }
        }
    }

    pub(super) fn notify(&mut self, notice: Notice, process: &Process) {
        log(&notice);
        let Some(event) = ClusterEvent::from_notice(notice) else {
            return;
        };
        let cluster = self.core.view().cluster();
        self.event_subscribers.publish(event, cluster, process);
    }

    pub(super) fn send(&mut self, to: &NodeName, bytes: Vec<u8>, process: &Process) {
        let Ok(peer) = Atom::new(to.as_str()) else {
            return;
        };
        let own = Term::from(self.node.name().clone());
        let message = Term::tuple([Term::atom(TAG), own, Term::from(bytes::Bytes::from(bytes))]);
        let control = Control::RegSend {
            from: process.pid().clone(),
            name: self.registered.clone(),
        };
        let router = self.node.router();
        match router.send_if_connected(process.entry(), &peer, control, Some(message)) {
            Ok(()) => {}
            // Drop the message. The core sends a new hello once the node is connected.
            Err(NotSent::NoConnection) => self.dials.start(&self.node, peer),
            // The send queue is at its limit, where calls fail too. The core retries.
            Err(NotSent::Busy { bytes_ahead }) => {
                debug!(%peer, ahead = bytes_ahead, "dropped a cluster message: send queue is full");
            }
            Err(NotSent::Encode(reason)) => {
                debug!(%peer, "failed to encode cluster message: {reason}");
            }
        }
    }

    /// Spawns `erlang:disconnect_node(Node)` on another node and ignores the result.
    fn evict_at(&self, at: NodeName, node: NodeName, process: &Process) {
        let (Ok(peer), Ok(dead)) = (Atom::new(at.as_str()), Atom::new(node.as_str())) else {
            return;
        };
        let router = self.node.router();
        let control = Control::SpawnRequest {
            reference: router.make_reference(),
            from: process.pid().clone(),
            group_leader: router.group_leader(),
            module: Atom::of("erlang"),
            function: Atom::of("disconnect_node"),
            arity: 1,
            options: Term::list([]),
        };
        let args = Term::list([Term::from(dead)]);
        let sent = router.send_if_connected(process.entry(), &peer, control, Some(args));
        match sent {
            Ok(()) => info!(%node, %at, "asked peer to disconnect dead member"),
            Err(error) => {
                warn!(%node, %at, ?error, "failed to ask peer to disconnect dead member")
            }
        }
    }

    /// Sends `{tiebeam, Cluster, Event}` to a process that is registered here.
    pub(super) fn send_event(&self, pid: &Pid, event: impl Into<Vec<Term>>, process: &Process) {
        let cluster = Term::binary(self.core.view().cluster());
        let message = Term::tuple([Term::atom("tiebeam"), cluster, Term::tuple(event)]);
        if let Err(error) = process.send(pid, message) {
            warn!(process = ?pid, "failed to notify process of an ownership change: {error}");
        }
    }
}

fn log(notice: &Notice) {
    match notice {
        Notice::Refused { node, cluster } => warn!(
            %node, ?cluster,
            "a connected node is in another cluster, so neither treats the other as a member; \
             to join them, give both the same cluster identity"
        ),
        // Stale hellos are normal: after a node restart, or when gossip has already delivered
        // newer state.
        Notice::Ignored { from, why } if *why == Why::Stale => {
            debug!(node = %from, "ignored a cluster message: {why}");
        }
        Notice::Ignored { from, why } => {
            warn!(node = %from, "ignored a cluster message: {why}");
        }
        Notice::Contested { member, reason } => warn!(
            node = %member.node,
            "member appears dead but was not evicted: {reason}; relying on its connection to \
             detect a failure"
        ),
        Notice::Stalled { late } => {
            warn!("node stalled for {late}; frequent stalls indicate CPU starvation")
        }
        _ => {}
    }
}
