//! The rules, checked against everything that the simulated processes do.

mod casts;
mod children;
mod convergence;
mod failing;
mod fencing;
mod late;
mod lives;
mod names;
mod slots;
mod states;
mod tokens;
mod tolerance;

pub(super) use tokens::Work;
pub(super) use tolerance::Tolerance;

use std::fmt;

use tiebeam_core::Instant;
use tiebeam_core::dynamic_supervisor::Exit;
use tiebeam_core::dynamic_supervisor::partition::{
    ChildId, DropCause, Effect, Event, Notice, StoreRequest,
};

use super::World;
use super::host::{Child, Pid, Process};

/// A rule of the ownership protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Rule {
    /// An unconfirmed lease suspends work, and does not destroy it.
    Suspension,
    /// A former owner can do no harm.
    Fencing,
    /// Only the application deletes a child.
    Retention,
    /// Adding a node ends no child.
    Join,
    /// What was acknowledged stays.
    Durability,
    /// A graceful step fails no request and drops no state, and no state is dropped silently.
    Handoff,
    /// Nothing stays stuck.
    Liveness,
    /// Without voters, a child is never replaced by an emptier or an earlier one.
    Lives,
}

/// An observation that contradicts a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    /// The virtual time of the observation.
    pub at: Instant,
    /// The observation.
    pub details: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} violated at {}: {}",
            self.rule, self.at, self.details
        )
    }
}

/// What the checks remember. Hosts never read it.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) casts: casts::Casts,
    pub(super) children: children::Children,
    pub(super) failing: failing::Failing,
    pub(super) fencing: fencing::Fencing,
    pub(super) requests: late::Requests,
    pub(super) lives: lives::Lives,
    pub(super) slots: slots::Slots,
    pub(super) states: states::States,
    pub(super) tokens: tokens::Tokens,
    pub(super) tolerance: Tolerance,
    /// The number of events that partitions and workers have handled.
    pub(super) runner_steps: u64,
}

impl World {
    pub(super) fn observe_event(&mut self, runner: Pid, event: &Event) {
        self.history.runner_steps += 1;
        if matches!(event, Event::CastsLeft { .. }) {
            self.counters.count("casts left behind");
        }
        self.history.children.on_event(runner, event);
        self.history.states.on_event(runner, event);
    }

    pub(super) fn observe_effect(&mut self, runner: Pid, effect: &Effect) {
        self.check_life(runner, effect);
        self.check_deletion(runner, effect);
        self.check_loss(runner, effect);
        if let Effect::Reply(request, _, reply) = effect {
            self.check_late_reply(runner, *request, reply);
        }
        self.history.failing.on_effect(runner, effect);
        self.history.states.on_effect(runner, effect);
        self.counters.count(match effect {
            Effect::Start { state: Some(_), .. } => "starts with a state",
            Effect::Store(StoreRequest::SavePart(..)) => "parts stored",
            Effect::Suspend => "suspensions",
            Effect::Resume => "resumptions",
            Effect::Detach => "reservations",
            Effect::Decline => "declined moves",
            Effect::Notify(_, Notice::MovePostponed) => "postponed moves",
            Effect::Relocate => "moves of failing children",
            Effect::Notify(_, Notice::GaveUp) => "children given up",
            Effect::Notify(_, Notice::StateDropped(_)) => "states dropped",
            Effect::Notify(_, Notice::TemporaryEnded) => "temporary children ended",
            _ => return,
        });
    }

    /// Records a new process, which has the state of `predecessor`.
    pub(super) fn observe_start(&mut self, pid: Pid, predecessor: Option<Pid>) {
        let Process::Child(child) = &self.processes[&pid] else {
            unreachable!("{pid:?} is not a child");
        };
        let id = child.id;
        self.trace(format_args!(
            "{pid:?} is child {id}, with the state of {predecessor:?}"
        ));
        self.history.states.on_start(self.now, child, predecessor);
        if (self.children())
            .any(|other| other.id == id && other.pid != pid && other.is_serving(self))
        {
            self.counters.count("copies");
        }
        if child.has_lease(self) {
            self.history.fencing.on_start(id, pid);
            self.check_leases();
        }
    }

    /// Records that a replica has dropped one of two states.
    pub(super) fn observe_conflict(&mut self, replica: Pid, id: ChildId) {
        self.history.states.forget(id[0]);
        self.observe_effect(
            replica,
            &Effect::Notify(id, Notice::StateDropped(DropCause::Conflict)),
        );
    }

    /// Records that a child has finished or crashed.
    pub(super) fn observe_own_exit(&mut self, child: &Child, exit: Exit) {
        let restart = self.plan.role(child.id).restart();
        self.history.children.on_own_exit(child, restart, exit);
        self.history.lives.on_own_exit(child.id, child.pid);
        self.history.states.on_own_exit(child.pid);
    }
}
