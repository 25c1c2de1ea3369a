//! Worker pools: several servers of one kind that share the requests to them.

mod balance;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use tiebeam_core::Random;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::task::JoinSet;
use tracing::debug;

use crate::actor::supervisor::{ChildSpec, Strategy, Supervisor, SupervisorRef};
use crate::node::error::{CallError, SendError, SpawnError};
use crate::node::gen_server::{Answer, Flow, GenServer};
use crate::node::process::{Places, Process, ReplyTo, Signal};
use crate::node::{Node, Outcome, PendingRequest, WeakNode};
use crate::resilience::Failure;
use crate::term::message::FromTerm;
use crate::term::typed;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::time::deadline_in;
use balance::{Balancer, NoWorker};

pub use balance::Balance;

/// The calls of other nodes that the pool's own process may wait for at a time. Each takes a few hundred bytes. With the default
/// queue the workers of most pools are full before this limit is reached.
const MAX_RELAYED: usize = 65_536;

/// The settings of a worker pool: its size, its queues, and how it spreads requests.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct PoolSettings {
    /// The number of workers; 0 counts as 1.
    pub size: usize,
    /// The way to spread requests over the workers. Default [`Balance::RoundRobin`].
    pub balance: Balance,
    /// How many requests may wait for each worker, besides the one that it works at. When all workers have this many, a request is
    /// refused with [`PoolError::Busy`], so that the caller learns at once that no answer will come soon. Default 1,000.
    pub queue: usize,
    /// The name of this node under which other processes find the pool: `GenServer.call({:name, :"rust@host"}, request)`. Default
    /// none.
    pub name: Option<String>,
}

impl Default for PoolSettings {
    /// The default settings: one worker for each core.
    fn default() -> Self {
        Self {
            size: std::thread::available_parallelism().map_or(1, usize::from),
            balance: Balance::default(),
            queue: 1_000,
            name: None,
        }
    }
}

impl PoolSettings {
    /// Creates settings with this many workers.
    pub fn new(size: usize) -> Self {
        Self {
            size,
            ..Self::default()
        }
    }

    /// Creates settings with this many workers for each core.
    pub fn per_core(workers: usize) -> Self {
        let cores = Self::default().size;
        Self::new(cores.saturating_mul(workers))
    }

    /// Sets how requests are spread over the workers.
    pub fn balance(mut self, balance: Balance) -> Self {
        self.balance = balance;
        self
    }

    /// Sets how many requests may wait for each worker.
    pub fn queue(mut self, queue: usize) -> Self {
        self.queue = queue;
        self
    }

    /// Sets the name of the pool on its node.
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }
}

/// Spreads requests over several servers of one kind, which a supervisor runs. Clones are the same pool.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tiebeam_node::{
///     Answer, Balance, Config, Cookie, EpmdMode, GenServer, Node, PoolSettings, Process, ReplyTo, WorkerPool,
/// };
///
/// struct Squares;
///
/// impl GenServer for Squares {
///     type Call = i64;
///     type Cast = ();
///     type Reply = i64;
///
///     async fn handle_call(&mut self, number: i64, _: &ReplyTo, _: &Process) -> Answer<i64> {
///         Answer::Reply(number * number)
///     }
/// }
///
/// let config = Config::new("rust@127.0.0.1", Cookie::new("secret"));
/// let node = Node::start(config.listen([127, 0, 0, 1].into()).epmd(EpmdMode::None, 0)).await?;
/// let settings = PoolSettings::new(4).balance(Balance::LeastLoaded).queue(100).named("squares");
/// let pool = WorkerPool::new(settings, || Squares);
/// pool.start(&node).await?;
///
/// let square: i64 = pool.call(&7, Duration::from_secs(5)).await?;
/// assert_eq!(square, 49);
/// assert_eq!(pool.workers().len(), 4);
/// # node.stop().await;
/// # Ok(())
/// # }
/// ```
///
/// A worker that ends is restarted and takes its place again. Requests that waited for it are lost, and their callers see its exit.
/// While no worker runs, requests fail with [`PoolError::Down`].
///
/// A pool with a name takes calls and casts of every node and hands them on. It replies `{error, busy}` and `{error, no_worker}`
/// where a Rust caller gets an error, and `{error, {down, Reason}}` if the worker ends before it replies. A cast that no worker can
/// take is dropped, with a line in the log.
#[derive(Clone)]
pub struct WorkerPool(Arc<Shared>);

