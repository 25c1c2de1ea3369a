//! The handle of a Rust program to a supervisor that runs.

use std::fmt;

use dashmap::DashMap;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::{mpsc, oneshot};

use super::spec::{ChildId, ChildKind, ChildSpec};
use crate::node::gen_server::already_started;
use crate::node::{Node, WeakNode};

/// The commands that may wait for a supervisor. A handle beyond them waits for its turn.
pub(super) const MAX_COMMANDS: usize = 64;

/// The outcome of a request: the process of the child, if it has one.
pub(super) type Outcome = Result<Option<Pid>, ChildError>;

pub(super) enum Command {
    Start(Box<ChildSpec>, oneshot::Sender<Outcome>),
    Terminate(Term, oneshot::Sender<Outcome>),
    Restart(Term, oneshot::Sender<Outcome>),
    Delete(Term, oneshot::Sender<Outcome>),
    Which(oneshot::Sender<Vec<ChildInfo>>),
    Count(oneshot::Sender<ChildCounts>),
    Stop(Term),
}

/// The supervisors of a node, by pid. Handles send their commands through it, because a command is no term.
#[derive(Default)]
pub(super) struct Directory(DashMap<Pid, mpsc::Sender<Command>>);

impl Directory {
    /// Lists a supervisor until the returned value is dropped.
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

    fn has(&self, pid: &Pid) -> bool {
        self.0.contains_key(pid)
    }
}

/// The entry of a supervisor in the directory. Dropping it removes the entry.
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
    /// Finds the supervisor with this name on this node. Returns `None` if no process has the name, or one that is no
    /// supervisor.
    pub fn supervisor(&self, name: &str) -> Option<SupervisorRef> {
        let pid = self.whereis(name)?;
        self.extension::<Directory>()
            .has(&pid)
            .then(|| SupervisorRef::new(self.clone(), pid, Atom::new(name).ok()))
    }
}

