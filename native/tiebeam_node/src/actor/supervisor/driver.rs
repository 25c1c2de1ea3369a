//! The supervisor process: feeds child events to the state machine and executes its actions.

use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tiebeam_core::Random;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::handle::{
    ChildCounts, ChildError, ChildInfo, ChildStatus, Command, Directory, MAX_COMMANDS, Outcome,
};
use super::machine::{
    Action, CallId, ChildRequest, Event, ExitCause, Key, Machine, Reply, Rules, Settings, State,
    is_expected, is_taken,
};
use super::spec::{ChildKind, ChildSpec, Restart};
use crate::node::error::SpawnError;
use crate::node::gen_server::{self, Identity, Started, Startup, already_started};
use crate::node::process::{Call, Process, ReplyTo, Signal, Target, reply_to_of};
use crate::util::log::{debug, error, warn};

/// Maximum number of requests queued while the supervisor restarts or terminates children: ample
/// for manual use, and small enough to reply to each in time.
const MAX_WAITING: usize = 4096;

/// How long to wait for an exited child's state to be dropped. A task is dropped as soon as it
/// stops running, so only a child that blocks its thread takes longer. The supervisor then
/// proceeds, and the next child may find a port in use.
pub(crate) const DROP_TIMEOUT: Duration = Duration::from_secs(1);

/// A child and its process.
struct Child {
    spec: ChildSpec,
    /// The child's current or most recent pid.
    pid: Option<Pid>,
    /// Resolves once the process state has been dropped. `None` while there is no process.
    dropped: Option<oneshot::Receiver<()>>,
}

/// A caller awaiting a reply.
enum Requester {
    /// A handle on this node.
    Handle(oneshot::Sender<Outcome>),
    /// A process on any node.
    Process(ReplyTo),
}

pub(super) struct Driver {
    process: Process,
    machine: Machine,
    /// Time origin of the state machine.
    origin: Instant,
    children: BTreeMap<Key, Child>,
    ids: HashMap<Term, Key>,
    pids: HashMap<Pid, Key>,
    next_key: u64,
    calls: HashMap<CallId, Requester>,
    next_call: u64,
    /// The child that is being started, if any.
    starting: Option<(Key, Started)>,
    /// Exited children whose state has not been dropped yet.
    dropping: JoinSet<(Key, Term)>,
    /// Registrations of running children that have lost their names. Each replies to a caller.
    registering: JoinSet<()>,
    startup: Option<Startup>,
    parent: Option<Pid>,
    name: Option<Atom>,
    /// The reason given in the stop request.
    stop_reason: Option<Term>,
    exit_reason: Option<Term>,
}

impl Driver {
    /// Runs a supervisor until it exits. The error is its exit reason.
    pub(super) async fn run(
        settings: Settings,
        specs: Vec<ChildSpec>,
        process: Process,
        startup: Startup,
        random: Random,
    ) -> Result<(), Term> {
        process.trap_exit(true);
        process.entry().state().parent = startup.parent.clone().map(Box::new);
        let children: BTreeMap<_, _> = (0_u64..)
            .zip(specs)
            .map(|(key, spec)| (Key(key), Child::new(spec)))
            .collect();
        let mut ids = HashMap::new();
        for (key, child) in &children {
            if ids.insert(child.spec.id.clone(), *key).is_some() {
                let id = child.spec.id.clone();
                let reason = Term::tuple([Term::atom("duplicate_child_name"), id]);
                let reason = Term::tuple([Term::atom("start_spec"), reason]);
                startup.failed(reason.clone());
                return Err(reason);
            }
        }
        let rules = children.iter().map(|(key, child)| (*key, child.rules()));
        let machine = Machine::new(settings, rules, random);
        let mut driver = Self {
            machine,
            origin: Instant::now(),
            next_key: children.len() as u64,
            children,
            ids,
            pids: HashMap::new(),
            calls: HashMap::new(),
            next_call: 0,
            starting: None,
            dropping: JoinSet::new(),
            registering: JoinSet::new(),
            parent: startup.parent.clone(),
            name: startup.name.clone(),
            startup: Some(startup),
            stop_reason: None,
            exit_reason: None,
            process,
        };
        let (commands, waiting) = mpsc::channel(MAX_COMMANDS);
        let node = driver.process.node().clone();
        let _listed = Directory::insert(&node, driver.process.pid(), commands);
        let reason = driver.drive(waiting).await;
        if reason.is_atom("normal") {
            Ok(())
        } else {
            Err(reason)
        }
    }

