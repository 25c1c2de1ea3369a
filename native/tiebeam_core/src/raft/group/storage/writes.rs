//! Tracks pending disk writes.

use alloc::collections::VecDeque;

use crate::raft::engine::entry::PersistToken;

/// The purpose of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A bootstrap record: its group ID, and whether it is agreed.
    Bootstrap(u64, bool),
    /// The fact that this node's Raft group has yielded.
    Yield,
    /// A write issued by the engine.
    Engine(PersistToken),
}

/// Writes not yet persisted, in order.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    last: PersistToken,
    pending: VecDeque<(PersistToken, Purpose)>,
}

impl Writes {
    /// Assigns a token to a write.
    pub(crate) fn add(&mut self, purpose: Purpose) -> PersistToken {
        self.last.0 += 1;
        self.pending.push_back((self.last, purpose));
        self.last
    }

    pub(crate) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Pops the oldest write, if it is among those persisted up to `token`.
    pub(crate) fn written(&mut self, token: PersistToken) -> Option<Purpose> {
        let &(first, purpose) = self.pending.front()?;
        if first > token {
            return None;
        }
        self.pending.pop_front();
        Some(purpose)
    }
}
