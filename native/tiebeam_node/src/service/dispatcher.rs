//! Starts and cancels calls, whether they arrive on the channel or over distribution.
//!
//! # The path of a call
//!
//! Each step names a module of `service/`, and then the files in its folder.
//!
//! 1. `lifecycle` starts the service, with the methods that `contract` lists.
//! 2. A local call arrives on the `channel`. One of the `readers` runs the loop in `local`: it
//!    waits for `input`, joins the `parts` of a large request, and decodes the `frame`. A call from
//!    another node arrives in `remote` instead.
//! 3. This module admits the call within its method's limits, and creates its `request`.
//!    `execution` picks a thread, by the method's `timing`: the reader itself, a scheduler, or the
//!    pool in `blocking`. A call that finds no free thread joins the `waiting_calls`.
//! 4. The generated handler gets an `invocation`, decodes its `arguments`, and runs the method. A
//!    handle among them resolves to its value.
//! 5. The `responder` writes the result that `reply` encodes, or each `batch` that `streaming`
//!    sends, once the channel's barrier has let the method's earlier messages pass.
//!
//! # Messages
//!
//! `Tiebeam.RustService.Client.Call` is the other side of this protocol. `id` is an integer on the
//! channel, and otherwise the alias that gets the replies.
//!
//! | to the service | |
//! |---|---|
//! | `{:call \| :batches, id, caller, function, arguments, metadata}` | starts a call or a stream from another node |
//! | `{function, caller, metadata, argument...}` | starts a call, in a [`Kind::Request`](super::channel::frame::Kind::Request) frame, or a stream in a `Stream` frame |
//! | `{:demand, id, count}` | asks for more items, and acknowledges a batch |
//! | `{:cancel, id}` | the caller no longer waits, and has received no handle |
//! | `{:cancel, id, count}` | the same, but it keeps the handles in the first `count` items |
//!
//! | to the caller | |
//! |---|---|
//! | `{id, :items, values}` | several items, for `:batches` |
//! | `{id, :items, values, [{module, fields}] \| nil}` | the same for a `Stream` frame, with their structs if they are known |
//! | `{id, :ok, value}` | the result, or the end of a stream |
//! | `{id, :ok, value, [{module, fields}] \| nil}` | the result of a request, with its structs if they are known |
//! | `{id, :ok, value, [{module, fields}] \| nil, shapes}` | the same, if it has [`Rows`] |
//! | `{id, :failed, reason}` | a [`Failure`] |

pub(super) mod blocking;
mod execution;
pub(super) mod request;
pub(super) mod timing;
pub(super) mod waiting_calls;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use tiebeam_wire::DecodeError;
use tiebeam_wire::decode::{self, Decoder};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError, watch};
use tokio::time::sleep;
use tracing::Instrument;

pub(crate) use self::execution::Admitted;
use super::Interface;
use super::channel::frame::{Frame, Kind, Rows};
use super::contract::{Definition, Method};
use super::handle::methods;
use super::handle::scope::{Scope, open_deferred};
use super::handle::table::Table;
use super::invocation::arguments::Arguments;
use super::invocation::{Failure, Invocation, catch_panic};
use super::lifecycle::health::Health;
use super::responder::reply::Format;
use super::responder::streaming::Sender;
use super::responder::{CallId, Responder};
use crate::node::runtime::{Schedulers, Work};
use crate::term::{Atom, Map, Pid, Term};
use crate::util::log::warn;
use crate::util::sync::Mutex;
use blocking::Threads;
use request::{CURRENT, Request};
use timing::Timing;
use waiting_calls::Waiter;

/// Minimum limit of concurrent calls of a built-in method, so that a low `:max_calls` does not keep
/// callers from closing handles.
const BUILTIN_CALLS: usize = 100_000;

/// Interval at which a drain checks whether the calls have finished.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

/// The limits of calls are per method, so that a slow one cannot starve the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Maximum number of calls that are running or queued. Further calls are refused.
    pub(crate) calls: usize,
    /// Maximum number of open handles of the whole service.
    pub(crate) handles: usize,
    /// Maximum number of concurrent calls to a blocking method.
    pub(crate) threads: usize,
    /// Maximum time for which abandoned calls may hold all threads.
    pub(crate) stuck_timeout: Duration,
}

