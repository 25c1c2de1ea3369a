//! Succession: a forcibly bootstrapped Raft group replaces one that lost its quorum.
//!
//! The new group ID is derived from the old one, so every node can distinguish a successor from an
//! unrelated Raft group. Nodes switch to the successor automatically, with two exceptions that are
//! left to an operator: nodes that still see a quorum of the old group, and voters that restarted
//! with their disks, which may hold entries that the successor lacks.

use crate::hash::siphash;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;

/// Mask of the random bits in a group ID, so that repeated forced bootstraps get different IDs.
const RANDOM_MASK: u64 = 0xffff;

/// Derives the ID of a successor of `group`.
pub(super) fn successor(group: u64, chance: u64) -> u64 {
    let chance = chance & RANDOM_MASK;
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&group.to_be_bytes());
    bytes[8..].copy_from_slice(&chance.to_be_bytes());
    siphash(&bytes) & !RANDOM_MASK | chance
}

/// Whether `newer` was forcibly bootstrapped from `older`. The false positive rate is 1 in 2^48.
pub(crate) fn succeeds(newer: u64, older: u64) -> bool {
    successor(older, newer) == newer
}

/// Derives the ID of a group that is forced from `group` after that has yielded. A node that has
/// yielded follows only such a group: an earlier successor may be the one that it has yielded to.
pub(crate) fn revival(group: u64, chance: u64) -> u64 {
    successor(!group, chance)
}

/// Whether `newer` is a [`revival`] of `older`.
pub(crate) fn revives(newer: u64, older: u64) -> bool {
    succeeds(newer, !older)
}

impl Member {
    /// Whether this node switches to `group`, as the successor of its own that lost its quorum.
    pub(crate) fn is_superseded_by(&self, cx: &Context, group: u64) -> bool {
        let is_present = |&voter: &MemberId| {
            let peer = cx.peers.node_of(voter).and_then(|node| cx.peers.get(node));
            let record = peer.filter(|peer| peer.up).and_then(|peer| peer.record());
            voter == cx.member || record.is_some_and(|record| record.group == self.group())
        };
        let voters = || self.configuration().voters();
        let sees_majority = 2 * voters().filter(is_present).count() > voters().count()
            && !cx.mutations.contains(Mutation::SuccessorBesideMajority);
        // A voter that has seen no leader since its restart may hold entries that the others lack.
        let may_have_more = self.configuration().votes(cx.member) && !self.had_leader;
        let is_forced = succeeds(group, self.group()) || revives(group, self.group());
        is_forced && !sees_majority && !may_have_more
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_id_identifies_its_predecessor() {
        let (first, second) = (successor(7, 1), successor(7, 2));
        assert!(succeeds(first, 7) && succeeds(second, 7) && first != second);
        assert!(succeeds(successor(first, 9), first));
        assert!(!succeeds(7, first) && !succeeds(first, 8) && !succeeds(first, second));
    }
}
