//! The sequences of operations and faults, and what must hold after each.

use tiebeam_core::Duration;
use tiebeam_core::raft::group::Timing;

use super::check::{Rule, Violation};
use super::network::Outage;
use super::node::Machine;
use super::plan::Scenario;
use super::world::{Id, Outcome, World};

/// The longest round trip at which the default profile promises a stable leader.
const SUPPORTED_ROUND_TRIP: Duration = Duration::from_millis(250);

impl World {
    /// Runs the scenario.
    ///
    /// # Errors
    ///
    /// The first rule that is broken.
    pub fn run(&mut self) -> Result<(), Violation> {
        match self.plan.scenario {
            Scenario::Deploys => self.deploys(),
            Scenario::ZoneFailure => self.zone_failure(),
            Scenario::TwoGroups => self.two_groups(),
            Scenario::LastCopy => self.last_copy(),
            Scenario::SlowDiscovery => self.slow_discovery(),
            Scenario::Failover => self.failover(),
            Scenario::BadDns => self.bad_dns(),
            Scenario::BadRelease => self.bad_release(),
            Scenario::Neighbour => self.neighbour(),
            Scenario::LateVolume => self.late_volume(),
            Scenario::FullStop => self.full_stop(),
            Scenario::DeadVoter => self.dead_voter(),
            Scenario::Pods if self.plan.has_volumes => self.pods(),
            Scenario::Pods => self.pods_without_volumes(),
            Scenario::TwoApplications => self.two_applications(),
            Scenario::Accident(accident) => self.run_accident(accident),
            Scenario::Machine(scenario) => self.run_machine(scenario),
            Scenario::Workload(controller) => self.run_workload(controller),
            Scenario::Start(start) => self.run_start(start),
            Scenario::Restart(restart) => self.run_restart(restart),
            Scenario::Workers(start) => self.run_worker_start(start),
            Scenario::Rivals => self.rival_initiators(),
            Scenario::Stop(stop) => self.run_stop(stop),
            Scenario::Witness(scenario) => self.run_witnessed(scenario),
        }?;
        self.check_keys()
    }

    fn deploys(&mut self) -> Outcome {
        let size = self.pick(*self.plan.voters.start()..=3);
        self.start_new(size);
        self.await_ready()?;
        for _ in 0..4 {
            match (self.pick(0..=7), self.plan.has_volumes) {
                (0, _) => self.rolling_deploy()?,
                (1, _) => self.overlapping_deploy()?,
                (2, _) => self.crash_one()?,
                (3, true) => self.restart_all()?,
                (4, true) => self.copy_volume()?,
                _ => {
                    let size = [2, 3, 5, 9][self.pick(0..=3)];
                    self.scale(size)?;
                    let size = self.pick(1..=3);
                    self.scale(size)?;
                }
            }
        }
        Ok(())
    }

    fn zone_failure(&mut self) -> Outcome {
        for number in 0..self.pick(4..=8) {
            // The first nodes crowd into one zone.
            let zone = [0, 0, 1, 2]
                .get(number)
                .copied()
                .unwrap_or_else(|| self.pick(0..=2));
            let declines_vote = number >= 4 && self.chance();
            let machine = Machine {
                zone: Some(zone),
                declines_vote,
                ..self.new_machine()
            };
            self.start(machine);
        }
        self.await_ready()?;
        self.pass(Duration::from_secs(5))?;
        self.check_voters()?;
        let zone = Some(self.pick(0..=2));
        let mut lost = self.running();
        lost.retain(|&id| self.nodes[id].machine.zone == zone);
        lost.iter().for_each(|&id| self.crash(id));
        self.await_singleton(15)?;
        for id in lost {
            self.restart(id);
        }
        self.await_ready()?;
        self.check_voters()
    }

