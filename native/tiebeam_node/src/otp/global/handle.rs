//! The public API for global names and locks.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dashmap::DashMap;
use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::sync::{mpsc, oneshot};

use super::driver::NAME;
use super::messages::{LockId, NameEntry, NameServerRequest};
use super::registrar::{Change, Outcome};
use super::resolver::Resolver;
use crate::node::Node;
use crate::node::error::{SendError, SpawnError};
use crate::node::process::{Process, Signal};
use crate::otp::name_hint::warn_if_confused;
use crate::resilience::Failure;
use crate::util::paused_clock::pace;

/// Capacity of the request channel to the driver. Beyond it, callers wait.
const REQUESTS_MAX: usize = 64;

/// Retry delay when a name still belongs to an exited local process, whose `DOWN` the service is
/// about to receive.
const DOWN_RETRY_DELAY: Duration = Duration::from_millis(1);

/// A request from a handle to the driver.
#[derive(Debug)]
pub(super) enum HandleRequest {
    Change(Change, oneshot::Sender<Outcome>),
    Sync(oneshot::Sender<()>),
}

/// The requester of a locked resource, and the processes that hold the lock, with their monitors.
type Held = (Term, Vec<(Pid, Option<Reference>)>);

/// State shared between the driver and all handles. The tables mirror the state machine as of its
/// last step.
#[derive(Debug)]
pub(crate) struct Shared {
    names: DashMap<Term, Pid>,
    locks: DashMap<Term, Held>,
    requests: mpsc::Sender<HandleRequest>,
    /// The number of steps that the driver has taken.
    pub(super) steps: AtomicU64,
}

impl Shared {
    pub(super) fn new() -> (Self, mpsc::Receiver<HandleRequest>) {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let shared = Self {
            names: DashMap::new(),
            locks: DashMap::new(),
            requests,
            steps: AtomicU64::new(0),
        };
        (shared, receiver)
    }

    pub(super) fn set_name(&self, name: Term, pid: Option<Pid>) {
        match pid {
            Some(pid) => drop(self.names.insert(name, pid)),
            None => drop(self.names.remove(&name)),
        }
    }

    pub(super) fn set_lock(&self, resource: Term, held: Option<Held>) {
        match held {
            Some(held) => drop(self.locks.insert(resource, held)),
            None => drop(self.locks.remove(&resource)),
        }
    }

    /// Removes all names and locks.
    pub(super) fn clear(&self) {
        self.names.clear();
        self.locks.clear();
    }

    /// Returns the locks as `[{Resource, Requester, [{Pid, Ref}]}]`, like the BEAM's `global_locks`
    /// table.
    pub(super) fn locks_term(&self) -> Term {
        let lock = |resource: &Term, (requester, holders): &Held| {
            let holder = |(pid, monitor): &(Pid, Option<Reference>)| {
                let monitor = monitor.as_ref().map_or(Term::atom("undefined"), Term::from);
                Term::tuple([Term::from(pid), monitor])
            };
            let holders = Term::List(holders.iter().map(holder).collect());
            Term::tuple([resource.clone(), requester.clone(), holders])
        };
        let locks = self.locks.iter();
        Term::List(locks.map(|held| lock(held.key(), held.value())).collect())
    }
}

/// A global process name, which can be any term.
///
/// A `&str` becomes an atom, as in `:global.whereis_name(:counter)`. For an Elixir string, use
/// `Term::from("counter")`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GlobalName(pub Term);

/// A name longer than 255 characters cannot be an atom, and becomes a string.
impl From<&str> for GlobalName {
    fn from(name: &str) -> Self {
        Self(Atom::new(name).map_or_else(|_| Term::from(name), Term::from))
    }
}
impl From<Atom> for GlobalName {
    fn from(name: Atom) -> Self {
        Self(Term::from(name))
    }
}
impl From<Term> for GlobalName {
    fn from(name: Term) -> Self {
        Self(name)
    }
}
impl From<&Term> for GlobalName {
    fn from(name: &Term) -> Self {
        Self(name.clone())
    }
}

/// An error from a `global` operation.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GlobalError {
    /// The name is already registered.
    #[error("the global name {name} is already registered to {pid:?}")]
    NameTaken {
        /// The name.
        name: Term,
        /// The registered process.
        pid: Pid,
    },
    /// The process is already registered under this name. A process can have only one global name.
    #[error("the process is already registered as {0}; unregister that name first")]
    ProcessNamed(Term),
    /// The name is not registered.
    #[error("no process is globally registered as {0}")]
    NotRegistered(Term),
    /// The message was not sent.
    #[error("{0}")]
    Send(SendError),
    /// The process that holds the lock could not be spawned.
    #[error("{0}")]
    Spawn(SpawnError),
    /// The service exited while the request was pending, because the node is stopping or the
    /// service is restarting. The request may or may not have been applied.
    #[error(
        "the global name server exited; unless the node is stopping, check the result and retry"
    )]
    Ended,
}

