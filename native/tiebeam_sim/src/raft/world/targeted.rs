//! Targeted faults. Random faults rarely hit the few milliseconds in which some rules matter.
//!
//! A leader fails at its election, before its first messages arrive, or during its first
//! heartbeats. A second candidate's vote requests are delayed beyond the election timeout. A member
//! crashes before persisting a snapshot that replaced its log.

use tiebeam_core::raft::Role;

use super::links::Busy;
use super::{Event, MS, World};
use crate::raft::engine::Engine;

/// How long crashes during snapshot installation continue after the fault phase, when the leader
/// that sent the snapshot stays in place.
const LATE_CRASHES: u64 = 1000 * MS;

/// A delayed fault aimed at one member.
#[derive(Debug, Clone, Copy)]
pub(super) enum TargetedFault {
    /// The member crashes.
    Crash,
    /// The member crashes, and restarts before the others notice.
    Return,
    /// The member is paused.
    Pause,
    /// The member is partitioned from the given member.
    Partition(usize),
}

impl<E: Engine> World<E> {
    /// May target `member`, which has just handled an event but not yet sent its responses.
    pub(super) fn target(&mut self, member: usize) {
        if self.plan.targeted_rate == 0 || !self.faulty {
            return;
        }
        let machine = &mut self.machines[member];
        let Some(status) = machine.engine.as_ref().map(|engine| engine.status()) else {
            return;
        };
        let (now, term) = (status.role, Some(status.term));
        if now == Role::Leader && machine.leader_term != term {
            self.target_leader(member);
        } else if now == Role::Candidate && machine.candidate_term != term {
            machine.candidate_term = term;
            self.target_candidate(member);
        }
    }

    fn target_leader(&mut self, member: usize) {
        if self.plan.operators.is_some() {
            for _ in 0..4 {
                let delay = self.random.below(200 * MS);
                self.after(delay, Event::Operator { repeat: false });
            }
        }
        if !self.chance(self.plan.targeted_rate) {
            return;
        }
        self.counters.targeted += 1;
        let count = self.machines.len();
        let others = (0..count).filter(|&other| other != member);
        let delay = self.random.below(60 * MS);
        let mut recovery_delay = self.random_between((300 * MS, 900 * MS));
        // A persisted vote matters when no member has heard from the leader.
        let kinds = if self.plan.late_polls { 2 } else { 5 };
        match self.random.below(kinds) {
            0 => {
                self.cut.extend(others.map(|other| (member, other)));
                let fault = TargetedFault::Return;
                self.after(delay / 4, Event::Targeted { member, fault });
            }
            1 => {
                for other in others {
                    self.cut.extend([(member, other), (other, member)]);
                }
            }
            2 => {
                let fault = TargetedFault::Crash;
                self.after(delay, Event::Targeted { member, fault });
            }
            3 => {
                let fault = TargetedFault::Pause;
                self.after(delay, Event::Targeted { member, fault });
            }
            _ => {
                // Partition an up-to-date follower from the leader so that it campaigns, then
                // restart the others.
                let blocked = (member + 1 + self.random.below(count as u64 - 1) as usize) % count;
                let fault = TargetedFault::Partition(blocked);
                self.after(100 * MS + delay, Event::Targeted { member, fault });
                let delay = 100 * MS + delay + self.random_between((250 * MS, 450 * MS));
                for other in others.filter(|&other| other != blocked) {
                    let fault = TargetedFault::Return;
                    self.after(
                        delay,
                        Event::Targeted {
                            member: other,
                            fault,
                        },
                    );
                }
                recovery_delay += delay;
            }
        }
        self.after(recovery_delay, Event::Recover);
    }

    /// Delays the second candidate of a term until members that voted for the first have restarted
    /// and may vote again.
    fn target_candidate(&mut self, member: usize) {
        let candidate_term = self.machines[member].candidate_term;
        let mut others = (0..self.machines.len()).filter(|&other| other != member);
        if !self.plan.late_polls
            || !others.any(|other| self.machines[other].candidate_term == candidate_term)
        {
            return;
        }
        let until = self.now + self.random_between((215 * MS, 265 * MS));
        for other in (0..self.machines.len()).filter(|&other| other != member) {
            self.busy
                .insert((member, other), Busy { until, holds: true });
        }
    }

    pub(super) fn inject_targeted(&mut self, member: usize, fault: TargetedFault) {
        if !self.faulty {
            return;
        }
        match fault {
            TargetedFault::Crash => self.crash(member),
            TargetedFault::Return => self.crash_and_return(member),
            TargetedFault::Pause => {
                self.machines[member].paused = self.machines[member].engine.is_some()
            }
            TargetedFault::Partition(other) => self.cut.extend([(member, other), (other, member)]),
        }
    }

    /// Heals all partitions, and restarts or resumes all members.
    pub(super) fn recover_all(&mut self) {
        self.cut.clear();
        for member in 0..self.machines.len() {
            self.start(member);
            self.resume(member);
        }
    }

    /// May crash `member` before it persists the snapshot that replaced its log.
    pub(super) fn crash_at_install(&mut self, member: usize) {
        let faults_end = self.plan.faulty.as_micros() + LATE_CRASHES;
        if self.now < faults_end && self.chance(self.plan.crash_at_install) {
            self.counters.uninstalled += 1;
            self.crash_with(member, Some(0));
            let delay = 1 + self.random.below(5 * MS);
            self.after(delay, Event::Start { member });
        }
    }

    /// Takes a snapshot of the entries applied so far, before the next entry is applied.
    pub(super) fn compact_between(&mut self, member: usize) {
        let state = self.state(member);
        let machine = &mut self.machines[member];
        let now = machine.clock(self.now);
        if let Some(engine) = &mut machine.engine {
            engine.compact(now, state.into());
        }
    }
}
