//! The scenarios of a platform with a witness.

use tiebeam_core::Duration;
use tiebeam_core::raft::group::Command;

use super::Mode;
use crate::platform::check::Rule;
use crate::platform::node::Machine;
use crate::platform::world::{Due, Id, Outcome, World};

pub(crate) const WITNESS_SCENARIOS: [WitnessScenario; 16] = [
    WitnessScenario::Takeovers,
    WitnessScenario::Races,
    WitnessScenario::Chaos,
    WitnessScenario::Outage,
    WitnessScenario::FreshStart,
    WitnessScenario::Deposed,
    WitnessScenario::Adoption,
    WitnessScenario::Chaos,
    WitnessScenario::ZoneSplit,
    WitnessScenario::Races,
    WitnessScenario::Chaos,
    WitnessScenario::Fork,
    WitnessScenario::FreshStart,
    WitnessScenario::Restore,
    WitnessScenario::Fork,
    WitnessScenario::Blackout,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WitnessScenario {
    Takeovers,
    Races,
    Chaos,
    Outage,
    FreshStart,
    Deposed,
    Adoption,
    ZoneSplit,
    Fork,
    Restore,
    Blackout,
}

const MODES: [Mode; 5] = [
    Mode::Healthy,
    Mode::Slow,
    Mode::Absent,
    Mode::Late,
    Mode::Unreplicated,
];

impl World {
    pub(crate) fn run_witnessed(&mut self, scenario: WitnessScenario) -> Outcome {
        match scenario {
            WitnessScenario::Takeovers => self.takeovers(),
            WitnessScenario::Races => self.races(),
            WitnessScenario::Chaos => self.chaos(),
            WitnessScenario::Outage => self.outage(),
            WitnessScenario::FreshStart => self.fresh_start(),
            WitnessScenario::Deposed => self.deposed(),
            WitnessScenario::Adoption => self.adoption(),
            WitnessScenario::ZoneSplit => self.zone_split(),
            WitnessScenario::Fork => self.fork(),
            WitnessScenario::Restore => self.restore(),
            WitnessScenario::Blackout => self.blackout(),
        }
    }

    /// One of two nodes is killed, frozen or cut off, also after a deploy or the loss of a third.
    fn takeovers(&mut self) -> Outcome {
        self.start_new(2);
        for _ in 0..2 {
            self.await_pair()?;
            match self.pick(0..=5) {
                0 => self.rolling_deploy()?,
                1 => self.overlapping_deploy()?,
                2 if self.plan.voters == (1..=3) && !self.plan.has_volumes => {
                    self.start_new(1);
                    self.await_ready()?;
                    let id = self.any_node();
                    self.crash(id);
                }
                _ => {}
            }
            self.await_pair()?;
            self.take_over()?;
        }
        self.await_ready()
    }

    fn take_over(&mut self) -> Outcome {
        let (id, token) = (self.any_node(), self.history.highest_token);
        let was_owner = self.nodes[id].runs_singleton(self.now);
        match self.pick(0..=3) {
            0 => self.crash(id),
            1 => self.pause(id, Duration::from_secs(11)),
            _ => self.cut_off(id),
        }
        // By then, a lease that was not renewed has ended.
        self.pass(Duration::from_secs(3))?;
        self.expect(Rule::Leadership, 7, "one node takes over", |world| {
            world.voter_count() == Some(1) && world.singletons() == 1
        })?;
        let has_moved = was_owner && !self.nodes[id].runs_singleton(self.now);
        let rises = !has_moved || self.history.highest_token > token;
        self.require(Rule::Fencing, rises, "the work moved without a new token")?;
        self.heal();
        if !self.nodes[id].is_running() {
            self.restart(id);
        }
        Ok(())
    }

    /// A node is cut off while the voters change, and the witness may be unreliable.
    fn races(&mut self) -> Outcome {
        self.start_pair()?;
        self.race()?;
        self.await_singleton(60)
    }

    /// No node stops, so the group must recover afterwards.
    fn race(&mut self) -> Outcome {
        let mode = [
            Mode::Healthy,
            Mode::Healthy,
            Mode::Slow,
            Mode::Late,
            Mode::Unreplicated,
        ][self.pick(0..=4)];
        let (victim, other) = (self.any_node(), self.any_node());
        let is_growing = self.chance();
        if is_growing {
            let new = self.start_new(1)[0];
            self.until(Duration::from_secs(30), |world| {
                !world.nodes[new].voters.is_empty()
            })?;
        }
        if !is_growing || self.chance() {
            self.request_change(other, Command::RemoveVoter(self.nodes[victim].name.clone()))?;
        }
        self.set_database(mode);
        let delay = [self.plan.round_trip.times(4), Duration::from_millis(400)][self.pick(0..=1)];
        let delay = self.up_to(delay);
        self.pass(delay)?;
        self.cut_off(victim);
        self.pass(Duration::from_secs(8))?;
        self.heal();
        Ok(())
    }

    /// Any faults, in quick succession.
    fn chaos(&mut self) -> Outcome {
        self.start_pair()?;
        self.history.may_end = true;
        let mut exited = Vec::new();
        for _ in 0..12 {
            let id = self.any_node();
            let count = self.running().len();
            match self.pick(0..=9) {
                0 | 1 => self.cut_off(id),
                2 => self.network.isolated.clear(),
                3 => {
                    let span = self.up_to(Duration::from_secs(6));
                    self.pause(id, span);
                }
                4 => {
                    let mode = MODES[self.pick(0..=4)];
                    self.set_database(mode);
                }
                5 => drop(self.database.unreachable_from.insert(id)),
                6 if count < 4 => drop(self.start_new(1)),
                7 if count > 1 => {
                    self.crash(id);
                    exited.push(id);
                }
                8 if count > 1 && !self.nodes[id].is_stopping => {
                    self.nodes[id].is_stopping = true;
                    self.schedule(self.now, id, Due::Leave);
                    self.schedule(self.now + Duration::from_secs(5), id, Due::Kill);
                    exited.push(id);
                }
                _ => self.restart_exited(&mut exited),
            }
            let gap = Duration::from_millis([20, 300, 1_500, 4_000][self.pick(0..=3)]);
            let gap = self.up_to(gap);
            self.pass(gap)?;
            if self.running().is_empty() {
                self.restart_exited(&mut exited);
            }
        }
        self.heal();
        self.pass(Duration::from_secs(6))?;
        self.restart_exited(&mut exited);
        let is_intact = self.plan.has_volumes || self.nodes.iter().all(|node| node.is_running());
        let works = |world: &Self| world.has_leader() && world.singletons() == 1;
        if !is_intact && !self.until(Duration::from_secs(15), works)? {
            self.counters.count("lost quorums");
            self.replace_all(Self::crash)?;
        }
        self.await_singleton(90)
    }

    fn restart_exited(&mut self, exited: &mut Vec<Id>) {
        exited.sort_unstable();
        exited.dedup();
        let is_gone = |&id: &Id| !self.nodes[id].is_running();
        let (gone, stopping): (Vec<Id>, _) = exited.iter().copied().partition(is_gone);
        *exited = stopping;
        for id in gone {
            self.restart(id);
        }
    }

    /// The database fails: first for less than the timeout, then for longer.
    fn outage(&mut self) -> Outcome {
        let timeout = self.plan.witness_timeout;
        let size = self.pick(2..=3);
        self.start_new(size);
        self.await_ready()?;
        self.pass(Duration::from_secs(3))?;
        let mode = MODES[self.pick(1..=4)];
        self.set_database(mode);
        let end = self.now + timeout;
        if timeout > Duration::from_secs(60) && self.plan.dns_lag < Duration::from_secs(5) {
            self.counters.count("deploys without the database");
            match self.chance() {
                true => self.rolling_deploy()?,
                false => self.overlapping_deploy()?,
            }
            self.await_singleton(15)?;
        }
        // A lease that has passed from node to node has lost their round trips.
        let span = end.since(self.now + Duration::from_secs(4));
        let has_stopped = self.until(span, |world| world.singletons() == 0)?;
        self.require(
            Rule::Availability,
            !has_stopped,
            "a short outage stops the work",
        )?;
        // This node would start another group, unless the old one renews the record first.
        self.set_database(Mode::Absent);
        let outsider = self.start_outsider();
        self.pass(Duration::from_secs(25))?;
        self.set_database(Mode::Healthy);
        self.await_singleton(15)?;
        self.nodes[outsider].side = 0;
        self.await_ready()
    }

    /// One node or all restart in place, after an outage of the database has suspended the work.
    fn blackout(&mut self) -> Outcome {
        self.plan.renames = false;
        let old = self.start_new(3);
        self.await_ready()?;
        self.pass(Duration::from_secs(15))?;
        self.set_database(Mode::Absent);
        self.pass(self.plan.witness_timeout.plus(Duration::from_secs(5)))?;
        let count = if self.chance() { 1 } else { old.len() };
        self.history.may_end = count > 1 && !self.plan.has_volumes;
        old[..count].iter().for_each(|&id| self.kill(id));
        self.pass(Duration::from_secs(1))?;
        for &id in &old[..count] {
            self.start(self.nodes[id].machine);
        }
        self.await_serving()?;
        self.expect_new_pod_to_wait()?;
        self.set_database(Mode::Healthy);
        self.await_singleton(self.record_lifetime())
    }

    /// All members stop, crash, freeze or lose the database, and a new node starts again.
    fn fresh_start(&mut self) -> Outcome {
        // Only one of the nodes that have not found each other may bootstrap.
        for _ in 0..self.pick(1..=3) {
            self.start_outsider();
        }
        self.await_singleton(30)?;
        self.network.is_split = false;
        self.await_ready()?;
        self.pass(Duration::from_secs(3))?;
        self.history.may_end = true;
        let old = self.running();
        match self.pick(0..=4) {
            0 => self.replace_all(Self::crash),
            1 if !self.plan.has_volumes => {
                self.counters.count("graceful full stops");
                self.stop(&old)?;
                self.start_outsider();
                self.await_singleton(self.record_lifetime())
            }
            2 if !self.plan.has_volumes && old.len() == 1 => {
                self.stop(&old)?;
                let new = self.start_outsider();
                self.until(Duration::from_secs(20), |world| world.is_listed(new))?;
                // The next poll of the DNS may take five seconds.
                self.await_singleton(8)
            }
            // One stops with its vote, and the others go on without the database.
            2 if old.len() == 3 => {
                self.start_outsider();
                self.cut_off(old[0]);
                self.database.unreachable_from.extend(&old[1..]);
                self.stop(&old[..1])?;
                self.pass(Duration::from_secs(10))
            }
            _ => self.outlive(&old),
        }
    }

    /// A new group starts while the members of the old one are frozen or cannot reach the database.
    fn outlive(&mut self, old: &[Id]) -> Outcome {
        let (lifetime, is_frozen) = (self.record_lifetime(), self.chance());
        let mode = MODES[self.pick(0..=1)];
        self.set_database(mode);
        self.pass(Duration::from_secs(4))?;
        self.set_database(Mode::Healthy);
        for &id in old {
            self.database.unreachable_from.insert(id);
            if is_frozen {
                let span = Duration::from_secs(lifetime / 2)
                    .plus(self.up_to(Duration::from_secs(lifetime / 2)));
                self.pause(id, span);
            }
        }
        let new = self.start_outsider();
        self.expect(
            Rule::Availability,
            lifetime,
            "a new group starts",
            |world| world.nodes[new].runs_singleton(world.now),
        )?;
        self.until(Duration::from_secs(lifetime), |world| {
            old.iter().all(|&id| world.nodes[id].backlog.is_none())
        })?;
        self.heal();
        let lapsed = self.until(Duration::from_secs(8), |world| {
            !world.nodes[new].leads(world.now)
                && world.voter_count().is_none()
                && world.singletons() == 0
        })?;
        self.require(Rule::OneGroup, !lapsed, "the group with the record yields")
    }

    /// The winner of a takeover dies before the loser has caught up.
    fn deposed(&mut self) -> Outcome {
        let pair = self.start_pair()?;
        self.cut_off(pair[0]);
        self.expect(Rule::Leadership, 10, "one node takes over", |world| {
            world.voter_count() == Some(1)
        })?;
        self.pass(Duration::from_secs(5))?;
        let (winner, loser) = match self.nodes[pair[0]].leads(self.now) {
            true => (pair[0], pair[1]),
            false => (pair[1], pair[0]),
        };
        self.kill(winner);
        self.heal();
        if self.plan.has_volumes {
            self.kill(loser);
            self.restart(loser);
            self.pass(Duration::from_secs(8))?;
            self.restart(winner);
            return self.await_ready();
        }
        self.start(self.nodes[winner].machine);
        self.pass(Duration::from_secs(8))?;
        self.counters.count("forced groups");
        self.history.may_end = true;
        self.request_change(loser, Command::ForceNewGroup)?;
        self.await_ready()
    }

    /// A running group gets a witness, one node at a time.
    fn adoption(&mut self) -> Outcome {
        self.plan.has_witness = false;
        let old = self.start_new(2);
        self.await_voters(2)?;
        self.plan.has_witness = true;
        // The migration may be missing.
        let mode = [Mode::Healthy, Mode::Healthy, Mode::Absent][self.pick(0..=2)];
        self.set_database(mode);
        for &id in &old {
            self.stop(&[id])?;
            self.start(Machine {
                has_witness: true,
                ..self.nodes[id].machine
            });
            self.await_voters(2)?;
            if id == old[0] && self.chance() {
                // Either node may have led, and only one of them has the witness.
                for _ in 0..self.pick(1..=2) {
                    self.request_change(old[1], Command::StepDown { to: None })?;
                    self.pass(Duration::from_secs(3))?;
                }
                self.race()?;
                return self.await_singleton(60);
            }
        }
        self.set_database(Mode::Healthy);
        self.await_pair()?;
        self.take_over()?;
        self.await_ready()
    }

    pub(super) fn start_pair(&mut self) -> Result<Vec<Id>, crate::platform::Violation> {
        let pair = self.start_new(2);
        self.await_pair()?;
        Ok(pair)
    }

    /// Waits until two nodes vote, and each could take over.
    pub(super) fn await_pair(&mut self) -> Outcome {
        self.await_ready()?;
        self.expect(
            Rule::Availability,
            40,
            "both voters could take over",
            |world| {
                let mut cores = world.nodes.iter().filter_map(|node| node.core.as_ref());
                cores.all(|core| {
                    core.view()
                        .witness()
                        .is_some_and(|witness| witness.can_take_over)
                })
            },
        )?;
        let age = Duration::from_secs(1).plus(self.up_to(Duration::from_secs(2)));
        self.pass(age)
    }

    /// Ends all nodes and their data. New ones must start again by themselves.
    fn replace_all(&mut self, end: fn(&mut Self, Id)) -> Outcome {
        self.running().into_iter().for_each(|id| end(self, id));
        self.start_new(2);
        self.await_singleton(self.record_lifetime())
    }

    /// An upper bound of the wait for a record that nobody renews, in seconds, plus a slow DNS.
    fn record_lifetime(&self) -> u64 {
        self.plan.witness_timeout.as_micros() / 1_000_000 * 8 / 7 + 35
    }

    /// Starts a node that DNS does not show to the others.
    fn start_outsider(&mut self) -> Id {
        self.network.is_split = true;
        let id = self.start_new(1)[0];
        self.nodes[id].side = id + 1;
        id
    }

    /// Separates a node from its peers, but not from the database.
    pub(super) fn cut_off(&mut self, id: Id) {
        self.trace(id, format_args!("! is cut off"));
        match self.chance() {
            true => self.disconnect(id),
            false => drop(self.network.isolated.insert(id)),
        }
    }

    pub(super) fn heal(&mut self) {
        self.network.isolated.clear();
        self.network.is_split = false;
        self.database.unreachable_from.clear();
        self.set_database(Mode::Healthy);
    }
}
