//! Fault injection and healing.

use super::{Event, MS, World, majorities};
use crate::raft::engine::Engine;

impl<E: Engine> World<E> {
    /// Injects or heals one random fault.
    pub(super) fn fault(&mut self) {
        let (true, Some((min, max))) = (self.faulty, self.plan.fault_gap) else {
            return;
        };
        let gap = self.random_between((min * MS, max * MS));
        self.after(gap, Event::Fault);
        let count = self.machines.len();
        let any = self.random.below(count as u64) as usize;
        let leader = self.leader().unwrap_or(any);
        // Leader faults matter most, so pick the leader more often.
        let member = if self.chance(500) { leader } else { any };
        if self.plan.busy_links && self.chance(300) {
            self.make_busy(member);
            self.propose_newer_version(leader);
            return;
        }
        if self.plan.copies && self.chance(900) {
            // Only copy followers: stopping the leader starts a new term, which outdates the copy's
            // term.
            let follower = leader + 1 + self.random.below(count as u64 - 1) as usize;
            return self.copy_disk(follower % count);
        }
        let kinds = if self.plan.disks { 20 } else { 14 };
        match self.random.below(kinds) {
            0 | 1 => self.crash(member),
            2 | 3 => (0..count).for_each(|member| self.start(member)),
            4 => self.split(),
            5 => {
                for other in (0..count).filter(|&other| other != member) {
                    self.cut.extend([(member, other), (other, member)]);
                }
                self.hint_partitions();
            }
            6 => {
                let other = self.random.below(count as u64) as usize;
                let direction = if self.chance(500) {
                    (member, other)
                } else {
                    (other, member)
                };
                self.cut.insert(direction);
            }
            7 | 8 => self.cut.clear(),
            9 => self.machines[member].paused = self.machines[member].engine.is_some(),
            10 => (0..count).for_each(|member| self.resume(member)),
            11 => self.machines[member].slow = self.random.below(300 * MS),
            12 => (0..count).for_each(|member| self.machines[member].slow = 0),
            14 => self.machines[member].slow = self.random_between((1000 * MS, 5000 * MS)),
            15 => self.machines[member].full = true,
            16 | 17 => (0..count).for_each(|member| {
                self.machines[member].full = false;
                self.machines[member].slow = 0;
            }),
            18 => self.lose_disk(member),
            19 if self.chance(200) => {
                (0..count).for_each(|member| self.crash(member));
                for member in 0..count {
                    let delay = 1 + self.random.below(100 * MS);
                    self.after(delay, Event::Start { member });
                }
            }
            _ if self.chance(500) => {
                let to = self
                    .chance(500)
                    .then(|| self.machines[self.random.below(count as u64) as usize].id);
                if !self.machines[leader].paused {
                    self.dispatch(leader, |engine, now| {
                        // A rejected transfer is harmless.
                        let _refused = engine.transfer(now, to);
                    });
                }
            }
            _ => self.hint(member, false),
        }
    }

    /// Returns the member that considers itself leader, with the highest term if there are several.
    pub fn leader(&self) -> Option<usize> {
        let is_leader = |&member: &usize| self.machines[member].leader_term.is_some();
        (0..self.machines.len())
            .filter(is_leader)
            .max_by_key(|&member| self.machines[member].leader_term)
    }

    /// Sends hints that `failed` has failed: to all members if it has (`is_accurate`), otherwise to
    /// some.
    fn hint(&mut self, failed: usize, is_accurate: bool) {
        if !self.plan.hints {
            return;
        }
        for at in (0..self.machines.len()).filter(|&at| at != failed) {
            if is_accurate || self.chance(700) {
                let generation = self.machines[at].generation;
                let delay = if self.chance(100) {
                    self.random.below(self.plan.hint_delay * MS)
                } else {
                    self.random.below(5 * MS)
                };
                let failed = self.machines[failed].id;
                self.after(
                    delay,
                    Event::Hint {
                        at,
                        generation,
                        failed,
                    },
                );
            }
        }
    }

    pub(super) fn crash(&mut self, member: usize) {
        self.crash_with(member, None);
    }

    /// Crashes a member. The first `retained` of its pending writes reach the disk.
    pub(super) fn crash_with(&mut self, member: usize, retained: Option<usize>) {
        if self.machines[member].engine.is_none() {
            return;
        }
        self.counters.crashes += 1;
        let in_flight = self.machines[member].writes.len() as u64;
        let retained = retained.unwrap_or_else(|| self.random.below(in_flight + 1) as usize);
        self.machines[member].crash(retained);
        if self.plan.data_loss_rate > 0 && self.chance(self.plan.data_loss_rate) {
            let count = 1 + self.random.below(20) as usize;
            self.machines[member].forget(count);
        }
        self.hint(member, true);
    }

