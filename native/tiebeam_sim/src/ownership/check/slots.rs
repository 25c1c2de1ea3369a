//! A slot has one worker, its claim outlasts its runner, and a drain leaves a node empty.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::Instant;
use tiebeam_core::placement::reconciler::{Action, Reason};

use super::Tolerance;
use crate::ownership::host::{Pid, Process, Worker};
use crate::ownership::plan::Id;
use crate::ownership::scenario::Scenario;
use crate::ownership::{Rule, World};

#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// The manager of each drain that has no reply yet.
    drains: BTreeMap<u64, Pid>,
    drained: BTreeSet<Pid>,
    /// When each runner was told that its claim is lost.
    lost: BTreeMap<Pid, Instant>,
}

impl Slots {
    pub(crate) fn on_drain(&mut self, call: u64, manager: Pid) {
        self.drains.insert(call, manager);
    }

    /// The managers that have completed a drain.
    pub(crate) fn drained(&self) -> BTreeSet<Pid> {
        self.drained.clone()
    }
}

impl World {
    /// Checks a reconciler's action, before its manager performs it.
    pub(crate) fn observe_action(
        &mut self,
        manager: Pid,
        runners: &BTreeMap<usize, Pid>,
        action: &Action,
    ) {
        let event = match action {
            Action::ReleaseClaim { slot, .. } if runners.contains_key(slot) => {
                let details = format!("{manager:?} releases slot {slot} while it runs");
                self.violate(Rule::Fencing, details);
                return;
            }
            Action::Answer { call, .. } if self.history.slots.drains.remove(call).is_some() => {
                if !runners.is_empty() {
                    let details = format!("{manager:?} is drained, and runs {runners:?}");
                    self.violate(Rule::Handoff, details);
                }
                self.history.slots.drained.insert(manager);
                "drains"
            }
            Action::Release { slot, reason } => match reason {
                Reason::Rebalance => "slots moved",
                Reason::Lost => {
                    self.check_worker_loss(manager.node, *slot);
                    let lost = &mut self.history.slots.lost;
                    lost.entry(runners[slot]).or_insert(self.now);
                    "slots lost"
                }
                _ => return,
            },
            Action::Kill { slot, .. } => {
                self.excuse_paused_runner(runners[slot]);
                "runners killed"
            }
            Action::GiveUp => {
                if self.faults.process_crashes <= 1 && self.plan.scenario != Scenario::Churn {
                    self.violate(Rule::Liveness, format!("manager {manager:?} gave up"));
                }
                "managers that gave up"
            }
            _ => return,
        };
        self.counters.count(event);
    }

    /// A pause can use up the time in which a runner reports the states that it drops with its
    /// claim. The hosts log the kill instead.
    fn excuse_paused_runner(&mut self, runner: Pid) {
        let lost = self.history.slots.lost.get(&runner);
        if lost.is_some_and(|lost| *lost < self.nodes[runner.node].paused_until) {
            self.history.states.on_partition_crash(runner);
        }
    }

    /// Without faults no claim is lost, and a retained one only on a node that a fault has touched.
    fn check_worker_loss(&mut self, node: usize, slot: usize) {
        let tolerance = &mut self.history.tolerance;
        let is_tolerated = match self.plan.retains_claims {
            _ if self.plan.is_supervisor() || !self.plan.is_strong() => true,
            true => tolerance.admit(node),
            false => *tolerance != Tolerance::Nothing,
        };
        if !is_tolerated {
            let details = format!("the loss of slot {slot} on n{node} exceeds {tolerance:?}");
            self.violate(Rule::Suspension, details);
        }
    }

    /// Checks a worker that has just started.
    pub(crate) fn observe_worker(&mut self, pid: Pid) {
        let Process::Worker(worker) = &self.processes[&pid] else {
            unreachable!("{pid:?} is not a worker");
        };
        let (slot, has_lease) = (worker.slot, worker.has_lease(self));
        self.trace(format_args!("{pid:?} is the worker of slot {slot}"));
        // After a pause, a node needs time to notice what it has lost.
        let is_active = |worker: &Worker| {
            let paused_until = self.nodes[worker.pid.node].paused_until;
            !worker.is_suspended && self.now.since(paused_until) > self.max_unleased()
        };
        let is_exclusive = self.plan.is_strong() && is_active(worker);
        let rival = self.workers().find(|other| {
            (other.slot == slot && other.pid != pid)
                && (other.pid.node == pid.node || (is_exclusive && is_active(other)))
        });
        if let Some(rival) = rival.map(|rival| rival.pid) {
            let details = format!("{pid:?} starts slot {slot}, which {rival:?} runs");
            self.violate(Rule::Fencing, details);
        }
        if has_lease {
            self.history.fencing.on_start(slot as Id, pid);
        }
        self.check_tokens();
        self.counters.count("workers started");
    }

    pub(crate) fn drains_completed(&self) -> Result<(), String> {
        let mut managers = self.history.slots.drains.values();
        match managers.find(|manager| self.processes.contains_key(manager)) {
            Some(manager) => Err(format!("a drain of {manager:?} has no reply")),
            None => Ok(()),
        }
    }
}
