//! What a platform does to its machines.

use tiebeam_core::raft::MemberId;
use tiebeam_core::raft::group::{Condition, Stopped, Stored, Timing};
use tiebeam_core::{Duration, Kind, NodeName};

use super::check::Rule;
use super::node::Machine;
use super::world::{Due, Id, Outcome, Volume, World};

/// How long after it was asked to stop a node is killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Addresses are reused soon, as in a small subnet.
const ADDRESSES: usize = 24;

impl World {
    /// A machine at a free address, with an empty volume if the platform has volumes.
    pub(super) fn new_machine(&mut self) -> Machine {
        let volume = self.plan.has_volumes.then(|| {
            let member = MemberId(self.random.bits());
            self.volumes.push(Volume {
                member,
                stored: Stored::default(),
            });
            self.volumes.len() - 1
        });
        Machine {
            kind: Kind::Beam,
            address: self.free_address(),
            volume,
            zone: None,
            runs_raft: true,
            declines_vote: false,
            timing: Timing::LAN,
            has_witness: self.plan.has_witness,
            cluster_id: "default",
        }
    }

    pub(super) fn free_address(&mut self) -> usize {
        loop {
            let address = self.pick(1..=ADDRESSES);
            if !self.is_cached(address)
                && !self
                    .nodes
                    .iter()
                    .any(|node| node.is_running() && node.machine.address == address)
            {
                return address;
            }
        }
    }

    pub(super) fn start_new(&mut self, count: usize) -> Vec<Id> {
        let start = |_| {
            let machine = self.new_machine();
            self.start(machine)
        };
        (0..count).map(start).collect()
    }

    /// Starts the successor of an exited node with its volume, at its address or at another.
    pub(super) fn restart(&mut self, id: Id) -> Id {
        let machine = self.nodes[id].machine;
        let is_taken = self
            .nodes
            .iter()
            .any(|node| node.is_running() && node.machine.address == machine.address);
        let address = if is_taken || self.chance() {
            self.free_address()
        } else {
            machine.address
        };
        self.start(Machine { address, ..machine })
    }

    pub(super) fn kill(&mut self, id: Id) {
        self.trace(id, format_args!("! exits"));
        self.nodes[id].core = None;
        self.unplug(id, true);
    }

    /// Ends a node together with its host, so that its connections stay open.
    pub(super) fn vanish(&mut self, id: Id) {
        self.trace(id, format_args!("! vanishes"));
        (self.nodes[id].core, self.nodes[id].has_vanished) = (None, true);
        self.unplug(id, false);
    }

    pub(super) fn crash(&mut self, id: Id) {
        if self.chance() {
            self.kill(id)
        } else {
            self.vanish(id)
        }
    }

    pub(super) fn pause(&mut self, id: Id, span: Duration) {
        self.trace(id, format_args!("! pauses for {span}"));
        self.nodes[id].backlog.get_or_insert_default();
        self.schedule(self.now + span, id, Due::Thaw);
    }

    /// Asks these nodes to stop, and waits until they have exited.
    pub(super) fn stop(&mut self, ids: &[Id]) -> Outcome {
        let spread = Duration::from_millis([0, 100, 1_000][self.pick(0..=2)]);
        for &id in ids {
            self.nodes[id].is_stopping = true;
            let leaves_at = self.now + self.up_to(spread);
            self.schedule(leaves_at, id, Due::Leave);
            self.schedule(self.now + KILL_TIMEOUT, id, Due::Kill);
        }
        self.until(KILL_TIMEOUT, |world| {
            ids.iter().all(|&id| !world.nodes[id].is_running())
        })?;
        self.pass(Duration::from_millis(20))
    }

    pub(super) fn shuffled(&mut self, mut ids: Vec<usize>) -> Vec<usize> {
        for at in 1..ids.len() {
            let other = self.pick(0..=at);
            ids.swap(at, other);
        }
        ids
    }

