//! Raft group membership (dissertation, chapter 4) and quorum calculation.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::entry::{Index, MemberId};
use super::mutation::{Mutation, Mutations};
use crate::identity::NodeName;

/// Maximum number of voters. Each adds a message to every commit, and nine already tolerate four
/// failures.
pub const MAX_VOTERS: usize = 9;

/// Maximum number of members, including learners, because the count is encoded in one byte. At this
/// size, the leader sends about 5,000 heartbeats per second.
pub const MAX_MEMBERS: usize = 255;

/// The members of a Raft group. While `outgoing` is not empty, the configuration is joint (4.3): a
/// quorum needs a majority of both the new and the outgoing voters.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Configuration {
    voters: BTreeSet<MemberId>,
    outgoing: BTreeSet<MemberId>,
    learners: BTreeSet<MemberId>,
    /// Node name of each member, if known.
    nodes: BTreeMap<MemberId, NodeName>,
}

/// Error returned for an invalid configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConfigurationError {
    /// There are no voters.
    #[error("a Raft group needs at least one voter")]
    NoVoters,
    /// There are more than [`MAX_VOTERS`] voters.
    #[error("too many voters: {count}, the limit is {MAX_VOTERS}")]
    TooManyVoters {
        /// The number of voters.
        count: usize,
    },
    /// There are more than [`MAX_MEMBERS`] members.
    #[error("too many members: {count}, the limit is {MAX_MEMBERS}")]
    TooManyMembers {
        /// The number of members.
        count: usize,
    },
    /// A voter is listed as a learner too.
    #[error("member {0} cannot be both a voter and a learner")]
    VoterLearns(MemberId),
}

impl Configuration {
    /// Creates a configuration with the given voters and non-voting learners.
    ///
    /// # Errors
    ///
    /// See [`ConfigurationError`].
    pub fn new(
        voters: impl IntoIterator<Item = MemberId>,
        learners: impl IntoIterator<Item = MemberId>,
    ) -> Result<Self, ConfigurationError> {
        Self::joint(voters, [], learners)
    }

    /// Creates a joint configuration in which `voters` replace `outgoing`.
    ///
    /// # Errors
    ///
    /// See [`ConfigurationError`].
    pub fn joint(
        voters: impl IntoIterator<Item = MemberId>,
        outgoing: impl IntoIterator<Item = MemberId>,
        learners: impl IntoIterator<Item = MemberId>,
    ) -> Result<Self, ConfigurationError> {
        let configuration = Self {
            voters: voters.into_iter().collect(),
            outgoing: outgoing.into_iter().collect(),
            learners: learners.into_iter().collect(),
            nodes: BTreeMap::new(),
        };
        if configuration.voters.is_empty() {
            return Err(ConfigurationError::NoVoters);
        }
        let count = configuration.voters.len().max(configuration.outgoing.len());
        if count > MAX_VOTERS {
            return Err(ConfigurationError::TooManyVoters { count });
        }
        let count = configuration.members().count();
        if count > MAX_MEMBERS {
            return Err(ConfigurationError::TooManyMembers { count });
        }
        if let Some(&both) = configuration
            .learners
            .iter()
            .find(|&&member| configuration.votes(member))
        {
            return Err(ConfigurationError::VoterLearns(both));
        }
        Ok(configuration)
    }

    /// Attaches node names to the members. They do not affect consensus, but are replicated with
    /// the configuration so that every reader of the log knows which nodes to contact.
    #[must_use]
    pub fn on_nodes(mut self, nodes: impl IntoIterator<Item = (MemberId, NodeName)>) -> Self {
        let known = nodes
            .into_iter()
            .filter(|&(member, _)| self.contains(member));
        self.nodes = known.collect();
        self
    }

    /// The node of a member.
    pub fn node(&self, member: MemberId) -> Option<&NodeName> {
        self.nodes.get(&member)
    }

