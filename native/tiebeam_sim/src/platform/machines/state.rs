//! The simulated machine's state, and the record of all states that any replica has had.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tiebeam_core::Random;
use tiebeam_core::raft::fsm::WatchId;
use tiebeam_core::state_machine::Digest;

/// The size of an encoded state, which has several chunks and is not encoded at every checkpoint.
pub(super) const STATE_BYTES: usize = 8_000;

/// A sequence of commands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) count: u32,
    /// Depends on all the commands and their order.
    hash: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) position: Position,
    /// What a callback that is not deterministic has changed.
    pub(super) noise: u8,
    /// A field that only the newer release knows.
    pub(super) has_field: bool,
}

impl State {
    /// The state is small enough to be its own digest.
    pub(super) fn digest(self) -> Digest {
        let mut digest = [0; 16];
        digest[..8].copy_from_slice(&self.position.hash.to_be_bytes());
        digest[8..12].copy_from_slice(&self.position.count.to_be_bytes());
        digest[12] = self.noise;
        digest[13] = self.has_field.into();
        digest
    }

    pub(super) fn from_digest(digest: Digest) -> Self {
        let number = u128::from_be_bytes(digest);
        Self {
            position: Position {
                count: (number >> 32) as u32,
                hash: (number >> 64) as u64,
            },
            noise: digest[12],
            has_field: digest[13] != 0,
        }
    }

    pub(super) fn encode(self) -> Arc<[u8]> {
        self.digest().repeat(STATE_BYTES / 16).into()
    }
}

/// What the replicas have done, and what their callers were told.
#[derive(Debug, Default)]
pub(in crate::platform) struct Ledger {
    last_command: u64,
    /// The position before each, and the command between them.
    steps: BTreeMap<Position, (Position, u64)>,
    /// The positions that replies have shown. All must stay part of the history.
    pub(super) promised: BTreeSet<Position>,
    /// The commands that failed with an error which says that they were not applied.
    pub(super) refused: BTreeSet<u64>,
    /// The commands whose callers got their replies.
    pub(super) acknowledged: BTreeSet<u64>,
    /// The commands that pass their check, and that only a lenient release can apply.
    pub(super) failing: BTreeSet<u64>,
    /// Whether a lenient release has run. Its replies may reflect commands that are withdrawn later.
    pub(super) has_lenient: bool,
    /// The key of each batch, by its revision, and the replica that has sent it, by that key.
    pub(super) batches: BTreeMap<u64, Vec<u8>>,
    pub(super) senders: BTreeMap<Vec<u8>, WatchId>,
    /// The number of commands in the latest snapshot, and whether any snapshot has had the field.
    pub(super) covered: u32,
    pub(super) has_field: bool,
}

impl Ledger {
    pub(super) fn new_command(&mut self) -> u64 {
        self.last_command += 1;
        self.last_command
    }

    pub(super) fn apply(&mut self, before: Position, command: u64) -> Position {
        let after = Position {
            count: before.count + 1,
            hash: Random::from_seed(before.hash ^ command).bits(),
        };
        self.steps.insert(after, (before, command));
        after
    }

    /// Records that a reply has shown this position.
    pub(super) fn promise(&mut self, position: Position) {
        if !self.has_lenient {
            self.promised.insert(position);
        }
    }

    /// The commands that a linearizable query must reflect.
    pub(super) fn latest(&self) -> Position {
        self.promised.last().copied().unwrap_or_default()
    }

    /// Each position up to `end`, with its last command.
    fn history(&self, mut end: Position) -> BTreeMap<Position, u64> {
        let mut history = BTreeMap::from([(Position::default(), 0)]);
        while let Some(&(before, command)) = self.steps.get(&end) {
            history.insert(end, command);
            end = before;
        }
        history
    }

    /// Allows a forced recovery to undo all that follows `survivor`.
    pub(super) fn rewind(&mut self, survivor: Position) {
        let history = self.history(survivor);
        self.promised.retain(|it| history.contains_key(it));
        self.acknowledged = &self.acknowledged & &history.into_values().collect();
    }

    /// Returns what is wrong with the history that leads to `end`.
    pub(super) fn fault(&self, end: Position) -> Option<&'static str> {
        let history = self.history(end);
        let commands: BTreeSet<u64> = history.values().copied().collect();
        if commands.len() < history.len() {
            Some("a command was applied twice")
        } else if !commands.is_disjoint(&self.refused) {
            Some("a refused command was applied")
        } else if !commands.is_superset(&self.acknowledged) {
            Some("an acknowledged command is lost")
        } else if !self.promised.iter().all(|it| history.contains_key(it)) {
            Some("a reply showed commands that are lost, or in another order")
        } else {
            None
        }
    }
}