    /// Two sides of a split DNS each bootstrap a group, with or without keys, and then meet.
    fn two_groups(&mut self) -> Outcome {
        self.network.is_split = true;
        let mut with_keys = 0;
        for side in 0..2 {
            let (size, writes_keys) = (self.pick(1..=3), self.chance());
            with_keys += usize::from(writes_keys);
            for id in self.start_new(size) {
                (self.nodes[id].side, self.nodes[id].writes_keys) = (side, writes_keys);
            }
            self.expect(Rule::Availability, 40, "each side works", |world| {
                world.singletons() == side + 1 && world.nodes.iter().all(|node| node.is_ready())
            })?;
            let age = Duration::from_secs(3).plus(self.up_to(Duration::from_secs(5)));
            self.pass(age)?;
        }
        if self.chance() {
            // They connect before DNS lists both, and so cannot merge yet.
            let name = self.nodes[0].name.clone();
            self.dial(self.nodes.len() - 1, &name);
            self.pass(Duration::from_secs(5))?;
            self.expect_split_alerts()?;
        }
        self.network.is_split = false;
        self.pass(Duration::from_secs(25))?;
        let leaders = self
            .nodes
            .iter()
            .filter(|node| node.leads(self.now))
            .count();
        self.require(
            Rule::OneGroup,
            (leaders, self.singletons()) == (1, 1),
            "not exactly one group works",
        )?;
        let holds_highest = self.nodes.iter().any(|node| {
            node.runs_singleton(self.now) && node.singleton == Some(self.history.highest_token)
        });
        let leads_highest = self.history.term == self.history.highest_term;
        self.require(
            Rule::Fencing,
            holds_highest && leads_highest,
            "the other group had higher tokens",
        )?;
        if with_keys < 2 {
            self.await_ready()?;
            return self.expect_split_alerts();
        }
        let is_ready = self
            .nodes
            .iter()
            .any(|node| node.leads(self.now) && node.is_ready());
        self.require(
            Rule::Availability,
            is_ready,
            "the group that prevails is not ready",
        )
    }

    /// A group without disks loses its quorum, meets new nodes, and then loses its last member.
    fn last_copy(&mut self) -> Outcome {
        let old = self.start_new(2);
        self.await_voters(2)?;
        self.pass(Duration::from_secs(2))?;
        self.crash(old[0]);
        self.pass(Duration::from_secs(2))?;
        // At the address of the lost voter, a new node would replace it.
        self.plan.renames = true;
        let count = self.pick(1..=3);
        let new = self.start_new(count);
        self.until(Duration::from_secs(20), |world| {
            new.iter().all(|&id| world.nodes[id].group.is_some())
        })?;
        match self.chance() {
            true => self.stop(&[old[1]])?,
            false => self.crash(old[1]),
        }
        self.history.keys.clear();
        self.expect(
            Rule::Availability,
            120,
            "the new nodes start over",
            |world| new.iter().all(|&id| world.nodes[id].is_serving()),
        )?;
        self.await_ready()
    }

    /// A new node starts while DNS lists nobody, or while the listed nodes hang.
    fn slow_discovery(&mut self) -> Outcome {
        let count = self.pick(1..=3);
        let old = self.start_new(count);
        self.await_ready()?;
        let span = Duration::from_secs(45);
        match self.chance() {
            true => self.fail_dns(Outage::Empty, span),
            false => old.iter().for_each(|&id| self.pause(id, span)),
        }
        self.start_new(1);
        self.pass(span)?;
        self.await_ready()
    }

    /// Leaders stall, hang and are cut off. Some nodes may have a shorter election timeout.
    fn failover(&mut self) -> Outcome {
        let is_mixed = self.plan.round_trip <= Duration::from_millis(10) && self.chance();
        for _ in 0..3 {
            let timing = if is_mixed && self.chance() {
                Timing::FAST
            } else {
                Timing::LAN
            };
            let machine = Machine {
                timing,
                ..self.new_machine()
            };
            self.start(machine);
        }
        self.await_ready()?;
        let is_supported = !is_mixed && self.plan.round_trip <= SUPPORTED_ROUND_TRIP;
        for _ in 0..3 {
            self.pass(Duration::from_secs(3))?;
            if is_supported {
                self.overload()?;
            }
            self.await_singleton(15)?;
            let leads = |&id: &Id| self.nodes[id].leads(self.now);
            let Some(leader) = self.running().into_iter().find(leads) else {
                continue;
            };
            match self.chance() {
                true => self.disconnect(leader),
                false => drop(self.network.isolated.insert(leader)),
            }
            let replaced =
                |world: &Self| (0..3).any(|id| id != leader && world.nodes[id].leads(world.now));
            self.expect(
                Rule::Leadership,
                if is_supported { 2 } else { 10 },
                "the leader is replaced",
                replaced,
            )?;
            self.network.isolated.clear();
            self.pass(Duration::from_secs(8))?;
        }
        Ok(())
    }

    /// Stalls the nodes in turn, as a busy host does. The leader must keep its lease.
    fn overload(&mut self) -> Outcome {
        for id in [0, 1, 2, 0, 1, 2] {
            let stall = self.up_to(Duration::from_millis(150));
            self.pause(id, stall);
            let lapsed = self.until(Duration::from_millis(600), |world| !world.has_leader())?;
            self.require(Rule::Leadership, !lapsed, "the leader lost its lease")?;
        }
        Ok(())
    }
}
