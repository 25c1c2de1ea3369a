//! Pools of a cluster: workers on all participating nodes, or on some of them, and calls to these workers.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_core::NodeName;
use tiebeam_core::placement::keeper::Sharing;
use tiebeam_core::placement::supervision::ReleasePlan;
use tiebeam_core::placement::{self, MAX_WEIGHT};
use tiebeam_core::registry::name::NameError;
use tiebeam_wire::{Map, Pid, Term};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::gate::{self, Gate, Gated, Kind, Target};
use super::member::TaskMember;
use super::runner::{ReleaseReason, Work};
use super::settings::{Operator, Placement, Rebalance, clamp_count, task_settings};
use super::task::Task;
use crate::cluster::leadership::{LeadershipError, Token};
use crate::cluster::membership::ClusterHandle;
use crate::node::Node;
use crate::node::error::{CallError, SendError};
use crate::node::gen_server::{GenServer, Startup, run_lifecycle};
use crate::resilience::Failure;
use crate::term::message::FromTerm;
use crate::term::name::Name;
use crate::term::typed;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::time::{core_duration, deadline_in, std_duration};

/// A pool of workers on the nodes of a cluster, which any node can call. For workers within one node use
/// [`WorkerPool`](crate::WorkerPool). Clones use the same pool.
///
/// ```no_run
/// # use tiebeam_node::{Answer, GenServer, Process, ReplyTo};
/// # struct Thumbs;
/// # impl GenServer for Thumbs {
/// #     type Call = String;
/// #     type Cast = ();
/// #     type Reply = String;
/// #     async fn handle_call(&mut self, r: String, _: &ReplyTo, _: &Process) -> Answer<String> { Answer::Reply(r) }
/// # }
/// # async fn start(cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tiebeam_node::Route;
///
/// let thumbs = cluster.pool("thumbs").replicas(2); // without `replicas`: a worker on each node that starts it
/// let member = thumbs.start(|_token| Thumbs)?;
/// let timeout = Duration::from_secs(5);
/// let reply: String = thumbs.call(Route::Any, "cat.jpg", timeout).await?; // from any node
/// let reply: String = thumbs.call(Route::key("user:1"), "cat.jpg", timeout).await?; // the same worker for a key
/// member.drain().await;
/// # Ok(())
/// # }
/// ```
///
/// A BEAM node with `Tiebeam.Pool` of the same name takes part as a Rust node does. A worker that ends is started again.
///
/// # What is promised
///
/// With [`ClusterPool::replicas`], at most that number of workers run at a time, if the clocks of the nodes run at the same
/// rate, and at most one on each node. Each worker has a claim, as an active [`Singleton`](crate::Singleton) has, and needs
/// [`ClusterConfig::voters`](crate::ClusterConfig::voters). Without `replicas` the cluster agrees on nothing, and each side
/// of a split goes on with its own workers.
#[derive(Clone)]
pub struct ClusterPool {
    task: Task,
}

/// The choice of the worker that gets a request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// A random worker.
    Any,
    /// A worker of this node if there is one, otherwise any.
    LocalFirst,
    /// The worker of the node that leads the cluster.
    Leader,
    /// The same worker for each request with this key, from all nodes, for as long as its node has one.
    Key(Name),
}

impl Route {
    /// Makes a [`Route::Key`], which sends all requests with one key to the same worker.
    pub fn key(key: impl Into<Name>) -> Self {
        Self::Key(key.into())
    }
}

impl ClusterHandle {
    /// Returns the pool with this name, whose workers run on the nodes of the cluster.
    pub fn pool(&self, name: impl Into<Name>) -> ClusterPool {
        ClusterPool {
            task: Task {
                sharing: Sharing::Local,
                ..Task::new(self, "pool", name.into())
            },
        }
    }
}

