//! Mutation testing: disables one rule at a time, to prove that the simulation detects it.
//!
//! Requires the cargo feature `mutants`, which only the simulator enables. Not part of the public
//! API.

/// A disabled rule. Each variant names the resulting fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    not(feature = "mutants"),
    expect(unreachable_pub, reason = "public with the feature only")
)]
pub enum Mutation {
    /// A writer in a full store gives up, although leftovers take the room that it needs.
    KeepsLeftovers,
    /// A writer deletes its chunks although it may have committed them.
    DiscardsInDoubt,
    /// A replica continues although a snapshot covers batches that it has missed.
    IgnoresGaps,
    /// A replica continues although a forced recovery has undone batches.
    IgnoresResets,
    /// A replica keeps a state that differs from the snapshot.
    IgnoresDivergence,
    /// A replica writes a snapshot although it could not compare the previous one.
    WritesUnverified,
    /// A replica writes a snapshot although it cannot reproduce the previous one.
    WritesLossy,
    /// A linearizable query reads the local state.
    QueriesLocally,
    /// A replica withdraws a batch that another has sent.
    WithdrawsForeign,
    /// A replica keeps the effect of a batch that was withdrawn.
    IgnoresWithdrawals,
    /// A sender reports a withdrawal although a snapshot with that batch may still be committed.
    IgnoresWriters,
}

/// The disabled rule, if any.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Mutations(pub(super) Option<Mutation>);

impl Mutations {
    pub(super) fn contains(self, mutation: Mutation) -> bool {
        cfg!(feature = "mutants") && self.0 == Some(mutation)
    }
}
