//! Signals sent by local processes: messages, links, monitors and exits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tiebeam_wire::control::{Control, ExitTarget};
use tiebeam_wire::{Atom, Pid, Reference, Term};

use crate::node::connection::{Refused, Rejected, Urgency};
use crate::node::error::SendError;
use crate::node::process::entry::Entry;
use crate::node::process::{Destination, Target};
use crate::node::router::{Routed, Router};

/// Queue size, in multiples of the send buffer, above which a connection is busy for `nosuspend`
/// sends. Paced senders ([`Router::wait_for_capacity`]) fill about one buffer, which must not block
/// such sends. Four megabytes take 40 ms at 1 Gbit/s.
const BUSY_FACTOR: usize = 4;

/// Why a `nosuspend` send failed.
#[derive(Debug)]
pub(crate) enum NotSent {
    NoConnection,
    /// Too many bytes are queued ahead of the signal.
    Busy {
        bytes_ahead: usize,
    },
    Encode(String),
}

impl Router {
    /// Sends a message, ordered with the other messages from `sender`. `from` is the pid that the
    /// receiver sees.
    pub(crate) fn send(
        &self,
        sender: &Arc<Entry>,
        from: &Pid,
        to: Destination,
        message: Term,
    ) -> Result<(), SendError> {
        self.send_message(sender, from, to, message, Urgency::Ordinary)
    }

    /// Like [`Router::send`], with the given urgency, for a sender that monitors the receiver. An
    /// overflowing mailbox is therefore no error.
    pub(crate) fn send_as(
        &self,
        sender: &Arc<Entry>,
        from: &Pid,
        to: Destination,
        message: Term,
        urgency: Urgency,
    ) -> Result<(), SendError> {
        match self.send_message(sender, from, to, message, urgency) {
            Err(SendError::MailboxFull(_)) => Ok(()),
            sent => sent,
        }
    }

    fn send_message(
        &self,
        sender: &Arc<Entry>,
        from: &Pid,
        to: Destination,
        message: Term,
        urgency: Urgency,
    ) -> Result<(), SendError> {
        let (node, control) = match to {
            Destination::Pid(to) => (
                to.node.clone(),
                Control::Send {
                    from: Some(from.clone()),
                    to,
                },
            ),
            Destination::Name { name, node } => (
                node,
                Control::RegSend {
                    from: from.clone(),
                    name,
                },
            ),
            Destination::Local(name) if self.names.contains_key(&name) => (
                self.name.clone(),
                Control::RegSend {
                    from: from.clone(),
                    name,
                },
            ),
            Destination::Local(name) => return Err(SendError::NotRegistered(name)),
            Destination::Alias(alias) => (
                alias.node().clone(),
                Control::AliasSend {
                    from: from.clone(),
                    alias,
                },
            ),
        };
        // The caller process is shared by all threads and lives as long as the node, so its
        // messages need no common order and no lock.
        let sending = if Arc::ptr_eq(sender, &self.caller) {
            None
        } else if let Some(sending) = sender.sending() {
            Some(sending)
        } else {
            return Err(SendError::Ended);
        };
        if node == self.name {
            let full = self.deliver(control, message, None);
            drop(sending);
            if let Some(full) = full {
                let mut work = VecDeque::new();
                self.overflow(&full, &mut work);
                self.route_all(work);
                return Err(SendError::MailboxFull(full.pid.clone()));
            }
            return Ok(());
        }
        if self.stopping.load(Ordering::Relaxed) {
            return Err(SendError::Stopping);
        }
        let sender = Some(&sender.pid);
        let enqueued = self.send_or_dial(&node, control, Some(message), sender, urgency);
        drop(sending);
        let Err(rejected) = enqueued else {
            return Ok(());
        };
        match rejected.refused {
            // As in Erlang, messages sent on a lost connection are silently dropped.
            Refused::Closed | Refused::Stale => Ok(()),
            Refused::Busy { queued } => Err(SendError::Busy { node, queued }),
            Refused::Encode(reason) => Err(SendError::Encode(reason)),
        }
    }

