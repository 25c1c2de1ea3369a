//! Ordinary accidents that happen to three voters with volumes. Their work runs under a lock.

use tiebeam_core::leadership::group::Command;
use tiebeam_core::{Duration, Kind};

use super::check::Rule;
use super::node::Machine;
use super::world::{Id, Outcome, World};

pub(super) const ACCIDENTS: &[Accident] = &[
    Accident::StrayPod,
    Accident::CrashLoop,
    Accident::MissingLink,
    Accident::StopInAnyOrder,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accident {
    StrayPod,
    CrashLoop,
    MissingLink,
    StopInAnyOrder,
}

impl World {
    pub(super) fn run_accident(&mut self, accident: Accident) -> Outcome {
        let voters = self.start_new(3);
        for &id in &voters {
            self.nodes[id].stores_children = accident == Accident::StrayPod;
        }
        self.await_running_voters()?;
        match accident {
            Accident::StrayPod => self.stray_pod(&voters),
            Accident::CrashLoop => self.crash_loop(voters),
            Accident::MissingLink => self.missing_link(voters),
            Accident::StopInAnyOrder => self.stop_in_any_order(),
        }
    }

    fn start_rust_pod(&mut self, declines_vote: bool) -> Id {
        let machine = self.new_pod(Kind::Rust);
        self.start(Machine {
            declines_vote,
            ..machine
        })
    }

    /// A pod bootstraps alone, and may write keys. It then meets the voters, which store only
    /// children, and may have no quorum at that time.
    fn stray_pod(&mut self, voters: &[Id]) -> Outcome {
        self.pass(Duration::from_secs(90))?;
        let group = self.nodes[voters[0]].group;
        self.network.is_split = true;
        let stray = self.start_rust_pod(false);
        (self.nodes[stray].side, self.nodes[stray].writes_keys) = (1, self.chance());
        self.expect(Rule::Availability, 40, "each side works", |world| {
            world.singletons() == 2
        })?;
        self.pass(Duration::from_secs(3))?;
        self.network.is_split = false;
        if self.chance() {
            for &id in &voters[1..] {
                self.pause(id, Duration::from_secs(25));
            }
        }
        self.pass(Duration::from_secs(50))?;
        let prevails = |&id: &Id| self.nodes[id].group == group && self.nodes[id].is_ready();
        self.require(
            Rule::Durability,
            voters.iter().all(prevails),
            "the group with the children has yielded",
        )?;
        let holders = self.nodes.iter().filter_map(|node| node.singleton);
        self.require(
            Rule::Fencing,
            holders.eq([self.history.highest_token]),
            "a lock keeps a stale token",
        )
    }

    /// The voters keep dying in their boot, and a rollback replaces their pods and volumes one at a
    /// time. A Rust pod may hold the last copy.
    fn crash_loop(&mut self, mut crashing: Vec<Id>) -> Outcome {
        let survivor = self.chance().then(|| self.start_rust_pod(false));
        self.await_ready()?;
        self.nodes
            .iter_mut()
            .for_each(|node| node.writes_keys = false);
        self.pass(Duration::from_secs(3))?;
        crashing.iter().for_each(|&id| self.kill_container(id));
        // The crashing pods keep their addresses.
        for address in 100..103 {
            let machine = self.new_machine();
            let new = self.start(Machine { address, ..machine });
            for _ in 0..2 {
                self.pass(Duration::from_secs(22))?;
                self.crash_in_boot(&mut crashing)?;
            }
            self.expect(Rule::Availability, 15, "the sound pod serves", |world| {
                world.nodes[new].is_serving()
            })?;
            self.unplug(crashing.remove(0), true);
        }
        let errors = self.counters.get("bootstrapped_without");
        self.require(
            Rule::Checks,
            errors == u64::from(survivor.is_none()),
            "an error is logged unless the data has survived",
        )?;
        match survivor {
            Some(id) => self.request_change(id, Command::ForceNewGroup)?,
            None => self.history.keys.clear(),
        }
        self.await_ready()
    }

    /// Restarts these containers, whose VMs accept connections and then die before Tiebeam starts.
    fn crash_in_boot(&mut self, containers: &mut [Id]) -> Outcome {
        for id in containers.iter_mut() {
            self.unplug(*id, true);
            *id = self.start_slowly(self.nodes[*id].machine, [Duration::from_secs(60); 2]);
            self.keep_listed(*id);
        }
        self.pass(Duration::from_secs(6))?;
        containers.iter().for_each(|&id| self.kill_container(id));
        Ok(())
    }

    fn kill_container(&mut self, id: Id) {
        self.kill(id);
        self.keep_listed(id);
    }

    /// A restarted voter reaches its leader, but not the third voter.
    fn missing_link(&mut self, mut voters: Vec<Id>) -> Outcome {
        voters.sort_by_key(|&id| self.nodes[id].leads(self.now));
        let (old, third, leader) = (voters[0], voters[1], voters[2]);
        self.stop(&[old])?;
        let new = self.restart(old);
        self.network.broken_link = Some([new, third]);
        let serves = |world: &Self| world.nodes[new].is_serving();
        let is_early = self.until(Duration::from_secs(30), serves)?;
        self.require(Rule::Checks, !is_early, "the rollout may stop the leader")?;
        match self.pick(0..=2) {
            0 => self.expect(Rule::Availability, 35, "a broken link is tolerated", serves),
            1 => {
                self.crash(third);
                self.expect(
                    Rule::Availability,
                    15,
                    "a dead voter is not awaited",
                    serves,
                )
            }
            _ => {
                self.network.broken_link = None;
                self.expect(Rule::Availability, 15, "the voters connect", serves)?;
                self.stop(&[leader])?;
                self.await_singleton(15)
            }
        }
    }

    /// The voters and two Rust pods that do not vote stop one by one, and start in another order.
    fn stop_in_any_order(&mut self) -> Outcome {
        for _ in 0..2 {
            self.start_rust_pod(true);
        }
        self.await_ready()?;
        let pods = self.shuffled(self.running());
        for &id in &pods {
            self.stop(&[id])?;
            let delay = self.up_to(Duration::from_secs(15));
            self.pass(delay)?;
        }
        for id in self.shuffled(pods) {
            self.restart(id);
            let delay = self.up_to(Duration::from_secs(30));
            self.pass(delay)?;
        }
        self.await_ready()
    }
}
