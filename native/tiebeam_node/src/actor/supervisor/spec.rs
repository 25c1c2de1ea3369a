//! Child specifications: the processes that a supervisor starts, and their rules.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::mpsc;

use crate::actor::actor_ref::ClusterName;
use crate::actor::supervisor::Supervisor;
use crate::node::gen_server::{self, GenServer, Startup};
use crate::node::process::Process;

/// How long a worker may take to end by default, as in OTP.
const WORKER_SHUTDOWN: Duration = Duration::from_secs(5);

/// The choice of the children that a supervisor restarts when one of them ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Strategy {
    /// The supervisor restarts only the child that ended.
    #[default]
    OneForOne,
    /// The supervisor restarts all children. It first ends the others, in the reverse order of their start.
    OneForAll,
    /// The supervisor restarts that child, and those that were started after it.
    RestForOne,
}

/// Whether a supervisor restarts a child that ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Restart {
    /// The child is always restarted.
    #[default]
    Permanent,
    /// The child is restarted if it ends for another reason than `normal`, `shutdown` or `{shutdown, _}`.
    Transient,
    /// The child is never restarted; its specification is removed when it ends.
    Temporary,
}

/// How a supervisor ends a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// The supervisor sends the exit signal `kill`.
    Brutal,
    /// The supervisor sends the exit signal `shutdown`, and `kill` if the child has not ended after this time.
    Timeout(Duration),
    /// The supervisor sends the exit signal `shutdown`, and waits without a limit. This is for children that are supervisors.
    Infinity,
}

/// Whether a child is a worker or a supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildKind {
    /// The child is a worker.
    Worker,
    /// The child is a supervisor.
    Supervisor,
}

/// The function that creates the future of a child's process, anew for every start.
type Body = Arc<dyn Fn(Process, Startup) -> Running + Send + Sync>;

/// The function that is told of a process before it runs, and says whether it may.
type StartFilter = Arc<dyn Fn(&Pid) -> bool + Send + Sync>;

/// A step that runs in each process of a child before its body. An error fails the start.
type StartHook = Arc<dyn Fn(Pid) -> Running + Send + Sync>;

type Running = Pin<Box<dyn Future<Output = Result<(), Term>> + Send>>;

/// A child of a supervisor: how to start it, when to restart it, and how to end it. Cheap to clone.
#[derive(Clone)]
#[must_use]
pub struct ChildSpec {
    pub(super) id: Term,
    pub(super) restart: Restart,
    pub(super) shutdown: Shutdown,
    pub(super) kind: ChildKind,
    name: Option<Atom>,
    /// The child's cluster-wide name and the hook that registers it, which runs before `hooks`.
    registered: Option<(Arc<dyn ClusterName>, StartHook)>,
    hooks: Vec<StartHook>,
    start_filter: Option<StartFilter>,
    ends: Option<mpsc::Sender<Term>>,
    body: Body,
}

impl ChildSpec {
    /// Describes a server as a child. `make` creates a new server for every start, which counts as started when its
    /// [`GenServer::init`] is done.
    ///
    /// The id tells the child from its siblings. On the BEAM it is an atom (for a `&str`) or any other term.
    ///
    /// # Panics
    /// When a `&str` as id has more than 255 characters.
    pub fn server<S: GenServer>(
        id: impl Into<ChildId>,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        let make = Arc::new(make);
        Self::new(id, move |process, startup| {
            let make = Arc::clone(&make);
            // `make` runs in the child's own task, so that a panic in it ends only the child.
            Box::pin(async move { gen_server::run_lifecycle(make(), process, startup).await })
        })
    }

    /// Describes a process that runs a future as a child. `body` creates a new future for every start. The process ends with the
    /// future, for the reason `normal` if that is `Ok`. It counts as started at once.
    ///
    /// A supervisor ends such a process at its next `await`, unless the process traps exits.
    ///
    /// # Panics
    /// When a `&str` as id has more than 255 characters.
    pub fn process<F>(
        id: impl Into<ChildId>,
        body: impl Fn(Process) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        let body = Arc::new(body);
        Self::new(id, move |process, startup| {
            let body = Arc::clone(&body);
            Box::pin(async move {
                startup.started();
                body(process).await
            })
        })
    }

    /// Describes a supervisor as a child. It begins with the same children at every start, and has no time limit to end in.
    ///
    /// # Panics
    /// When a `&str` as id has more than 255 characters.
    pub fn supervisor(id: impl Into<ChildId>, supervisor: Supervisor) -> Self {
        let name = supervisor.registered_name();
        let mut spec = Self::new(id, move |process, startup| {
            let supervisor = supervisor.clone();
            Box::pin(supervisor.run_lifecycle(process, startup))
        });
        spec.name = name;
        spec.kind = ChildKind::Supervisor;
        spec.shutdown = Shutdown::Infinity;
        spec
    }