    /// Sends a signal only if a connection exists and is not busy, like `erlang:send/3` with
    /// `[noconnect, nosuspend]`. Signals from an exited process are dropped.
    pub(crate) fn send_at_once(
        &self,
        sender: &Arc<Entry>,
        node: &Atom,
        control: Control,
        payload: Option<Term>,
    ) -> Result<(), NotSent> {
        let connection = self.connection(node).filter(|open| !open.is_closing());
        let bytes_ahead = connection.map_or(0, |connection| connection.bytes_ahead());
        if bytes_ahead > BUSY_FACTOR * self.limits.send_buffer {
            return Err(NotSent::Busy { bytes_ahead });
        }
        self.send_if_connected(sender, node, control, payload)
    }

    /// Like [`Router::send_at_once`], but queues the signal on a busy connection, up to the limit
    /// of its send queue.
    pub(crate) fn send_if_connected(
        &self,
        sender: &Arc<Entry>,
        node: &Atom,
        control: Control,
        payload: Option<Term>,
    ) -> Result<(), NotSent> {
        let connection = self
            .connection(node)
            .filter(|connection| !connection.is_closing())
            .ok_or(NotSent::NoConnection)?;
        let Some(sending) = sender.sending() else {
            return Ok(());
        };
        let enqueued = connection.enqueue(control, payload, Some(&sender.pid), Urgency::Ordinary);
        drop(sending);
        match enqueued.map_err(|rejected| rejected.refused) {
            Ok(()) | Err(Refused::Stale) => Ok(()),
            Err(Refused::Closed) => Err(NotSent::NoConnection),
            Err(Refused::Busy { queued }) => Err(NotSent::Busy {
                bytes_ahead: queued,
            }),
            Err(Refused::Encode(reason)) => Err(NotSent::Encode(reason)),
        }
    }

    /// Like [`Router::route`], but never dials, and is not refused by a busy connection.
    pub(crate) fn route_if_connected(
        &self,
        sender: &Pid,
        node: Atom,
        control: Control,
        payload: Option<Term>,
    ) {
        if node == self.name {
            return self.route(node, control, payload);
        }
        let enqueued = match self.connection(&node) {
            Some(open) => open.enqueue(control, payload, Some(sender), Urgency::Required),
            None => Err(Rejected::new(control, Refused::Closed)),
        };
        if let Err(rejected) = enqueued {
            self.rejected(vec![*rejected]);
        }
    }

    /// Waits until the destination's connection has capacity for this message from `sender`.
    pub(crate) async fn wait_for_capacity(&self, sender: &Pid, to: &Destination, message: &Term) {
        let node = match to {
            Destination::Pid(pid) => &pid.node,
            Destination::Name { node, .. } => node,
            Destination::Alias(alias) => alias.node(),
            Destination::Local(_) => return,
        };
        if let Some(connection) = self.connection(node) {
            connection.wait_for_capacity(sender, message).await;
        }
        // A tight send loop would otherwise starve the connection's writer.
        tokio::task::coop::consume_budget().await;
    }

    /// Waits until the connection to `node` has capacity for a spawn request with these arguments.
    pub(crate) async fn wait_for_request_capacity(&self, sender: &Pid, node: &Atom, args: &Term) {
        if let Some(connection) = self.connection(node) {
            connection.wait_for_request_capacity(sender, args).await;
        }
    }

    pub(crate) fn link(&self, entry: &Entry, to: &Pid) {
        if *to == entry.pid {
            return;
        }
        let send = {
            let mut state = entry.state();
            state.exited.is_none() && state.links.link(to)
        };
        if send {
            self.route(
                to.node.clone(),
                Control::Link {
                    from: entry.pid.clone(),
                    to: to.clone(),
                },
                None,
            );
            // If the process was killed concurrently, its exit signal may have preceded the link.
            // Resend it; duplicates are ignored.
            let exited = entry.state().exited.clone();
            if let Some(reason) = exited {
                let control = Control::Exit {
                    from: entry.pid.clone(),
                    to: to.clone(),
                };
                self.route(to.node.clone(), control, Some(reason));
            }
        }
    }