struct Shared {
    settings: PoolSettings,
    worker: Box<dyn Fn(usize, Arc<Shared>) -> ChildSpec + Send + Sync>,
    /// Held while a worker is chosen and given a request, so that the next choice sees it.
    balancer: Mutex<Balancer>,
    slots: Vec<Mutex<Option<WorkerSlot>>>,
}

/// The current process of a worker.
#[derive(Clone)]
struct WorkerSlot {
    node: WeakNode,
    pid: Pid,
    /// Whether the worker handles a request.
    busy: Arc<AtomicBool>,
    /// The calls that the worker answers beside its own work.
    beside: Places,
}

impl Shared {
    fn slot(&self, worker: usize) -> MutexGuard<'_, Option<WorkerSlot>> {
        // Nothing that can panic runs under the lock.
        self.slots[worker].lock()
    }

    /// The number of requests that a worker has, if it runs.
    fn load(&self, worker: usize) -> Option<usize> {
        let slot = self.slot(worker).clone()?;
        let waiting = slot.node.upgrade()?.mailbox_len(&slot.pid)?;
        let busy = usize::from(slot.busy.load(Ordering::Relaxed));
        Some(waiting + busy + slot.beside.taken())
    }

    /// Chooses a worker, and calls `give` with its node and pid.
    fn give<T>(&self, give: impl FnOnce(Node, Pid) -> T) -> Result<T, PoolError> {
        let mut balancer = self.balancer.lock();
        let limit = self.settings.queue.saturating_add(1);
        let chosen = balancer.choose(self.slots.len(), limit, |worker| self.load(worker));
        let worker = chosen.map_err(|nobody| match nobody {
            NoWorker::Busy => PoolError::Busy {
                workers: self.slots.len(),
                queue: self.settings.queue,
            },
            NoWorker::Down => PoolError::Down,
        })?;
        let slot = self.slot(worker).clone().ok_or(PoolError::Down)?;
        let node = slot.node.upgrade().ok_or(PoolError::Down)?;
        Ok(give(node, slot.pid))
    }
}

impl WorkerPool {
    /// Creates a pool, which is not started yet. `make` creates a new server for every start of a worker.
    ///
    /// # Panics
    /// When its name has more than 255 characters.
    pub fn new<S: GenServer>(
        settings: PoolSettings,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        if let Some(name) = &settings.name {
            Atom::new(name).expect("a name has at most 255 characters");
        }
        let settings = PoolSettings {
            size: settings.size.max(1),
            ..settings
        };
        let make = Arc::new(make);
        let worker = move |index: usize, pool: Arc<Shared>| {
            let make = Arc::clone(&make);
            let number = u32::try_from(index + 1).unwrap_or(u32::MAX);
            ChildSpec::server(("worker", number), move || Worker {
                server: make(),
                index,
                pool: Arc::clone(&pool),
                busy: Arc::default(),
            })
        };
        let random = Random::from_seed(rand::random());
        Self(Arc::new(Shared {
            balancer: Mutex::new(Balancer::new(settings.balance, random)),
            slots: (0..settings.size).map(|_| Mutex::default()).collect(),
            worker: Box::new(worker),
            settings,
        }))
    }

    /// Returns the supervisor of the pool. Start it, or make it a child of another one ([`ChildSpec::supervisor`]). Its children
    /// are `{worker, 1}` to `{worker, N}`, and `pool` if the pool has a name. It allows three restarts for each worker within five
    /// seconds, unless [`Supervisor::intensity`] says otherwise.
    pub fn supervisor(&self) -> Supervisor {
        let shared = &self.0;
        let size = u32::try_from(shared.settings.size).unwrap_or(u32::MAX);
        let restarts = size.saturating_mul(3);
        let mut supervisor =
            Supervisor::new(Strategy::OneForOne).intensity(restarts, Duration::from_secs(5));
        for index in 0..shared.settings.size {
            supervisor = supervisor.child((shared.worker)(index, Arc::clone(shared)));
        }
        match &shared.settings.name {
            Some(name) => {
                let pool = self.clone();
                let relay = ChildSpec::process("pool", move |process| relay(pool.clone(), process));
                supervisor.child(relay.named(name))
            }
            None => supervisor,
        }
    }

