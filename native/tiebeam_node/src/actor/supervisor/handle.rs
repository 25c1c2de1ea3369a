//! The application's handle to a running supervisor.

use std::fmt;

use dashmap::DashMap;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::{mpsc, oneshot};

use super::spec::{ChildId, ChildKind, ChildSpec};
use crate::node::gen_server::already_started;
use crate::node::{Node, WeakNode};

/// Capacity of a supervisor's command channel. Senders wait when it is full.
pub(super) const MAX_COMMANDS: usize = 64;

/// Result of a request, with the child's pid if it has one.
pub(super) type Outcome = Result<Option<Pid>, ChildError>;

pub(super) enum Command {
    Start(Box<ChildSpec>, oneshot::Sender<Outcome>),
    Terminate(Term, oneshot::Sender<Outcome>),
    Restart(Term, oneshot::Sender<Outcome>),
    Delete(Term, oneshot::Sender<Outcome>),
    WhichChildren(oneshot::Sender<Vec<ChildInfo>>),
    Count(oneshot::Sender<ChildCounts>),
    Stop(Term),
}

/// Command channels of the node's supervisors, by pid. Commands are not terms, so they cannot go
/// through the mailbox.
#[derive(Default)]
pub(super) struct Directory(DashMap<Pid, mpsc::Sender<Command>>);

impl Directory {
    /// Registers a supervisor until the returned guard is dropped.
    pub(super) fn insert(node: &Node, pid: &Pid, commands: mpsc::Sender<Command>) -> Listed {
        node.extension::<Directory>()
            .0
            .insert(pid.clone(), commands);
        Listed {
            node: node.downgrade(),
            pid: pid.clone(),
        }
    }

    fn get(&self, pid: &Pid) -> Option<mpsc::Sender<Command>> {
        self.0.get(pid).map(|commands| commands.clone())
    }

    fn has_child(&self, pid: &Pid) -> bool {
        self.0.contains_key(pid)
    }
}

/// Removes a supervisor from the directory on drop.
pub(super) struct Listed {
    node: WeakNode,
    pid: Pid,
}

impl Drop for Listed {
    fn drop(&mut self) {
        if let Some(node) = self.node.upgrade() {
            node.extension::<Directory>().0.remove(&self.pid);
        }
    }
}

impl Node {
    /// Looks up a supervisor by local name. Returns `None` if the name is unregistered or its
    /// process is not a supervisor.
    pub fn supervisor(&self, name: &str) -> Option<SupervisorRef> {
        let pid = self.whereis(name)?;
        self.extension::<Directory>()
            .has_child(&pid)
            .then(|| SupervisorRef::new(self.clone(), pid, Atom::new(name).ok()))
    }
}

/// A cloneable handle to a local supervisor. If the supervisor is named, the handle stays valid
/// across restarts.
#[derive(Clone)]
pub struct SupervisorRef {
    node: Node,
    pid: Pid,
    name: Option<Atom>,
}

impl SupervisorRef {
    pub(super) fn new(node: Node, pid: Pid, name: Option<Atom>) -> Self {
        Self { node, pid, name }
    }

    /// Returns the supervisor's current pid, or the pid that this handle was created with if it is
    /// not running.
    pub fn pid(&self) -> Pid {
        let named = self.name.as_ref();
        let now = named.and_then(|name| self.node.whereis(name.as_str()));
        now.unwrap_or_else(|| self.pid.clone())
    }

    /// Appends a child, starts it and returns its pid. As in OTP, dynamically added children are
    /// lost when the supervisor exits.
    ///
    /// If an earlier child with this id has lost its [cluster-wide name](ChildSpec::registered),
    /// this registers it again if it is running, and replaces it if the conflict has ended it.
    ///
    /// # Errors
    /// A child with this id exists, or the child exited during startup and was not added.
    ///
    /// # Cancel safety
    /// Once the request is enqueued, the child is started even if the future is dropped. The first
    /// poll enqueues it unless the command channel is full.
    pub async fn start_child(&self, spec: ChildSpec) -> Result<Pid, ChildError> {
        let mut spec = Box::new(spec);
        spec.on_demand = true;
        self.started(|reply_tx| Command::Start(spec, reply_tx))
            .await
    }

    /// Terminates a child according to its [`Shutdown`](crate::Shutdown). Its specification is kept
    /// unless it is [temporary](crate::Restart::Temporary).
    ///
    /// # Errors
    /// There is no child with this id.
    ///
    /// # Cancel safety
    /// As for [`SupervisorRef::start_child`].
    pub async fn terminate_child(&self, id: impl Into<ChildId>) -> Result<(), ChildError> {
        let id = id.into().0;
        let outcome = self
            .call(|reply_tx| Command::Terminate(id, reply_tx))
            .await?;
        outcome.map(drop)
    }

    /// Restarts a stopped child and returns its pid.
    ///
    /// # Errors
    /// The child does not exist, is running or restarting, or exited during startup.
    ///
    /// # Cancel safety
    /// As for [`SupervisorRef::start_child`].
    pub async fn restart_child(&self, id: impl Into<ChildId>) -> Result<Pid, ChildError> {
        let id = id.into().0;
        self.started(|reply_tx| Command::Restart(id, reply_tx))
            .await
    }

