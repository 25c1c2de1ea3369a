//! Replication: the leader sends its log to the other members (3.5), ahead of their answers (10.2.1), and commits the
//! entries that a majority has (3.6.2).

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

/// The most rounds whose time is remembered. An answer to an older round renews no lease. That costs nothing: a lease
/// is shorter than so many rounds unless thousands of requests come in it, and then newer rounds are answered too.
const MAX_ROUNDS: usize = 1024;

/// The longest time for which a leader gathers entries.
const GATHER: Duration = Duration::from_millis(5);

/// After how many election timeouts without a confirmed write a leader hands over: more than a busy disk needs for one, even if
/// that has a large snapshot.
const STILL: u64 = 25;

/// The state that only a leader has.
#[derive(Debug, Clone)]
pub(super) struct Lead {
    /// When it was elected.
    pub(super) since: Instant,
    /// The time from which on no predecessor can hold a lease.
    pub(super) exclusive_from: Instant,
    /// Whether the leader gave up its lease for the rest of this term.
    pub(super) released: bool,
    /// The first entry of its term.
    pub(super) first: Index,
    /// When the commit index last grew.
    grown: Instant,
    pub(super) others: BTreeMap<MemberId, Progress>,
    /// The number of the latest sending.
    pub(super) round: u64,
    /// The latest rounds, each with its time and the commit index then.
    rounds: VecDeque<(u64, Instant, Index)>,
    /// Whether every member must get a message, if only a heartbeat.
    pub(super) beat: bool,
    pub(super) beat_at: Instant,
    pub(super) reads: VecDeque<PendingRead>,
    pub(super) transfer: Option<Transfer>,
    /// The request for the joint configuration in force, which is answered when that is left.
    pub(super) changing: Option<RequestId>,
}

/// The content of a message to one member.
enum AppendPayload {
    /// The entries after an index; without entries it is a heartbeat.
    Entries(Index, Vec<Entry>),
    Chunk(Chunk),
}

impl Lead {
    /// Begins the next round. An answer to its number proves that the member answered now or later.
    fn next_round(&mut self, now: Instant, commit: Index) -> u64 {
        self.round += 1;
        if self.rounds.len() == MAX_ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.push_back((self.round, now, commit));
        self.round
    }

    /// The time at which a round was sent, and the commit index then, if they are still known.
    fn sent(&self, round: u64) -> Option<(Instant, Index)> {
        let at = self
            .rounds
            .binary_search_by_key(&round, |&(number, ..)| number)
            .ok()?;
        self.rounds.get(at).map(|&(_, sent, commit)| (sent, commit))
    }
}

impl Replica {
    /// Makes this member the leader after it won the election.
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
            // A voter confirms nothing to the old leader after its vote, so every lease that it confirmed is over by
            // then.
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

    /// Sends the leader's heartbeat. A leader without a majority for an election timeout steps down (6.2).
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
        // While the others commit without this disk, what waits for it would grow without end. If they no longer do, they may need its
        // vote to elect another leader.
        let commits = self.now.since(grown) < self.settings.election;
        let patience = self.settings.election.times(STILL);
        if commits
            && self.commit > self.log.persisted()
            && self.writes.stalled_for(self.now) >= patience
        {
            // Without a successor this leader goes on, and tries again at the next heartbeat.
            let _ = self.start_transfer(None);
        }
    }

    /// Until when the leader gathers entries, instead of writing and sending each by itself: until there are as many as are
    /// on their way to a majority. A distant majority takes long, so they wait for a moment only. A configuration does not
    /// wait: this leader counts majorities by it from now on (4.1).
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
                // A heartbeat at index 0 agrees with every log.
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
            // The entries that are gathered take the commit index along.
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

    /// Follows `from` if it can lead in `term`, and returns whether it can. A leader of an older term is told the
    /// current one.
    pub(super) fn hear_leader(&mut self, from: MemberId, term: RaftTerm, previous: Index) -> bool {
        if term < self.hard.term {
            // The round is 0 because rounds count within one term: the sender may lead in this term too, and must not
            // take this for an answer to a later round.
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
            return false; // There is one leader in a term: whoever says this is not of this protocol.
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
        // Entries that this member no longer has are committed, so every later leader has them too (3.6.3).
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

    /// Confirms to the leader that the logs agree up to `upto`: once that is on disk, and `at_once` for the entries
    /// that already are.
    pub(super) fn acknowledge(&mut self, leader: MemberId, round: u64, upto: Index, at_once: bool) {
        let stored = if self.switched.off(Mutation::AckBeforePersist) {
            self.log.last()
        } else {
            self.log.persisted()
        };
        if upto > stored {
            self.owed = Some(self.owed.map_or(round, |owed| owed.max(round)));
        }
        // A heartbeat is answered even while the disk is slow, so that the leader knows that this member lives.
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

    /// Sends the confirmation that waited for the disk.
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

    /// Notes an answer in this term: the member lived when the leader sent `round`. Returns the member's progress, and
    /// whether this round or a later one was answered before.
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
            return; // No member of this protocol has what its leader has not.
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

    /// Commits the entries that a majority has on disk, if the last of them is of this term (3.6.2).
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

    /// The number of members with which the leader still searches for agreement; for tests.
    #[cfg(test)]
    pub(super) fn probing(&self) -> usize {
        let Part::Leader(lead) = &self.part else {
            return 0;
        };
        let probes = |progress: &&Progress| matches!(progress.pace, Pace::Probe { .. });
        lead.others.values().filter(probes).count()
    }
}
