//! Incoming traffic vetoes an eviction. A node never evicts a member from which it received bytes
//! since the suspicion began or, after a contested verdict, within the minimum suspicion timeout.
//! (`tiebeam_core`, `membership/verdict.rs`.)

use std::collections::BTreeMap;

use tiebeam_core::{Instant, NodeName};

use super::Broken;
use crate::record::Told;

/// Start time of each suspicion and whether its verdict was contested, by observer and suspect.
#[derive(Debug, Default)]
pub(crate) struct Evidence(BTreeMap<(usize, usize), (Instant, bool)>);

impl Evidence {
    /// Clears the suspicions held by `node` when its core restarts.
    pub(crate) fn begin(&mut self, node: usize) {
        self.0.retain(|&(suspecting, _), _| suspecting != node);
    }

    pub(crate) fn told(&mut self, node: usize, of: usize, at: Instant, told: Told) {
        match told {
            Told::Suspect => drop(self.0.entry((node, of)).or_insert((at, false))),
            Told::Contested(_) => drop(self.0.entry((node, of)).and_modify(|entry| entry.1 = true)),
            Told::Up | Told::Recovered | Told::Left => drop(self.0.remove(&(node, of))),
            _ => {}
        }
    }

    /// Checks that `node` may evict `of`. `names` are their names, and `heard` is when bytes last
    /// arrived on the connection. `floor` is now minus the minimum suspicion timeout. It only
    /// applies to contested verdicts: each is re-evaluated against later traffic, but only the
    /// first with a given reason is reported.
    pub(crate) fn evicts(
        &self,
        node: usize,
        of: usize,
        names: (&NodeName, &NodeName),
        heard: Instant,
        floor: Instant,
    ) -> Result<(), Broken> {
        match self.0.get(&(node, of)) {
            Some(&(since, contested)) if heard > since && (!contested || heard > floor) => {
                Err(Broken {
                    property: "evidence",
                    seen: format!(
                        "{} suspects {} since {since}, heard from it at {heard}, but evicts it",
                        names.0, names.1
                    ),
                })
            }
            Some(_) | None => Ok(()),
        }
    }
}
