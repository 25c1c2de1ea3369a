//! Key watches opened by handles.

use std::collections::HashMap;

use tiebeam_core::leadership::machine::WatchId;

use crate::cluster::leadership::kv::KvChange;
use crate::cluster::leadership::watch_channel::Sender;

/// The watches of this node.
#[derive(Default)]
pub(in crate::cluster) struct Watches(HashMap<WatchId, Sender>);

impl Watches {
    pub(super) fn add(&mut self, watch: WatchId, changes: Sender) {
        self.0.insert(watch, changes);
    }

    /// Removes and returns the watches whose handles were dropped.
    pub(super) fn remove_dropped(&mut self) -> Vec<WatchId> {
        let dropped = self.0.extract_if(|_, changes| changes.is_closed());
        dropped.map(|(watch, _)| watch).collect()
    }

    /// Sends a change to the watcher, if any. Returns false if this closed the watch.
    #[must_use]
    pub(super) fn notify(&mut self, watch: WatchId, change: KvChange) -> bool {
        let is_open = self
            .0
            .get(&watch)
            .is_none_or(|changes| changes.send(change));
        if !is_open {
            self.0.remove(&watch);
        }
        is_open
    }

    /// Closes a watch that the core has ended.
    pub(super) fn close(&mut self, watch: WatchId) {
        self.0.remove(&watch);
    }

    /// Closes the watches, because this node receives no more changes. Strict watches stay open:
    /// they belong to state machines, which would mistake the close for a gap, and which keep
    /// serving their current state.
    pub(super) fn close_all(&mut self) {
        self.0.retain(|_, changes| changes.is_strict());
    }
}
