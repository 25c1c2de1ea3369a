//! Leader election: pre-votes (9.6), votes (3.4, 3.6.1), and early votes cast while a lease may
//! still be valid.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::entry::{HardState, Index, MemberId, PersistToken, RaftTerm};
use super::message::{Cause, Message};
use super::mutation::Mutation;
use super::replica::{Replica, RoleState};

/// The votes that a candidate has received.
#[derive(Debug, Clone)]
pub(super) struct Votes {
    cause: Cause,
    votes: BTreeMap<MemberId, bool>,
    /// Whether a voter acknowledged a lease that may still be valid.
    early: bool,
    /// The write that must be persisted before this member's own vote counts.
    own_vote: Option<PersistToken>,
}

impl Replica {
    /// Whether a lease may depend on this member's acknowledgement: it heard from a leader within
    /// the last election timeout (6.4.1).
    fn is_early(&self) -> bool {
        self.last_leader_contact
            .is_some_and(|last_contact| self.now.since(last_contact) < self.settings.election)
    }

    /// Handles the hint that `member` is down. Leases that this member acknowledged stay valid; see
    /// [`Message::Vote`].
    pub(super) fn forget(&mut self, member: MemberId) {
        if self.leader == Some(member) && matches!(self.role, RoleState::Follower) {
            self.leader = None;
            self.forgotten = true;
            self.expedite_election();
        }
    }

    /// Whether a lease that this member acknowledged may outlast the wait of `candidate`, whose
    /// election timeout is shorter.
    fn outlasts(&self, candidate: MemberId) -> bool {
        let waits_until = self.now + self.election_timeout_of(candidate);
        self.last_leader_contact
            .is_some_and(|last_contact| last_contact + self.settings.election > waits_until)
            && !self.mutations.contains(Mutation::VoteOutlastedByLease)
    }

    /// Records that the Raft group is new, so that no lease can depend on this member.
    pub(crate) fn clear_leader_contact(&mut self) {
        self.last_leader_contact = None;
    }

    /// Makes this leader campaign for a term above `term`, unless its own is higher already.
    pub(crate) fn advance_term(&mut self, term: RaftTerm) {
        let RoleState::Leader(leader) = &self.role else {
            return;
        };
        if term >= self.hard_state.term && self.now >= leader.exclusive_from {
            self.follow(term, None);
            self.campaign(Cause::Released);
        }
    }

    /// Requests pre-votes (9.6). No member's term changes.
    pub(super) fn request_pre_votes(&mut self) {
        self.leader = None;
        self.role = RoleState::PreCandidate(Votes {
            cause: Cause::Silence,
            votes: BTreeMap::from([(self.me(), true)]),
            early: false,
            own_vote: None,
        });
        self.schedule_pre_vote_retry();
        self.send_vote_requests(true, self.hard_state.term.saturating_add(1), Cause::Silence);
        self.tally();
    }

    /// Starts an election for the next term (3.4).
    pub(super) fn campaign(&mut self, cause: Cause) {
        let early = self.is_early() && cause != Cause::Released;
        let Some(term) = self.hard_state.term.checked_add(1) else {
            return;
        };
        self.follow(term, None);
        self.set_hard(HardState {
            term,
            vote: Some(self.me()),
        });
        let own = Some(self.writes.gate());
        self.role = RoleState::Candidate(Votes {
            cause,
            votes: BTreeMap::new(),
            early,
            own_vote: own,
        });
        self.send_vote_requests(false, term, cause);
    }

    fn send_vote_requests(&mut self, pre: bool, term: RaftTerm, cause: Cause) {
        let (last, last_term) = (self.log.last(), self.log.last_term());
        let configuration = self.log.configuration();
        let me = self.me();
        let others: Vec<MemberId> = configuration
            .members()
            .filter(|&to| to != me && configuration.votes(to))
            .collect();
        for to in others {
            self.send_in(
                term,
                to,
                Message::RequestVote {
                    pre,
                    last,
                    last_term,
                    cause,
                },
            );
        }
    }

