//! The reads whose index is known, and how many of them one turn of the driver may serve.
//!
//! A turn is all events with the same time. It serves reads until their replies fill a slice. The
//! rest wait for a timer, so that the driver handles its other messages in between. Each read is
//! still served from one state, as if it had been requested later.

use alloc::collections::BTreeSet;

use crate::raft::group::api::command::{Answer, Command};
use crate::raft::group::api::position::Revision;
use crate::time::{Duration, Instant};

/// Maximum cost of the replies in one slice, in bytes, exceeded by at most one reply. Copying them
/// to their callers takes a few milliseconds on the BEAM.
const SLICE_BYTES: usize = 4 * 1024 * 1024;

/// Cost of a reply beside its rows, in bytes. A slice has up to about 1,000 single reads.
const REPLY_BYTES: usize = 2 * 1024;

/// Cost of a row beside its key and value, in bytes. A slice has about 2,000 small keys.
const ROW_BYTES: usize = 2 * 1024;

/// For how long new requests can postpone a slice.
const MAX_POSTPONEMENT: Duration = Duration::from_millis(10);

/// A queue of reads with slices of its own, so that lists do not delay cheaper reads.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lane {
    /// The readiness check, which costs nothing.
    Check,
    Single,
    List,
    /// Lists that are copied only at the start of a slice, which the driver knows to be long.
    LongList,
}

impl Lane {
    pub(super) fn of(command: &Command) -> Self {
        match command {
            Command::List { .. } => Self::List,
            _ => Self::Single,
        }
    }
}

#[derive(Debug, Default)]
struct Queue {
    reads: BTreeSet<(Revision, u64)>,
    /// The time of the last turn that served a read.
    served_at: Option<Instant>,
    /// Cost of the replies in that turn.
    spent: usize,
    /// Whether reads wait for the next slice.
    is_deferring: bool,
}

/// The IDs of the reads in each lane, in the order in which they become due.
#[derive(Debug, Default)]
pub(super) struct DueReads {
    lanes: [Queue; 4],
}

impl DueReads {
    pub(super) fn insert(&mut self, lane: Lane, index: Revision, id: u64) {
        self.lanes[lane as usize].reads.insert((index, id));
    }

    pub(super) fn remove(&mut self, lane: Lane, index: Revision, id: u64) {
        self.lanes[lane as usize].reads.remove(&(index, id));
    }

    pub(super) fn is_empty(&self, lane: Lane) -> bool {
        self.lanes[lane as usize].reads.is_empty()
    }

    /// The first read that a replica at `revision` can serve.
    pub(super) fn first(&self, lane: Lane, revision: Revision) -> Option<u64> {
        let &(index, id) = self.lanes[lane as usize].reads.first()?;
        (index <= revision).then_some(id)
    }

    /// Returns whether a read may be served now. If not, the lane serves none until
    /// [`DueReads::resume`], which the caller must schedule.
    pub(super) fn admit(&mut self, lane: Lane, now: Instant) -> bool {
        let queue = &mut self.lanes[lane as usize];
        if queue.is_deferring {
            return false;
        }
        if queue.served_at.replace(now) != Some(now) {
            queue.spent = 0;
        }
        queue.is_deferring = queue.spent >= SLICE_BYTES;
        !queue.is_deferring
    }

    /// Counts a reply toward the current slice.
    pub(super) fn charge(&mut self, lane: Lane, reply: &Answer) {
        let rows: usize = match reply {
            Answer::Values { rows, .. } => (rows.iter())
                .map(|(key, stored)| ROW_BYTES + key.len() + stored.value.len())
                .sum(),
            Answer::Value(Some(stored)) => ROW_BYTES + stored.value.len(),
            Answer::Holder(Some(holding)) => ROW_BYTES + holding.value.len(),
            _ => 0,
        };
        self.lanes[lane as usize].spent += REPLY_BYTES + rows;
    }

    /// Counts the work of finding that a list is long.
    pub(super) fn charge_postponed(&mut self, lane: Lane) {
        self.lanes[lane as usize].spent += REPLY_BYTES;
    }

    pub(super) fn resume(&mut self) {
        (self.lanes.iter_mut()).for_each(|queue| queue.is_deferring = false);
    }

    /// The earliest time of another turn.
    pub(super) fn next_turn(now: Instant) -> Instant {
        now + Duration::from_micros(1)
    }

    /// When to resume after a new request, if reads are deferred.
    ///
    /// More requests may follow in the driver's mailbox, ahead of the messages that renew the
    /// lease. A slice for each batch of them would delay those by the whole burst.
    pub(super) fn next_slice_after_request(&self, now: Instant) -> Option<Instant> {
        let deferring = self.lanes.iter().filter(|queue| queue.is_deferring);
        let served_at = deferring.filter_map(|queue| queue.served_at).min()?;
        Some(Self::next_turn(now).min(served_at + MAX_POSTPONEMENT))
    }
}
