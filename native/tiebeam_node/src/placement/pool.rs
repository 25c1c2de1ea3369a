//! Cluster-wide pools: workers on all or some participating nodes, and request routing to them.

use std::cell::LazyCell;
use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IndexedRandom;
use serde::Serialize;
use tiebeam_core::NodeName;
use tiebeam_core::dynamic_supervisor::ReleasePlan;
use tiebeam_core::placement::casts::BacklogPlan;
use tiebeam_core::placement::reconciler::Sharing;
use tiebeam_core::placement::{self, DEFAULT_WEIGHT, MAX_WEIGHT};
use tiebeam_core::registry::name::NameError;
use tiebeam_wire::{Map, Pid, Term};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::callbacks::{self, Callbacks};
use super::gate::{self, Gate, Gated, Kind, ServerProcess, Target};
use super::lease::Lease;
use super::links;
use super::member::TaskMember;
use super::runner::{ReleaseReason, Slot, Work};
use super::settings::{Operator, Placement, Rebalance, clamp_count, task_settings};
use super::task::{Task, TaskKind};
use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::{LeadershipError, Token};
use crate::cluster::registry::Registration;
use crate::node::Node;
use crate::node::error::{CallError, SendError};
use crate::node::gen_server::{GenServer, Startup, is_serving, run_lifecycle};
use crate::resilience::Failure;
use crate::term::message::FromTerm;
use crate::term::name::Name;
use crate::term::typed;
use crate::util::log::warn;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::time::{core_duration, std_duration};

/// A pool of workers spread across the cluster, callable from any node. For a node-local pool, use
/// [`WorkerPool`](crate::WorkerPool). Clones share the same pool.
///
/// ```no_run
/// # use tiebeam_node::{Answer, GenServer, Process, ReplyTo};
/// # struct Thumbs;
/// # impl GenServer for Thumbs {
/// #     type Call = String;
/// #     type Cast = ();
/// #     type Reply = String;
/// #     async fn handle_call(&mut self, r: String, _: &ReplyTo, _: &Process) -> Answer<String> {
/// #         Answer::Reply(r)
/// #     }
/// # }
/// # async fn start(cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tiebeam_node::Route;
///
/// // Without `replicas`, every node that starts the pool runs a worker.
/// let thumbs = cluster.pool("thumbs").replicas(2);
/// let member = thumbs.start(|_token| Thumbs)?;
/// let timeout = Duration::from_secs(5);
/// let reply: String = thumbs.call(Route::Any, "cat.jpg", timeout).await?; // from any node
/// // Requests with the same key go to the same worker.
/// let reply: String = thumbs.call(Route::key("user:1"), "cat.jpg", timeout).await?;
/// member.drain().await;
/// # Ok(())
/// # }
/// ```
///
/// A BEAM node that runs a `Tiebeam.Pool` with the same name participates like a Rust node. A
/// worker that exits is restarted, [with backoff](TaskMember#recovery) if that happens often.
///
/// # Guarantees
///
/// With [`ClusterPool::replicas`], at most that many workers run at a time (provided that node
/// clocks run at the same rate), and at most one per node. Each holds a claim, like an active
/// [`Singleton`](crate::Singleton), which requires
/// [`ClusterConfig::voters`](crate::ClusterConfig::voters). Without `replicas`, no consensus is
/// involved, and each side of a netsplit keeps its own workers.
#[derive(Clone)]
pub struct ClusterPool {
    task: Task,
}

/// How a request is routed to a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// A random worker, in proportion to the [weight](ClusterPool::weight) of its node.
    Any,
    /// A local worker if there is one, otherwise any.
    LocalFirst,
    /// The worker on the leader node.
    Leader,
    /// Sticky routing: all nodes send this key to the same worker, for as long as its node has one.
    /// Nodes get keys in proportion to their weight, so a change of weight moves some keys.
    Key(Name),
}

impl Route {
    /// Creates a [`Route::Key`], which sends all requests with this key to the same worker.
    pub fn key(key: impl Into<Name>) -> Self {
        Self::Key(key.into())
    }
}