impl ClusterPool {
    /// Sets on how many of the nodes that start the pool a worker runs: 1 to 4,096, and the same number on all nodes.
    /// Default: on each of them.
    #[must_use]
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.task.slots = clamp_count("a pool", replicas);
        self.task.sharing = Sharing::Spread;
        self
    }

    /// Keeps workers away from nodes that have a worker of another pool, with [`ClusterPool::replicas`]. The setting must be
    /// the same on all nodes.
    #[must_use]
    pub fn away_from(mut self, pool: impl Into<Name>) -> Self {
        self.task.away_from = Some(pool.into());
        self
    }

    task_settings!();

    /// Sets how long a worker that must end may take to handle its remaining messages; then it is killed. Default five
    /// seconds.
    #[must_use]
    pub fn handover(mut self, handover: Duration) -> Self {
        self.task.handover = handover;
        self
    }

    /// Starts this node's part in the pool, until [`ClusterPoolMember::drain`] or until the node leaves the cluster. `worker` makes a
    /// worker whenever this node needs one. With [`ClusterPool::replicas`] it gets the token of the worker's claim.
    ///
    /// # Errors
    /// [`LeadershipError::Name`], [`LeadershipError::AlreadyStarted`], [`LeadershipError::Left`] if the node leaves or has left the
    /// cluster, [`LeadershipError::Ended`] if the node has stopped; with [`ClusterPool::replicas`] also [`LeadershipError::NoGroup`].
    pub fn start<S, F>(&self, worker: F) -> Result<ClusterPoolMember, LeadershipError>
    where
        S: GenServer,
        F: Fn(Option<Token>) -> S + Send + Sync + 'static,
    {
        let work = Workers {
            task: self.task.clone(),
            worker,
            running: Mutex::default(),
        };
        self.task.clone().start(work)
    }

    /// Returns the workers on all nodes, as far as this node knows. Reads a local table and never waits.
    pub fn workers(&self) -> Vec<Pid> {
        let members = self
            .task
            .cluster
            .groups()
            .members(Task::workers(&self.task.name));
        members.into_iter().map(|member| member.pid).collect()
    }

    /// Returns the nodes that may have a worker, in order, whether they have one or not. These nodes take part, do not
    /// drain, and match [`ClusterPool::placement`]. Reads a local table and never waits.
    pub fn members(&self) -> Vec<NodeName> {
        self.task.eligible()
    }

    /// Returns the workers of connected nodes, or all workers if no such node is connected. A connection may end long before
    /// it is known whether its node did, and a call to an unconnected node waits for a dial.
    fn reachable(&self) -> Vec<Pid> {
        let mut workers = self.workers();
        let node = self.task.node();
        let connected = |worker: &Pid| {
            worker.node == *node.name() || node.router().connection(&worker.node).is_some()
        };
        if workers.iter().any(connected) {
            workers.retain(connected);
        }
        workers
    }

    /// Chooses a worker for a route, as far as this node knows.
    fn choose(&self, route: &Route) -> Option<Pid> {
        let mut workers = self.reachable();
        let random = |workers: &[Pid]| {
            let at = rand::random_range(..workers.len().max(1));
            workers.get(at).cloned()
        };
        let of_node = |workers: &[Pid], node: &str| -> Vec<Pid> {
            let of_node = workers.iter().filter(|worker| worker.node.as_str() == node);
            of_node.cloned().collect()
        };
        match route {
            Route::Any => random(&workers),
            Route::LocalFirst => {
                let here = of_node(&workers, self.task.node().name().as_str());
                random(&here).or_else(|| random(&workers))
            }
            Route::Leader => {
                let (leader, _) = self.task.cluster.leader().current()?;
                random(&of_node(&workers, leader.as_str()))
            }
            Route::Key(key) => {
                let nodes = workers
                    .iter()
                    .filter_map(|worker| NodeName::parse(worker.node.as_str()).ok());
                let mut nodes: Vec<NodeName> = nodes.collect();
                nodes.sort();
                nodes.dedup();
                let first = placement::rank(key.bytes(), nodes).into_iter().next()?;
                workers.retain(|worker| worker.node.as_str() == first.as_str());
                workers
                    .into_iter()
                    .min_by_key(|worker| (worker.serial, worker.id))
            }
        }
    }

    /// Calls a worker, as `GenServer.call` does, and returns its reply. While there is no worker, the call waits for one,
    /// for at most `timeout`. A call that a worker had not begun to handle when it stopped or
    /// crashed is sent to another worker. No call is handled twice.
    ///
    /// # Errors
    /// [`RouteError::NoWorker`]: no worker got the request. [`RouteError::Call`]: the worker may have handled the request.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the reply; the request may still be handled.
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
        let (node, deadline) = (self.task.node(), deadline_in(timeout));
        let reply = gate::send(node, (Kind::Call, request), deadline, find).await?;
        Ok(Node::read_reply(reply.ok_or(RouteError::NoWorker)?)?)
    }

    fn target(&self, route: &Route) -> Option<Target> {
        let (worker, groups) = (self.choose(route)?, self.task.cluster.groups());
        let mut members = groups.members(Task::workers(&self.task.name)).into_iter();
        members
            .find(|member| member.pid == worker)
            .map(Target::from)
    }

    /// Calls all workers at the same time, and returns the reply or the error of each. Returns an empty list at once if
    /// there are no workers.
    ///
    /// # Errors
    /// The request cannot be encoded as a term. No worker got it.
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
        for worker in self.workers() {
            let (node, request) = (self.task.node().clone(), request.clone());
            calls.spawn(async move {
                let reply = node.call_term(&worker, request, timeout).await;
                (worker, reply.and_then(Node::read_reply))
            });
        }
        Ok(calls.join_all().await)
    }

    /// Sends a request without a reply to a worker. Returns whether there is a worker, as far as this node knows. Never
    /// waits.
    pub fn cast<R: Serialize + ?Sized>(
        &self,
        route: Route,
        request: &R,
    ) -> Result<bool, SendError> {
        match self.choose(&route) {
            Some(worker) => self.task.node().cast(&worker, request).map(|()| true),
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

/// A handle to this node's part in a pool.
pub type ClusterPoolMember = TaskMember;

/// The error of a call to a pool.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// There was no worker for the route in time, or none that could be reached. No worker got the request.
    #[error(
        "there was no worker in time: no node has started the pool, or none that can be reached"
    )]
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