impl Failure for GlobalError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::NotRegistered(_) => true,
            Self::Send(error) => error.is_retryable(),
            Self::Spawn(error) => error.is_retryable(),
            Self::Ended => false,
            Self::NameTaken { .. } | Self::ProcessNamed(_) => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::NotRegistered(_) => true,
            Self::Send(error) => error.is_outage(),
            Self::Spawn(error) => error.is_outage(),
            Self::Ended => true,
            Self::NameTaken { .. } | Self::ProcessNamed(_) => false,
        }
    }
}

impl From<SendError> for GlobalError {
    fn from(error: SendError) -> Self {
        Self::Send(error)
    }
}

impl From<SpawnError> for GlobalError {
    fn from(error: SpawnError) -> Self {
        Self::Spawn(error)
    }
}

/// Cluster-wide names and locks, shared with `:global` on BEAM nodes. Returned by [`Node::global`].
///
/// ```no_run
/// # async fn names(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
/// let counter = node.spawn_anonymous()?;
/// node.global().register("counter", counter.pid()).await?;
/// // Now :global.whereis_name(:counter) finds it on every node.
/// assert_eq!(node.global().whereis("counter").as_ref(), Some(counter.pid()));
/// # Ok(())
/// # }
/// ```
///
/// Registration takes a lock on all nodes, so it is slow, and waits while partitions are merging.
/// Lookups read a local table. A name is removed when its process exits or its node goes down.
#[derive(Clone)]
pub struct Global {
    node: Node,
}

impl Global {
    pub(crate) fn new(node: Node) -> Self {
        Self { node }
    }

    fn shared(&self) -> &Shared {
        self.node.global_shared()
    }

    /// Registers a process under an unused name on all nodes. If another partition registers the
    /// same name, one of the two processes is killed when the partitions merge
    /// ([`Resolver::RandomExit`]).
    ///
    /// # Cancel safety
    /// Once submitted, the request is applied even if the future is dropped.
    pub async fn register(
        &self,
        name: impl Into<GlobalName>,
        pid: &Pid,
    ) -> Result<(), GlobalError> {
        self.register_with(name, pid, Resolver::default()).await
    }

    /// Like [`Global::register`], with a custom resolver for name conflicts.
    pub async fn register_with(
        &self,
        name: impl Into<GlobalName>,
        pid: &Pid,
        resolver: Resolver,
    ) -> Result<(), GlobalError> {
        self.register_term(name.into(), pid, resolver.to_term())
            .await
    }

    /// Registers a process under a name, replacing any current holder, like
    /// `global:re_register_name/2`.
    ///
    /// # Cancel safety
    /// Same as [`Global::register`].
    pub async fn re_register(
        &self,
        name: impl Into<GlobalName>,
        pid: &Pid,
    ) -> Result<(), GlobalError> {
        self.re_register_with(name, pid, Resolver::default()).await
    }

    /// Like [`Global::re_register`], with a custom resolver for name conflicts.
    pub async fn re_register_with(
        &self,
        name: impl Into<GlobalName>,
        pid: &Pid,
        resolver: Resolver,
    ) -> Result<(), GlobalError> {
        self.re_register_term(name.into(), pid, resolver.to_term())
            .await
    }

    pub(super) async fn register_term(
        &self,
        GlobalName(name): GlobalName,
        pid: &Pid,
        method: Term,
    ) -> Result<(), GlobalError> {
        let entry = NameEntry {
            name: name.clone(),
            pid: pid.clone(),
            method,
        };
        loop {
            match self.change(Change::Register(entry.clone())).await? {
                Outcome::Done => return Ok(()),
                Outcome::NameTaken(pid) if self.has_exited(&pid) => {
                    tokio::time::sleep(DOWN_RETRY_DELAY).await
                }
                Outcome::NameTaken(pid) => return Err(GlobalError::NameTaken { name, pid }),
                Outcome::ProcessNamed(name) => return Err(GlobalError::ProcessNamed(name)),
            }
        }
    }

