//! The process that receives calls, starts a task for each, and cancels abandoned ones.
//!
//! `Tiebeam.RustService.Client` is the other side of this protocol:
//!
//! | to the service | |
//! |---|---|
//! | `{:call \| :stream, alias, caller, function, arguments, metadata}` | starts a call |
//! | `{:demand, alias, count}` | asks for more items of a stream |
//! | `{:cancel, alias}` | the caller no longer waits |
//! | a list of these | a batch, handled in order |
//!
//! | to the alias | |
//! |---|---|
//! | `{alias, :item, value}` | an item of a stream |
//! | `{alias, :ok, value}` | the result, or the end of a stream |
//! | `{alias, :failed, reason}` | a [`Failure`] |
//!
//! Each side monitors the other only during long calls, so a short call is one request and one
//! reply.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};
use tracing::{Instrument, warn};

use super::blocking::Threads;
use super::contract::Method;
use super::invocation::{Failure, Invocation, Responder, catch_panic};
use super::request::{CURRENT, Request};
use crate::actor::{Process, Signal, SpawnError};
use crate::node::Node;
use crate::node::runtime::Work;
use crate::term::{Atom, Pid, Reference, Term};
use crate::util::sync::Mutex;

/// Interval at which the callers of running calls are monitored. It bounds how long a call keeps
/// running after its caller exits, excluding one round trip.
const MONITOR_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum outstanding demand of a stream, in items. Further demand is ignored.
const MAX_DEMAND: usize = 1 << 20;

/// The limits of each method. They are per method, so that a slow one cannot starve the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// Maximum number of calls that are running or queued. Further calls are refused.
    pub(super) calls: usize,
    /// Maximum number of concurrent calls to a blocking method.
    pub(super) threads: usize,
}

/// A handle to the dispatcher.
pub(super) struct Server {
    pub(super) pid: Pid,
    /// Whether new calls are refused. Each running call holds a receiver.
    draining: watch::Sender<bool>,
}

impl Server {
    /// Starts the dispatcher. It does not keep the service alive.
    pub(super) fn start<S: Send + Sync + 'static>(
        node: &Node,
        service: &Arc<S>,
        methods: Vec<Method<S>>,
        limits: Limits,
    ) -> Result<Self, SpawnError> {
        let route = |method: Method<S>| {
            let route = Route {
                slots: Arc::new(Semaphore::new(limits.calls)),
                threads: Threads::new(limits.threads),
                method,
            };
            (route.method.name, route)
        };
        let draining = watch::Sender::new(false);
        let dispatcher = Dispatcher {
            node: node.clone(),
            service: Arc::downgrade(service),
            routes: methods.into_iter().map(route).collect(),
            draining: draining.clone(),
            calls: Arc::default(),
            monitors: HashMap::new(),
        };
        let process = node.spawn_anonymous()?;
        process.guard();
        // On a scheduler, so that a call starts without a thread switch.
        let pid = node.run(process, |process| dispatcher.run(process));
        Ok(Self { pid, draining })
    }

    /// Refuses new calls, and waits for the running ones.
    pub(super) async fn drain(&self) {
        self.draining.send_replace(true);
        self.draining.closed().await;
    }
}

struct Route<S> {
    method: Method<S>,
    slots: Arc<Semaphore>,
    threads: Arc<Threads>,
}

/// A running call. Dropping it cancels its task.
struct Call {
    task: Work<()>,
    request: Request,
    demand: Option<Arc<Semaphore>>,
    is_monitored: bool,
}

struct Dispatcher<S> {
    node: Node,
    service: Weak<S>,
    routes: HashMap<&'static str, Route<S>>,
    draining: watch::Sender<bool>,
    /// The running calls by alias. A finished call removes itself, which saves a wakeup.
    calls: Arc<Mutex<HashMap<Reference, Call>>>,
    /// The alias of the call that each monitor is for.
    monitors: HashMap<Reference, Reference>,
}

