//! The per-node process of a ring, pool or singleton. It executes the actions of the slot
//! reconciler ([`Reconciler`]) and forwards requests to the slots.

mod casts;
mod handle;
mod linger;
mod releases;
mod requests;
mod runners;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::placement::reconciler::{
    Action, AdminRequest, CordonReason, Event, Reconciler, Refused, Warning,
};
use tiebeam_core::placement::{Participant, crash_loop};
use tiebeam_core::raft::group::{ClaimStatus, RequestOptions, Retention};
use tiebeam_wire::{Pid, Term};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::crash_loops::CrashLoops;
use super::eventual::NO_TOKEN;
use super::lease::Lease;
use super::mismatch::Mismatches;
use super::restart::is_orderly;
use super::runner::{self, Report, RunnerControl, RunnerId, Work};
use super::spec::{Spec, SpecKind};
use crate::cluster::raft::{ClaimRequest, LeadershipError, Token, claim_status, lost_claim};
use crate::cluster::registry::RegistryError;
use crate::node::process::{Process, ReplyTo, Signal};
use crate::node::runtime::Jobs;
use crate::util::deferred_log;
use crate::util::log::{debug, warn};
use crate::util::panic::caught;
use crate::util::sync::Mutex;
use crate::util::time::std_duration;
use casts::Casts;
use runners::Runners;

pub use handle::TaskMember;

/// How long a manager whose lease has ended waits for the cluster server: a small part of the
/// time that it has to stop its work.
const MIN_PUBLISH_TIMEOUT: Duration = Duration::from_millis(25);

/// An admin request from a local handle, with an optional completion channel.
type Command = (AdminRequest, Option<oneshot::Sender<()>>);

/// A caller awaiting the reply to an admin request. It may have stopped waiting.
enum Caller {
    Handle(oneshot::Sender<()>),
    Process(ReplyTo),
    /// An operator's drain, which also waits for the detached runners.
    Drain(ReplyTo),
    /// An operator's pin of this slot, which outlasts a restart if it is accepted.
    Pin(ReplyTo, usize),
}

/// The result of a job.
enum JobResult {
    Event(Event),
    Refused(usize, LeadershipError),
    NotRegistered(RegistryError),
    Exited(RunnerId, Result<(), Term>),
    /// The job that reports followed slots has finished.
    Unfollowed,
}

struct Manager {
    spec: Arc<Spec>,
    reconciler: Reconciler,
    /// Time origin of the slot reconciler.
    origin: Instant,
    work: Arc<dyn Work>,
    runners: Runners,
    casts: Casts,
    /// Claim requests and runners. They are cancelled before the claimant exits.
    jobs: Jobs<JobResult>,
    /// The process that owns the claims and is notified of their loss.
    claimant: Process,
    /// The releases that wait for further casts.
    postponed: BTreeMap<usize, RunnerControl>,
    stop_began: Option<Instant>,
    /// The reconciler's last actions, which wait for the detached runners and the handover.
    final_actions: Vec<Action>,
    /// Callers awaiting a reply from the reconciler, by call id.
    callers: BTreeMap<u64, Caller>,
    calls: u64,
    /// Operators whose drain waits only for the detached runners.
    drains: Vec<ReplyTo>,
    /// The settings with the operators' changes, for the next instance if this one is killed.
    participant: Arc<Mutex<Participant>>,
    /// Fails the health check while this node takes no work, after too many failures.
    outage: Option<Arc<str>>,
    mismatches: Mismatches,
    /// Number of registration attempts for an eventual singleton. The reconciler uses it as the
    /// token.
    registered: u64,
    /// The slots that this node follows.
    followed: Option<watch::Sender<BTreeSet<u32>>>,
    /// Failure reason for the event being passed to the reconciler.
    failure: Term,
    /// The slot whose runner has exited last.
    last_exited: u32,
    /// This process's exit reason.
    failed: Option<Term>,
    /// Whether the application has drained the manager, which then must not rejoin.
    is_drained: bool,
    stopped: bool,
    /// The node leaves the cluster only after this is dropped.
    leaving: watch::Receiver<bool>,
    moving: watch::Sender<bool>,
}

