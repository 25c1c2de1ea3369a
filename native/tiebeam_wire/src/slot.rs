//! Per-peer connection slots, which resolve simultaneous connects to exactly one connection.
//!
//! ```text
//!            outgoing                          incoming, our name smaller: ok_simultaneous
//!   none ──────────────► pending(attempt) ◄──────────────┐ (the old attempt is abandoned)
//!    │  incoming: ok          │      └──────────────────-┘
//!    │                        │ completed
//!    │                        ▼             incoming: alive
//!    └◄──── down ───────── up(connection) ──────────────► up_pending(connection, attempt)
//!                             ▲                                │         │
//!                             └───────── attempt fails ────────┘         └─ connection down:
//!                                                                           pending(attempt)
//! ```
//!
//! This is the `sys_dist` table of `net_kernel.erl` as a sans-I/O state machine, without sockets,
//! waiters or timers. The driver serialises calls with one lock, tracks the waiters, and performs
//! the returned actions. A driver that always replies `true` to `alive`, or treats `nok` as a
//! failure, partitions the cluster.

use std::collections::BTreeMap;
use std::fmt;

/// Identifies a connection attempt and the resulting connection. The caller must not reuse IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The connection slots of one node.
///
/// A peer without a connection or attempt uses no memory. Each slot belongs to at least one socket,
/// so the caller's socket limits bound the table.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SlotTable {
    name: String,
    slots: BTreeMap<String, Slot>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Slot {
    Pending {
        owner: ConnectionId,
    },
    Up {
        connection: ConnectionId,
    },
    UpPending {
        connection: ConnectionId,
        owner: ConnectionId,
    },
}

/// The action to take on a request to connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outgoing {
    /// Dial: the attempt owns the slot now.
    Dial,
    /// Wait for the attempt that is already in progress.
    Wait,
    /// Use this connection, which is up.
    Up(ConnectionId),
}

/// The action to take on a peer that has sent its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incoming {
    /// Send the status `ok`: the attempt owns the slot now.
    Ok,
    /// Send the status `ok_simultaneous`, close the socket of `abandon` and keep the waiters: the
    /// attempt owns the slot now.
    OkSimultaneous {
        /// The attempt that lost the slot.
        abandon: ConnectionId,
    },
    /// Status `nok`, then close the socket: the peer waits for our attempt.
    Nok,
    /// Send the status `alive`, because a connection is up, and continue if the peer replies
    /// `true`.
    Alive,
    /// Close the socket silently, because a replacement is already in progress.
    Refuse,
}

/// Whether an authenticated attempt may complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeOver {
    /// The attempt may finish.
    Ready,
    /// First close this older connection and finish its nodedown, then call [`SlotTable::down`] for
    /// it.
    Close(ConnectionId),
    /// The attempt may not finish: the slot belongs to another one.
    Lost,
}

/// The outcome of a finished handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completed {
    /// The slot is up: run the nodeup hooks, then release the waiters.
    Up,
    /// The slot belongs to another attempt: close the socket and do nothing more.
    Lost,
}

/// The state of a slot after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failed {
    /// The slot is free: the waiters get "not connected".
    Freed,
    /// The older connection remains, and is returned to waiters that queued during the replacement.
    StillUp(ConnectionId),
    /// The attempt did not own the slot: nothing changes.
    NotOwner,
}

/// The state of a slot after its connection closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Down {
    /// The slot is free.
    Freed,
    /// The replacement attempt now owns the slot.
    Pending(ConnectionId),
    /// The closed connection did not own the slot, which is unchanged.
    NotUp,
}

impl SlotTable {
    /// Creates an empty table for the node `name`.
    pub fn new(name: impl Into<String>) -> SlotTable {
        SlotTable {
            name: name.into(),
            slots: BTreeMap::new(),
        }
    }

    /// Requests a connection to `peer`. `attempt` is used only for [`Outgoing::Dial`].
    pub fn outgoing(&mut self, peer: &str, attempt: ConnectionId) -> Outgoing {
        match self.slots.get(peer) {
            None => {
                self.set(peer, Slot::Pending { owner: attempt });
                Outgoing::Dial
            }
            Some(Slot::Pending { .. } | Slot::UpPending { .. }) => Outgoing::Wait,
            Some(&Slot::Up { connection }) => Outgoing::Up(connection),
        }
    }