impl<S: Send + Sync + 'static> Dispatcher<S> {
    async fn run(mut self, mut process: Process) -> Result<(), Term> {
        let mut timer = pin!(sleep(MONITOR_INTERVAL));
        let mut is_idle = true;
        loop {
            tokio::select! {
                signal = process.recv() => {
                    let Some(signal) = signal else { return Ok(()) };
                    self.handle(signal);
                    if !std::mem::take(&mut is_idle) {
                        continue;
                    }
                }
                () = &mut timer, if !is_idle => {
                    self.update_monitors(&process);
                    is_idle = self.monitors.is_empty();
                }
            }
            timer.as_mut().reset(Instant::now() + MONITOR_INTERVAL);
        }
    }

    fn handle(&mut self, signal: Signal) {
        match signal {
            Signal::Message(Term::List(batch)) => {
                batch.into_iter().for_each(|it| self.handle_message(it));
            }
            Signal::Message(message) => self.handle_message(message),
            Signal::Down { reference, .. } => {
                if let Some(alias) = self.monitors.remove(&reference) {
                    self.cancel(&alias);
                }
            }
            _ => ignored(),
        }
    }

    fn handle_message(&self, message: Term) {
        let Term::Tuple(mut message) = message else {
            return ignored();
        };
        let [Term::Atom(tag), Term::Reference(alias), rest @ ..] = &mut message[..] else {
            return ignored();
        };
        match (tag.as_str(), rest) {
            (
                kind @ ("call" | "stream"),
                [
                    Term::Pid(caller),
                    Term::Atom(function),
                    Term::List(arguments),
                    Term::Map(metadata),
                ],
            ) => {
                let responder = Responder {
                    node: self.node.clone(),
                    alias: alias.clone(),
                };
                let request = Request::new(caller.clone(), std::mem::take(metadata));
                let arguments = std::mem::take(arguments);
                let started = self
                    .route(function, arguments.len(), kind == "stream")
                    .and_then(|route| self.start(route, arguments, request, responder.clone()));
                if let Err(failure) = started {
                    responder.fail(failure);
                }
            }
            ("demand", [Term::Integer(count)]) => self.add_demand(alias, *count),
            ("cancel", []) => self.cancel(alias),
            _ => ignored(),
        }
    }

    fn route(&self, function: &Atom, arity: usize, is_stream: bool) -> Result<&Route<S>, Failure> {
        let route = self.routes.get(function.as_str());
        route
            .filter(|it| it.method.arguments.len() == arity && it.method.is_stream == is_stream)
            .ok_or(Failure::UndefinedFunction)
    }

    fn start(
        &self,
        route: &Route<S>,
        arguments: Vec<Term>,
        request: Request,
        responder: Responder,
    ) -> Result<(), Failure> {
        // Subscribing first means that a drain either waits for this call or is seen here.
        let running = self.draining.subscribe();
        if *running.borrow() {
            return Err(Failure::Draining);
        }
        let service = self.service.upgrade().ok_or(Failure::Draining)?;
        let slot = Arc::clone(&route.slots).try_acquire_owned();
        let slot = Arc::new(slot.map_err(|_| Failure::Overloaded)?);
        let demand = route.method.is_stream.then(|| Arc::new(Semaphore::new(0)));
        let invocation = Invocation {
            arguments: arguments.into_iter(),
            request: request.clone(),
            responder: responder.clone(),
            threads: Arc::clone(&route.threads),
            demand: demand.clone(),
            slot: Arc::clone(&slot),
            running: running.clone(),
        };
        let (name, handler) = (route.method.name, route.method.handler);
        let (alias, calls) = (responder.alias.clone(), Arc::clone(&self.calls));
        let task = async move {
            let span = invocation.request.span(name);
            let outcome = catch_panic(handler(service, invocation).instrument(span)).await;
            // The slot is free before the caller can send its next request.
            responder.finish(outcome, || drop(slot)).await;
            if let Some(call) = calls.lock().remove(&responder.alias) {
                call.task.detach();
            }
            drop(running);
        };
        // The lock keeps the task from removing its entry before the entry exists.
        let mut calls = self.calls.lock();
        let call = Call {
            task: self
                .node
                .runtime()
                .work(CURRENT.scope(request.clone(), task)),
            request,
            demand,
            is_monitored: false,
        };
        calls.insert(alias, call);
        Ok(())
    }

    fn add_demand(&self, alias: &Reference, count: i64) {
        let calls = self.calls.lock();
        if let Some(demand) = calls.get(alias).and_then(|call| call.demand.as_ref()) {
            let room = MAX_DEMAND.saturating_sub(demand.available_permits());
            demand.add_permits(usize::try_from(count).unwrap_or(0).min(room));
        }
    }

    fn cancel(&self, alias: &Reference) {
        let call = self.calls.lock().remove(alias);
        if let Some(call) = call {
            call.request.cancel();
        }
    }

    /// Monitors the callers of running calls, and removes the monitors of finished ones.
    fn update_monitors(&mut self, process: &Process) {
        let mut calls = self.calls.lock();
        for (monitor, _) in self.monitors.extract_if(|_, it| !calls.contains_key(it)) {
            process.demonitor(&monitor);
        }
        for (alias, call) in calls.iter_mut().filter(|(_, call)| !call.is_monitored) {
            call.is_monitored = true;
            let monitor = process.monitor(call.request.caller());
            self.monitors.insert(monitor, alias.clone());
        }
    }
}

fn ignored() {
    warn!("ignored an unexpected message; call the service through its Elixir module");
}
