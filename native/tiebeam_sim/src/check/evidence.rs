//! Incoming traffic vetoes an eviction. A node never evicts a member from which it received bytes
//! since the suspicion began or, after a contested verdict, within the minimum suspicion timeout.
//! (`tiebeam_core`, `membership/verdict.rs`.)

use std::collections::BTreeMap;

use tiebeam_core::{Instant, NodeName};

use super::Violation;
use crate::record::RecordKind;

/// Start time of each suspicion and whether its verdict was contested, by observer and suspect.
#[derive(Debug, Default)]
pub(crate) struct Evidence(BTreeMap<(usize, usize), (Instant, bool)>);

impl Evidence {
    /// Clears the suspicions held by `node` when its core restarts.
    pub(crate) fn begin(&mut self, node: usize) {
        self.0.retain(|&(suspecting, _), _| suspecting != node);
    }

    pub(crate) fn observe(&mut self, node: usize, subject: usize, at: Instant, kind: RecordKind) {
        match kind {
            RecordKind::Suspect => drop(self.0.entry((node, subject)).or_insert((at, false))),
            RecordKind::Contested(_) => drop(
                self.0
                    .entry((node, subject))
                    .and_modify(|entry| entry.1 = true),
            ),
            RecordKind::Up | RecordKind::Recovered | RecordKind::Left => {
                self.0.remove(&(node, subject));
            }
            _ => {}
        }
    }

    /// Checks that `node` may evict `subject`. `names` are their names, and `last_received` is when
    /// bytes last arrived on the connection. `floor` is now minus the minimum suspicion timeout. It
    /// only applies to contested verdicts: each is re-evaluated against later traffic, but only the
    /// first with a given reason is reported.
    pub(crate) fn evicts(
        &self,
        node: usize,
        subject: usize,
        names: (&NodeName, &NodeName),
        last_received: Instant,
        floor: Instant,
    ) -> Result<(), Violation> {
        match self.0.get(&(node, subject)) {
            Some(&(since, contested))
                if last_received > since && (!contested || last_received > floor) =>
            {
                Err(Violation {
                    property: "evidence",
                    seen: format!(
                        "{} suspects {} since {since}, heard from it at {last_received}, but \
                         evicts it",
                        names.0, names.1
                    ),
                })
            }
            Some(_) | None => Ok(()),
        }
    }
}
