//! The faults that befall a state machine under load, and what must hold after them.

use std::collections::BTreeSet;
use std::sync::Arc;

use tiebeam_core::raft::fsm::Expect;
use tiebeam_core::raft::group::Command;
use tiebeam_core::{Duration, Kind};

use super::host::{Host, Release, WITHDRAWAL_STEPS};
use super::state::STATE_BYTES;
use super::{CHUNKS, LIMITS};
use crate::platform::check::{Rule, Violation};
use crate::platform::node::{Call, Machine};
use crate::platform::world::{Id, Outcome, World};

pub(in crate::platform) const MACHINE_SCENARIOS: [MachineScenario; 8] = [
    MachineScenario::Crashes,
    MachineScenario::Splits,
    MachineScenario::Merge,
    MachineScenario::ForcedRecovery,
    MachineScenario::FullStore,
    MachineScenario::Deploy,
    MachineScenario::Withdrawals,
    MachineScenario::TwoReleases,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::platform) enum MachineScenario {
    Crashes,
    Splits,
    Merge,
    ForcedRecovery,
    FullStore,
    Deploy,
    Withdrawals,
    TwoReleases,
}

impl MachineScenario {
    pub(in crate::platform) const fn has_two_groups(self) -> bool {
        matches!(self, Self::Merge | Self::ForcedRecovery)
    }
}

impl World {
    pub(in crate::platform) fn run_machine(&mut self, scenario: MachineScenario) -> Outcome {
        let rust_nodes = [0, 0, 1, 2, 3][self.pick(0..=4)];
        for number in 0..3 {
            let kind = if number < rust_nodes {
                Kind::Rust
            } else {
                Kind::Beam
            };
            self.start_with_replica(kind, false)?;
        }
        self.await_voters(3)?;
        self.await_snapshots(1)?;
        match scenario {
            MachineScenario::Crashes => self.machine_crashes(),
            MachineScenario::Splits => self.machine_splits(),
            MachineScenario::Merge => self.machine_merge(),
            MachineScenario::ForcedRecovery => self.machine_forced_recovery(),
            MachineScenario::FullStore => self.machine_full_store(),
            MachineScenario::Deploy => self.machine_deploy(),
            MachineScenario::Withdrawals => self.machine_withdrawals(),
            MachineScenario::TwoReleases => self.machine_two_releases(),
        }?;
        self.await_ready()?;
        self.await_snapshots(2)?;
        self.check_replicas()
    }

