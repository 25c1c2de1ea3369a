//! The scenarios of a hosting platform: a range of voters, nodes that are replaced under new names,
//! a witness, and the loss of a majority or of all nodes.

use tiebeam_core::raft::group::{
    Command, DEFAULT_WITNESS_TIMEOUT, Request, RequestOptions, Voters,
};
use tiebeam_core::{Duration, Random};

use super::check::Tolerance;
use super::plan::{MAX_HOSTS, Plan, pick};
use super::scenario::MAX_FAILOVER;
use super::{Rule, Violation, World};
use crate::platform::witness::Mode;
use crate::{Fault, node as name};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlatformScenario {
    Rollout,
    Takeover,
    Force,
    TotalLoss,
    Chaos,
}

impl PlatformScenario {
    /// The period divides [`CYCLE`](super::CYCLE).
    pub(super) fn from_seed(seed: u64) -> Self {
        match seed % 10 {
            0 | 1 => Self::Rollout,
            2 | 3 => Self::Takeover,
            4..=6 => Self::Force,
            7 => Self::TotalLoss,
            _ => Self::Chaos,
        }
    }
}

impl Plan {
    pub(super) fn use_platform(&mut self, scenario: PlatformScenario, random: &mut Random) {
        use PlatformScenario::*;
        self.hosts = MAX_HOSTS;
        self.has_disks = random.below(2) == 0;
        self.initial_nodes = match scenario {
            Takeover => 2,
            Force | Chaos => pick(random, &[2, 3, 3, 4]),
            Rollout | TotalLoss => pick(random, &[1, 2, 3]),
        };
        if scenario == Takeover || random.below(2) == 0 {
            self.policy.witness_timeout = Some(match scenario {
                TotalLoss | Chaos => Duration::from_secs(18),
                _ => DEFAULT_WITNESS_TIMEOUT,
            });
        }
        // With a fixed number of voters and no witness, tokens start from 1.
        if scenario != Force || self.initial_nodes < 3 || random.below(3) > 0 {
            (self.voters, self.policy.max_voters) = (Voters::Expect(1), Some(3));
        } else {
            self.voters = Voters::Expect(3);
        }
        // Without a witness, only the clocks keep the tokens of an empty group rising.
        if scenario != TotalLoss || self.has_witness() {
            self.clock_skew = Duration::from_secs(3_600);
        }
    }
}

impl World {
    pub(super) fn run_on_platform(&mut self, scenario: PlatformScenario) -> Result<(), Violation> {
        self.eventually(Self::has_all_voters)?;
        self.history.tolerance = Tolerance::Anything;
        match scenario {
            PlatformScenario::Rollout => self.run_rollout(),
            PlatformScenario::Takeover => self.run_takeover(),
            PlatformScenario::Force => self.run_force(),
            PlatformScenario::TotalLoss => self.run_total_loss(),
            PlatformScenario::Chaos => self.run_platform_chaos(),
        }
    }

    /// Replaces every node, and waits only for readiness. A disk moves once its node has stopped.
    fn run_rollout(&mut self) -> Result<(), Violation> {
        let moves_disks = self.plan.has_disks && self.one_in(2);
        if !moves_disks || self.plan.initial_nodes > 2 {
            self.history.tolerance = Tolerance::Nothing;
        }
        for old in self.deployment.clone() {
            self.wait(0, 1_500)?;
            if moves_disks {
                self.stop_node(old)?;
            }
            let new = self.replace(old, moves_disks);
            self.boot(new);
            self.eventually(|world| world.ready(new))?;
            self.stop_node(old)?;
        }
        Ok(())
    }

    /// One of two nodes dies, hangs or is cut off, and the other takes over with the witness.
    fn run_takeover(&mut self) -> Result<(), Violation> {
        for _ in 0..2 {
            self.eventually(Self::has_all_voters)?;
            self.run_to_random_step()?;
            let node = self.random_node();
            match self.random.below(3) {
                0 => self.crash(node),
                1 => self.pause(node, MAX_FAILOVER.times(2)),
                _ => self.isolate(node),
            }
            self.expect_within(MAX_FAILOVER, Rule::Liveness, Self::has_taken_over)?;
            self.wait(0, 6_000)?;
            self.heal();
            self.run_for(self.faults.until.since(self.now))?;
            self.replace_exited(self.plan.has_disks);
        }
        Ok(())
    }

