//! Signals of the driver's mailbox: how many one step takes, and what the core hears of them.

use tiebeam_core::{Event, NodeName};
use tiebeam_wire::{Atom, Term};

use crate::node::process::{Process, Signal};
use crate::node::{Node, NodeEvent};

/// The tag of messages between cores: `{'$tiebeam', Node, Bytes}`.
pub(super) const TAG: &str = "$tiebeam";

/// The most signals that one step takes from the mailbox before actions are carried out. This keeps a turn of the task at a
/// few hundred microseconds in a cluster of a hundred nodes, and the time that the core is given close to the real one.
const MAX_BATCH: usize = 64;

/// A message counts once more towards the batch for each of these bytes: one message may tell of a thousand names.
const BATCH_BYTES: usize = 1024;

/// Takes this signal and those that wait behind it, up to the limit of one step, each with the node that sent it.
pub(in crate::cluster) fn batch(
    first: Option<Signal>,
    process: &mut Process,
) -> Vec<(Signal, Atom)> {
    let mut batch = Vec::new();
    let mut room = MAX_BATCH;
    let mut next = first.or_else(|| process.try_recv());
    while let Some(signal) = next {
        let bytes = match &signal {
            Signal::Message(message) => message.as_tuple().and_then(<[Term]>::last),
            _ => None,
        };
        let bytes = bytes
            .and_then(Term::as_binary)
            .map_or(0, |bytes| bytes.len());
        batch.push((signal, process.origin().clone()));
        room = room.saturating_sub(1 + bytes / BATCH_BYTES);
        next = (room > 0).then(|| process.try_recv()).flatten();
    }
    batch
}

/// Reads a message of another member. Its sender is the node whose connection it came over, whatever name the message
/// contains.
pub(in crate::cluster) fn peer_message(message: &Term, by: &Atom) -> Option<Event> {
    match message.as_tuple()? {
        [Term::Atom(tag), Term::Atom(name), Term::Binary(bytes)] if *tag == TAG => {
            NodeName::parse(name.as_str()).ok()?;
            Some(Event::Received {
                from: NodeName::parse(by.as_str()).ok()?,
                bytes: bytes.as_slice().to_vec(),
            })
        }
        _ => None,
    }
}

/// Returns the core's events for a connection. There are none if the core cannot take the node's name: no node of a cluster
/// has such a name.
pub(in crate::cluster) fn connection_events(event: NodeEvent, node: &Node) -> Vec<Event> {
    let (NodeEvent::Up { node: peer, .. } | NodeEvent::Down { node: peer, .. }) = &event;
    let Ok(name) = NodeName::parse(peer.as_str()) else {
        return Vec::new();
    };
    match event {
        NodeEvent::Up {
            node: peer,
            visible,
        } => {
            let connection = node.router().connection(&peer);
            let hides = connection.is_some_and(|connection| connection.hides);
            let hidden = hides.then(|| Event::Hidden { from: name.clone() });
            let connected = Event::Connected { to: name, visible };
            [connected].into_iter().chain(hidden).collect()
        }
        NodeEvent::Down { .. } => vec![Event::Disconnected { from: name }],
    }
}
