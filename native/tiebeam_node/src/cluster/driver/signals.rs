//! Batches the driver's mailbox signals and converts them to core events.

use tiebeam_core::{Event, NodeName};
use tiebeam_wire::{Atom, Term};

use crate::node::process::{Process, Signal};
use crate::node::{Node, NodeEvent};

/// The tag of messages between cores: `{'$tiebeam', Node, Bytes}`.
pub(super) const TAG: &str = "$tiebeam";

/// Maximum number of signals per step, before effects are executed. In a 100-node cluster, this
/// limits a step to a few hundred microseconds and keeps the core's timestamp accurate.
const MAX_BATCH: usize = 64;

/// Payload bytes that count as one extra signal in a batch, since a single message can carry a
/// thousand names.
const BATCH_BYTES: usize = 1024;

/// Collects `first` and the queued signals up to the batch limit, each with its origin node.
pub(in crate::cluster) fn batch(
    first: Option<Signal>,
    process: &mut Process,
) -> Vec<(Signal, Atom)> {
    let mut batch = Vec::new();
    let mut budget = MAX_BATCH;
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
        budget = budget.saturating_sub(1 + bytes / BATCH_BYTES);
        next = (budget > 0).then(|| process.try_recv()).flatten();
    }
    batch
}

/// Parses a message from another member. The sender is the connection's peer, regardless of the
/// name in the message.
pub(in crate::cluster) fn peer_message(message: &Term, peer: &Atom) -> Option<Event> {
    match message.as_tuple()? {
        [Term::Atom(tag), Term::Atom(name), Term::Binary(bytes)] if *tag == TAG => {
            NodeName::parse(name.as_str()).ok()?;
            Some(Event::Received {
                from: NodeName::parse(peer.as_str()).ok()?,
                bytes: bytes.as_slice().to_vec(),
            })
        }
        _ => None,
    }
}

/// Converts a node event to core events. Returns none if the core rejects the node name, since such
/// a node cannot be a member.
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
            let hides = connection.is_some_and(|connection| connection.is_hidden_side);
            let hidden = hides.then(|| Event::Hidden { from: name.clone() });
            let connected = Event::Connected { to: name, visible };
            [connected].into_iter().chain(hidden).collect()
        }
        NodeEvent::Down { .. } => vec![Event::Disconnected { from: name }],
    }
}
