//! The task that supervises one child while its partition is on this node, following
//! [`tiebeam_core::placement::supervision`].
//!
//! Functions here return `None` when the task should exit: the child was terminated, deleted or
//! left to the next owner.

use std::future::{Future, pending};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::placement::supervision::{Context, Exit, History, Ownership, Verdict};
use tiebeam_wire::{Map, Pid, Term};
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use super::child::Child;
use super::instance::Instance;
use super::partition::{Caller, Handle, Partition, Status};
use super::partitions::Settings;
use super::store::{RETRY_DELAY, persist};
use crate::actor::supervisor::{ChildError, Restart, is_conflict, is_expected};
use crate::cluster::registry::RegisterOptions;
use crate::placement::gate::{self, system_request};
use crate::term::name::Name;
use crate::util::time::{core_duration, std_duration};

/// Timeout of one attempt to register a child's name.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Where a child comes from.
pub(super) enum Origin {
    /// Loaded from the store, with any handed-off state.
    Stored(Option<Term>),
    /// A start request, with its permit for a pending start.
    New(Caller, OwnedSemaphorePermit),
}

/// How an instance exited, or why it failed to start.
struct Outcome {
    exit: Exit,
    reason: Term,
    uptime: Duration,
}

pub(super) struct Lifecycle {
    partition: Arc<Partition>,
    id: Name,
    child: Child,
    /// Handed-off state that no start has consumed yet. It is still in the store.
    state: Option<Term>,
    history: History,
    /// Time origin of `history`.
    origin: Instant,
    /// The kind of the last verdict that was logged.
    logged: Option<std::mem::Discriminant<Verdict>>,
    status: watch::Sender<Status>,
    wanted: Arc<Notify>,
    terminate: mpsc::Receiver<(Term, Caller)>,
    /// The caller that terminated the child and is waiting for its exit.
    terminator: Option<Caller>,
}

impl Drop for Lifecycle {
    fn drop(&mut self) {
        self.partition.forget(&self.id);
        if let Some(caller) = self.terminator.take() {
            caller.answer(Term::atom("ok"));
        }
    }
}

impl Lifecycle {
    pub(super) fn new(partition: Arc<Partition>, id: Name, child: Child) -> (Self, Handle) {
        let (status, watched) = watch::channel(Status::Busy);
        let (requests, terminate) = mpsc::channel(1);
        let handle = Handle {
            status: watched,
            wanted: Arc::default(),
            terminate: requests,
        };
        let lifecycle = Self {
            history: History::new(child.failed_on()),
            partition,
            id,
            child,
            state: None,
            origin: Instant::now(),
            logged: None,
            status,
            wanted: Arc::clone(&handle.wanted),
            terminate,
            terminator: None,
        };
        (lifecycle, handle)
    }

    fn settings(&self) -> &Settings {
        &self.partition.settings
    }

    pub(super) async fn run(mut self, origin: Origin) {
        self.supervise(origin).await;
    }

    async fn supervise(&mut self, origin: Origin) -> Option<()> {
        let mut started = match origin {
            Origin::New(caller, _permit) => Ok(self.create(caller).await?),
            Origin::Stored(_) if self.child.restart() == Restart::Temporary => {
                return self.delete().await;
            }
            Origin::Stored(state) => {
                self.state = state;
                self.restart().await?
            }
        };
        loop {
            let outcome = match started {
                Ok(instance) => self.watch(instance).await?,
                Err(outcome) => outcome,
            };
            let delay = self.decide(outcome).await?;
            if !delay.is_zero() {
                self.status.send_replace(Status::Backoff);
                self.unless_released(Duration::ZERO, sleep(delay)).await?;
                self.status.send_replace(Status::Busy);
            }
            started = self.restart().await?;
        }
    }

    // ---- starts

    /// Starts a new child. It is stored only after it has started, so one that cannot start leaves
    /// no trace.
    async fn create(&mut self, mut caller: Caller) -> Option<Instance> {
        let partition = Arc::clone(&self.partition);
        let started = tokio::select! {
            biased;
            started = self.start() => started,
            () = partition.released_for(partition.settings.deadline(|plan| plan.starts)) => return None,
        };
        let instance = match started {
            Ok(instance) => instance,
            Err(outcome) => {
                caller.fail(outcome.reason);
                return None;
            }
        };
        // Register first, so that the name replicates while the child is being stored. On failure,
        // `watch` retries.
        let (names, options) = (self.settings().names(), name_options(&instance.pid));
        let name = (&partition.settings.name, &self.id);
        let _ = names.register_with(name, &instance.pid, options).await;
        caller.is_committed = true;
        if let Err(error) = partition.store.put(&self.id, &self.child).await {
            instance.stop().await;
            caller.fail(error.reason());
            // The write may have succeeded despite the error.
            return self.delete().await;
        }
        caller.answer(Term::tuple([Term::atom("ok"), Term::from(&instance.pid)]));
        Some(instance)
    }

