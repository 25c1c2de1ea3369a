//! Loads the latest snapshot and the batches after it.
//!
//! The keys are listed after the watch has begun, so each change is in the listing or is reported.
//! A listing is not atomic, which matters only if a snapshot or a reset arrives meanwhile. The
//! replica then loads again.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Display;
use core::mem::take;

use super::{Asked, Phase, Replica, TIMEOUT};
use crate::membership::Kind;
use crate::raft::fsm::Stored;
use crate::raft::group::Read;
use crate::state_machine::diagnostic::Diagnostic;
use crate::state_machine::effect::{Refusal, Request};
use crate::state_machine::event::{Answer, Reply};
use crate::state_machine::history::History;
use crate::state_machine::keys::{Batch, Record, Snapshot};
use crate::state_machine::log::Log;
use crate::state_machine::priority::Priority;
use crate::state_machine::spacing::Spacing;
use crate::time::Duration;

/// The first and the longest wait before a failed load is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, Default)]
enum Step {
    #[default]
    Watch,
    Keys,
    Chunks,
    Barrier,
}

/// A load in progress, with what it has found.
#[derive(Debug, Default)]
pub(super) struct Load {
    step: Step,
    request: u64,
    batches: Vec<Batch>,
    snapshot: Option<Snapshot>,
    /// The snapshot's state, unless a chunk is missing.
    state: Option<Arc<[u8]>>,
    /// The revision of a `snapshot` key that holds no snapshot.
    fenced_at: Option<u64>,
    is_unsupported: bool,
    is_restoring: bool,
}

impl Load {
    pub(super) fn awaits(&self, request: u64) -> bool {
        self.request == request
    }
}

impl<C, Q, E: Clone + Display> Replica<C, Q, E> {
    /// Loads after the watch has ended. The node may follow another history by now.
    pub(super) fn start_over(&mut self) {
        self.leave_history();
        self.load();
    }

    fn leave_history(&mut self) {
        self.cancel_writer();
        self.abandon_withdrawals();
        self.queries.restart();
        self.probe = None;
    }

    /// Begins a load. The host keeps its state until the replica has all that it needs.
    pub(super) fn load(&mut self) {
        // A batch in the draft may have been withdrawn, or may be before the next watch begins.
        if let Some(writer) = self.writer.as_mut().filter(|it| it.has_draft()) {
            writer.cancel();
        }
        self.abandon_withdrawals();
        self.barrier = None;
        self.since = 0;
        self.newest = 0;
        self.reset_at = 0;
        self.replay_at = None;
        self.received.clear();
        let prefix = self.keys.machine.clone();
        self.request_for(Load::default(), Step::Watch, Request::Watch { prefix });
    }

    fn request_for(&mut self, mut load: Load, step: Step, request: Request) {
        load.step = step;
        load.request = self.effects.request(request, TIMEOUT);
        self.phase = Phase::Loading(load);
    }

    /// Keeps the state for local queries, and fails all other requests.
    pub(super) fn detach(&mut self, error: E) {
        let delay = RETRY_DELAY.doubled(self.failed_loads, MAX_RETRY_DELAY);
        self.failed_loads = self.failed_loads.saturating_add(1);
        self.phase = Phase::Detached(self.now + delay);
        self.leave_history();
        self.run_queries();
        let refusal = Refusal::Store(error);
        let waiters = self.queries.take_arrived();
        self.refuse(waiters, refusal.clone());
        let mut callers = self.batches.take_queued();
        callers.extend(self.trials.take_all().into_iter().map(|it| it.caller));
        self.effects.refuse_commands(callers, refusal);
    }

    pub(super) fn continue_load(&mut self, reply: Reply<E>) {
        let mut load = self.take_load();
        match (load.step, reply) {
            (_, Reply::Failed(_, error)) => self.detach(error),
            (Step::Watch, Reply::Done(since)) => {
                // A node that has emptied its copy has yet to catch up with another Raft group.
                self.is_catching_up |= take(&mut self.has_new_server) || since <= self.log.revision;
                self.since = since;
                self.received.retain(|(revision, _)| *revision > since);
                let prefix = self.keys.machine.clone();
                self.request_for(load, Step::Keys, Request::List { prefix });
            }
            (Step::Keys, Reply::Rows(rows)) => {
                self.read_rows(&mut load, rows);
                match load.snapshot.as_ref().map(|it| self.keys.chunks_of(&it.id)) {
                    Some(prefix) => self.request_for(load, Step::Chunks, Request::List { prefix }),
                    None => self.request_for(load, Step::Barrier, Request::Barrier),
                }
            }
            (Step::Chunks, Reply::Rows(rows)) => {
                load.state = load.snapshot.as_ref().and_then(|it| it.assemble(&rows));
                self.request_for(load, Step::Barrier, Request::Barrier);
            }
            (Step::Barrier, Reply::Done(_)) => self.replace_state(load),
            _ => self.load(),
        }
    }