impl Drop for Manager {
    /// A manager that is killed still has slots.
    fn drop(&mut self) {
        for slot in self.runners.clear() {
            self.work.closed(slot as u32);
        }
    }
}

impl Manager {
    fn new(
        spec: Arc<Spec>,
        work: Arc<dyn Work>,
        participant: Arc<Mutex<Participant>>,
        crash_loops: Arc<CrashLoops>,
        pid: &Pid,
    ) -> Result<Self, LeadershipError> {
        let node = spec.node();
        let own = NodeName::parse(node.name().as_str()).map_err(LeadershipError::Node)?;
        let settings = spec.reconciler_settings(own, participant.lock().clone());
        let mut reconciler = Reconciler::new(settings);
        if spec.is_supervisor() {
            reconciler = reconciler.supervising();
        }
        // Callers wait while a partition has no owner.
        if spec.kind.has_partitions() {
            reconciler = reconciler.eager();
        }
        let runners = Runners::new(&spec, crash_loops);
        let dropped = Arc::clone(&runners.dropped_casts);
        Ok(Self {
            reconciler,
            leaving: spec.cluster.leaving()?,
            origin: Instant::now(),
            work,
            jobs: node.runtime().jobs(),
            claimant: node.spawn_anonymous()?,
            runners,
            casts: Casts::new(Arc::clone(&spec), pid.clone(), dropped),
            postponed: BTreeMap::new(),
            stop_began: None,
            final_actions: Vec::new(),
            callers: BTreeMap::new(),
            calls: 0,
            drains: Vec::new(),
            participant,
            outage: None,
            mismatches: Mismatches::default(),
            registered: 0,
            followed: None,
            failure: Term::atom("normal"),
            last_exited: 0,
            failed: None,
            is_drained: false,
            stopped: false,
            moving: watch::Sender::new(true),
            spec,
        })
    }

