//! Forks. A witness that forgets an acknowledged takeover lets the other voter take over too, so
//! that one Raft group has two branches, each with a leader.
//!
//! A leader learns of the other branch from the record, or from an announcement which proves that
//! two leader leases overlap. Unless its own term is higher, it *contests*: it moves to a higher
//! term. A leader that has used up its contests yields instead. Terms only rise, so both never
//! yield, and a stale record, which does not contest in return, ends no branch. A branch that has
//! accepted writes has one contest more, so it prevails over one that has not.
//!
//! A leader may contest once, or twice if its branch has accepted writes. For example, A leads in
//! term 5 and has accepted writes, and B leads in term 6 and has not. A moves to term 20, B to term
//! 30, and A to term 40. B has used its only contest, so B yields. A sole voter ignores other
//! leaders meanwhile, because their logs would overwrite its own.
//!
//! The branch that yields then behaves like the loser of two groups: see `merge`.

use alloc::vec;

use super::record::Record;
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::raft::backup::is_application_key;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::RaftTerm;
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::{Change, MAX_TOKEN};
use crate::raft::group::protocol::message::{Rank, Reply};
use crate::raft::group::state::Flow;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::{Duration, Instant};

/// How long after a contest the next one belongs to the same fork.
const CONTEST_WINDOW: Duration = Duration::from_secs(30);

/// A contest skips a random number of terms below this, so that two concurrent ones rarely tie.
const TERM_SPREAD: u64 = 1 << 10;

/// What a member knows of its own branch.
#[derive(Debug, Default)]
pub(crate) struct Branch {
    /// The term in which this node has the leader lease, and since when.
    leased: Option<(RaftTerm, Instant)>,
    /// Whether this node has taken over, and the application has changed no key since.
    is_unchanged: bool,
    /// The number of contests in the latest fork, and the time of the last one.
    contests: Option<(u8, Instant)>,
}

impl Branch {
    pub(super) fn took_over(&mut self) {
        self.is_unchanged = true;
    }

    pub(crate) fn applied(&mut self, changes: &[Change]) {
        let is_write = |change: &Change| matches!(change, Change::Put { key, .. } | Change::Deleted { key, .. } if is_application_key(key));
        self.is_unchanged = self.is_unchanged && !changes.iter().any(is_write);
    }

    /// Counts a contest against a branch in the same or a higher term. Returns `false` if this
    /// branch must yield instead.
    fn try_contest(&mut self, own: RaftTerm, other: RaftTerm, now: Instant) -> bool {
        // Neither branch may yield in a tie, so both start over. The one with writes would
        // otherwise spend its extra contest on it.
        let used = if own == other {
            0
        } else {
            self.recent_contests(now)
        };
        let allowed = if self.is_unchanged { 1 } else { 2 };
        if used >= allowed {
            return false;
        }
        self.contests = Some((used + 1, now));
        true
    }

    fn recent_contests(&self, now: Instant) -> u8 {
        let recent = self
            .contests
            .filter(|(_, at)| now.since(*at) < CONTEST_WINDOW);
        recent.map_or(0, |(count, _)| count)
    }
}

impl Member {
    /// The term in which this node has the leader lease.
    pub(crate) fn leased_term(&self, cx: &Context) -> Option<RaftTerm> {
        let is_enabled = !cx.mutations.contains(Mutation::ForkPersists);
        self.engine
            .token(cx.now)
            .filter(|_| self.is_witnessed(cx) && is_enabled)
    }

    pub(super) fn is_contesting(&self, cx: &Context) -> bool {
        self.branch.recent_contests(cx.now) > 0
    }

    /// Whether this node leads, and a record of its group names only voters that it does not have.
    pub(super) fn is_of_other_branch(&self, cx: &Context, record: &Record) -> bool {
        let mut named = record.voters.iter().chain(&record.taker);
        // A stopping leader may have given up its vote.
        let is_own = |&voter| voter == cx.member || self.configuration().votes(voter);
        self.leased_term(cx).is_some() && !record.voters.is_empty() && !named.any(is_own)
    }