    /// The members whose node is known, in order.
    pub fn nodes(&self) -> impl Iterator<Item = (MemberId, &NodeName)> + '_ {
        self.nodes.iter().map(|(&member, node)| (member, node))
    }

    /// The member on a node.
    pub fn member_on(&self, node: &NodeName) -> Option<MemberId> {
        let found = self.nodes.iter().find(|(_, name)| *name == node);
        found.map(|(&member, _)| member)
    }

    /// The voters.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.voters.iter().copied()
    }

    /// The outgoing voters, whose majority is also required. Empty unless the configuration is
    /// joint.
    pub fn outgoing(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.outgoing.iter().copied()
    }

    /// The learners, which replicate the log but do not vote (4.2.1).
    pub fn learners(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.learners.iter().copied()
    }

    /// All members, sorted and deduplicated.
    pub fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        let voting: BTreeSet<MemberId> = self.voters.union(&self.outgoing).copied().collect();
        voting
            .union(&self.learners)
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
    }

    /// Whether this is a joint configuration, whose quorum needs two majorities.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `member` votes, in either half.
    pub fn votes(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.outgoing.contains(&member)
    }

    /// Whether `member` belongs to the configuration, voting or not.
    pub fn contains(&self, member: MemberId) -> bool {
        self.votes(member) || self.learners.contains(&member)
    }

    /// The same configuration without the outgoing voters (4.3).
    pub(super) fn without_outgoing(&self) -> Self {
        let incoming = Self {
            outgoing: BTreeSet::new(),
            ..self.clone()
        };
        let nodes = self.nodes.clone();
        incoming.on_nodes(nodes)
    }

    /// The members of each half that has exactly two voters.
    pub(super) fn paired(&self) -> impl Iterator<Item = &MemberId> {
        let halves = [&self.voters, &self.outgoing].into_iter();
        halves.filter(|half| half.len() == 2).flatten()
    }

    /// Whether either half has exactly two voters.
    pub(crate) fn has_pair(&self) -> bool {
        self.paired().next().is_some()
    }

    /// The same configuration, in which no half of two voters contains `member`.
    pub(super) fn without_paired(&self, member: MemberId) -> Self {
        let mut rest = self.clone();
        for half in [&mut rest.voters, &mut rest.outgoing] {
            if half.len() == 2 {
                half.remove(&member);
            }
        }
        rest.on_nodes(self.nodes.clone())
    }

    /// The number of listed members; a member in both halves counts twice.
    pub(super) fn count(&self) -> usize {
        self.voters.len() + self.outgoing.len() + self.learners.len()
    }

    /// Approximate encoded size, in bytes.
    pub(super) fn weight(&self) -> usize {
        let nodes = self.nodes.values().map(|node| 10 + node.as_str().len());
        8 * self.count() + nodes.sum::<usize>()
    }

    /// Returns the highest value that a quorum has reached. A joint configuration needs both
    /// majorities.
    ///
    /// `lost` members can never reply again, because their nodes returned with new member IDs. If
    /// they are exactly half of the voters, no majority remains, and all other voters together
    /// count as a quorum: that set intersects every earlier and later majority. This keeps a
    /// two-voter group available after one voter loses its state. If more than half are lost,
    /// entries that only they acknowledged may be lost too, so the Raft group waits for an operator
    /// to force recovery.
    pub(super) fn quorum_value<T: Ord + Copy>(
        &self,
        mutations: Mutations,
        lost: &BTreeSet<MemberId>,
        reached: impl Fn(MemberId) -> T,
    ) -> Option<T> {
        let half = |members: &BTreeSet<MemberId>| {
            let lost_count = members.intersection(lost).count();
            let half_lost = lost_count > 0
                && (2 * lost_count == members.len() || mutations.contains(Mutation::AnyNumberLost));
            if half_lost {
                return members
                    .difference(lost)
                    .map(|&member| reached(member))
                    .min();
            }
            let mut all: Vec<T> = members.iter().map(|&member| reached(member)).collect();
            if mutations.contains(Mutation::LearnersCount) {
                all.extend(self.learners.iter().map(|&member| reached(member)));
            }
            all.sort_unstable_by(|a, b| b.cmp(a));
            // A majority of n members is n / 2 + 1, so the value at index n / 2 is the one that all
            // of them have reached.
            let mut last = all.len() / 2;
            if mutations.contains(Mutation::HalfIsMajority) && all.len().is_multiple_of(2) {
                last = last.saturating_sub(1);
            }
            if mutations.contains(Mutation::MinorityCommits) {
                last = last.saturating_sub(1);
            }
            all.get(last).copied()
        };
        let now = half(&self.voters)?;
        if self.outgoing.is_empty() || mutations.contains(Mutation::JointNeedsOneMajority) {
            return Some(now);
        }
        Some(now.min(half(&self.outgoing)?))
    }

    /// Whether `predicate` holds for a quorum.
    pub(crate) fn majority(
        &self,
        mutations: Mutations,
        lost: &BTreeSet<MemberId>,
        predicate: impl Fn(MemberId) -> bool,
    ) -> bool {
        self.quorum_value(mutations, lost, predicate) == Some(true)
    }

    /// Highest log index replicated on a quorum.
    pub(super) fn committed(
        &self,
        mutations: Mutations,
        lost: &BTreeSet<MemberId>,
        matched: impl Fn(MemberId) -> Index,
    ) -> Index {
        self.quorum_value(mutations, lost, matched).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    const NONE: BTreeSet<MemberId> = BTreeSet::new();

    fn ids(numbers: &[u64]) -> Vec<MemberId> {
        numbers.iter().copied().map(MemberId).collect()
    }

    fn matched(table: &[(u64, Index)]) -> impl Fn(MemberId) -> Index {
        let table = table.to_vec();
        move |member| {
            table
                .iter()
                .find(|(id, _)| *id == member.0)
                .map_or(0, |&(_, index)| index)
        }
    }

    #[test]
    fn commit_index_requires_majority() {
        let mutations = Mutations::NONE;
        let three = Configuration::new(ids(&[1, 2, 3]), []).unwrap();
        assert_eq!(
            three.committed(mutations, &NONE, matched(&[(1, 9), (2, 7), (3, 4)])),
            7
        );
        let four = Configuration::new(ids(&[1, 2, 3, 4]), []).unwrap();
        assert_eq!(
            four.committed(mutations, &NONE, matched(&[(1, 9), (2, 7), (3, 4), (4, 1)])),
            4
        );
        let one = Configuration::new(ids(&[1]), []).unwrap();
        assert_eq!(one.committed(mutations, &NONE, matched(&[(1, 5)])), 5);
    }

    #[test]
    fn joint_configuration_needs_both_majorities() {
        let joint = Configuration::joint(ids(&[3, 4, 5]), ids(&[1, 2, 3]), []).unwrap();
        let mutations = Mutations::NONE;
        assert!(!joint.majority(mutations, &NONE, |member| member.0 >= 3));
        assert!(!joint.majority(mutations, &NONE, |member| member.0 <= 3));
        assert!(joint.majority(mutations, &NONE, |member| [2, 3, 4].contains(&member.0)));
        assert_eq!(
            joint.committed(
                mutations,
                &NONE,
                matched(&[(1, 9), (2, 9), (3, 9), (4, 2), (5, 1)])
            ),
            2
        );
    }

    #[test]
    fn even_group_survives_losing_half_permanently() {
        let lost = |numbers: &[u64]| ids(numbers).into_iter().collect::<BTreeSet<_>>();
        let mutations = Mutations::NONE;
        let two = Configuration::new(ids(&[1, 2]), []).unwrap();
        // An entry that only the lost member had is not committed.
        let reached = matched(&[(1, 5), (2, 9)]);
        assert_eq!(two.committed(mutations, &lost(&[2]), reached), 5);
        let four = Configuration::new(ids(&[1, 2, 3, 4]), []).unwrap();
        let reached = || matched(&[(1, 5), (2, 7), (3, 9), (4, 9)]);
        assert_eq!(four.committed(mutations, &lost(&[3, 4]), reached()), 5);
        assert_eq!(four.committed(mutations, &lost(&[4]), reached()), 7);
        let three = Configuration::new(ids(&[1, 2, 3]), []).unwrap();
        assert!(!three.majority(mutations, &lost(&[2, 3]), |member| member.0 == 1));
    }

    #[test]
    fn learners_do_not_count() {
        let with = Configuration::new(ids(&[1, 2, 3]), ids(&[4, 5])).unwrap();
        assert!(!with.majority(Mutations::NONE, &NONE, |member| {
            [1, 4, 5].contains(&member.0)
        }));
        assert_eq!(with.members().collect::<Vec<_>>(), ids(&[1, 2, 3, 4, 5]));
    }

    #[test]
    fn invalid_configuration_is_rejected() {
        let error = |voters: Vec<MemberId>, learners: Vec<MemberId>| {
            Configuration::new(voters, learners).unwrap_err()
        };
        assert_eq!(error(vec![], vec![]), ConfigurationError::NoVoters);
        let many = ids(&(1..=10).collect::<Vec<_>>());
        assert_eq!(
            error(many, vec![]),
            ConfigurationError::TooManyVoters { count: 10 }
        );
        let learners = ids(&(2..=MAX_MEMBERS as u64 + 1).collect::<Vec<_>>());
        assert_eq!(
            error(ids(&[1]), learners),
            ConfigurationError::TooManyMembers {
                count: MAX_MEMBERS + 1
            }
        );
        assert_eq!(
            error(ids(&[1]), ids(&[1])),
            ConfigurationError::VoterLearns(MemberId(1))
        );
    }
}
