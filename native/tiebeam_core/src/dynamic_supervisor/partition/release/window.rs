//! Paces a handoff: a child keeps serving calls until the store is about to take its state.
//!
//! A slow drain means a busy child or an overloaded node, where all partitions may be releasing at
//! once. The number of concurrent drains therefore adapts like a congestion window.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::dynamic_supervisor::partition::ChildId;
use crate::dynamic_supervisor::parts::PART_BYTES;
use crate::time::Duration;

/// Initial number of concurrent drains.
const INITIAL_DRAINS: usize = 4;

/// How long a draining child may delay the children behind it, and the increase for each child that
/// is already slow.
const SKIP_DELAY: Duration = Duration::from_millis(100);
const SKIP_DELAY_STEP: Duration = Duration::from_millis(25);

/// The number of slow children that it takes a few seconds to skip.
const MANY_SLOW: usize = 20;

/// Maximum number of children that have stopped serving calls, and are not stored yet.
const MAX_CHILDREN: usize = 64;

/// Number of children that are worth a write: one batch is in flight while the next one drains.
const BATCH_CHILDREN: usize = MAX_CHILDREN / 2;

/// Maximum expected size of their states: one batch in flight, and the next.
const MAX_BYTES: usize = 2 * PART_BYTES;

/// Upper bound for a host's framing of one state in a batch.
const FRAMING_BYTES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Running children, with whether they are stateless. Those go last, because a release that is
    /// cancelled cannot restore them.
    queued: BTreeSet<(bool, ChildId)>,
    /// Draining children that have not proved to be slow.
    draining: BTreeSet<ChildId>,
    slow: BTreeSet<ChildId>,
    /// Maximum size of `draining`, once it has adapted.
    max_drains: Option<usize>,
    /// The size of each state that is not stored yet.
    unsaved: BTreeMap<ChildId, usize>,
    largest_state: Option<usize>,
    /// Maximum number of states per batch, if the store is nearly full.
    max_batch: Option<usize>,
}

impl Window {
    pub(super) fn enqueue(&mut self, id: &ChildId, has_handoff: bool) {
        self.queued.insert((!has_handoff, id.clone()));
    }

    /// Returns the next child to drain.
    pub(super) fn admit(&mut self, is_paced: bool) -> Option<ChildId> {
        let (is_stateless, _) = self.queued.first()?;
        let expected = match is_stateless {
            true => 0,
            false => self.largest_state.unwrap_or(PART_BYTES / 2),
        };
        let bytes = || self.unsaved.values().sum::<usize>() + self.draining.len() * expected;
        let count = self.draining.len() + self.unsaved.len();
        let is_full = count >= MAX_CHILDREN || self.draining.len() >= self.max_drains();
        if is_paced && count > 0 && (is_full || bytes() + expected > MAX_BYTES) {
            return None;
        }
        let (_, id) = self.queued.pop_first()?;
        self.draining.insert(id.clone());
        Some(id)
    }

    fn max_drains(&self) -> usize {
        self.max_drains.unwrap_or(INITIAL_DRAINS)
    }

    pub(super) fn skip_delay(&self) -> Duration {
        SKIP_DELAY.plus(SKIP_DELAY_STEP.times(self.slow.len() as u64))
    }

    /// Frees the place of a child that is still draining after [`Window::skip_delay`].
    pub(super) fn skip(&mut self, id: &ChildId) {
        if self.draining.remove(id) {
            self.slow.insert(id.clone());
            self.max_drains = Some(self.max_drains().div_ceil(2));
        }
    }

    pub(super) fn is_slow(&self, id: &ChildId) -> bool {
        self.slow.contains(id)
    }

    pub(super) fn has_many_slow(&self) -> bool {
        self.slow.len() >= MANY_SLOW
    }

    pub(super) fn finish_drain(&mut self, id: &ChildId) {
        self.slow.remove(id);
        if self.draining.remove(id) {
            self.max_drains = Some((self.max_drains() + 1).min(MAX_CHILDREN));
        }
    }

    pub(super) fn add_state(&mut self, id: &ChildId, bytes: usize) {
        let bytes = id.len() + bytes + FRAMING_BYTES;
        self.largest_state = self.largest_state.max(Some(bytes));
        self.unsaved.insert(id.clone(), bytes);
    }

    pub(super) fn remove(&mut self, id: &ChildId) {
        self.finish_drain(id);
        self.unsaved.remove(id);
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Whether no child is draining or has an unsaved state.
    pub(super) fn is_idle(&self) -> bool {
        self.draining.is_empty() && self.unsaved.is_empty()
    }

    /// Whether a write for this many children has nothing to gain from the drains in progress.
    pub(super) fn is_complete(&self, children: usize) -> bool {
        self.draining.is_empty() || children >= BATCH_CHILDREN
    }

    pub(super) fn has_complete_batch(&self) -> bool {
        self.is_complete(self.unsaved.len()) || self.unsaved.values().sum::<usize>() >= PART_BYTES
    }

    /// The children whose states form the next batch.
    pub(super) fn batch(&self) -> Vec<ChildId> {
        let mut total = 0;
        let within_limit = self.unsaved.iter().take_while(|&(_, bytes)| {
            total += bytes;
            total == *bytes || total <= PART_BYTES
        });
        let ids = within_limit.map(|(id, _)| id.clone());
        ids.take(self.max_batch.unwrap_or(usize::MAX)).collect()
    }

    /// Records that the store had no room for a batch of this many states.
    pub(super) fn shrink_batches(&mut self, rejected: usize) {
        self.max_batch = Some(rejected.div_ceil(4));
    }

    pub(super) fn grow_batches(&mut self) {
        self.max_batch = self.max_batch.map(|max| max.saturating_add(1));
    }
}