    /// Starts a stored child once it has a start permit or a caller needs it.
    async fn restart(&mut self) -> Option<Result<Instance, Outcome>> {
        let (partition, wanted) = (Arc::clone(&self.partition), Arc::clone(&self.wanted));
        let turn = async {
            tokio::select! {
                permit = partition.starts.acquire() => permit.ok(),
                () = wanted.notified() => None,
            }
        };
        let _permit = self.unless_released(Duration::ZERO, turn).await?;
        let patience = self.settings().deadline(|plan| plan.starts);
        let started = self.unless_released(patience, self.start()).await?;
        if started.is_ok() {
            self.drop_state();
        }
        Some(started)
    }

    fn start(&self) -> impl Future<Output = Result<Instance, Outcome>> + use<> {
        let partition = Arc::clone(&self.partition);
        let failed = |exit, reason| Outcome {
            exit,
            reason,
            uptime: Duration::ZERO,
        };
        let spec = self.settings().spec(&self.child, self.state.as_ref());
        let spec = spec.map_err(|why| match self.settings().spec(&self.child, None) {
            // Another release may have handed off a state that this one cannot read.
            Ok(_) => failed(Exit::StartFailed, why),
            Err(why) => failed(Exit::MissingCode, why),
        });
        async move {
            let node = partition.settings.node();
            let started = Instance::start(node, &partition.processes, spec?).await;
            started.map_err(|error| {
                let reason = error.reason();
                match reason.as_tuple() {
                    Some([tag, _]) if tag.is_atom("already_started") => {
                        failed(Exit::NameTaken, reason)
                    }
                    _ => failed(Exit::StartFailed, reason),
                }
            })
        }
    }

    // ---- the running process

    /// Waits until the process exits, or stops it for a release or a termination.
    async fn watch(&mut self, mut instance: Instance) -> Option<Outcome> {
        let (partition, began) = (Arc::clone(&self.partition), Instant::now());
        let pid = instance.pid.clone();
        self.status.send_replace(Status::Running(pid.clone()));
        let healthy = began.checked_add(self.settings().restarts.1);
        let mut naming = Box::pin(register(Arc::clone(&partition), self.id.clone(), pid));
        let exited = loop {
            let healthy = healthy.filter(|_| !self.history.failed_on.is_empty());
            let event = self.unless_terminated(async {
                tokio::select! {
                    biased;
                    reason = instance.exited() => Event::Exited(reason),
                    () = partition.released_for(Duration::ZERO) => Event::Released,
                    () = sleep_until(healthy) => Event::Healthy,
                    never = &mut naming => never,
                }
            });
            match event.await {
                Some(Event::Healthy) => {
                    (self.history, self.logged) = (History::default(), None);
                    self.store_failed_on().await;
                }
                event => break event,
            }
        };
        self.status.send_replace(Status::Busy);
        if matches!(exited, Some(Event::Released)) {
            self.hand_off(&instance).await;
        }
        let stopped = instance.stop().await;
        let reason = match exited? {
            Event::Exited(reason) => reason,
            Event::Released | Event::Healthy => stopped,
        };
        let exit = match &reason {
            Some(reason) if reason.is_atom("normal") => Exit::Normal,
            Some(reason) if is_conflict(reason) => Exit::Displaced,
            Some(reason) if is_expected(reason) => Exit::Shutdown,
            Some(_) => Exit::Crashed,
            // Its supervisor was killed, which is not the child's fault.
            None => Exit::Displaced,
        };
        Some(Outcome {
            exit,
            reason: reason.unwrap_or_else(|| Term::atom("killed")),
            uptime: began.elapsed(),
        })
    }

    /// Drains in-flight calls, and stores the child's state for the next owner.
    async fn hand_off(&self, instance: &Instance) {
        let (settings, pid) = (self.settings(), &instance.pid);
        let node = settings.node();
        tokio::select! {
            () = instance.gate.drain(node, pid) => {}
            () = self.partition.released_for(settings.deadline(|plan| plan.replies)) => {}
        }
        if !settings.hands_off(&self.child) {
            return;
        }
        // A suspended child handles no more messages, so this is its final state.
        let state = async {
            system_request(node, pid, "suspend").await?;
            system_request(node, pid, "get_state").await
        };
        let state = tokio::select! {
            biased;
            state = state => state,
            () = self.partition.released_for(settings.deadline(|plan| plan.states)) => {
                let why = format_args!("the child was busy for too long; raise `Ring::handover`");
                return settings.state_dropped(&self.id, why);
            }
        };
        // A child that has exited meanwhile has no state to lose.
        let Some(state) = state else { return };
        // Building the specification validates the state without starting anything.
        match settings.spec(&self.child, Some(&state)) {
            Ok(_) => self.partition.store.save_state(&self.id, state),
            Err(why) => {
                settings.state_dropped(&self.id, format_args!("its factory rejects it: {why}"));
            }
        }
    }

    // ---- verdicts

