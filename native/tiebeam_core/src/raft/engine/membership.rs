//! Membership changes (chapter 4).
//!
//! A configuration takes effect as soon as it is appended (4.1). Quorums of successive
//! configurations must intersect, which holds when a single voter is added or removed. Any other
//! change uses a joint configuration (4.3), which needs both majorities and is left once it is
//! committed.
//!
//! Only one change runs at a time, and none before an entry of the leader's term is committed.
//! Otherwise, two leaders could each hold a change unknown to the other (a bug in the
//! dissertation's single-server changes, found in 2015).
//!
//! New voters start as learners (4.2.1). Any change may add or remove learners, because no quorum
//! depends on them. A leader that is no longer a voter continues without counting itself until its
//! removal is committed (4.2.2), and then transfers leadership, unless it is told to continue.

use alloc::vec::Vec;

use super::configuration::{Configuration, ConfigurationError};
use super::consensus::{Refusal, RequestId};
use super::entry::{Index, MemberId, Payload};
use super::log::MAX_BATCH;
use super::mutation::Mutation;
use super::progress::{Leaving, Progress};
use super::replica::{MAX_WAITING, Replica, RoleState};

/// Maximum lag of a learner's persisted log at promotion, excluding entries in flight. One message
/// covers it, so the Raft group waits at most one round trip.
const MAX_LAG: Index = MAX_BATCH as Index;

const TOO_MANY_MEMBERS: &str = "too many members, including the outgoing voters";

