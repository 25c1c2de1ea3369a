//! A child that fails everywhere is shown as failing, and is retried with backoff.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::dynamic_supervisor::partition::{Effect, Notice};

use crate::ownership::host::Pid;
use crate::ownership::plan::{Id, Role};
use crate::ownership::{Rule, World};

/// Bounds on the starts of a failing child in an outage of 45 seconds. Each new owner begins its
/// own backoff.
const MIN_STARTS: usize = 5;
const MAX_STARTS_PER_OWNER: usize = 25;

#[derive(Debug, Default)]
pub(crate) struct Failing {
    /// The children that each partition shows as failing.
    listed: BTreeSet<(Id, Pid)>,
    /// The children that have been shown as failing.
    reported: BTreeSet<Id>,
    starts: BTreeMap<(Id, Pid), usize>,
    /// The child that caused each move of a partition.
    moves: Vec<Id>,
}

impl Failing {
    pub(super) fn on_effect(&mut self, runner: Pid, effect: &Effect) {
        match effect {
            Effect::Notify(id, Notice::Failing(_) | Notice::Unreadable(_)) => {
                self.listed.insert((id[0], runner));
                self.reported.insert(id[0]);
            }
            Effect::Notify(id, Notice::Recovered) => drop(self.listed.remove(&(id[0], runner))),
            Effect::Notify(id, Notice::Relocating) => self.moves.push(id[0]),
            Effect::Start { id, .. } => *self.starts.entry((id[0], runner)).or_default() += 1,
            _ => {}
        }
    }

    pub(crate) fn on_outage(&mut self) {
        self.starts.clear();
    }
}

impl World {
    pub(crate) fn is_shown_failing(&self, id: Id) -> bool {
        let mut listed = self.history.failing.listed.iter();
        listed.any(|(failing, runner)| *failing == id && self.processes.contains_key(runner))
    }

    /// Checks the course of a database outage, at its end.
    pub(crate) fn check_outage(&mut self) {
        for id in self
            .plan
            .ids(|role| !matches!(role, Role::Session | Role::Job))
        {
            let failing = &self.history.failing;
            let by_owner = failing.starts.iter().filter(|((child, _), _)| *child == id);
            let backs_off = by_owner
                .clone()
                .all(|(_, starts)| *starts <= MAX_STARTS_PER_OWNER);
            let starts: usize = by_owner.map(|(_, starts)| starts).sum();
            let is_sibling = |other: &Id| self.plan.slot(*other) == self.plan.slot(id);
            let details = match self.plan.role(id) {
                Role::DatabaseClient if !failing.reported.contains(&id) => {
                    format!("child {id} is not shown as failing")
                }
                Role::DatabaseClient if backs_off && starts >= MIN_STARTS => continue,
                Role::DatabaseClient => format!("failing child {id} was started {starts} times"),
                _ if starts == 0 => continue,
                // A partition without healthy children may move, and another then restores balance.
                _ if starts <= failing.moves.len() && !failing.moves.iter().any(is_sibling) => {
                    continue;
                }
                _ => format!("healthy child {id} was moved {starts} times"),
            };
            self.violate(Rule::Retention, details);
        }
    }
}
