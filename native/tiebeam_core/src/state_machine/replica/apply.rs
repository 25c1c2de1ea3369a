//! Applies the batches that the watch reports, and compares the state with each new snapshot.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Display;
use core::mem::take;

use super::{Asked, Phase, Replica};
use crate::membership::Kind;
use crate::state_machine::diagnostic::Diagnostic;
use crate::state_machine::effect::{Effect, Question, Refusal};
use crate::state_machine::event::Answer;
use crate::state_machine::history::History;
use crate::state_machine::keys::{Batch, Digest, Record, Snapshot};
use crate::state_machine::log::Comparison;
use crate::state_machine::mutation::Mutation;
use crate::state_machine::priority::Priority;
use crate::state_machine::writer::Draft;

/// The work on the changes up to one reply. It pauses for each question.
#[derive(Debug, Default)]
pub(super) struct Pass {
    batches: VecDeque<Batch>,
    snapshot: Option<Snapshot>,
    /// Whether this replica had caught up before these changes.
    was_running: bool,
    /// Whether the last batch was this replica's, and whether any was.
    is_own: bool,
    has_own: bool,
    /// Whether a checkpoint must follow the last batch.
    is_at_checkpoint: bool,
    is_measured: bool,
    observation: Option<Observation>,
    /// The next step that rebuilds the state after a failed batch.
    rewind: Option<usize>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Observation {
    store_bytes: usize,
    has_beam: bool,
}

impl<C, Q, E: Clone + Display> Replica<C, Q, E> {
    pub(super) fn changed(&mut self, key: Vec<u8>, value: Option<Arc<[u8]>>, revision: u64) {
        if revision <= self.since || matches!(self.phase, Phase::Detached(_)) {
            return;
        }
        let Some(record) = self.keys.read(key, value, revision) else {
            return;
        };
        self.newest = revision;
        let refusal = self.refusal.as_ref().filter(|_| !self.is_loading());
        match (&record, refusal) {
            // A Raft snapshot may hide a restore behind a later withdrawal.
            (Record::Withdrawal { after }, _) if *after <= self.reset_at.max(self.since) => {
                self.reset_at = revision;
                return;
            }
            (Record::Reset { .. }, _) if self.mutations.contains(Mutation::IgnoresResets) => return,
            (Record::Reset { .. } | Record::Withdrawal { .. }, _) => {
                self.cancel_writer();
                self.needs_barrier = true;
            }
            (Record::Batch(Batch { key, .. }) | Record::Deleted(key), _)
                if self.uncovered.contains_key(key) =>
            {
                self.needs_barrier = true;
            }
            (Record::Batch(_) | Record::Deleted(_), Some(_)) | (_, Some(Refusal::Restoring)) => {
                return;
            }
            // Otherwise a deletion matters only to a batch that already waits for a reply.
            (Record::Deleted(_), None) if self.received.is_empty() && !self.is_loading() => return,
            (Record::Deleted(_), None) => {}
            // The reply to this replica's own batch follows at once.
            (Record::Batch(batch), None) if self.batches.is_in_flight(&batch.key) => {}
            _ => self.needs_barrier = true,
        }
        self.received.push((revision, record));
    }

    /// Takes the batches that are still in the log, and the latest snapshot. Returns `None` if the
    /// replica must load instead.
    fn take_received(&mut self) -> Option<(Vec<Batch>, Option<Snapshot>)> {
        let mut received = take(&mut self.received);
        received.sort_by_key(|(revision, _)| *revision);
        let (mut batches, mut withdrawn, mut latest) = (Vec::new(), Vec::new(), None);
        let mut must_load = self.refusal.is_some();
        for (revision, record) in received {
            match record {
                Record::Batch(_) if revision <= self.log.revision => {}
                Record::Batch(batch) => {
                    // An operator's withdrawal rewrites the key with the commands that it keeps.
                    let previous = self.uncovered.insert(batch.key.clone(), revision);
                    let previous = previous.filter(|it| *it != revision);
                    must_load |= previous.is_some();
                    withdrawn.extend(previous);
                    batches.push(batch);
                }
                Record::Deleted(key) => withdrawn.extend(self.uncovered.remove(&key)),
                Record::Snapshot(snapshot) => {
                    self.uncovered.retain(|_, at| *at > snapshot.revision);
                    latest = Some(snapshot);
                }
                Record::NoSnapshot
                | Record::Unsupported
                | Record::Reset { .. }
                | Record::Withdrawal { .. } => return None,
            }
        }
        // A Raft snapshot may report a deletion before the snapshot that explains it. If that has
        // other commands than this replica, their counts differ.
        let covered = latest.as_ref().map_or(0, |it| it.revision);
        let is_applied = |revision: &&u64| covered < **revision && **revision <= self.log.revision;
        if let Some(&revision) = withdrawn.iter().find(is_applied)
            && !self.mutations.contains(Mutation::IgnoresWithdrawals)
        {
            self.report(&Diagnostic::Withdrawn(revision));
            return None;
        }
        self.withdrawn(&withdrawn);
        withdrawn.sort_unstable();
        batches.retain(|batch| withdrawn.binary_search(&batch.revision).is_err());
        must_load |= self.waits_at().is_some_and(|revision| revision <= covered);
        (!must_load).then(|| (self.log.next(batches), latest))
    }

