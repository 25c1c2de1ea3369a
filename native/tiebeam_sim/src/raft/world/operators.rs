//! Two uncoordinated operators that request membership changes.

use tiebeam_core::raft::{Configuration, MemberId, Refusal, RequestId};

use super::{Event, MS, World, majorities};
use crate::raft::engine::Engine;

impl<E: Engine> World<E> {
    /// Gives an operator its turn.
    pub(super) fn operator(&mut self, repeat: bool) {
        let (true, Some((min, max))) = (self.faulty, self.plan.operators) else {
            return;
        };
        if repeat {
            let gap = self.random_between((min * MS, max * MS));
            self.after(gap, Event::Operator { repeat });
        }
        let Some(leader) = self.leader() else {
            return;
        };
        if self.machines[leader].paused {
            return;
        }
        let current = self.configuration(leader).clone();
        // Try harder to find a valid change when triggered by an election.
        let tries = if repeat { 1 } else { 8 };
        let change = (0..tries).find_map(|_| self.random_change(leader, &current));
        if let Some(to) = change {
            self.change_members(leader, to);
        }
    }

    /// Asks the leader to remove a member. Returns whether it accepted.
    pub fn remove(&mut self, member: usize) -> bool {
        let (Some(leader), id) = (self.leader(), self.machines[member].id) else {
            return false;
        };
        let current = self.configuration(leader);
        let voters = current.voters().filter(|&voter| voter != id);
        let learners = current.learners().filter(|&learner| learner != id);
        let to = Configuration::new(voters, learners);
        to.is_ok_and(|to| self.change_members(leader, to))
    }

    /// Proposes a membership change to `leader`. Returns whether it accepted.
    fn change_members(&mut self, leader: usize, to: Configuration) -> bool {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        let mut refused = None;
        self.dispatch(leader, |engine, now| {
            refused = engine.change(now, request, to).err();
        });
        self.counters.collided += u64::from(refused == Some(Refusal::Changing));
        refused.is_none()
    }

    /// Picks a random change that adds, removes or replaces a member, possibly the leader.
    fn random_change(&mut self, leader: usize, current: &Configuration) -> Option<Configuration> {
        let is_alive =
            |member: &MemberId| self.machines.iter().any(|machine| machine.id == *member);
        let mut voters: Vec<MemberId> = current.voters().collect();
        let mut learners: Vec<MemberId> = current.learners().filter(is_alive).collect();
        let outsiders = self.machines.iter().map(|machine| machine.id);
        let outsiders: Vec<MemberId> = outsiders.filter(|&id| !current.contains(id)).collect();
        let lost = voters.iter().position(|voter| !is_alive(voter));
        let floor = self.plan.members.div_ceil(2);
        let mut any = |count: usize| self.random.below(count as u64) as usize;
        let kind = any(10);
        // A voter that lost its disk is removed first.
        let leaver = lost.unwrap_or_else(|| any(voters.len()));
        match kind {
            0..=2 if !outsiders.is_empty() => learners.push(outsiders[any(outsiders.len())]),
            3 | 4 if !learners.is_empty() => voters.push(learners.swap_remove(any(learners.len()))),
            5 if voters.len() > floor => {
                voters.swap_remove(leaver);
            }
            6 | 7 if !learners.is_empty() => {
                voters[leaver] = learners.swap_remove(any(learners.len()));
            }
            8 if voters.len() > floor => {
                let id = self.machines[leader].id;
                voters.retain(|&voter| voter != id);
            }
            9 if !learners.is_empty() && any(4) > 0 => {
                // Promote all learners together, through a joint configuration.
                voters.append(&mut learners);
                if voters.len() > self.plan.members {
                    voters.remove(leaver.min(voters.len() - 1));
                }
            }
            9 if !learners.is_empty() => {
                learners.swap_remove(any(learners.len()));
            }
            _ => return None,
        }
        // Never request a configuration that cannot form a quorum.
        let to = Configuration::new(voters, learners).ok()?;
        let is_alive = |member| self.machines.iter().any(|machine| machine.id == member);
        majorities(&to, is_alive).then_some(to)
    }
}
