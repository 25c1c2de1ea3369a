//! One node's replica. This file dispatches its inputs: `load` starts from the stored keys, `apply`
//! follows their changes, `failures` handles a batch that fails, `commands` decides what is logged,
//! and `snapshots` when to write the state.

mod apply;
mod commands;
mod failures;
mod load;
mod snapshots;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Display;
use core::mem::take;

use super::batches::{Batches, Command, Unsent, callers};
use super::diagnostic::{Diagnostic, Diagnostics};
use super::effect::{Effect, Effects, Question, Refusal, Request};
use super::event::{Answer, Event, Failure, Reply};
use super::history::History;
use super::keys::{Batch, Digest, Keys, Record};
use super::log::Log;
use super::mutation::{Mutation, Mutations};
use super::priority::Priority;
use super::queries::{MAX_WAITING, Queries, Query, Waiter};
use super::settings::Settings;
use super::spacing::Spacing;
use super::trials::Trials;
use super::withdrawal::Withdrawal;
use super::writer::{Draft, Writer};
use crate::raft::group::Read;
use crate::random::Random;
use crate::time::{Duration, Instant};
use apply::Pass;
use failures::Blocked;
use load::Load;

/// The timeout of the requests for which no caller waits.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A replica's figures, for operators.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The revision of the last applied batch.
    pub revision: u64,
    /// The number of applied commands.
    pub commands: u64,
    /// The number of commands in the latest snapshot.
    pub snapshot: Option<u64>,
    /// The size of the state when it was last encoded, estimated or loaded, in bytes.
    pub size: u64,
    /// The size of the commands that no snapshot covers, in bytes.
    pub log_bytes: u64,
    /// How often the replica has loaded its state, apart from the first time.
    pub reloads: u64,
    /// The last warning or error, even if it was too frequent to be logged.
    pub last_error: Option<String>,
    /// Why the replica needs an operator: it has halted, or cannot load or encode its state.
    pub failure: Option<String>,
    /// Whether the replica has caught up with the log since its start. Until then, its release may
    /// be unable to replay it.
    pub has_run: bool,
}

/// How a replica relates to the stored keys.
#[derive(Debug)]
enum Phase {
    /// It has no watch, and loads at this time.
    Detached(Instant),
    Loading(Load),
    Watching,
}

/// What an unanswered [`Question`] is for.
#[derive(Debug)]
enum Asked<C> {
    /// The state that a load begins with.
    Load,
    Observation,
    /// The state at a checkpoint.
    Checkpoint,
    Apply(Batch),
    /// A step that rebuilds the state after a failed batch.
    Rewind,
    Check(Unsent<C>),
    /// The estimated size of an oversized state.
    Estimate,
    /// Its exact size.
    Size,
    /// The effect of a command on that size.
    Trial(Command<C>),
}

/// One node's replica of a state machine. See the [module](super) for the host's contract.
///
/// The replica only passes on its type parameters: `C` is the caller of a command, `Q` is a query,
/// and `E` is the host's error for a failed request.
#[derive(Debug)]
pub struct Replica<C, Q, E> {
    settings: Settings,
    keys: Keys,
    random: Random,
    mutations: Mutations,
    now: Instant,
    events: VecDeque<Event<C, Q, E>>,
    effects: Effects<C, Q, E>,
    asked: Option<Asked<C>>,
    answer: Option<Answer>,
    diagnostics: Diagnostics,

    phase: Phase,
    /// The revision after which the watch reports changes.
    since: u64,
    /// The revision of its last change.
    newest: u64,
    /// The revision of the key `reset`, unless a load is due.
    reset_at: u64,
    loads: u64,
    failed_loads: u32,
    /// Why the replica refuses all requests until its next load.
    refusal: Option<Refusal<E>>,
    /// Why it has halted or could not load. This outlasts the attempts that fail again.
    failure: Option<String>,
    /// The number of halts in a row, the revision of the last, and when to replay the log after it.
    halts: u32,
    halted_at: u64,
    replay_at: Option<Instant>,
    /// Whether the state may lack commands that were acknowledged on this node.
    is_catching_up: bool,
    /// Whether that will be so after the next load.
    has_new_server: bool,
    /// The read that ends the catching up, unless a query's does.
    probe: Option<u64>,
    /// No command that was acknowledged on this node has a later revision, once caught up.
    floor: u64,
    has_run: bool,

