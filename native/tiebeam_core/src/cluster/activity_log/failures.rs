//! Remembers the failing work of a node that has crashed.
//!
//! The node's entries go with it, and the next owner reports the work only after several failures
//! of its own. Meanwhile nothing shows that the work has recovered, so it still counts as failing.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::placement::crash_loop::REPORT_PERIOD;
use crate::registry::{Change, Departure, Entry, Key};
use crate::time::{Duration, Instant};

/// A child is `{Supervisor, Id}`, and other work `{Kind, Name, Slot, Node}`.
const SCOPE: &str = "tiebeam_failing";

/// Maximum number of entries in each list. More than the status has rows for.
const MAX_ENTRIES: usize = 256;

#[derive(Debug, Default)]
pub(in crate::cluster) struct Failures {
    listed: BTreeMap<Key, Entry>,
    /// Shared, because a driver copies them in every step.
    orphans: Arc<[Entry]>,
    /// When a crash last added to them.
    crashed_at: Instant,
}

impl Failures {
    pub(in crate::cluster) fn orphans(&self) -> Arc<[Entry]> {
        Arc::clone(&self.orphans)
    }

    pub(super) fn registry_changed(&mut self, now: Instant, change: &Change) {
        match change {
            Change::Registered(entry) | Change::Updated(entry) | Change::Replaced { entry, .. }
                if entry.key.scope_bytes() == SCOPE.as_bytes() =>
            {
                self.insert(entry);
            }
            Change::Unregistered { key, .. } => {
                self.listed.remove(key);
            }
            Change::Purged {
                node,
                departure: Departure::Left,
                ..
            } => self.listed.retain(|_, entry| entry.node != *node),
            Change::Purged { node, .. } => self.crashed(now, node),
            _ => {}
        }
    }

    /// The purge of a large node's entries follows its death by a step, so both lead here.
    pub(super) fn crashed(&mut self, now: Instant, node: &NodeName) {
        let lost = self.listed.extract_if(.., |_, entry| entry.node == *node);
        let lost = Vec::from_iter(lost.map(|(_, entry)| entry));
        if !lost.is_empty() {
            let all = lost.into_iter().chain(self.orphans.iter().cloned());
            (self.orphans, self.crashed_at) = (all.take(MAX_ENTRIES).collect(), now);
        }
    }

    /// `failover` is how long the work of a crashed node waits for its next owner.
    pub(super) fn expire(&mut self, now: Instant, failover: Duration) {
        if !self.orphans.is_empty() && now >= self.crashed_at + failover + REPORT_PERIOD {
            self.orphans = Arc::default();
        }
    }

    fn insert(&mut self, entry: &Entry) {
        if self.listed.len() < MAX_ENTRIES || self.listed.contains_key(&entry.key) {
            self.listed.insert(entry.key.clone(), entry.clone());
        }
        let is_other = |orphan: &&Entry| work(orphan) != work(entry);
        if !self.orphans.iter().all(|orphan| is_other(&orphan)) {
            self.orphans = self.orphans.iter().filter(is_other).cloned().collect();
        }
    }
}

/// The encoded name, without the atom of the node at its end.
fn work(entry: &Entry) -> &[u8] {
    let name = entry.key.name();
    match name.strip_suffix(entry.node.as_str().as_bytes()) {
        Some([work @ .., b'w', _]) if name.starts_with(b"\x83h\x04") => work,
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHILD: &[u8] = b"\x83h\x02w\x01sa\x07";

    fn listed(name: &[u8], node: &str) -> Change {
        Change::Registered(Entry {
            key: Key::name_in(SCOPE, name),
            pid: [1].into(),
            meta: [].into(),
            node: NodeName::parse(node).unwrap(),
            creation: 1,
        })
    }

    fn partition(node: &str) -> Change {
        let name = [b"\x83h\x04w\x04ringw\x01ra\x07w\x03", node.as_bytes()];
        listed(&name.concat(), node)
    }

    fn after(departure: Departure) -> Failures {
        let purged = Change::Purged {
            node: NodeName::parse("a@h").unwrap(),
            creation: 1,
            departure,
            keys: Vec::new(),
        };
        let mut failures = Failures::default();
        for change in [listed(CHILD, "a@h"), partition("a@h"), purged] {
            failures.registry_changed(Instant::ZERO, &change);
        }
        failures
    }

    #[test]
    fn work_of_a_crashed_node_fails_until_its_next_owner_reports_it() {
        assert!(after(Departure::Left).orphans.is_empty());
        for departure in [Departure::Down, Departure::Restarted] {
            let mut failures = after(departure);
            for (change, orphans) in [(listed(CHILD, "b@h"), 1), (partition("b@h"), 0)] {
                failures.registry_changed(Instant::ZERO, &change);
                assert_eq!(failures.orphans.len(), orphans);
            }
        }
    }

    #[test]
    fn work_that_no_next_owner_reports_has_recovered() {
        let mut failures = after(Departure::Down);
        for (millis, orphans) in [(17_999, 2), (18_000, 0)] {
            failures.expire(Instant::from_millis(millis), Duration::from_secs(3));
            assert_eq!(failures.orphans.len(), orphans);
        }
    }
}
