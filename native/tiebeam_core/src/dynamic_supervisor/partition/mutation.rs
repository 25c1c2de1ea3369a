//! Mutation testing: disables one partition rule at a time, to prove that the simulation detects
//! it.
//!
//! Requires the cargo feature `mutants`, which only the simulator enables. Not part of the public
//! API.

use super::Partition;

/// A disabled rule. Each variant names the resulting fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    not(feature = "mutants"),
    expect(unreachable_pub, reason = "public with the feature only")
)]
pub enum Mutation {
    /// Children keep running without a lease.
    IgnoresSuspend,
    /// A child that the previous owner still runs is started.
    IgnoresReservation,
    /// A child that fails everywhere is deleted.
    DeletesFailing,
    /// A move for balance ends temporary children.
    MovesTemporary,
    /// A partition moves only when all of its children have stopped.
    NeverDetaches,
    /// Callers get no reply when the partition exits.
    ExitsWithoutReplies,
    /// A child is stopped without a warning to the children that are linked to it.
    NeverWarnsLinks,
    /// A request is carried out although its ticket has expired.
    AcceptsLateRequests,
    /// A drain gives up like a stop.
    DrainHasDeadline,
    /// A stop gives up although it makes progress.
    IgnoresProgress,
    /// A stop waits for the store until its last deadline.
    IgnoresStalls,
    /// A child that fails to start with its state loses it.
    DropsUnreadable,
    /// A state counts as stored with its first part.
    SkipsParts,
    /// Requests for a child that has stayed with a previous owner are not passed on.
    NeverForwards,
    /// The casts that a child leaves behind are dropped.
    ForgetsCasts,
}

impl Partition {
    #[cfg(feature = "mutants")]
    pub(super) fn has_mutation(&self, mutation: Mutation) -> bool {
        self.settings.mutation == Some(mutation)
    }

    #[cfg(not(feature = "mutants"))]
    pub(super) fn has_mutation(&self, _mutation: Mutation) -> bool {
        false
    }
}
