//! Fan-out: a message for many processes on a Rust node crosses the connection once.
//!
//! The sender addresses `{Pids, Message}` to [`NAME`], which no process holds. The connection's
//! reader delivers it to each process before the next signal, so it stays in order with the
//! sender's other messages. `lib/tiebeam/net/fanout.ex` is the sender on the BEAM.
//!
//! Other nodes drop what is sent to that name, so a sender first needs proof of support, on each
//! connection. A Rust member sends `announce`. A BEAM member sends `probe`, which is answered with
//! `{fans_out, Node}`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Pid, Term, value};

use crate::node::connection::{Connection, Urgency, held};
use crate::node::process::Destination;
use crate::node::process::mailbox::Item;
use crate::node::router::receiving::caller_of;
use crate::node::router::{Routed, Router};

pub(super) const NAME: &str = "$tiebeam_fanout";

/// Maximum number of receivers per message from this node.
const MAX_RECEIVERS: usize = 2_048;

/// The size above which a message is sent in fragments, and upper bounds for a pid and for the rest
/// of a frame.
const FRAGMENT_BYTES: usize = 64 << 10;
const PID_BYTES: usize = 16;
const HEADER_BYTES: usize = 1_024;

/// Addresses a message to processes on one node. See [`Router::fanout_limit`] for their number.
pub(crate) fn envelope(pids: &[Pid], message: Term) -> (Destination, Term) {
    let [first, _, ..] = pids else {
        return (Destination::Pid(pids[0].clone()), message);
    };
    let to = Destination::Name {
        name: Atom::of(NAME),
        node: first.node.clone(),
    };
    let pids = Term::List(pids.iter().map(Term::from).collect());
    (to, Term::tuple([pids, message]))
}

impl Router {
    /// Returns the maximum number of receivers of one [`envelope`] to `node`. Their pids must not
    /// cause fragments, which other senders on this node could overtake.
    pub(crate) fn fanout_limit(&self, node: &Atom, message: &Term) -> usize {
        if !self
            .connection(node)
            .is_some_and(|it| it.fans_out.load(Relaxed))
        {
            return 1;
        }
        let bytes = value::to_vec(message).map_or(0, |bytes| bytes.len());
        FRAGMENT_BYTES
            .checked_sub(bytes)
            .map_or(MAX_RECEIVERS, |room| {
                (room.saturating_sub(HEADER_BYTES) / PID_BYTES).clamp(1, MAX_RECEIVERS)
            })
    }

    /// Announces fan-out to a peer, once per connection.
    pub(crate) fn announce_fanout(&self, from: &Pid, peer: &Atom) {
        if let Some(connection) = self.connection(peer)
            && !connection.is_fanout_announced.swap(true, Relaxed)
        {
            let control = Control::RegSend {
                from: from.clone(),
                name: Atom::of(NAME),
            };
            let announce = Some(Term::atom("announce"));
            // An error means that the connection is closed.
            let _ = connection.enqueue(control, announce, None, Urgency::Required);
        }
    }

    /// Handles a peer's message to [`NAME`]. Ignores an unknown one.
    pub(super) fn fanout_message(
        &self,
        connection: &Connection,
        from: Pid,
        message: Term,
        work: &mut VecDeque<Routed>,
    ) {
        if message.is_atom("announce") {
            connection.fans_out.store(true, Relaxed);
        } else if message.is_atom("probe") {
            let reply = Term::tuple([Term::atom("fans_out"), Term::from(self.name.clone())]);
            let control = Control::Send {
                from: Some(self.caller.pid.clone()),
                to: from,
            };
            work.push_back(Routed::new(connection.peer.clone(), control, Some(reply)));
        } else if let Term::Tuple(envelope) = message
            && let Ok([Term::List(pids), message]) = <[Term; 2]>::try_from(envelope)
        {
            self.fan_out(&connection.peer, &pids, Arc::new(message), work);
        }
    }

    fn fan_out(&self, peer: &Atom, pids: &[Term], message: Arc<Term>, work: &mut VecDeque<Routed>) {
        let bytes = held(&message);
        // A draining node must admit or refuse each call.
        let is_call = caller_of(&message).is_some();
        for pid in pids.iter().filter_map(Term::as_pid) {
            if is_call {
                let control = Control::Send {
                    from: None,
                    to: pid.clone(),
                };
                self.receive(control, Some(Term::clone(&message)), Some(peer), work);
            } else if let Some(entry) = self.process(pid) {
                let item = Item::Shared {
                    message: Arc::clone(&message),
                    peer: Some(peer.clone()),
                    bytes,
                };
                self.put(&entry, item, work);
            }
        }
    }
}