    pub(super) async fn re_register_term(
        &self,
        GlobalName(name): GlobalName,
        pid: &Pid,
        method: Term,
    ) -> Result<(), GlobalError> {
        let pid = pid.clone();
        let entry = NameEntry { name, pid, method };
        self.change(Change::ReRegister(entry)).await.map(drop)
    }

    /// Unregisters a name on all nodes. Does nothing if it is not registered.
    ///
    /// # Cancel safety
    /// Same as [`Global::register`].
    pub async fn unregister(&self, name: impl Into<GlobalName>) -> Result<(), GlobalError> {
        let GlobalName(name) = name.into();
        if !self.shared().names.contains_key(&name) {
            return Ok(());
        }
        self.change(Change::Unregister(name)).await.map(drop)
    }

    /// Looks up a name in the local table, without waiting.
    pub fn whereis(&self, name: impl Into<GlobalName>) -> Option<Pid> {
        let GlobalName(name) = name.into();
        let names = &self.shared().names;
        let Some(pid) = names.get(&name).map(|pid| pid.clone()) else {
            warn_if_confused("global name", &name, |name| names.contains_key(name));
            return None;
        };
        (!self.has_exited(&pid)).then_some(pid)
    }

    /// Whether `pid` is a local process that has exited. The table is updated shortly after the
    /// exit.
    fn has_exited(&self, pid: &Pid) -> bool {
        pid.node == *self.node.name() && !self.node.is_process_alive(pid)
    }

    /// Sends a message to the process with this name, and returns its pid. Never blocks.
    pub fn send(
        &self,
        name: impl Into<GlobalName>,
        message: impl Into<Term>,
    ) -> Result<Pid, GlobalError> {
        let name = name.into();
        let Some(pid) = self.whereis(name.clone()) else {
            return Err(GlobalError::NotRegistered(name.0));
        };
        self.node.send(&pid, message)?;
        Ok(pid)
    }

    /// Returns all names in the local table, in no particular order, without waiting.
    pub fn registered_names(&self) -> Vec<Term> {
        let names = self.shared().names.iter();
        names.map(|entry| entry.key().clone()).collect()
    }

    /// Waits until the name table is synchronized with all connected visible nodes. Waits forever
    /// if one of them does not participate, for example because `connect_all` is off.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn sync(&self) -> Result<(), GlobalError> {
        let _pace = pace();
        let (done, synced) = oneshot::channel();
        self.request(HandleRequest::Sync(done)).await?;
        synced.await.map_err(|_| GlobalError::Ended)
    }

    /// Locks a resource on all visible nodes. Returns `None` if another requester holds it on every
    /// attempt. If `retries` is `None`, retries forever. The backoff is random, with an upper bound
    /// that grows from 250 ms to 8 s.
    ///
    /// # Cancel safety
    /// Dropping the future releases any locks acquired so far.
    pub async fn set_lock(
        &self,
        resource: impl Into<GlobalName>,
        retries: Option<u32>,
    ) -> Result<Option<GlobalLock>, GlobalError> {
        let GlobalName(resource) = resource.into();
        let process = self.node.spawn_anonymous()?;
        let id = LockId::new(resource, process.pid());
        let mut nodes = self.node.nodes();
        nodes.push(self.node.name().clone());
        let mut lock = GlobalLock { process, id, nodes };
        let mut attempts = 0;
        loop {
            if lock.try_set(self.shared()).await? {
                return Ok(Some(lock));
            }
            if retries.is_some_and(|retries| attempts >= retries) {
                return Ok(None);
            }
            // The backoff of `global:random_sleep/1`: the upper bound doubles from 250 ms to 8 s.
            attempts = attempts.saturating_add(1);
            let max_delay = 125 << attempts.min(6);
            let delay = rand::random_range(1..=max_delay.min(8000));
            tokio::time::sleep(Duration::from_millis(delay)).await;
        }
    }

    /// Runs `body` while holding a lock on all visible nodes. Returns `None` if the lock could not
    /// be acquired.
    ///
    /// # Cancel safety
    /// Dropping the future drops the body and releases the lock.
    pub async fn trans<F: Future>(
        &self,
        resource: impl Into<GlobalName>,
        retries: Option<u32>,
        body: impl FnOnce() -> F,
    ) -> Result<Option<F::Output>, GlobalError> {
        let Some(lock) = self.set_lock(resource, retries).await? else {
            return Ok(None);
        };
        let result = body().await;
        lock.del_lock().await?;
        Ok(Some(result))
    }

    /// Returns the locks on this node as `[{Resource, Requester, [{Pid, Ref}]}]`.
    pub(super) fn locks_term(&self) -> Term {
        self.shared().locks_term()
    }

    async fn change(&self, change: Change) -> Result<Outcome, GlobalError> {
        let _pace = pace();
        let (done, changed) = oneshot::channel();
        self.request(HandleRequest::Change(change, done)).await?;
        changed.await.map_err(|_| GlobalError::Ended)
    }

    async fn request(&self, request: HandleRequest) -> Result<(), GlobalError> {
        if self.node.router().is_stopping() {
            return Err(GlobalError::Ended);
        }
        let sent = self.shared().requests.send(request).await;
        sent.map_err(|_| GlobalError::Ended)
    }
}

