//! A fault may cost only what it touched.

use std::collections::BTreeSet;

use tiebeam_core::dynamic_supervisor::CallFailure;
use tiebeam_core::dynamic_supervisor::partition::{DropCause, Effect, Notice, Reply};

use crate::ownership::host::{Caller, Operation, Outcome, Pid, Status};
use crate::ownership::plan::{Id, Role};
use crate::ownership::{Rule, World};

/// What the faults of a scenario may cost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Tolerance {
    /// No request fails, and no state is dropped.
    #[default]
    Nothing,
    /// Requests may fail, but the store has room for every state.
    Requests,
    /// The store has room for no state. A stop drops them. Any other move is cancelled or postponed.
    StoreFull,
    /// Requests may fail, and a node's stop may give up on these children.
    Stop {
        node: usize,
        children: Vec<Id>,
    },
    /// Up to `max` nodes may lose their children's states. Without voters, the younger of two
    /// copies may also lose its state.
    Nodes {
        max: usize,
        affected: BTreeSet<usize>,
    },
    Anything,
}

impl Tolerance {
    pub(crate) fn nodes(max: usize) -> Self {
        let affected = BTreeSet::new();
        Self::Nodes { max, affected }
    }

    pub(crate) fn only(node: usize) -> Self {
        let affected = [node].into();
        Self::Nodes { max: 1, affected }
    }

    /// Records a loss on a node. Returns whether it is within the limit on nodes.
    pub(super) fn admit(&mut self, node: usize) -> bool {
        match self {
            Self::Nodes { max, affected } => {
                affected.insert(node);
                affected.len() <= *max
            }
            other => *other == Self::Anything,
        }
    }

    pub(super) fn spares_all_nodes(&self) -> bool {
        matches!(self, Self::Nothing | Self::Nodes { max: 0, .. })
    }
}

impl World {
    pub(super) fn check_loss(&mut self, runner: Pid, effect: &Effect) {
        let Effect::Notify(id, notice) = effect else {
            return;
        };
        let id = id[0];
        let is_discard = |it: &Caller| (it.id, it.operation) == (id, Operation::Discard);
        let (node, rule) = match notice {
            Notice::StateDropped(DropCause::StartFailed) if self.callers().any(is_discard) => {
                return;
            }
            Notice::StateDropped(_) => (runner.node, Rule::Handoff),
            Notice::TemporaryEnded => {
                let node = self.history.states.last_process(id).unwrap_or(runner).node;
                if self.plan.role(id) == Role::Immovable
                    && self.nodes[node].status == Status::Stopping
                {
                    return;
                }
                (node, Rule::Join)
            }
            _ => return,
        };
        let must_move = self.nodes[node].status != Status::Running;
        let rule = match (&mut self.history.tolerance, notice) {
            (Tolerance::Anything, _) => return,
            (
                Tolerance::Stop {
                    node: stopping,
                    children,
                },
                _,
            ) if *stopping == node && children.contains(&id) => return,
            (
                Tolerance::StoreFull,
                Notice::StateDropped(DropCause::StoreFull) | Notice::TemporaryEnded,
            ) if must_move => return,
            (
                Tolerance::Nodes { .. },
                Notice::StateDropped(DropCause::Conflict) | Notice::TemporaryEnded,
            ) if !self.plan.is_strong() => return,
            (tolerance @ Tolerance::Nodes { .. }, _) => {
                if tolerance.admit(node) {
                    return;
                }
                Rule::Suspension
            }
            _ => rule,
        };
        let tolerance = &self.history.tolerance;
        self.violate(
            rule,
            format!("{notice:?} for child {id} of n{node} exceeds {tolerance:?}"),
        );
    }

    /// A node has acquired a claim again. It has kept its states, but only by winning a race.
    pub(crate) fn check_session_end(&mut self, node: usize) {
        self.counters.count("claims reacquired");
        if self.history.tolerance.spares_all_nodes() {
            self.violate(
                Rule::Suspension,
                format!("the session of n{node} has ended"),
            );
        }
    }

    pub(crate) fn check_outcome(&mut self, caller: &Caller, outcome: &Outcome) {
        let Caller {
            pid, id, operation, ..
        } = *caller;
        self.trace(format_args!(
            "{pid:?} {operation:?} of child {id}: {outcome:?}"
        ));
        let may_be_absent = matches!(
            self.plan.role(id),
            Role::Session | Role::Job | Role::Immovable | Role::Imported | Role::Cart(_)
        );
        let has_succeeded = match outcome {
            Outcome::Replied
            | Outcome::Partition(
                Reply::Started
                | Reply::AlreadyStarted(_)
                | Reply::AlreadyPresent(_)
                | Reply::Terminated
                | Reply::Discarded,
            ) => true,
            Outcome::Partition(Reply::NotFound) => may_be_absent,
            Outcome::Failed(CallFailure::Exited) => {
                // A poll that is open during a child's last hold fails.
                (may_be_absent || self.plan.role(id) == Role::Polled)
                    && operation == Operation::Call
            }
            _ => false,
        };
        if has_succeeded {
            return self.counters.count("requests served");
        }
        self.counters.count("requests failed");
        // A node that is leaving has stopped its application.
        if self.history.tolerance == Tolerance::Nothing
            && self.nodes[pid.node].status != Status::Leaving
        {
            self.violate(
                Rule::Handoff,
                format!("{operation:?} of child {id} by {pid:?} failed: {outcome:?}"),
            );
        }
    }
}
