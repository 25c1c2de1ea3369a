//! Leader election: pre-votes (9.6), votes (3.4, 3.6.1), and early votes cast while a lease may
//! still be valid.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::entry::{HardState, Index, MemberId, PersistToken, RaftTerm};
use super::message::{Cause, Message};
use super::mutation::Mutation;
use super::replica::{Part, Replica};

/// The votes that a candidate has received.
#[derive(Debug, Clone)]
pub(super) struct Poll {
    cause: Cause,
    votes: BTreeMap<MemberId, bool>,
    /// Whether a voter acknowledged a lease that may still be valid.
    early: bool,
    /// The write that must be persisted before this member's own vote counts.
    own: Option<PersistToken>,
}

impl Replica {
    /// Whether a lease may depend on this member's acknowledgement: it heard from a leader within
    /// the last election timeout (6.4.1).
    fn is_early(&self) -> bool {
        self.heard
            .is_some_and(|heard| self.now.since(heard) < self.settings.election)
    }

    /// Handles the hint that `who` is down. Leases that this member acknowledged stay valid; see
    /// [`Message::Vote`].
    pub(super) fn forget(&mut self, who: MemberId) {
        if self.leader == Some(who) && matches!(self.part, Part::Follower) {
            self.leader = None;
            self.forgotten = true;
            self.hasten_election();
        }
    }

    /// Requests pre-votes (9.6). No member's term changes.
    pub(super) fn ask(&mut self) {
        self.leader = None;
        self.part = Part::PreCandidate(Poll {
            cause: Cause::Silence,
            votes: BTreeMap::from([(self.me(), true)]),
            early: false,
            own: None,
        });
        self.ask_again_soon();
        self.send_polls(true, self.hard.term.saturating_add(1), Cause::Silence);
        self.tally();
    }

    /// Starts an election for the next term (3.4).
    pub(super) fn campaign(&mut self, cause: Cause) {
        let early = self.is_early() && cause != Cause::Released;
        let Some(term) = self.hard.term.checked_add(1) else {
            return;
        };
        self.follow(term, None);
        self.set_hard(HardState {
            term,
            vote: Some(self.me()),
        });
        let own = Some(self.writes.gate());
        self.part = Part::Candidate(Poll {
            cause,
            votes: BTreeMap::new(),
            early,
            own,
        });
        self.send_polls(false, term, cause);
    }

    fn send_polls(&mut self, pre: bool, term: RaftTerm, cause: Cause) {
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
                Message::Poll {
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
        let Part::Candidate(poll) = &self.part else {
            return;
        };
        if poll.own.is_none_or(|token| !self.writes.is_done(token)) {
            return;
        }
        if let Part::Candidate(poll) = &mut self.part {
            poll.own = None;
            poll.votes.insert(me, true);
        }
        self.tally();
    }

    pub(super) fn on_poll(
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
        let content = matches!(self.part, Part::Leader(_)) || (early && !self.forgotten);
        if content && cause == Cause::Silence {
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
        if term > self.hard.term && !pre {
            self.follow(term, None);
        }
        let free = match self.hard.vote {
            Some(voted) => voted == from || self.switched.off(Mutation::VotesTwice),
            None => self.leader.is_none(),
        };
        let timely = if pre {
            term > self.hard.term
        } else {
            term == self.hard.term && free
        };
        let covered =
            self.log.is_covered_by(end.0, end.1) || self.switched.off(Mutation::VoteIgnoresLog);
        let granted = timely && covered;
        if granted && !pre {
            self.set_hard(HardState {
                term,
                vote: Some(from),
            });
            self.postpone_election();
        }
        let early = early && cause != Cause::Released;
        // A granted pre-vote carries the candidate's future term, so that it is not mistaken for a
        // reply to a later request.
        let said = if granted { term } else { self.hard.term };
        self.send_in(
            said,
            from,
            Message::Vote {
                pre,
                granted,
                early,
            },
        );
    }

    pub(super) fn on_vote(
        &mut self,
        from: MemberId,
        term: RaftTerm,
        pre: bool,
        granted: bool,
        early: bool,
    ) {
        if term > self.hard.term && !(pre && granted) {
            self.follow(term, None);
            return;
        }
        let poll = match &mut self.part {
            Part::PreCandidate(poll) if pre => {
                if granted && term != self.hard.term + 1 {
                    return;
                }
                poll
            }
            Part::Candidate(poll) if !pre && term == self.hard.term => poll,
            _ => return,
        };
        poll.votes.insert(from, granted);
        poll.early |= granted && early;
        self.tally();
    }

    /// Counts the votes.
    fn tally(&mut self) {
        let (Part::PreCandidate(poll) | Part::Candidate(poll)) = &self.part else {
            return;
        };
        let configuration = self.log.configuration();
        let won = configuration.majority(self.switched, &self.lost, |member| {
            poll.votes.get(&member) == Some(&true)
        });
        let lost = !configuration.majority(self.switched, &self.lost, |member| {
            poll.votes.get(&member) != Some(&false)
        });
        let (early, cause) = (poll.early, poll.cause);
        match &self.part {
            Part::PreCandidate(_) if won => self.campaign(cause),
            Part::Candidate(_) if won => self.take_office(early),
            Part::PreCandidate(_) if lost => {
                self.follow(self.hard.term, None);
                self.ask_again_soon();
            }
            _ if lost => self.follow(self.hard.term, None),
            _ => {}
        }
    }
}
