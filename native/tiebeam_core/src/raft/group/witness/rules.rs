//! What a node writes to the witness, and what it does with the record.

use alloc::collections::BTreeSet;

use super::calls::POLL_INTERVAL;
use super::record::Record;
use super::{Seen, Witness};
use crate::diagnostic::Diagnostic;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::{Index, MemberId};
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::MAX_TOKEN;
use crate::raft::group::Group;
use crate::raft::group::api::position::Revision;
use crate::raft::group::bootstrap::{self, succeeds, tokens};
use crate::raft::group::client::Client;
use crate::raft::group::protocol::message::{Binding, Reply, Tokens};
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::{Member, MemberStep};
use crate::raft::group::state::{Flow, State};
use crate::time::{Duration, Instant};

/// How long after a failed call an expired record still counts as held. After an outage of the
/// witness, the members of a running group get to renew it first.
const RECOVERY_GRACE: Duration = Duration::from_secs(5);

/// The age from which nobody renews a record. Any member does so after three poll intervals.
pub(super) const ABANDONED_AGE: Duration = POLL_INTERVAL.times(5);

impl Witness {
    /// Whether nobody renews the record, as far as a node can tell that has read it from `since`.
    pub(super) fn is_abandoned(&self, since: Instant) -> bool {
        let watched_from = self.calls.failed_at.map_or(since, |at| at.max(since));
        self.seen.as_ref().is_some_and(|seen| {
            seen.record.is_some()
                && seen.age >= ABANDONED_AGE
                && seen.sent_at.since(watched_from) >= RECOVERY_GRACE
        })
    }

    /// Whether another group may replace the record.
    pub(super) fn is_vacant(&self, now: Instant) -> bool {
        let is_recovering = |at| now.since(at) < RECOVERY_GRACE;
        self.seen.as_ref().is_some_and(|seen| {
            seen.record().is_none_or(|record| {
                seen.age >= record.ttl
                    && (record.is_released() || !self.calls.failed_at.is_some_and(is_recovering))
            })
        })
    }
}

impl Context {
    /// The record, if it is that of `group`.
    pub(super) fn record_of(&self, group: u64) -> Option<&Record> {
        let record = self.witness.as_ref()?.record()?;
        (record.group == group).then_some(record)
    }

    /// Whether the witness was last seen with the record of `group`.
    pub(crate) fn has_record_of(&self, group: u64) -> bool {
        self.record_of(group).is_some()
    }

    /// The record that this node would write for `group`, continuing the one that it has seen.
    /// Other nodes may have a lease from that one, so it never expires sooner.
    pub(super) fn renewed(&self, seen: &Seen, group: u64, ttl: Duration) -> Record {
        let before = seen.record();
        let own = before.filter(|record| record.group == group);
        let elapsed = before.map_or(Duration::ZERO, |record| record.ttl.min(seen.age));
        let tokens = before.map_or(0, |record| record.tokens) + elapsed.as_micros();
        let issued = self.copy.revision().0.max(tokens::advance_target(self));
        Record {
            group,
            epoch: own.map_or(0, |record| record.epoch),
            taker: own.and_then(|record| record.taker),
            voters: own.map(|record| record.voters.clone()).unwrap_or_default(),
            stopped: own.map(|record| record.stopped.clone()).unwrap_or_default(),
            ttl: ttl.max(seen.remaining(self.now)),
            tokens: tokens.max(issued).min(MAX_TOKEN),
            nonce: 0,
            node: self.node.clone(),
        }
    }
}

pub(super) fn set_voters(record: &mut Record, voters: impl Iterator<Item = MemberId>) {
    let voters = voters.collect();
    if record.voters != voters {
        (record.voters, record.stopped) = (voters, BTreeSet::new());
    }
}

impl Group {
    /// Handles the news that this node's Raft group has the record.
    pub(crate) fn on_bound(&mut self) {
        match &mut self.state {
            State::Member(me) => me.report_peers(&mut self.cx),
            State::SigningOff(_) => {}
            _ => return,
        }
        self.state.announce_to_all(&mut self.cx);
    }

    /// The record that should replace the one that this node has seen, if any.
    pub(super) fn next_record(&self) -> Option<Record> {
        let cx = &self.cx;
        let witness = cx.witness.as_ref()?;
        let seen = witness.seen.as_ref()?;
        let (group, first_token) = match &self.state {
            State::Member(me) => return me.next_record(cx, witness, seen),
            State::SigningOff(sign_off) => return cx.sign_off_record(sign_off, seen),
            state => bootstrap::proposal(cx, state.stage()?)?,
        };
        let mut next = cx.renewed(seen, group, witness.ttl(true));
        next.tokens = next.tokens.max(first_token);
        cx.may_keep_proposal(group, first_token).then_some(next)
    }