impl Replica {
    pub(super) fn start_change(
        &mut self,
        request: RequestId,
        to: Configuration,
    ) -> Result<(), Refusal> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(self.not_leader());
        };
        if leader.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        let waiting = self.proposals.len();
        if waiting >= MAX_WAITING {
            return Err(Refusal::Busy { waiting });
        }
        let (since, current) = self.log.configured();
        let applied = since <= self.applied || self.mutations.contains(Mutation::TwoChangesAtOnce);
        let committed_in_term =
            self.commit >= leader.first || self.mutations.contains(Mutation::ChangeWithoutNoop);
        if !applied || !committed_in_term || current.is_joint() {
            return Err(Refusal::Changing);
        }
        self.may_vote(current, &to).map_err(Refusal::Change)?;
        let mut demoting = None;
        let next = if self.mutations.contains(Mutation::ChangeWithoutJoint) {
            to
        } else if self.needs_joint_change(current, &to) {
            let learners = to.learners().filter(|&learner| !current.votes(learner));
            let joint = Configuration::joint(to.voters(), current.voters(), learners);
            let joint = joint.map_err(|_| Refusal::Change(TOO_MANY_MEMBERS))?;
            let nodes = current.nodes().chain(to.nodes());
            let joint = joint.on_nodes(nodes.map(|(member, node)| (member, node.clone())));
            demoting = to
                .learners()
                .any(|learner| current.votes(learner))
                .then(|| to.clone());
            joint
        } else {
            next_step(current, to).map_err(Refusal::Change)?
        };
        let joint = next.is_joint();
        let index = self.append_configuration(next);
        if !joint {
            self.proposals
                .insert(index, (self.hard_state.term, request));
        } else if let RoleState::Leader(leader) = &mut self.role {
            (leader.changing, leader.demoting) = (Some(request), demoting);
        }
        Ok(())
    }

    /// Checks that the new voters have caught up, and that a quorum of the new configuration is
    /// responsive. Otherwise the Raft group would stall immediately.
    fn may_vote(&self, current: &Configuration, to: &Configuration) -> Result<(), &'static str> {
        if to.is_joint() {
            return Err("the target configuration must not have outgoing voters");
        }
        for voter in to.voters().filter(|&voter| !current.votes(voter)) {
            if !current.contains(voter) {
                return Err("the new voter is not a member; add it as a learner first");
            }
            if !self.has_log(voter) {
                return Err("the learner to promote has not caught up; retry later");
            }
        }
        let me = self.me();
        if !to.majority(self.mutations, &self.lost, |voter| {
            voter == me || self.active_progress(voter).is_some()
        }) {
            return Err("no quorum of the requested voters is responding");
        }
        Ok(())
    }

    /// Returns a member's progress, if it is responding to this leader.
    fn active_progress(&self, member: MemberId) -> Option<&Progress> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        let progress = leader.others.get(&member)?;
        let sent = progress.acked_round_sent_at?;
        (self.now.since(sent) < self.settings.election).then_some(progress)
    }

    /// Whether a member could vote immediately: it is responsive and nearly caught up.
    pub(crate) fn has_log(&self, member: MemberId) -> bool {
        let is_caught_up = |progress: &Progress| progress.matched + MAX_LAG >= progress.expected;
        member == self.me() && matches!(self.role, RoleState::Leader(_))
            || self.active_progress(member).is_some_and(is_caught_up)
    }

    /// Sets whether this leader continues in its term once it no longer votes. Its commits and its
    /// lease then depend on the voters alone, as they do while its removal is uncommitted.
    pub(crate) fn lead_without_vote(&mut self, continues: bool) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.leads_without_vote = continues;
        }
    }

    fn append_configuration(&mut self, configuration: Configuration) -> Index {
        let index = self.append(Payload::Configuration(configuration));
        self.enroll(index);
        index
    }

    /// Starts replicating to the members of the configuration at `index`. Removed members keep
    /// receiving entries until they learn of their removal.
    fn enroll(&mut self, index: Index) {
        let me = self.me();
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let configuration = self.log.configuration();
        for member in configuration.members().filter(|&member| member != me) {
            let fresh = || Progress::new(index - 1);
            let progress = leader.others.entry(member).or_insert_with(fresh);
            progress.leaving = None;
        }
        for (&member, progress) in &mut leader.others {
            if !configuration.contains(member) {
                let leaving = Leaving { index, until: None };
                progress.leaving.get_or_insert(leaving);
            }
        }
    }

    /// Stops sending to removed members, once they know of their removal or after two election
    /// timeouts. Called with each heartbeat.
    pub(super) fn drop_removed_peers(&mut self) {
        let (now, commit) = (self.now, self.commit);
        let timeout = self.settings.election.times(2);
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        leader.others.retain(|_, progress| {
            let Some(leaving) = &mut progress.leaving else {
                return true;
            };
            if commit < leaving.index {
                return true;
            }
            let until = *leaving.until.get_or_insert(now + timeout);
            let is_notified = progress.matched.min(progress.sent_commit) >= leaving.index;
            !is_notified && now < until
        });
    }

    /// Completes a committed change: leaves a joint configuration, or transfers leadership if this
    /// member no longer votes. A leader that inherited the change first waits for an entry of its
    /// own term to commit.
    pub(super) fn conclude_change(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let (since, configuration) = self.log.configured();
        if since > self.commit || self.commit < leader.first || leader.transfer.is_some() {
            return;
        }
        let may_lead = configuration.votes(self.settings.me)
            || leader.leads_without_vote
            || self.mutations.contains(Mutation::RemovedLeaderStays);
        if configuration.is_joint() {
            let request = leader.changing.take();
            let next = leader.demoting.take();
            let next = next.unwrap_or_else(|| configuration.without_outgoing());
            let index = self.append_configuration(next);
            if let Some(request) = request {
                self.proposals
                    .insert(index, (self.hard_state.term, request));
            }
        } else if !may_lead && self.start_transfer(None).is_err() {
            self.follow(self.hard_state.term, None);
        }
    }
}

/// The next configuration on the way from `current` to `to`.
fn next_step(current: &Configuration, to: Configuration) -> Result<Configuration, &'static str> {
    let nodes = |configuration: &Configuration| {
        let nodes = configuration.nodes();
        nodes
            .map(|(member, node)| (member, node.clone()))
            .collect::<Vec<_>>()
    };
    let joined = to.voters().filter(|&voter| !current.votes(voter)).count();
    let removed = current.voters().filter(|&voter| !to.votes(voter)).count();
    let known = nodes(current).into_iter().chain(nodes(&to));
    let step = if joined + removed <= 1 {
        to.clone()
    } else {
        let joint = Configuration::joint(to.voters(), current.voters(), to.learners());
        joint.map_err(|error| match error {
            ConfigurationError::VoterLearns(_) => {
                "cannot demote a voter in a joint change; use a separate change"
            }
            _ => TOO_MANY_MEMBERS,
        })?
    };
    Ok(step.on_nodes(known))
}