    async fn drive(&mut self, mut commands: mpsc::Receiver<Command>) -> Term {
        self.step(Event::Woke);
        loop {
            if let Some(reason) = self.exit_reason.take() {
                return reason;
            }
            let deadline = self
                .machine
                .deadline()
                .and_then(|at| self.origin.checked_add(at));
            let waiting = self.machine.waiting() + self.registering.len();
            tokio::select! {
                signal = self.process.recv() => match signal {
                    Some(signal) => self.signal(signal).await,
                    // The supervisor was killed, and the node has signalled its children.
                    None => return Term::atom("killed"),
                },
                Some(command) = commands.recv(), if waiting < MAX_WAITING => self.command(command),
                Some(_) = self.registering.join_next() => {}
                (key, ready) = ready(&mut self.starting) => {
                    self.starting = None;
                    // Not ready means that the child exited, which arrives as a signal.
                    if ready {
                        self.step(Event::Started(key));
                    }
                }
                Some(dropped) = self.dropping.join_next() => {
                    // These tasks neither panic nor are aborted.
                    if let Ok((key, reason)) = dropped {
                        self.step(Event::Exited(key, reason));
                    }
                }
                () = sleep_until(deadline) => self.step(Event::Woke),
            }
        }
    }

    async fn signal(&mut self, signal: Signal) {
        match signal {
            Signal::Exit { from, reason } if self.parent.as_ref() == Some(&from) => {
                let is_requested = reason.is_atom("shutdown")
                    && self.process.node().is_process_alive(&from)
                    && !self.process.entry().is_aborted.load(Ordering::Acquire);
                if !is_requested {
                    self.abort();
                }
                self.stop(reason);
            }
            Signal::Exit { from, reason } => self.on_child_exit(&from, reason),
            // The monitor covers children that have unlinked themselves.
            Signal::Down {
                target: Target::Pid(pid),
                reason,
                ..
            } => self.on_child_exit(&pid, reason),
            Signal::Call(call) => self.call(call),
            signal => {
                let Some((from, request)) = gen_server::system_request(&signal) else {
                    debug!(?signal, "supervisor ignored an unexpected message");
                    return;
                };
                let from = reply_to_of(&self.process, from);
                let identity = Identity {
                    parent: self.parent.as_ref(),
                    name: self.name.as_ref(),
                };
                let state = counts_term(&self.counts());
                let mut suspended = false;
                let end = gen_server::system(
                    state,
                    &self.process,
                    identity,
                    from,
                    request,
                    &mut suspended,
                );
                if let Some(reason) = end.await {
                    self.stop(reason);
                }
            }
        }
    }

    /// Marks the children as aborted, also one whose requested stop has begun.
    fn abort(&self) {
        self.children.keys().for_each(|key| self.mark_aborted(*key));
        if let Some(key) = self.machine.stopping_child() {
            self.exit(key, "shutdown");
        }
    }

    fn mark_aborted(&self, key: Key) {
        let pid = self.children.get(&key).and_then(Child::running);
        if let Some(entry) = pid.and_then(|pid| self.process.node().router().process(&pid)) {
            entry.is_aborted.store(true, Ordering::Release);
        }
    }

    fn shut_down(&self, key: Key) {
        if self.stop_reason.is_none() && !self.machine.is_terminating() {
            self.mark_aborted(key);
        }
        self.exit(key, "shutdown");
    }

    fn stop(&mut self, reason: Term) {
        self.stop_reason.get_or_insert(reason);
        self.step(Event::Stop);
    }

    /// Handles a child's exit. Ignores other processes and exits that were already handled.
    fn on_child_exit(&mut self, pid: &Pid, reason: Term) {
        let Some(key) = self.pids.remove(pid) else {
            return;
        };
        if let Some((_, mut started)) = self.starting.take_if(|(starting, _)| *starting == key) {
            // The child may have become ready before it exited.
            if started.is_ready() {
                self.step(Event::Started(key));
            }
        }
        let child = self.children.get_mut(&key);
        let Some(mut dropped) = child.and_then(|child| child.dropped.take()) else {
            return;
        };
        if matches!(dropped.try_recv(), Err(oneshot::error::TryRecvError::Empty)) {
            let dropping = async move {
                let _ = timeout(DROP_TIMEOUT, dropped).await;
                (key, reason)
            };
            let relays = self.process.node().runtime().relays();
            self.dropping.spawn_on(dropping, relays);
        } else {
            self.step(Event::Exited(key, reason));
        }
    }

    // ---- requests

