//! Mutation testing: `simulation` disables one rule at a time, to prove that it detects the fault.

use super::Registry;

/// A disabled rule. Each variant names the resulting fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutation {
    /// A replacing registration ranks like a plain one.
    OlderBeatsReplacement,
    /// The verdict of a replacing registration ends when that is hidden or dropped.
    ReplacedHolderReturns,
    /// A loser's row is removed before the winner's arrives.
    NameLooksFree,
}

impl Registry {
    #[cfg(test)]
    pub(super) fn is_mutated(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    #[cfg(not(test))]
    pub(super) fn is_mutated(&self, _: Mutation) -> bool {
        false
    }
}
