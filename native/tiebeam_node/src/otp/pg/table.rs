//! The read side of a scope: group members, and the stream of changes.

use std::collections::HashMap;

use tiebeam_wire::{Pid, Term};

use super::members::Members;
use super::scope::Change;
use crate::util::publisher::{Publisher, Receiver};

/// Maximum number of changes buffered for a slow subscriber. One that lags further receives the
/// number of changes that it missed.
const EVENTS_MAX: usize = 1024;

/// All groups and their members across nodes. It reflects exactly the changes published to
/// subscribers.
#[derive(Debug)]
pub(super) struct Table {
    groups: HashMap<Term, Members>,
    /// `None` once the scope has stopped.
    events: Option<Publisher<Change>>,
}

impl Table {
    pub(super) fn new() -> Self {
        Self {
            groups: HashMap::new(),
            events: Some(Publisher::new(EVENTS_MAX)),
        }
    }

    pub(super) fn apply(&mut self, change: Change) {
        match &change {
            Change::Join { group, pids } => {
                let members = self.groups.entry(group.clone()).or_default();
                pids.iter().for_each(|pid| members.add(pid.clone()));
            }
            Change::Leave { group, pids } => {
                if let Some(members) = self.groups.get_mut(group) {
                    for pid in pids {
                        members.remove(pid);
                    }
                    if members.is_empty() {
                        self.groups.remove(group);
                    }
                }
            }
        }
        if let Some(events) = &self.events {
            events.publish(change);
        }
    }

    pub(super) fn members(&self, group: &Term) -> impl Iterator<Item = &Pid> + use<'_> {
        self.groups.get(group).into_iter().flat_map(Members::iter)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (&Term, &Members)> {
        self.groups.iter()
    }

    pub(super) fn subscribe(&self) -> Receiver<Change> {
        match &self.events {
            Some(events) => events.subscribe(),
            None => Receiver::closed(),
        }
    }

    /// Closes all subscriptions when the scope stops.
    pub(super) fn close(&mut self) {
        self.events = None;
    }
}