    pub(crate) fn unlink(&self, entry: &Entry, to: &Pid) {
        let id = entry.state().links.unlink(to);
        if let Some(id) = id {
            let control = Control::UnlinkId {
                id,
                from: entry.pid.clone(),
                to: to.clone(),
            };
            self.route(to.node.clone(), control, None);
        }
    }

    pub(crate) fn monitor(&self, entry: &Entry, target: Destination) -> Reference {
        let reference = self.make_reference();
        self.monitor_as(
            entry,
            &entry.pid,
            target,
            reference.clone(),
            Urgency::Required,
        );
        reference
    }

    /// Like [`Router::monitor`], but fires with `noconnection` instead of dialing.
    pub(crate) fn monitor_if_connected(&self, entry: &Entry, target: Destination) -> Reference {
        let reference = self.make_reference();
        self.add_monitor(entry, target, reference.clone(), |node, control| {
            self.route_if_connected(&entry.pid, node, control, None);
        });
        reference
    }

    /// Monitors a target using an existing reference, ordered with the messages from `sender`. The
    /// urgency may be `Deferred` if a message to the same node follows.
    pub(crate) fn monitor_as(
        &self,
        entry: &Entry,
        sender: &Pid,
        target: Destination,
        reference: Reference,
        urgency: Urgency,
    ) {
        self.add_monitor(entry, target, reference, |node, control| {
            self.start(Routed {
                urgency,
                sender: Some(sender.clone()),
                ..Routed::new(node, control, None)
            });
        });
    }

    /// Records a monitor, and passes its signal to `send`.
    fn add_monitor(
        &self,
        entry: &Entry,
        target: Destination,
        reference: Reference,
        send: impl FnOnce(Atom, Control),
    ) {
        let (node, target) = match target {
            Destination::Pid(pid) => (pid.node.clone(), Target::Pid(pid)),
            Destination::Name { name, node } => (node, Target::Name(name)),
            Destination::Local(name) => (self.name.clone(), Target::Name(name)),
            // OTP cannot monitor an alias either, so this monitor fires immediately.
            Destination::Alias(alias) => {
                (alias.node().clone(), Target::Name(Atom::of("undefined")))
            }
        };
        {
            let mut state = entry.state();
            if state.exited.is_some() {
                return;
            }
            state
                .monitoring
                .insert(reference.clone(), (target.clone(), node.clone()));
        }
        let target: tiebeam_wire::control::Target = target.into();
        let control = Control::Monitor {
            from: entry.pid.clone(),
            target: target.clone(),
            reference: reference.clone(),
        };
        send(node.clone(), control);
        // If the process was killed concurrently, its demonitor may have preceded the monitor.
        if !entry.is_alive() {
            let control = Control::Demonitor {
                from: entry.pid.clone(),
                target,
                reference,
            };
            self.route(node, control, None);
        }
    }

    pub(crate) fn demonitor(&self, entry: &Entry, reference: &Reference) {
        self.demonitor_as(entry, &entry.pid, reference);
    }

    /// Removes a monitor created by [`Router::monitor_as`]. Pass the same sender, so that the
    /// demonitor cannot overtake the monitor.
    pub(crate) fn demonitor_as(&self, entry: &Entry, sender: &Pid, reference: &Reference) {
        let removed = entry.state().monitoring.remove(reference);
        if let Some((target, node)) = removed {
            let control = Control::Demonitor {
                from: entry.pid.clone(),
                target: target.into(),
                reference: reference.clone(),
            };
            self.start(Routed {
                sender: Some(sender.clone()),
                ..Routed::new(node, control, None)
            });
        }
    }

    pub(crate) fn exit2(&self, from: &Pid, to: &Pid, reason: Term) {
        let control = Control::Exit2 {
            from: from.clone(),
            to: ExitTarget::Pid(to.clone()),
        };
        self.route(to.node.clone(), control, Some(reason));
    }

    /// Terminates a process.
    pub(crate) fn exit(&self, entry: &Arc<Entry>, reason: Term) {
        let mut work = VecDeque::new();
        self.terminate(entry, reason, &mut work);
        self.route_all(work);
    }
}
