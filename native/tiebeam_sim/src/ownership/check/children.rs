//! Every deletion has a cause in the application, and acknowledged starts and terminations stay.
//!
//! A start is identified by the number in its specification.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::dynamic_supervisor::partition::{
    Effect, Event, Notice, Reply, Request, RequestId, StoreReply, StoreRequest,
};
use tiebeam_core::dynamic_supervisor::{Exit, Restart};

use super::Tolerance;
use crate::ownership::host::{Child, Pid, decode_number};
use crate::ownership::plan::{Id, Role};
use crate::ownership::{Rule, World};

#[derive(Debug, Default)]
pub(crate) struct Children {
    /// The starts whose write no deletion has followed, and whether each is acknowledged.
    starts: BTreeMap<Id, BTreeMap<u64, bool>>,
    /// The starts whose termination is acknowledged.
    terminated: BTreeMap<Id, BTreeSet<u64>>,
    views: BTreeMap<(Pid, Id), View>,
}

/// What one partition has been told about a child.
#[derive(Debug, Default)]
struct View {
    stored: Option<u64>,
    deleted: Option<u64>,
    terminations: BTreeSet<RequestId>,
    /// The pending starts that no deletion by another partition has followed.
    starts: BTreeSet<RequestId>,
    /// Whether the last process has exited and must not be restarted.
    has_exited: bool,
}

impl Children {
    fn view(&mut self, runner: Pid, id: Id) -> &mut View {
        self.views.entry((runner, id)).or_default()
    }

    pub(super) fn on_event(&mut self, runner: Pid, event: &Event) {
        match event {
            Event::Request(request, id, kind) => {
                let kind = match kind {
                    Request::Expiring(_, _, kind) => kind,
                    kind => kind,
                };
                let view = self.view(runner, id[0]);
                match kind {
                    Request::Terminate => drop(view.terminations.insert(*request)),
                    Request::Start(_) => drop(view.starts.insert(*request)),
                    _ => {}
                }
            }
            Event::Store(StoreReply::Loaded { children, .. }) => {
                for (id, spec) in children {
                    self.view(runner, id[0]).stored = Some(decode_number(&spec.bytes));
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_own_exit(&mut self, child: &Child, restart: Restart, exit: Exit) {
        self.view(child.runner, child.id).has_exited = matches!(
            (restart, exit),
            (Restart::Temporary, _) | (Restart::Transient, Exit::Normal)
        );
    }

    pub(crate) fn on_partition_exit(&mut self, runner: Pid) {
        self.views.retain(|(pid, _), _| *pid != runner);
    }

    /// Expects nothing of a child's writes so far, because they were lost with their only replica.
    pub(crate) fn forget(&mut self, id: Id) {
        self.starts.remove(&id);
        self.terminated.remove(&id);
    }
}

impl World {
    pub(super) fn check_deletion(&mut self, runner: Pid, effect: &Effect) {
        let children = &mut self.history.children;
        match effect {
            Effect::Start { id, .. } => children.view(runner, id[0]).has_exited = false,
            Effect::Notify(id, Notice::TemporaryEnded) => {
                children.view(runner, id[0]).has_exited =
                    self.plan.role(id[0]).restart() == Restart::Temporary;
            }
            Effect::Store(StoreRequest::Create(id, spec)) => {
                let start = decode_number(&spec.bytes);
                let view = children.view(runner, id[0]);
                view.stored = Some(start);
                // Without voters, a start dates from its request.
                if view.starts.contains(&start) || self.plan.is_strong() {
                    children
                        .starts
                        .entry(id[0])
                        .or_default()
                        .insert(start, false);
                }
            }
            Effect::Store(
                StoreRequest::Delete(id) | StoreRequest::Finish(id, _) | StoreRequest::Abandon(id),
            ) => {
                children.starts.remove(&id[0]);
                for ((other, child), view) in &mut children.views {
                    if *child == id[0] && *other != runner {
                        view.starts.clear();
                    }
                }
                let view = children.view(runner, id[0]);
                view.deleted = view.stored;
                if !view.has_exited && view.terminations.is_empty() {
                    self.violate(
                        Rule::Retention,
                        format!("{runner:?} deletes child {}", id[0]),
                    );
                }
            }
            Effect::Reply(request, id, reply) => {
                let view = children.view(runner, id[0]);
                if view.terminations.remove(request) && *reply == Reply::Unknown {
                    self.history.states.on_termination(runner, id[0]);
                }
                let deleted = view.deleted.filter(|_| *reply == Reply::Terminated);
                let attempts = deleted.map(|start| self.history.requests.with_predecessors(start));
                let terminated = children.terminated.entry(id[0]).or_default();
                terminated.extend(attempts.into_iter().flatten());
                if let Some(is_acknowledged) =
                    children.starts.entry(id[0]).or_default().get_mut(request)
                {
                    *is_acknowledged = *reply == Reply::Started;
                }
                let exists = children.starts[&id[0]]
                    .values()
                    .any(|is_acknowledged| *is_acknowledged);
                if exists
                    && *reply == Reply::NotFound
                    && self.history.tolerance == Tolerance::Nothing
                {
                    self.violate(
                        Rule::Handoff,
                        format!("{runner:?} does not find child {}", id[0]),
                    );
                }
            }
            _ => {}
        }
    }

    /// In a deploy, a node that accepts traffic has the children that have always existed.
    pub(crate) fn check_first_sync(&mut self, node: usize) {
        self.counters.count("first syncs");
        let servers = self.plan.ids(|role| role == Role::Server);
        if self.workload.is_running
            && self.history.tolerance == Tolerance::Nothing
            && !servers
                .iter()
                .all(|id| self.nodes[node].entries.contains_key(id))
        {
            self.violate(
                Rule::Durability,
                format!("n{node} accepts traffic without the children"),
            );
        }
    }

    /// Compares the acknowledgements with the final contents of the store.
    pub(super) fn check_acknowledged(&mut self, id: Id, stored: Option<u64>) {
        let children = &mut self.history.children;
        let mut starts = children.starts.entry(id).or_default().iter();
        let details = match (
            stored,
            starts.find(|(_, is_acknowledged)| **is_acknowledged),
        ) {
            (None, Some((start, _))) => {
                format!("child {id} is gone, although start {start} was acknowledged")
            }
            (Some(start), _) if children.terminated.entry(id).or_default().contains(&start) => {
                format!("child {id} of start {start} is back after its termination")
            }
            _ => return,
        };
        self.violate(Rule::Durability, details);
    }
}
