//! Log replication (3.5) with pipelining (10.2.1), and committing the entries that a quorum has
//! persisted (3.6.2).

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::chunks::Chunk;
use super::consensus::{Effect, RequestId};
use super::entry::{Entry, Index, MemberId, Payload, RaftTerm};
use super::message::Message;
use super::mutation::Mutation;
use super::progress::{Pace, Progress};
use super::reading::PendingRead;
use super::replica::{Fault, Part, Replica};
use super::transfer::Transfer;
use crate::time::{Duration, Instant};

/// Maximum number of rounds whose send time is tracked. A reply to an older round renews no lease.
/// This is harmless: so many rounds fit in one lease only under thousands of requests, and then
/// newer rounds are acknowledged too.
const MAX_ROUNDS: usize = 1024;

/// Maximum delay for batching entries on the leader.
const GATHER: Duration = Duration::from_millis(5);

/// Number of election timeouts without a completed write after which a leader transfers leadership.
/// Longer than a loaded disk needs, even for a large snapshot.
pub(super) const STILL: u64 = 25;

/// Leader-only state.
#[derive(Debug, Clone)]
pub(super) struct Lead {
    /// When it was elected.
    pub(super) since: Instant,
    /// When all leases of earlier leaders have expired.
    pub(super) exclusive_from: Instant,
    /// Whether the leader released its lease for the rest of this term.
    pub(super) released: bool,
    /// The first entry of its term.
    pub(super) first: Index,
    /// When the commit index last advanced.
    grown: Instant,
    pub(super) others: BTreeMap<MemberId, Progress>,
    /// The current round number.
    pub(super) round: u64,
    /// Recent rounds, each with its send time and commit index.
    rounds: VecDeque<(u64, Instant, Index)>,
    /// Whether every member must get a message, if only a heartbeat.
    pub(super) beat: bool,
    pub(super) beat_at: Instant,
    pub(super) reads: VecDeque<PendingRead>,
    pub(super) transfer: Option<Transfer>,
    /// The request behind the active joint configuration. Completes when that configuration is
    /// left.
    pub(super) changing: Option<RequestId>,
}

/// The content of a message to one member.
enum AppendPayload {
    /// The entries after an index; without entries it is a heartbeat.
    Entries(Index, Vec<Entry>),
    Chunk(Chunk),
}

impl Lead {
    /// Starts the next round. A reply with its number proves that the member replied no earlier
    /// than `now`.
    fn next_round(&mut self, now: Instant, commit: Index) -> u64 {
        self.round += 1;
        if self.rounds.len() == MAX_ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.push_back((self.round, now, commit));
        self.round
    }

    /// Returns a round's send time and commit index, if they are still tracked.
    fn sent(&self, round: u64) -> Option<(Instant, Index)> {
        let at = self
            .rounds
            .binary_search_by_key(&round, |&(number, ..)| number)
            .ok()?;
        self.rounds.get(at).map(|&(_, sent, commit)| (sent, commit))
    }
}

impl Replica {
    /// Becomes leader after winning an election.
    pub(super) fn take_office(&mut self, early: bool) {
        let wait = early && !self.switched.off(Mutation::NoLeaseWait);
        let me = self.me();
        let last = self.log.last();
        let others = self
            .log
            .configuration()
            .members()
            .filter(|&member| member != me);
        let lead = Lead {
            since: self.now,
            // After voting, a member no longer acknowledges the old leader, so any lease that it
            // supported has expired by then.
            exclusive_from: if wait {
                self.now + self.settings.election
            } else {
                self.now
            },
            released: false,
            first: last + 1,
            grown: self.now,
            others: others.map(|member| (member, Progress::new(last))).collect(),
            round: 0,
            rounds: VecDeque::new(),
            beat: true,
            beat_at: self.now + self.settings.heartbeat,
            reads: VecDeque::new(),
            transfer: None,
            changing: None,
        };
        self.part = Part::Leader(Box::new(lead));
        self.leader = Some(me);
        self.append(Payload::Noop);
    }