    /// Replaces the nodes one at a time. Each stops before its successor starts, unless it has the
    /// only copy of the data.
    pub(super) fn rolling_deploy(&mut self) -> Outcome {
        let old = self.running();
        if old.len() == 1 && !self.plan.has_volumes {
            return self.overlapping_deploy();
        }
        self.counters.count("rolling deploys");
        for id in old {
            self.stop(&[id])?;
            self.restart(id);
            self.await_ready()?;
        }
        Ok(())
    }

    /// Starts new nodes with empty volumes, and then stops as many old ones: one at a time, or all.
    pub(super) fn overlapping_deploy(&mut self) -> Outcome {
        self.counters.count("overlapping deploys");
        let old = self.running();
        let batch = if self.chance() { 1 } else { old.len() };
        for old in old.chunks(batch) {
            self.start_new(old.len());
            self.await_ready()?;
            self.stop(old)?;
            self.await_singleton(15)?;
        }
        Ok(())
    }

    /// Starts more nodes, or stops any of them at once.
    pub(super) fn scale(&mut self, size: usize) -> Outcome {
        let running = self.shuffled(self.running());
        if let Some(going) = running.get(size..).filter(|going| !going.is_empty()) {
            self.counters.count("scale-downs");
            self.stop(going)?;
            self.await_singleton(15)?;
        }
        self.start_new(size.saturating_sub(running.len()));
        self.await_ready()
    }

    /// Stops or crashes all nodes, and starts them with their volumes at each other's addresses.
    pub(super) fn restart_all(&mut self) -> Outcome {
        self.counters.count("full restarts");
        let old = self.running();
        match self.chance() {
            true => self.stop(&old)?,
            false => old.iter().for_each(|&id| self.crash(id)),
        }
        let addresses = old
            .iter()
            .map(|&id| self.nodes[id].machine.address)
            .collect();
        for (id, address) in old.into_iter().zip(self.shuffled(addresses)) {
            self.start(Machine {
                address,
                ..self.nodes[id].machine
            });
            let delay = self.up_to(Duration::from_secs(2));
            self.pass(delay)?;
        }
        self.await_ready()
    }

    /// Crashes a node that the others can do without or that keeps its volume, and replaces it.
    pub(super) fn crash_one(&mut self) -> Outcome {
        let running = self.running();
        // A voter that crashed earlier counts until it is replaced.
        let is_up = |name: &&NodeName| running.iter().any(|&id| self.nodes[id].name == **name);
        let has_spare = self.nodes.iter().any(|node| {
            let up = node.voters.iter().filter(is_up).count();
            node.leads(self.now) && up > node.voters.len() / 2 + 1
        });
        if !has_spare && !self.plan.has_volumes {
            return Ok(());
        }
        self.counters.count("crashes");
        self.pass(Duration::from_secs(2))?;
        let id = running[self.pick(0..=running.len() - 1)];
        self.crash(id);
        let delay = self.up_to(Duration::from_secs(3));
        self.pass(delay)?;
        if has_spare && self.chance() {
            self.start_new(1);
        } else {
            self.restart(id);
        }
        self.await_ready()
    }

    /// Starts a node on a copy of a running node's volume, and removes it once it is refused.
    pub(super) fn copy_volume(&mut self) -> Outcome {
        self.counters.count("copied volumes");
        let running = self.running();
        let original = running[self.pick(0..=running.len() - 1)];
        let machine = self.new_machine();
        if let Some((copy, original)) = machine.volume.zip(self.nodes[original].machine.volume) {
            self.volumes[copy] = self.volumes[original].clone();
        }
        let copy = self.start_slowly(machine, [Duration::ZERO; 2]);
        self.expect(Rule::Identity, 10, "the copy is refused", |world| {
            let condition = world.nodes[copy]
                .core
                .as_ref()
                .and_then(|core| core.view().group());
            matches!(condition, Some(Condition::Stopped(Stopped::Disk(_))))
        })?;
        self.kill(copy);
        self.await_ready()
    }
}