    /// A majority is lost for good, perhaps after it has given the work of a survivor to others.
    /// An operator then forces a new group.
    fn run_force(&mut self) -> Result<(), Violation> {
        let is_witnessed_pair = self.plan.has_witness() && self.deployment.len() == 2;
        let mut spared = self.random_node();
        self.run_to_random_step()?;
        if is_witnessed_pair {
            // The witness does not help the node that has lost a takeover.
            self.isolate(spared);
            self.eventually(Self::has_taken_over)?;
            let loser = self.deployment.iter().find(|node| **node != self.leader());
            spared = *loser.expect("there are two nodes");
            self.wait(1_000, 8_000)?;
        } else if !self.one_in(3) {
            self.isolate(spared);
            self.wait(0, 9_000)?;
        }
        self.run_to_random_step()?;
        let mut voters = self.nodes[self.leader()].tables.voters.clone();
        let majority = voters.len() / 2 + 1;
        voters.retain(|voter| *voter != spared);
        voters
            .iter()
            .take(majority)
            .for_each(|node| self.crash(*node));
        self.heal();
        if self.one_in(2) {
            self.replace_exited(false);
        }
        self.force_new_group()?;
        self.wait(0, 5_000)?;
        self.replace_exited(false);
        Ok(())
    }

    /// Once no node leads, the operator picks the latest log, or any after the leases have ended.
    /// That is refused beside a later one, so such a node is cut off meanwhile.
    fn force_new_group(&mut self) -> Result<(), Violation> {
        self.eventually(|world| match world.leads(world.leader()) {
            true => Err("a minority has a leader".to_owned()),
            false => Ok(()),
        })?;
        self.wait(100, 2_000)?;
        let mut survivors = self.running_nodes();
        survivors.retain(|node| self.nodes[*node].last_entry() > (0, 0));
        survivors.sort_by_key(|node| self.nodes[*node].last_entry());
        let mut node = *survivors.last().expect("one node is spared");
        if self.one_in(2) {
            self.run_for(self.plan.timing.session)?;
            node = pick(&mut self.random, &survivors);
        }
        let last = self.nodes[node].last_entry();
        let is_behind = |other: &usize| self.nodes[*other].last_entry() > last;
        let is_cut_off = survivors.iter().any(is_behind);
        if is_cut_off {
            self.apply(Fault::Split(vec![name(node)]));
        }
        let running = self.running_nodes();
        for other in (0..self.plan.hosts).filter(|other| *other != node) {
            if is_cut_off || !running.contains(&other) {
                self.apply(Fault::Disconnect(name(node), name(other)));
            }
        }
        if self.nodes.iter().any(|other| other.last_entry() > last) {
            self.counters.count("forced groups that lack entries");
            self.excuse_store();
        }
        self.trace(format_args!("! force a new group on n{node}"));
        self.counters.count("forced groups");
        let (command, timeout) = (Command::ForceNewGroup, Duration::from_secs(5));
        let operator = self.new_pid(node);
        self.submit(
            operator,
            Request { command, timeout },
            RequestOptions::default(),
        );
        if is_cut_off {
            self.wait(100, 100)?;
            self.apply(Fault::HealAll);
        }
        Ok(())
    }

    /// All nodes are lost with their data, and new ones bootstrap an empty group.
    fn run_total_loss(&mut self) -> Result<(), Violation> {
        self.run_to_random_step()?;
        self.running_nodes()
            .into_iter()
            .for_each(|node| self.crash(node));
        self.counters.count("total losses");
        self.excuse_store();
        self.wait(0, 3_000)?;
        self.replace_exited(false);
        self.eventually(Self::balanced)?;
        self.start_children(self.deployment[0]);
        Ok(())
    }

