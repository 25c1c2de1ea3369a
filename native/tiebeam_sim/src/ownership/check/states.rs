//! Accounts for the state of every process: it is handed off, reported as dropped, deleted with its
//! child, or lost in a crash.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::dynamic_supervisor::partition::{
    Effect, Event, Notice, Reply, StoreReply, StoreRequest,
};
use tiebeam_core::{Duration, Instant};

use crate::ownership::host::{Child, Pid, whole_states};
use crate::ownership::plan::Id;
use crate::ownership::{Rule, World};

/// Copies whose starts are this close count as equally old, because an age excludes the time that a
/// state spends in the store.
const AGE_TOLERANCE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct States {
    records: BTreeMap<Pid, Record>,
    /// The states in each partition's pending write.
    saving: BTreeMap<Pid, Vec<Pid>>,
    /// The children that have been deleted at some time.
    deleted: BTreeSet<Id>,
}

#[derive(Debug)]
struct Record {
    id: Id,
    runner: Pid,
    predecessor: Option<Pid>,
    /// When the first of its predecessors started.
    origin: Instant,
    /// The partitions that have read the state from the store.
    readers: BTreeSet<Pid>,
    status: Status,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Starting,
    InMemory,
    Saved,
    AccountedFor,
}

impl States {
    pub(super) fn on_start(&mut self, now: Instant, child: &Child, predecessor: Option<Pid>) {
        let record = Record {
            id: child.id,
            runner: child.runner,
            predecessor,
            origin: predecessor.map_or(now, |pid| self.records[&pid].origin),
            readers: BTreeSet::new(),
            status: Status::Starting,
        };
        self.records.insert(child.pid, record);
        // A load shows no state that is stored in parts.
        if let Some(predecessor) = predecessor {
            self.record(predecessor).readers.insert(child.runner);
        }
    }

    pub(super) fn on_event(&mut self, runner: Pid, event: &Event) {
        match event {
            Event::Store(StoreReply::Loaded { batches, .. }) => {
                for pid in batches.iter().flat_map(whole_states) {
                    self.record(pid).readers.insert(runner);
                }
            }
            Event::Store(reply) => {
                for pid in self.saving.remove(&runner).unwrap_or_default() {
                    if *reply == StoreReply::Done && self.record(pid).status == Status::InMemory {
                        self.record(pid).status = Status::Saved;
                    }
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_effect(&mut self, runner: Pid, effect: &Effect) {
        match effect {
            Effect::Register(id) => {
                let record = self
                    .records
                    .values_mut()
                    .rfind(|record| (record.runner, record.id) == (runner, id[0]));
                let record = record.expect("the child has started");
                if record.status == Status::Starting {
                    record.status = Status::InMemory;
                }
                if let Some(predecessor) = record.predecessor {
                    self.record(predecessor).status = Status::AccountedFor;
                }
            }
            Effect::Store(StoreRequest::Save(batch)) => {
                self.saving.insert(runner, whole_states(batch).collect());
            }
            Effect::Store(
                StoreRequest::Delete(id) | StoreRequest::Finish(id, _) | StoreRequest::Abandon(id),
            ) => {
                self.deleted.insert(id[0]);
                self.forget(id[0]);
            }
            Effect::Notify(id, Notice::StateDropped(_)) | Effect::Reply(_, id, Reply::Rejected) => {
                self.account_for(|record| {
                    record.id == id[0]
                        && (record.runner == runner || record.readers.contains(&runner))
                });
            }
            _ => {}
        }
    }

    pub(super) fn on_own_exit(&mut self, pid: Pid) {
        self.record(pid).status = Status::AccountedFor;
    }

    /// A termination may stop its child, and then lose the claim that it needs for the deletion.
    pub(super) fn on_termination(&mut self, runner: Pid, id: Id) {
        self.account_for(|record| (record.runner, record.id) == (runner, id));
    }

    /// A crash excuses only the states that were not saved.
    pub(crate) fn on_partition_crash(&mut self, runner: Pid) {
        self.account_for(|record| record.runner == runner && record.status == Status::InMemory);
    }

    /// Expects nothing of a child's states so far.
    pub(crate) fn forget(&mut self, id: Id) {
        self.account_for(|record| record.id == id);
    }

    /// The process that started from the specification, and whose state this one has.
    pub(crate) fn first_process(&self, pid: Pid) -> Pid {
        let predecessor = self.records[&pid].predecessor;
        predecessor.map_or(pid, |pid| self.first_process(pid))
    }

    /// Whether a process is `ancestor`, or has its state.
    pub(super) fn descends_from(&self, pid: Pid, ancestor: Pid) -> bool {
        let predecessor = self.records[&pid].predecessor;
        pid == ancestor || predecessor.is_some_and(|pid| self.descends_from(pid, ancestor))
    }

    /// The last process of a child in one partition.
    pub(super) fn last_process_of(&self, runner: Pid, id: Id) -> Pid {
        let mut records = self.records.iter();
        let last = records.rfind(|(_, record)| (record.runner, record.id) == (runner, id));
        *last.expect("the child has started").0
    }

    /// The last process of a child.
    pub(crate) fn last_process(&self, id: Id) -> Option<Pid> {
        let last = self.records.iter().rfind(|(_, record)| record.id == id);
        last.map(|(pid, _)| *pid)
    }

    fn record(&mut self, pid: Pid) -> &mut Record {
        self.records.get_mut(&pid).expect("every start is recorded")
    }

    fn account_for(&mut self, matches: impl Fn(&Record) -> bool) {
        for record in self.records.values_mut().filter(|record| matches(record)) {
            record.status = Status::AccountedFor;
        }
    }
}

impl World {
    /// No state of a child has disappeared silently. `current` is its final process.
    pub(super) fn check_states(&mut self, id: Id, current: Option<Pid>) {
        let states = &self.history.states;
        // Without voters, a deletion also ends the copies that start before it has replicated.
        if !self.plan.role(id).has_handoff()
            || (!self.plan.is_strong() && states.deleted.contains(&id))
        {
            return;
        }
        let mut others = states
            .records
            .iter()
            .filter(|(pid, record)| record.id == id && Some(**pid) != current);
        let oldest = others
            .clone()
            .filter(|(_, record)| record.status != Status::Starting)
            .map(|(_, record)| record.origin)
            .min();
        if let (Some(oldest), Some(current)) = (oldest, current)
            && self.history.tolerance.spares_all_nodes()
            && states.records[&current].origin > oldest + AGE_TOLERANCE
            && !states.deleted.contains(&id)
        {
            self.violate(
                Rule::Durability,
                format!("child {id} lost its state from {oldest} to the younger {current:?}"),
            );
        } else if let Some((pid, _)) =
            others.find(|(_, record)| matches!(record.status, Status::InMemory | Status::Saved))
        {
            self.violate(
                Rule::Handoff,
                format!("the state of child {id} in {pid:?} was dropped silently"),
            );
        }
    }
}