    /// Records an incoming attempt whose name and flags are valid, but which is not yet
    /// authenticated.
    pub fn incoming(&mut self, peer: &str, attempt: ConnectionId) -> Incoming {
        match self.slots.get(peer).copied() {
            None => {
                self.set(peer, Slot::Pending { owner: attempt });
                Incoming::Ok
            }
            // Erlang compares atoms by their bytes.
            Some(Slot::Pending { .. }) if self.name.as_bytes() > peer.as_bytes() => Incoming::Nok,
            Some(Slot::Pending { owner }) => {
                self.set(peer, Slot::Pending { owner: attempt });
                Incoming::OkSimultaneous { abandon: owner }
            }
            Some(Slot::Up { connection }) => {
                let owner = attempt;
                self.set(peer, Slot::UpPending { connection, owner });
                Incoming::Alive
            }
            Some(Slot::UpPending { .. }) => Incoming::Refuse,
        }
    }

    /// Returns the initiator's reply to the status `alive`. `false` abandons the attempt.
    pub fn alive_reply(&self, peer: &str, attempt: ConnectionId) -> bool {
        self.slots.get(peer) == Some(&Slot::Pending { owner: attempt })
    }

    /// Whether the acceptor may complete. Call it after authenticating the peer and before sending
    /// the acknowledgement.
    pub fn take_over(&self, peer: &str, attempt: ConnectionId) -> TakeOver {
        match self.slots.get(peer) {
            Some(Slot::Pending { owner }) if *owner == attempt => TakeOver::Ready,
            Some(Slot::UpPending { connection, owner }) if *owner == attempt => {
                TakeOver::Close(*connection)
            }
            _ => TakeOver::Lost,
        }
    }

    /// Records that the handshake of `attempt` is done on our side.
    pub fn completed(&mut self, peer: &str, attempt: ConnectionId) -> Completed {
        match self.slots.get(peer) {
            Some(Slot::Pending { owner }) if *owner == attempt => {
                let connection = attempt;
                self.set(peer, Slot::Up { connection });
                Completed::Up
            }
            _ => Completed::Lost,
        }
    }

    /// Records that `attempt` failed, was abandoned or timed out. `nok` is not a failure: the
    /// attempt keeps its slot until the setup timeout, so that the peer's connection can take it
    /// over.
    pub fn failed(&mut self, peer: &str, attempt: ConnectionId) -> Failed {
        match self.slots.get(peer).copied() {
            Some(Slot::Pending { owner }) if owner == attempt => {
                self.slots.remove(peer);
                Failed::Freed
            }
            Some(Slot::UpPending { connection, owner }) if owner == attempt => {
                self.set(peer, Slot::Up { connection });
                Failed::StillUp(connection)
            }
            _ => Failed::NotOwner,
        }
    }

    /// Records that `connection` closed and its nodedown completed.
    pub fn down(&mut self, peer: &str, connection: ConnectionId) -> Down {
        match self.slots.get(peer).copied() {
            Some(Slot::Up { connection: up }) if up == connection => {
                self.slots.remove(peer);
                Down::Freed
            }
            Some(Slot::UpPending {
                connection: up,
                owner,
            }) if up == connection => {
                self.set(peer, Slot::Pending { owner });
                Down::Pending(owner)
            }
            _ => Down::NotUp,
        }
    }

    /// Returns the connection to `peer`, if one is up.
    pub fn connection(&self, peer: &str) -> Option<ConnectionId> {
        match self.slots.get(peer)? {
            Slot::Pending { .. } => None,
            Slot::Up { connection } | Slot::UpPending { connection, .. } => Some(*connection),
        }
    }

    /// Whether `peer` has neither a connection nor an attempt.
    pub fn is_free(&self, peer: &str) -> bool {
        !self.slots.contains_key(peer)
    }

    fn set(&mut self, peer: &str, slot: Slot) {
        match self.slots.get_mut(peer) {
            Some(current) => *current = slot,
            None => {
                self.slots.insert(peer.to_owned(), slot);
            }
        }
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests;
