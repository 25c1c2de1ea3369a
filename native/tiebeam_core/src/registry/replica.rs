//! Replicas of other owners' items, and the table comparisons that repair them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::entry::InstanceId;
use super::items::{BUCKET_SPAN, BUCKETS, Items};
use super::key::Key;
use super::rivals::Rivals;
use crate::identity::NodeName;

/// Maximum number of range requests in flight. Keeps the owner busy, while delaying its other
/// messages by at most four chunks.
pub(crate) const WINDOW: usize = 4;

/// The number of parts into which a differing range is split. In a table of 100,000 items a bucket
/// has 400, and its parts have 24.
pub(crate) const SPLIT: u64 = 16;

/// Maximum number of ranges queued for comparison. Correct owners cause far fewer; the limit stops
/// one that always replies "split".
pub(crate) const MAX_TODO: usize = 65_536;

/// A replica ID. Never reused, so stale references to a removed replica are harmless.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slot(pub(crate) u32);

/// The slot of this node's own items.
pub(crate) const LOCAL: Slot = Slot(0);

#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) node: NodeName,
    pub(crate) instance_id: InstanceId,
    pub(crate) items: Items,
    /// Last operation applied to `items`. Only valid if the replica is `complete`.
    pub(crate) seq: u64,
    /// The owner's latest known operation.
    pub(crate) head: u64,
    /// Whether no comparison is left unfinished.
    pub(crate) complete: bool,
    pub(crate) comparison: Option<Comparison>,
    pub(crate) visibility: Visibility,
    /// The number of operations that this node has applied but not acknowledged.
    pub(crate) unacknowledged: usize,
    pub(crate) rivals: Rivals,
}

/// Visibility of a replica's items in the table. Names reference only visible replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Visibility {
    Yes,
    /// The owner is back and the replica has caught up. Items up to `up_to` are visible so far.
    Revealing {
        up_to: Option<Key>,
    },
    /// The owner is down and all items are hidden. Names after `up_to` still reference the replica.
    Hiding {
        up_to: Option<Key>,
    },
    No,
}

/// The lagging peer's state during a table comparison. The owner's side is stateless.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// The owner's head when it asked this node to compare tables.
    pub(crate) head: u64,
    /// Whether the first reply has arrived. The replica then adopts the owner's sequence number,
    /// and all ranges are compared as of that point or later.
    pub(crate) has_baseline: bool,
    /// Whether the replica started empty, in which case each requested range fills a message.
    pub(crate) fresh: bool,
    pub(crate) in_flight: BTreeMap<u64, Vec<(u64, u64)>>,
    pub(crate) todo: Vec<(u64, u64)>,
}

impl Replica {
    pub(crate) fn new(node: NodeName, instance_id: InstanceId) -> Self {
        Self {
            node,
            instance_id,
            items: Items::default(),
            seq: 0,
            head: 0,
            complete: true,
            comparison: None,
            visibility: Visibility::Yes,
            unacknowledged: 0,
            rivals: Rivals::default(),
        }
    }

    /// Whether its items are eligible for the table.
    pub(crate) fn is_eligible(&self) -> bool {
        matches!(
            self.visibility,
            Visibility::Yes | Visibility::Revealing { .. }
        )
    }

    /// Whether the item with this key is in the table, or is about to be.
    pub(crate) fn is_visible(&self, key: &Key) -> bool {
        match &self.visibility {
            Visibility::Yes => true,
            Visibility::Revealing { up_to } => up_to.as_ref().is_some_and(|up_to| key <= up_to),
            Visibility::Hiding { .. } | Visibility::No => false,
        }
    }

    pub(crate) fn caught_up(&self) -> bool {
        self.complete && self.seq >= self.head
    }
}

impl Comparison {
    /// Starts a comparison of the whole table.
    pub(crate) fn new(head: u64, fresh: bool) -> Self {
        let parts = if fresh { SPLIT } else { BUCKETS };
        let span = BUCKET_SPAN * (BUCKETS / parts);
        // Ranges are taken from the end of the list, so the lowest one is last.
        let todo = (0..parts)
            .rev()
            .map(|part| (part * span, part * span + (span - 1)));
        Self {
            head,
            has_baseline: false,
            fresh,
            in_flight: BTreeMap::new(),
            todo: todo.collect(),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.in_flight.is_empty() && self.todo.is_empty()
    }

    /// Requeues the ranges that got no reply.
    pub(crate) fn requeue(&mut self) {
        for ranges in core::mem::take(&mut self.in_flight).into_values() {
            self.todo.extend(ranges.into_iter().rev());
        }
    }
}

/// The parts of a range, the highest first; `None` if the range is too narrow to split.
pub(crate) fn split(range: (u64, u64)) -> Option<impl Iterator<Item = (u64, u64)>> {
    let width = (range.1 - range.0) / SPLIT;
    let parts = (0..SPLIT).rev().map(move |part| {
        let low = range.0 + part * (width + 1);
        let high = if part == SPLIT - 1 {
            range.1
        } else {
            low + width
        };
        (low, high)
    });
    (range.1 - range.0 >= SPLIT * SPLIT).then_some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subranges_cover_range() {
        for range in [(0, 256), (5, 1000), (0, BUCKET_SPAN - 1), (0, u64::MAX)] {
            let mut parts: Vec<_> = split(range).unwrap().collect();
            parts.reverse();
            assert_eq!((parts[0].0, parts[15].1), range);
            for pair in parts.windows(2) {
                assert!(pair[0].0 <= pair[0].1);
                assert_eq!(pair[0].1 + 1, pair[1].0);
            }
        }
        assert!(split((7, 30)).is_none());
    }

    #[test]
    fn comparison_covers_whole_table() {
        for fresh in [true, false] {
            let mut ranges = Comparison::new(1, fresh).todo;
            ranges.reverse();
            assert_eq!((ranges[0].0, ranges[ranges.len() - 1].1), (0, u64::MAX));
            assert!(ranges.windows(2).all(|pair| pair[0].1 + 1 == pair[1].0));
        }
    }
}
