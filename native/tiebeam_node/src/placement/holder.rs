//! The holders of slots and singletons.

use tiebeam_wire::{Pid, Term};

use crate::cluster::raft::Token;

/// The last known owner of a partition or replica.
#[derive(Debug, Clone, PartialEq)]
pub struct SlotHolder {
    /// The process that handles requests for the slot.
    pub pid: Pid,
    /// The owner's fencing token.
    pub token: Token,
}

/// The active node of a singleton.
#[derive(Debug, Clone, PartialEq)]
pub struct SingletonHolder {
    /// The process that runs the singleton on that node.
    pub pid: Pid,
    /// The active node's fencing token.
    pub token: Token,
    /// The metadata set with [`Singleton::meta`](crate::Singleton::meta).
    pub meta: Term,
}