impl ClusterHandle {
    /// Returns a handle to the cluster-wide pool with this name.
    pub fn pool(&self, name: impl Into<Name>) -> ClusterPool {
        ClusterPool {
            task: Task {
                sharing: Sharing::Local,
                ..Task::new(self, TaskKind::Pool, name.into())
            },
        }
    }
}

impl ClusterPool {
    /// Sets how many participating nodes run a worker, from 1 to 4,096. Must be the same on all
    /// nodes. By default, all of them do.
    #[must_use]
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.task.slots = clamp_count("a pool", replicas);
        self.task.sharing = Sharing::Spread;
        self
    }

    /// Sets anti-affinity: with [`ClusterPool::replicas`], avoids nodes that run a worker of the
    /// pool with this name, or on which the [`Singleton`](crate::Singleton) with this name is
    /// active. Must be the same on all nodes.
    #[must_use]
    #[doc(alias = "anti_affinity")]
    pub fn away_from(mut self, name: impl Into<Name>) -> Self {
        self.task.anti_affinity = Some(name.into());
        self
    }

    task_settings!();

    /// Sets how long a stopping worker has to handle its remaining messages before it is killed.
    /// By default it has five seconds, or up to 35 while its mailbox shrinks. The number of messages
    /// that it leaves is logged.
    #[must_use]
    pub fn release_timeout(mut self, release_timeout: Duration) -> Self {
        self.task.release_timeout = release_timeout;
        self.task.limits_shutdown = true;
        self
    }

    /// Joins the pool on this node, until [`ClusterPoolMember::drain`] or until the node leaves the
    /// cluster. `worker` is called whenever this node needs a worker. With
    /// [`ClusterPool::replicas`], it receives the claim's fencing token.
    ///
    /// # Errors
    /// [`LeadershipError::Name`], [`LeadershipError::AlreadyStarted`], [`LeadershipError::Left`] if
    /// the node is leaving or has left, or [`LeadershipError::Ended`] if it has stopped. With
    /// [`ClusterPool::replicas`], also [`LeadershipError::NoGroup`].
    pub fn start<S, F>(&self, worker: F) -> Result<ClusterPoolMember, LeadershipError>
    where
        S: GenServer,
        F: Fn(Option<Token>) -> S + Send + Sync + 'static,
    {
        let (group, worker) = (Task::workers(&self.task.name), Arc::new(worker));
        self.task
            .start(move |task| Workers::new(task, group.clone(), Arc::clone(&worker)))
    }

    /// Returns the known workers on all nodes. Reads a local table without blocking.
    pub fn workers(&self) -> Vec<Pid> {
        let members = self.registrations();
        members.into_iter().map(|member| member.pid).collect()
    }

    /// Returns the nodes eligible to run a worker, sorted by name: participants that are not
    /// draining and match [`ClusterPool::placement`]. Reads a local table without blocking.
    pub fn members(&self) -> Vec<NodeName> {
        self.task.eligible()
    }

    /// Returns the workers on connected nodes, or all workers if there are none. A connection can
    /// close long before its node is declared down, and a call to a disconnected node waits for a
    /// dial.
    fn reachable(&self) -> Vec<Registration> {
        let mut workers = self.registrations();
        let node = self.task.node();
        let connected = |Registration { pid, .. }: &Registration| {
            pid.node == *node.name() || node.router().connection(&pid.node).is_some()
        };
        if workers.iter().any(connected) {
            workers.retain(connected);
        }
        workers
    }

    fn registrations(&self) -> Vec<Registration> {
        let group = Task::workers(&self.task.name);
        self.task.cluster.group_members(&group)
    }

    /// Selects a worker for a route, from the local view.
    fn choose(&self, route: &Route) -> Option<Registration> {
        let mut workers = self.reachable();
        let weights = LazyCell::new(|| self.task.weights());
        let weight = |worker: &Registration| {
            weights
                .get(&worker.pid.node)
                .copied()
                .unwrap_or(DEFAULT_WEIGHT)
        };
        let random = |workers: &[Registration]| match workers {
            [only] => Some(only.clone()),
            _ => workers
                .choose_weighted(&mut rand::rng(), weight)
                .ok()
                .cloned(),
        };
        let on_node = |workers: &[Registration], node: &str| -> Vec<Registration> {
            let on_node = workers.iter().filter(|it| it.pid.node.as_str() == node);
            on_node.cloned().collect()
        };
        match route {
            Route::Any => random(&workers),
            Route::LocalFirst => {
                let local = on_node(&workers, self.task.node().name().as_str());
                random(&local).or_else(|| random(&workers))
            }
            Route::Leader => {
                let (leader, _) = self.task.cluster.leader().current()?;
                random(&on_node(&workers, leader.as_str()))
            }
            Route::Key(key) => {
                let nodes = workers.iter().filter_map(|worker| {
                    Some((
                        NodeName::parse(worker.pid.node.as_str()).ok()?,
                        weight(worker),
                    ))
                });
                let first = placement::route(key.bytes(), nodes)?;
                workers.retain(|worker| worker.pid.node.as_str() == first.as_str());
                workers
                    .into_iter()
                    .min_by_key(|worker| (worker.pid.serial, worker.pid.id))
            }
        }
    }

    /// Calls a worker, like `GenServer.call`, and returns its reply. Waits up to `timeout` for a
    /// worker to become available. If a worker stops or crashes before it begins handling the call,
    /// the call is retried on another. No call is handled twice.
    ///
    /// # Errors
    /// - [`RouteError::NoWorker`]: no worker received the request.
    /// - [`RouteError::Call`]: the worker may have handled the request. If it freezes, the call
    ///   ends when others take over, with [`CallError::Exit`] and the reason `{replaced, Text}`.
    ///
    /// # Cancel safety
    /// Dropping the future discards the reply; the request may still be handled.
    pub async fn call<R, T>(
        &self,
        route: Route,
        request: &R,
        timeout: Duration,
    ) -> Result<T, RouteError>
    where
        R: Serialize + ?Sized,
        T: FromTerm,
    {
        if let Route::Key(key) = &route {
            key.check().map_err(RouteError::Name)?;
        }
        let request = typed::to_term(request)
            .map_err(|error| CallError::from(SendError::Encode(error.to_string())))?;
        let find = || std::future::ready(Ok::<_, RouteError>(self.target(&route)));
        let has_successor = |worker: &Pid| self.has_successor(worker);
        let request = (Kind::Call, request);
        let reply = gate::send(&self.task, request, timeout, find, has_successor).await?;
        Ok(Node::read_reply(reply.ok_or(RouteError::NoWorker)?)?)
    }

    /// Whether another node has taken over a worker's slot. Without replicas, the other workers
    /// take over once it is no longer listed.
    fn has_successor(&self, worker: &Pid) -> bool {
        if !self.task.needs_claims() {
            let workers = self.workers();
            return !workers.is_empty() && !workers.contains(worker);
        }
        let holders = (0..self.task.slots).filter_map(|slot| self.task.holder(slot));
        let nodes: Vec<_> = holders.map(|holder| holder.pid.node).collect();
        !nodes.is_empty() && !nodes.contains(&worker.node)
    }

    fn target(&self, route: &Route) -> Option<Target> {
        self.choose(route).map(Target::from)
    }

    /// Calls all workers concurrently and returns each reply or error. Returns an empty list
    /// immediately if there are no workers. On a [draining](Node::drain) node, it includes the
    /// node's own workers, which [`ClusterPool::workers`] may no longer list.
    ///
    /// # Errors
    /// The request cannot be encoded as a term. No worker was called.
    ///
    /// # Cancel safety
    /// See [`ClusterPool::call`].
    pub async fn call_all<R, T>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<Vec<(Pid, Result<T, CallError>)>, SendError>
    where
        R: Serialize + ?Sized,
        T: FromTerm + Send + 'static,
    {
        let request =
            typed::to_term(request).map_err(|error| SendError::Encode(error.to_string()))?;
        let mut calls = JoinSet::new();
        let mut workers = self.workers();
        let offers = self.task.cluster.offers();
        for worker in offers.withdrawn(Task::workers(&self.task.name)).await {
            if !workers.contains(&worker) {
                workers.push(worker);
            }
        }
        for worker in workers {
            let (node, request) = (self.task.node().clone(), request.clone());
            if is_serving(&worker) {
                calls.spawn(async { (worker, Err(CallError::CallingSelf)) });
                continue;
            }
            calls.spawn(async move {
                let reply = node.call_term(&worker, request, timeout).await;
                (worker, reply.and_then(Node::read_reply))
            });
        }
        Ok(calls.join_all().await)
    }

    /// Casts a request to a worker without blocking. Returns false if no worker is known.
    ///
    /// A worker handles its casts before a graceful stop, within [`ClusterPool::release_timeout`].
    /// Casts keep their order only per worker: when a key moves, its new worker does not wait for
    /// the old one. A [`Ring`](crate::Ring) does.
    pub fn cast<R: Serialize + ?Sized>(
        &self,
        route: Route,
        request: &R,
    ) -> Result<bool, SendError> {
        match self.choose(&route) {
            Some(worker) => self.task.node().cast(&worker.pid, request).map(|()| true),
            None => Ok(false),
        }
    }
}