    /// Overlapping faults, none of which loses a voter's data.
    fn run_platform_chaos(&mut self) -> Result<(), Violation> {
        for _ in 0..4 + self.random.below(12) {
            self.run_to_random_step()?;
            let (node, other) = (self.random_node(), self.random_node());
            let duration = self.random_between(100, 7_000);
            match self.random.below(10) {
                0 | 1 => self.pause(node, duration),
                2 | 3 => self.isolate(node),
                4 if node != other => self.break_link(node, other),
                5 => {
                    self.witness.mode =
                        pick(&mut self.random, &[Mode::Slow, Mode::Absent, Mode::Late])
                }
                6 if self.plan.has_disks => {
                    self.crash(node);
                    self.replace_exited(true);
                }
                7 if self.plan.has_disks && !self.cluster.is_paused(node) => {
                    self.crash_process(node)
                }
                8 => self.apply(Fault::HealAll),
                _ => self.run_for(duration)?,
            }
        }
        self.wait(0, 4_000)
    }

    // ---- steps

    /// Gives the place of `old` to a node with the next unused name, which has yet to boot.
    fn replace(&mut self, old: usize, moves_disk: bool) -> usize {
        let newest = *self.deployment.last().expect("it is never empty");
        let mut names = (1..MAX_HOSTS).map(|step| (newest + step) % MAX_HOSTS);
        let new = names.find(|node| !self.deployment.contains(node));
        let new = new.expect("there are more names than nodes");
        self.trace(format_args!(
            "! n{new} replaces n{old}, with its disk: {moves_disk}"
        ));
        self.counters.count(if moves_disk {
            "moved disks"
        } else {
            "empty replacements"
        });
        self.provision(new, moves_disk.then_some(old));
        self.deployment.push(new);
        self.deployment.retain(|node| *node != old);
        new
    }

    fn replace_exited(&mut self, moves_disks: bool) {
        let running = self.running_nodes();
        let exited = self
            .deployment
            .clone()
            .into_iter()
            .filter(|node| !running.contains(node));
        let new: Vec<_> = exited.map(|old| self.replace(old, moves_disks)).collect();
        new.into_iter().for_each(|node| self.boot(node));
    }

    /// Expects nothing of the writes so far, because the log that has them is lost.
    fn excuse_store(&mut self) {
        for id in self.plan.ids(|_| true) {
            self.history.children.forget(id);
            self.history.states.forget(id);
        }
    }

    fn leads(&self, node: usize) -> bool {
        self.nodes[node].tables.leader == Some(crate::node(node))
    }

    /// The running node that leads in the latest term, or any if there is none.
    fn leader(&self) -> usize {
        let rank = |node: &usize| (self.leads(*node), self.nodes[*node].tables.term);
        let leader = self.running_nodes().into_iter().max_by_key(rank);
        leader.expect("a node runs")
    }

    /// Whether as many nodes vote as can, and each of a pair could take over.
    fn has_all_voters(&self) -> Result<(), String> {
        let count = self.deployment.len().min(3);
        self.deployment.iter().try_for_each(|node| {
            self.ready(*node)?;
            let voters = &self.nodes[*node].tables.voters;
            let witness = self.cluster.core(*node).and_then(|core| core.witness());
            let is_protected = count != 2 || witness.is_none_or(|witness| witness.can_take_over);
            match voters.len() == count && is_protected {
                true => Ok(()),
                false => Err(format!(
                    "n{node} sees the voters {voters:?}, or cannot take over"
                )),
            }
        })
    }

    /// Whether a sole voter leads, and runs all the work that one node can.
    fn has_taken_over(&self) -> Result<(), String> {
        let leader = self.leader();
        if self.nodes[leader].tables.voters != [leader] {
            return Err("no node has taken over".to_owned());
        }
        let other = self.deployment.iter().find(|node| **node != leader);
        self.failed_over(*other.expect("there are two nodes"))
    }
}