    /// Appends an entry in this leader's term.
    pub(super) fn append(&mut self, payload: Payload) -> Index {
        let index = self.log.last() + 1;
        self.log.push(Entry {
            index,
            term: self.hard.term,
            payload,
        });
        index
    }

    /// Sends a heartbeat. A leader without quorum contact for an election timeout steps down (6.2).
    pub(super) fn beat(&mut self) {
        let contact = self.contact();
        let Part::Leader(lead) = &mut self.part else {
            return;
        };
        if self.now < lead.beat_at {
            return;
        }
        let contact = contact.map_or(lead.since, |contact| contact.max(lead.since));
        if self.now.since(contact) >= self.settings.election {
            self.follow(self.hard.term, None);
            return;
        }
        lead.beat = true;
        lead.beat_at = self.now + self.settings.heartbeat;
        let grown = lead.grown;
        self.dismiss();
        self.beat_transfer();
        // While the others commit without this disk, its write queue grows without bound. If they
        // cannot commit, they may need this member's vote to elect another leader.
        let commits = self.now.since(grown) < self.settings.election;
        let patience = self.settings.election.times(STILL);
        if commits
            && self.commit > self.log.persisted()
            && self.writes.stalled_for(self.now) >= patience
        {
            // Without a successor, remain leader and retry on the next heartbeat.
            let _ = self.start_transfer(None);
        }
    }

    /// Returns the deadline until which the leader batches entries, instead of writing and sending
    /// each one.
    ///
    /// A batch is flushed once it has as many entries as are awaiting a quorum, or after a short
    /// delay, because a distant quorum is slow. A configuration entry is never delayed, because the
    /// leader already uses it for quorums (4.1).
    pub(super) fn gathers_until(&self) -> Option<Instant> {
        let (issued, until) = (self.log.issued(), self.writes.committed.1 + GATHER);
        let gathered = self.log.last() - issued;
        let few = gathered > 0 && gathered < issued.saturating_sub(self.commit);
        let configures = self.log.configured().0 > issued;
        let leads = matches!(self.part, Part::Leader(_));
        (leads && few && !configures && self.now < until).then_some(until)
    }

    /// Sends every member the messages that are due.
    pub(super) fn replicate(&mut self) {
        self.fall_back();
        let gathers = self.gathers_until().is_some();
        let Part::Leader(lead) = &mut self.part else {
            return;
        };
        let last = match gathers {
            true => self.log.issued(),
            false => self.log.last(),
        };
        let beat = core::mem::take(&mut lead.beat);
        let mut out: Vec<(MemberId, AppendPayload)> = Vec::new();
        for (&to, progress) in &mut lead.others {
            if beat {
                progress.beat(self.snapshot.as_ref());
            }
            let before = out.len();
            if let Pace::Snapshot(sending) = &mut progress.pace {
                while let Some(chunk) = sending.next_chunk() {
                    out.push((to, AppendPayload::Chunk(chunk)));
                }
                // A heartbeat at index 0 matches every log.
                if out.len() == before && beat {
                    out.push((to, AppendPayload::Entries(0, Vec::new())));
                }
                continue;
            }
            while progress.next <= last && progress.may_send() {
                let (previous, mut batch) = (progress.next - 1, self.log.batch(progress.next));
                batch.truncate((last - previous) as usize);
                progress.sent(batch.last().map_or(previous, |entry| entry.index));
                out.push((to, AppendPayload::Entries(previous, batch)));
            }
            // The pending batch will carry the commit index.
            let tells = !gathers && progress.told < self.commit.min(progress.matched);
            if out.len() > before || beat || tells {
                progress.told = self.commit;
                if out.len() == before {
                    out.push((to, AppendPayload::Entries(progress.next - 1, Vec::new())));
                }
            }
        }
        if out.is_empty() {
            return;
        }
        let (round, commit) = (lead.next_round(self.now, self.commit), self.commit);
        for (to, parcel) in out {
            let message = match parcel {
                AppendPayload::Chunk(chunk) => Message::Chunk { round, chunk },
                AppendPayload::Entries(previous, entries) => {
                    let before_all = (previous == 0).then_some(0);
                    let Some(previous_term) = before_all.or(self.log.term_at(previous)) else {
                        debug_assert!(false, "next is in the log or at most one behind its end");
                        continue;
                    };
                    Message::Append {
                        round,
                        previous,
                        previous_term,
                        commit,
                        entries,
                    }
                }
            };
            self.send(to, message);
        }
    }