    /// Acts on what the witness holds.
    pub(super) fn on_record(&mut self, seen: Seen) {
        let cx = &mut self.cx;
        let proposed = || Some(bootstrap::proposal(cx, self.state.stage()?)?.0);
        let own = self.state.group().or_else(proposed);
        let own = own.filter(|&own| seen.record().is_some_and(|record| record.group == own));
        let Some(witness) = &mut cx.witness else {
            return;
        };
        let is_newly_bound = own.is_some_and(|group| witness.bind(group, &seen));
        witness.seen = Some(seen);
        if is_newly_bound {
            self.on_bound();
        }
        if own.is_none() {
            self.on_foreign_record();
        }
        self.advance_bootstrap();
        self.as_member(|MemberStep { me, cx, client, .. }| {
            me.on_own_record(cx)?;
            me.use_vote(cx, client);
            me.advance_tokens(cx);
            Flow::Continue(())
        });
        self.finish_sign_off();
    }

    /// Handles the record of an unrelated group. That has either replaced this node's group, or its
    /// record comes from the dump of another database. It expires like any other.
    fn on_foreign_record(&mut self) {
        let cx = &mut self.cx;
        let is_bound = cx.needs_witness(self.state.group());
        let highest = (self.state.member()).map_or(cx.copy.revision().0, |me| me.highest_token(cx));
        let (Some(group), Some(witness)) = (self.state.group(), &mut cx.witness) else {
            return;
        };
        let Some((seen, record)) = (witness.seen.as_ref())
            .and_then(|seen| Some((seen, seen.record()?)))
            .filter(|(_, record)| !succeeds(group, record.group))
        else {
            return;
        };
        let (next, may_have_run) = (record.next_token(), witness.follows_lease(seen));
        if witness.is_taken_from(group, cx.now) {
            witness.revoke_lease();
        } else if is_bound
            && highest < next
            && !cx.mutations.contains(Mutation::ForeignRecordPersists)
        {
            cx.former_tokens = cx.former_tokens.max(Tokens {
                revision: Revision(next),
                term: next,
            });
        }
        // Work that the other group has taken must not resume with its state.
        if may_have_run {
            self.client.abandon_session(cx);
        }
    }

    /// Updates what the rules know of the Raft group.
    pub(super) fn review_witness(&mut self) {
        let (cx, me) = (&mut self.cx, self.state.member_mut());
        let voter = me.as_ref().and_then(|me| me.engine.missing_voter(cx.now));
        let Some(witness) = &mut cx.witness else {
            return;
        };
        witness.session_ttl = cx
            .timing
            .session
            .max(cx.copy.machine.sessions().longest_ttl());
        let known = witness.missing.filter(|&(known, _)| Some(known) == voter);
        witness.missing = known.or(voter.map(|voter| (voter, cx.now)));
        if let Some(me) = me {
            me.review_branch(cx);
            me.use_vote(cx, &mut self.client);
        }
        self.finish_sign_off();
    }
}

impl Member {
    /// Whether a voter is known to make only changes that are safe for a takeover. After a restart,
    /// only the record may know that.
    pub(super) fn uses_witness(&self, cx: &Context, voter: MemberId) -> bool {
        let peer = cx.peers.node_of(voter).and_then(|node| cx.peers.get(node));
        let announced = peer.map(|peer| peer.lease_offer().map(|offer| offer.binding));
        match announced {
            _ if voter == cx.member => self.is_witnessed(cx),
            _ if cx.mutations.contains(Mutation::TakesOverFromAnyNode) => true,
            Some(Some(Binding::Bound)) => true,
            Some(Some(Binding::Exempt) | None) => false,
            Some(Some(Binding::Unknown)) | None => cx
                .record_of(self.group())
                .is_some_and(|record| record.voters.contains(&voter)),
        }
    }

    /// Whether no other member can have taken over without this one knowing.
    pub(super) fn may_take_over(&self, cx: &Context, record: &Record) -> bool {
        record.taker == Some(cx.member)
            || record.epoch <= self.engine.committed_term()
            || cx.mutations.contains(Mutation::DeposedVoterTakesOver)
    }

    /// The voter to take over from, once it has had time to reply to a pre-vote.
    fn overdue_voter(&self, cx: &Context) -> Option<MemberId> {
        let (voter, since) = cx.witness.as_ref()?.missing?;
        let is_overdue = cx.now.since(since) >= cx.retry_delay()
            && self.engine.missing_voter(cx.now) == Some(voter);
        (is_overdue && !self.is_leaving() && self.uses_witness(cx, voter)).then_some(voter)
    }

