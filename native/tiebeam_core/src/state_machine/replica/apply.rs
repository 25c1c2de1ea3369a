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
}

/// The batch that the host is applying.
#[derive(Debug, Clone, Copy)]
pub(super) struct Applying {
    revision: u64,
    count: u64,
    bytes: usize,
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
        let refusal = self.refusal.as_ref().filter(|_| !self.is_loading());
        match (&record, refusal) {
            (Record::Reset { .. }, _) if self.mutations.contains(Mutation::IgnoresResets) => return,
            (Record::Reset { .. }, _) => {
                self.cancel_writer();
                self.needs_barrier = true;
            }
            (Record::Batch(_), Some(_)) | (_, Some(Refusal::Restoring)) => return,
            // The reply to this replica's own batch follows at once.
            (Record::Batch(batch), None) if self.batches.is_in_flight(&batch.key) => {}
            _ => self.needs_barrier = true,
        }
        self.received.push((revision, record));
    }

    /// Begins to apply the received changes, which must be all up to some revision.
    pub(super) fn catch_up(&mut self) {
        if !matches!(self.phase, Phase::Watching) || self.received.is_empty() {
            return;
        }
        self.needs_barrier = false;
        let mut batches = Vec::new();
        let mut latest: Option<Snapshot> = None;
        for (_, record) in take(&mut self.received) {
            match record {
                Record::Batch(batch) => batches.push(batch),
                Record::Snapshot(snapshot) if self.refusal.is_none() => latest = Some(snapshot),
                Record::Snapshot(_)
                | Record::NoSnapshot
                | Record::Unsupported
                | Record::Reset { .. } => {
                    return self.load();
                }
            }
        }
        let batches = self.log.next(batches);
        if let Some(snapshot) = &latest
            && !self.log.reaches(snapshot, &batches)
            && !self.mutations.contains(Mutation::IgnoresGaps)
        {
            if self.log.lacks_checkpoint(snapshot) {
                self.report(&Diagnostic::UnexpectedSnapshot(snapshot.count));
            }
            return self.load();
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
        if (is_first || pass.is_at_checkpoint) && pass.observation.is_none() {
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
        let (number, callers) = self.batches.take_callers(&batch.key).unzip();
        pass.is_own = number.is_some();
        pass.has_own |= pass.is_own;
        self.own_batches = number.map_or(0, |_| self.own_batches.saturating_add(1));
        self.asked = Some(Asked::Apply(Applying {
            revision: batch.revision,
            count: batch.commands.count(),
            bytes: batch.commands.as_bytes().len(),
        }));
        self.effects.push(Effect::Apply {
            batch: number,
            commands: batch.commands,
            callers: callers.unwrap_or_default(),
        });
    }

    pub(super) fn applied(&mut self, batch: Applying, answer: Answer) {
        if let Answer::Failed(reason) = answer {
            self.halt(batch.revision, reason);
        } else if let Some(pass) = &mut self.pass {
            pass.is_at_checkpoint = self.log.applied(batch.revision, batch.count, batch.bytes);
        }
    }

    /// The commands still determine the state, so the replica goes on without a snapshot.
    pub(super) fn failed_to_encode(&mut self, reason: String) {
        self.unencodable = Some(self.report_failure(&Diagnostic::Unencodable(reason)));
    }

    /// Places a checkpoint with this state after the last batch.
    pub(super) fn checkpoint(&mut self, state: Arc<[u8]>, digest: Digest) {
        self.log.add_checkpoint(Some(digest));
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
        if !self.log.is_full() && self.log.checkpoints() == 0 {
            self.oversized = None;
        }
        let covered = self.log.covered();
        self.draft.take_if(|draft| draft.count <= covered);
    }
}
