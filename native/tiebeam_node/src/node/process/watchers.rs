//! Incoming monitors of a process.

use std::collections::HashMap;

use tiebeam_wire::{Pid, Reference};
use tokio::sync::watch;

use crate::node::process::Target;
use crate::node::router::FastHash;

#[cfg(test)]
thread_local! {
    /// The number of monitors that [`Watchers::retain`] has visited on this thread.
    pub(crate) static VISITED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The monitors on a process: maps each reference to the monitoring pid and the monitored pid or
/// name.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    monitors: HashMap<Reference, (Pid, Target), FastHash>,
    /// Dropped with their monitor, which closes the receivers from [`Watchers::watch_removal`]. Few
    /// monitors have one.
    removal_signals: HashMap<Reference, watch::Sender<()>>,
}

impl Watchers {
    pub(crate) fn insert(&mut self, monitor: Reference, watcher: (Pid, Target)) {
        self.monitors.insert(monitor, watcher);
    }

    pub(crate) fn remove(&mut self, monitor: &Reference) -> Option<(Pid, Target)> {
        if !self.removal_signals.is_empty() {
            self.removal_signals.remove(monitor);
        }
        self.monitors.remove(monitor)
    }

    /// Keeps the monitors for which `keep` returns true.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&Reference, &mut (Pid, Target)) -> bool) {
        #[cfg(test)]
        VISITED.set(VISITED.get() + self.monitors.len());
        self.monitors
            .retain(|monitor, watcher| keep(monitor, watcher));
        let monitors = &self.monitors;
        self.removal_signals
            .retain(|monitor, _| monitors.contains_key(monitor));
    }

    pub(crate) fn contains(&self, monitor: &Reference) -> bool {
        self.monitors.contains_key(monitor)
    }

    /// The process that holds a monitor.
    pub(crate) fn watcher(&self, monitor: &Reference) -> Option<&Pid> {
        self.monitors.get(monitor).map(|(watcher, _)| watcher)
    }

    /// Returns a channel that closes when the monitor is removed, or `None` if there is no such
    /// monitor.
    pub(crate) fn watch_removal(&mut self, monitor: &Reference) -> Option<watch::Receiver<()>> {
        if !self.contains(monitor) {
            return None;
        }
        let removal_signals = self.removal_signals.entry(monitor.clone());
        Some(
            removal_signals
                .or_insert_with(|| watch::Sender::new(()))
                .subscribe(),
        )
    }

    pub(crate) fn len(&self) -> usize {
        self.monitors.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &(Pid, Target)> {
        self.monitors.values()
    }
}

impl IntoIterator for Watchers {
    type Item = (Reference, (Pid, Target));
    type IntoIter = std::collections::hash_map::IntoIter<Reference, (Pid, Target)>;

    /// Returns the monitors, and closes the receivers from [`Watchers::watch_removal`].
    fn into_iter(self) -> Self::IntoIter {
        self.monitors.into_iter()
    }
}
