//! Event counters.

/// Event counters, used to check that the runs are not vacuous.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Counters {
    pub starts: u64,
    pub rebalanced: u64,
    pub lost: u64,
    pub killed: u64,
    pub failed: u64,
    pub gave_up: u64,
    pub refused: u64,
    pub unanswered: u64,
    pub drained: u64,
    pub crashed: u64,
    pub elections: u64,
    pub conflicts: u64,
}

impl Counters {
    pub(super) fn add(&mut self, other: &Self) {
        for (sum, count) in [
            (&mut self.starts, other.starts),
            (&mut self.rebalanced, other.rebalanced),
            (&mut self.lost, other.lost),
            (&mut self.killed, other.killed),
            (&mut self.failed, other.failed),
            (&mut self.gave_up, other.gave_up),
            (&mut self.refused, other.refused),
            (&mut self.unanswered, other.unanswered),
            (&mut self.drained, other.drained),
            (&mut self.crashed, other.crashed),
            (&mut self.elections, other.elections),
            (&mut self.conflicts, other.conflicts),
        ] {
            *sum += count;
        }
    }
}