impl fmt::Debug for ClusterPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterPool")
            .field("name", &self.task.name)
            .finish_non_exhaustive()
    }
}

/// A handle to the local participant in a pool.
pub type ClusterPoolMember = TaskMember;

/// Error returned by a pool call.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// No worker for the route was reachable within the timeout. The request was not delivered.
    #[error("timed out waiting for a worker; check that a reachable node has started the pool")]
    NoWorker,
    /// The key is too long, or is not a valid name.
    #[error("{0}")]
    Name(NameError),
    /// The call failed.
    #[error("{0}")]
    Call(CallError),
}

impl From<CallError> for RouteError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

/// The `Work` implementation for pools: the local workers, by slot.
pub(crate) struct Workers<F> {
    task: Task,
    /// The process group in which callers find the workers.
    group: Name,
    worker: Arc<F>,
    running: Mutex<HashMap<u32, Worker>>,
}

/// A worker's process, which is killed when this is dropped.
struct Worker {
    node: Node,
    server: ServerProcess,
    gate: Arc<Gate>,
}

impl Worker {
    /// Waits for the casts of senders that have not seen the worker leave its group.
    async fn await_late_casts(&self, plan: BacklogPlan) {
        self.gate.take_new_cast();
        let quiet = async {
            sleep(std_duration(plan.quiet)).await;
            while self.gate.take_new_cast() {
                sleep(std_duration(plan.quiet)).await;
            }
        };
        let _ = timeout(std_duration(plan.late), quiet).await;
    }
}