    /// Starts the pool on a node, under a supervisor of its own.
    ///
    /// # Errors
    /// As for [`Supervisor::start`].
    ///
    /// # Cancel safety
    /// As for [`Supervisor::start`].
    pub async fn start(&self, node: &Node) -> Result<SupervisorRef, SpawnError> {
        self.supervisor().start(node).await
    }

    /// Lists the workers that run.
    pub fn workers(&self) -> Vec<Pid> {
        (1..=self.0.slots.len())
            .filter_map(|number| self.member(number))
            .collect()
    }

    /// Returns the worker with this number, from 1 on, if it runs.
    pub fn member(&self, number: usize) -> Option<Pid> {
        let worker = number.checked_sub(1)?;
        if worker >= self.0.slots.len() {
            return None;
        }
        let slot = self.0.slot(worker).clone()?;
        let runs = slot.node.upgrade()?.is_process_alive(&slot.pid);
        runs.then_some(slot.pid)
    }

    /// Calls one of the workers and waits for its reply, as [`Node::call`].
    ///
    /// # Cancel safety
    /// Dropping the future gives up the reply; the request may still be handled.
    pub async fn call<R, T>(&self, request: &R, timeout: Duration) -> Result<T, PoolError>
    where
        R: Serialize + ?Sized,
        T: FromTerm,
    {
        let deadline = deadline_in(timeout);
        let request = typed::to_term(request).map_err(|error| SendError::Encode(error.to_string()));
        let (node, question) = self.send_request(request.map_err(CallError::from)?, None)?;
        let reply = question.reply(deadline, timeout).await?;
        drop(node);
        Ok(Node::read_reply(reply)?)
    }

    /// Sends a request to a worker. `asks` is the pid of the caller, if it is not this node's own caller.
    fn send_request(
        &self,
        request: Term,
        asks: Option<&Pid>,
    ) -> Result<(Node, PendingRequest), PoolError> {
        self.0.give(|node, pid| {
            let caller = node.router().caller_entry();
            let question =
                node.send_request(caller, asks.unwrap_or(&caller.pid), pid.into(), request)?;
            Ok((node, question))
        })?
    }

    /// Sends a message without a reply to one of the workers, as [`Node::cast`].
    pub fn cast<R: Serialize + ?Sized>(&self, message: &R) -> Result<(), PoolError> {
        let message = typed::to_term(message).map_err(|error| SendError::Encode(error.to_string()));
        self.cast_term(message.map_err(CallError::from)?)
    }

    fn cast_term(&self, message: Term) -> Result<(), PoolError> {
        let sent = self.0.give(|node, pid| node.cast_term(pid, message))?;
        Ok(sent.map_err(CallError::from)?)
    }
}

impl fmt::Debug for WorkerPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerPool")
            .field("settings", &self.0.settings)
            .field("workers", &self.workers())
            .finish_non_exhaustive()
    }
}