impl fmt::Debug for Global {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Global")
            .field("node", self.node.name())
            .finish_non_exhaustive()
    }
}

/// A lock on a resource, held on all nodes that were visible when it was acquired. Returned by
/// [`Global::set_lock`].
///
/// A dedicated process holds the lock, so it is released if this node goes down. Dropping the guard
/// releases it asynchronously; [`GlobalLock::del_lock`] waits until all nodes have released it.
#[must_use = "the lock is released when this is dropped"]
pub struct GlobalLock {
    process: Process,
    id: LockId,
    nodes: Vec<Atom>,
}

impl GlobalLock {
    /// The process that holds the lock.
    pub fn pid(&self) -> &Pid {
        self.process.pid()
    }

    /// The locked resource.
    pub fn resource(&self) -> &Term {
        &self.id.resource
    }

    /// Releases the lock, and waits until all nodes have released it.
    ///
    /// # Cancel safety
    /// The lock is released even if the future is dropped.
    pub async fn del_lock(mut self) -> Result<(), GlobalError> {
        let nodes = std::mem::take(&mut self.nodes);
        let request = NameServerRequest::DelLock(self.id.clone());
        self.multi_call(nodes, &request).await.map(drop)
    }

    async fn try_set(&mut self, shared: &Shared) -> Result<bool, GlobalError> {
        let held = shared.locks.get(&self.id.resource);
        if held.is_some_and(|held| held.0 != self.id.requester) {
            // The other nodes would refuse the lock too, so skip the calls.
            return Ok(false);
        }
        let request = NameServerRequest::SetLock(self.id.clone());
        let replies = self.multi_call(self.nodes.clone(), &request).await?;
        if replies.iter().all(|(_, granted)| *granted) {
            return Ok(true);
        }
        let granted = replies.into_iter().filter(|(_, granted)| *granted);
        let granted = granted.map(|(node, _)| node).collect();
        let request = NameServerRequest::DelLock(self.id.clone());
        self.multi_call(granted, &request).await?;
        Ok(false)
    }

    /// Calls the name servers of `nodes`, and returns their replies. Nodes that are down cannot
    /// veto, and are omitted.
    async fn multi_call(
        &mut self,
        nodes: Vec<Atom>,
        request: &NameServerRequest,
    ) -> Result<Vec<(Atom, bool)>, GlobalError> {
        let mut pending: Vec<(Reference, Atom)> = Vec::with_capacity(nodes.len());
        for node in nodes {
            let to = (Atom::of(NAME), node.clone());
            let reference = self.process.monitor(to.clone());
            let from = [Term::from(self.process.pid()), Term::from(&reference)];
            let call = [
                Term::atom("$gen_call"),
                Term::tuple(from),
                request.to_term(),
            ];
            match self.process.send(to, Term::tuple(call)) {
                Ok(()) => pending.push((reference, node)),
                Err(error) => {
                    self.process.demonitor(&reference);
                    return Err(error.into());
                }
            }
        }
        let mut replies = Vec::with_capacity(pending.len());
        while !pending.is_empty() {
            let Some(signal) = self.process.recv().await else {
                return Err(GlobalError::Ended);
            };
            let (reference, reply) = match signal {
                Signal::Message(Term::Tuple(reply)) => match <[Term; 2]>::try_from(reply) {
                    Ok([Term::Reference(tag), reply]) => (tag, Some(reply)),
                    _ => continue,
                },
                Signal::Down { reference, .. } => (reference, None),
                _ => continue,
            };
            let Some(at) = pending.iter().position(|(other, _)| *other == reference) else {
                continue;
            };
            let (_, node) = pending.swap_remove(at);
            if let Some(reply) = reply {
                self.process.demonitor(&reference);
                replies.push((node, reply.is_atom("true")));
            }
        }
        Ok(replies)
    }
}

impl fmt::Debug for GlobalLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GlobalLock")
            .field("resource", &self.id.resource)
            .field("pid", self.pid())
            .finish_non_exhaustive()
    }
}
