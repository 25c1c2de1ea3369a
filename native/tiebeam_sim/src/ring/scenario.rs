//! Performs the steps of a plan.

use std::collections::BTreeMap;

use tiebeam_core::Duration;
use tiebeam_core::placement::{Policy, Task, View};

use super::check::Rule;
use super::manager::TASK;
use super::plan::{Obstacle, Step};
use super::world::{Event, NodeId, World};

/// How often a step that waits checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long it may wait. Moving all states of the largest ring once takes 100 s.
const MAX_WAIT: Duration = Duration::from_secs(400);

impl World {
    pub(super) fn advance_scenario(&mut self) {
        self.check_stops();
        while let Some(&step) = self.plan.steps.front() {
            let waited = self.now.since(self.step_began);
            if !self.perform_step(step, waited) {
                if waited > MAX_WAIT {
                    self.violate(Rule::Convergence, format!("{step:?} does not end"));
                }
                let delay = match step {
                    Step::Wait(time) => time.minus(waited).min(POLL_INTERVAL),
                    _ => POLL_INTERVAL,
                };
                return self.after(delay, Event::Scenario);
            }
            self.trace(format_args!("done: {step:?}"));
            self.plan.steps.pop_front();
            self.step_began = self.now;
        }
        self.check_casts();
    }

    /// The latest node of a name.
    fn node_named(&self, name: usize) -> NodeId {
        let name = crate::node(name);
        let node = self.nodes.iter().rposition(|node| node.name == name);
        node.expect("the plan has started it")
    }

    /// Returns whether the step is complete.
    fn perform_step(&mut self, step: Step, waited: Duration) -> bool {
        match step {
            Step::Start(name, version) => self.start_node(name, version),
            Step::Drain(name) => self.drain(self.node_named(name)),
            Step::Stop(name) => self.stop(self.node_named(name)),
            Step::Crash(name) => self.crash(self.node_named(name)),
            Step::Silence(name, duration) => self.begin_silence(self.node_named(name), duration),
            Step::Outage(duration) => self.begin_outage(duration),
            Step::Obstruct(name, obstacle) => self.obstruct(self.node_named(name), obstacle),
            Step::Repair => self.encodings.clear(),
            Step::Wait(time) => return waited >= time,
            Step::AwaitReady(name) => {
                return self.now >= self.nodes[self.node_named(name)].ready_at;
            }
            Step::AwaitDrain(name) => return self.nodes[self.node_named(name)].is_drained,
            Step::AwaitExit(name) => return !self.nodes[self.node_named(name)].is_up(),
            Step::Settle if self.is_settled() => {
                self.ledger.calm_since.get_or_insert(self.now);
                self.start_clients();
            }
            Step::Settle => return false,
            Step::Finish => {
                self.clients.clear();
                let is_idle = self.nodes.iter().all(|node| {
                    let pins = node.published.iter().flat_map(|it| &it.pinned);
                    node.casts.is_empty() && pins.count() == 0
                });
                return waited > POLL_INTERVAL && is_idle && self.is_settled();
            }
        }
        true
    }

    fn obstruct(&mut self, node: NodeId, obstacle: Obstacle) {
        let slots: Vec<usize> = self.nodes[node].partitions.keys().copied().collect();
        let slot = slots[self.random.below(slots.len() as u64) as usize];
        match obstacle {
            Obstacle::SlowEncoding(time) => drop(self.encodings.insert(slot, Some(time))),
            Obstacle::FailingEncoding => drop(self.encodings.insert(slot, None)),
            _ => self.send_obstacle(slot, obstacle),
        }
    }

    fn is_settled(&self) -> bool {
        let serves = |slot| {
            let node = self.store.holder(slot).map(|node| &self.nodes[node]);
            let partition = node.and_then(|node| node.partitions.get(&slot));
            partition.is_some_and(|partition| partition.is_settled())
        };
        let mut running = self.nodes.iter().filter(|node| node.is_up());
        if !self.store.has_quorum()
            || running.any(|node| node.stop.is_some() || self.now < node.ready_at)
            || !(0..self.plan.slots).all(serves)
        {
            return false;
        }
        let name = |slot| Some(self.nodes[self.store.holder(slot)?].name.clone());
        let holders: Vec<_> = (0..self.plan.slots).map(name).collect();
        let participants = self.nodes.iter();
        let participants =
            participants.filter_map(|it| Some((it.name.clone(), it.published.clone()?)));
        let view = View {
            task: Task {
                name: TASK,
                most: self.plan.slots,
            },
            policy: &Policy::default(),
            holders: &holders,
            participants: &participants.collect::<BTreeMap<_, _>>(),
        };
        view.unsettled() == 0
    }
}
