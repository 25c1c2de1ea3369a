//! Fault injection and healing.

use super::{Event, MS, World, majorities};
use crate::leadership::engine::Engine;

impl<E: Engine> World<E> {
    /// Injects or heals one random fault.
    pub(super) fn fault(&mut self) {
        let (true, Some((least, most))) = (self.faulty, self.plan.fault_gap) else {
            return;
        };
        let gap = self.between((least * MS, most * MS));
        self.after(gap, Event::Fault);
        let count = self.machines.len();
        let any = self.random.below(count as u64) as usize;
        let leader = self.leader().unwrap_or(any);
        // Leader faults matter most, so pick the leader more often.
        let member = if self.chance(500) { leader } else { any };
        if self.plan.busy_links && self.chance(300) {
            self.make_busy(member);
            self.propose_stranger(leader);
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
                self.hint_of_cuts();
            }
            6 => {
                let other = self.random.below(count as u64) as usize;
                let way = if self.chance(500) {
                    (member, other)
                } else {
                    (other, member)
                };
                self.cut.insert(way);
            }
            7 | 8 => self.cut.clear(),
            9 => self.machines[member].paused = self.machines[member].engine.is_some(),
            10 => (0..count).for_each(|member| self.resume(member)),
            11 => self.machines[member].slow = self.random.below(300 * MS),
            12 => (0..count).for_each(|member| self.machines[member].slow = 0),
            14 => self.machines[member].slow = self.between((1000 * MS, 5000 * MS)),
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
                    self.tell(leader, |engine, now| {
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
        let leads = |&member: &usize| self.machines[member].led.is_some();
        (0..self.machines.len())
            .filter(leads)
            .max_by_key(|&member| self.machines[member].led)
    }

    /// Sends hints that `gone` has failed: to all members if it has (`truly`), otherwise to some.
    fn hint(&mut self, gone: usize, truly: bool) {
        if !self.plan.hints {
            return;
        }
        for at in (0..self.machines.len()).filter(|&at| at != gone) {
            if truly || self.chance(700) {
                let life = self.machines[at].life;
                let delay = if self.chance(100) {
                    self.random.below(self.plan.hint_delay * MS)
                } else {
                    self.random.below(5 * MS)
                };
                let gone = self.machines[gone].id;
                self.after(delay, Event::Hint { at, life, gone });
            }
        }
    }

    pub(super) fn crash(&mut self, member: usize) {
        self.crash_with(member, None);
    }

    /// Crashes a member. The first `kept` of its pending writes reach the disk.
    pub(super) fn crash_with(&mut self, member: usize, kept: Option<usize>) {
        if self.machines[member].engine.is_none() {
            return;
        }
        self.tally.crashes += 1;
        let under_way = self.machines[member].writes.len() as u64;
        let kept = kept.unwrap_or_else(|| self.random.below(under_way + 1) as usize);
        self.machines[member].end(kept);
        if self.plan.forgets > 0 && self.chance(self.plan.forgets) {
            let count = 1 + self.random.below(20) as usize;
            self.machines[member].forget(count);
        }
        self.hint(member, true);
    }

    /// Crashes a member and restarts its machine with an empty disk, as a new member. Does nothing
    /// if any known configuration would lose its quorum, and with it committed entries.
    fn lose_disk(&mut self, member: usize) {
        let lost = self.machines[member].id;
        let lives = |voter| {
            let mut all = self.machines.iter();
            voter != lost && all.any(|machine| machine.id == voter)
        };
        // Include the member's own log, because its messages may be in flight.
        let can_bear = |configuration| majorities(configuration, lives);
        let mut all = self.machines.iter();
        let mut bearable = all.all(|machine| can_bear(machine.image.configured(u64::MAX).0));
        if E::CONFIGURED_WHEN_APPLIED {
            // A restarted member may reapply the second-to-last configuration.
            let others = (0..self.machines.len()).map(|other| self.configuration(other));
            bearable &= others.chain(&self.committed).all(can_bear);
        }
        if !bearable {
            return;
        }
        self.crash_with(member, Some(0));
        self.machines[member].wipe();
        self.tally.wiped += 1;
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
        let delay = self.between((100, 600)) * MS;
        self.after(delay, Event::Start { member });
    }

    /// Restores a member's disk from its copy before it starts. Does nothing if another member
    /// lacks a rolled-back entry, because committed entries could then be lost.
    pub(super) fn put_copy_back(&mut self, member: usize) {
        let Some(last) = self.machines[member].forgotten_with_copy() else {
            return;
        };
        let mut others = self.machines.iter().enumerate();
        if others.all(|(at, other)| at == member || other.has(other.id, last)) {
            self.machines[member].put_copy_back();
            self.tally.put_back += 1;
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
        self.hint_of_cuts();
    }

    /// Sometimes reports partitions to the members immediately, like a closed connection.
    fn hint_of_cuts(&mut self) {
        if !self.plan.hints || self.chance(500) {
            return;
        }
        for (at, gone) in self.cut.clone() {
            let (life, gone) = (self.machines[at].life, self.machines[gone].id);
            let delay = self.random.below(5 * MS);
            self.after(delay, Event::Hint { at, life, gone });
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
        (self.plan.loss, self.plan.twice, self.plan.late) = (0, 0, 0);
        for member in 0..self.machines.len() {
            self.machines[member].slow = 0;
            self.machines[member].full = false;
            self.start(member);
            self.resume(member);
            // Complete writes on slow disks immediately.
            let machine = &mut self.machines[member];
            let life = machine.life;
            if let Some(token) = machine.hurry(self.now) {
                let synced = Event::Synced {
                    member,
                    life,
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
    pub fn mend(&mut self) {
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
        let mut handed = false;
        if let Some(leader) = self.leader() {
            self.tell(leader, |engine, now| {
                handed = engine.transfer(now, None).is_ok()
            });
        }
        handed
    }

    /// Returns the highest term of any running leader.
    pub fn led(&self) -> Option<u64> {
        self.leader().and_then(|leader| self.machines[leader].led)
    }
}
