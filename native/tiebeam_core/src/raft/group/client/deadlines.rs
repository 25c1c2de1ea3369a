//! An index of the claims that expire at a time of their own, and not only with the session.

use alloc::collections::{BTreeMap, BTreeSet};

use super::claims::ClaimKey;
use crate::raft::engine::entry::Index;
use crate::time::Instant;

/// Deadlines by time and by token, which identifies a claim to the watchdog.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    by_time: BTreeSet<(Instant, Index)>,
    by_token: BTreeMap<Index, (Instant, ClaimKey)>,
}

impl Deadlines {
    /// Replaces or removes a claim's deadline.
    pub(super) fn set(&mut self, key: &ClaimKey, token: Index, deadline: Option<Instant>) {
        if let Some((previous, _)) = self.by_token.remove(&token) {
            self.by_time.remove(&(previous, token));
        }
        if let Some(deadline) = deadline {
            self.by_time.insert((deadline, token));
            self.by_token.insert(token, (deadline, key.clone()));
        }
    }

    pub(super) fn key(&self, token: Index) -> Option<&ClaimKey> {
        self.by_token.get(&token).map(|(_, key)| key)
    }

    pub(super) fn first(&self) -> Option<Instant> {
        self.by_time.first().map(|&(deadline, _)| deadline)
    }

    pub(super) fn due(&self, now: Instant) -> impl Iterator<Item = &ClaimKey> {
        let due = self.by_time.range(..=(now, Index::MAX));
        due.filter_map(|&(_, token)| self.key(token))
    }
}
