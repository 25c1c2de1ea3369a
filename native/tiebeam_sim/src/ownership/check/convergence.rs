//! Without faults, every request gets its reply, every slot runs on its holder, and every
//! stored child runs exactly once.

use std::collections::BTreeMap;

use tiebeam_core::dynamic_supervisor::partition::StoreReply;
use tiebeam_core::raft::group::Readiness;

use crate::ownership::World;
use crate::ownership::host::{Pid, Process, Status, decode_number};
use crate::ownership::plan::Id;

/// A node's copy of the store.
#[derive(Debug, Default, PartialEq, Eq)]
struct Contents {
    /// The start that each child stems from.
    children: BTreeMap<Id, u64>,
    /// The process that each state stems from.
    states: BTreeMap<Id, Pid>,
}

/// Fails with `blocker` unless a condition holds.
fn require(condition: bool, blocker: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(blocker()) }
}

impl World {
    pub(crate) fn running_nodes(&self) -> Vec<usize> {
        (0..self.plan.hosts)
            .filter(|node| self.nodes[*node].status == Status::Running)
            .collect()
    }

    /// The running nodes that can hold claims.
    fn eligible_nodes(&self) -> Vec<usize> {
        let mut nodes = self.running_nodes();
        nodes.retain(|node| !self.has_failed_disk(*node));
        nodes
    }

    fn contents(&self, node: usize) -> Contents {
        let mut contents = Contents::default();
        for (id, entry) in &self.nodes[node].entries {
            contents.children.extend(
                entry
                    .spec
                    .iter()
                    .map(|spec| (*id, decode_number(&spec.bytes))),
            );
            contents.states.extend(
                entry
                    .state
                    .iter()
                    .map(|state| (*id, Pid::decode(&state.bytes))),
            );
        }
        for slot in 0..self.plan.reconciler.slots {
            let reply = self.load_keys(node, slot, None);
            if let StoreReply::Loaded {
                children, batches, ..
            } = reply
            {
                let children = children
                    .iter()
                    .map(|(id, spec)| (id[0], decode_number(&spec.bytes)));
                contents.children.extend(children);
                let states = batches.iter().flat_map(|batch| &batch.states);
                contents
                    .states
                    .extend(states.map(|(id, state)| (id[0], Pid::decode(&state.bytes))));
            }
        }
        contents
    }

    /// Whether a node passes its readiness check, and knows the other participants.
    pub(crate) fn ready(&self, node: usize) -> Result<(), String> {
        let readiness = self.cluster.core(node).map(|core| core.readiness());
        require(
            matches!(readiness, Some(None | Some(Readiness::Ready))),
            || format!("n{node} is not ready"),
        )?;
        let managers = &self.nodes[node].tables.names.managers;
        self.running_nodes().into_iter().try_for_each(|peer| {
            let is_listed = managers.contains_key(&crate::node(peer));
            require(is_listed || self.plan.has_standbys(), || {
                format!("n{node} does not see n{peer}")
            })
        })
    }

    /// Whether as many slots as possible have owners, and none is moving.
    pub(crate) fn balanced(&self) -> Result<(), String> {
        for (pid, process) in &self.processes {
            let is_busy = matches!(process, Process::Runner(runner) if runner.is_handing_off());
            require(!is_busy, || format!("{pid:?} is handing off"))?;
        }
        let nodes = self.eligible_nodes();
        let capacity = self.plan.capacity(nodes.len());
        for node in nodes {
            self.ready(node)?;
            let manager = self.nodes[node]
                .manager
                .and_then(|pid| self.processes.get(&pid));
            // A standby always has a claim pending.
            let is_idle = matches!(manager, Some(Process::Manager(manager))
                if !manager.is_moving() || self.plan.has_standbys());
            require(is_idle, || format!("n{node} is rebalancing"))?;
            let holders = self.holders(node);
            let is_alive = |(_, pid): &(usize, Pid)| self.processes.contains_key(pid);
            require(
                holders.len() == capacity && holders.iter().all(is_alive),
                || format!("n{node} sees the holders {holders:?} for {capacity} slots"),
            )?;
        }
        Ok(())
    }

    /// The held slots and their managers, as a node sees them.
    fn holders(&self, node: usize) -> Vec<(usize, Pid)> {
        if self.plan.is_local() {
            let managers = self.nodes.iter().filter_map(|node| node.manager);
            return managers.map(|manager| (0, manager)).collect();
        }
        let holder = |slot| Some((slot, self.nodes[node].tables.holder(slot)?));
        (0..self.plan.reconciler.slots).filter_map(holder).collect()
    }

    /// Whether each slot runs on its holder and nowhere else, in every node's tables.
    fn slots_run(&self) -> Result<(), String> {
        let mut running = Vec::new();
        for (pid, process) in &self.processes {
            match process {
                Process::Runner(runner) => {
                    running.extend(runner.slot().map(|slot| (slot, pid.node)))
                }
                Process::Worker(worker) => {
                    require(worker.is_serving(self), || {
                        format!("{pid:?} does not serve")
                    })?;
                    running.push((worker.slot, pid.node));
                }
                _ => {}
            }
        }
        running.sort_unstable();
        self.eligible_nodes().into_iter().try_for_each(|node| {
            let holders = self.holders(node);
            let held = holders.iter().map(|(slot, pid)| (*slot, pid.node));
            require(held.eq(running.iter().copied()), || {
                format!("n{node} sees the holders {holders:?}, but {running:?} run")
            })
        })
    }

    pub(crate) fn converged(&self) -> Result<(), String> {
        if let Some(caller) = self.callers().next() {
            return Err(format!("no reply for {caller:?}"));
        }
        self.balanced()?;
        self.slots_run()?;
        self.names_held()?;
        let mut processes = BTreeMap::new();
        for child in self.children() {
            let (id, pid) = (child.id, child.pid);
            require(child.is_serving(self), || {
                format!("child {id} in {pid:?} serves no calls")
            })?;
            require(processes.insert(id, pid).is_none(), || {
                format!("child {id} runs twice")
            })?;
            require(!self.is_shown_failing(id), || {
                format!("child {id} is shown as failing")
            })?;
        }
        let nodes = self.running_nodes();
        let stored = self.contents(nodes[0]);
        require(stored.states.is_empty(), || {
            format!("unused states: {:?}", stored.states)
        })?;
        for id in self.plan.ids(|_| true) {
            let (start, pid) = (stored.children.get(&id), processes.get(&id));
            require(start.is_some() == pid.is_some(), || {
                format!("child {id} is stored as {start:?}, and runs as {pid:?}")
            })?;
        }
        nodes.into_iter().try_for_each(|node| {
            require(self.contents(node) == stored, || {
                format!("the store of n{node} differs")
            })?;
            let names = &self.nodes[node].tables.names.children;
            require(*names == processes, || {
                format!("n{node} has the names {names:?} for {processes:?}")
            })
        })
    }

    /// Compares the history with the cluster, once that has converged.
    pub(crate) fn check_history(&mut self) {
        let node = self.running_nodes()[0];
        let stored = self.contents(node);
        for id in self.plan.ids(|_| true) {
            self.check_survivor(id, self.nodes[node].tables.names.children.get(&id).copied());
            self.check_casts(id);
            self.check_acknowledged(id, stored.children.get(&id).copied());
            self.check_states(id, self.nodes[node].tables.names.children.get(&id).copied());
        }
    }
}
