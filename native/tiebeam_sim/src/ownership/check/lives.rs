//! An id has a sequence of lives, each from a start to its own exit or its termination.
//!
//! 1. A life that has ended never replaces a later one.
//! 2. Within a life, the exit of a copy never ends the original.
//! 3. A graceful move starts the child once, with its state.
//! 4. Without rebalancing, another node's pause restarts no child.
//!
//! A node that returns from a netsplit neither denies nor copies a cart of the other side, unless
//! it has not reached the cart's node [`HEAL_TIMEOUT`] after the first link healed.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::dynamic_supervisor::partition::{Effect, Notice, Reply, StoreRequest};
use tiebeam_core::{Duration, Instant};

use super::Tolerance;
use crate::ownership::host::Pid;
use crate::ownership::plan::{Id, Role};
use crate::ownership::{Rule, World};

/// How long a returning node waits for its other links. A link may stay broken, so the netsplit
/// then counts as continuing.
const HEAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Lives {
    current: BTreeMap<Id, Life>,
    /// The node that was cut off, and when its first link healed.
    pub(crate) returning: Option<(usize, Instant)>,
    /// The runners that have started a copy of a cart because a link healed too late.
    late_copies: BTreeSet<(Pid, Id)>,
}

#[derive(Debug, Clone, Copy)]
struct Life {
    /// The last process that took a write, or else the first.
    writer: Pid,
    /// The last process that has all writes.
    process: Pid,
}

impl Lives {
    /// The original of a cart's current life.
    pub(crate) fn process(&self, id: Id) -> Option<Pid> {
        self.current.get(&id).map(|life| life.process)
    }

    pub(super) fn on_own_exit(&mut self, id: Id, pid: Pid) {
        if self.process(id) == Some(pid) {
            self.current.remove(&id);
        }
    }
}

impl World {
    fn is_cart(&self, id: Id) -> bool {
        matches!(self.plan.role(id), Role::Cart(_))
    }

    fn has_all_writes(&self, id: Id, pid: Pid) -> bool {
        let life = self.history.lives.current.get(&id);
        life.is_some_and(|life| self.history.states.descends_from(pid, life.writer))
    }

    /// Whether a runner's node has waited in vain for the link to a cart's original.
    fn has_given_up(&self, runner: Pid, id: Id) -> bool {
        let lives = &self.history.lives;
        let (Some((node, since)), Some(original)) = (lives.returning, lives.process(id)) else {
            return false;
        };
        let replicas = &self.nodes[node].tables.names.replicas;
        let is_reached = replicas.contains_key(&crate::node(original.node));
        runner.node == node && !is_reached && self.now >= since + HEAL_TIMEOUT
    }

    fn is_late_copy(&self, id: Id, pid: Pid) -> bool {
        let mut copies = self.history.lives.late_copies.iter();
        copies.any(|&(runner, cart)| {
            cart == id && self.history.states.last_process_of(runner, id) == pid
        })
    }

    pub(super) fn check_life(&mut self, runner: Pid, effect: &Effect) {
        let is_pinned = self.plan.keeps_in_place();
        let is_graceful = self.history.tolerance == Tolerance::Nothing;
        let (id, problem) = match effect {
            Effect::Store(StoreRequest::Create(id, _)) if self.is_cart(id[0]) => {
                self.counters.count("lives");
                let process = self.history.states.last_process_of(runner, id[0]);
                let life = Life {
                    writer: process,
                    process,
                };
                // Otherwise it is a second start, on the other side of a netsplit.
                self.history.lives.current.entry(id[0]).or_insert(life);
                return;
            }
            Effect::Reply(_, id, Reply::Terminated) => {
                self.history.lives.current.remove(&id[0]);
                return;
            }
            Effect::Register(id) => {
                let pid = self.history.states.last_process_of(runner, id[0]);
                if self.has_all_writes(id[0], pid) {
                    let life = self.history.lives.current.entry(id[0]);
                    life.and_modify(|life| life.process = pid);
                }
                return;
            }
            Effect::Start { id, .. } if self.has_given_up(runner, id[0]) => {
                self.counters.count("copies behind a late link");
                self.history.lives.late_copies.insert((runner, id[0]));
                return;
            }
            Effect::Reply(_, id, Reply::NotFound)
                if self.history.lives.process(id[0]).is_some()
                    && !self.has_given_up(runner, id[0]) =>
            {
                (id, "is denied")
            }
            Effect::Notify(id, Notice::StartedWithoutState | Notice::TemporaryEnded)
                if is_graceful || is_pinned =>
            {
                (id, "arrives without its state")
            }
            Effect::Drain(id, _) if is_pinned => (id, "is restarted"),
            _ => return,
        };
        if self.is_cart(id[0]) {
            self.violate(
                Rule::Lives,
                format!("cart {} {problem} in {runner:?}", id[0]),
            );
        }
    }

    pub(crate) fn check_cart_write(&mut self, id: Id, pid: Pid) {
        if self.has_all_writes(id, pid) {
            self.counters.count("writes to carts");
            let life = self.history.lives.current.entry(id);
            life.and_modify(|life| life.writer = pid);
        } else if !self.is_late_copy(id, pid) {
            self.check_survivor(id, Some(pid));
        }
    }

    /// A cart has a process exactly if it has a life, and that process has the life's writes.
    pub(super) fn check_survivor(&mut self, id: Id, process: Option<Pid>) {
        let life = self.history.lives.current.get(&id);
        if self.is_cart(id) && !process.map_or(life.is_none(), |pid| self.has_all_writes(id, pid)) {
            self.violate(
                Rule::Lives,
                format!("cart {id} with {life:?} runs as {process:?}"),
            );
        }
    }
}
