//! The peer table: connections, signals queued during connection setup, and node event subscribers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dashmap::mapref::entry::Entry as Slot;
use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Term};
use tokio::sync::mpsc;

use crate::node::NodeEvent;
use crate::node::connection::{Connection, Reason, Refused, Rejected, Urgency, weight};
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::Item;
use crate::node::router::{Routed, Router, nodedown};
use crate::setup::Limits;
use crate::util::log::warn;

/// Maximum number of node event subscriptions. Each has its own queue.
const SUBSCRIBERS_MAX: usize = 10_000;

/// Maximum number of unread events per subscriber: enough for every node of a large cluster to
/// reconnect several times. A subscriber that lags further is presumably not reading, and is
/// dropped.
const EVENTS_MAX: usize = 10_000;

/// Maximum number of connected or connecting peers. A mesh has hundreds. The limit protects against
/// a peer that sends signals with forged node names, each of which this node would dial to reply.
pub(super) const PEERS_MAX: usize = 10_000;

/// The connection state of a peer.
pub(super) enum Peer {
    /// Connection setup is in progress, with these signals queued.
    Connecting(PendingSignals),
    Up(Arc<Connection>),
}

/// Signals queued during connection setup, in order.
#[derive(Default)]
pub(super) struct PendingSignals {
    pub(super) signals: Vec<Routed>,
    /// Estimated size of the signals in bytes, excluding the largest, as in [`Connection`].
    weight: usize,
    /// Estimated size of the largest signal.
    largest: usize,
}

impl PendingSignals {
    pub(super) fn push(&mut self, signal: Routed, limits: &Limits) -> Result<(), Box<Rejected>> {
        let max = match signal.control {
            Control::Exit { .. }
            | Control::Demonitor { .. }
            | Control::UnlinkId { .. }
            | Control::UnlinkIdAck { .. }
            | Control::Unlink { .. } => 2 * limits.connecting,
            _ => limits.connecting,
        };
        let is_end = max > limits.connecting;
        if self.signals.len() >= max || (self.weight > limits.send_queue && !is_end) {
            let queued = self.signals.len();
            return Err(Rejected::new(signal.control, Refused::Busy { queued }));
        }
        let weight = weight(signal.payload.as_ref());
        self.weight += weight.min(self.largest);
        self.largest = weight.max(self.largest);
        self.signals.push(signal);
        Ok(())
    }
}

impl Router {
    pub(crate) fn connection(&self, node: &Atom) -> Option<Arc<Connection>> {
        match &*self.peers.get(node)? {
            Peer::Up(connection) => Some(Arc::clone(connection)),
            Peer::Connecting(_) => None,
        }
    }

    pub(crate) fn connections(&self) -> Vec<Arc<Connection>> {
        self.peers
            .iter()
            .filter_map(|peer| match peer.value() {
                Peer::Up(connection) => Some(Arc::clone(connection)),
                Peer::Connecting(_) => None,
            })
            .collect()
    }

    /// Registers a new connection: enqueues its pending signals, then notifies subscribers.
    pub(crate) fn node_up(&self, connection: &Arc<Connection>) {
        let mut failed = Vec::new();
        match self.peers.entry(connection.peer.clone()) {
            Slot::Occupied(mut peer) => {
                // The entry is locked, so no later signal can overtake these.
                if let Peer::Connecting(pending) = peer.insert(Peer::Up(Arc::clone(connection))) {
                    for Routed {
                        control,
                        payload,
                        sender,
                        ..
                    } in pending.signals
                    {
                        let sender = sender.as_ref();
                        let sent = connection.enqueue(control, payload, sender, Urgency::Required);
                        failed.extend(sent.err().map(|rejected| *rejected));
                    }
                }
            }
            Slot::Vacant(slot) => {
                slot.insert(Peer::Up(Arc::clone(connection)));
            }
        }
        self.rejected(failed);
        self.publish(NodeEvent::Up {
            node: connection.peer.clone(),
            visible: connection.visible,
        });
    }

