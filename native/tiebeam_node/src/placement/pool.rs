//! Cluster-wide pools: workers on all or some participating nodes, and request routing to them.

mod workers;

use std::cell::LazyCell;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IndexedRandom;
use serde::Serialize;
use tiebeam_core::NodeName;
use tiebeam_core::placement::reconciler::Sharing;
use tiebeam_core::placement::{self, DEFAULT_WEIGHT, MAX_WEIGHT};
use tiebeam_core::registry::name::NameError;
use tiebeam_wire::{Pid, Term};
use tokio::task::JoinSet;

use super::gate::{self, Kind, Target};
use super::manager::TaskMember;
use super::outgoing::{Hop, Outgoing, Receivers};
use super::settings::{Operator, Placement, Rebalance, clamp_count, spec_setters};
use super::spec::{Spec, SpecKind};
use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::{LeadershipError, Token};
use crate::cluster::registry::Registration;
use crate::node::Node;
use crate::node::error::{CallError, SendError};
use crate::node::gen_server::{GenServer, is_serving};
use crate::node::process::encoded;
use crate::resilience::Failure;
use crate::term::message::FromTerm;
use crate::term::name::Name;
use crate::term::typed;
pub(crate) use workers::{Factory, Workers};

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
    spec: Spec,
    outgoing: Arc<Outgoing<Self>>,
}

/// How a request is routed to a worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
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
        ClusterPool::new(Spec {
            sharing: Sharing::Local,
            ..Spec::new(self, SpecKind::Pool, name.into())
        })
    }
}

impl ClusterPool {
    fn new(spec: Spec) -> Self {
        let outgoing = Outgoing::of(&spec);
        Self { spec, outgoing }
    }