    /// Follows `from` if it is a valid leader for `term`, and returns whether it is. A stale leader
    /// is sent the current term.
    pub(super) fn hear_leader(&mut self, from: MemberId, term: RaftTerm, previous: Index) -> bool {
        if term < self.hard.term {
            // Use round 0, because rounds are per term: the sender may also lead this term, and
            // must not mistake this for a reply to a later round.
            let reject = Message::Rejected {
                round: 0,
                previous,
                hint: 0,
                hint_term: 0,
            };
            self.send(from, reject);
            return false;
        }
        let usurper = self.leader.is_some_and(|leader| leader != from);
        if term == self.hard.term && (matches!(self.part, Part::Leader(_)) || usurper) {
            return false; // Protocol violation: a term has only one leader.
        }
        self.follow(term, Some(from));
        self.heard = Some(self.now);
        self.forgotten = false;
        true
    }

    pub(super) fn on_append(
        &mut self,
        from: MemberId,
        term: RaftTerm,
        round: u64,
        previous: (Index, RaftTerm),
        commit: Index,
        entries: Vec<Entry>,
    ) {
        if entries.last().is_some_and(|entry| entry.term > term)
            || !self.hear_leader(from, term, previous.0)
        {
            return;
        }
        self.leader_commit = self.leader_commit.max(commit);
        // Compacted entries are committed, so every later leader has them too (3.6.3).
        let purged = previous.0 < self.log.base();
        let agrees = match self.log.term_at(previous.0) {
            Some(found) => {
                found == previous.1 || self.switched.off(Mutation::AppendIgnoresPrevious)
            }
            None => purged,
        };
        if !agrees {
            let (hint, hint_term) = self.log.possible_agreement(previous.0, previous.1);
            let previous = previous.0;
            self.send(
                from,
                Message::Rejected {
                    round,
                    previous,
                    hint,
                    hint_term,
                },
            );
            return;
        }
        let upto = previous.0 + entries.len() as Index;
        for entry in entries {
            if entry.index < self.log.base() {
                continue;
            }
            match self.log.term_at(entry.index) {
                Some(found) if found == entry.term => continue,
                Some(_) if self.switched.off(Mutation::KeepsConflicts) => continue,
                Some(_) if entry.index <= self.commit => {
                    self.stop(Fault::Diverged {
                        index: entry.index,
                        leader: from,
                    });
                    return;
                }
                Some(_) => {
                    self.log.truncate(entry.index);
                    self.give_up_proposals(entry.index);
                }
                None => {}
            }
            self.log.push(entry);
        }
        self.verified = self.verified.max(upto);
        let bound = if self.switched.off(Mutation::CommitBeyondVerified) {
            self.log.last()
        } else {
            self.verified
        };
        self.commit = self.commit.max(commit.min(bound));
        let heartbeat = upto == previous.0;
        self.acknowledge(from, round, upto, heartbeat);
    }

    /// Acknowledges that the logs match up to `upto`, once that index is persisted. With `at_once`,
    /// also acknowledges the persisted prefix immediately.
    pub(super) fn acknowledge(&mut self, leader: MemberId, round: u64, upto: Index, at_once: bool) {
        let stored = if self.switched.off(Mutation::AckBeforePersist) {
            self.log.last()
        } else {
            self.log.persisted()
        };
        if upto > stored {
            self.owed = Some(self.owed.map_or(round, |owed| owed.max(round)));
        }
        // Reply to heartbeats even while the disk is slow, so that the leader sees this member as
        // alive.
        if upto <= stored || at_once {
            self.send(
                leader,
                Message::Accepted {
                    round,
                    matched: self.verified.min(stored),
                },
            );
        }
    }

