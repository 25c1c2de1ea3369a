//! The process that receives calls from other nodes, and passes them to the dispatcher.
//!
//! Each side monitors the other only during long calls, so a short call is one request and one
//! reply. This process also monitors the owners of the handles that such calls open.

pub(super) mod rpc;

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Interface;
use super::dispatcher::{Dispatcher, ignored};
use super::handle::table::{MonitorChanges, Transport};
use super::responder::{CallId, Responder};
use crate::actor::{Process, Signal, SpawnError};
use crate::node::{Node, NodeEvent};
use crate::term::{Pid, Reference, Term};

/// Interval at which the callers of running calls are monitored. It bounds how long a call keeps
/// running after its caller exits, excluding one round trip.
const MONITOR_INTERVAL: Duration = Duration::from_millis(100);

struct Receiver<S> {
    node: Node,
    dispatcher: Arc<Dispatcher<S>>,
    monitors: HashMap<Reference, CallId>,
    /// The monitors of handle owners, by owner ID, and the reverse.
    owner_monitors: BTreeMap<u64, Reference>,
    owners: HashMap<Reference, u64>,
}

pub(crate) fn start<S: Interface>(
    node: &Node,
    dispatcher: Arc<Dispatcher<S>>,
) -> Result<Pid, SpawnError> {
    let receiver = Receiver {
        node: node.clone(),
        dispatcher,
        monitors: HashMap::new(),
        owner_monitors: BTreeMap::new(),
        owners: HashMap::new(),
    };
    let mut process = node.spawn_anonymous()?;
    process.guard();
    process.refuse_system_messages();
    process.monitor_nodes();
    // On a scheduler, so that a call starts without a thread switch.
    Ok(node.run(process, |process| receiver.run(process)))
}

impl<S: Interface> Receiver<S> {
    async fn run(mut self, mut process: Process) -> Result<(), Term> {
        let mut timer = pin!(sleep(MONITOR_INTERVAL));
        let mut is_idle = true;
        loop {
            tokio::select! {
                signal = process.recv() => {
                    let Some(signal) = signal else { return Ok(()) };
                    self.handle(signal);
                    if !std::mem::take(&mut is_idle) {
                        continue;
                    }
                }
                changes = self.dispatcher.handles.monitor_changes(Transport::Node) => {
                    self.monitor_owners(&process, changes);
                    self.request_collections();
                    continue;
                }
                () = &mut timer, if !is_idle => {
                    self.update_monitors(&process);
                    is_idle = self.monitors.is_empty();
                }
            }
            timer.as_mut().reset(Instant::now() + MONITOR_INTERVAL);
        }
    }

    fn handle(&mut self, signal: Signal) {
        match signal {
            // An RPC waits here for earlier signals.
            Signal::Message(Term::Pid(rpc)) if rpc.node == *self.node.name() => {
                let _ = self.node.send(&rpc, Term::atom("ok"));
            }
            Signal::Message(message) => {
                let Some([_, Term::Reference(alias), ..]) = message.as_tuple() else {
                    if !self.dispatcher.handles.handle(Transport::Node, &message) {
                        ignored();
                    }
                    return;
                };
                let responder = Responder::Remote(self.node.clone(), alias.clone());
                if let Some(call) = self.dispatcher.handle(message, responder) {
                    self.dispatcher
                        .spawn(call, self.node.runtime().schedulers());
                }
            }
            Signal::Down { reference, .. } => {
                if let Some(call) = self.monitors.remove(&reference) {
                    self.dispatcher.cancel(&call);
                } else if let Some(owner) = self.owners.get(&reference) {
                    self.dispatcher.handles.owner_exited(*owner);
                }
            }
            // A monitor that is created later would reconnect, and miss that a reply was lost.
            Signal::Node(NodeEvent::Down { node, .. }) => {
                for (call, caller) in self.dispatcher.remote_callers() {
                    if caller.node == node {
                        self.dispatcher.cancel(&call);
                    }
                }
                self.dispatcher.handles.node_disconnected(&node);
            }
            Signal::Node(_) => {}
            _ => ignored(),
        }
    }

    fn monitor_owners(&mut self, process: &Process, changes: MonitorChanges) {
        for (owner, pid) in changes {
            if let Some(pid) = pid {
                let monitor = process.monitor(&pid);
                self.owner_monitors.insert(owner, monitor.clone());
                self.owners.insert(monitor, owner);
            } else if let Some(monitor) = self.owner_monitors.remove(&owner) {
                process.demonitor(&monitor);
                self.owners.remove(&monitor);
            }
        }
    }

    fn request_collections(&self) {
        for (_, pid, request) in self.dispatcher.handles.collection_requests(Transport::Node) {
            // A collector that cannot be reached is about to be reported as down.
            let _ = self.node.send(&pid, request);
        }
    }

    /// Monitors the callers of running calls, and removes the monitors of finished ones.
    fn update_monitors(&mut self, process: &Process) {
        let mut callers = self.dispatcher.remote_callers();
        for (monitor, _) in self
            .monitors
            .extract_if(|_, caller| callers.remove(caller).is_none())
        {
            process.demonitor(&monitor);
        }
        for (call, caller) in callers {
            self.monitors.insert(process.monitor(&caller), call);
        }
    }
}