    fn start_with_replica(&mut self, kind: Kind, declines_vote: bool) -> Result<Id, Violation> {
        let machine = Machine {
            kind,
            declines_vote,
            ..self.new_machine()
        };
        let id = self.start(machine);
        // Replicas that space their snapshots share the machine with some that do not.
        let release = Release {
            is_eager: self.pick(0..=2) == 0,
            ..Release::default()
        };
        self.add_replica(id, release)?;
        Ok(id)
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &Host> {
        let running = self.nodes.iter().filter(|node| node.is_running());
        running.filter_map(|node| node.host.as_ref())
    }

    fn send_from(&mut self, senders: &[Id]) {
        for id in self.running() {
            self.host(id).is_sending = senders.contains(&id);
        }
    }

    fn send_failing_from(&mut self, senders: &[Id]) {
        for id in self.running() {
            self.host(id).sends_failing = senders.contains(&id);
        }
    }

    fn pass_up_to(&mut self, seconds: u64) -> Outcome {
        let span = self.up_to(Duration::from_secs(seconds));
        self.pass(span)
    }

    /// Requires that commands are applied, and that snapshots replace them.
    fn await_snapshots(&mut self, count: usize) -> Outcome {
        for _ in 0..count {
            let hosts = self.hosts();
            let applied = hosts.map(|host| host.state.position.count).max();
            self.expect(Rule::Availability, 60, "a snapshot is written", |world| {
                let mut snapshots = world.hosts().map(|host| host.replica.status().snapshot);
                snapshots.all(|snapshot| snapshot > applied.map(u64::from))
            })?;
        }
        Ok(())
    }

    /// Ends the load. Requires that every caller gets a reply, that all replicas agree, and that
    /// their history explains the replies.
    fn check_replicas(&mut self) -> Outcome {
        self.send_from(&[]);
        self.pass(Duration::from_secs(4))?;
        let has_replied = self.hosts().all(|host| host.waiting == 0);
        self.require(Rule::Availability, has_replied, "a caller got no reply")?;
        let states: Vec<_> = self.hosts().map(|host| host.state).collect();
        let agree = states.iter().all(|state| *state == states[0]);
        self.require(Rule::Replication, agree, "the replicas disagree")?;
        let fault = self.ledger.fault(states[0].position);
        self.require(Rule::Replication, fault.is_none(), fault.unwrap_or(""))
    }

    fn restart_replica(&mut self, id: Id) -> Outcome {
        let release = self.host(id).release;
        self.start_replica(id, release)
    }

    /// The node loses the Raft entries that it has kept for members which are slightly behind.
    fn restart_node(&mut self, id: Id) -> Outcome {
        self.counters.count("crashes");
        self.crash(id);
        if let Some(volume) = self.nodes[id].machine.volume {
            let log = &mut self.volumes[volume].stored.restored;
            let covered = log.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
            log.entries.retain(|entry| entry.index > covered);
        }
        self.pass_up_to(5)?;
        let new = self.restart(id);
        let release = self.host(id).release;
        self.add_replica(new, release)
    }

    /// Nodes and replicas crash, also within a snapshot, and a callback is not deterministic.
    fn machine_crashes(&mut self) -> Outcome {
        for _ in 0..6 {
            let id = self.any_node();
            match self.pick(0..=3) {
                0 => {
                    self.restart_node(id)?;
                    self.await_ready()?;
                }
                1 => self.restart_replica(id)?,
                2 => self.host(id).fuse = Some(self.pick(1..=CHUNKS)),
                _ => {
                    let span = self.up_to(Duration::from_secs(4));
                    self.pause(id, span);
                    self.pass(span)?;
                }
            }
            self.pass_up_to(3)?;
        }
        let id = self.any_node();
        self.host(id).state.noise = 1;
        self.expect(Rule::Replication, 60, "a divergence is repaired", |world| {
            let noises: BTreeSet<u8> = world.hosts().map(|host| host.state.noise).collect();
            noises.len() == 1
        })
    }

    /// A node is cut off while the others write snapshots. If they restart, it returns to a Raft
    /// snapshot.
    fn machine_splits(&mut self) -> Outcome {
        for restarts in [false, true] {
            self.counters.count("splits");
            let id = self.any_node();
            self.disconnect(id);
            self.pass_up_to(15)?;
            for other in self.running() {
                if restarts && other != id {
                    self.restart_node(other)?;
                }
            }
            self.network.isolated.clear();
            self.await_ready()?;
            self.pass_up_to(3)?;
        }
        Ok(())
    }

    /// A node bootstraps alone, and yields. That advances the revisions beyond the Raft log.
    fn machine_merge(&mut self) -> Outcome {
        self.network.is_split = true;
        let stray = self.start_with_replica(Kind::Beam, false)?;
        self.nodes[stray].side = 1;
        self.host(stray).is_sending = false;
        self.expect(Rule::Availability, 60, "each side works", |world| {
            world.singletons() == 2
        })?;
        self.network.is_split = false;
        self.expect(Rule::OneGroup, 60, "the groups merge", |world| {
            world.nodes[stray].group == world.nodes[0].group && world.nodes[stray].is_ready()
        })?;
        self.counters.count("merges");
        self.host(stray).is_sending = true;
        for _ in 0..3 {
            self.pass_up_to(3)?;
            let id = self.any_node();
            self.restart_replica(id)?;
        }
        Ok(())
    }

    /// Two voters are lost, and the third is forced although a learner has seen later commands.
    fn machine_forced_recovery(&mut self) -> Outcome {
        let voters = self.shuffled(self.running());
        let survivor = voters[0];
        let learner = self.start_with_replica(Kind::Rust, true)?;
        self.await_ready()?;
        self.pass_up_to(3)?;
        self.disconnect(survivor);
        self.pass_up_to(5)?;
        voters[1..].iter().for_each(|&id| self.crash(id));
        self.pass(Duration::from_secs(20))?;

        self.counters.count("forced groups");
        let position = self.host(survivor).state.position;
        self.ledger.rewind(position);
        self.ledger.covered = 0;
        let old = self.nodes[survivor].group;
        self.request_change(survivor, Command::ForceNewGroup)?;
        self.pass_up_to(10)?;
        self.network.isolated.clear();
        self.expect(Rule::Availability, 60, "the learner follows", |world| {
            let group = world.nodes[learner].group;
            group != old && group == world.nodes[survivor].group && world.nodes[learner].is_ready()
        })
    }

    /// Other keys leave room for one more snapshot, whose writer crashes. Then they leave none.
    fn machine_full_store(&mut self) -> Outcome {
        let snapshot = STATE_BYTES + CHUNKS * 120;
        let room = 2 * snapshot + snapshot * 3 / 4;
        self.write_filler("large", LIMITS.store - room)?;
        self.await_snapshots(1)?;
        let id = self.any_node();
        self.send_from(&[id]);
        self.host(id).fuse = Some(CHUNKS);
        self.expect(Rule::Availability, 60, "the writer crashes", |world| {
            world.hosts().all(|host| host.fuse.is_none())
        })?;
        self.await_snapshots(2)?;

        self.send_from(&self.running());
        self.write_filler("small", snapshot * 3 / 4)?;
        self.pass_up_to(20)?;
        self.write_filler("large", 0)
    }

    /// Writes a key of this size as soon as it fits.
    fn write_filler(&mut self, key: &str, bytes: usize) -> Outcome {
        for _ in 0..10 {
            let put = Command::Put {
                key: key.into(),
                value: Arc::from(vec![0; bytes]),
                expect: Expect::Anything,
            };
            self.request(0, Call::Change, put)?;
            self.pass(Duration::from_millis(200))?;
        }
        Ok(())
    }

    /// Commands fail once they are logged. Then their senders crash, at each step of a withdrawal.
    fn machine_withdrawals(&mut self) -> Outcome {
        self.send_failing_from(&self.running());
        self.await_snapshots(3)?;
        let has_halted = self.counters.get("halts") > 0;
        self.require(
            Rule::Availability,
            !has_halted,
            "a live sender's command halts",
        )?;
        for steps in 0..=WITHDRAWAL_STEPS {
            let id = self.any_node();
            self.host(id).withdrawal_fuse = Some(steps);
            self.expect(Rule::Availability, 60, "the sender crashes", |world| {
                world.hosts().all(|host| host.withdrawal_fuse.is_none())
            })?;
            if self.pick(0..=3) == 0 {
                for id in self.running() {
                    self.restart_replica(id)?;
                }
            }
            self.await_snapshots(1)?;
        }
        let id = self.any_node();
        self.restart_node(id)?;
        self.await_ready()?;
        self.await_snapshots(1)?;
        self.send_failing_from(&[]);
        Ok(())
    }

    /// One replica applies the commands on which the others fail. They send such commands, and then
    /// it does too.
    fn machine_two_releases(&mut self) -> Outcome {
        let nodes = self.shuffled(self.running());
        let lenient = Release {
            is_lenient: true,
            is_eager: true,
            has_field: false,
        };
        self.ledger.has_lenient = true;
        self.start_replica(nodes[0], lenient)?;
        self.send_failing_from(&nodes[1..]);
        self.pass(Duration::from_secs(20))?;
        self.send_failing_from(&nodes);
        self.pass(Duration::from_secs(10))?;
        self.send_failing_from(&[]);
        Ok(())
    }

    /// A canary adds a field, and may be rolled back for a while before all nodes get the field.
    fn machine_deploy(&mut self) -> Outcome {
        let nodes = self.shuffled(self.running());
        let canary = Release {
            has_field: true,
            is_eager: self.chance(),
            is_lenient: false,
        };
        self.start_replica(nodes[0], canary)?;
        self.send_from(&nodes[..1]);
        self.until(Duration::from_secs(15), |world| world.ledger.has_field)?;
        self.send_from(&nodes);
        if self.chance() {
            self.start_replica(nodes[0], Release::default())?;
        }
        // A replica that may not write has let its turn pass by then.
        self.pass(Duration::from_secs(32))?;
        for id in nodes {
            let release = Release {
                is_eager: false,
                ..canary
            };
            self.start_replica(id, release)?;
            self.pass_up_to(5)?;
        }
        Ok(())
    }
}
