//! The leader's per-member replication progress (3.5) and pipelining flow control (10.2.1).

use alloc::collections::VecDeque;
use core::ops::Range;

use super::chunks::Sending;
use super::entry::Index;
use super::log::MAX_BATCH_BYTES;
use super::snapshot::Snapshot;
use crate::time::Instant;

/// Maximum number of batches in flight: 4 MiB at 64 KiB each.
pub(super) const MAX_IN_FLIGHT: usize = 64;

/// A member whose disk stalls gets further batches up to this total, because it keeps its session
/// by applying them. It gets one per reply, so that they cannot fill the connection.
const MAX_UNPERSISTED_BYTES: u64 = (MAX_IN_FLIGHT * MAX_BATCH_BYTES) as u64;

/// A batch that the member has not persisted yet.
#[derive(Debug, Clone)]
pub(super) struct Batch {
    last: Index,
    /// The round in which it was sent.
    round: u64,
    /// Its position among the bytes of the pipeline.
    bytes: Range<u64>,
}

/// The leader's view of one other member.
#[derive(Debug, Clone)]
pub(super) struct Progress {
    /// Highest log index that the member has persisted and that matches the leader's log.
    pub(super) matched: Index,
    /// The latest round when `matched` was last raised. A reply to any later round postdates that
    /// acknowledgement.
    matched_at: u64,
    /// The next entry to send.
    pub(super) next: Index,
    /// The replication mode.
    pub(super) state: ProgressState,
    /// The latest commit index that was sent to the member.
    pub(super) sent_commit: Index,
    /// Whether a read on the member needs the current commit index.
    pub(super) awaits_commit: bool,
    /// Set once the member is removed from the configuration.
    pub(super) leaving: Option<Leaving>,
    /// The latest round that it replied to, and that round's send time.
    pub(super) acked_round: u64,
    pub(super) acked_round_sent_at: Option<Instant>,
    /// The commit index at that time. A member that keeps up has reached it, regardless of latency.
    pub(super) expected: Index,
    /// Arrival time of its latest reply. The reply may be to an old message, so leases never use
    /// this.
    pub(super) last_reply_at: Option<Instant>,
}

/// A removed member, which keeps receiving entries until it learns of its removal.
#[derive(Debug, Clone)]
pub(super) struct Leaving {
    /// Log index of the removal.
    pub(super) index: Index,
    /// When the leader stops sending to it; set once the removal is committed.
    pub(super) until: Option<Instant>,
}

/// Replication mode for one member.
#[derive(Debug, Clone)]
pub(super) enum ProgressState {
    /// The leader is searching for the last matching entry. It sends one batch, then waits for the
    /// reply or the next heartbeat.
    Probe {
        /// Whether a batch is in flight.
        waiting: bool,
    },
    /// The logs match, so batches are pipelined. Holds those in flight.
    Pipeline(VecDeque<Batch>),
    /// The member needs compacted entries. It receives a snapshot, and no entries meanwhile.
    Snapshot(Sending),
}

impl Progress {
    pub(super) fn new(last: Index) -> Self {
        Self {
            matched: 0,
            matched_at: 0,
            next: last + 1,
            state: ProgressState::Probe { waiting: false },
            sent_commit: 0,
            awaits_commit: false,
            leaving: None,
            acked_round: 0,
            acked_round_sent_at: None,
            expected: last,
            last_reply_at: None,
        }
    }

    /// Switches to sending `snapshot`, because the member's next entry was compacted.
    pub(super) fn fall_back(&mut self, snapshot: &Snapshot) {
        self.state = ProgressState::Snapshot(Sending::new(snapshot.clone()));
    }

    /// Whether another batch may be sent now.
    pub(super) fn may_send(&self) -> bool {
        match &self.state {
            ProgressState::Probe { waiting } => !waiting,
            ProgressState::Pipeline(batches) => {
                let awaits_only_disk = |(oldest, newest): (&Batch, &Batch)| {
                    newest.round <= self.acked_round
                        && newest.bytes.end - oldest.bytes.start < MAX_UNPERSISTED_BYTES
                };
                batches.len() < MAX_IN_FLIGHT
                    || (batches.front().zip(batches.back())).is_some_and(awaits_only_disk)
            }
            ProgressState::Snapshot(_) => false,
        }
    }

    /// Records that a batch of `size` bytes up to `last` was sent in `round`.
    pub(super) fn sent(&mut self, last: Index, round: u64, size: usize) {
        match &mut self.state {
            ProgressState::Probe { waiting } => *waiting = true,
            ProgressState::Pipeline(batches) => {
                let start = batches.back().map_or(0, |batch| batch.bytes.end);
                let bytes = start..start + size as u64;
                batches.push_back(Batch { last, round, bytes });
                self.next = last + 1;
            }
            ProgressState::Snapshot(_) => debug_assert!(false, "entries follow the snapshot"),
        }
    }

