//! Mutation testing: disables one replication rule at a time, to prove that the simulation detects
//! it.
//!
//! Requires the cargo feature `mutants`, which only the simulator enables. Not part of the public
//! API.

use super::Replica;

/// A disabled rule. Each variant names the resulting fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    not(feature = "mutants"),
    expect(unreachable_pub, reason = "public with the feature only")
)]
pub enum Mutation {
    /// Replicas sync neither when they connect nor before they stop.
    NoSync,
    /// A write succeeds before any peer has it.
    RepliesEarly,
    /// Of two concurrent starts, the later one replaces the other and its state.
    LaterStartWins,
    /// A child dates from the end of its start, not from its request.
    DatesStartsLate,
    /// A copy that exits by itself deletes all others.
    ExitEndsOlderCopy,
    /// A start after an exit counts as a copy of the child that has exited.
    ForgetsExits,
    /// A partition denies or starts a child that a peer has yet to send.
    DeniesEarly,
    /// A partition starts children that must move when a silent node wakes.
    StartsBesideSilentOwner,
}

impl Replica {
    /// Disables a rule.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub fn switch_off(&mut self, mutation: Mutation) {
        self.mutation = Some(mutation);
    }

    pub(super) fn has_mutation(&self, mutation: Mutation) -> bool {
        cfg!(feature = "mutants") && self.mutation == Some(mutation)
    }
}