/// What the calls of one method share.
pub(crate) struct Capacity {
    pub(crate) name: &'static str,
    slots: Arc<Semaphore>,
    threads: Arc<Threads>,
    /// How long a call runs before it first waits, and so would occupy a reader.
    first_poll: Timing,
    /// The number of calls that hold an [`Occupancy`](execution::Occupancy).
    occupants: AtomicUsize,
}

impl Capacity {
    /// Refuses queued and new calls, so that they go to another instance.
    pub(crate) fn close(&self) {
        self.slots.close();
        self.threads.close();
    }
}

struct Route<S> {
    method: Method<S>,
    capacity: Arc<Capacity>,
}

/// A running call. Dropping it cancels its task.
struct Call {
    task: Option<Work<()>>,
    waiter: Option<Arc<Waiter>>,
    request: Request,
    stream: Option<(Arc<Sender>, Responder)>,
    capacity: Arc<Capacity>,
    slot: Weak<OwnedSemaphorePermit>,
}

pub(crate) struct Dispatcher<S> {
    /// The threads for the tasks of the channel's calls.
    pub(crate) schedulers: Schedulers,
    pub(crate) health: Health,
    pub(crate) handles: Arc<Table>,
    service: Weak<S>,
    routes: HashMap<&'static str, Route<S>>,
    /// Whether new calls are refused. Each running call holds a receiver.
    draining: watch::Sender<bool>,
    /// The calls whose callers still wait. A finished call removes itself.
    calls: Mutex<HashMap<CallId, Call>>,
}

