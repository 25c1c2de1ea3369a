//! Key watches opened by handles. The application's watchers of one prefix share a watch in the
//! core and a channel, so a change costs the driver the same for any number of them.

use std::collections::{HashMap, VecDeque};

use tiebeam_core::raft::fsm::{MAX_WATCHES, WatchId};

use crate::cluster::raft::kv::KvChange;
use crate::cluster::raft::watch_channel::{Overflow, Receiver, Sender};

/// Maximum number of watchers that one slice wakes. Each can cost a system call.
const MAX_WAKEUPS: usize = 256;

/// The watches of this node.
#[derive(Default)]
pub(in crate::cluster) struct Watches {
    watches: HashMap<WatchId, Watch>,
    /// The application's watches.
    by_prefix: HashMap<Vec<u8>, WatchId>,
    /// An upper bound on the number of the application's watchers.
    watchers: usize,
    /// The watches whose watchers may be asleep despite a change.
    to_wake: VecDeque<WatchId>,
}

struct Watch {
    changes: Sender,
    /// Whether it is in `to_wake`.
    needs_wakeup: bool,
}

impl Watches {
    /// Adds a watcher. Returns the core's watch, which is `watch` unless the prefix has one, or
    /// `None` if there are too many watchers.
    pub(super) fn add(
        &mut self,
        mut watch: WatchId,
        prefix: &[u8],
        overflow: Overflow,
    ) -> Option<(WatchId, Receiver)> {
        if !watch.is_internal() {
            if self.watchers >= MAX_WATCHES && self.recount() >= MAX_WATCHES {
                return None;
            }
            self.watchers += 1;
            match self.by_prefix.get(prefix) {
                Some(shared) if self.watches.contains_key(shared) => watch = *shared,
                _ => drop(self.by_prefix.insert(prefix.to_vec(), watch)),
            }
        }
        let entry = self.watches.entry(watch).or_insert_with(|| Watch {
            changes: Sender::new(overflow),
            needs_wakeup: false,
        });
        Some((watch, entry.changes.subscribe()))
    }

    /// Counts the application's watchers, and forgets the prefixes of closed watches.
    fn recount(&mut self) -> usize {
        self.watchers = 0;
        self.by_prefix.retain(|_, id| {
            let watch = self.watches.get(id);
            self.watchers += watch.map_or(0, |watch| watch.changes.receivers());
            watch.is_some()
        });
        self.watchers
    }

    /// Removes and returns the watches whose handles were all dropped.
    pub(super) fn remove_dropped(&mut self) -> Vec<WatchId> {
        let dropped = (self.watches).extract_if(|_, watch| watch.changes.receivers() == 0);
        dropped.map(|(id, _)| id).collect()
    }

    /// Sends a change to the watchers, if any. Returns false if this closed the watch.
    #[must_use]
    pub(super) fn notify(&mut self, id: WatchId, change: KvChange) -> bool {
        let Some(watch) = self.watches.get_mut(&id) else {
            return true;
        };
        if !watch.changes.send(change) {
            self.close(id);
            return false;
        }
        if !std::mem::replace(&mut watch.needs_wakeup, true) {
            self.to_wake.push_back(id);
        }
        true
    }

    /// Whether [`Watches::wake_slice`] has work left.
    pub(super) fn has_sleepers(&self) -> bool {
        !self.to_wake.is_empty()
    }

    /// Wakes some of the watchers that have changes to read. The watches take turns.
    pub(super) fn wake_slice(&mut self) {
        let mut limit = MAX_WAKEUPS;
        while limit > 0
            && let Some(id) = self.to_wake.pop_front()
        {
            let Some(watch) = self.watches.get_mut(&id) else {
                continue;
            };
            limit -= watch.changes.wake(limit);
            watch.needs_wakeup = limit == 0;
            if watch.needs_wakeup {
                self.to_wake.push_back(id);
            }
        }
    }

    /// Closes a watch that the core has ended. Its watchers still get the earlier changes.
    pub(super) fn close(&mut self, watch: WatchId) {
        self.watches.remove(&watch);
    }

    /// Closes the watches, because this node receives no more changes. Strict watches stay open:
    /// they belong to state machines, which would mistake the close for a gap, and which keep
    /// serving their current state.
    pub(super) fn close_all(&mut self) {
        (self.watches).retain(|_, watch| watch.changes.overflow() == Overflow::Close);
    }
}