    /// Fails the pending signals after a failed connection attempt.
    pub(crate) fn connect_failed(&self, node: &Atom) {
        let waiting = self.peers.remove_if(node, |_, peer| {
            let Peer::Connecting(pending) = peer else {
                return false;
            };
            // The entry is locked, so any later link belongs to the next attempt.
            for signal in &pending.signals {
                if let Control::Link { from, to } = &signal.control
                    && let Some(entry) = self.process(from)
                {
                    entry.state().links.lose(|pid| pid == to);
                }
            }
            true
        });
        let mut work = VecDeque::new();
        if let Some((_, Peer::Connecting(pending))) = waiting {
            for signal in pending.signals {
                match signal.control {
                    Control::Link { from, to } => {
                        if let Some(entry) = self.process(&from) {
                            self.lost_link(&entry, to, Term::atom("noconnection"), &mut work);
                        }
                    }
                    control => self.unreachable(control, "noconnection", &mut work),
                }
            }
        }
        self.route_all(work);
    }

    pub(crate) fn subscribe(&self) -> mpsc::Receiver<NodeEvent> {
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|subscriber| !subscriber.is_closed());
        if subscribers.len() < SUBSCRIBERS_MAX {
            subscribers.push(sender);
        }
        receiver
    }

    /// Delivers node events to this process's mailbox, ordered with the signals from each
    /// connection.
    pub(crate) fn monitor_nodes(&self, entry: &Arc<Entry>) {
        let mut monitors = self.node_monitors.lock();
        monitors.retain(|entry| entry.is_alive());
        if !monitors.iter().any(|other| Arc::ptr_eq(other, entry)) {
            monitors.push(Arc::clone(entry));
        }
    }

    pub(super) fn publish(&self, event: NodeEvent) {
        let monitors = {
            let mut monitors = self.node_monitors.lock();
            monitors.retain(|entry| entry.is_alive());
            monitors.clone()
        };
        let mut work = VecDeque::new();
        for entry in &monitors {
            self.put(entry, Item::Node(event.clone()), &mut work);
        }
        self.route_all(work);
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|subscriber| {
            let sent = subscriber.try_send(event.clone());
            if let Err(mpsc::error::TrySendError::Full(_)) = &sent {
                warn!("dropped a subscriber with {EVENTS_MAX} unread node events");
            }
            sent.is_ok()
        });
    }

    /// Refuses new connections and processes from now on. Returns true the first time.
    pub(crate) fn begin_stop(&self) -> bool {
        !self.stopping.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Terminates all processes, pending requests and subscriptions after the last peer has
    /// disconnected. Also drops the exported functions, which may form a reference cycle with the
    /// node.
    pub(crate) fn terminate_all(&self) {
        let entries: Vec<_> = self
            .processes
            .iter()
            .map(|entry| Arc::clone(&entry))
            .filter(|entry| !Arc::ptr_eq(entry, &self.caller))
            .collect();
        // The caller process exits last, so that its monitors on the others fire.
        for entry in entries.iter().chain([&self.caller]) {
            self.exit(entry, Term::atom("shutdown"));
        }
        self.waiting.clear();
        let functions = std::mem::take(&mut *self.functions.write());
        drop(functions);
        self.node_monitors.lock().clear();
        self.subscribers.lock().clear();
    }

    #[cfg(test)]
    pub(crate) fn is_connecting(&self, node: &Atom) -> bool {
        matches!(self.peers.get(node).as_deref(), Some(Peer::Connecting(_)))
    }

    #[cfg(test)]
    pub(crate) fn monitored_names(&self) -> usize {
        self.by_name.len()
    }

    pub(crate) fn node_down(&self, connection: &Arc<Connection>, reason: &Reason) {
        nodedown::run(self, connection, reason);
    }
}