/// A handle of a supervisor on this node. Clones lead to the same one. If the supervisor has a name, the handle stays
/// valid when it is restarted.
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

    /// The pid of the supervisor, or the last one that it had.
    pub fn pid(&self) -> Pid {
        let named = self.name.as_ref();
        let now = named.and_then(|name| self.node.whereis(name.as_str()));
        now.unwrap_or_else(|| self.pid.clone())
    }

    /// Adds a child, last in order, starts it, and returns its pid. The child is forgotten when the supervisor ends, as
    /// in OTP.
    ///
    /// # Errors
    /// A child with this id exists, or the child ended before it was ready and was not added.
    ///
    /// # Cancel safety
    /// Once polled, the child is started even if the future is dropped, unless the request still waits for its turn.
    pub async fn start_child(&self, spec: ChildSpec) -> Result<Pid, ChildError> {
        let spec = Box::new(spec);
        self.started(|answer| Command::Start(spec, answer)).await
    }

    /// Ends a child, by the rules of its [`Shutdown`](crate::Shutdown). Its specification stays, unless it is
    /// [temporary](crate::Restart::Temporary).
    ///
    /// # Errors
    /// There is no child with this id.
    ///
    /// # Cancel safety
    /// As for [`SupervisorRef::start_child`].
    pub async fn terminate_child(&self, id: impl Into<ChildId>) -> Result<(), ChildError> {
        let id = id.into().0;
        let outcome = self.ask(|answer| Command::Terminate(id, answer)).await?;
        outcome.map(drop)
    }

    /// Starts a child that does not run, and returns its pid.
    ///
    /// # Errors
    /// There is no child with this id, it runs, it is about to be restarted, or it ended before it was ready.
    ///
    /// # Cancel safety
    /// As for [`SupervisorRef::start_child`].
    pub async fn restart_child(&self, id: impl Into<ChildId>) -> Result<Pid, ChildError> {
        let id = id.into().0;
        self.started(|answer| Command::Restart(id, answer)).await
    }

    /// Removes the specification of a child that does not run.
    ///
    /// # Errors
    /// There is no child with this id, it runs, or it is about to be restarted.
    ///
    /// # Cancel safety
    /// As for [`SupervisorRef::start_child`].
    pub async fn delete_child(&self, id: impl Into<ChildId>) -> Result<(), ChildError> {
        let id = id.into().0;
        let outcome = self.ask(|answer| Command::Delete(id, answer)).await?;
        outcome.map(drop)
    }

    /// Lists the children, in the order in which they are started. Does not wait for restarts.
    ///
    /// # Errors
    /// The supervisor has ended.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn which_children(&self) -> Result<Vec<ChildInfo>, ChildError> {
        self.ask(Command::Which).await
    }

    /// Counts the children. Does not wait for restarts.
    ///
    /// # Errors
    /// The supervisor has ended.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn count_children(&self) -> Result<ChildCounts, ChildError> {
        self.ask(Command::Count).await
    }

    /// Finds the process of a child that runs.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn child(&self, id: impl Into<ChildId>) -> Option<Pid> {
        let id = id.into().0;
        let children = self.which_children().await.ok()?;
        let child = children.into_iter().find(|child| child.id == id)?;
        match child.status {
            ChildStatus::Running(pid) => Some(pid),
            ChildStatus::Restarting | ChildStatus::Down => None,
        }
    }

    /// Ends the supervisor for the reason `shutdown`, its children first, and waits until it has ended. If it is the
    /// child of another supervisor, end it with [`SupervisorRef::terminate_child`] of that one.
    ///
    /// # Cancel safety
    /// Once polled, the supervisor ends even if the future is dropped, unless the request still waits for its turn.
    pub async fn stop(&self) {
        let pid = self.pid();
        let Some(commands) = self.node.extension::<Directory>().get(&pid) else {
            return;
        };
        // An error means that the supervisor is ending.
        let _ = commands.send(Command::Stop(Term::atom("shutdown"))).await;
        self.node.wait_for_end(&pid).await;
    }

    async fn started(
        &self,
        command: impl FnOnce(oneshot::Sender<Outcome>) -> Command,
    ) -> Result<Pid, ChildError> {
        // A child that was started has a process.
        self.ask(command).await??.ok_or(ChildError::Ended)
    }

    async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, ChildError> {
        let commands = self.node.extension::<Directory>().get(&self.pid());
        let (answer, answered) = oneshot::channel();
        commands
            .ok_or(ChildError::Ended)?
            .send(command(answer))
            .await
            .map_err(|_| ChildError::Ended)?;
        answered.await.map_err(|_| ChildError::Ended)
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

/// A child of a supervisor, and whether it runs.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildInfo {
    /// The id of the child among its siblings.
    pub id: Term,
    /// Whether the child runs.
    pub status: ChildStatus,
    /// Whether the child is a supervisor.
    pub kind: ChildKind,
}

/// Whether a child of a supervisor runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChildStatus {
    /// The child runs, or is being started, as this process.
    Running(Pid),
    /// The child does not run, and will be restarted.
    Restarting,
    /// The child does not run: it was terminated, or has done its work.
    Down,
}

/// The numbers of children of a supervisor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChildCounts {
    /// All children, running or not.
    pub specs: usize,
    /// The children that run.
    pub active: usize,
    /// The children that are supervisors, running or not.
    pub supervisors: usize,
    /// The children that are no supervisors, running or not.
    pub workers: usize,
}

/// The reason why a supervisor refused or failed a request.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ChildError {
    /// A child with this id runs, as this process.
    #[error("a child of this id runs as {0:?}")]
    AlreadyStarted(Pid),
    /// A child with this id exists, and does not run. It is about to be restarted, or else you can restart or delete it.
    #[error(
        "a child of this id is there and does not run: restart or delete it, unless it is about \
         to be started again"
    )]
    AlreadyPresent,
    /// The child runs: terminate it first.
    #[error("the child runs: terminate it first")]
    Running,
    /// The child is about to be restarted.
    #[error("the child is about to be started again")]
    Restarting,
    /// There is no child with this id.
    #[error("the supervisor has no child of this id")]
    NotFound,
    /// The child ended before it was ready, for this reason.
    #[error("the child ended before it was ready: {0}")]
    Start(Term),
    /// The supervisor has ended, or is ending.
    #[error("the supervisor has ended")]
    Ended,
}

impl ChildError {
    /// Returns the reason as OTP gives it.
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
