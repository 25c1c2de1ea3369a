//! Handles that watch keys.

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

    pub(super) fn remove(&mut self, watch: WatchId) {
        self.0.remove(&watch);
    }

    /// Sends a change to the watcher, if it is still there. Returns false if that ended the watch.
    #[must_use]
    pub(super) fn tell(&mut self, watch: WatchId, change: KvChange) -> bool {
        let stays = self
            .0
            .get(&watch)
            .is_none_or(|changes| changes.send(change));
        if !stays {
            self.0.remove(&watch);
        }
        stays
    }

    /// Ends the watches, because this node hears of no more changes. The strict ones are those of state machines, which would take
    /// the end for a gap. They go on, and answer from the state that they have.
    pub(super) fn end(&mut self) {
        self.0.retain(|_, changes| changes.is_strict());
    }
}