    /// Sets how many participating nodes run a worker, from 1 to 4,096. Must be the same on all
    /// nodes. By default, all of them do.
    #[must_use]
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.spec.slots = clamp_count("a pool", replicas);
        self.spec.sharing = Sharing::Spread;
        self
    }

    /// Sets anti-affinity: with [`ClusterPool::replicas`], avoids nodes that run a worker of the
    /// pool with this name, or on which the [`Singleton`](crate::Singleton) with this name is
    /// active. Must be the same on all nodes.
    #[must_use]
    #[doc(alias = "anti_affinity")]
    pub fn away_from(mut self, name: impl Into<Name>) -> Self {
        self.spec.anti_affinity = Some(name.into());
        self
    }

    spec_setters!();

    /// Sets how long a stop waits for a worker that makes no progress, and how long a worker's
    /// [`terminate`](GenServer::terminate) may run. The defaults are up to 18 and 5 seconds.
    ///
    /// A worker first handles its remaining messages: in a drain without a deadline, and in a stop
    /// within the [grace period](crate::ClusterConfig::shutdown_grace_period). Those that it leaves
    /// are logged and counted.
    #[must_use]
    pub fn release_timeout(mut self, release_timeout: Duration) -> Self {
        self.spec.release_timeout = release_timeout;
        self.spec.limits_shutdown = true;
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
        self.start_workers(Arc::new(worker))
    }

    fn start_workers(&self, worker: Arc<dyn Factory>) -> Result<TaskMember, LeadershipError> {
        let group = Spec::workers(&self.spec.name);
        self.spec
            .start(move |spec| Workers::new(spec, group.clone(), Arc::clone(&worker)))
    }

    /// Returns the known workers on all nodes. Reads a local table without blocking.
    pub fn workers(&self) -> Vec<Pid> {
        let members = self.registrations();
        members.into_iter().map(|member| member.pid).collect()
    }

    /// Returns the nodes eligible to run a worker, sorted by name: participants that are not
    /// draining and match [`ClusterPool::placement`]. Reads a local table without blocking.
    pub fn members(&self) -> Vec<NodeName> {
        self.spec.eligible()
    }

    /// Returns the workers on connected nodes, or all workers if there are none. A connection can
    /// close long before its node is declared down, and a call to a disconnected node waits for a
    /// dial.
    fn reachable(&self) -> Vec<Registration> {
        let mut workers = self.registrations();
        let connected = |worker: &Registration| self.is_reachable(&worker.pid);
        if workers.iter().any(connected) {
            workers.retain(connected);
        }
        workers
    }

    fn is_reachable(&self, pid: &Pid) -> bool {
        let node = self.spec.node();
        match pid.node == *node.name() {
            true => node.is_process_alive(pid),
            false => node.router().connection(&pid.node).is_some(),
        }
    }

    fn registrations(&self) -> Vec<Registration> {
        let group = Spec::workers(&self.spec.name);
        self.spec.cluster.group_members(&group)
    }

    /// Selects a worker for a route, from the local view.
    fn choose(&self, route: &Route) -> Option<Registration> {
        let mut workers = self.reachable();
        let weights = LazyCell::new(|| self.spec.weights());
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
                let local = on_node(&workers, self.spec.node().name().as_str());
                random(&local).or_else(|| random(&workers))
            }
            Route::Leader => {
                let (leader, _) = self.spec.cluster.leader().current()?;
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
        let reply = gate::send(&self.spec, request, timeout, find, has_successor).await?;
        match reply {
            Some(reply) => Ok(Node::read_reply(reply)?),
            None => {
                self.spec.warn_if_unknown();
                Err(RouteError::NoWorker)
            }
        }
    }

    /// Whether another node has taken over a worker's slot. Without replicas, the other workers
    /// take over once it is no longer listed.
    fn has_successor(&self, worker: &Pid) -> bool {
        if !self.spec.needs_claims() {
            let workers = self.workers();
            return !workers.is_empty() && !workers.contains(worker);
        }
        let holders = (0..self.spec.slots).filter_map(|slot| self.spec.holder(slot));
        let nodes: Vec<_> = holders.map(|holder| holder.pid.node).collect();
        !nodes.is_empty() && !nodes.contains(&worker.node)
    }

    fn target(&self, route: &Route) -> Option<Target> {
        // A call must not overtake the casts that wait.
        let worker = self.outgoing.flush(self, route).then(|| self.choose(route));
        // A worker is not listed until it has started.
        let own = || {
            Target::own(&Spec::workers(&self.spec.name), None).filter(|_| *route != Route::Leader)
        };
        worker?.map(Target::from).or_else(own)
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
        let offers = self.spec.cluster.offers();
        for worker in offers.withdrawn(Spec::workers(&self.spec.name)).await {
            if !workers.contains(&worker) {
                workers.push(worker);
            }
        }
        for worker in workers {
            let (node, request) = (self.spec.node().clone(), request.clone());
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

    /// Casts a request to a worker without blocking. While the only worker moves to another node, or
    /// restarts, the cast waits on this node.
    ///
    /// A worker handles its casts before it moves or stops gracefully. If it loses its lease, those
    /// that it has not begun go to the next worker. Casts keep their order only per worker: when a
    /// key moves, its new worker does not wait for the old one. A [`Ring`](crate::Ring) does.
    ///
    /// # Errors
    /// The request was not sent. [`RouteError::NoWorker`] means that no worker is live, and that no
    /// node will start one, or none has for five seconds.
    pub fn cast<R: Serialize + ?Sized>(&self, route: Route, request: &R) -> Result<(), RouteError> {
        if let Route::Key(key) = &route {
            key.check().map_err(RouteError::Name)?;
        }
        self.cast_term(route, encoded(request).map_err(CallError::from)?)
    }

    fn cast_term(&self, route: Route, request: Term) -> Result<(), RouteError> {
        let hop = self.hop(&route);
        let is_sent = self.outgoing.cast(self, route, hop, request);
        (is_sent.map_err(CallError::from)?.then_some(())).ok_or(RouteError::NoWorker)
    }
}

impl Receivers for ClusterPool {
    type Lane = Route;

    fn spec(&self) -> &Spec {
        &self.spec
    }

    fn hop(&self, route: &Route) -> Hop {
        if let Some(worker) = self.choose(route).filter(|it| self.is_reachable(&it.pid)) {
            return Hop::Send(worker.pid);
        }
        let eligible = self.members();
        let is_eligible = |pid: &Pid| eligible.iter().any(|it| it.as_str() == pid.node.as_str());
        let mut participants = self.spec.participant_metadata();
        let has_successor =
            participants.any(|(pid, _)| is_eligible(&pid) && self.is_reachable(&pid));
        // The leader's worker has no successor.
        match has_successor && *route != Route::Leader {
            true => Hop::Wait,
            false => Hop::Refuse,
        }
    }
}

impl fmt::Debug for ClusterPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterPool")
            .field("name", &self.spec.name)
            .finish_non_exhaustive()
    }
}

/// A handle to the local participant in a pool.
pub type ClusterPoolMember = TaskMember;

/// Error returned by a pool call or cast.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// No worker for the route was reachable in time. The request was not delivered.
    #[error("no worker is available; check that a reachable node has started the pool")]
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
