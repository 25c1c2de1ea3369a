//! Log compaction: a snapshot replaces a log prefix (chapter 5), and is sent to members that need
//! the discarded entries (5.1).

use alloc::sync::Arc;

use super::chunks::{Chunk, Incoming, MAX_SNAPSHOT_BYTES};
use super::configuration::Configuration;
use super::entry::{Index, MemberId, RaftTerm};
use super::message::Message;
use super::mutation::Mutation;
use super::progress::ProgressState;
use super::replica::{Replica, RoleState};
use super::snapshot::Snapshot;
use crate::raft::{Effect, Write};
use crate::time::Instant;

/// Origin of a snapshot whose write has not been issued yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unwritten {
    /// Taken from the local state machine.
    Local,
    /// Received from the leader. Replaces the log.
    Installed,
}

impl Replica {
    /// Like [`Consensus::compact`](super::consensus::Consensus::compact), for a state of `length`
    /// bytes. The previous snapshot is freed before `encode` allocates the next.
    pub(crate) fn compact_with(
        &mut self,
        now: Instant,
        length: usize,
        encode: impl FnOnce() -> Arc<[u8]>,
    ) {
        self.advance(now);
        let index = if self.mutations.contains(Mutation::SnapshotOfCommitted) {
            self.commit
        } else {
            self.delivered
        };
        let before = self.snapshot.as_ref().map_or(0, |before| before.index);
        let stopped = matches!(self.role, RoleState::Stopped);
        if stopped || index <= before || length > MAX_SNAPSHOT_BYTES {
            return;
        }
        let Some(term) = self.log.term_at(index) else {
            debug_assert!(false, "applied entry is missing from the log");
            return;
        };
        self.snapshot = None;
        self.snapshot = Some(Snapshot {
            index,
            term,
            configuration: Configuration::clone(self.log.configuration_at(index)),
            state: encode(),
        });
        // Keep `Installed` if it is pending: the write must still record that the log was replaced.
        self.unwritten.get_or_insert(Unwritten::Local);
    }

    /// Adds the snapshot to a write once all entries that it covers are in this write or earlier
    /// ones, so that the persisted log has no gap.
    pub(super) fn save_snapshot(&mut self, write: &mut Write) {
        let Some(snapshot) = &self.snapshot else {
            return;
        };
        if !self.log.is_issued(snapshot.index) {
            return;
        }
        let Some(unwritten) = self.unwritten.take() else {
            return;
        };
        let index = snapshot.index;
        write.snapshot = Some(snapshot.clone());
        write.purge = self.log.compact(index, self.settings.tail);
        if unwritten == Unwritten::Installed {
            write.truncate = Some(self.log.base() + 1);
        }
    }

    /// Starts a snapshot transfer to members whose next entry was compacted.
    pub(super) fn fall_back(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(snapshot) = &self.snapshot else {
            return;
        };
        for progress in leader.others.values_mut() {
            let sending = matches!(progress.state, ProgressState::Snapshot(_));
            if progress.next <= self.log.base() && !sending {
                progress.fall_back(snapshot);
            }
        }
    }

    pub(super) fn on_chunk(&mut self, from: MemberId, term: RaftTerm, round: u64, chunk: Chunk) {
        let (index, last_term) = (chunk.index, chunk.term);
        if last_term > term || !self.accept_leader(from, term, index) {
            return;
        }
        // A snapshot covers only committed entries, so a member with its last entry has all of
        // them.
        let terms_match = self.log.term_at(index) == Some(last_term);
        if index <= self.commit || terms_match {
            self.incoming = None;
            self.verified = self.verified.max(index);
            self.commit = self.commit.max(index);
            self.acknowledge(from, round, index, true);
            return;
        }
        // Allow only one unpersisted snapshot at a time: each may be large, and the leader
        // retransmits until it is persisted.
        if self.log.persisted() < self.log.base() {
            self.acknowledge(from, round, index, true);
            return;
        }
        let bytes = Incoming::take(&mut self.incoming, chunk);
        match Incoming::complete(&mut self.incoming) {
            Some(snapshot) => self.install(from, round, snapshot),
            None => {
                let received = Message::Received {
                    round,
                    index,
                    bytes,
                };
                self.send(from, received);
            }
        }
    }

    /// Replaces the log and the state machine with the snapshot. The acknowledgement is sent once
    /// the snapshot is persisted.
    fn install(&mut self, from: MemberId, round: u64, mut snapshot: Snapshot) {
        let index = snapshot.index;
        if self.mutations.contains(Mutation::SnapshotForgetsMembers) {
            snapshot.configuration = Configuration::clone(self.log.configuration());
        }
        let keep_suffix = self.mutations.contains(Mutation::SnapshotKeepsConflicts);
        self.log.install(&snapshot, self.commit, keep_suffix);
        // This member's proposals from earlier terms are either in the snapshot or were never
        // committed.
        self.abandon_proposals(0);
        self.verified = self.verified.max(index);
        (self.commit, self.applied) = (index, index);
        self.unwritten = Some(Unwritten::Installed);
        self.snapshot = Some(snapshot.clone());
        self.effects.push_back(Effect::Restore(snapshot));
        self.acknowledge(from, round, index, false);
        if self.mutations.contains(Mutation::SnapshotBeforePersist) {
            let matched = index;
            self.send(from, Message::Accepted { round, matched });
        }
    }

    pub(super) fn on_received(
        &mut self,
        from: MemberId,
        term: RaftTerm,
        round: u64,
        index: Index,
        bytes: u32,
    ) {
        let Some((progress, is_stale)) = self.record_reply(from, term, round) else {
            return;
        };
        if let ProgressState::Snapshot(sending) = &mut progress.state {
            sending.received(index, bytes, is_stale);
        }
        self.confirm_reads();
    }
}