    fn command(&mut self, command: Command) {
        match command {
            Command::Start(spec, reply) => self.add(*spec, Requester::Handle(reply)),
            Command::Terminate(id, reply) => {
                self.submit(&id, ChildRequest::Terminate, Requester::Handle(reply));
            }
            Command::Restart(id, reply) => {
                self.submit(&id, ChildRequest::Restart, Requester::Handle(reply))
            }
            Command::Delete(id, reply) => {
                self.submit(&id, ChildRequest::Delete, Requester::Handle(reply))
            }
            // A send error only means that the caller stopped waiting.
            Command::WhichChildren(reply) => drop(reply.send(self.list())),
            Command::Count(reply) => drop(reply.send(self.counts())),
            Command::Stop(reason) => self.stop(reason),
        }
    }

    /// Handles the standard OTP supervisor calls.
    fn call(&mut self, call: Call) {
        let (request, from) = call.into_parts();
        let response = match &request {
            Term::Atom(request) => match request.as_str() {
                "which_children" => Some(self.list_term()),
                "count_children" => Some(counts_term(&self.counts())),
                _ => None,
            },
            Term::Tuple(request) => match request.as_slice() {
                [Term::Atom(verb), id] => {
                    let request: fn(Key) -> ChildRequest = match verb.as_str() {
                        "terminate_child" => ChildRequest::Terminate,
                        "restart_child" => ChildRequest::Restart,
                        "delete_child" => ChildRequest::Delete,
                        _ => return reply(from, error_term(Term::atom("not_supported"))),
                    };
                    if self.machine.waiting() >= MAX_WAITING {
                        return reply(from, error_term(Term::atom("system_limit")));
                    }
                    return self.submit(id, request, Requester::Process(from));
                }
                _ => None,
            },
            _ => None,
        };
        reply(
            from,
            response.unwrap_or_else(|| error_term(Term::atom("not_supported"))),
        );
    }

    fn add(&mut self, spec: ChildSpec, requester: Requester) {
        if let Some(&key) = self.ids.get(&spec.id)
            && self.machine.remove_displaced(key)
        {
            self.children.remove(&key);
        }
        if let Some(&key) = self.ids.get(&spec.id)
            && let Some(child) = self.children.get(&key)
        {
            if !self.has_exited_permanently(child) {
                return match child.running() {
                    Some(pid) => self.already_started(key, pid, &spec, requester),
                    None => respond(requester, Err(ChildError::AlreadyPresent)),
                };
            }
            // Start the replacement only after the old child has been dropped and removed.
            let (unused_tx, _) = oneshot::channel();
            self.submit(
                &spec.id,
                ChildRequest::Terminate,
                Requester::Handle(unused_tx),
            );
        }
        let key = Key(self.next_key);
        self.next_key += 1;
        self.ids.insert(spec.id.clone(), key);
        let child = Child::new(spec);
        let request = ChildRequest::Add(key, child.rules());
        self.children.insert(key, child);
        self.handle_request(request, requester);
    }

    /// Replies to a request to start a running child. If that has lost its name, it is registered
    /// again first, without blocking the supervisor.
    fn already_started(&mut self, key: Key, pid: Pid, request: &ChildSpec, requester: Requester) {
        let is_up = self.machine.state(key) == Some(State::Up);
        let child = self.children.get(&key).filter(|_| is_up);
        let registration = child.and_then(|child| child.spec.register_again(&pid, request));
        let outcome = Err(ChildError::AlreadyStarted(pid));
        let Some(registration) = registration else {
            return respond(requester, outcome);
        };
        let id = request.id.clone();
        let registering = async move {
            if let Err(reason) = registration.await
                && !is_taken(&reason)
            {
                warn!(child = %id, "failed to register a running child again: {reason}");
            }
            respond(requester, outcome);
        };
        let relays = self.process.node().runtime().relays();
        self.registering.spawn_on(registering, relays);
    }

    /// Whether this is a temporary child that has exited, even if its exit signal is still pending.
    fn has_exited_permanently(&self, child: &Child) -> bool {
        let is_alive = |pid| self.process.node().is_process_alive(pid);
        let has_exited = child.pid.as_ref().is_some_and(|pid| !is_alive(pid));
        has_exited && child.spec.restart == Restart::Temporary
    }

    fn submit(&mut self, id: &Term, request: fn(Key) -> ChildRequest, requester: Requester) {
        match self.ids.get(id) {
            Some(key) => self.handle_request(request(*key), requester),
            None => respond(requester, Err(ChildError::NotFound)),
        }
    }