    /// Records when the leader lease of a term begins.
    pub(super) fn review_branch(&mut self, cx: &mut Context) {
        if let Some(term) = self.leased_term(cx)
            && self.branch.leased.is_none_or(|(known, _)| known != term)
        {
            self.branch.leased = Some((term, cx.now));
            if self.is_contesting(cx) {
                self.announce_to_all(cx);
            }
        }
    }

    /// Checks whether the latest announcement of a peer shows a fork.
    pub(crate) fn check_branch(&mut self, cx: &mut Context, from: &NodeName) -> Flow {
        let (Some(witness), Some(peer)) = (&cx.witness, cx.peers.get(from)) else {
            return Flow::Continue(());
        };
        let branch = peer.details().and_then(|details| details.branch);
        let Some(term) = branch.filter(|_| peer.group() == Some(self.record.group)) else {
            return Flow::Continue(());
        };
        if peer.has_lost_fork() {
            if self.leader(cx).is_some_and(|(_, leader)| leader == *from) {
                return self.lose_fork(cx, from, term);
            }
            return Flow::Continue(());
        }
        let Some((_, since)) =
            (self.branch.leased).filter(|&(own, _)| self.leased_term(cx) == Some(own))
        else {
            return Flow::Continue(());
        };
        // The peer had its lease after it received this stamp, and so while this node had its own.
        let echo = peer.lease_offer().and_then(|offer| offer.echo);
        if echo.is_some_and(|echo| echo.instance == witness.instance && echo.at >= since) {
            return self.on_other_branch(cx, from, term);
        }
        self.announce(cx, from, Reply::Always);
        Flow::Continue(())
    }

    /// Handles a sign that `node` leads another branch in `term`.
    pub(super) fn on_other_branch(
        &mut self,
        cx: &mut Context,
        node: &NodeName,
        term: RaftTerm,
    ) -> Flow {
        let Some(own) = self.leased_term(cx).filter(|&own| own <= term) else {
            return Flow::Continue(());
        };
        if !self.branch.try_contest(own, term, cx.now) {
            return self.lose_fork(cx, node, own);
        }
        let next = term.saturating_add(cx.random.below(TERM_SPREAD));
        self.engine.advance_term(next.min(MAX_TOKEN));
        Flow::Continue(())
    }

    fn lose_fork(&self, cx: &mut Context, node: &NodeName, term: RaftTerm) -> Flow {
        let is_unchanged =
            self.branch.is_unchanged || cx.mutations.contains(Mutation::ForkDropsWrites);
        let rank = Rank {
            has_keys: !is_unchanged && self.holds_application_keys(cx),
            ..Rank::default()
        };
        cx.log(Diagnostic::GroupForked(node.clone()));
        self.yield_group(cx, vec![node.clone()], rank, Some(term))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the index of the branch that yields, where only branch 0 has writes. In each round,
    /// both learn the other's term. Each bit of `skips` decides how far one contest goes.
    fn loser(mut terms: [RaftTerm; 2], mut skips: u64) -> Option<usize> {
        let mut branches = [Branch::default(), Branch::default()];
        branches[1].took_over();
        for _round in 0..8 {
            let seen = terms;
            for (index, branch) in branches.iter_mut().enumerate() {
                let (own, other) = (seen[index], seen[1 - index]);
                if own > other {
                    continue;
                }
                if !branch.try_contest(own, other, Instant::from_millis(0)) {
                    return Some(index);
                }
                terms[index] = other + 1 + (skips & 1);
                skips >>= 1;
            }
        }
        None
    }

    #[test]
    fn branch_with_writes_prevails_after_ties() {
        for terms in [[1, 1], [1, 2], [2, 1]] {
            // The highest bit ends the ties in the fifth round at the latest.
            for skips in 1 << 8..1 << 9 {
                assert_eq!(loser(terms, skips), Some(1), "{terms:?}, {skips:b}");
            }
        }
    }
}
