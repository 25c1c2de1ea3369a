//! What a participant knows about the states of its partitions, between their runners.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use tiebeam_core::placement::ring::{FailedStart, StartVerdict};
use tokio::time::Instant;

use super::HANDOFF;
use crate::placement::task::Task;
use crate::util::time::core_duration;

/// What a runner leaves to the next one under the same claim.
pub(super) enum Kept {
    /// It has declined a move, and the handler still owns the partition.
    Owned,
    /// Its lease ran out, and the handler has released the partition. The state is missing if the
    /// handler had not started, or its handoff failed.
    Interrupted(Option<Vec<u8>>),
}

#[derive(Default)]
pub(super) struct Restores {
    pub(super) kept: HashMap<u32, Kept>,
    /// The hash of the last state that each partition has restored.
    restored: HashMap<u32, u64>,
    /// The hash of the last state that it has failed to restore, and since when.
    unreadable: HashMap<u32, (u64, Instant)>,
    /// The partitions whose last other owner had no handoff. A node of `e005deb` leaves a stored
    /// state in place while it serves.
    outdated: HashSet<u32>,
}

pub(super) fn hash(state: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

impl Restores {
    /// Records the owners that have no handoff.
    pub(super) fn look(&mut self, task: &Task) {
        let participants = task.participant_metadata();
        let lacks: HashMap<_, _> = participants
            .map(|(pid, meta)| (pid, meta.get_atom(HANDOFF).is_none()))
            .collect();
        if self.outdated.is_empty() && !lacks.values().any(|lacks| *lacks) {
            return;
        }
        for partition in 0..task.slots {
            let owner = task.holder(partition).map(|holder| holder.pid);
            let owner = owner.filter(|pid| pid.node != *task.node().name());
            match owner.and_then(|pid| lacks.get(&pid)) {
                Some(true) => _ = self.outdated.insert(partition),
                Some(false) => _ = self.outdated.remove(&partition),
                None => {}
            }
        }
    }

    pub(super) fn is_outdated(&self, partition: u32) -> bool {
        self.outdated.contains(&partition)
    }

    /// Records a start, with the hash of its state.
    pub(super) fn started(&mut self, partition: u32, state: Option<u64>) {
        self.restored.extend(state.map(|hash| (partition, hash)));
        self.unreadable.remove(&partition);
        self.outdated.remove(&partition);
    }

    /// Records a failed start with a state, and decides what follows.
    pub(super) fn failed(
        &mut self,
        task: &Task,
        partition: u32,
        state: u64,
        attempts: u32,
    ) -> StartVerdict {
        let known = self.unreadable.get(&partition).filter(|it| it.0 == state);
        let since = known.map_or_else(Instant::now, |it| it.1);
        self.unreadable.insert(partition, (state, since));
        let start = FailedStart {
            attempts,
            max_restarts: task.restarts.0,
            unreadable_for: Some(core_duration(since.elapsed())),
            unreadable: self.unreadable.len(),
            restored: self.restored.values().collect::<HashSet<_>>().len(),
        };
        start.verdict()
    }
}