    fn take_load(&mut self) -> Load {
        match &mut self.phase {
            Phase::Loading(load) => take(load),
            Phase::Detached(_) | Phase::Watching => Load::default(),
        }
    }

    fn read_rows(&mut self, load: &mut Load, rows: Vec<(Vec<u8>, Stored)>) {
        for (key, stored) in rows.into_iter().filter(|it| it.1.revision <= self.since) {
            if key == self.keys.reset {
                self.reset_at = self.reset_at.max(stored.revision);
            }
            match self.keys.read(key, Some(stored.value), stored.revision) {
                Some(Record::Batch(batch)) => load.batches.push(batch),
                Some(Record::Snapshot(snapshot)) => load.snapshot = Some(snapshot),
                Some(Record::NoSnapshot) => load.fenced_at = Some(stored.revision),
                Some(Record::Unsupported) => load.is_unsupported = true,
                Some(Record::Reset { is_restoring }) => load.is_restoring = is_restoring,
                Some(Record::Deleted(_) | Record::Withdrawal { .. }) | None => {}
            }
        }
    }

    fn replace_state(&mut self, mut load: Load) {
        let is_of_batch = |record: &Record| matches!(record, Record::Batch(_) | Record::Deleted(_));
        if !self.received.iter().all(|(_, record)| is_of_batch(record)) {
            return self.load();
        }
        self.uncovered.clear();
        let history = History::new(match (&load.snapshot, load.state.take()) {
            _ if load.is_restoring => return self.suspend(Refusal::Restoring),
            _ if load.is_unsupported => return self.give_up("a later release wrote it".into()),
            (Some(_), None) => return self.give_up("a chunk is missing".into()),
            (Some(snapshot), Some(state)) => Some((state, snapshot.digest)),
            (None, _) => None,
        });
        let question = history.restore();
        self.history = (self.settings.kind == Kind::Rust).then_some(history);
        self.phase = Phase::Loading(load);
        self.ask(Asked::Load, question);
    }

    pub(super) fn finish_load(&mut self, answer: Answer) {
        let load = self.take_load();
        let stored = load.snapshot.as_ref().map_or(0, |it| it.bytes as usize);
        self.initial = None;
        self.size = stored;
        match (&load.snapshot, answer) {
            (None, Answer::Encoded { state, digest }) => {
                self.initial = Some(digest);
                self.size = state.len();
            }
            (None, _) => {}
            (Some(_), Answer::Failed(reason)) => return self.give_up(reason),
            (Some(snapshot), answer) => {
                let is_reproduced = matches!(
                    answer,
                    Answer::Restored {
                        is_reproduced: true
                    }
                );
                let id = &snapshot.id;
                self.set_priority(Priority::after_snapshot(&self.settings, id, is_reproduced));
            }
        }
        self.loads += 1;
        self.log = Log::new(&self.settings, load.snapshot);
        if let Some(revision) = load.fenced_at {
            self.log.fence(revision);
        }
        self.unencodable = None;
        self.spacing = Spacing::new(self.settings.limits, stored);
        self.watch(None);
        let batches = load.batches.into_iter();
        (self.received).extend(batches.map(|batch| (batch.revision, Record::Batch(batch))));
        self.catch_up();
        if self.pass.is_none() && !self.is_loading() {
            self.clear_failure();
        }
    }

    fn give_up(&mut self, reason: String) {
        self.failure = Some(self.report_failure(&Diagnostic::Unreadable(reason)));
        self.suspend(Refusal::Unreadable);
    }

    /// Records that the replica has applied all batches that it knows of.
    pub(super) fn clear_failure(&mut self) {
        self.failure = None;
        self.halts = 0;
    }

    /// Refuses requests until the next snapshot or reset. A batch in flight may still be written.
    pub(super) fn suspend(&mut self, refusal: Refusal<E>) {
        let callers = self.batches.take_sent();
        self.effects.refuse_commands(callers, Refusal::Unknown);
        self.received.clear();
        self.watch(Some(refusal));
    }

    fn watch(&mut self, refusal: Option<Refusal<E>>) {
        self.phase = Phase::Watching;
        self.refusal = refusal;
        self.failed_loads = 0;
        self.needs_barrier = false;
        self.draft = None;
        self.takeover = None;
        self.oversized = None;
        self.probe();
    }

    /// Catches up now, so that the first local query need not wait.
    pub(super) fn probe(&mut self) {
        if self.is_catching_up && self.probe.is_none() {
            let read = Request::Read {
                key: self.keys.snapshot.clone(),
                read: Read::Linear,
            };
            self.probe = Some(self.effects.request(read, TIMEOUT));
        }
    }
}