    /// Counts this member's own vote once it is persisted, like any other vote.
    pub(super) fn count_own_vote(&mut self) {
        let me = self.me();
        let RoleState::Candidate(votes) = &self.role else {
            return;
        };
        if votes
            .own_vote
            .is_none_or(|token| !self.writes.is_done(token))
        {
            return;
        }
        if let RoleState::Candidate(votes) = &mut self.role {
            votes.own_vote = None;
            votes.votes.insert(me, true);
        }
        self.tally();
    }

    pub(super) fn on_request_vote(
        &mut self,
        from: MemberId,
        term: RaftTerm,
        pre: bool,
        end: (Index, RaftTerm),
        cause: Cause,
    ) {
        let early = self.is_early();
        // A leader, or a member in contact with one, rejects vote requests (4.2.3), unless that
        // leader requested the election or is down.
        let content = matches!(self.role, RoleState::Leader(_)) || (early && !self.forgotten);
        if content && cause == Cause::Silence || self.outlasts(from) && cause != Cause::Released {
            self.send(
                from,
                Message::Vote {
                    pre,
                    granted: false,
                    early: false,
                },
            );
            return;
        }
        if term > self.hard_state.term && !pre {
            self.follow(term, None);
        }
        let free = match self.hard_state.vote {
            Some(voted) => voted == from || self.mutations.contains(Mutation::VotesTwice),
            None => self.leader.is_none(),
        };
        let is_term_valid = if pre {
            term > self.hard_state.term
        } else {
            term == self.hard_state.term && free
        };
        let is_up_to_date = self.log.is_covered_by(end.0, end.1)
            || self.mutations.contains(Mutation::VoteIgnoresLog);
        let granted = is_term_valid && is_up_to_date;
        if granted && !pre {
            self.set_hard(HardState {
                term,
                vote: Some(from),
            });
            self.postpone_election();
        }
        if granted && pre {
            self.defer_to(from);
        }
        let early = early && cause != Cause::Released;
        // A granted pre-vote carries the candidate's future term, so that it is not mistaken for a
        // reply to a later request.
        let reply_term = if granted { term } else { self.hard_state.term };
        self.send_in(
            reply_term,
            from,
            Message::Vote {
                pre,
                granted,
                early,
            },
        );
    }

    /// Breaks the tie between two pre-candidates. At high latency both would otherwise win their
    /// pre-votes, and split the vote. A member gives way once per term, in case the other cannot
    /// win.
    fn defer_to(&mut self, candidate: MemberId) {
        let term = self.hard_state.term;
        if matches!(self.role, RoleState::PreCandidate(_))
            && candidate < self.me()
            && self.deferred_in.replace(term) != Some(term)
        {
            self.follow(term, None);
        }
    }

    pub(super) fn on_vote(
        &mut self,
        from: MemberId,
        term: RaftTerm,
        pre: bool,
        granted: bool,
        early: bool,
    ) {
        if term > self.hard_state.term && !(pre && granted) {
            self.follow(term, None);
            return;
        }
        let votes = match &mut self.role {
            RoleState::PreCandidate(votes) if pre => {
                if granted && term != self.hard_state.term + 1 {
                    return;
                }
                votes
            }
            RoleState::Candidate(votes) if !pre && term == self.hard_state.term => votes,
            _ => return,
        };
        votes.votes.insert(from, granted);
        votes.early |= granted && early;
        self.tally();
    }

    /// Counts the votes.
    fn tally(&mut self) {
        let (RoleState::PreCandidate(votes) | RoleState::Candidate(votes)) = &self.role else {
            return;
        };
        let takeover = self.takeover_configuration();
        let configuration = takeover.as_ref().unwrap_or(self.log.configuration());
        let won = configuration.majority(self.mutations, &self.lost, |member| {
            votes.votes.get(&member) == Some(&true)
        });
        let lost = !configuration.majority(self.mutations, &self.lost, |member| {
            votes.votes.get(&member) != Some(&false)
        });
        let (early, cause) = (votes.early, votes.cause);
        match &self.role {
            RoleState::PreCandidate(_) if won => self.campaign(cause),
            RoleState::Candidate(_) if won => self.become_leader(early, takeover),
            RoleState::PreCandidate(_) if lost => {
                self.follow(self.hard_state.term, None);
                self.schedule_pre_vote_retry();
            }
            _ if lost => self.follow(self.hard_state.term, None),
            _ => {}
        }
    }
}
