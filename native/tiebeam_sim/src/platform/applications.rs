//! Two applications share a cluster: one on the BEAM with volumes, and one in Rust without disks or
//! votes. Each has its own rollouts, and DNS lists both. Nothing that happens to one needs an
//! operator. The first may get its volumes only in a rollout.

use tiebeam_core::{Duration, Kind};

use super::check::Rule;
use super::node::Machine;
use super::world::{Id, Outcome, World};

const APPLICATIONS: [Kind; 2] = [Kind::Beam, Kind::Rust];

impl World {
    /// The applications deploy, roll back, crash and scale, down to zero.
    pub(super) fn two_applications(&mut self) -> Outcome {
        let starts_in_memory = self.chance();
        self.plan.has_volumes = !starts_in_memory;
        for kind in APPLICATIONS {
            let count = self.pick(1..=3);
            self.start_pods(kind, count);
        }
        if starts_in_memory {
            self.counters.count("changes to disks");
            self.await_ready()?;
            self.plan.has_volumes = true;
            self.roll_out(&[Kind::Beam])?;
        }
        for _ in 0..4 {
            self.await_durable_voters()?;
            let kind = APPLICATIONS[self.pick(0..=1)];
            match self.pick(0..=5) {
                0 => self.roll_out(&[kind])?,
                1 => self.roll_out(&APPLICATIONS)?,
                2 => self.roll_back(kind)?,
                3 => self.crash_application(kind)?,
                4 => self.scale_through_zero(Kind::Rust)?,
                _ => self.resize(kind)?,
            }
        }
        self.await_durable_voters()
    }

    fn pods_of(&self, kind: Kind) -> Vec<Id> {
        let mut pods = self.running();
        pods.retain(|&id| self.nodes[id].machine.kind == kind);
        pods
    }

    pub(super) fn new_pod(&mut self, kind: Kind) -> Machine {
        let machine = self.new_machine();
        Machine {
            kind,
            volume: machine.volume.filter(|_| kind == Kind::Beam),
            declines_vote: kind == Kind::Rust,
            ..machine
        }
    }

    fn start_pods(&mut self, kind: Kind, count: usize) {
        for _ in 0..count {
            let machine = self.new_pod(kind);
            self.start(machine);
        }
    }

    /// Runs a rollout of each application. It stops an old pod as soon as a new one serves.
    fn roll_out(&mut self, kinds: &[Kind]) -> Outcome {
        self.counters.count("rollouts");
        let mut old: Vec<Vec<Id>> = kinds.iter().map(|&kind| self.pods_of(kind)).collect();
        loop {
            let replaced: Vec<Id> = old.iter_mut().filter_map(Vec::pop).collect();
            if replaced.is_empty() {
                return Ok(());
            }
            for &id in &replaced {
                self.start_pods(self.nodes[id].machine.kind, 1);
            }
            self.expect(Rule::Availability, 100, "the new pods serve", |world| {
                (world.running().iter()).all(|&id| world.nodes[id].is_serving())
            })?;
            self.stop(&replaced)?;
            self.await_singleton(15)?;
        }
    }

    /// A new release has the wrong cookie, or never completes its start. Its pod is deleted.
    fn roll_back(&mut self, kind: Kind) -> Outcome {
        self.counters.count("rollbacks");
        let (machine, has_wrong_cookie) = (self.new_pod(kind), self.chance());
        let start = Duration::from_secs(if has_wrong_cookie { 0 } else { 600 });
        let bad = self.start_slowly(machine, [Duration::ZERO, start]);
        if has_wrong_cookie {
            self.network.isolated.insert(bad);
        }
        let lifetime = self.up_to(Duration::from_secs(80));
        let serves = self.until(lifetime, |world| world.nodes[bad].is_serving())?;
        self.require(Rule::Checks, !serves, "a bad release serves")?;
        self.kill(bad);
        self.await_singleton(15)
    }

    /// All containers of an application crash. The pods with volumes do not need the others back.
    fn crash_application(&mut self, kind: Kind) -> Outcome {
        self.counters.count("crashed applications");
        let pods = self.pods_of(kind);
        if kind == Kind::Beam {
            return self.restart_containers(&pods);
        }
        pods.iter().for_each(|&id| self.crash(id));
        self.pass(Duration::from_secs(5))?;
        self.await_singleton(15)?;
        for id in pods {
            self.restart(id);
        }
        Ok(())
    }

    /// All pods of an application stop, together or in turn. They return, or new ones start.
    fn scale_through_zero(&mut self, kind: Kind) -> Outcome {
        self.counters.count("scales to zero");
        let pods = self.pods_of(kind);
        let batch = if self.chance() { 1 } else { pods.len() };
        let warnings = self.counters.get("quorum_lost");
        for pods in pods.chunks(batch) {
            self.stop(pods)?;
        }
        let is_quiet = self.counters.get("quorum_lost") == warnings;
        self.require(Rule::Checks, is_quiet, "a lost quorum was logged")?;
        self.await_singleton(15)?;
        let downtime = self.up_to(Duration::from_secs(30));
        self.pass(downtime)?;
        if self.chance() {
            return self.resize(kind);
        }
        for id in pods {
            self.restart(id);
        }
        Ok(())
    }

    fn resize(&mut self, kind: Kind) -> Outcome {
        let (pods, size) = (self.shuffled(self.pods_of(kind)), self.pick(1..=4));
        self.start_pods(kind, size.saturating_sub(pods.len()));
        self.stop(pods.get(size..).unwrap_or_default())
    }

    /// Waits until as many pods with volumes vote as may, and they are a quorum by themselves.
    fn await_durable_voters(&mut self) -> Outcome {
        self.await_ready()?;
        let pods = self.pods_of(Kind::Beam);
        let expected = pods.len().min(*self.plan.voters.end());
        self.expect(Rule::Voters, 80, "the pods with volumes vote", |world| {
            let mut cores = world.nodes.iter().filter_map(|node| node.core.as_ref());
            cores.all(|core| {
                core.view().quorum().is_some_and(|quorum| {
                    let votes = |id: &&Id| quorum.voters.contains(&world.nodes[**id].name);
                    pods.iter().filter(votes).count() == expected && expected >= quorum.needed
                })
            })
        })?;
        self.pass(Duration::from_secs(2))
    }
}
