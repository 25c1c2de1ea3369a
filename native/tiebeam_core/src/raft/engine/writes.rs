//! Tracks a member's disk writes, and the messages held until they complete.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::entry::{Index, MemberId, PersistToken};
use crate::time::{Duration, Instant};

/// Maximum number of held messages. They are votes and vote requests, a few per election.
const MAX_HELD: usize = 256;

/// A message held until the term and vote are persisted, with the write that it waits for.
type Held = (PersistToken, MemberId, Vec<u8>);

/// Progress of the writes, which complete in order.
#[derive(Debug, Clone)]
pub(super) struct Writes {
    /// Token of the next write.
    next: PersistToken,
    /// Highest token up to which all writes are persisted.
    done: PersistToken,
    /// The last write that carries term and vote.
    hard_state: PersistToken,
    /// Whether term or vote changed since then.
    hard_unsaved: bool,
    /// When the disk last completed a write, or received one while idle.
    last_progress: Instant,
    /// The commit index of the last write, and when that was issued.
    pub(super) committed: (Index, Instant),
    held: VecDeque<Held>,
}

impl Writes {
    pub(super) fn new(committed: Index, now: Instant) -> Self {
        Self {
            next: PersistToken(1),
            done: PersistToken(0),
            hard_state: PersistToken(0),
            hard_unsaved: false,
            last_progress: now,
            committed: (committed, now),
            held: VecDeque::new(),
        }
    }

    /// Records that the term or vote changed.
    pub(super) fn hard_changed(&mut self) {
        self.hard_unsaved = true;
    }

    /// Whether the current term and vote still need a write.
    pub(super) fn needs_hard_state(&self) -> bool {
        self.hard_unsaved
    }

    /// The write that must be persisted before this member sends anything in this term.
    pub(super) fn gate(&self) -> PersistToken {
        if self.hard_unsaved {
            self.next
        } else {
            self.hard_state
        }
    }

    pub(super) fn is_done(&self, token: PersistToken) -> bool {
        token <= self.done
    }

    /// How long the disk has made no progress while a write is pending.
    pub(super) fn stalled_for(&self, now: Instant) -> Duration {
        match self.done.0 + 1 < self.next.0 {
            true => now.since(self.last_progress),
            false => Duration::ZERO,
        }
    }

    /// Issues a write. Returns its token, and whether it must include the term and vote.
    pub(super) fn begin(&mut self, now: Instant) -> (PersistToken, bool) {
        let token = self.next;
        if self.done.0 + 1 == token.0 {
            self.last_progress = now;
        }
        self.next.0 += 1;
        let has_hard = core::mem::take(&mut self.hard_unsaved);
        if has_hard {
            self.hard_state = token;
        }
        (token, has_hard)
    }

    /// Records that all writes up to `token` are persisted. Returns the messages held for them, or
    /// `None` for an unknown token.
    pub(super) fn finish(
        &mut self,
        now: Instant,
        token: PersistToken,
    ) -> Option<impl Iterator<Item = Held>> {
        if token < self.done || token >= self.next {
            return None;
        }
        (self.done, self.last_progress) = (token, now);
        let released = self.held.partition_point(|(gate, ..)| *gate <= token);
        Some(self.held.drain(..released))
    }

    /// Holds a message until the write `gate` is persisted.
    pub(super) fn hold(&mut self, gate: PersistToken, to: MemberId, bytes: Vec<u8>) {
        if self.held.len() == MAX_HELD {
            self.held.pop_front();
        }
        self.held.push_back((gate, to, bytes));
    }

    /// Drops all held messages.
    pub(super) fn hold_nothing(&mut self) {
        self.held.clear();
    }
}