    fn handle_request(&mut self, request: ChildRequest, requester: Requester) {
        let call = CallId(self.next_call);
        self.next_call += 1;
        self.calls.insert(call, requester);
        self.step(Event::Request(call, request));
    }

    // ---- state machine

    fn step(&mut self, event: Event) {
        if let Event::Exited(key, reason) = &event
            && self.stop_reason.is_none()
            && !is_expected(reason)
            && let Some(child) = self.children.get(key)
        {
            warn!(
                supervisor = ?self.process.pid(),
                child = %child.spec.id,
                pid = ?child.pid,
                "child exited: {reason}"
            );
        }
        let mut next = Some(event);
        // A synchronous start failure becomes the next event.
        while let Some(event) = next.take() {
            // A stopping node terminates all processes and spawns no new ones.
            if matches!(event, Event::Exited(..))
                && self.stop_reason.is_none()
                && self.process.node().router().is_stopping()
            {
                self.stop(Term::atom("shutdown"));
            }
            let mut actions = Vec::new();
            self.machine
                .step(self.origin.elapsed(), event, &mut actions);
            for action in actions {
                if let Some((key, reason)) = self.execute(action) {
                    next = Some(Event::Exited(key, reason));
                }
            }
        }
    }

    /// Executes an action. Returns the key and reason if a child failed to start; a start is always
    /// the last action of a step.
    fn execute(&mut self, action: Action) -> Option<(Key, Term)> {
        match action {
            Action::Start(key) => return self.start(key).err().map(|reason| (key, reason)),
            Action::Shutdown(key) => self.shut_down(key),
            Action::Kill(key) => self.exit(key, "kill"),
            Action::Forget(key) => {
                // A replacement with the same id may already be queued.
                if let Some(child) = self.children.remove(&key)
                    && self.ids.get(&child.spec.id) == Some(&key)
                {
                    self.ids.remove(&child.spec.id);
                }
            }
            Action::Reply(call, outcome) => {
                if let Some(requester) = self.calls.remove(&call) {
                    respond(requester, self.outcome(outcome));
                }
            }
            Action::Ready => {
                if let Some(startup) = self.startup.take() {
                    startup.started();
                }
            }
            Action::Exit(end) => self.finish(end),
        }
        None
    }

    fn finish(&mut self, end: ExitCause) {
        let shutdown = || Term::atom("shutdown");
        let reason = match end {
            ExitCause::Stopped => self.stop_reason.take().unwrap_or_else(shutdown),
            ExitCause::Intensity => {
                error!(
                    supervisor = ?self.process.pid(),
                    "supervisor exceeded its restart intensity and is shutting down"
                );
                shutdown()
            }
            ExitCause::Failed(key, reason) => {
                let id = match self.children.get(&key) {
                    Some(child) => child.spec.id.clone(),
                    None => Term::atom("undefined"),
                };
                let failed = Term::tuple([Term::atom("failed_to_start_child"), id, reason]);
                Term::tuple([shutdown(), failed])
            }
        };
        if let Some(startup) = self.startup.take() {
            startup.failed(reason.clone());
        }
        self.exit_reason = Some(reason);
    }

    /// Spawns a child's process. Links it before it runs, so that its exit cannot be missed.
    fn start(&mut self, key: Key) -> Result<(), Term> {
        let Some(child) = self.children.get_mut(&key) else {
            return Err(Term::atom("noproc"));
        };
        let node = self.process.node();
        let invalid = |error: SpawnError| Term::from(error.to_string());
        let process = node.spawn_anonymous().map_err(invalid)?;
        if let Some(name) = child.spec.local_name() {
            process
                .register(name.as_str())
                .map_err(|error| match node.whereis(name.as_str()) {
                    Some(pid) => already_started(&pid),
                    None => invalid(error),
                })?;
        }
        let pid = process.pid().clone();
        self.process.link(&pid);
        self.process.monitor(&pid);
        let parent = self.process.pid().clone();
        process.entry().state().parent = Some(Box::new(parent.clone()));
        let (startup, started) = Startup::new(Some(parent), child.spec.local_name().cloned());
        let (held, dropped) = oneshot::channel::<()>();
        let spec = &child.spec;
        node.run(process, |process| {
            let future = spec.run(process, startup);
            async move {
                let held = held;
                let end = future.await;
                drop(held);
                end
            }
        });
        child.pid = Some(pid.clone());
        child.dropped = Some(dropped);
        self.pids.insert(pid, key);
        self.starting = Some((key, started));
        Ok(())
    }