    log: Log,
    /// The changes that wait for a reply from the cluster, with their revisions.
    received: Vec<(u64, Record)>,
    /// Whether no such reply is about to arrive.
    needs_barrier: bool,
    barrier: Option<u64>,
    pass: Option<Pass>,
    batches: Batches<C>,
    /// The revisions of the batches that no snapshot covers, by key. Deleting one withdraws it.
    uncovered: BTreeMap<Vec<u8>, u64>,
    blocked: Option<Blocked>,
    withdrawals: Vec<Withdrawal<C>>,
    /// `None` on the BEAM, where a failed command leaves the state unchanged.
    history: Option<History>,
    trials: Trials<C>,
    queries: Queries<Q>,

    /// The digest of the initial state.
    initial: Option<Digest>,
    size: usize,
    spacing: Spacing,
    priority: Priority,
    /// The latest encoded state that no snapshot covers.
    draft: Option<Draft>,
    /// Whether to write it as soon as possible.
    is_draft_due: bool,
    /// When to write it otherwise.
    takeover: Option<Instant>,
    /// The estimated size of a state that has outgrown its snapshots, until the log has room again.
    oversized: Option<usize>,
    /// Why the state could not be encoded at the last attempt.
    unencodable: Option<String>,
    writer: Option<Writer<E>>,
    /// The key revision of the snapshot whose leftovers this replica has deleted.
    cleaned_up: Option<u64>,
}

impl<C, Q, E: Clone + Display> Replica<C, Q, E> {
    /// Creates a replica, which begins to load at the first poll.
    pub fn new(settings: Settings) -> Self {
        let mut random = Random::from_seed(settings.seed);
        Self {
            keys: Keys::new(&settings.name),
            mutations: Mutations::default(),
            now: Instant::ZERO,
            events: VecDeque::new(),
            effects: Effects::new(),
            asked: None,
            answer: None,
            diagnostics: Diagnostics::default(),
            phase: Phase::Detached(Instant::ZERO),
            since: 0,
            newest: 0,
            reset_at: 0,
            loads: 0,
            failed_loads: 0,
            refusal: None,
            failure: None,
            halts: 0,
            halted_at: 0,
            replay_at: None,
            is_catching_up: true,
            has_new_server: false,
            probe: None,
            floor: 0,
            has_run: false,
            log: Log::new(&settings, None),
            received: Vec::new(),
            needs_barrier: false,
            barrier: None,
            pass: None,
            batches: Batches::new(random.bits()),
            uncovered: BTreeMap::new(),
            blocked: None,
            withdrawals: Vec::new(),
            history: None,
            trials: Trials::new(),
            queries: Queries::new(),
            initial: None,
            size: 0,
            spacing: Spacing::new(settings.limits, 0),
            priority: Priority::First,
            draft: None,
            is_draft_due: false,
            takeover: None,
            oversized: None,
            unencodable: None,
            writer: None,
            cleaned_up: None,
            random,
            settings,
        }
    }