/// The work of a pool: the workers of this node, by slot.
struct Workers<F> {
    task: Task,
    worker: F,
    running: Mutex<HashMap<u32, Worker>>,
}

/// A worker's process, which is killed when this is dropped.
struct Worker {
    node: Node,
    pid: Pid,
    gate: Arc<Gate>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.node.send_exit(&self.pid, Term::atom("kill"));
    }
}

impl<F> Workers<F> {
    fn running(&self) -> MutexGuard<'_, HashMap<u32, Worker>> {
        self.running.lock()
    }
}

impl<S, F> Work for Workers<F>
where
    S: GenServer,
    F: Fn(Option<Token>) -> S + Send + Sync + 'static,
{
    async fn own(&self, slot: u32, token: Token) -> Result<(), Term> {
        let (node, local) = (self.task.node(), self.task.sharing == Sharing::Local);
        let mut meta = Map::new();
        if !local {
            meta.insert(Term::atom("slot"), Term::from(slot));
            meta.insert(Term::atom("token"), Term::from(token.0));
        }
        let why = |error: &dyn fmt::Display| Term::from(error.to_string());
        // The process comes first: a server that finds none would be dropped here, where it must not block.
        let process = node.spawn_anonymous().map_err(|error| why(&error))?;
        let gate = Arc::default();
        let server = Gated {
            server: (self.worker)((!local).then_some(token)),
            gate: Arc::clone(&gate),
        };
        let (startup, started) = Startup::new(None, None);
        let pid = node.run(process, |process| run_lifecycle(server, process, startup));
        // From here on the worker is killed if this future is dropped.
        let worker = Worker {
            node: node.clone(),
            pid,
            gate,
        };
        started.wait().await.map_err(|error| why(&error))?;
        let (groups, group) = (self.task.cluster.groups(), Task::workers(&self.task.name));
        let joined = groups
            .join_term(group, &worker.pid, &gate::publish(meta, &worker.pid))
            .await;
        joined.map_err(|error| why(&error))?;
        self.running().insert(slot, worker);
        Ok(())
    }

    async fn hold(&self, slot: u32) -> Term {
        let pid = self.running().get(&slot).map(|worker| worker.pid.clone());
        if let Some(pid) = pid {
            return self.task.node().wait_for_end(&pid).await;
        }
        Term::atom("noproc")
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
            let groups = self.task.cluster.groups();
            // If this fails, the worker still leaves the group by its end.
            let _ = groups
                .leave(Task::workers(&self.task.name), &worker.pid)
                .await;
            let plan = ReleasePlan::new(core_duration(self.task.handover));
            let drained = worker.gate.drain(&worker.node, &worker.pid);
            let _ = timeout(std_duration(plan.replies), drained).await;
            // This is the message of `sys:terminate/2`, which comes after all earlier messages. It must name a process for
            // the reply.
            let from = Term::tuple([
                Term::from(&worker.pid),
                Term::from(worker.node.make_reference()),
            ]);
            let end = Term::tuple([Term::atom("terminate"), Term::atom("shutdown")]);
            let request = Term::tuple([Term::atom("system"), from, end]);
            if worker.node.send(&worker.pid, request).is_ok() {
                worker.node.wait_for_end(&worker.pid).await;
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
