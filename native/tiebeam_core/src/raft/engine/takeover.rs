//! Takeover: an election in which a witness casts the vote of a silent member of a pair of voters.
//!
//! Every ordinary quorum of a pair contains both members, so it intersects the quorum that one of
//! them forms with the witness. That also holds for the neighbouring configurations, because every
//! change to or from a pair is joint. The winner's first entry removes the silent voter from the
//! pair, so the witness is needed only once. The caller ensures that two takeovers never compete.

use alloc::collections::BTreeMap;

use super::configuration::Configuration;
use super::entry::{MemberId, RaftTerm};
use super::message::Cause;
use super::mutation::Mutation;
use super::replica::{Replica, RoleState};
use crate::time::Instant;

/// What a member tracks if its Raft group has a witness.
#[derive(Debug, Clone, Default)]
pub(super) struct Takeover {
    /// The last contact with each voter.
    contacts: BTreeMap<MemberId, Contact>,
    /// The term in which the witness votes for this member, and the voter that it replaces.
    vote: Option<(RaftTerm, MemberId)>,
}

#[derive(Debug, Clone, Copy)]
struct Contact {
    at: Instant,
    /// When the voter last granted a pre-vote.
    pre_vote: Option<Instant>,
}

impl Replica {
    /// Allows takeovers, and makes this member's changes safe for those of others.
    pub(crate) fn enable_takeover(&mut self) {
        self.takeover = Some(Takeover::default());
    }

    /// Records a message from `member`.
    pub(super) fn record_contact(&mut self, member: MemberId, is_pre_vote: bool) {
        let (now, configuration) = (self.now, self.log.configuration());
        let Some(Takeover { contacts, .. }) = &mut self.takeover else {
            return;
        };
        let earlier = contacts.get(&member).and_then(|contact| contact.pre_vote);
        let pre_vote = is_pre_vote.then_some(now).or(earlier);
        contacts.insert(member, Contact { at: now, pre_vote });
        contacts.retain(|&member, _| configuration.votes(member));
    }

    /// The silent voter of a pair without which this member would win an election.
    pub(crate) fn missing_voter(&self, now: Instant) -> Option<MemberId> {
        let contacts = &self.takeover.as_ref()?.contacts;
        if !matches!(self.role, RoleState::PreCandidate(_)) || !self.follows_joint_change() {
            return None;
        }
        let is_recent = |at| now.since(at) < self.settings.election;
        let supports = |voter| {
            let pre_vote = contacts.get(&voter).and_then(|last| last.pre_vote);
            voter == self.me() || pre_vote.is_some_and(is_recent)
        };
        let configuration = self.log.configuration();
        if configuration.majority(self.mutations, &self.lost, supports) {
            return None;
        }
        configuration.paired().copied().find(|voter| {
            let rest = configuration.without_paired(*voter);
            *voter != self.me()
                && !contacts.get(voter).is_some_and(|last| is_recent(last.at))
                && rest.votes(self.me())
                && rest.majority(self.mutations, &self.lost, supports)
        })
    }

    /// Whether the quorums of the previous configuration cannot bypass this member. A leader
    /// without a witness forms a pair in a single step, which is only final once it is committed.
    fn follows_joint_change(&self) -> bool {
        let (index, latest) = self.log.configured();
        index <= self.commit || latest.is_joint() || {
            let previous = self.log.configuration_at(index - 1);
            previous.is_joint() || previous.voters().eq(latest.voters())
        }
    }

    /// Whether `from` claims to lead although this member is the only voter. Only a witness that
    /// forgets a takeover allows that, and following would discard committed entries.
    pub(super) fn is_usurper(&self, from: MemberId) -> bool {
        self.takeover.is_some()
            && self.leader != Some(from)
            && !self.log.configuration().is_joint()
            && self.log.configuration().voters().eq([self.me()])
    }

    /// The term of the last entry that is both committed and on this member's disk.
    pub(crate) fn committed_term(&self) -> RaftTerm {
        let index = self.commit.min(self.log.persisted());
        self.log.term_at(index).unwrap_or(0)
    }

    /// Campaigns for the next term, in which the witness votes instead of `missing`.
    pub(crate) fn take_over(&mut self, now: Instant, missing: MemberId) {
        self.advance(now);
        self.campaign(Cause::Silence);
        if let Some(takeover) = &mut self.takeover {
            takeover.vote = Some((self.hard_state.term, missing));
        }
    }

    /// The configuration whose votes a candidate needs, if the witness votes in its term.
    pub(super) fn takeover_configuration(&self) -> Option<Configuration> {
        let (term, missing) = self.takeover.as_ref()?.vote?;
        (matches!(self.role, RoleState::Candidate(_)) && term == self.hard_state.term)
            .then(|| self.log.configuration().without_paired(missing))
    }

    /// Whether a change of even one voter must be joint.
    pub(super) fn needs_joint_change(&self, current: &Configuration, to: &Configuration) -> bool {
        self.takeover.is_some()
            && (current.has_pair() || to.has_pair())
            && !current.voters().eq(to.voters())
            && !self.mutations.contains(Mutation::PairChangesInOneStep)
    }
}