impl<S: Interface> Dispatcher<S> {
    /// Creates a dispatcher. It does not keep the service alive.
    pub(crate) fn new(
        service: &Arc<S>,
        definition: Definition<S>,
        limits: Limits,
    ) -> io::Result<Arc<Self>> {
        let route = |method: Method<S>| {
            let calls = match method.name.starts_with(methods::PREFIX) {
                true => limits.calls.max(BUILTIN_CALLS),
                false => limits.calls,
            };
            let capacity = Arc::new(Capacity {
                name: method.name,
                slots: Arc::new(Semaphore::new(calls)),
                threads: Threads::new(limits.threads),
                first_poll: Timing::default(),
                occupants: AtomicUsize::new(0),
            });
            (method.name, Route { method, capacity })
        };
        let methods = definition.methods.into_iter().chain(methods::all());
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Arc::new(Self {
            schedulers: Schedulers::start(Handle::current(), cores)?,
            health: Health::default(),
            handles: Table::new(definition.name, limits.handles),
            service: Arc::downgrade(service),
            routes: methods.map(route).collect(),
            draining: watch::Sender::new(false),
            calls: Mutex::default(),
        }))
    }

    pub(crate) fn methods(&self) -> impl Iterator<Item = &Method<S>> {
        self.routes.values().map(|route| &route.method)
    }

    /// Handles a message without running user code. Returns the call that it starts, if any.
    pub(crate) fn handle(
        self: &Arc<Self>,
        message: Term,
        responder: Responder,
    ) -> Option<Admitted> {
        let mut parts = match message {
            Term::Tuple(parts) => parts,
            _ => Vec::new(),
        };
        let [Term::Atom(tag), _id, rest @ ..] = &mut parts[..] else {
            ignored();
            return None;
        };
        match (tag.as_str(), rest) {
            (
                kind @ ("call" | "batches"),
                [
                    Term::Pid(caller),
                    Term::Atom(function),
                    Term::List(arguments),
                    metadata,
                ],
            ) => {
                let metadata = match metadata {
                    Term::Map(metadata) => std::mem::take(metadata),
                    // The arguments have used up the decoder's budget.
                    _ => Map::new(),
                };
                let (arguments, origin) = (std::mem::take(arguments), (caller.clone(), metadata));
                return self.start(kind, function.as_str(), arguments.into(), origin, responder);
            }
            ("demand", [Term::Integer(count)]) => self.demand(&responder.id(), *count),
            ("cancel", []) => self.abandon(&responder.id(), 0),
            ("cancel", [Term::Integer(count)]) => {
                self.abandon(&responder.id(), count.unsigned_abs())
            }
            _ => ignored(),
        }
        None
    }

    /// Like [`Dispatcher::handle`], for a request whose arguments stay encoded.
    pub(crate) fn request(
        self: &Arc<Self>,
        frame: Frame,
        responder: Responder,
    ) -> Option<Admitted> {
        let kind = match frame.kind {
            Kind::Stream => "batches",
            _ => "call",
        };
        let (function, origin, arguments) = parse_request(frame.term, frame.rows)
            .map_err(|error| responder.fail(Failure::undecodable(&error)))
            .ok()?;
        self.start(kind, function.as_str(), arguments, origin, responder)
    }

    /// Admits a call, or reports its refusal to the caller.
    pub(crate) fn start(
        self: &Arc<Self>,
        kind: &str,
        function: &str,
        mut arguments: Arguments,
        (caller, metadata): (Pid, Map),
        responder: Responder,
    ) -> Option<Admitted> {
        let sender = || Sender::new(responder.clone(), &self.schedulers, kind == "batches");
        let stream = (kind != "call").then(sender).map(Arc::new);
        self.route(function, arguments.len(), stream.is_some())
            .and_then(|route| {
                let id = responder.id();
                arguments.follow_plans(&route.method.arguments);
                let format = match (&arguments, &id) {
                    (Arguments::Encoded { .. }, _) if stream.is_some() => Format::Item,
                    (Arguments::Encoded { rows, .. }, CallId::Local(call)) => {
                        Format::Packet(*call, *rows)
                    }
                    _ => Format::Term,
                };
                let handles = Scope::new(&self.handles, id);
                let request = Request::new(route.method.name, caller, metadata, format, handles);
                self.admit(route, arguments, request, stream, responder.clone())
            })
            .map_err(|failure| responder.fail(failure))
            .ok()
    }

    pub(crate) fn demand(&self, id: &CallId, count: i64) {
        if let Some(call) = self.calls.lock().get(id)
            && let Some((stream, _)) = &call.stream
        {
            stream.add_demand(count);
        }
    }

    pub(crate) fn cancel(&self, id: &CallId) {
        let call = self.calls.lock().remove(id);
        if let Some(call) = call {
            call.request.cancel();
            if let Some(waiter) = &call.waiter {
                waiter.cancel();
            }
            self.health.abandon(call.capacity, call.slot);
        }
    }

    /// Cancels a call, which may have finished, and closes the handles that its caller has not
    /// received.
    pub(crate) fn abandon(&self, id: &CallId, received: u64) {
        self.cancel(id);
        self.handles.close_unreceived(id, received);
    }

    pub(crate) fn remote_callers(&self) -> HashMap<CallId, Pid> {
        let calls = self.calls.lock();
        let remote = calls
            .iter()
            .filter(|call| matches!(call.0, CallId::Remote(_)));
        remote
            .map(|(id, call)| (id.clone(), call.request.caller().clone()))
            .collect()
    }

    pub(crate) fn refuse_calls(&self) {
        self.draining.send_replace(true);
    }

    /// Waits until nothing runs, including streams and abandoned calls.
    pub(crate) async fn idle(&self) {
        self.draining.closed().await;
    }

    /// Waits until no caller waits for a call or a stream.
    pub(crate) async fn callers_finished(&self) {
        while !self.calls.lock().is_empty() {
            sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Waits for the current calls, except for streams and abandoned calls.
    pub(crate) async fn replied(&self) {
        let id = |(id, call): (&CallId, &Call)| call.stream.is_none().then(|| id.clone());
        let ids: Vec<_> = self.calls.lock().iter().filter_map(id).collect();
        for id in ids {
            while self.calls.lock().contains_key(&id) {
                sleep(DRAIN_INTERVAL).await;
            }
        }
    }

    /// Fails the open streams.
    pub(crate) fn interrupt_streams(&self) {
        let stream = |call: &Call| call.stream.clone();
        let streams: Vec<_> = self.calls.lock().values().filter_map(stream).collect();
        for (_, responder) in streams {
            responder.fail(Failure::Restarted);
            self.cancel(&responder.id());
        }
    }

    fn route(&self, function: &str, arity: usize, is_stream: bool) -> Result<&Route<S>, Failure> {
        let route = self.routes.get(function);
        route
            .filter(|value| {
                value.method.arguments.len() == arity && value.method.is_stream == is_stream
            })
            .ok_or(Failure::UndefinedFunction)
    }

    fn admit(
        self: &Arc<Self>,
        route: &Route<S>,
        arguments: Arguments,
        request: Request,
        stream: Option<Arc<Sender>>,
        responder: Responder,
    ) -> Result<Admitted, Failure> {
        let Route { method, capacity } = route;
        // Subscribing first, and locking until the call is listed, means that a drain either waits
        // for this call or is seen here.
        let mut calls = self.calls.lock();
        let running = self.draining.subscribe();
        if *running.borrow() {
            return Err(Failure::Draining);
        }
        let service = self.service.upgrade().ok_or(Failure::Draining)?;
        let slot = match Arc::clone(&capacity.slots).try_acquire_owned() {
            Ok(slot) => Arc::new(slot),
            Err(TryAcquireError::NoPermits) => return Err(Failure::Overloaded),
            Err(TryAcquireError::Closed) => return Err(Failure::Draining),
        };
        let id = responder.id();
        let call = Call {
            task: None,
            waiter: None,
            request: request.clone(),
            stream: stream.clone().map(|stream| (stream, responder.clone())),
            capacity: Arc::clone(capacity),
            slot: Arc::downgrade(&slot),
        };
        calls.insert(id.clone(), call);
        drop(calls);
        let mut invocation = Invocation {
            arguments,
            request: request.clone(),
            local: responder.local(),
            threads: Arc::clone(&capacity.threads),
            position: method.is_blocking.then(|| capacity.threads.enqueue()),
            stream,
            slot: Arc::clone(&slot),
            running: running.clone(),
        };
        let start = self.plan(route, &mut invocation);
        let (this, capacity, handler) = (Arc::clone(self), Arc::clone(capacity), method.handler);
        let task = async move {
            // As a task, a blocking call may wait before its method has run.
            let is_timed = invocation.position.is_none() || waiting_calls::owns_thread();
            let timing = is_timed.then_some(&capacity.first_poll);
            let span = invocation.request.span();
            let call = catch_panic(handler(service, invocation).instrument(span));
            let mut outcome = time_first_poll(timing, pin!(call)).await;
            if let Err(Failure::Panic(message)) = &mut outcome {
                Box::pin(this.health.panicked(&capacity, &CURRENT.get(), message)).await;
            }
            if let Ok(_) | Err(Failure::Returned(_)) = outcome {
                outcome = open_deferred().await.and(outcome);
            }
            // The slot is free before the caller can send its next request.
            responder.finish(outcome, || drop(slot)).await;
            let call = this.calls.lock().remove(&responder.id());
            if let Some(task) = call.and_then(|call| call.task) {
                task.detach();
            }
            drop(running);
        };
        let future = Box::pin(CURRENT.scope(request, task));
        Ok(Admitted { id, future, start })
    }
}

fn time_first_poll<F: Future>(
    mut timing: Option<&Timing>,
    mut future: Pin<&mut F>,
) -> impl Future<Output = F::Output> {
    poll_fn(move |context| match timing.take() {
        Some(timing) => timing.time(|| future.as_mut().poll(context)),
        None => future.as_mut().poll(context),
    })
}

/// Reads a request up to its arguments.
fn parse_request(bytes: Bytes, rows: Rows) -> Result<(Atom, (Pid, Map), Arguments), DecodeError> {
    let mut decoder = Decoder::new(&bytes, 0, &decode::Limits::DEFAULT);
    decoder.version()?;
    let count = decoder.tuple()?.saturating_sub(3);
    let (function, caller) = (decoder.atom()?, decoder.pid()?);
    let metadata = match decoder.term()? {
        Term::Map(metadata) => metadata,
        _ => Map::new(),
    };
    let offset = decoder.position();
    let arguments = Arguments::Encoded {
        bytes,
        offset,
        count,
        rows,
        plans: Vec::new(),
    };
    Ok((function, (caller, metadata), arguments))
}

pub(crate) fn ignored() {
    warn!("ignored an unexpected message; call the service through its Elixir module");
}