    fn new(
        id: impl Into<ChildId>,
        body: impl Fn(Process, Startup) -> Running + Send + Sync + 'static,
    ) -> Self {
        Self {
            id: id.into().0,
            restart: Restart::default(),
            shutdown: Shutdown::Timeout(WORKER_SHUTDOWN),
            kind: ChildKind::Worker,
            name: None,
            registered: None,
            hooks: Vec::new(),
            start_filter: None,
            ends: None,
            body: Arc::new(body),
        }
    }

    /// Sets whether the child is restarted. Default [`Restart::Permanent`].
    pub fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Sets how the supervisor ends the child. Default five seconds for a worker, [`Shutdown::Infinity`] for a supervisor.
    pub fn shutdown(mut self, shutdown: Shutdown) -> Self {
        self.shutdown = shutdown;
        self
    }

    /// Registers every process of the child under this name on its node, before it takes any message:
    /// `{:name, :"rust@host"}` to a BEAM. A start fails with `{already_started, Pid}` while another process has the name.
    ///
    /// # Panics
    /// When the name has more than 255 characters.
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(Atom::new(name).expect("a name has at most 255 characters"));
        self
    }

    /// Sets the child's cluster-wide name, and the function that registers a process under it.
    pub(crate) fn with_cluster_name<F>(
        mut self,
        name: Arc<dyn ClusterName>,
        register: impl Fn(Pid) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        self.registered = Some((name, Arc::new(move |pid| Box::pin(register(pid)))));
        self
    }

    /// Adds a step that runs in each process of the child before its body, after those added
    /// earlier. An error fails the start.
    pub(crate) fn before_start<F>(mut self, hook: impl Fn(Pid) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        self.hooks.push(Arc::new(move |pid| Box::pin(hook(pid))));
        self
    }

    /// Tells this function of each process of the child before it runs. If it returns false, the start fails with `killed`. Whoever waits
    /// for the start learns of the process only when that is ready.
    pub(crate) fn only_if(
        mut self,
        start_filter: impl Fn(&Pid) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.start_filter = Some(Arc::new(start_filter));
        self
    }

    /// Whether a process of the child may run.
    pub(super) fn may_start(&self, pid: &Pid) -> bool {
        self.start_filter
            .as_ref()
            .is_none_or(|start_filter| start_filter(pid))
    }

    /// Sends the reason of each end of the child's process to this channel, which closes when the supervisor ends. Whoever monitors the
    /// process may be too late to learn the reason. A channel without room gets nothing.
    pub(crate) fn report_exits(mut self, ends: mpsc::Sender<Term>) -> Self {
        self.ends = Some(ends);
        self
    }

    /// Tells that the child's process has ended.
    pub(super) fn ended(&self, reason: &Term) {
        if let Some(ends) = &self.ends {
            // The receiver may be gone.
            let _ = ends.try_send(reason.clone());
        }
    }

    /// The child's name on its node, if it has one.
    pub(crate) fn local_name(&self) -> Option<&Atom> {
        self.name.as_ref()
    }

    /// The child's name in the cluster, if it has one.
    pub(crate) fn cluster_name(&self) -> Option<&Arc<dyn ClusterName>> {
        self.registered.as_ref().map(|(name, _)| name)
    }

    /// Runs the child's process, from its registration to its end.
    pub(super) fn run(
        &self,
        process: Process,
        startup: Startup,
    ) -> impl Future<Output = Result<(), Term>> + Send + 'static {
        let register = self.registered.iter().map(|(_, register)| register);
        let hooks: Vec<StartHook> = register.chain(&self.hooks).cloned().collect();
        let body = Arc::clone(&self.body);
        async move {
            for hook in hooks {
                hook(process.pid().clone()).await?;
            }
            body(process, startup).await
        }
    }
}

impl fmt::Debug for ChildSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildSpec")
            .field("id", &self.id)
            .field("restart", &self.restart)
            .field("shutdown", &self.shutdown)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

/// The id that tells a child from its siblings: any term. A `&str` becomes an atom.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChildId(pub Term);

/// Turns the text into an atom.
///
/// # Panics
/// When the text has more than 255 characters.
impl From<&str> for ChildId {
    fn from(id: &str) -> Self {
        Self(
            Atom::new(id)
                .expect("an id has at most 255 characters")
                .into(),
        )
    }
}
impl From<Atom> for ChildId {
    fn from(id: Atom) -> Self {
        Self(id.into())
    }
}
impl From<Term> for ChildId {
    fn from(id: Term) -> Self {
        Self(id)
    }
}
impl From<&Term> for ChildId {
    fn from(id: &Term) -> Self {
        Self(id.clone())
    }
}
/// Turns a text and a number into a tuple, such as `{worker, 3}`.
///
/// # Panics
/// When the text has more than 255 characters.
impl From<(&str, u32)> for ChildId {
    fn from((text, number): (&str, u32)) -> Self {
        let Self(atom) = Self::from(text);
        Self(Term::tuple([atom, Term::from(number)]))
    }
}
