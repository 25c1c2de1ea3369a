//! Ordinary accidents that happen to three voters with volumes. Their work runs under a lock.

use tiebeam_core::raft::group::{Command, Phase};
use tiebeam_core::{Duration, Kind};

use super::check::{Rule, Violation};
use super::node::Machine;
use super::world::{Id, Outcome, World};

pub(super) const ACCIDENTS: &[Accident] = &[
    Accident::StrayPod,
    Accident::CrashLoop,
    Accident::MissingLink,
    Accident::StopInAnyOrder,
    Accident::Stragglers,
    Accident::StaleVolume,
    Accident::MeetingInShutdown,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accident {
    StrayPod,
    CrashLoop,
    MissingLink,
    StopInAnyOrder,
    Stragglers,
    StaleVolume,
    MeetingInShutdown,
}

impl Accident {
    /// Whether a second Raft group meets the voters, which then store only children.
    pub(super) const fn has_two_groups(self) -> bool {
        matches!(
            self,
            Self::StrayPod | Self::Stragglers | Self::StaleVolume | Self::MeetingInShutdown
        )
    }
}

impl World {
    pub(super) fn run_accident(&mut self, accident: Accident) -> Outcome {
        let voters = self.start_new(3);
        for &id in &voters {
            self.nodes[id].stores_children = accident.has_two_groups();
        }
        self.await_running_voters()?;
        match accident {
            Accident::StrayPod => self.stray_pod(&voters),
            Accident::CrashLoop => self.crash_loop(voters),
            Accident::MissingLink => self.missing_link(voters),
            Accident::StopInAnyOrder => self.stop_in_any_order(),
            Accident::Stragglers => self.stragglers(&voters),
            Accident::StaleVolume => self.stale_volume(&voters),
            Accident::MeetingInShutdown => self.meeting_in_shutdown(&voters),
        }
    }

    fn start_rust_pod(&mut self) -> Id {
        let machine = self.new_pod(Kind::Rust);
        self.start(machine)
    }

    /// Splits the network, and starts a pod that bootstraps a younger group on the other side.
    fn start_second_group(&mut self, writes_keys: bool) -> Result<Id, Violation> {
        self.pass(Duration::from_secs(90))?;
        self.network.is_split = true;
        let stray = self.start_new(1)[0];
        (self.nodes[stray].side, self.nodes[stray].writes_keys) = (1, writes_keys);
        self.expect(Rule::Availability, 40, "each side works", |world| {
            world.singletons() == 2
        })?;
        self.pass(Duration::from_secs(3))?;
        Ok(stray)
    }

    /// Ends the split, and expects the group of `working` to stay ready. `straggler` joins it, unless
    /// it `keeps_children`: it then stays in its own group, and names the remedy.
    fn await_straggler(&mut self, straggler: Id, working: Id, keeps_children: bool) -> Outcome {
        self.network.is_split = false;
        let is_unready = |world: &Self| !world.nodes[working].is_ready();
        let was_unready = self.until(Duration::from_secs(60), is_unready)?;
        self.require(Rule::Checks, !was_unready, "the working group is unready")?;
        let node = &self.nodes[straggler];
        if keeps_children {
            let status = (node.core.as_ref()).and_then(|core| core.view().unavailable_reason());
            let is_kept = node.group != self.nodes[working].group
                && status.is_some_and(|status| status.contains("export"));
            return self.require(Rule::Durability, is_kept, "a straggler drops its children");
        }
        let has_joined = node.group == self.nodes[working].group && node.is_ready();
        self.require(Rule::Availability, has_joined, "a straggler stays behind")
    }

    /// A voter and a pod without a disk lose their quorum, and meet a working group. Only the voter
    /// keeps the children, which run again when a second voter returns.
    fn stragglers(&mut self, voters: &[Id]) -> Outcome {
        let (group, diskless) = (self.nodes[voters[0]].group, self.start_rust_pod());
        self.nodes[diskless].writes_keys = false;
        let working = self.start_second_group(false)?;
        voters[1..].iter().for_each(|&id| self.crash(id));
        self.pass(Duration::from_secs(15))?;
        self.await_straggler(diskless, working, false)?;
        let returned = self.restart(voters[1]);
        self.nodes[returned].stores_children = true;
        self.expect(Rule::Durability, 60, "the children prevail", |world| {
            (world.running().iter()).all(|&id| world.nodes[id].group == group)
        })
    }

    /// A voter without a quorum meets a group that would outrank its own even with a leader.
    fn stale_volume(&mut self, voters: &[Id]) -> Outcome {
        let working = self.start_second_group(true)?;
        voters[1..].iter().for_each(|&id| self.crash(id));
        self.pass(Duration::from_secs(200))?;
        self.forget_children(voters[0]);
        self.await_straggler(voters[0], working, true)
    }

    /// The voters meet a younger group with keys while their pods are being deleted.
    fn meeting_in_shutdown(&mut self, voters: &[Id]) -> Outcome {
        self.start_second_group(true)?;
        for &id in voters {
            self.set_phase(id, Phase::Stopping)?;
        }
        self.network.is_split = false;
        self.pass(Duration::from_secs(25))?;
        self.stop(voters)?;
        self.forget_children(voters[0]);
        self.await_ready()
    }

    /// Allows the children of this node's group to end with that group.
    fn forget_children(&mut self, id: Id) {
        let group = self.nodes[id].group.unwrap_or_default();
        self.history.keys.remove(&group);
    }

    /// A pod bootstraps alone, and may write keys. It then meets the voters, which store only
    /// children, and may have no quorum at that time.
    fn stray_pod(&mut self, voters: &[Id]) -> Outcome {
        let (group, writes_keys) = (self.nodes[voters[0]].group, self.chance());
        self.start_second_group(writes_keys)?;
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
        let survivor = self.chance().then(|| self.start_rust_pod());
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
        match survivor {
            Some(id) => self.request_change(id, Command::ForceNewGroup)?,
            None => self.history.keys.clear(),
        }
        self.await_ready()?;
        let errors = self.counters.get("bootstrapped_without");
        self.require(
            Rule::Checks,
            errors == u64::from(survivor.is_none()),
            "an error is logged unless the data has survived",
        )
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
            self.start_rust_pod();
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