    /// Keeps batches until the one at which the replica waits is withdrawn.
    fn postpone(&mut self, batches: impl IntoIterator<Item = Batch>) {
        let records = (batches.into_iter()).map(|batch| (batch.revision, Record::Batch(batch)));
        self.received.extend(records);
    }

    /// Begins to apply the received changes, which must be all up to some revision.
    pub(super) fn catch_up(&mut self) {
        if !matches!(self.phase, Phase::Watching) || self.received.is_empty() {
            return;
        }
        self.needs_barrier = false;
        let Some((mut batches, latest)) = self.take_received() else {
            return self.load();
        };
        if let Some(snapshot) = &latest
            && !self.log.reaches(snapshot, &batches)
            && !self.mutations.contains(Mutation::IgnoresGaps)
        {
            if self.log.lacks_checkpoint(snapshot) {
                self.report(&Diagnostic::UnexpectedSnapshot(snapshot.count));
            }
            return self.load();
        }
        if self.blocked.is_some() {
            self.postpone(take(&mut batches));
        }
        self.pass = Some(Pass {
            batches: batches.into(),
            snapshot: latest,
            was_running: !self.is_catching_up,
            ..Pass::default()
        });
    }

    /// Takes the next step of the pass.
    pub(super) fn continue_pass(&mut self) {
        let Some(mut pass) = self.pass.take() else {
            return;
        };
        let is_first = self.log.count == 0 && !pass.batches.is_empty();
        let observation = pass.observation.unwrap_or_default();
        if let Some(index) = pass.rewind.take() {
            if let Some(effect) = self.history.as_ref().and_then(|it| it.step(index)) {
                pass.rewind = Some(index + 1);
                self.asked = Some(Asked::Rewind);
                self.effects.push(effect);
            }
        } else if (is_first || pass.is_at_checkpoint) && pass.observation.is_none() {
            self.ask(Asked::Observation, Question::Observe);
        } else if take(&mut pass.is_at_checkpoint) {
            match self.spacing.skips(&self.log, observation.store_bytes) {
                true => self.log.add_checkpoint(None),
                false => self.ask(Asked::Checkpoint, Question::Encode),
            }
        } else if let Some(batch) = pass.batches.pop_front() {
            if is_first {
                self.rank(&batch, pass.was_running, observation.has_beam);
            }
            self.apply(&mut pass, batch);
        } else if let Some(snapshot) = pass.snapshot.take() {
            if !self.compare(snapshot) {
                return self.load();
            }
        } else if self.oversized.is_some() && self.log.is_full() && !pass.is_measured {
            pass.is_measured = true;
            pass.is_own = pass.has_own;
            self.ask(Asked::Estimate, Question::Estimate);
        } else {
            return self.finish_pass();
        }
        self.pass = Some(pass);
    }

    pub(super) fn observed(&mut self, answer: &Answer) {
        if let Some(pass) = &mut self.pass {
            pass.observation = Some(match *answer {
                Answer::Observed {
                    store_bytes,
                    has_beam,
                } => Observation {
                    store_bytes,
                    has_beam,
                },
                _ => Observation::default(),
            });
        }
    }

    /// Sets the priority for the first snapshot.
    fn rank(&mut self, first: &Batch, was_running: bool, has_beam_member: bool) {
        let has_beam = match self.settings.kind {
            Kind::Rust => has_beam_member,
            Kind::Beam | Kind::Plain => was_running && self.priority == Priority::First,
        };
        let key = &first.key;
        let priority = Priority::after_first_batch(&self.settings, key, self.initial, has_beam);
        self.set_priority(priority);
    }

    fn apply(&mut self, pass: &mut Pass, batch: Batch) {
        let number = self.batches.number(&batch);
        pass.is_own = number.is_some();
        pass.has_own |= pass.is_own;
        self.effects.push(Effect::Apply {
            batch: number,
            commands: batch.commands.clone(),
        });
        self.asked = Some(Asked::Apply(batch));
    }

    pub(super) fn applied(&mut self, batch: Batch) {
        let (count, bytes) = (batch.commands.count(), batch.commands.as_bytes().len());
        let is_whole = self.batches.number(&batch).is_some();
        let callers = self.batches.acknowledge(&batch.key);
        if is_whole {
            self.floor = batch.revision;
            self.effects.push(Effect::Acknowledge(callers));
        } else {
            self.effects.refuse_commands(callers, Refusal::Unknown);
        }
        if let Some(history) = &mut self.history {
            history.push(batch.commands);
        }
        if let Some(pass) = &mut self.pass {
            pass.is_at_checkpoint = self.log.applied(batch.revision, count, bytes);
        }
    }

