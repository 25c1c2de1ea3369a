//! An accepted cast is handled once and in order, or else its loss is reported.

use std::collections::{BTreeMap, BTreeSet};

use super::Tolerance;
use crate::ownership::host::Pid;
use crate::ownership::plan::Id;
use crate::ownership::{Rule, World};

#[derive(Debug, Default)]
pub(crate) struct Casts {
    /// Those that are accepted, and neither handled nor reported as lost.
    pending: BTreeMap<Id, BTreeSet<u64>>,
}

impl Casts {
    pub(crate) fn on_accept(&mut self, id: Id, number: u64) {
        self.pending.entry(id).or_default().insert(number);
    }
}

impl World {
    /// Checks a cast that a child has handled.
    pub(crate) fn check_cast(&mut self, id: Id, number: u64) {
        self.counters.count("casts handled");
        let next = self
            .history
            .casts
            .pending
            .entry(id)
            .or_default()
            .pop_first();
        if next != Some(number) {
            let details = format!("child {id} handles cast {number} instead of {next:?}");
            self.violate(Rule::Handoff, details);
        }
    }

    pub(crate) fn observe_lost_casts(&mut self, runner: Pid, id: Id, casts: &[u64]) {
        let pending = self.history.casts.pending.entry(id).or_default();
        pending.retain(|number| !casts.contains(number));
        let is_tolerated = match &self.history.tolerance {
            Tolerance::Stop { node, children } => *node == runner.node && children.contains(&id),
            _ => false,
        };
        if !casts.is_empty() && !is_tolerated {
            let details = format!("{runner:?} drops the casts {casts:?} of child {id}");
            self.violate(Rule::Handoff, details);
        }
    }

    pub(super) fn check_casts(&mut self, id: Id) {
        if let Some(number) = self
            .history
            .casts
            .pending
            .get(&id)
            .and_then(BTreeSet::first)
        {
            let details = format!("cast {number} of child {id} was dropped silently");
            self.violate(Rule::Handoff, details);
        }
    }
}
