//! A sweep over the starts of empty nodes, while other listed nodes have the data. Their disks were
//! replaced after a power cut, they have another cluster ID, or they have no disks and are behind a
//! firewall. They must not bootstrap a Raft group, however long that lasts.

use tiebeam_core::{Duration, Random};

use super::check::Rule;
use super::node::Machine;
use super::plan::{Plan, Scenario};
use super::starts::{Discovery, Late, MAX_POLL_INTERVAL, NEVER, SETTINGS, Setting};
use super::world::{Id, Outcome, World};

const DELAYS: usize = 16;
const DELAY_STEP: u64 = 10;
/// The number of nodes with data at first, and the number that start with empty disks.
const SIZES: [[usize; 2]; 7] = [[2, 1], [3, 1], [3, 2], [4, 3], [5, 1], [5, 2], [6, 3]];
const FAULTS: [Fault; 6] = [
    Fault::ReplacedDisks(Late::Vm),
    Fault::ReplacedDisks(Late::Application),
    Fault::ReplacedDisks(Late::Network),
    Fault::ReplacedDisks(Late::Host),
    Fault::ChangedId,
    Fault::Firewall,
];
/// The discoveries that list a node while it is down.
const DISCOVERIES: [Discovery; 2] = [Discovery::Join, Discovery::Kubernetes];

/// The number of restarts.
pub(super) const RESTARTS: u64 =
    (2 * DELAYS * SIZES.len() * FAULTS.len() * SETTINGS.len() * DISCOVERIES.len()) as u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// All nodes crash, and those with new disks return first. This is late on the others.
    ReplacedDisks(Late),
    /// New nodes have another cluster ID, until it is corrected.
    ChangedId,
    /// Nodes without disks restart, and cannot reach the others for a while.
    Firewall,
}

/// One point of the sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Restart {
    delay: u64,
    fault: Fault,
    size: usize,
    empty_nodes: usize,
    setting: Setting,
    discovery: Discovery,
    /// Whether a voter without a disk starts after the empty nodes.
    has_worker: bool,
}

impl Restart {
    pub(super) fn new(mut number: u64) -> Self {
        let mut digit = |base: usize| {
            let digit = number % base as u64;
            number /= base as u64;
            digit as usize
        };
        let delay = digit(DELAYS) as u64 * DELAY_STEP;
        let fault = FAULTS[digit(FAULTS.len())];
        let [size, empty_nodes] = SIZES[digit(SIZES.len())];
        let setting = match SETTINGS[digit(SETTINGS.len())] {
            Setting::Expect(count) => Setting::Expect(count.min(size)),
            // The data ends with the named voters.
            Setting::Named if fault == Fault::Firewall => Setting::Range,
            setting => setting,
        };
        Self {
            delay,
            fault,
            size,
            empty_nodes,
            setting,
            discovery: DISCOVERIES[digit(DISCOVERIES.len())],
            has_worker: digit(2) == 1,
        }
    }

    pub(super) fn plan(self, random: &mut Random) -> Plan {
        let plan = Plan::starting(Scenario::Restart(self), self.setting, self.size, random);
        Plan {
            has_volumes: self.fault != Fault::Firewall,
            ..plan.discovering(self.discovery, self.size)
        }
    }
}

impl World {
    pub(super) fn run_restart(&mut self, restart: Restart) -> Outcome {
        let old: Vec<Id> = (1..=restart.size)
            .map(|address| self.start_empty(address, "default"))
            .collect();
        self.await_voters(restart.size.min(*self.plan.voters.end()))?;
        self.pass(Duration::from_secs(2))?;
        for node in &mut self.nodes {
            node.writes_keys = false;
        }
        match restart.fault {
            Fault::ReplacedDisks(late) => self.replace_disks(restart, old, late),
            Fault::ChangedId => self.change_cluster_id(restart),
            Fault::Firewall => self.restart_behind_firewall(restart, old),
        }
    }

    fn replace_disks(&mut self, restart: Restart, old: Vec<Id>, late: Late) -> Outcome {
        let old = self.shuffled(old);
        let (replaced, intact) = old.split_at(restart.empty_nodes);
        let voters = &self.nodes[old[0]].voters;
        let votes = |id: &&Id| voters.contains(&self.nodes[**id].name);
        let has_quorum = 2 * intact.iter().filter(votes).count() > voters.len();
        for &id in &old {
            self.exit_container(id, restart.discovery);
        }
        let mut returning = intact.to_vec();
        for id in returning.iter_mut().filter(|_| late != Late::Vm) {
            let boot = match late {
                Late::Network => Duration::ZERO,
                _ => NEVER,
            };
            *id = self.start_slowly(self.nodes[*id].machine, [boot, Duration::ZERO]);
            if late != Late::Application {
                self.network.isolated.insert(*id);
            }
        }
        for &id in replaced {
            self.start_empty(self.nodes[id].machine.address, "default");
        }
        self.await_delay(restart, "default")?;

        self.network.isolated.clear();
        for id in returning {
            match late {
                Late::Vm => drop(self.start(self.nodes[id].machine)),
                Late::Network => {}
                _ => self.start_application(id),
            }
        }
        if has_quorum {
            return self.await_ready();
        }
        self.await_former_group()
    }

    fn restart_behind_firewall(&mut self, restart: Restart, old: Vec<Id>) -> Outcome {
        let old = self.shuffled(old);
        let (restarted, intact) = old.split_at(restart.empty_nodes);
        self.network.isolated.extend(intact);
        for &id in restarted {
            self.exit_container(id, restart.discovery);
            self.start_empty(self.nodes[id].machine.address, "default");
        }
        self.await_delay(restart, "default")?;
        self.network.isolated.clear();
        self.await_former_group()
    }

    fn await_former_group(&mut self) -> Outcome {
        // Only a forced recovery may make the keys available again.
        self.history.keys.clear();
        self.expect(Rule::Availability, 100, "all find the group", |world| {
            (world.running().iter()).all(|&id| world.nodes[id].group.is_some())
        })
    }

    fn change_cluster_id(&mut self, restart: Restart) -> Outcome {
        for number in 1..=restart.empty_nodes {
            self.start_empty(restart.size + number, "changed");
        }
        self.await_delay(restart, "changed")?;
        let new = self.running().split_off(restart.size);
        let serves = new.iter().any(|&id| self.nodes[id].is_serving());
        self.require(Rule::Checks, !serves, "the rollout may stop the old nodes")?;
        for id in new {
            self.kill(id);
            self.start(Machine {
                cluster_id: "default",
                ..self.nodes[id].machine
            });
        }
        self.await_ready()
    }

    /// Lets the nodes with empty disks wait. The worker starts once it can find them.
    fn await_delay(&mut self, restart: Restart, cluster_id: &'static str) -> Outcome {
        // A node list has only the first nodes, so the worker would not meet the new ones.
        let is_unlisted = restart.fault == Fault::ChangedId && restart.discovery == Discovery::Join;
        if restart.has_worker && !is_unlisted {
            self.pass(self.plan.dns_lag.plus(MAX_POLL_INTERVAL))?;
            let machine = Machine {
                address: 100,
                volume: None,
                cluster_id,
                ..self.new_machine()
            };
            let worker = self.start(machine);
            if self.plan.has_volumes && restart.setting != Setting::Named {
                self.expect_refusal(worker)?;
            }
        }
        self.pass(Duration::from_secs(restart.delay))
    }

    fn start_empty(&mut self, address: usize, cluster_id: &'static str) -> Id {
        let machine = Machine {
            address,
            cluster_id,
            ..self.new_machine()
        };
        self.start(machine)
    }
}