    fn exit(&self, key: Key, reason: &'static str) {
        // If the child has already exited, the state machine is about to get that event.
        if let Some(pid) = self.children.get(&key).and_then(Child::running) {
            self.process.send_exit(&pid, Term::atom(reason));
        }
    }

    fn outcome(&self, reply: Reply) -> Outcome {
        match reply {
            Reply::Done => Ok(None),
            Reply::Started(key) => Ok(self.children.get(&key).and_then(|child| child.pid.clone())),
            Reply::Failed(reason) => Err(ChildError::Start(reason)),
            Reply::Running => Err(ChildError::Running),
            Reply::Restarting => Err(ChildError::Restarting),
            Reply::NotFound => Err(ChildError::NotFound),
        }
    }

    // ---- introspection

    fn status(&self, key: Key, child: &Child) -> ChildStatus {
        match (self.machine.state(key), child.running()) {
            (Some(State::Starting | State::Up), Some(pid)) => ChildStatus::Running(pid),
            (Some(State::Down) | None, _) => ChildStatus::Down,
            // The child has exited, and the state machine has not processed the exit yet.
            (Some(_), _) => ChildStatus::Restarting,
        }
    }

    fn list(&self) -> Vec<ChildInfo> {
        let info = |(key, child): (&Key, &Child)| ChildInfo {
            id: child.spec.id.clone(),
            status: self.status(*key, child),
            kind: child.spec.kind,
        };
        self.children.iter().map(info).collect()
    }

    /// Lists the children like `supervisor:which_children/1`, in reverse start order.
    fn list_term(&self) -> Term {
        let children = self.list().into_iter().rev().map(|child| {
            let status = match child.status {
                ChildStatus::Running(pid) => Term::from(pid),
                ChildStatus::Restarting => Term::atom("restarting"),
                ChildStatus::Down => Term::atom("undefined"),
            };
            let kind = Term::atom(match child.kind {
                ChildKind::Worker => "worker",
                ChildKind::Supervisor => "supervisor",
            });
            Term::tuple([child.id, status, kind, Term::atom("dynamic")])
        });
        Term::List(children.collect())
    }

    fn counts(&self) -> ChildCounts {
        let mut counts = ChildCounts::default();
        for (key, child) in &self.children {
            counts.specs += 1;
            match child.spec.kind {
                ChildKind::Worker => counts.workers += 1,
                ChildKind::Supervisor => counts.supervisors += 1,
            }
            let active = matches!(self.status(*key, child), ChildStatus::Running(_));
            counts.active += usize::from(active);
        }
        counts
    }
}

impl Child {
    fn new(spec: ChildSpec) -> Self {
        Self {
            spec,
            pid: None,
            dropped: None,
        }
    }

    fn rules(&self) -> Rules {
        Rules {
            restart: self.spec.restart,
            shutdown: self.spec.shutdown,
            is_replaceable: self.spec.is_replaceable(),
        }
    }

    fn running(&self) -> Option<Pid> {
        self.dropped.as_ref().and(self.pid.clone())
    }
}

/// Waits for the starting child, and returns whether it became ready.
async fn ready(starting: &mut Option<(Key, Started)>) -> (Key, bool) {
    match starting {
        Some((key, started)) => (*key, started.ready().await),
        None => pending().await,
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => pending().await,
    }
}

fn respond(requester: Requester, outcome: Outcome) {
    match requester {
        // A send error only means that the caller stopped waiting.
        Requester::Handle(reply) => drop(reply.send(outcome)),
        Requester::Process(from) => {
            let term = match outcome {
                Ok(None) => Term::atom("ok"),
                Ok(Some(pid)) => Term::tuple([Term::atom("ok"), Term::from(pid)]),
                Err(error) => error_term(error.reason()),
            };
            reply(from, term);
        }
    }
}

fn reply(from: ReplyTo, term: Term) {
    if let Err(error) = from.reply_term(term) {
        debug!("failed to send reply: {error}");
    }
}

fn error_term(reason: Term) -> Term {
    Term::tuple([Term::atom("error"), reason])
}

/// Returns the counts as `supervisor:count_children/1` does.
fn counts_term(counts: &ChildCounts) -> Term {
    let pair = |key, count: usize| Term::tuple([Term::atom(key), Term::from(count as u64)]);
    Term::list([
        pair("specs", counts.specs),
        pair("active", counts.active),
        pair("supervisors", counts.supervisors),
        pair("workers", counts.workers),
    ])
}