    /// Applies the verdict for an exit. Returns the delay before the next start.
    async fn decide(&mut self, outcome: Outcome) -> Option<Duration> {
        let verdict = self.verdict(&outcome)?;
        let (partition, reason) = (Arc::clone(&self.partition), &outcome.reason);
        let (supervisor, kind) = (&partition.settings.name, std::mem::discriminant(&verdict));
        let is_new = self.logged.replace(kind) != Some(kind);
        let delay = match verdict {
            Verdict::Restart(delay) => std_duration(delay),
            Verdict::BackOff(delay) => {
                if is_new {
                    warn!(
                        %supervisor,
                        child = %self.id,
                        "child failed on this node, retrying: {reason}"
                    );
                }
                std_duration(delay)
            }
            Verdict::HandOn(delay) => {
                if is_new {
                    warn!(
                        %supervisor,
                        child = %self.id,
                        "failed to run child; moving its partition to another node: {reason}"
                    );
                }
                partition.hand_on();
                std_duration(delay)
            }
            Verdict::DropState => {
                let why = format_args!("no node can start the child with it: {reason}");
                partition.settings.state_dropped(&self.id, why);
                self.drop_state();
                Duration::ZERO
            }
            Verdict::Keep => return None,
            Verdict::Delete | Verdict::Abandon => return self.delete().await,
            Verdict::GiveUp => {
                error!(
                    %supervisor,
                    child = %self.id,
                    "gave up on child after repeated failures on every node: {reason}"
                );
                return self.delete().await;
            }
        };
        self.store_failed_on().await;
        Some(delay)
    }

    fn verdict(&mut self, outcome: &Outcome) -> Option<Verdict> {
        let settings = &self.partition.settings;
        let me = NodeName::parse(settings.node().name().as_str()).ok()?;
        let mut peers = settings.task.eligible();
        peers.retain(|peer| *peer != me);
        let mut context = Context::new(self.child.rule(), settings.limits(), &me);
        context.peers = &peers;
        context.uptime = core_duration(outcome.uptime);
        context.has_siblings = self.partition.has_running_children();
        context.has_state = self.state.is_some();
        context.ownership = if settings.node().router().is_stopping() {
            Ownership::Lost
        } else if self.partition.is_open() {
            Ownership::Owned
        } else {
            Ownership::Releasing
        };
        let now = tiebeam_core::Instant::ZERO + core_duration(self.origin.elapsed());
        Some(self.history.decide(now, outcome.exit, &context))
    }

    async fn store_failed_on(&mut self) {
        if self.child.set_failed_on(&self.history.failed_on) {
            // If this is lost, the child only gets another attempt on some node.
            let _ = self.partition.store.put(&self.id, &self.child).await;
        }
    }

    fn drop_state(&mut self) {
        if self.state.take().is_some() {
            self.partition.store.drop_state(&self.id);
        }
    }

    async fn delete<T>(&mut self) -> Option<T> {
        self.drop_state();
        persist(|| self.partition.store.delete(&self.id)).await;
        None
    }

    // ---- interruptions

    /// Runs a future, cancelling it `patience` after a release begins.
    async fn unless_released<T>(
        &mut self,
        patience: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let partition = Arc::clone(&self.partition);
        let work = async {
            tokio::select! {
                biased;
                () = partition.released_for(patience) => None,
                result = work => Some(result),
            }
        };
        self.unless_terminated(work).await?
    }

    /// Runs a future while handling requests to terminate the child.
    async fn unless_terminated<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let (pid, mut caller) = tokio::select! {
                biased;
                Some(request) = self.terminate.recv() => request,
                result = &mut work => return Some(result),
            };
            let is_meant = match &pid {
                Term::Pid(pid) => *self.status.borrow() == Status::Running(pid.clone()),
                other => other.is_atom("nil"),
            };
            if !is_meant {
                caller.fail(ChildError::NotFound.reason());
                continue;
            }
            caller.is_committed = true;
            match self.partition.store.delete(&self.id).await {
                Ok(()) => {
                    self.drop_state();
                    self.terminator = Some(caller);
                    return None;
                }
                Err(error) => caller.fail(error.reason()),
            }
        }
    }
}

/// Events awaited while the child is running.
enum Event {
    Exited(Option<Term>),
    Released,
    /// The child has run for a full restart period.
    Healthy,
}

fn name_options(pid: &Pid) -> RegisterOptions {
    RegisterOptions::new().meta_term(&gate::publish(Map::new(), pid))
}

/// Registers the child's name, then stays pending. Retries, since the previous instance may still
/// be registered.
async fn register<T>(partition: Arc<Partition>, id: Name, pid: Pid) -> T {
    let (names, name) = (partition.settings.names(), (&partition.settings.name, &id));
    while names.whereis(name).as_ref() != Some(&pid) {
        let registered =
            names.register_with_retry(name, &pid, name_options(&pid), REGISTER_TIMEOUT);
        if registered.await.is_ok() {
            break;
        }
        sleep(RETRY_DELAY).await;
    }
    pending().await
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => pending().await,
    }
}
