//! The scenarios of a Kubernetes Deployment. A volume there is an `emptyDir`: it outlasts a restart
//! of the container, and vanishes with its pod.

use tiebeam_core::Duration;
use tiebeam_core::health::HealthError;
use tiebeam_core::raft::group::Command;

use super::check::Rule;
use super::world::{Id, Outcome, World};

impl World {
    /// Pods are deployed, scaled, evicted and lost, and their containers restart.
    pub(super) fn pods(&mut self) -> Outcome {
        self.start_new(3);
        for _ in 0..4 {
            self.await_running_voters()?;
            let pods = self.shuffled(self.running());
            match self.pick(0..=5) {
                0 => self.overlapping_deploy()?,
                1 => {
                    let size = self.pick(1..=2);
                    self.scale(size)?;
                    self.scale(3)?;
                }
                2 => {
                    self.counters.count("lost pods");
                    match self.chance() {
                        true => self.stop(&pods[..1])?,
                        false => self.crash(pods[0]),
                    }
                    self.start_new(1);
                }
                _ => {
                    let count = self.pick(1..=3);
                    self.restart_containers(&pods[..count])?;
                }
            }
        }
        self.await_running_voters()
    }

    /// Two of three containers restart without their data, and an operator forces a new group.
    pub(super) fn pods_without_volumes(&mut self) -> Outcome {
        self.plan.renames = false;
        self.start_new(3);
        self.await_running_voters()?;
        let pods = self.shuffled(self.running());
        self.restart_containers(&pods[1..])?;
        self.await_serving()?;
        self.expect_new_pod_to_wait()?;
        let mut cores = self.nodes.iter().filter_map(|node| node.core.as_ref());
        let all_alert = cores
            .all(|core| core.view().observation().check_health() == Err(HealthError::NoQuorum));
        self.require(
            Rule::Checks,
            all_alert,
            "a pod does not report the lost quorum",
        )?;
        self.counters.count("forced groups");
        // The survivor may lack the last writes.
        self.history.keys.clear();
        self.request_change(pods[0], Command::ForceNewGroup)?;
        self.await_ready()
    }

    /// How long a node may take to accept traffic, in seconds. Discovery may be late by the lag of
    /// DNS, and by one poll.
    fn serving_timeout(&self) -> u64 {
        20 + self.plan.dns_lag.as_micros() / 1_000_000
    }

    pub(super) fn await_serving(&mut self) -> Outcome {
        self.expect(
            Rule::Checks,
            self.serving_timeout(),
            "all pods serve",
            |world| (world.running().iter()).all(|&id| world.nodes[id].is_serving()),
        )
    }

    pub(super) fn expect_new_pod_to_wait(&mut self) -> Outcome {
        let new = self.start_new(1)[0];
        self.pass(Duration::from_secs(self.serving_timeout() + 10))?;
        self.require(
            Rule::Checks,
            !self.nodes[new].is_serving(),
            "a new pod serves",
        )
    }

    /// Kills these containers together, and starts them again in their pods.
    pub(super) fn restart_containers(&mut self, ids: &[Id]) -> Outcome {
        self.counters.count("container restarts");
        ids.iter().for_each(|&id| self.kill(id));
        for &id in ids {
            let backoff = self.up_to(Duration::from_secs(10));
            self.pass(backoff)?;
            self.start(self.nodes[id].machine);
        }
        Ok(())
    }

    /// Waits until the three running pods are the voters, and know it.
    pub(super) fn await_running_voters(&mut self) -> Outcome {
        self.await_ready()?;
        self.expect(Rule::Voters, 70, "all pods vote", |world| {
            let mut cores = world.nodes.iter().filter_map(|node| node.core.as_ref());
            cores.all(|core| {
                let quorum = core.view().quorum();
                quorum.is_some_and(|quorum| (quorum.alive, quorum.voters.len()) == (3, 3))
            })
        })?;
        self.pass(Duration::from_secs(2))
    }
}