/// Runs the process of a pool with a name: it hands requests on, and replies.
async fn relay(pool: WorkerPool, mut process: Process) -> Result<(), Term> {
    let mut waiting = JoinSet::new();
    loop {
        let signal = tokio::select! {
            signal = process.recv() => signal,
            Some(_) = waiting.join_next() => continue,
        };
        match signal {
            Some(Signal::Call(call)) => {
                let (request, from) = call.into_parts();
                if waiting.len() >= MAX_RELAYED {
                    reply_to(from, error("busy"));
                    continue;
                }
                match pool.send_request(request, Some(from.pid())) {
                    Ok((node, question)) => {
                        let services = node.runtime().services().clone();
                        let replying = async move {
                            let outcome = tokio::select! {
                                outcome = question.outcome() => outcome,
                                // The end of this question tells the worker, too, that the caller no longer waits.
                                () = from.closed() => return,
                            };
                            let reply = match outcome {
                                Some(Outcome::Reply(reply)) => reply,
                                Some(Outcome::Down(reason)) => down(reason),
                                Some(Outcome::Refused(reason)) => down(reason.into()),
                                None => down(Term::atom("shutdown")),
                            };
                            drop(node);
                            reply_to(from, reply);
                        };
                        waiting.spawn_on(replying, &services);
                    }
                    Err(PoolError::Busy { .. }) => reply_to(from, error("busy")),
                    Err(PoolError::Down | PoolError::Call(_)) => reply_to(from, error("no_worker")),
                }
            }
            Some(Signal::Cast(message)) => {
                if let Err(error) = pool.cast_term(message) {
                    debug!("a cast to a pool was dropped: {error}");
                }
            }
            Some(_) => {}
            None => return Ok(()),
        }
    }
}

fn reply_to(from: ReplyTo, reply: Term) {
    if let Err(error) = from.reply_term(reply) {
        debug!("a reply was not sent: {error}");
    }
}

fn error(reason: &'static str) -> Term {
    Term::tuple([Term::atom("error"), Term::atom(reason)])
}

fn down(reason: Term) -> Term {
    let down = Term::tuple([Term::atom("down"), reason]);
    Term::tuple([Term::atom("error"), down])
}

/// Wraps the user's server. It fills its slot when it is ready, and notes when it is busy.
struct Worker<S> {
    server: S,
    index: usize,
    pool: Arc<Shared>,
    busy: Arc<AtomicBool>,
}

impl<S: GenServer> GenServer for Worker<S> {
    type Call = S::Call;
    type Cast = S::Cast;
    type Reply = S::Reply;

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        self.server.init(process).await?;
        *self.pool.slot(self.index) = Some(WorkerSlot {
            node: process.node().downgrade(),
            pid: process.pid().clone(),
            busy: Arc::clone(&self.busy),
            beside: process.places().clone(),
        });
        Ok(())
    }

    async fn handle_call(
        &mut self,
        request: S::Call,
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<S::Reply> {
        let _busy = Busy::new(&self.busy);
        self.server.handle_call(request, from, process).await
    }

    async fn handle_cast(&mut self, message: S::Cast, process: &Process) -> Flow {
        let _busy = Busy::new(&self.busy);
        self.server.handle_cast(message, process).await
    }

    async fn handle_info(&mut self, signal: Signal, process: &Process) -> Flow {
        let _busy = Busy::new(&self.busy);
        self.server.handle_info(signal, process).await
    }

    async fn terminate(&mut self, reason: &Term, process: &Process) {
        self.server.terminate(reason, process).await;
    }

    fn state(&self) -> Term {
        self.server.state()
    }

    fn concurrent_calls(&self) -> usize {
        self.server.concurrent_calls()
    }
}

/// Marks a worker as busy until this is dropped.
struct Busy<'a>(&'a AtomicBool);

impl<'a> Busy<'a> {
    fn new(busy: &'a AtomicBool) -> Self {
        busy.store(true, Ordering::Relaxed);
        Self(busy)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// The reason why a request to a pool failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PoolError {
    /// Every worker has as many requests as may wait for it. Nothing was sent: try again later, send fewer requests, or make the
    /// pool larger.
    #[error("all {workers} workers are busy, and {queue} requests wait for each: try again later")]
    Busy {
        /// The number of workers.
        workers: usize,
        /// The number of requests that may wait for each worker.
        queue: usize,
    },
    /// No worker runs: the pool is not started, or all workers are being restarted. Nothing was sent.
    #[error("no worker of the pool runs")]
    Down,
    /// The request was given to a worker, and failed.
    #[error("{0}")]
    Call(CallError),
}

impl From<CallError> for PoolError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl Failure for PoolError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::Busy { .. } | Self::Down => true,
            Self::Call(error) => error.is_retryable(),
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::Busy { .. } | Self::Down => true,
            Self::Call(error) => error.is_outage(),
        }
    }
}