impl<F> Workers<F> {
    pub(crate) fn new(task: &Task, group: Name, worker: Arc<F>) -> Self {
        Self {
            task: task.clone(),
            group,
            worker,
            running: Mutex::default(),
        }
    }

    fn running(&self) -> MutexGuard<'_, HashMap<u32, Worker>> {
        self.running.lock()
    }
}

impl<S, F> Work for Workers<F>
where
    S: GenServer,
    F: Fn(Option<Token>) -> S + Send + Sync + 'static,
{
    async fn run(self: Arc<Self>, slot: Slot, task: Arc<Task>) -> Result<(), Term> {
        callbacks::run(&self, slot, &task).await
    }
}

impl<S, F> Callbacks for Workers<F>
where
    S: GenServer,
    F: Fn(Option<Token>) -> S + Send + Sync + 'static,
{
    async fn on_acquire(&self, slot: u32, lease: &Arc<Lease>) -> Result<(), Term> {
        let token = lease.token();
        let (node, local) = (self.task.node(), self.task.sharing == Sharing::Local);
        let mut meta = Map::new();
        if !local {
            meta.insert(Term::atom("slot"), Term::from(slot));
            meta.insert(Term::atom("token"), Term::from(token.0));
        }
        let reason = |error: &dyn fmt::Display| Term::from(error.to_string());
        // Spawn first: otherwise a spawn failure would drop the server here, where its destructor
        // must not block.
        let process = node.spawn_anonymous().map_err(|error| reason(&error))?;
        let gate = Arc::default();
        let mut server = Gated::new((self.worker)((!local).then_some(token)), Arc::clone(&gate));
        server.has_replicas = !self.task.is_singleton();
        let (startup, started) = Startup::new(None, None);
        let server = ServerProcess::run(process, lease, |process| {
            run_lifecycle(server, process, startup)
        });
        // From here on the worker is killed if this future is dropped.
        let worker = Worker {
            node: node.clone(),
            server,
            gate,
        };
        started.wait().await.map_err(|error| reason(&error))?;
        let (cluster, group, pid) = (&self.task.cluster, self.group.clone(), worker.server.pid());
        let meta = gate::publish(meta, pid);
        let joined = match self.task.is_singleton() {
            true => cluster.groups().join_term(group, pid, &meta).await,
            false => cluster.offers().add(group, pid, meta, !local).await,
        };
        // A worker that has already exited did start, and `hold` returns its reason.
        if worker.server.is_alive() {
            joined.map_err(|error| reason(&error))?;
        }
        self.running().insert(slot, worker);
        Ok(())
    }

    async fn hold(&self, slot: u32, _lease: &Arc<Lease>) -> Term {
        let exit = self.running().get(&slot).map(|it| it.server.exited());
        match exit {
            Some(exit) => exit.await,
            None => Term::atom("noproc"),
        }
    }

    fn worker(&self, slot: u32) -> Option<Pid> {
        Some(self.running().get(&slot)?.server.pid().clone())
    }

    fn release(&self, slot: u32, reason: ReleaseReason) -> impl Future<Output = ()> + Send {
        let worker = self.running().remove(&slot);
        async move {
            let Some(worker) = worker else {
                return;
            };
            if reason == ReleaseReason::Lost {
                return;
            }
            let offers = self.task.cluster.offers();
            // If this fails, the worker still leaves the group when it exits.
            let _ = offers.remove(self.group.clone(), worker.server.pid()).await;
            let release_timeout = core_duration(self.task.release_timeout);
            if !self.task.is_singleton() {
                worker
                    .await_late_casts(BacklogPlan::new(release_timeout))
                    .await;
            }
            let plan = ReleasePlan::new(release_timeout);
            let drained = worker.gate.drain(&worker.node, worker.server.pid());
            let _ = timeout(std_duration(plan.replies), drained).await;
            if worker.gate.owes_replies() {
                warn!(
                    task = %self.task.group(),
                    "stopping a server that has not replied to deferred calls, which fail; raise \
                     `ClusterPool::release_timeout` or `Singleton::grace`"
                );
            }
            links::warn(&worker.node, worker.server.pid(), self.task.release_timeout).await;
            // The `sys:terminate/2` message, which is handled after all earlier messages. It must
            // name a process for the reply.
            let from = Term::tuple([
                Term::from(worker.server.pid()),
                Term::from(worker.node.make_reference()),
            ]);
            let end = Term::tuple([Term::atom("terminate"), Term::atom("shutdown")]);
            let request = Term::tuple([Term::atom("system"), from, end]);
            if worker.node.send(worker.server.pid(), request).is_ok() {
                worker.node.wait_for_exit(worker.server.pid()).await;
            }
        }
    }
}

impl Failure for RouteError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::NoWorker => true,
            Self::Name(_) => false,
            Self::Call(error) => error.is_retryable(),
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::NoWorker => true,
            Self::Name(_) => false,
            Self::Call(error) => error.is_outage(),
        }
    }
}