    /// Disables a rule.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub fn switch_off(&mut self, mutation: Mutation) {
        self.mutations = Mutations(Some(mutation));
    }

    /// Queues an event for the next poll. Commands that are queued together share a batch.
    pub fn handle(&mut self, event: Event<C, Q, E>) {
        self.events.push_back(event);
    }

    /// Answers the last [`Question`] or [`Effect::Apply`].
    pub fn answer(&mut self, answer: Answer) {
        self.answer = self.asked.is_some().then_some(answer);
    }

    /// Returns the next effect, or `None` until there is an event, an answer or a deadline.
    pub fn poll(&mut self, now: Instant) -> Option<Effect<C, Q, E>> {
        self.now = self.now.max(now);
        while self.effects.queue.is_empty() {
            if let Some(asked) = self.asked.take_if(|_| self.answer.is_some()) {
                let answer = self.answer.take()?;
                self.answered(asked, answer);
            } else if self.asked.is_some() {
                break;
            } else if self.pass.is_some() {
                self.continue_pass();
            } else if let Some(event) = self.events.pop_front() {
                self.dispatch(event);
            } else {
                self.flush();
                break;
            }
        }
        self.effects.queue.pop_front()
    }

    /// When to poll again.
    pub fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Detached(retry) => Some(retry),
            Phase::Loading(_) => None,
            Phase::Watching => self
                .queries
                .deadline()
                .into_iter()
                .chain(self.takeover)
                .chain(self.replay_at)
                .chain(self.next_retry())
                .chain(self.trials.deadline())
                .min(),
        }
    }

    /// The replica's figures.
    pub fn status(&self) -> Status {
        Status {
            revision: self.log.revision,
            commands: self.log.count,
            snapshot: self.log.snapshot.as_ref().map(|snapshot| snapshot.count),
            size: self.size as u64,
            log_bytes: self.log.bytes() as u64,
            reloads: self.loads.saturating_sub(1),
            last_error: self.diagnostics.last.clone(),
            failure: self.failure.as_ref().or(self.unencodable.as_ref()).cloned(),
            has_run: self.has_run,
        }
    }

    /// Whether a load is in progress. Requests wait for its end.
    pub fn is_loading(&self) -> bool {
        matches!(self.phase, Phase::Loading(_))
    }

    /// Why the replica refuses all requests, if it does.
    pub fn refusal(&self) -> Option<&Refusal<E>> {
        self.refusal.as_ref()
    }

    /// Whether the host may run a local query without asking, until the next event.
    pub fn serves_local(&self) -> bool {
        let is_current = !self.is_catching_up && self.waits_at().is_none_or(|at| self.floor < at);
        is_current && !self.is_loading() && self.refusal.is_none()
    }

    /// Whether a further command would wait until a batch has been written.
    pub fn is_saturated(&self) -> bool {
        self.batches.is_saturated()
    }

    /// Whether the log may have a command that this replica has yet to apply or withdraw. A host
    /// that stops waits for that, without taking new commands.
    pub fn has_pending_commands(&self) -> bool {
        self.batches.has_sent() || !self.withdrawals.is_empty()
    }

    fn dispatch(&mut self, event: Event<C, Q, E>) {
        match event {
            Event::Command {
                caller,
                bytes,
                deadline,
            } => self.submit(Command {
                caller,
                bytes,
                deadline,
                is_check_final: false,
            }),
            Event::Query {
                query,
                read,
                deadline,
            } => {
                let is_local = self.mutations.contains(Mutation::QueriesLocally);
                self.wait(Query {
                    waiter: Waiter::Query(query),
                    read: if is_local { Read::Local } else { read },
                    deadline,
                });
            }
            Event::Changed {
                key,
                value,
                revision,
            } => self.changed(key, value, revision),
            Event::Replied { request, reply } => self.replied(request, reply),
            Event::Unwatched => self.start_over(),
            Event::ServerExited => {
                self.batches.forget_requests();
                let callers = self.batches.take_sent();
                self.effects.refuse_commands(callers, Refusal::Unknown);
                self.writer = None;
                self.cleaned_up = None;
                self.has_new_server = true;
                self.start_over();
            }
        }
    }

    fn wait(&mut self, query: Query<Q>) {
        if let Err(waiter) = self.queries.add(query) {
            self.refuse(vec![waiter], Refusal::Busy { limit: MAX_WAITING });
        }
    }

    fn refuse(&mut self, waiters: Vec<Waiter<Q>>, refusal: Refusal<E>) {
        let (mut queries, mut callers) = (Vec::new(), Vec::new());
        for waiter in waiters {
            match waiter {
                Waiter::Query(query) => queries.push(query),
                Waiter::Command(id) => {
                    callers.extend(self.batches.take_deferred(id).map(|it| it.caller));
                }
            }
        }
        self.effects.refuse_queries(queries, refusal.clone());
        self.effects.refuse_commands(callers, refusal);
    }

    fn replied(&mut self, request: u64, reply: Reply<E>) {
        if matches!(&self.phase, Phase::Loading(load) if load.awaits(request)) {
            return self.continue_load(reply);
        }
        let is_barrier = self.barrier.take_if(|it| *it == request).is_some();
        let is_probe = self.probe.take_if(|it| *it == request).is_some();
        let is_linear = is_probe || self.queries.is_linear_read(request);
        let batch = self.batches.complete(request);
        match &reply {
            Reply::Done(_) => {
                // The changes before this reply have all that it reflects, unless a load is due.
                let floor = match self.phase {
                    Phase::Watching => self.newest.max(self.since),
                    Phase::Loading(_) | Phase::Detached(_) => u64::MAX,
                };
                self.queries.read_succeeded(request, floor);
                self.catch_up();
                if is_linear && take(&mut self.is_catching_up) {
                    self.floor = floor;
                }
            }
            Reply::Failed(_, error) if is_barrier => self.detach(error.clone()),
            Reply::Failed(failure, error) => {
                // The host may have made the failure up, so it is no barrier.
                self.needs_barrier = !self.received.is_empty();
                let refusal = Refusal::Store(error.clone());
                let waiters = self.queries.read_failed(request);
                self.refuse(waiters, refusal.clone());
                if let Some(key) = batch {
                    let commands = self.batches.take_commands(&key);
                    self.effects.refuse_commands(callers(commands), refusal);
                    if *failure == Failure::Full {
                        self.clean_up();
                    }
                }
            }
            Reply::Rows(_) | Reply::Keys(_) => {}
        }
        self.end_wait(request, matches!(reply, Reply::Done(_)));
        for withdrawal in &mut self.withdrawals {
            withdrawal.replied(self.now, request, &reply);
        }
        if let Some(writer) = self.writer.as_mut().filter(|it| it.awaits(request)) {
            writer.replied(request, reply);
        }
    }

    fn ask(&mut self, asked: Asked<C>, question: Question) {
        self.asked = Some(asked);
        self.effects.push(Effect::Ask(question));
    }

    fn answered(&mut self, asked: Asked<C>, answer: Answer) {
        match (asked, answer) {
            (Asked::Load, answer) => self.finish_load(answer),
            (Asked::Observation, answer) => self.observed(&answer),
            (Asked::Checkpoint, Answer::Encoded { state, digest }) => {
                self.checkpoint(state, digest);
            }
            (Asked::Size, Answer::Encoded { state, digest }) => self.measured(state, digest),
            (Asked::Checkpoint, answer) => {
                self.log.add_checkpoint(None);
                if let Answer::Failed(reason) = answer {
                    self.failed_to_encode(reason);
                }
            }
            (Asked::Size, Answer::Failed(reason)) => self.failed_to_encode(reason),
            (Asked::Size, _) => {}
            (Asked::Apply(batch), Answer::Rejected(index, reason)) => {
                self.rejected(batch, index, reason);
            }
            (Asked::Apply(batch), _) => self.applied(batch),
            (Asked::Rewind, answer) => self.rewound(&answer),
            (Asked::Check(batch), Answer::Checked(failures)) => self.checked(batch, failures),
            (Asked::Check(batch), _) => self.checked(batch, Vec::new()),
            (Asked::Estimate, Answer::Estimated(size)) => self.estimated(size),
            (Asked::Estimate, _) => self.estimated(None),
            (Asked::Trial(command), Answer::Estimated(size)) => self.tried(command, size),
            (Asked::Trial(command), _) => self.tried(command, None),
        }
    }

    /// Starts whatever the events have made possible.
    fn flush(&mut self) {
        if self.replay_at.is_some_and(|at| at <= self.now) {
            self.load();
        }
        if matches!(self.phase, Phase::Watching) {
            self.write_if_due();
        }
        self.advance_writer();
        if self.is_loading() {
            return;
        }
        self.advance_withdrawals();
        self.continue_wait();
        // No release is to blame for a restore.
        self.has_run |= self.serves_local() || matches!(self.refusal, Some(Refusal::Restoring));
        self.release_trials();
        self.run_queries();
        // A written batch is reported before its reply. If it was not applied, a snapshot had it,
        // unless the replica waits before it.
        let expired_by = self.blocked.is_some().then_some(self.now);
        let callers = self.batches.take_completed(expired_by);
        self.effects.refuse_commands(callers, Refusal::Unknown);
        if let Phase::Detached(retry) = self.phase {
            let has_commands = self.batches.has_queued() || self.trials.deadline().is_some();
            if retry <= self.now || has_commands || self.queries.has_arrived() {
                self.load();
            }
            return;
        }
        if self.needs_barrier && self.barrier.is_none() {
            self.barrier = Some(self.effects.request(Request::Barrier, TIMEOUT));
        }
        for query in self.queries.send(self.now, &self.keys, &mut self.effects) {
            let deadline = query.deadline;
            self.refuse(vec![query.waiter], Refusal::Expired { deadline });
        }
        self.check_next_batch();
        if self.asked.is_none() {
            self.begin_trial();
        }
    }

    fn run_queries(&mut self) {
        if !self.is_catching_up {
            self.queries.admit_local(self.floor);
        }
        let waiters = self.queries.take_ready(self.waits_at());
        if let Some(refusal) = self.refusal.clone() {
            return self.refuse(waiters, refusal);
        }
        for waiter in waiters {
            match waiter {
                Waiter::Query(query) => self.effects.push(Effect::Query(query)),
                Waiter::Command(id) => {
                    if let Some(mut command) = self.batches.take_deferred(id) {
                        command.is_check_final = true;
                        self.batches.enqueue(command);
                    }
                }
            }
        }
    }

    /// Reports a diagnostic, and returns its text.
    fn report_failure(&mut self, diagnostic: &Diagnostic) -> String {
        self.report(diagnostic);
        diagnostic.text(&self.settings)
    }

    fn report(&mut self, diagnostic: &Diagnostic) {
        (self.diagnostics).report(self.now, diagnostic, &self.settings, &mut self.effects);
    }
}