    /// Crashes a member and restarts its machine with an empty disk, as a new member. Does nothing
    /// if any known configuration would lose its quorum, and with it committed entries.
    fn lose_disk(&mut self, member: usize) {
        let lost = self.machines[member].id;
        let is_alive = |voter| {
            let mut all = self.machines.iter();
            voter != lost && all.any(|machine| machine.id == voter)
        };
        // Include the member's own log, because its messages may be in flight.
        let has_quorum = |configuration| majorities(configuration, is_alive);
        let mut all = self.machines.iter();
        let mut is_tolerable = all.all(|machine| has_quorum(machine.image.configured(u64::MAX).0));
        if E::CONFIGURED_WHEN_APPLIED {
            // A restarted member may reapply the second-to-last configuration.
            let others = (0..self.machines.len()).map(|other| self.configuration(other));
            is_tolerable &= others.chain(&self.committed).all(has_quorum);
        }
        if !is_tolerable {
            return;
        }
        self.crash_with(member, Some(0));
        self.machines[member].wipe();
        self.counters.wiped += 1;
        let delay = self.random.below(500 * MS);
        self.after(delay, Event::Start { member });
    }

    /// Copies a member's disk. If a usable copy exists, restarts the member instead, possibly from
    /// that copy.
    fn copy_disk(&mut self, member: usize) {
        if self.machines[member].forgotten_with_copy().is_none() {
            return self.machines[member].copy();
        }
        // Pending writes are lost, but were never acknowledged.
        self.crash_with(member, Some(0));
        let delay = self.random_between((100, 600)) * MS;
        self.after(delay, Event::Start { member });
    }

    /// Restores a member's disk from its copy before it starts. Does nothing if another member
    /// lacks a rolled-back entry, because committed entries could then be lost.
    pub(super) fn restore_copy(&mut self, member: usize) {
        let Some(last) = self.machines[member].forgotten_with_copy() else {
            return;
        };
        let mut others = self.machines.iter().enumerate();
        if others.all(|(at, other)| at == member || other.contains(other.id, last)) {
            self.machines[member].restore_copy();
            self.counters.restored += 1;
        }
    }

    /// Crashes a member, and restarts it before the others notice.
    pub(super) fn crash_and_return(&mut self, member: usize) {
        self.crash(member);
        let delay = 1 + self.random.below(5 * MS);
        self.after(delay, Event::Start { member });
    }

    fn split(&mut self) {
        self.cut.clear();
        let sides: Vec<bool> = (0..self.machines.len()).map(|_| self.chance(500)).collect();
        for a in 0..sides.len() {
            for b in 0..sides.len() {
                if sides[a] != sides[b] {
                    self.cut.insert((a, b));
                }
            }
        }
        self.hint_partitions();
    }

    /// Sometimes reports partitions to the members immediately, like a closed connection.
    fn hint_partitions(&mut self) {
        if !self.plan.hints || self.chance(500) {
            return;
        }
        for (at, failed) in self.cut.clone() {
            let (generation, failed) = (self.machines[at].generation, self.machines[failed].id);
            let delay = self.random.below(5 * MS);
            self.after(
                delay,
                Event::Hint {
                    at,
                    generation,
                    failed,
                },
            );
        }
    }

    /// Resumes a paused member. Its queued events may be reordered, or overtaken by client
    /// requests.
    pub(super) fn resume(&mut self, member: usize) {
        self.machines[member].paused = false;
        let quiet = self.random.below(40 * MS);
        for event in std::mem::take(&mut self.machines[member].parked) {
            let delay = match event {
                Event::Synced { .. } => 0,
                _ if self.plan.in_order => quiet,
                _ => quiet + self.random.below(20 * MS),
            };
            self.after(delay, event);
        }
    }

    /// Heals all faults.
    pub(super) fn heal(&mut self) {
        self.faulty = false;
        self.cut.clear();
        self.busy.clear();
        (
            self.plan.loss,
            self.plan.duplicate_rate,
            self.plan.delay_rate,
        ) = (0, 0, 0);
        for member in 0..self.machines.len() {
            self.machines[member].slow = 0;
            self.machines[member].full = false;
            self.start(member);
            self.resume(member);
            // Complete writes on slow disks immediately.
            let machine = &mut self.machines[member];
            let generation = machine.generation;
            if let Some(token) = machine.skip_sync_delays(self.now) {
                let synced = Event::Synced {
                    member,
                    generation,
                    token,
                };
                self.after(MS, synced);
            }
        }
    }

    /// Drops all messages from `from` to `to` from now on. Members are numbered from 0.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    /// Heals all partitions.
    pub fn heal_partitions(&mut self) {
        self.cut.clear();
    }

    /// Kills the leader permanently. Returns whether there was one.
    pub fn kill_leader(&mut self) -> bool {
        let leader = self.leader();
        if let Some(leader) = leader {
            self.crash(leader);
        }
        leader.is_some()
    }

    /// Makes the leader transfer leadership to a member of its choice. Returns whether it accepted.
    pub fn step_down(&mut self) -> bool {
        let mut transferred = false;
        if let Some(leader) = self.leader() {
            self.dispatch(leader, |engine, now| {
                transferred = engine.transfer(now, None).is_ok()
            });
        }
        transferred
    }

    /// Returns the highest term of any running leader.
    pub fn leader_term(&self) -> Option<u64> {
        self.leader()
            .and_then(|leader| self.machines[leader].leader_term)
    }
}