    /// Sends the acknowledgement that was waiting for the disk.
    pub(super) fn pay_owed(&mut self) {
        let matched = self.verified.min(self.log.persisted());
        let (Some(leader), Some(round)) = (self.leader, self.owed) else {
            return;
        };
        if matches!(self.part, Part::Follower) {
            if matched == self.verified {
                self.owed = None;
            }
            self.send(leader, Message::Accepted { round, matched });
        }
    }

    /// The number of this leader's latest round.
    fn latest_round(&self) -> u64 {
        match &self.part {
            Part::Leader(lead) => lead.round,
            _ => 0,
        }
    }

    /// Records a reply in this term, which proves that the member was alive when `round` was sent.
    /// Returns its progress, and whether it had already replied to this or a later round.
    pub(super) fn answered(
        &mut self,
        from: MemberId,
        term: RaftTerm,
        round: u64,
    ) -> Option<(&mut Progress, bool)> {
        if term > self.hard.term {
            self.follow(term, None);
            return None;
        }
        let now = self.now;
        let Part::Leader(lead) = &mut self.part else {
            return None;
        };
        if term < self.hard.term || round > lead.round {
            return None;
        }
        let sent = lead.sent(round);
        let progress = lead.others.get_mut(&from)?;
        let late = round <= progress.answered;
        progress.answered = progress.answered.max(round);
        if let Some((sent, commit)) = sent {
            progress.answered_sent = progress.answered_sent.max(Some(sent));
            progress.expected = progress.expected.max(commit);
        }
        progress.arrived = Some(now);
        Some((progress, late))
    }

    pub(super) fn on_accepted(
        &mut self,
        from: MemberId,
        term: RaftTerm,
        round: u64,
        matched: Index,
    ) {
        let last = self.log.last();
        let latest = self.latest_round();
        let Some((progress, _)) = self.answered(from, term, round) else {
            return;
        };
        if matched > last {
            return; // Protocol violation: the member is ahead of its leader.
        }
        progress.accepted(matched, latest);
        self.try_commit();
        self.confirm_reads();
        self.try_transfer();
    }

    pub(super) fn on_rejected(
        &mut self,
        from: MemberId,
        term: RaftTerm,
        round: u64,
        previous: Index,
        hint: (Index, RaftTerm),
    ) {
        let (agreed, _) = self.log.possible_agreement(hint.0, hint.1);
        let believes = self.switched.off(Mutation::FirstWordCounts);
        let Some((progress, _)) = self.answered(from, term, round) else {
            return;
        };
        let forgotten = match believes {
            true => None,
            false => progress.forgot(round, previous),
        };
        progress.rejected(previous, agreed);
        if let Some(confirmed) = forgotten {
            self.effects.push_back(Effect::OldCopy {
                member: from,
                confirmed,
                found: agreed,
            });
        }
        self.confirm_reads();
    }

    /// Commits the entries that a quorum has persisted, if the last one is from this term (3.6.2).
    pub(super) fn try_commit(&mut self) {
        let (me, persisted) = (self.me(), self.log.persisted());
        let Part::Leader(lead) = &mut self.part else {
            return;
        };
        let configuration = self.log.configuration();
        let index = configuration.committed(self.switched, &self.lost, |member| {
            if member == me {
                persisted
            } else {
                lead.others
                    .get(&member)
                    .map_or(0, |progress| progress.matched)
            }
        });
        let own = self.log.term_at(index) == Some(self.hard.term)
            || self.switched.off(Mutation::CommitsOldTerms);
        if index > self.commit && own {
            self.commit = index;
            lead.grown = self.now;
        }
    }

    /// Number of members in probe mode, for tests.
    #[cfg(test)]
    pub(super) fn probing(&self) -> usize {
        let Part::Leader(lead) = &self.part else {
            return 0;
        };
        let probes = |progress: &&Progress| matches!(progress.pace, Pace::Probe { .. });
        lead.others.values().filter(probes).count()
    }
}