    async fn run(
        mut self,
        mut process: Process,
        mut commands: mpsc::UnboundedReceiver<Command>,
    ) -> Result<(), Term> {
        if self.work.reads_typed_requests() {
            process.defer_requests();
        }
        process.refuse_system_messages();
        let own = process.pid().clone();
        let (claims, work) = (self.spec.claims.clone(), Arc::clone(&self.work));
        let mut background = work.background();
        let (mut served, mut is_lagging) = (true, false);
        let mut updates = self.spec.updates();
        if self.spec.followers > 0 {
            let (follow, followed) = watch::channel(BTreeSet::new());
            self.followed = Some(follow);
            let (work, node) = (Arc::clone(&self.work), self.spec.node().clone());
            self.jobs.spawn(async move {
                runner::follow(&node, work, followed).await;
                JobResult::Unfollowed
            });
        }
        self.step(Event::Woke, &own).await;
        while !self.stopped {
            let deadline = self.reconciler.deadline();
            let due = deadline.map(|at| self.origin + Duration::from_micros(at.as_micros()));
            let needs_polls = self.casts.needs_polls() || !self.postponed.is_empty();
            let event = tokio::select! {
                biased;
                signal = self.claimant.recv() => match signal {
                    Some(signal) => self.claim_changed(&signal, &own).await,
                    None => return Err(Term::atom("killed")),
                },
                // The cluster server exited and is never replaced for this handle, so lost claims
                // are no longer reported.
                () = claims.closed(), if served => {
                    served = false;
                    self.failed = Some(LeadershipError::Ended.reason());
                    if self.spec.needs_claims() {
                        self.runners.lose_all();
                    }
                    self.step(Event::ServerGone, &own).await;
                    self.stop(&own).await;
                    None
                }
                Ok(()) = self.leaving.changed() => {
                    self.receive_queued(&mut process, &own).await;
                    self.stop(&own).await;
                    None
                }
                // Timers take priority, so that a flood of requests cannot keep a lost slot
                // running.
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    Some(Event::Woke)
                }
                Some(done) = self.jobs.join_next() => match done {
                    Ok(done) => self.job_finished(done),
                    // Not a panic in a slot's work: those are caught.
                    Err(error) => return Err(Term::from(error.to_string())),
                },
                Some((request, caller)) = commands.recv() => {
                    self.receive_queued(&mut process, &own).await;
                    let is_stop = request == AdminRequest::Drain;
                    let event = self.submit_admin_request(request, caller.map(Caller::Handle));
                    self.step(event, &own).await;
                    if is_stop {
                        self.stop(&own).await;
                    }
                    None
                }
                Some((id, report)) = self.runners.reports.recv() => {
                    self.runner_reported(id, report, &own).await;
                    None
                }
                () = sleep_until(self.casts.next_poll()), if needs_polls => {
                    self.receive_queued(&mut process, &own).await;
                    self.casts.poll(&self.runners);
                    self.release_postponed();
                    None
                }
                never = &mut background => match never {},
                () = claims.lagging_changed(is_lagging) => {
                    is_lagging = !is_lagging;
                    Some(Event::Changed)
                }
                signal = process.recv() => match signal {
                    Some(signal) => self.receive(signal),
                    None => return Ok(()),
                },
                () = updates.changed() => Some(Event::Changed),
            };
            if let Some(event) = event {
                self.step(event, &own).await;
            }
            if !self.runners.has_detached() {
                self.exit_if_done(&own).await;
                for caller in self.drains.drain(..) {
                    let _ = caller.reply_term(Term::atom("ok"));
                }
            }
            if self.stopped {
                self.await_late_requests(&mut process, &own).await;
            }
        }
        self.casts.close();
        self.runners.dropped_casts.log.flush();
        deferred_log::flush().await;
        let failed = self.failed.take().filter(|_| !self.is_drained);
        failed.map_or(Ok(()), Err)
    }

    /// Feeds an event to the slot reconciler and executes its actions.
    async fn step(&mut self, event: Event, own: &Pid) {
        let is_drain = matches!(
            &event,
            Event::AdminRequest { request, .. } if *request == AdminRequest::Drain
        );
        self.reconcile(own, |reconciler, now, actions| {
            reconciler.step(now, event, actions)
        })
        .await;
        if is_drain {
            self.runners.release_detached(self.stop_began);
        }
    }

    /// Calls the slot reconciler, and executes its actions and those that follow from them.
    async fn reconcile(
        &mut self,
        own: &Pid,
        call: impl FnOnce(&mut Reconciler, tiebeam_core::Instant, &mut Vec<Action>),
    ) {
        let (now, mut actions, mut events) = (self.now(), Vec::new(), VecDeque::new());
        call(&mut self.reconciler, now, &mut actions);
        loop {
            for action in actions.drain(..) {
                let is_final = match action {
                    Action::Withdraw => {
                        self.prepare_exit();
                        true
                    }
                    Action::End => true,
                    Action::Answer { .. } => !self.final_actions.is_empty(),
                    _ => false,
                };
                if is_final {
                    self.final_actions.push(action);
                } else {
                    events.extend(self.execute(action, own).await);
                }
            }
            let Some(event) = events.pop_front() else {
                break;
            };
            self.reconciler.step(self.now(), event, &mut actions);
        }
        if self.reconciler.cordon_reason() != Some(CordonReason::Failing) {
            self.outage = None;
        }
        let moving = self.reconciler.is_moving() || self.runners.has_unsettled();
        self.moving
            .send_if_modified(|was| std::mem::replace(was, moving) != moving);
    }

    fn now(&self) -> tiebeam_core::Instant {
        tiebeam_core::Instant::from_micros(self.origin.elapsed().as_micros() as u64)
    }

    async fn execute(&mut self, action: Action, own: &Pid) -> Option<Event> {
        match action {
            Action::ReadView => {
                let mut snapshot = self.spec.snapshot();
                if self.work.is_excluded() {
                    // The resulting cordon publishes that this node is unable.
                    (snapshot.able, snapshot.participants) = (false, BTreeMap::new());
                }
                if self.spec.is_eventual() {
                    snapshot.able &= !self.spec.has_strong_holder();
                    let key = self.spec.ranking_key(&snapshot);
                    self.reconciler.rank_by(key.bytes());
                }
                self.mismatches.check(&self.spec);
                return Some(Event::Snapshot(snapshot));
            }
            Action::Publish(participant) => {
                let mut meta = self.spec.metadata(&participant);
                if let Some(reason) = self.reconciler.cordon_reason() {
                    meta.insert(Term::atom("cordon_reason"), Term::atom(reason.as_str()));
                }
                let meta = Term::from(meta);
                let is_published = self.publish(own, &meta).await;
                self.casts.set_draining(participant.draining);
                return Some(Event::Published(is_published));
            }
            Action::Claim {
                slot,
                wait,
                in_line,
            } => self.claim(slot, (std_duration(wait), in_line), own.clone()),
            Action::ReleaseClaim { token, .. } if self.spec.is_eventual() => {
                let spec = self.spec.clone();
                self.jobs
                    .spawn(async move { JobResult::Event(spec.unregister(token).await) });
            }
            Action::ReleaseClaim { slot, token, wait } => {
                let (claims, name) = (self.spec.claims.clone(), self.spec.slot(slot as u32));
                self.jobs.spawn(async move {
                    let released = claims.release(&name, Token(token), std_duration(wait));
                    let done = !released.await.is_err_and(|error| is_unanswered(&error));
                    JobResult::Event(Event::ClaimReleased { slot, token, done })
                });
            }
            Action::Start { slot, token } => {
                let token = token.filter(|_| !self.spec.is_eventual());
                self.start(slot, token.map_or(NO_TOKEN, Token));
                // A release waits for the work's start by itself.
                return Some(Event::Started(slot));
            }
            Action::Release { slot, reason } => self.release(slot, reason),
            Action::Kill { slot, .. } => {
                let task = self.spec.group();
                warn!(%task, slot, "slot did not stop in time, killing it");
                if let Some(runner) = self.runners.get(slot) {
                    runner.kill();
                }
            }
            Action::Follow(slots) => {
                if let Some(follow) = &self.followed {
                    follow.send_replace(slots.into_iter().map(|slot| slot as u32).collect());
                }
            }
            Action::Answer { call, result } => {
                let error = |reason| Term::tuple([Term::atom("error"), Term::atom(reason)]);
                match self.callers.remove(&call) {
                    Some(Caller::Handle(caller)) => drop(caller.send(())),
                    Some(Caller::Drain(caller)) if result.is_ok() => {
                        self.drains.retain(|caller| !caller.is_closed());
                        self.drains.push(caller);
                    }
                    Some(Caller::Pin(caller, slot)) if result.is_ok() => {
                        AdminRequest::Pin(slot).change(&mut self.participant.lock());
                        let _ = caller.reply_term(Term::atom("ok"));
                    }
                    Some(
                        Caller::Process(caller) | Caller::Drain(caller) | Caller::Pin(caller, _),
                    ) => {
                        let refused = result.err().map(|reason| error(reason.as_str()));
                        let _ = caller.reply_term(refused.unwrap_or_else(|| Term::atom("ok")));
                    }
                    None => {}
                }
            }
            Action::Warn(Warning::Unlike) => {
                warn!(
                    task = %self.spec.group(),
                    "settings differ between nodes; no slots move until all use the same `partitions`"
                );
            }
            Action::Warn(Warning::NoHandoff) => {
                // A handle's drain is a stop, which does not wait.
                if !self.is_drained || self.spec.ends_drained() {
                    warn!(
                        task = %self.spec.group(),
                        "the drain waits: no other node has a handoff for its states; start one \
                         that has, uncordon this node, or stop it to drop the states"
                    );
                }
            }
            Action::Warn(Warning::Denied(slot)) => {
                warn!(task = %self.spec.group(), slot, "slot claim denied: {}", self.failure);
            }
            Action::GiveUp if !self.spec.ends_drained() => {
                (self.runners.crash_loops).record(self.last_exited, crash_loop::Event::Exceeded);
                self.outage = Some(self.spec.cluster.report_outage(&self.spec.label()));
            }
            Action::GiveUp => {
                warn!(
                    task = %self.spec.group(),
                    "restart limit exceeded, this node stops participating: {}",
                    self.failure
                );
                let reason = self.failure.clone();
                // Workers may also exit too often without an error.
                self.failed = Some(match is_orderly(&reason) {
                    true => Term::tuple([Term::atom("max_restarts"), reason]),
                    false => reason,
                });
            }
            Action::Withdraw => self.withdraw(own).await,
            Action::End => self.stopped = true,
        }
        None
    }

    /// Joins the participant group. A stalled cluster server must not keep this process from
    /// stopping its work, so it waits no longer than the lease lasts. The reconciler retries.
    async fn publish(&mut self, own: &Pid, meta: &Term) -> bool {
        let limit = match self.spec.needs_claims() && !self.runners.is_empty() {
            true => self
                .spec
                .claims
                .lease()
                .remaining()
                .max(MIN_PUBLISH_TIMEOUT),
            false => Duration::MAX,
        };
        let (groups, task) = (self.spec.cluster.groups(), self.spec.group());
        let joined = timeout(limit, groups.join_term(task.clone(), own, meta)).await;
        if let Ok(Err(error)) = &joined {
            debug!(%task, "failed to publish participant metadata: {error}");
        }
        joined.is_ok_and(|joined| joined.is_ok())
    }

    /// Unfollows all slots and leaves the participant group.
    async fn withdraw(&mut self, own: &Pid) {
        if self.followed.take().is_some() {
            let unfollowed = async {
                while let Some(done) = self.jobs.join_next().await {
                    if matches!(done, Ok(JobResult::Unfollowed)) {
                        break;
                    }
                }
            };
            // Application code must not delay the exit forever.
            let _ = timeout(self.spec.release_timeout, unfollowed).await;
        }
        // If this fails, the process still leaves the group when it exits.
        let groups = self.spec.cluster.groups();
        let _ = groups.leave(self.spec.group(), own).await;
    }

    // ---- claims and runners

    fn claim(&mut self, slot: usize, (wait, queued): (Duration, bool), own: Pid) {
        self.casts.claiming(slot as u32);
        if self.spec.is_eventual() {
            self.registered += 1;
            let (spec, token) = (self.spec.clone(), self.registered);
            self.jobs.spawn(async move {
                let registered = spec.register(&own, token).await;
                registered.map_or_else(JobResult::NotRegistered, JobResult::Event)
            });
            return;
        }
        let (mut claims, name) = (self.spec.claims.clone(), self.spec.slot(slot as u32));
        if self.spec.retains_claims {
            let retention = match self.spec.kind == SpecKind::Ring {
                true => Retention::UntilAdvance,
                false => Retention::Reacquire,
            };
            claims = claims.with_options(RequestOptions::default().retained(retention));
        }
        let (claimant, meta) = (self.claimant.pid().clone(), self.spec.claim.clone());
        self.jobs.spawn(async move {
            let request = ClaimRequest {
                name: &name,
                holder: (&own, meta),
                ttl: None,
                wait: queued,
            };
            match claims.acquire(request, &claimant, wait).await {
                Ok(Token(token)) => JobResult::Event(Event::Granted { slot, token }),
                Err(error) => JobResult::Refused(slot, error),
            }
        });
    }

    /// Handles a message about a claim that was lost, suspended or resumed.
    async fn claim_changed(&mut self, signal: &Signal, own: &Pid) -> Option<Event> {
        if let Some((name, Token(token))) = lost_claim(signal) {
            let slot = self.slot_of(name)?;
            if self.runners.get(slot).is_none() {
                self.casts.lose(slot as u32);
            }
            return Some(Event::Lost { slot, token });
        }
        let (status, name, token) = claim_status(signal)?;
        let slot = self.slot_of(name)?;
        if let Some(runner) = self.runners.get(slot) {
            runner.lease.update(token);
        }
        self.reconcile(own, |reconciler, now, actions| match status {
            ClaimStatus::Resumed => reconciler.resume(now, slot, token.0, actions),
            ClaimStatus::Suspended => reconciler.suspend(now, slot, token.0, actions),
        })
        .await;
        None
    }

    fn slot_of(&self, claim: &Term) -> Option<usize> {
        match self.spec.is_singleton() {
            true => Some(0),
            false => usize::try_from(claim.as_tuple()?.last()?.as_integer()?).ok(),
        }
    }

    fn start(&mut self, slot: usize, token: Token) {
        let session = self.spec.lease();
        let limits = self.spec.node().router().limits();
        let slot = self.runners.add(slot, Lease::new(session, token), limits);
        let id = slot.id;
        self.casts.feed(slot.number(), &self.runners);
        let runner = Arc::clone(&self.work).run(slot, Arc::clone(&self.spec));
        self.jobs
            .spawn(async move { JobResult::Exited(id, caught(runner).await.flatten()) });
    }

    async fn runner_reported(&mut self, id: RunnerId, report: Report, own: &Pid) {
        if let Report::Settled(is_settled) = report {
            self.runners.set_settled(id, is_settled);
        } else if !self.runners.is_attached(id) {
            // A runner's exit can overtake its reports.
            return;
        }
        if matches!(report, Report::Detach) {
            self.runners.detach(id.slot);
        }
        self.reconcile(own, |reconciler, now, actions| match report {
            Report::Relocate => reconciler.relocate(now, id.slot, actions),
            Report::Decline => reconciler.decline(now, id.slot, actions),
            Report::Movable => reconciler.movable(now, id.slot, actions),
            Report::Saving => reconciler.saving(now, id.slot),
            Report::Settled(_) => {}
            Report::Detach => reconciler.step(now, Event::Exited(id.slot), actions),
        })
        .await;
    }

    /// Converts a job's result to a reconciler event.
    fn job_finished(&mut self, done: JobResult) -> Option<Event> {
        match done {
            JobResult::Event(event) => {
                if let Event::Granted { slot, .. } = event {
                    self.casts.granted(slot as u32, &self.runners);
                }
                Some(event)
            }
            JobResult::Refused(slot, error) => {
                debug!(task = %self.spec.group(), slot, "failed to claim slot: {error}");
                self.failure = error.reason();
                let reason = match error {
                    LeadershipError::Held { .. } => Refused::Held,
                    error if is_unanswered(&error) => Refused::Unanswered,
                    _ => Refused::Denied,
                };
                Some(Event::Refused { slot, why: reason })
            }
            JobResult::NotRegistered(error) => {
                self.failure = Term::from(error.to_string());
                let (slot, reason) = (0, Refused::Denied);
                Some(Event::Refused { slot, why: reason })
            }
            JobResult::Exited(id, result) => {
                let slot = id.slot;
                self.last_exited = slot as u32;
                if let Err(reason) = result {
                    warn!(task = %self.spec.group(), slot, "slot failed: {reason}");
                    self.failure = reason;
                }
                let Some(runner) = self.runners.remove(id) else {
                    return Some(Event::Woke);
                };
                self.postponed.remove(&slot);
                self.casts.exited(slot as u32, runner);
                Some(Event::Exited(slot))
            }
            JobResult::Unfollowed => None,
        }
    }
}

/// Whether the Raft group was unavailable or at capacity, so that a retry may succeed.
fn is_unanswered(error: &LeadershipError) -> bool {
    matches!(
        error,
        LeadershipError::NoQuorum
            | LeadershipError::Unknown
            | LeadershipError::Busy { .. }
            | LeadershipError::Full(_)
    )
}