    /// Ends the pass before a batch that has failed, unless a snapshot has its result.
    pub(super) fn rejected(&mut self, batch: Batch, index: usize, reason: String) {
        let Some(mut pass) = self.pass.take() else {
            return;
        };
        if (pass.snapshot.as_ref()).is_some_and(|it| batch.revision <= it.revision) {
            // No local query may see a partly changed state, even if the load fails.
            self.is_catching_up |= self.history.is_some();
            self.load();
        } else if self.block(&batch, index, reason) {
            pass.batches.push_front(batch);
            self.postpone(take(&mut pass.batches));
            pass.rewind = Some(0);
            self.pass = Some(pass);
        }
    }

    /// Halts if the state cannot be rebuilt. The initial state needs no encoding.
    pub(super) fn rewound(&mut self, answer: &Answer) {
        let has_base = self.history.as_ref().is_some_and(|it| it.base.is_some());
        match answer {
            Answer::Failed(_) if has_base => self.halt(),
            Answer::Rejected(..) => self.halt(),
            _ => {}
        }
    }

    /// The commands still determine the state, so the replica goes on without a snapshot.
    pub(super) fn failed_to_encode(&mut self, reason: String) {
        self.unencodable = Some(self.report_failure(&Diagnostic::Unencodable(reason)));
    }

    /// Places a checkpoint with this state after the last batch.
    pub(super) fn checkpoint(&mut self, state: Arc<[u8]>, digest: Digest) {
        self.log.add_checkpoint(Some(digest));
        if let Some(history) = &mut self.history {
            *history = History::new(Some((Arc::clone(&state), digest)));
        }
        self.unencodable = None;
        self.size = state.len();
        self.spacing.encoded(self.size);
        if self.size > self.settings.limits.state {
            self.draft = None;
            // A full log estimates the size at the end of the pass, before any trial.
            self.oversized.get_or_insert(self.size);
            return self.report(&Diagnostic::Oversized(self.size));
        }
        self.draft = Some(Draft {
            revision: self.log.revision,
            count: self.log.count,
            state,
            digest,
        });
        self.report_if_lossy();
        if let Some(pass) = self.pass.as_ref().filter(|pass| pass.is_own) {
            let store_bytes = pass.observation.unwrap_or_default().store_bytes;
            self.is_draft_due |= self.writes_at_once(store_bytes);
        }
    }

    /// Encoding takes many times as long as an estimate, so it waits until the state may fit.
    pub(super) fn estimated(&mut self, estimate: Option<usize>) {
        self.oversized = estimate;
        self.size = estimate.unwrap_or(self.size);
        let limit = self.settings.limits.state;
        if self.size <= limit + limit / 16 {
            self.ask(Asked::Size, Question::Encode);
        }
    }

    /// A full log may never reach its next checkpoint, so one is added when the state fits again.
    pub(super) fn measured(&mut self, state: Arc<[u8]>, digest: Digest) {
        self.size = state.len();
        if self.draft.is_none() && self.size <= self.settings.limits.state {
            self.checkpoint(state, digest);
        }
    }

    /// Records a snapshot that the replica has reached. Returns false if it must load it instead.
    fn compare(&mut self, snapshot: Snapshot) -> bool {
        let count = snapshot.count;
        let priority = Priority::after_snapshot(&self.settings, &snapshot.id, true);
        match self.log.record(snapshot) {
            Comparison::Known => {}
            Comparison::Equal => {
                self.spacing.verify(&self.log);
                self.set_priority(priority);
            }
            // A state without an encoding would otherwise keep all its commands in memory.
            Comparison::Skipped
                if (self.history.as_ref())
                    .is_some_and(|it| it.bytes > self.settings.limits.store) =>
            {
                return false;
            }
            Comparison::Skipped if self.mutations.contains(Mutation::WritesUnverified) => {}
            Comparison::Skipped => {
                self.spacing.doubt();
                self.takeover = None;
            }
            Comparison::Diverged if self.mutations.contains(Mutation::IgnoresDivergence) => {}
            Comparison::Diverged => {
                // A replica that drops data expects to differ from those that keep it.
                if self.priority < Priority::Last {
                    self.report(&Diagnostic::Diverged(count));
                }
                self.is_draft_due = false;
                return false;
            }
        }
        true
    }

    fn finish_pass(&mut self) {
        self.clear_failure();
        self.probe();
        if !self.log.is_full() && self.log.checkpoints() == 0 {
            self.oversized = None;
        }
        let covered = self.log.covered();
        self.draft.take_if(|draft| draft.count <= covered);
    }
}
