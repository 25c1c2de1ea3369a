//! Successors: a group that was founded by force replaces one that lost its majority.
//!
//! The number of the new group is made from that of the old one. So every node can tell a successor from a stranger,
//! without a message that older versions do not know. Nodes of the old group follow by themselves, except for two
//! kinds: nodes that see a majority of the old group, which then is not lost, and voters that came back with their
//! disks, which may have entries that the successor lacks. An operator decides about these.

use super::Group;
use super::config::Founding;
use crate::hash::siphash;
use crate::leadership::entry::MemberId;
use crate::leadership::mutation::Mutation;

/// The random part of a number: a group may be founded by force more than once, with different numbers.
const CHANCE: u64 = 0xffff;

/// The number of a successor of `group`.
pub(super) fn successor(group: u64, chance: u64) -> u64 {
    let chance = chance & CHANCE;
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&group.to_be_bytes());
    bytes[8..].copy_from_slice(&chance.to_be_bytes());
    siphash(&bytes) & !CHANCE | chance
}

/// Whether `later` was founded by force from `earlier`. For two unrelated groups the answer is wrong once in 2^48.
fn succeeds(later: u64, earlier: u64) -> bool {
    successor(earlier, later) == later
}

impl Group {
    /// Leaves a lost group for its successor. Returns whether this node does so.
    pub(super) fn follow_successor(&mut self, founding: &Founding) -> bool {
        let lost = self
            .group()
            .is_some_and(|group| succeeds(founding.group, group))
            && self.forced.is_none()
            && !self.sees_majority()
            && !self.may_have_more();
        if lost {
            // Requests that wait for an answer are repeated in the new group, as after a change of leader.
            self.engine = None;
            self.last_reported.enters_group();
            self.agree(founding.clone());
        }
        lost
    }

    /// Whether this node sees a majority of its group's voters.
    fn sees_majority(&self) -> bool {
        let Some(engine) = &self.engine else {
            return false;
        };
        let group = self.group();
        let here = |member: MemberId| {
            member == self.member
                || self.peers.node_of(member).is_some_and(|node| {
                    let peer = self.peers.get(node);
                    let founding = peer.filter(|peer| peer.up).and_then(|peer| peer.founding());
                    founding.is_some_and(|founding| Some(founding.group) == group)
                })
        };
        let voters = engine.configuration().voters();
        let (count, seen) = voters.fold((0, 0), |(count, seen), voter| {
            (count + 1, seen + usize::from(here(voter)))
        });
        2 * seen > count && !self.switched.off(Mutation::SuccessorBesideMajority)
    }

    /// Whether this node is a voter that came back with its disk and has heard no leader since: it may have entries
    /// that the others lack.
    fn may_have_more(&self) -> bool {
        let votes = self
            .engine
            .as_ref()
            .is_some_and(|engine| engine.configuration().votes(self.member));
        votes && !self.last_reported.was_led()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_is_known_by_its_number() {
        let (first, second) = (successor(7, 1), successor(7, 2));
        assert!(succeeds(first, 7) && succeeds(second, 7) && first != second);
        assert!(succeeds(successor(first, 9), first));
        assert!(!succeeds(7, first) && !succeeds(first, 8) && !succeeds(first, second));
    }
}