    /// Deletes the specification of a stopped child.
    ///
    /// # Errors
    /// The child does not exist, or is running or restarting.
    ///
    /// # Cancel safety
    /// As for [`SupervisorRef::start_child`].
    pub async fn delete_child(&self, id: impl Into<ChildId>) -> Result<(), ChildError> {
        let id = id.into().0;
        let outcome = self.call(|reply_tx| Command::Delete(id, reply_tx)).await?;
        outcome.map(drop)
    }

    /// Lists the children in start order. Does not wait for restarts.
    ///
    /// # Errors
    /// The supervisor has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn which_children(&self) -> Result<Vec<ChildInfo>, ChildError> {
        self.call(Command::WhichChildren).await
    }

    /// Counts the children. Does not wait for restarts.
    ///
    /// # Errors
    /// The supervisor has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn count_children(&self) -> Result<ChildCounts, ChildError> {
        self.call(Command::Count).await
    }

    /// Returns the pid of a running child.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn child(&self, id: impl Into<ChildId>) -> Option<Pid> {
        let id = id.into().0;
        let children = self.which_children().await.ok()?;
        let child = children.into_iter().find(|child| child.id == id)?;
        match child.status {
            ChildStatus::Running(pid) => Some(pid),
            ChildStatus::Restarting | ChildStatus::Down => None,
        }
    }

    /// Stops the supervisor with reason `shutdown`, children first, and waits for it to exit. For a
    /// nested supervisor, call [`SupervisorRef::terminate_child`] on its parent instead.
    ///
    /// # Cancel safety
    /// Once the request is enqueued, the supervisor stops even if the future is dropped. The first
    /// poll enqueues it unless the command channel is full.
    pub async fn stop(&self) {
        let pid = self.pid();
        let Some(commands) = self.node.extension::<Directory>().get(&pid) else {
            return;
        };
        // A send error means that the supervisor is already exiting.
        let _ = commands.send(Command::Stop(Term::atom("shutdown"))).await;
        self.node.wait_for_exit(&pid).await;
    }

    async fn started(
        &self,
        command: impl FnOnce(oneshot::Sender<Outcome>) -> Command,
    ) -> Result<Pid, ChildError> {
        // A started child always has a pid.
        self.call(command).await??.ok_or(ChildError::Ended)
    }

    async fn call<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, ChildError> {
        // The task of a killed supervisor can outlive its process by a moment, and must not reply.
        let pid = Some(self.pid()).filter(|pid| self.node.router().is_alive(pid));
        let commands = pid.and_then(|pid| self.node.extension::<Directory>().get(&pid));
        let (reply_tx, reply_rx) = oneshot::channel();
        commands
            .ok_or(ChildError::Ended)?
            .send(command(reply_tx))
            .await
            .map_err(|_| ChildError::Ended)?;
        reply_rx.await.map_err(|_| ChildError::Ended)
    }
}

impl fmt::Debug for SupervisorRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SupervisorRef")
            .field("pid", &self.pid())
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Information about a supervisor's child.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildInfo {
    /// The child id, unique within its supervisor.
    pub id: Term,
    /// The child's current status.
    pub status: ChildStatus,
    /// Whether the child is a supervisor.
    pub kind: ChildKind,
}

/// Status of a supervisor's child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChildStatus {
    /// The child is running or starting, with this pid.
    Running(Pid),
    /// The child is waiting to be restarted.
    Restarting,
    /// The child was terminated, or has completed.
    Down,
}

/// A supervisor's child counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChildCounts {
    /// All children, running or not.
    pub specs: usize,
    /// Running children.
    pub active: usize,
    /// Child supervisors, running or not.
    pub supervisors: usize,
    /// Workers, running or not.
    pub workers: usize,
}

/// Error returned by a supervisor request.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ChildError {
    /// A child with this id is already running, with this pid.
    #[error("child is already started as {0:?}")]
    AlreadyStarted(Pid),
    /// A child with this id exists but is not running. Restart or delete it, unless a restart is
    /// already pending.
    #[error(
        "child is already present but not running; restart or delete it, unless a restart is \
         pending"
    )]
    AlreadyPresent,
    /// The child is running. Terminate it first.
    #[error("child is running; terminate it first")]
    Running,
    /// The child is about to be restarted.
    #[error("child is restarting")]
    Restarting,
    /// There is no child with this id.
    #[error("no child with this id")]
    NotFound,
    /// The child exited during startup, with this reason.
    #[error("child failed to start: {0}")]
    Start(Term),
    /// The supervisor has exited or is exiting.
    #[error("the supervisor has exited")]
    Ended,
}

impl ChildError {
    /// Returns the equivalent OTP error reason.
    pub(crate) fn reason(&self) -> Term {
        match self {
            Self::AlreadyStarted(pid) => already_started(pid),
            Self::AlreadyPresent => Term::atom("already_present"),
            Self::Running => Term::atom("running"),
            Self::Restarting => Term::atom("restarting"),
            Self::NotFound => Term::atom("not_found"),
            Self::Start(reason) => reason.clone(),
            Self::Ended => Term::atom("noproc"),
        }
    }
}
