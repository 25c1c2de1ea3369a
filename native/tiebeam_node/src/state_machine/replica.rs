//! The replica process. It owns the state, and drives the rules of [`tiebeam_core::state_machine`].

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::Kind;
use tiebeam_core::state_machine::{
    self as rules, Answer, Effect, Event, MAX_QUEUED_COMMANDS, Question, Refusal, Reply, Request,
    Settings,
};
use tiebeam_wire::Term;
use tiebeam_wire::value::storing;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::{Instant, sleep_until};

use super::request::{Caller, Query, ReplicaRequest};
use super::trial::{self, Scratch};
use super::{BUSY, MachineInfo, StateMachine, state, store};
use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::{Kv, KvChange, KvChanges, LeadershipError, Overflow};
use crate::cluster::status::MachineStatus;
use crate::node::gen_server::{refuse_system_request, system_request};
use crate::node::process::{Process, Signal, reply_to_of};
use crate::node::runtime::Jobs;
use crate::util::log::{error, warn};
use crate::util::sync::Mutex;
use crate::util::time::{core_instant, deadline_in, std_duration};

/// Work that takes this long counts as the cause of a missed deadline.
const SLOW: Duration = Duration::from_millis(10);

/// Returns the initial state. Successive replicas share it, although it need not be `Sync`.
pub(super) type Init<M> = Arc<Mutex<Box<dyn Fn() -> M + Send>>>;

pub(super) struct Replica<M: StateMachine> {
    cluster: ClusterHandle,
    kv: Kv,
    name: String,
    init: Init<M>,
    status: Arc<Mutex<MachineStatus>>,
    rules: rules::Replica<Caller<M>, Query<M>, LeadershipError>,
    /// The origin of the rules' time.
    started: Instant,
    /// `None` until the first load, and while a backup is restored from the start.
    state: Option<M>,
    scratch: Option<Scratch<M>>,
    /// The replies of the last batch, if its callers wait here.
    replies: Vec<M::Reply>,
    changes: Option<KvChanges>,
    /// The pending requests to the cluster.
    jobs: Jobs<(u64, Reply<LeadershipError>)>,
    /// When the latest slow callback returned.
    slow_until: Option<tiebeam_core::Instant>,
    /// When a replica that is stopping gives up on its commands in flight.
    stops_at: Option<Instant>,
    is_leaving: bool,
}

impl<M: StateMachine> Replica<M> {
    pub(super) fn new(
        cluster: ClusterHandle,
        name: String,
        settings: Settings,
        init: Init<M>,
        status: Arc<Mutex<MachineStatus>>,
    ) -> Self {
        Self {
            kv: cluster.kv(),
            jobs: cluster.node().runtime().jobs(),
            cluster,
            name,
            init,
            status,
            rules: rules::Replica::new(settings),
            started: Instant::now(),
            state: None,
            scratch: None,
            replies: Vec::new(),
            changes: None,
            slow_until: None,
            stops_at: None,
            is_leaving: false,
        }
    }