    /// The highest token that this node knows of.
    pub(super) fn highest_token(&self, cx: &Context) -> Index {
        let highest = self.highest_tokens(cx);
        highest.revision.0.max(highest.term)
    }

    /// What a member writes: a takeover, a renewal, or as the leader the first record of its group.
    fn next_record(&self, cx: &Context, witness: &Witness, seen: &Seen) -> Option<Record> {
        let group = self.group();
        if self.is_leaving() || !self.holds_log(cx) {
            return None;
        }
        let configuration = self.configuration();
        let ttl = witness.ttl(configuration.members().eq([cx.member]));
        let mut next = cx.renewed(seen, group, ttl);
        next.tokens = next.tokens.max(self.highest_token(cx)).min(MAX_TOKEN);
        // A leader lease shows that this member's log is current.
        let term = self.engine.token(cx.now);
        if term.is_some() && !configuration.is_joint() {
            let uses_witness = |voter| self.uses_witness(cx, voter);
            let is_witnessed = configuration.voters().all(uses_witness);
            set_voters(&mut next, configuration.voters().filter(|_| is_witnessed));
        }
        let Some(record) = cx.record_of(self.group()) else {
            // `on_foreign_record` makes the leader advance its term beyond the record's tokens.
            let may_replace = |other: &Record| {
                succeeds(group, other.group)
                    || witness.is_vacant(cx.now)
                        && (!cx.needs_witness(Some(group))
                            || self.highest_token(cx) >= other.next_token())
            };
            next.epoch = term?;
            return seen.record().is_none_or(may_replace).then_some(next);
        };
        let takes_over = self.overdue_voter(cx).is_some() && self.may_take_over(cx, record);
        if self.is_of_other_branch(cx, record) {
            (next.epoch, next.taker) = (term.filter(|&term| term > record.epoch)?, None);
        } else if takes_over {
            (next.epoch, next.taker) = (self.engine.status().term + 1, Some(cx.member));
        } else if let Some(term) = term.filter(|&term| term > record.epoch)
            && configuration.voters().eq([cx.member])
        {
            // Restores the effect of a takeover, if the witness has lost it.
            (next.epoch, next.taker) = (term, None);
        }
        // The others only step in for a leader that does not renew.
        let interval = POLL_INTERVAL.times(if self.is_leader() { 1 } else { 3 });
        // A leader needs a lease of its own, whatever it reads.
        let remaining = match self.is_leader() {
            true => seen.remaining(cx.now).min(witness.leased_ttl(cx.now)),
            false => seen.remaining(cx.now),
        };
        let is_due = remaining.plus(interval) <= ttl
            || takes_over && !seen.is_acknowledged
            || (next.epoch, next.taker, &next.voters)
                != (record.epoch, record.taker, &record.voters);
        is_due.then_some(next)
    }

    fn on_own_record(&mut self, cx: &mut Context) -> Flow {
        let Some(record) = cx.record_of(self.group()) else {
            return Flow::Continue(());
        };
        if self.is_of_other_branch(cx, record) {
            let (node, epoch, revision) = (record.node.clone(), record.epoch, record.tokens);
            self.on_other_branch(cx, &node, epoch)?;
            // If this branch prevails, the other may never be able to announce its tokens.
            if self.is_contesting(cx) {
                let revision = Revision(revision);
                let tokens = Tokens { revision, term: 0 };
                cx.former_tokens = cx.former_tokens.max(tokens);
            }
        } else if let Some(leader) = self.reachable_leader(cx).filter(|node| *node != cx.node) {
            // The reply passes on the leader's lease, which this node needs if it takes its place.
            self.announce(cx, &leader, Reply::Always);
        }
        Flow::Continue(())
    }

    /// Takes over if the witness votes for this member, and its peer is still silent.
    fn use_vote(&mut self, cx: &mut Context, client: &mut Client) {
        let (Some(record), Some(witness)) = (cx.record_of(self.group()), &cx.witness) else {
            return;
        };
        let is_elected = record.taker == Some(cx.member)
            && record.epoch == self.engine.status().term + 1
            && witness
                .seen
                .as_ref()
                .is_some_and(|seen| seen.is_acknowledged)
            && witness.has_lease(record.group, cx.now);
        let Some(voter) = self.overdue_voter(cx).filter(|_| is_elected) else {
            return;
        };
        if let Some(node) = self.node_of(cx, voter) {
            client.record_silent(node.clone());
            cx.log(Diagnostic::TookOver(node));
        }
        self.engine.take_over(cx.now, voter);
        self.branch.took_over();
    }
}