    /// Records an acknowledgement up to `matched`. `latest` is the current round.
    pub(super) fn accepted(&mut self, matched: Index, latest: u64) {
        if matched > self.matched {
            (self.matched, self.matched_at) = (matched, latest);
        }
        self.next = self.next.max(self.matched + 1);
        match &mut self.state {
            ProgressState::Probe { .. } => self.state = ProgressState::Pipeline(VecDeque::new()),
            ProgressState::Pipeline(batches) => {
                while batches.front().is_some_and(|batch| batch.last <= matched) {
                    batches.pop_front();
                }
            }
            ProgressState::Snapshot(sending) if sending.index() > self.matched => {}
            ProgressState::Snapshot(_) => self.state = ProgressState::Pipeline(VecDeque::new()),
        }
    }

    /// Records that the member lacks the entry at `previous` and may match at `hint`. Returns false
    /// for a stale rejection.
    pub(super) fn rejected(&mut self, previous: Index, hint: Index) -> bool {
        let stale = match self.state {
            ProgressState::Pipeline(_) => previous <= self.matched,
            ProgressState::Probe { .. } => previous + 1 != self.next,
            ProgressState::Snapshot(_) => true,
        };
        if stale {
            return false;
        }
        self.next = match self.state {
            ProgressState::Pipeline(_) | ProgressState::Snapshot(_) => self.matched + 1,
            ProgressState::Probe { .. } => previous.min(hint + 1).max(self.matched + 1),
        };
        self.state = ProgressState::Probe { waiting: false };
        true
    }

    /// Detects a disk restored from a stale copy: the member rejects `previous` in `round`,
    /// although it acknowledged that entry before the round was sent. If so, returns its former
    /// match index.
    pub(super) fn has_lost_entries(&mut self, round: u64, previous: Index) -> Option<Index> {
        if previous > self.matched || round <= self.matched_at {
            return None;
        }
        self.state = ProgressState::Probe { waiting: false };
        self.next = previous + 1;
        Some(core::mem::take(&mut self.matched))
    }

    /// Retries a probe or snapshot chunk whose reply was lost. Called on each heartbeat. `latest`
    /// is the leader's newest snapshot.
    ///
    /// A silent member gets only heartbeats. Retries would fill the connection to a frozen node,
    /// and block every process that sends to it.
    pub(super) fn on_heartbeat(&mut self, latest: Option<&Snapshot>, is_silent: bool) {
        match &mut self.state {
            ProgressState::Probe { waiting } => *waiting &= is_silent,
            ProgressState::Pipeline(_) => {}
            ProgressState::Snapshot(sending) => {
                sending.on_heartbeat(latest);
                if is_silent {
                    sending.pause();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of batches of `size` bytes that a member gets in 100 rounds without persisting.
    fn unpersisted_batches(size: usize, replies: bool) -> Index {
        let mut progress = Progress::new(0);
        progress.accepted(0, 0);
        for round in 1..=100 {
            while progress.may_send() {
                progress.sent(progress.next, round, size);
            }
            if replies {
                progress.acked_round = round;
            }
        }
        progress.next - 1
    }

    #[test]
    fn full_window_grows_by_one_batch_per_reply() {
        assert_eq!(unpersisted_batches(100, true), 64 + 99);
        assert_eq!(unpersisted_batches(MAX_BATCH_BYTES / 2, true), 128);
        assert_eq!(unpersisted_batches(MAX_BATCH_BYTES, true), 64);
    }

    #[test]
    fn window_of_silent_member_does_not_grow() {
        assert_eq!(unpersisted_batches(100, false), 64);
    }

    #[test]
    fn probes_wait_and_pipelines_do_not() {
        let mut progress = Progress::new(10);
        progress.sent(11, 1, 0);
        assert!(!progress.may_send());
        progress.accepted(10, 1);
        for last in 0..MAX_IN_FLIGHT as Index {
            assert!(progress.may_send());
            progress.sent(11 + last, 1, 0);
        }
        assert!(!progress.may_send(), "the window is full");
        progress.accepted(11, 2);
        assert!(progress.may_send());
        assert_eq!(progress.next, 11 + MAX_IN_FLIGHT as Index);
    }

    #[test]
    fn pipeline_rejection_resets_to_match_index() {
        let mut progress = Progress::new(10);
        progress.accepted(5, 1);
        assert_eq!(progress.next, 11);
        assert!(!progress.rejected(5, 3), "an answer to something older");
        assert!(progress.rejected(10, 7));
        assert_eq!((progress.next, progress.may_send()), (6, true));
    }

    #[test]
    fn rejection_hint_stops_at_match_index() {
        let mut progress = Progress::new(10);
        assert!(
            !progress.rejected(9, 1),
            "not the answer to the probe at 10"
        );
        assert!(progress.rejected(10, 3));
        assert_eq!(progress.next, 4);
        assert!(progress.rejected(3, 3));
        assert_eq!(progress.next, 3, "each rejection goes back by one at least");
    }
    #[test]
    fn only_later_rounds_reset_match_index() {
        let mut progress = Progress::new(10);
        progress.accepted(10, 7);
        assert_eq!(
            progress.has_lost_entries(7, 10),
            None,
            "asked before it was heard"
        );
        assert_eq!(
            progress.has_lost_entries(8, 11),
            None,
            "it never said that it has 11"
        );
        assert_eq!(progress.has_lost_entries(8, 10), Some(10));
        assert_eq!(progress.matched, 0);
        assert!(progress.rejected(10, 2), "the search begins");
        assert_eq!((progress.next, progress.may_send()), (3, true));
    }
}