    pub(super) async fn run(
        mut self,
        mut process: Process,
        mut requests: mpsc::Receiver<ReplicaRequest<M>>,
    ) -> Result<(), Term> {
        let mut timer = pin!(sleep_until(self.started));
        let mut wakes_at = None;
        let mut has_handles = true;
        let mut closing = Some(self.cluster.machines_closing());
        loop {
            self.perform_effects().await?;
            // Only this replica can withdraw the commands that it has sent.
            let is_idle = !self.rules.has_pending_commands();
            let (stops_at, is_leaving) = (self.stops_at, self.is_leaving);
            if stops_at.is_some_and(|at| is_idle || at <= Instant::now()) {
                return Ok(());
            }
            if is_leaving && is_idle {
                closing = None;
            }
            let leave = async {
                match &mut closing {
                    Some(closing) => closing.changed().await,
                    None => std::future::pending().await,
                }
            };
            let stop = sleep_until(stops_at.unwrap_or(self.started));
            if let Some(deadline) = self.rules.deadline()
                && wakes_at.is_none_or(|at| deadline < at)
            {
                wakes_at = Some(deadline);
                let wait = std_duration(deadline.since(self.now()));
                timer.as_mut().reset(deadline_in(wait));
            }
            let change = async {
                match &mut self.changes {
                    Some(changes) => changes.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                change = change => self.changed(change),
                Some(done) = self.jobs.join_next() => {
                    let (request, reply) = done.map_err(|panic| Term::from(panic.to_string()))?;
                    self.replied(request, reply);
                }
                request = requests.recv(), if has_handles => {
                    // Without a handle, other processes may still send requests.
                    has_handles = request.is_some();
                    let queued = std::iter::from_fn(|| requests.try_recv().ok());
                    for request in request.into_iter().chain(queued).take(MAX_QUEUED_COMMANDS) {
                        self.handle_request(request);
                    }
                }
                signal = process.recv() => match signal {
                    Some(Signal::Call(call)) => {
                        if let Some(request) = ReplicaRequest::from_call(call) {
                            self.handle_request(request);
                        }
                    }
                    Some(signal) => answer_ping(&signal, &process),
                    None => return Ok(()),
                },
                _ = leave, if !is_leaving => self.is_leaving = true,
                () = stop, if stops_at.is_some() => {}
                () = &mut timer, if wakes_at.is_some() => wakes_at = None,
            }
        }
    }

    fn now(&self) -> tiebeam_core::Instant {
        core_instant(self.started.elapsed())
    }

    /// Returns the time, and records it if the work since `started` was slow.
    fn measure(&mut self, started: tiebeam_core::Instant) -> tiebeam_core::Instant {
        let now = self.now();
        if std_duration(now.since(started)) >= SLOW {
            self.slow_until = Some(now);
        }
        now
    }

    fn handle_request(&mut self, request: ReplicaRequest<M>) {
        let origin = self.started;
        let instant = |at: Instant| core_instant(at.saturating_duration_since(origin));
        match request {
            ReplicaRequest::Stop => {
                let deadline = deadline_in(ClusterHandle::MACHINE_STOP_TIMEOUT);
                self.stops_at = self.stops_at.or(Some(deadline));
            }
            ReplicaRequest::Command { caller, .. } if self.stops_at.is_some() => {
                caller.reply(Err(LeadershipError::Ended));
            }
            ReplicaRequest::Command { caller, .. } if self.is_leaving => {
                caller.reply(Err(LeadershipError::Left));
            }
            ReplicaRequest::Command {
                caller,
                bytes,
                until,
            } => self.rules.handle(Event::Command {
                caller,
                bytes,
                deadline: instant(until),
            }),
            ReplicaRequest::Query {
                query,
                consistency,
                until,
            } => self.rules.handle(Event::Query {
                query,
                read: consistency.into(),
                deadline: instant(until),
            }),
            ReplicaRequest::Info(callback) => {
                let started = self.now();
                callback(self.info());
                self.measure(started);
            }
        }
    }

    /// `None` ends the watch: this process has lagged, or its node has joined another Raft group.
    fn changed(&mut self, change: Option<KvChange>) {
        let (key, value, revision) = match change {
            Some(KvChange::Put(entry)) => {
                let (key, stored) = entry.into_stored();
                (key, Some(stored.value), stored.revision)
            }
            Some(KvChange::Deleted { key, revision }) => (key, None, revision),
            Some(KvChange::Missed(_)) | None => {
                self.changes = None;
                return self.rules.handle(Event::Unwatched);
            }
        };
        self.rules.handle(Event::Changed {
            key,
            value,
            revision,
        });
    }

    /// Passes on a reply, after the changes that the cluster has sent before it.
    fn replied(&mut self, request: u64, reply: Reply<LeadershipError>) {
        while let Some(changes) = &mut self.changes {
            match changes.try_recv() {
                Err(TryRecvError::Empty) => break,
                change => self.changed(change.ok()),
            }
        }
        self.rules.handle(Event::Replied { request, reply });
    }

    async fn perform_effects(&mut self) -> Result<(), Term> {
        let mut started = self.now();
        let mut now = started;
        while let Some(effect) = self.rules.poll(now) {
            match effect {
                Effect::Request {
                    id,
                    request,
                    timeout,
                } => self.request(id, request, std_duration(timeout)).await?,
                Effect::Apply { batch, commands } => {
                    let answer = self.apply(commands.as_bytes(), batch.is_some())?;
                    self.rules.answer(answer);
                }
                Effect::Acknowledge(callers) => {
                    for (caller, reply) in callers.into_iter().zip(self.replies.drain(..)) {
                        caller.reply(Ok(reply));
                    }
                }
                Effect::Query(query) => self.query(query),
                Effect::RefuseCommands(callers, refusal) => {
                    if matches!(refusal, Refusal::Store(_)) {
                        // The Raft group, not a callback, has held up the next commands.
                        self.slow_until = None;
                        started = now;
                    }
                    let error = self.error(refusal, LeadershipError::Unknown);
                    (callers.into_iter()).for_each(|caller| caller.reply(Err(error.clone())));
                }
                Effect::RefuseQueries(queries, refusal) => {
                    let error = self.error(refusal, BUSY);
                    (queries.into_iter()).for_each(|query| query(Err(error.clone())));
                }
                Effect::Warn(text) => {
                    warn!(machine = %self.name, "{text}");
                    self.status.lock().set_error(text);
                }
                Effect::Error(text) => self.log_error(&text),
                Effect::Ask(question) => {
                    let answer = self.answer(question)?;
                    self.rules.answer(answer);
                }
            }
            now = self.measure(started);
        }
        self.publish();
        // A new release that cannot read the state fails its health check, which halts its rollout.
        if self.state.is_none() && matches!(self.rules.refusal(), Some(Refusal::Unreadable)) {
            return Err(LeadershipError::Unreadable.reason());
        }
        Ok(())
    }

    fn publish(&self) {
        let figures = self.rules.status();
        let mut status = self.status.lock();
        status.revision = figures.revision;
        status.commands = figures.commands;
        status.bytes = figures.size as usize;
        status.reloads = figures.reloads;
        status.has_run |= figures.has_run;
        status.set_failure(figures.failure.as_deref());
    }

    fn log_error(&self, text: &str) {
        error!(machine = %self.name, "{text}");
        self.status.lock().set_error(text);
    }

    /// The steps of a load need no other node, so the replica awaits them. It exits if it gets no
    /// watch, because its node has then left the Raft group.
    async fn request(&mut self, id: u64, request: Request, timeout: Duration) -> Result<(), Term> {
        let kv = self.kv.timeout(timeout);
        let reply = match request {
            Request::Watch { prefix } => {
                self.changes = None;
                let watch = kv.watch_from(&prefix, Overflow::Close).await;
                let (changes, since) = watch.map_err(|error| error.reason())?;
                self.changes = Some(changes);
                let reply = Reply::Done(since);
                self.rules.handle(Event::Replied { request: id, reply });
                return Ok(());
            }
            Request::List { .. } | Request::Barrier if self.rules.is_loading() => {
                store::request(&kv, request).await
            }
            request => {
                (self.jobs).spawn(async move { (id, store::request(&kv, request).await) });
                return Ok(());
            }
        };
        self.replied(id, reply);
        Ok(())
    }

    /// `behind_callback` is the error for a request that expired while a callback was running.
    fn error(
        &self,
        refusal: Refusal<LeadershipError>,
        behind_callback: LeadershipError,
    ) -> LeadershipError {
        match refusal {
            Refusal::Store(error) => error,
            Refusal::Unknown => LeadershipError::Unknown,
            Refusal::Busy { limit } => LeadershipError::Busy { limit },
            Refusal::Expired { deadline } if self.slow_until >= Some(deadline) => behind_callback,
            Refusal::Expired { .. } => LeadershipError::NoQuorum,
            Refusal::Restoring => LeadershipError::Restoring,
            Refusal::Unreadable => LeadershipError::Unreadable,
            Refusal::Failed(text) => LeadershipError::Failed(text),
            Refusal::Halted(text) => LeadershipError::Halted(text),
        }
    }

    fn apply(&mut self, batch: &[u8], has_callers: bool) -> Result<Answer, Term> {
        self.scratch = None;
        self.replies.clear();
        let state = self.state.as_mut().ok_or_else(no_state)?;
        let keep = |reply| self.replies.extend(has_callers.then_some(reply));
        Ok(match state::apply_batch(state, batch, keep) {
            Ok(()) => Answer::Applied,
            Err((index, reason)) => Answer::Rejected(index, reason),
        })
    }

    /// A panicking query must not crash the replica. Its caller gets [`LeadershipError::Ended`].
    fn query(&self, query: Query<M>) {
        let state = self.state.as_ref().ok_or(LeadershipError::Ended);
        if catch_unwind(AssertUnwindSafe(|| query(state))).is_err() {
            warn!(machine = %self.name, "a query panicked");
        }
    }

    fn answer(&mut self, question: Question) -> Result<Answer, Term> {
        let encode = |state: &M| match state::encode(state) {
            Ok(state) => Answer::Encoded {
                digest: state::digest(&state),
                state,
            },
            Err(reason) => Answer::Failed(format!("failed to encode the state: {reason}")),
        };
        Ok(match question {
            Question::Initialize => {
                self.scratch = None;
                encode(self.state.insert(state::initial(&**self.init.lock())))
            }
            Question::Restore { state, digest } => match state::restore(&state, digest) {
                Ok((restored, is_reproduced)) => {
                    self.scratch = None;
                    self.state = Some(restored);
                    Answer::Restored { is_reproduced }
                }
                Err(reason) => Answer::Failed(reason),
            },
            Question::Encode => encode(self.state.as_ref().ok_or_else(no_state)?),
            Question::Check { commands, .. } => {
                let check = |command| storing(|| state::check::<M>(command));
                let failures = (commands.iter().enumerate())
                    .filter_map(|(index, command)| Some((index, check(command).err()?)));
                Answer::Checked(failures.collect())
            }
            Question::Estimate => {
                let bytes = self.state.as_ref().and_then(state::encode_plain);
                Answer::Estimated(bytes.map(|bytes| bytes.len()))
            }
            Question::Try(command) => {
                let state = self.state.as_ref().ok_or_else(no_state)?;
                Answer::Estimated(trial::size_after(state, &mut self.scratch, &command))
            }
            Question::Observe => Answer::Observed {
                store_bytes: self.cluster.store_bytes().unwrap_or(0),
                has_beam: (self.cluster.members().iter()).any(|member| member.kind == Kind::Beam),
            },
        })
    }

    fn info(&self) -> Result<MachineInfo, LeadershipError> {
        if let Some(refusal) = self.rules.refusal() {
            return Err(self.error(refusal.clone(), BUSY));
        }
        let bytes = state::encode(self.state.as_ref().ok_or(LeadershipError::Ended)?);
        let bytes = bytes.map_err(|_| LeadershipError::Refused("failed to encode the state"))?;
        let status = self.rules.status();
        Ok(MachineInfo {
            revision: status.revision,
            commands: status.commands,
            snapshot: status.snapshot,
            digest: state::digest(&bytes),
        })
    }
}

/// The rules load a state before they use it.
fn no_state() -> Term {
    Term::atom("no_state")
}

/// Answers `:sys.statistics/3`, by which a BEAM caller checks that the replica is not in a callback.
/// Refuses any other `sys` request.
fn answer_ping(signal: &Signal, process: &Process) {
    if let Some((from, request)) = system_request(signal)
        && matches!(request.as_tuple(), Some([tag, _]) if tag.is_atom("debug"))
        && let Some(from) = reply_to_of(process, from)
    {
        // The caller may be gone.
        let _ = from.reply_term(Term::tuple([Term::atom("ok"), Term::atom("no_statistics")]));
    } else {
        refuse_system_request(signal, process);
    }
}
